"""The server's side of one TLS handshake, in steps that wait for their turn in a `HandshakeQueue`.

An event loop puts its `SSLProtocol` between a socket and the application's protocol, and computes each step as soon as
the input arrives. It has no option to delay that. So a `TlsHandshake` receives the input at first, and passes it to the
loop's `SSLProtocol` when it has its turn. After the handshake it steps aside, so requests don't pay for it.
"""

from __future__ import annotations

import asyncio
import ssl
import sys
from asyncio import sslproto
from collections.abc import Callable
from typing import Final, cast

from ostraka.transport.handshake_queue import HandshakeQueue

HANDSHAKE_TIMEOUT: Final = 10.0  # Seconds for a caller's first byte, and then from the first step on. As in etcd.
SHUTDOWN_TIMEOUT: Final = 2.0  # Seconds that a closed connection waits for the other side to close it, too.
MAX_HELLO_BYTES: Final = 16 << 10  # Input above this size stays in the kernel until the first step.

MakeProtocol = Callable[[], asyncio.BaseProtocol]


class TlsHandshake(asyncio.Protocol):
    """The protocol of an accepted connection until its handshake has ended."""

    _transport: asyncio.Transport

    def __init__(
        self, queue: HandshakeQueue, caller: str, make_context: Callable[[], ssl.SSLContext], secured: MakeProtocol
    ) -> None:
        """`secured` makes the protocol of the connection after its handshake."""
        self._loop: Final = asyncio.get_running_loop()
        self._queue: Final = queue
        self._caller: Final = caller
        self._make_context: Final = make_context
        self._secured: Final = secured
        self._input = b""  # For the next step.
        self._tls: asyncio.BufferedProtocol | None = None  # None before the first step.
        self._ended: Final[asyncio.Future[None]] = self._loop.create_future()

    async def wait(self) -> None:
        """Wait for the end. Raises SSLError, ConnectionAbortedError after `HANDSHAKE_TIMEOUT`, or another OSError."""
        try:
            await self._ended
        except asyncio.CancelledError:
            self._transport.abort()
            raise

    def abandon(self) -> None:
        """Take no further step. uvloop closes a transport that it has not returned yet without telling anybody."""
        self._ended.cancel()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._input += data
        if self._tls is None:
            # Reading goes on, so that no work is spent on a caller that leaves meanwhile.
            if len(self._input) > MAX_HELLO_BYTES:
                self._transport.pause_reading()
            self._queue.add_first(self._caller, self._step)
        else:
            # The end of the connection must not overtake this input, which may tell why the caller refuses us.
            self._transport.pause_reading()
            self._queue.add_later_step(self._step)

    def connection_lost(self, exc: Exception | None) -> None:
        self._queue.discard_first(self._caller, self._step)
        if not self._ended.done():
            self._queue.note_departure()
        if self._tls is not None:
            self._tls.connection_lost(exc)
        elif not self._ended.done():
            self._ended.set_result(None)

    def _step(self) -> None:
        if self._ended.cancelled() or self._transport.is_closing():
            return
        self._transport.resume_reading()
        if self._tls is None:
            self._tls = self._make_tls_protocol()
            self._tls.connection_made(self._transport)
        data, self._input = self._input, b""
        _feed(self._tls, data)
        if self._ended.done() and not self._transport.is_closing():
            self._transport.set_protocol(self._tls)

    def _make_tls_protocol(self) -> asyncio.BufferedProtocol:
        """The protocol that the loop itself would use for a connection with TLS."""
        uvloop = sys.modules.get("uvloop")
        make: Callable[..., asyncio.BufferedProtocol] = sslproto.SSLProtocol
        if uvloop is not None and isinstance(self._loop, uvloop.Loop):
            make = uvloop.loop.SSLProtocol
        return make(
            self._loop,
            self._secured(),
            self._make_context(),
            self._ended,
            server_side=True,
            ssl_handshake_timeout=HANDSHAKE_TIMEOUT,
            ssl_shutdown_timeout=SHUTDOWN_TIMEOUT,
        )


def _feed(protocol: asyncio.BufferedProtocol, data: bytes) -> None:
    """Pass input to a protocol, as its transport would."""
    while data:
        buffer = memoryview(protocol.get_buffer(len(data)))
        size = min(len(buffer), len(data))
        buffer[:size] = data[:size]
        protocol.buffer_updated(size)
        data = data[size:]
