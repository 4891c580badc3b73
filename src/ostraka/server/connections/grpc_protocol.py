"""The input and output of one gRPC connection.

Output is collected and written once in each turn of the loop. The server stops reading from a client that does not
read, so its unread replies are bounded. Large input is processed in parts, by the scheduler.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, cast

from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.node.scheduling.accounts import Flow
from ostraka.node.scheduling.scheduler import SLICE_TIME
from ostraka.server.basics.loop_clock import now
from ostraka.server.connections.eviction import IDLE_SECONDS, Use
from ostraka.server.rpc.backpressure import unread_bytes
from ostraka.server.rpc.flows import flows_of
from ostraka.system import sockets
from ostraka.transport.http2.connection import MAX_INCOMPLETE_BYTES
from ostraka.transport.http2.errors import ErrorCode
from ostraka.transport.http2.server import Receiver, Route, Router, ServerCall, ServerConnection

if TYPE_CHECKING:
    from ostraka.server.connections.listener import Listener

IMMEDIATE_READ_BYTES: Final = 2 << 10  # Input up to this size is processed at once, and larger input in parts.
QUEUED_READ_BYTES: Final = 128 << 10  # Input above this size is always queued.
PART_TIME: Final = MILLISECOND // 4
MIN_PART_BYTES: Final = 256  # The smallest part in which queued input is processed.
MAX_PART_BYTES: Final = 4 << 10  # The largest part. Parts shrink if one takes longer than `PART_TIME`.
MAX_IMMEDIATE_CALLS: Final = 32  # The input of a connection with more open calls is queued.
MAX_WRITE_BYTES: Final = 1 << 20  # Larger output is written in slices, since each write is a copy.
MEMORY_CHECK_BYTES: Final = MAX_INCOMPLETE_BYTES // 8  # Growth of incomplete messages that causes a check.


class GrpcProtocol(asyncio.Protocol):
    """The connection of a gRPC client."""

    def __init__(self, listener: Listener, router: Router | None, make_plain: Callable[[], asyncio.Protocol]) -> None:
        """`router`: the methods for this client, if not all. `make_plain` makes the server of any other request."""
        self._listener: Final = listener
        self._make_plain: Final = make_plain
        self._router: Final = router or listener.router
        self._traffic: Final = listener.traffic
        self.transport: asyncio.Transport
        self.connection: ServerConnection
        self._congested = False  # True while the socket's write buffer is full, because the client doesn't read.
        self._unwritten: deque[bytes | memoryview] | None = None  # Large output that waits for the write buffer.
        self._input = b""
        self._processed = 0  # Bytes of `_input` that are processed.
        self._part_bytes = MIN_PART_BYTES
        self._calls_seen = 0
        self._called_at = 0  # The time of the last call, to within a tick.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        listener = self._listener
        self.transport = cast(asyncio.Transport, transport)
        listener.grpc[self] = None
        self.connection = ServerConnection(
            self._router, lambda: listener.write_later(self), now(), listener.max_message_bytes
        )
        self.connection.client_address = peer_address(transport)
        self.connection.on_large_message = self._wait_for_decompression
        self.connection.on_large_request = listener.large_requests.handle
        self.connection.plain_route = Route(None, self._serve_plain)
        self.connection.client_certificate = certificate = listener.table.certificates.get(self)
        self.connection.client_name = "" if certificate is None else certificate.user
        self.connection.delays_ping_acks = True  # `Listener._tick` sends the acknowledgements.

    @property
    def flow(self) -> Flow:
        """The flow that pays for the input."""
        return flows_of(self.connection, self._listener.member.host.accounts).last

    def _serve_plain(self, call: ServerCall) -> Receiver:
        from ostraka.transport.http2_bridge import Http2Bridge  # A late import saves memory with only gRPC.

        return Http2Bridge(call, self._make_plain(), self.transport)

    def data_received(self, data: bytes) -> None:
        self._traffic.received += len(data)
        connection = self.connection
        if connection.closed:
            return
        moment = now()
        at_once = (
            not self._input
            and len(connection.streams) <= MAX_IMMEDIATE_CALLS
            and len(data) <= QUEUED_READ_BYTES
            and self._listener.scheduler.may_run_now()
        )
        must_wait = connection.incomplete_bytes and self._listener.large_requests.must_wait(self, self.flow)
        if at_once and len(data) <= IMMEDIATE_READ_BYTES and not must_wait:
            self._feed(data, moment)
            return
        if self._input or len(data) > MAX_PART_BYTES:
            self.transport.pause_reading()
        self._input, self._processed = self._input[self._processed :] + data, 0
        end = now() + SLICE_TIME if at_once else 0
        while at_once and now() < end:
            at_once = self.process_next()
        if self._input:
            self._listener.scheduler.enqueue(self.flow, self)

    def _feed(self, data: bytes, moment: Instant) -> Duration:
        """Process these bytes, and return the time that it took."""
        scheduler, connection = self._listener.scheduler, self.connection
        began, before = moment - scheduler.charged, connection.incomplete_bytes
        self._listener.active[self] = None
        try:
            self.connection.feed(data, moment)
        except Exception as error:  # Not in a call, so the state of the connection is unknown.  # noqa: BLE001
            self._listener.router.on_error("a client's connection", error)
            self.transport.abort()
        flow = self.flow
        took = scheduler.finish_input(flow, began, MILLISECOND)
        if connection.batched_calls:
            flow.account.calls += connection.batched_calls
            connection.batched_calls = 0
        if flow.account.cap:
            connection.batched_head = None  # A batch passes no gate.
        if self.connection.incomplete_bytes // MEMORY_CHECK_BYTES > before // MEMORY_CHECK_BYTES:
            self._listener.share_message_memory()
        return took

    def process_next(self) -> bool:
        """Process the next part of the input. Returns False if there is no more for now.

        The rest of the input may have to wait: until the client has read its replies, until its messages are
        decompressed, or until fewer large requests are in progress.
        """
        if self._congested or self.connection.decompressing or self.transport.is_closing():
            return False
        if self.connection.incomplete_bytes and self._listener.large_requests.must_wait(self, self.flow):
            return False
        start, self._processed = self._processed, self._processed + self._part_bytes
        took = self._feed(self._input[start : self._processed], now())
        if took > PART_TIME:
            self._part_bytes = max(self._part_bytes // 2, MIN_PART_BYTES)
        elif 2 * took < PART_TIME:
            self._part_bytes = min(self._part_bytes * 2, MAX_PART_BYTES)
        if self._processed < len(self._input) and not self.connection.closed:
            return True
        self._input = b""
        if not self.transport.is_reading():
            self.continue_reading()
        return False

    def continue_reading(self) -> None:
        """Continue with the input, unless the client must read first, or its messages are being decompressed."""
        if self._congested or self.connection.decompressing:
            return
        if self._input:
            self._listener.scheduler.enqueue(self.flow, self)
        elif not self.connection.closed:
            self.transport.resume_reading()

    def _wait_for_decompression(self) -> None:
        """Stop reading until the large messages of this connection are decompressed."""
        self.transport.pause_reading()
        self._listener.decompression.add(self, self.flow)

    def decompress_next(self) -> bool:
        """Decompress the next part of a large message. Returns False if no message is left."""
        began = self._listener.scheduler.begin()
        self.connection.decompress_next(now())
        self._listener.scheduler.finish(self.flow, began, MILLISECOND)
        if self.connection.decompressing:
            return True
        self.continue_reading()
        return False

    def flush(self) -> None:
        """Write the connection's output."""
        transport = self.transport
        if transport.is_closing() or transport in self._listener.ending:
            return
        chunks = self.connection.take_chunks()
        size = sum(map(len, chunks))
        self._traffic.sent += size
        if self._unwritten is not None:
            self._unwritten.extend(chunks)
        elif size > MAX_WRITE_BYTES:
            self._unwritten = deque(chunks)
        else:
            transport.write(b"".join(chunks))
        chunks.clear()  # So each part of a large reply is freed as soon as it is written.
        self._write_slices()
        if self.connection.at_fault:
            self._listener.penalize(transport)
        elif self.connection.closed:
            self._listener.finish(transport)

    def _write_slices(self) -> None:
        """Write large output until the write buffer is full. After the connection's end, write all of it."""
        while self._unwritten and (self.connection.closed or not self._congested) and not self.transport.is_closing():
            chunks: list[bytes | memoryview] = []
            size = 0
            while self._unwritten and size < MAX_WRITE_BYTES:
                chunks.append(self._unwritten.popleft())
                size += len(chunks[-1])
            self.transport.write(b"".join(chunks))
        if not self._unwritten:
            self._unwritten = None

    @property
    def _buffered_bytes(self) -> int:
        """Bytes that have left the HTTP/2 connection, but not this process."""
        return sum(map(len, self._unwritten or ())) + self.transport.get_write_buffer_size()

    @property
    def unread_bytes(self) -> int:
        """Bytes of output that the client has not read."""
        return unread_bytes(self.connection) + self._buffered_bytes

    @property
    def read_bytes(self) -> int:
        """Bytes that the client has read after they had to wait for it."""
        return self.connection.queued_bytes_sent - self._buffered_bytes - unacknowledged_bytes(self.transport)

    @property
    def is_reading(self) -> bool:
        """True while the server reads from this client."""
        return self.transport.is_reading()

    def pause_writing(self) -> None:
        """Stop reading from the client, since it doesn't read."""
        self._congested = True
        self.connection.pause_writing()
        self.transport.pause_reading()

    def resume_writing(self) -> None:
        self._congested = False
        self._write_slices()
        if not self._congested:
            self.connection.resume_writing()
            self.continue_reading()

    def note_calls(self, moment: int) -> None:
        """Record the time if there were new calls. Pings don't count, since a leaked client sends them, too."""
        if self.connection.opened() != self._calls_seen:
            self._calls_seen = self.connection.opened()
            self._called_at = moment

    def use(self) -> Use:
        if self.transport.is_closing():
            return Use.SILENT
        if self.connection.streams or self._input or self.connection.out or self._buffered_bytes:
            return Use.BUSY
        if not self.connection.opened():
            return Use.UNUSED
        self.note_calls(now())
        return Use.IDLE if now() - self._called_at >= IDLE_SECONDS * SECOND else Use.RECENT

    def abort(self) -> None:
        """Close this connection at once, to make room for another. GOAWAY lets the client repeat calls on their way."""
        del self._listener.grpc[self]
        if not self.transport.is_closing() and self.transport not in self._listener.ending:
            self.connection.close(ErrorCode.NO_ERROR, "this node has too many connections")
            self.transport.write(self.connection.take())
        self.transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._listener.grpc.pop(self, None)
        self._listener.active.pop(self, None)
        self._listener.table.remove(self)
        self._listener.scheduler.remove(self)
        self._listener.decompression.remove(self)
        self._listener.large_requests.forget(self)
        self._unwritten = None
        self.connection.plain_route = None  # It refers to this object.
        self.connection.lost("the client is gone" if exc is None else str(exc))


def peer_address(transport: asyncio.BaseTransport) -> str:
    """The client's IP address; "" on a Unix socket."""
    address = transport.get_extra_info("peername")
    return str(address[0]) if isinstance(address, tuple) else ""


def unacknowledged_bytes(transport: asyncio.Transport) -> int:
    """Bytes in the kernel's send buffer that the peer has not acknowledged. Known on Linux only, else 0."""
    sock = transport.get_extra_info("socket") if not transport.is_closing() else None
    return 0 if sock is None else sockets.unacknowledged_bytes(sock)
