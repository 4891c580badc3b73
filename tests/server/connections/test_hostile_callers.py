"""Hostile clients on the client port: their resources are limited, and other clients are served."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from ostraka.api import etcd
from ostraka.server.connections.detector import PENALTY_TICKS, TICK_SECONDS
from ostraka.server.connections.grpc_protocol import MAX_IMMEDIATE_CALLS, MAX_PART_BYTES
from ostraka.transport.http2 import PREFACE
from ostraka.transport.http2 import frames as f
from ostraka.transport.http2.client import Outcome
from ostraka.transport.http2.connection import MAX_INCOMPLETE_BYTES
from ostraka.transport.http2.frames import window_update
from ostraka.transport.http2.headers import literal
from tests.server.ports import RANGE, STATUS, a_port

pytestmark = [pytest.mark.medium, pytest.mark.real("the kernel's sockets and buffers")]


async def test_the_number_of_connections_is_limited():
    """A new connection replaces one that was never used. Connections in use stay open."""
    async with a_port(max_connections=2) as port:
        silent, _ = await port.open()
        await port.until(lambda: port.listener.undecided)
        idle = await port.grpc()
        idle.writer.write(idle.http2.take())
        await port.until(lambda: port.listener.grpc)
        first = await port.grpc()
        await first.answered(first.send(STATUS, etcd.StatusRequest()))
        second = await port.grpc()
        await second.answered(second.send(STATUS, etcd.StatusRequest()))
        for reader in (silent, idle.reader):
            with contextlib.suppress(ConnectionResetError):
                while await reader.read(1000):
                    pass
        reader, _ = await port.open()
        with contextlib.suppress(ConnectionResetError):
            assert await reader.read() == b"", "the connection must be refused"
        await first.answered(first.send(STATUS, etcd.StatusRequest()))
        second.writer.close()
        await port.until(lambda: len(port.listener.grpc) == 1)
        assert (await port.http("GET /version"))[0] == 200


async def test_a_protocol_error_is_reported_and_the_connection_closed_after_a_delay():
    async with a_port() as port:
        reader, writer = await port.open()
        writer.write(PREFACE + f.settings({}) + f.frame(f.DATA, 0, 1, b"x"))
        said = b""
        while b"DATA on stream 1, which is not open" not in said:
            said += await reader.read(1000)
        begun = port.listener.loop.time()
        assert await reader.read() == b""
        assert port.listener.loop.time() - begun > PENALTY_TICKS * TICK_SECONDS / 2


@pytest.mark.parametrize("noise", [bytes(1000), b"\xff"], ids=["zeros", "one byte"])
async def test_noise_is_refused(noise):
    async with a_port() as port:
        reader, writer = await port.open()
        writer.write(noise)
        assert await reader.read() == b"" and not port.listener.http1.connections


async def test_many_calls_at_once_are_read_in_parts():
    """Other clients are served in between. No call is lost, even if the client reads slowly."""
    async with a_port() as port:
        loud, quiet = await port.grpc(), await port.grpc()
        calls = 8 * MAX_PART_BYTES // 100
        outcomes: list[Outcome] = []
        for _ in range(calls):
            loud.http2.unary(STATUS, bytes([0x7A, 100]) + bytes(100), outcomes.append, 0)
        loud.writer.write(loud.http2.take())
        await port.until(lambda: any(protocol.connection.opened() for protocol in port.listener.grpc))
        [heard] = [protocol for protocol in port.listener.grpc if protocol.connection.opened()]
        assert heard.connection.opened() < calls
        await quiet.answered(quiet.send(STATUS, etcd.StatusRequest()))
        await loud.answered(outcomes, min(calls, 1000))
        assert {outcome.status for outcome in outcomes[:1000]} == {0}


async def test_a_client_with_many_open_calls_is_queued():
    """The client is queued even if it has used little time, because a hundred like it would use all of it."""
    async with a_port() as port:
        client = await port.grpc()
        await client.answered(client.send(STATUS, etcd.StatusRequest()))
        [protocol] = port.listener.grpc

        async def is_queued():
            await port.until(lambda: not port.listener.scheduler._is_in_turn)
            protocol.data_received(window_update(0, 1))
            return not port.listener.scheduler.is_idle

        assert not await is_queued()
        unanswered = etcd.RangeRequest(key=b"k")
        for _ in range(MAX_IMMEDIATE_CALLS + 1):
            client.send(RANGE, unanswered)
        await port.until(lambda: len(protocol.connection.streams) > MAX_IMMEDIATE_CALLS)
        await client.answered(client.send(STATUS, etcd.StatusRequest()))
        assert await is_queued()


async def test_incomplete_messages_share_limited_memory():
    async with a_port() as port:
        clients = [await port.grpc() for _ in range(25)]
        block = b"".join(
            literal(*field)
            for field in (
                (b":method", b"POST"),
                (b":scheme", b"http"),
                (b":path", b"/etcdserverpb.KV/Put"),
                (b"content-type", b"application/grpc"),
            )
        )
        begin = f.PREFIX.pack(0, 2_000_000) + bytes(16_000)
        for client in clients:
            client.writer.write(client.http2.take())
            for stream in (1, 3, 5):
                head = f.frame(f.HEADERS, f.END_HEADERS, stream, block) + f.frame(f.DATA, 0, stream, begin)
                client.writer.write(head + f.frame(f.DATA, 0, stream, bytes(16_000)) * 59)
        protocols = port.listener.grpc
        held = 3 * (60 * 16_000 + 5)
        await port.until(lambda: [each.connection.incomplete_bytes for each in protocols] == [held] * 25)
        share = MAX_INCOMPLETE_BYTES // 25
        await port.until(lambda: {each.connection.max_incomplete_bytes for each in protocols} == {share})


async def test_endless_calls_share_limited_memory(monkeypatch):
    """A connection may open calls up to its share. If the share shrinks, its open calls stay."""
    monkeypatch.setattr("ostraka.server.connections.listener.MAX_OPEN_CALLS", 600)
    async with a_port() as port:
        clients = [await port.grpc() for _ in range(3)]
        block = b"".join(
            literal(*field)
            for field in (
                (b":method", b"POST"),
                (b":scheme", b"http"),
                (b":path", b"/etcdserverpb.Watch/Watch"),
                (b"content-type", b"application/grpc"),
            )
        )
        first = clients[0]
        first.writer.write(first.http2.take() + b"".join(f.frame(f.HEADERS, 4, 2 * n + 1, block) for n in range(400)))
        protocols = port.listener.grpc
        await port.until(lambda: {each.connection.max_streams for each in protocols} == {500})
        for other in clients[1:]:
            other.writer.write(other.http2.take())
        await port.until(lambda: {each.connection.max_streams for each in protocols} == {125})
        assert sorted(len(each.connection.streams) for each in protocols) == [0, 0, 400]
        first.writer.close()
        await port.until(lambda: {each.connection.max_streams for each in protocols} == {1000})


@pytest.mark.parametrize("window", [0, f.LARGEST_WINDOW], ids=["window", "socket"])
async def test_a_client_that_reads_nothing_is_disconnected_when_memory_is_scarce(window, monkeypatch):
    """The client blocks its HTTP/2 window or its socket. A slow reader is not disconnected."""
    monkeypatch.setattr("ostraka.server.rpc.backpressure.DISCONNECT_THRESHOLD_BYTES", 2 << 20)
    monkeypatch.setattr("ostraka.server.rpc.backpressure.MAX_PAUSED_COUNTS", 5)
    async with a_port() as port:
        port.world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k", value=bytes(1 << 20)))
        ask = etcd.RangeRequest(key=b"k", serializable=True)
        # The test counts stalls by the slow client's reads, not by the clock, so a busy machine changes nothing.
        count_stalls = port.listener._disconnect_stalled_clients
        monkeypatch.setattr(port.listener, "_disconnect_stalled_clients", lambda: None)
        slow = await port.grpc()
        slowly = [slow.send(RANGE, ask) for _ in range(10)]
        clients = [await port.grpc() for _ in range(3)]
        for stuck in clients:
            stuck.writer.write(stuck.http2.take() + f.settings({f.INITIAL_WINDOW_SIZE: window}))
            for _ in range(10):
                stuck.send(RANGE, ask)
        await port.until(lambda: len(port.listener.grpc) == 4)
        while len(port.listener.grpc) == 4:
            received = 0
            while received < 400_000 and not all(slowly):
                data = await slow.reader.read(10_000)
                assert data, "the slow client was disconnected"
                received += len(data)
                slow.http2.feed(data, 0)
                slow.writer.write(slow.http2.take())
                await asyncio.sleep(0.001)
            count_stalls()
            await asyncio.sleep(0.001)
        for outcome in slowly:
            await slow.answered(outcome)
        assert {outcome[0].status for outcome in slowly} == {0}
        if not window:  # In this case the client can still receive the reason.
            told = [await client.reader.read(1 << 20) for client in clients]
            assert any(b"bytes are unread, and the client reads almost nothing" in each for each in told)
