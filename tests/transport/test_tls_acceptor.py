"""The pace at which a port with TLS accepts connections."""

import asyncio
import socket
import ssl
from contextlib import ExitStack, closing
from itertools import pairwise
from types import SimpleNamespace

import pytest

from ostraka.transport import tls_acceptor
from ostraka.transport.tls_acceptor import MAX_ACCEPTS_PER_TURN, MAX_RECENT_PER_ADDRESS, TLS_HANDSHAKE, TlsAcceptor

CLIENTS = 100


def test_a_burst_of_connections_is_spread_over_many_turns_of_the_loop():
    async def count_handshakes(port):
        """The clients stay silent, so the acceptor needs neither credentials nor protocols."""
        counts = [0]
        with closing(TlsAcceptor(asyncio.get_running_loop(), port, None, None, None, None)) as acceptor:
            while counts[-1] < CLIENTS:
                await asyncio.sleep(0)
                counts.append(len(acceptor.handshakes))
        await asyncio.gather(*acceptor.handshakes, return_exceptions=True)
        return counts

    with ExitStack() as stack:
        port = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=CLIENTS))
        for _ in range(CLIENTS):
            stack.enter_context(socket.create_connection(port.getsockname()))
        counts = asyncio.run(count_handshakes(port))
    assert max(after - before for before, after in pairwise(counts)) <= MAX_ACCEPTS_PER_TURN


@pytest.mark.parametrize("slots_expire", [False, True])
def test_an_address_has_few_recent_handshakes_and_delays_no_other(monkeypatch, slots_expire):
    monkeypatch.setattr(tls_acceptor, "HANDSHAKE_TIMEOUT", 3600)
    monkeypatch.setattr(tls_acceptor, "MIN_HANDSHAKE_TIME", 0.001 if slots_expire else 3600)
    addresses = iter(["busy"] * CLIENTS + ["other"])
    monkeypatch.setattr(tls_acceptor, "address_text", lambda _: next(addresses))
    expected = 1 + (CLIENTS if slots_expire else MAX_RECENT_PER_ADDRESS)
    begun = []

    def server_context():
        begun.append(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
        return begun[-1]

    async def accept_all(port):
        credentials = SimpleNamespace(server_context=server_context)
        acceptor = TlsAcceptor(asyncio.get_running_loop(), port, credentials, asyncio.Protocol, None, None)
        with closing(acceptor):
            while len(begun) < expected:
                await asyncio.sleep(0.001)
            assert (len(acceptor.handshakes), len(begun)) == (CLIENTS + 1, expected)
        await asyncio.gather(*acceptor.handshakes, return_exceptions=True)

    with ExitStack() as stack:
        port = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=CLIENTS + 1))
        for _ in range(CLIENTS + 1):
            stack.enter_context(socket.create_connection(port.getsockname())).send(TLS_HANDSHAKE)  # Then it stalls.
        asyncio.run(accept_all(port))
