"""A connection that a thread uses without the event loop, and can hand over to the loop in the middle of a call.

asyncio's own transports can't do that: they belong to their loop, and can't take over a socket that has begun TLS.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
import weakref
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any, Final

from ostraka.client.connections.channel import EXCHANGES, Channel, Metadata, now
from ostraka.client.connections.endpoints import Address
from ostraka.model.ids import SECOND
from ostraka.system.sockets import input_poll
from ostraka.transport import clocks
from ostraka.transport.http2.client import ClientCall, Outcome
from ostraka.transport.resets import discard_unsent_at_close
from ostraka.transport.unix import short_path

READ_BYTES: Final = 64 << 10  # More than a record of TLS, so no decrypted bytes stay hidden from `poll`.
_WOULD_BLOCK: Final = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class SocketTransport(asyncio.Transport):
    """A non-blocking socket. While it is attached, the loop reads it and reports its end. Otherwise its user polls."""

    def __init__(self, sock: socket.socket, protocol: asyncio.Protocol) -> None:
        super().__init__({"socket": sock})
        self.loop: asyncio.AbstractEventLoop | None = None  # None: it is not attached.
        self.unsent = b""
        self._socket: Final = sock
        self._protocol: Final = protocol
        self._is_closed = False
        self._error: OSError | None = None
        self._poll: Final = input_poll(sock)
        weakref.finalize(self, sock.close).atexit = False  # An interrupt can prevent any other cleanup.

    def attach(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._is_closed:
            self._protocol.connection_lost(self._error)
            return
        self.loop = loop
        loop.add_reader(self._socket, self._receive)
        self.write(b"")

    def detach(self) -> None:
        if self.loop is not None:
            self.loop.remove_reader(self._socket)
            self.loop.remove_writer(self._socket)
            self.loop = None

    def poll(self, seconds: float) -> bool:
        """Wait for input, and pass it to the protocol. Returns False if none has come."""
        if self._is_closed or not self._poll(seconds * 1000):
            return False
        self._receive()
        return True

    def _receive(self) -> None:
        try:
            data = self._socket.recv(READ_BYTES)
        except OSError as error:
            self._on_error(error)
            return
        if data:
            self._protocol.data_received(data)
        else:
            self.abort()

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        self.unsent += data
        try:
            while self.unsent:
                self.unsent = self.unsent[self._socket.send(self.unsent) :]
        except OSError as error:
            self._on_error(error)
        if self.loop is not None and self.unsent:
            self.loop.add_writer(self._socket, self.write, b"")
        elif self.loop is not None:
            self.loop.remove_writer(self._socket)

    def _on_error(self, error: OSError) -> None:
        if _is_from_handler(error):
            raise error
        if not isinstance(error, _WOULD_BLOCK):
            self._error = error
            self.abort()

    def is_closing(self) -> bool:
        return self._is_closed

    def abort(self) -> None:
        self._is_closed = True
        if self.loop is not None:
            self.loop.call_soon(self._protocol.connection_lost, self._error)
        self.detach()
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)  # A forked child may have the socket, too.
        self._socket.close()

    close = abort


def _is_from_handler(error: OSError) -> bool:
    """True if the program has raised an error, and not the socket. A handler of SIGALRM often raises TimeoutError."""
    last = error.__traceback__
    while last is not None and last.tb_next is not None:
        last = last.tb_next
    return last is not None and last.tb_frame.f_globals.get("__name__") not in (__name__, "ssl")


class DirectChannel(Channel):
    """A connection for one call at a time. Once `finish` has given it to the loop, it is an ordinary `Channel`."""

    def __init__(self, sock: socket.socket, authority: str) -> None:
        self._wire: Final = SocketTransport(sock, self)
        super().__init__(asyncio.get_running_loop(), authority, isinstance(sock, ssl.SSLSocket))
        self._call: ClientCall | None = None
        self._outcome: Outcome | None = None
        self._finished: Final[asyncio.Future[Outcome]] = self._loop.create_future()
        self._is_finishing = False
        self._wire.attach(self._loop)
        self.connection_made(self._wire)

    async def leave_loop(self) -> None:
        """Stop all callbacks of the loop."""
        self._wire.detach()
        self._stop_timers()
        await clocks.sleep(0)  # A flush may be scheduled.

    def _has_output(self) -> None:
        if self._wire.loop is not None:
            super()._has_output()

    def catch_up(self) -> bool:
        """Process the input since the last call, such as the connection's end. Returns True if a call can be sent."""
        while self._wire.poll(0):
            self._flush()
        return not (self._wire.is_closing() or self.http2.draining or self.http2.closed)

    def exchange(self, path: str, body: bytes, metadata: Metadata, timeout: float, wait: float) -> Outcome | None:
        """Send a request, and block for at most `wait` seconds. None: the call needs `finish`."""
        began = now()
        until = clocks.monotonic() + wait
        self._outcome = None
        deadline = began + int(timeout * SECOND)
        self._call = self.http2.unary(path, body, self._ended, began, deadline, metadata, path in EXCHANGES)
        self._flush()
        while self._outcome is None and wait > 0 and not self._wire.unsent and self._wire.poll(wait):
            if self.http2.out:
                self._flush()
            wait = until - clocks.monotonic()
        return self._outcome

    def _ended(self, outcome: Outcome) -> None:
        self._outcome = outcome
        if self._is_finishing and not self._finished.done():
            self._finished.set_result(outcome)

    async def finish(self, sent: Callable[[ClientCall], None]) -> Outcome:
        """Await the outcome of `exchange` in the loop. `sent`: as in `unary`."""
        assert self._call is not None, "`exchange` has sent it"
        self._is_finishing = True
        sent(self._call)
        self._start_timers()
        self._wire.attach(self._loop)
        return await self._finished

    def discard(self) -> None:
        """Close the socket, from the thread that has this channel. The server cancels a pending call."""
        if self._call is not None and not (self._outcome and self._outcome.answered):
            discard_unsent_at_close(self._wire.get_extra_info("socket"))
        self._wire.abort()


async def connect_beside(shared: Channel, address: Address) -> DirectChannel:
    """Open a connection with the address and the TLS settings of another one. Raises OSError."""
    original, peer, tls = map(shared.extra_info, ("socket", "peername", "ssl_object"))
    if original is None or peer is None:
        raise ConnectionError("the first connection has ended")
    sock = socket.socket(original.family)
    try:
        sock.setblocking(False)
        with ExitStack() as stack:
            target = peer if address.port else short_path(address.path, stack)
            await asyncio.get_running_loop().sock_connect(sock, target)
        if tls is not None:
            sock = tls.context.wrap_socket(sock, server_hostname=tls.server_hostname, do_handshake_on_connect=False)
            await _shake_hands(sock)
        return DirectChannel(sock, address.authority)
    except BaseException:
        sock.close()
        raise


async def _shake_hands(sock: Any) -> None:
    loop = asyncio.get_running_loop()
    while True:
        ready = asyncio.Event()
        try:
            sock.do_handshake()
            return
        except ssl.SSLWantReadError:
            loop.add_reader(sock, ready.set)
        except ssl.SSLWantWriteError:
            loop.add_writer(sock, ready.set)
        try:
            await ready.wait()
        finally:
            loop.remove_reader(sock)
            loop.remove_writer(sock)
