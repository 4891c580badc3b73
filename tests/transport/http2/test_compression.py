"""Compressed messages: every one within the size limit is served, and larger ones are refused."""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import json
import random
from collections.abc import AsyncIterator

import grpc
import pytest
from tests.server.ports import Port, a_port

from ostraka.api import etcd
from ostraka.transport.http2 import frames as f
from ostraka.transport.http2.compression import STEP_BYTES, Decompressor, InvalidCompression

from .wire import Frame, RawClient, call, data, headers, message, request

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
MIB = 1 << 20


class GzipClient:
    """grpcio's client with gzip on."""

    def __init__(self, port: Port) -> None:
        self.channel = grpc.insecure_channel(
            f"127.0.0.1:{port.address[1]}",
            options=[("grpc.max_receive_message_length", -1)],
            compression=grpc.Compression.Gzip,
        )

    async def put(self, value: bytes) -> etcd.PutResponse:
        method = self.channel.unary_unary(PUT, etcd.PutRequest.SerializeToString, etcd.PutResponse.FromString)
        return await asyncio.to_thread(method, etcd.PutRequest(key=b"k", value=value))

    async def get(self) -> bytes:
        method = self.channel.unary_unary(RANGE, etcd.RangeRequest.SerializeToString, etcd.RangeResponse.FromString)
        reply = await asyncio.to_thread(method, etcd.RangeRequest(key=b"k"))
        return reply.kvs[0].value


@contextlib.asynccontextmanager
async def serving() -> AsyncIterator[tuple[Port, GzipClient]]:
    """A server whose requests are executed as they come, and a client."""

    async def decide() -> None:
        while True:
            port.world.engine.decide()
            await asyncio.sleep(0.001)

    async with a_port() as port:
        deciding = asyncio.create_task(decide())
        client = GzipClient(port)
        try:
            yield port, client
        finally:
            client.channel.close()
            deciding.cancel()


VALUES = {
    "zeros": bytes(MIB),
    "repetitive JSON": json.dumps([{"id": number % 7, "on": True} for number in range(50_000)]).encode(),
    "random bytes": random.Random(0).randbytes(MIB),
}


@pytest.mark.parametrize("value", VALUES.values(), ids=VALUES)
@pytest.mark.real("gRPC's own client")
async def test_a_large_compressed_value_is_put_and_read(value: bytes) -> None:
    async with serving() as (_, client):
        await client.put(value)
        assert await client.get() == value


@pytest.mark.real("gRPC's own client")
async def test_a_message_above_the_limit_is_refused_and_the_connection_stays() -> None:
    async with serving() as (port, client):
        await client.put(b"before")
        [connection] = port.listener.grpc
        with pytest.raises(grpc.RpcError) as refused:
            await client.put(bytes(port.listener.max_message_bytes))
        assert refused.value.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
        assert "after decompression larger than max 2097152" in refused.value.details()
        assert await client.get() == b"before"
        assert [*port.listener.grpc] == [connection], "the client connected again"


@pytest.mark.medium
@pytest.mark.real("gRPC's own client")
async def test_large_messages_of_many_clients_are_decompressed_one_after_the_other() -> None:
    async with serving() as (port, client):
        clients = [client, *(GzipClient(port) for _ in range(4))]
        puts = asyncio.gather(*(each.put(bytes(MIB)) for each in clients for _ in range(4)))
        most = 0
        while not puts.done():
            await asyncio.sleep(0)
            sizes = [message.size for each in port.listener.grpc for message in each.connection.decompressing.values()]
            most = max(most, sum(size > STEP_BYTES for size in sizes))
        assert most == 1 and len(await puts) == 20
        for each in clients[1:]:
            each.channel.close()


class Steps(RawClient):
    """A client whose large messages are decompressed in steps."""

    def __init__(self) -> None:
        super().__init__()
        self.server.on_large_message = lambda: None

    def finish(self) -> list[Frame]:
        """Decompress all messages."""
        while self.server.decompressing:
            self.server.decompress_next(self.now)
        return self.hear()


def compressed(content: bytes) -> bytes:
    packed = gzip.compress(content)
    return f.PREFIX.pack(1, len(packed)) + packed


BLOCK = request(grpc_encoding="gzip")
STREAM = request("/test.Service/Stream", grpc_encoding="gzip")


def test_a_large_message_is_left_for_later_steps() -> None:
    client = Steps()
    assert client.say(headers(3, BLOCK), data(3, compressed(bytes(MIB)), ends=True)) == []
    assert client.say(call(5))[1][3] == message(b"hello"), "other calls go on"
    assert len(client.finish()) > 3 and not client.server.closed


def test_messages_of_a_stream_stay_in_order() -> None:
    client = Steps()
    contents = [b"a", bytes(MIB), b"b", bytes(MIB), b""]
    client.say(headers(3, STREAM), data(3, b"".join(map(compressed, contents)), ends=True))
    log = client.service.logs[-1]
    assert log.messages == [b"a"] and not log.events
    client.finish()
    assert log.messages == contents and log.events == ["half-close"]


def test_many_small_messages_that_expand_are_decompressed_in_steps() -> None:
    client = Steps()
    client.now = 1
    client.say(headers(3, STREAM), data(3, compressed(bytes(STEP_BYTES // 2)) * 100, ends=True))
    assert len(client.service.logs[-1].messages) == 2
    client.finish()
    assert len(client.service.logs[-1].messages) == 100


def test_a_call_may_end_or_pause_while_its_message_is_decompressed() -> None:
    client = Steps()
    large = compressed(bytes(MIB))
    client.say(headers(3, BLOCK), data(3, large, ends=True), f.rst_stream(3, 8))
    assert client.finish() == [] and len(client.service.calls) == 1
    client.say(headers(5, STREAM), data(5, large))
    log = client.service.logs[-1]
    log.call.pause()
    client.finish()
    assert log.messages == []
    log.call.resume()
    client.finish()
    assert log.messages == [bytes(MIB)]


@pytest.mark.medium
def test_a_message_is_decompressed_only_up_to_the_limit() -> None:
    limit = 3 * STEP_BYTES
    message = Decompressor(gzip.compress(bytes(64 * MIB)), limit)
    with pytest.raises(InvalidCompression, match=f"larger than max {limit}"):
        while message.step() is None:
            assert message.size <= limit
    assert message.size == limit + 1
