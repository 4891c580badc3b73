"""Servers whose replies are determined by a test. They run in the event loop of the test."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from ostraka.api import etcd
from ostraka.model.request_numbers import POSITION_SHIFT, TAGGED
from ostraka.transport.http2 import ErrorCode, Status
from ostraka.transport.http2.server import Router, ServerCall, ServerConnection

Handler = Callable[[ServerCall, bytes], None]
PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
COMMIT, RESERVE = "/ostraka.v1.Transactions/Commit", "/ostraka.v1.Transactions/Reserve"
KEYSPACES = "/ostraka.v1.Keyspaces/List"


class EachMessage:
    """A stream whose messages go to a handler."""

    def __init__(self, handler: Handler, call: ServerCall) -> None:
        self.on_message = partial(handler, call)

    on_half_close = on_cancel = on_drained = lambda self: None


def each_message(handler: Handler) -> Callable[[ServerCall], EachMessage]:
    return partial(EachMessage, handler)


class Server:
    """A server with a handler for each method. Without a handler, a call gets no reply.

    `calls`: all received calls, except the probes of races.
    """

    def __init__(self, **unary: Handler) -> None:
        self.calls: list[ServerCall] = []
        self.cancelled = 0
        self.connections: list[Connection] = []
        self.silent = False  # True: it sends nothing, like a suspended process.
        self.put: Handler | None = unary.get("put")
        self.range: Handler | None = unary.get("range")
        self.members: Handler | None = unary.get("members")
        self.commit: Handler | None = unary.get("commit")
        self.reserve: Handler | None = unary.get("reserve")
        self.router = Router()
        self.router.unary(PUT, lambda call, message: self._take(self.put, call, message))
        self.router.unary(RANGE, lambda call, message: self._take(self.range, call, message))
        if self.commit is not None:  # Otherwise the server has no sharded keyspaces.
            self.router.unary(COMMIT, lambda call, message: self._take(self.commit, call, message))
            if self.reserve is not None:
                self.router.unary(RESERVE, self.reserve)
            self.router.unary(KEYSPACES, lambda call, message: call.reply(b""))
        self.probes = 0
        self.probe: Handler = lambda call, message: call.reply(b"")
        self.router.unary("/etcdserverpb.Cluster/MemberList", self._list_members)

    def _list_members(self, call: ServerCall, message: bytes) -> None:
        if self.members is None:
            self.probes += 1
            self.probe(call, message)
        else:
            self._take(self.members, call, message)

    def _take(self, handler: Handler | None, call: ServerCall, message: bytes) -> None:
        self.calls.append(call)
        call.on_cancel = self._count
        if handler is not None:
            handler(call, message)

    def _count(self) -> None:
        self.cancelled += 1

    async def __aenter__(self) -> Server:
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(lambda: Connection(self), "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_: object) -> None:
        for _turn in range(5):  # asyncio leaks a connection that it accepts while its server is closed.
            await asyncio.sleep(0)
        self._server.close()
        await self.hang_up()
        await self._server.wait_closed()

    async def hang_up(self) -> None:
        """Abort all connections."""
        for connection in self.connections:
            connection.transport.abort()
        while self.connections:
            await asyncio.sleep(0)

    def speak(self) -> None:
        """Send the delayed data, and end the silence."""
        self.silent = False
        for connection in self.connections:
            connection.flush()

    async def stop(self) -> None:
        """Stop listening, and abort all connections, like a killed process."""
        self._server.close()
        await self.hang_up()

    @property
    def endpoint(self) -> str:
        return f"127.0.0.1:{self.port}"


class Connection(asyncio.Protocol):
    """The connection of a client."""

    def __init__(self, server: Server) -> None:
        self.server = server

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.server.connections.append(self)
        self.http2 = ServerConnection(self.server.router, lambda: None, time.monotonic_ns())
        self.flush()

    def data_received(self, data: bytes) -> None:
        self.http2.feed(data, time.monotonic_ns())
        asyncio.get_running_loop().call_soon(self.flush)

    def flush(self) -> None:
        if self.server.silent or self.transport.is_closing():
            return
        self.transport.write(self.http2.take())
        if self.http2.closed:
            self.transport.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self.http2.lost("the client is gone")
        self.server.connections.remove(self)


def header(revision: int) -> Any:
    """A response header of etcd."""
    return etcd.ResponseHeader(cluster_id=1, member_id=2, revision=revision, raft_term=3)


def put_done(call: ServerCall, message: bytes) -> None:
    """Reply that the put was executed."""
    call.reply(etcd.PutResponse(header=header(2)).SerializeToString())


def found(call: ServerCall, message: bytes) -> None:
    """Reply with one key."""
    kv = etcd.KeyValue(key=b"k", value=b"v", create_revision=2, mod_revision=2, version=1)
    call.reply(etcd.RangeResponse(header=header(2), kvs=[kv], count=1).SerializeToString())


def fails(status: int, text: str) -> Handler:
    """A handler that replies with an error."""
    return lambda call, message: call.fail(status, text)


def after(count: int, first: Handler, then: Handler) -> Handler:
    """A handler that uses `first` for the first `count` calls, and `then` for the others."""
    left = [count]

    def handle(call: ServerCall, message: bytes) -> None:
        left[0] -= 1
        (first if left[0] >= 0 else then)(call, message)

    return handle


NO_LEADER = fails(Status.UNAVAILABLE, "etcdserver: no leader")


def hang_up(call: ServerCall, message: bytes) -> None:
    """Close the connection after the request, without a reply."""
    call.connection.close(ErrorCode.INTERNAL_ERROR, "dies")


def position_of(number: int | str) -> int:
    """The position of a request's number in its session, or of an `acked`."""
    return (int(number) - TAGGED) >> POSITION_SHIFT
