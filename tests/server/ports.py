"""The client port of a scripted member, and a gRPC connection to it."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ostraka.api import etcd
from ostraka.errors import NotLeader
from ostraka.server.basics.loop_clock import LoopClock
from ostraka.server.connections.http import Http1Server, HttpPages
from ostraka.server.connections.listener import Listener
from ostraka.server.connections.probes import Probes
from ostraka.server.connections.sockets import bind
from ostraka.server.monitoring.counters import Activity, Traffic
from ostraka.server.process.metrics import metrics_registry
from ostraka.transport.http2.client import ClientConnection, Outcome
from ostraka.transport.tls import Credentials

from .scripted import World

TEST_TIMEOUT = 120  # Seconds. Long enough for a busy machine, so only a hanging test reaches it.


class Port:
    """A listener and the member that it serves."""

    def __init__(self, world: World, listener: Listener, address: tuple[str, int] | str) -> None:
        self.world = world
        self.listener = listener
        self.address = address
        self.opened: list[asyncio.StreamWriter] = []
        self.source = ""  # The address from which new connections come; "": any.
        self.tls: ssl.SSLContext | None = None  # For connections with TLS.

    async def open(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if isinstance(self.address, str):
            reader, writer = await asyncio.open_unix_connection(self.address)
        else:
            source = (self.source, 0) if self.source else None
            reader, writer = await asyncio.open_connection(*self.address, ssl=self.tls, local_addr=source)
        self.opened.append(writer)
        return reader, writer

    async def disconnect(self) -> None:
        for writer in self.opened:
            writer.close()
            with contextlib.suppress(ConnectionError):
                await writer.wait_closed()

    async def close(self) -> None:
        await self.disconnect()
        await self.listener.stop()
        await self.until(lambda: not self.listener.connections)
        for _ in range(5):  # Transports close in a later turn.
            await asyncio.sleep(0)

    async def http(self, request: str, more_headers: str = "") -> tuple[int, dict[str, str], str]:
        """Status, headers and body of the reply to an HTTP/1.1 request."""
        reader, writer = await self.open()
        writer.write(f"{request} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{more_headers}\r\n".encode())
        head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
        first, *lines = head.split("\r\n")
        return int(first.split()[1]), dict(line.split(": ", 1) for line in lines), body

    async def grpc(self) -> Grpc:
        return Grpc(*await self.open())

    async def until(self, condition) -> None:
        while not condition():
            await asyncio.sleep(0)

    def skip_ticks(self, count: int) -> None:
        """Run the listener's next ticks now."""
        for _ in range(count):
            self.listener._ticker.cancel()  # Each tick starts a timer, and more timers would shorten all timeouts.
            self.listener._tick()


class Grpc:
    """A gRPC connection of a client."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.http2 = ClientConnection("x", lambda: None, 0)

    def send(self, path: str, request: object) -> list[Outcome]:
        outcomes: list[Outcome] = []
        self.http2.unary(path, request.SerializeToString(), outcomes.append, 0)
        self.writer.write(self.http2.take())
        return outcomes

    async def answered(self, outcomes: list[Outcome], count: int = 1) -> None:
        while len(outcomes) < count:
            data = await self.reader.read(1 << 16)
            assert data, "the connection ended"
            self.http2.feed(data, 0)
            self.writer.write(self.http2.take())


@asynccontextmanager
async def a_port(
    max_connections: int = 100, host: str = "127.0.0.1", credentials: Credentials | None = None, **pages: object
) -> AsyncIterator[Port]:
    """`credentials`: the port uses TLS."""
    loop = asyncio.get_running_loop()
    clock = LoopClock(loop)
    world = World(clock=clock, platform={"call_last": clock.call_last})
    traffic = Traffic()
    registry = metrics_registry(world.member, traffic, Activity(world.member))
    http1 = Http1Server(HttpPages(world.member, Probes(world.member), registry, world.router, **pages), loop)
    listener = Listener(loop, world.member, world.router, lambda: http1, traffic, max_connections)
    listener.http1 = http1
    sock = bind(host, 0)
    address = sock.getsockname()
    async with asyncio.timeout(TEST_TIMEOUT):
        await listener.start([sock], with_tls=[sock] if credentials else (), credentials=credentials)
        port = Port(world, listener, address)
        try:
            yield port
        finally:
            await port.disconnect()
            world.engine.refuse(NotLeader("the test has ended"))  # The listener would wait for these calls.
            await port.close()


STATUS = "/etcdserverpb.Maintenance/Status"
RANGE = "/etcdserverpb.KV/Range"
PUT = "/etcdserverpb.KV/Put"
LARGE_PUT = etcd.PutRequest(key=b"k", value=bytes(20_000))
