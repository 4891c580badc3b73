"""The client's own buffers keep no request whose caller has left."""

import asyncio
import socket
import struct

import pytest

from ostraka.client import AsyncClient
from ostraka.errors import NotExecuted, NotLeader, OutcomeUnknown
from ostraka.transport.http2 import ErrorCode, frames
from ostraka.transport.http2.client import ClientConnection
from tests.client.scripted import NO_LEADER, PUT, Server, put_done
from tests.timeouts import NEVER_REACHED
from tests.virtual.coroutines import stall


def test_a_queued_call_does_not_start_when_it_expires_together_with_an_open_one():
    connection, outcomes = ClientConnection("test", lambda: None, 0), []
    connection.max_streams = 1
    connection.unary(PUT, b"open", lambda outcome: None, 0, 100)
    connection.unary(PUT, b"queued", outcomes.append, 0, 100)
    connection.expire(10**9)
    assert b"queued" not in connection.take() and outcomes[0].refused


def test_a_queued_call_does_not_start_when_a_reply_frees_a_stream_after_its_deadline():
    connection, outcomes = ClientConnection("test", lambda: None, 0), []
    connection.max_streams = 1
    connection.unary(PUT, b"open", lambda outcome: None, 0, 100)
    connection.unary(PUT, b"queued", outcomes.append, 0, 100)
    connection.feed(frames.settings({}) + frames.rst_stream(1, ErrorCode.REFUSED_STREAM), 10**9)
    assert b"queued" not in connection.take() and outcomes[0].refused


async def test_the_kernel_does_not_go_on_sending_to_a_server_that_was_given_up():
    async with Server(put=put_done) as server, AsyncClient([server.endpoint], timeout=NEVER_REACHED) as client:
        await client.put("k")
        shared = client._calls.endpoints.each[0].channel
        server.silent = True
        with shared.extra_info("socket").dup() as sock:
            with pytest.raises(OutcomeUnknown):
                await client.put("k")
            assert struct.unpack("ii", sock.getsockopt(socket.SOL_SOCKET, socket.SO_LINGER, 8)) == (1, 0)


async def test_a_write_that_is_refused_just_before_its_deadline_is_not_sent_again():
    def refuse_late(call, message):
        server.put, server.silent = None, True
        NO_LEADER(call, message)
        asyncio.get_running_loop().call_later(1.9, server.speak)

    async with Server(put=refuse_late) as server, AsyncClient([server.endpoint], timeout=2.0) as client:
        with pytest.raises(NotLeader):
            await client.put("k")


@pytest.mark.parametrize("seconds", [1.9, 3.0])
async def test_a_refused_write_is_not_sent_again_after_a_stall(seconds):
    def refuse(call, message):
        server.put = put_done
        NO_LEADER(call, message)
        asyncio.get_running_loop().call_later(0.003, stall, seconds)  # During the pause before the retry.

    async with Server(put=refuse) as server, AsyncClient([server.endpoint], timeout=2.0) as client:
        with pytest.raises(NotLeader):
            await client.put("k")
        await asyncio.sleep(1)
        assert len(server.calls) == 1


async def test_a_write_is_not_sent_if_a_stall_has_used_up_its_time_while_it_connected():
    async with Server(put=put_done) as server, AsyncClient([server.endpoint], timeout=2.0) as client:
        asyncio.get_running_loop().call_soon(stall_when_connected, client)
        with pytest.raises(NotExecuted):
            await client.put("k")
        await asyncio.sleep(1)
        assert not server.calls


def stall_when_connected(client):
    client._calls.endpoints.each[0].connecting.add_done_callback(lambda _: stall(3))
