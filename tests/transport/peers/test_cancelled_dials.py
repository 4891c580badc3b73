"""uvloop closes the transport of a cancelled dial silently: without `connection_lost`, and `is_closing` stays false."""

from __future__ import annotations

import asyncio
import socket

import pytest
from tests.conftest import replaces_compiled_code
from tests.transport.peers.pairs import RecordingReceiver, hello, listening, pair, url

from ostraka.client.connections.endpoints import Endpoint, parse_endpoint
from ostraka.transport.peers import wire
from ostraka.transport.peers.network import Channel
from ostraka.transport.peers.peer_connection import PeerConnection
from ostraka.transport.peers.tcp import TcpNetwork
from ostraka.transport.tls import Credentials, TlsConfig
from ostraka.transport.tls_acceptor import TlsAcceptor

pytestmark = pytest.mark.real("each event loop")

uvloop = pytest.importorskip("uvloop")


def run_without_errors(scene):
    errors = []

    async def main():
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: errors.append(context))
        await scene()
        await turns(5)

    uvloop.run(main())
    assert not errors


async def turns(count):
    for _ in range(count):
        await asyncio.sleep(0)


@replaces_compiled_code
def test_a_link_that_comes_up_while_its_dial_is_cancelled_is_reported_as_down(monkeypatch):
    """The peer is so fast that its hello is read before the dialing task continues. Just then it is removed."""

    async def scene():
        with listening() as theirs:
            network, heard = TcpNetwork(asyncio.get_running_loop(), hello(1), []), RecordingReceiver()
            made, answer = PeerConnection.connection_made, wire.encode(hello(2))

            def answer_at_once(connection, transport):
                made(connection, transport)
                network.connect({})
                network.connect({2: ""})
                connection.data_received(len(answer).to_bytes(wire.LENGTH_BYTES, "big") + answer)

            monkeypatch.setattr(PeerConnection, "connection_made", answer_at_once)
            network.start(heard)
            network.connect({2: url(theirs)})
            await heard.until(lambda: bool(heard.up or heard.downs))
            await turns(5)
            network.send(2, b"frame")
            network.flush()
            assert heard.downs and not heard.up
            network.close()

    run_without_errors(scene)


@replaces_compiled_code
def test_a_link_whose_transport_refuses_a_write_is_opened_again():
    class Closed:
        def __getattr__(self, name):
            return getattr(self.transport, name)

        def writelines(self, pieces):
            raise RuntimeError("the handler is closed")

    async def scene():
        async with pair() as (one, first, _, second):
            await first.until(lambda: first.up == {2})
            link, closed = one._links[2, Channel.CONSENSUS], Closed()
            closed.transport, link._transport = link._transport, closed
            one.send(2, b"lost")
            await first.until(lambda: first.downs == 1 and first.up == {2})
            one.send(2, b"arrives")
            await second.until(lambda: second.frames == [(1, b"arrives")])

    run_without_errors(scene)


@pytest.mark.parametrize("count", range(1, 6))
def test_a_client_is_closed_at_any_turn_of_its_dial(count):
    async def scene():
        with listening() as theirs:
            endpoint = Endpoint(parse_endpoint(url(theirs)), None)
            endpoint.connect(asyncio.get_running_loop())
            connecting = endpoint.connecting
            await turns(count)
            await endpoint.close()
            assert connecting.cancelled()

    run_without_errors(scene)


@pytest.mark.parametrize("count", range(1, 8))
def test_an_accepted_connection_is_usable_or_lost_at_any_turn_at_which_its_acceptor_closes(count):
    open_transports = []

    class Noting(asyncio.Protocol):
        def connection_made(self, transport):
            open_transports.append(transport)

        def connection_lost(self, exc):
            open_transports.clear()

    async def scene():
        with listening() as mine, socket.create_connection(mine.getsockname()) as caller:
            caller.sendall(b"plain")
            credentials = Credentials(TlsConfig(is_peer=True))
            acceptor = TlsAcceptor(asyncio.get_running_loop(), mine, credentials, Noting, Noting, print, 8)
            await turns(count)
            acceptor.close()
            await turns(5)
            for transport in open_transports:
                transport.write(b"answer")
                transport.close()

    run_without_errors(scene)
