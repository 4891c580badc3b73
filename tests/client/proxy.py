"""A proxy that loses data at random, and then closes the connection."""

from __future__ import annotations

import asyncio
from random import Random
from typing import cast


class Proxy:
    """A proxy between clients and one server.

    `lost_answers`, `lost_questions`: the number of times that data from the server or from a client were lost.
    """

    def __init__(self, upstream: str, rng: Random, one_in: int) -> None:
        """`one_in`: on average, one of this number of received pieces of data is lost, in either direction."""
        host, _, port = upstream.rpartition(":")
        self.upstream = host, int(port)
        self.rng = rng
        self.one_in = one_in
        self.lost_answers = self.lost_questions = 0
        self.sides: set[Side] = set()
        self.connecting: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Proxy:
        self._server = await asyncio.get_running_loop().create_server(lambda: Side(self, None), "127.0.0.1", 0)
        self.endpoint = f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.sleep(0.01)  # asyncio leaks a connection that it accepts while its server is closed.
        self._server.close()
        while self.sides or self.connecting:
            for side in [*self.sides]:
                side.transport.abort()
            await asyncio.sleep(0.01)
        await self._server.wait_closed()

    def redirect(self, upstream: str) -> None:
        """Close all connections, and lead new ones to another server."""
        host, _, port = upstream.rpartition(":")
        self.upstream = host, int(port)
        for side in [*self.sides]:
            side.transport.abort()

    def silence(self) -> None:
        """Let the present connections pass on nothing more, not even their end. New ones work."""
        for side in self.sides:
            side.other = None

    def loses(self, side: Side) -> bool:
        """True if the piece of data that this side has just received must be lost."""
        return self.one_in > 0 and self.rng.getrandbits(32) % self.one_in == 0


class Side(asyncio.Protocol):
    """One of two connections: to a client, or to the server."""

    def __init__(self, proxy: Proxy, other: Side | None) -> None:
        self.proxy = proxy
        self.other = other
        self.to_server = other is not None
        self.early: list[bytes] = []  # Data from the client before the connection to the server.
        self.received = bytearray()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.proxy.sides.add(self)
        if self.other is None:
            connecting = asyncio.get_running_loop().create_task(self._connect())
            self.proxy.connecting.add(connecting)
            connecting.add_done_callback(self.proxy.connecting.discard)
        else:
            self.other.other = self
            for data in self.other.early:
                self.transport.write(data)
            self.other.early.clear()
            if self.other.transport.is_closing():
                self.transport.abort()

    async def _connect(self) -> None:
        try:
            await asyncio.get_running_loop().create_connection(lambda: Side(self.proxy, self), *self.proxy.upstream)
        except OSError:
            self.transport.abort()

    def data_received(self, data: bytes) -> None:
        self.received += data
        if self.other is None:
            self.early.append(data)
        elif self.proxy.loses(self):
            if self.to_server:
                self.proxy.lost_answers += 1
            else:
                self.proxy.lost_questions += 1
            self.transport.abort()
            self.other.transport.abort()
        else:
            self.other.transport.write(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self.proxy.sides.discard(self)
        if self.other is not None:
            self.other.transport.abort()
