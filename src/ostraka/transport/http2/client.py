"""The client side of gRPC over HTTP/2: it sends calls, and each call ends with exactly one `Outcome`.

Follows:  "gRPC over HTTP2" (Requests; Responses; Errors), RFC 9113 §6.8 (GOAWAY), §8.7 (safe retries).
Words:    a *refused* call was certainly not executed. It was never sent, or the server says that it ignored the call.
          An *answered* call has a status from the server. A call that is neither may have been executed.
Departs:  requests don't use the server's dynamic table, because our server finds whole header blocks in a cache (see
          `header_cache`).
Evidence: tests/transport/http2/test_client.py, test_pair.py (with our server), test_grpcio.py (with grpc's server).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import Final, NamedTuple, Protocol

from ostraka.model import refusal_texts
from ostraka.model.ids import Instant
from ostraka.transport.http2 import frames
from ostraka.transport.http2.connection import CONNECTION_WINDOW, Connection
from ostraka.transport.http2.errors import NOT_GRPC, ConnectionFault, ErrorCode, Status, error_name, status_of_http
from ostraka.transport.http2.frames import DATA, DEFAULT_FRAME_SIZE, END_STREAM, FRAME_HEADER, PREFIX
from ostraka.transport.http2.header_cache import RESPONSES, TRAILERS
from ostraka.transport.http2.headers import ResponseHead, literal, metadata_block, write_timeout
from ostraka.transport.http2.stream import CLOSED, HALF_CLOSED_LOCAL, HALF_CLOSED_REMOTE, Stream

MAX_REPLY_BYTES: Final = 256 << 20
"""Maximum size of a received message in bytes."""

STREAMS_BEFORE_SETTINGS: Final = 100
"""Maximum number of open calls until the server's MAX_CONCURRENT_STREAMS arrives. (RFC 9113 §6.5.2: at least 100)"""

MAX_QUEUED_CALLS: Final = 10_000
"""Maximum number of calls that wait because the server accepts no more at a time. Additional calls are refused."""

_NO_METADATA: Mapping[str, str] = MappingProxyType({})


class Outcome(NamedTuple):
    """The outcome of a call."""

    status: int
    message: str = ""
    body: bytes = b""  # The reply of a successful unary call.
    metadata: Mapping[str, str] = _NO_METADATA  # The server's metadata before its messages.
    trailers: Mapping[str, str] = _NO_METADATA  # The server's metadata after its messages.
    answered: bool = False  # True if the status came from the server.
    refused: bool = False  # True if the call was certainly not executed, and so may be repeated.


class Caller(Protocol):
    """The application's side of a streaming call: it receives the messages and the outcome."""

    def on_message(self, message: bytes) -> None:
        """The next message has arrived. After `call.pause()`, later messages wait."""

    def on_end(self, outcome: Outcome) -> None:
        """The call has ended. No other method is called after this one."""

    def on_drained(self) -> None:
        """All queued messages have been sent, so `call.unsent` is 0."""


Done = Callable[[Outcome], None]


class ClientCall(Stream):
    """A call to a server. It starts later if too many calls are open, and then keeps its messages until the start."""

    __slots__ = (
        "_caller",
        "_client",
        "_done",
        "_head",
        "_refused",
        "_reply",
        "_trailers",
        "_unstarted_end",
        "_unstarted_messages",
        "block",
        "deadline",
        "is_exchange",
        "request_bytes",
    )

    def __init__(
        self, client: ClientConnection, block: bytes, deadline: Instant | None, caller: Caller | None, done: Done | None
    ) -> None:
        super().__init__(client, 0)
        self.block = block  # The header block without the timeout.
        self.deadline = deadline
        self.is_exchange = False  # See `ClientConnection.unary`.
        self.request_bytes = 0  # The size of a unary request.
        self._client = client
        self._caller = caller
        self._done = done
        self._unstarted_messages: list[bytes] = []
        self._unstarted_end = False
        self._head: ResponseHead | None = None
        self._trailers: ResponseHead | None = None
        self._reply: bytes | None = None
        self._refused = False  # True if the server has certainly not executed the call.

    @property
    def over(self) -> bool:
        """True if the call has ended."""
        return bool(self.state & CLOSED)

    @property
    def unsent(self) -> int:
        """Bytes that wait to be sent: until the call starts, or because of flow control or a full write buffer."""
        return sum(map(len, self._unstarted_messages)) + (self.outbox.size if self.outbox is not None else 0)

    def send(self, message: bytes) -> None:
        """Send a message."""
        if self.state & (HALF_CLOSED_LOCAL | CLOSED) or self._unstarted_end:
            return
        payload = PREFIX.pack(0, len(message)) + message
        if self.id:
            self.write(payload)
        else:
            self._unstarted_messages.append(payload)

    def half_close(self) -> None:
        """End the client's side of the call: it sends no more messages."""
        if self.state & (HALF_CLOSED_LOCAL | CLOSED):
            return
        if self.id:
            self.end_stream(b"")
        else:
            self._unstarted_end = True

    def cancel(self) -> None:
        """End the call at once. The server may have executed it, unless `Outcome.refused` is true."""
        self.give_up(Status.CANCELLED, "the call was cancelled")

    def give_up(self, status: Status, message: str) -> None:
        """Cancel the call, and report this status to the application."""
        if self.state & CLOSED:
            return
        if self.id:
            self._client.abandon(self)
        else:
            self._client.dequeue(self)
        self._end(Outcome(status, message, refused=not self.id))

    def start(self, stream_id: int, now: Instant) -> None:
        """Send the header block, and the messages that the application has sent so far."""
        self.id = stream_id
        client = self._client
        block = self.block
        if self.deadline is not None:
            client.deadlines.add(stream_id, self.deadline)
            block += literal(b"grpc-timeout", write_timeout(self.deadline - now))
        early, self._unstarted_messages = self._unstarted_messages, []
        client.emit_headers(stream_id, block, False)
        size = len(early[0]) if len(early) == 1 and self._unstarted_end else DEFAULT_FRAME_SIZE + 1
        if size <= DEFAULT_FRAME_SIZE and size <= client.send_window and size <= client.peer_stream_window:
            client.send_window -= size
            self.window -= size
            self.state |= HALF_CLOSED_LOCAL
            client.emit(FRAME_HEADER.pack(size << 8 | DATA, END_STREAM, stream_id) + early[0])
            return
        for payload in early:
            self.write(payload)
        if self._unstarted_end:
            self.end_stream(b"")

    # Implementation of the methods that `Stream` declares.

    def message_arrived(self, message: bytes) -> None:
        if self._caller is not None:
            self._caller.on_message(message)
        elif self._reply is None:
            self._reply = message
            if self.is_exchange:
                self._end_exchange(message)
        else:
            self.refuse_input(Status.INTERNAL, "the server sent two replies to a unary call")

    def _end_exchange(self, reply: bytes) -> None:
        """Report the reply. The stream stays until the server ends it, but its status no longer matters."""
        self.half_close()
        done, self._done = self._done, None
        if done is not None:
            done(Outcome(Status.OK, body=reply, answered=True))

    def input_ended(self) -> None:
        head, trailers = self._head, self._trailers
        if self.state & HALF_CLOSED_LOCAL and self.outbox is None:
            self._client.remove_stream(self)
        else:
            self._client.send_reset(self, ErrorCode.NO_ERROR)  # The server doesn't need the rest of the request.
        metadata = head.metadata if head is not None else _NO_METADATA
        if trailers is None or trailers.status is None:
            text = "the server ended the stream without a grpc-status"
            self._end(Outcome(Status.INTERNAL, text, metadata=metadata))
        elif not trailers.status and self._caller is None and self._reply is None:
            self._end(Outcome(Status.INTERNAL, "the server sent the status OK without a reply", metadata=metadata))
        else:
            body = (self._reply or b"") if not trailers.status else b""
            self._end(Outcome(trailers.status, trailers.message, body, metadata, trailers.metadata, answered=True))

    def drained(self) -> None:
        if self._caller is not None:
            self._caller.on_drained()

    def send_end(self, trailers: bytes) -> None:
        """End the request with an empty DATA frame, because gRPC requests have no trailers."""
        self._client.emit(frames.frame(DATA, END_STREAM, self.id))

    def refuse_input(self, status: Status, message: str) -> None:
        self.give_up(status, message)

    def aborted(self, status: Status, reason: str, refused: bool) -> None:
        self._end(Outcome(status, reason, refused=refused))

    def was_reset(self, code: int) -> None:
        """End the call. After a complete response, NO_ERROR only means that we should stop sending. (RFC 9113 §8.1)"""
        if code == ErrorCode.NO_ERROR and self.state & HALF_CLOSED_REMOTE:
            self.state |= HALF_CLOSED_LOCAL
            self._client.waiting.pop(self.id, None)
            self.outbox = None
        else:
            super().was_reset(code)

    def encoding(self) -> str:
        return self._head.encoding if self._head is not None else "identity"

    def headers_arrived(self, head: ResponseHead, ends: bool) -> None:
        """Process the first header block of a response. If it ends the stream, it also has the trailers."""
        http = head.http or 0
        if head.malformed or (http < 200 and ends):
            text = head.malformed or "an interim response has END_STREAM"
            self._client.stream_error(self.id, ErrorCode.PROTOCOL_ERROR, text)
        elif http < 200:
            return  # An interim response: the final one follows.
        else:
            # With status 4xx, the call was not executed (RFC 9110 §15.5). But some proxies send 408 for a late reply.
            self._refused = 400 <= http < 500 and http != 408
            if (http == 200 and head.is_grpc) or (ends and head.status is not None):
                self._head = head
                if ends:
                    self.trailers_arrived(head)
                return
            if ends:
                self.state |= HALF_CLOSED_REMOTE
            self._client.send_reset(self, ErrorCode.CANCEL)
            text = f"{NOT_GRPC} {http}"
            self._end(Outcome(status_of_http(http), text, answered=self._refused))

    @property
    def has_headers(self) -> bool:
        """True if the response's first header block has arrived, so that the next one has the trailers."""
        return self._head is not None

    def trailers_arrived(self, trailers: ResponseHead) -> None:
        """Process the trailers. The call ends when all earlier messages are delivered."""
        self._trailers = trailers
        self._client.data_on_open(self, END_STREAM, b"", 0)

    def before_removal(self) -> None:
        """Mark a partly sent unary call as refused, because the server can't have executed it."""
        self._refused = self._refused or (self._done is not None and self.outbox is not None)

    def _end(self, outcome: Outcome) -> None:
        """Report the outcome to the application. The stream is closed already, so this happens only once."""
        self.state |= CLOSED
        self._unstarted_messages.clear()
        if self._refused and outcome.status:
            outcome = outcome._replace(refused=True)
        if self._done is not None:
            self._done(outcome)
        elif self._caller is not None:
            self._caller.on_end(outcome)


class ClientConnection(Connection[ClientCall]):
    """The client side of a connection to a server. `Connection` explains its use.

    `feed`, `expire`, `lost`, `close`, `resume_writing`, and `cancel` of a call may call the application's callbacks.
    """

    def __init__(
        self,
        authority: str,
        on_output: Callable[[], None],
        now: Instant,
        scheme: str = "http",
        largest_message: int = MAX_REPLY_BYTES,
    ) -> None:
        super().__init__(on_output, now, largest_message, frames.PREFACE, {frames.ENABLE_PUSH: 0}, b"")
        # The fixed parts of all header blocks, before and after the path. 0x83 is `:method: POST`.
        self._fields_before_path = b"\x83" + literal(b":scheme", scheme.encode("ascii"))
        self._fields_after_path = (
            literal(b":authority", authority.encode("ascii"))
            + literal(b"te", b"trailers")
            + literal(b"content-type", b"application/grpc")
            + literal(b"user-agent", b"ostraka")
        )
        self._next_id = 1
        self.max_streams = STREAMS_BEFORE_SETTINGS
        self._max_header_bytes = 1 << 24  # Maximum size of a header block, until the server's setting arrives.
        self._queue: deque[ClientCall] = deque()
        self._abandoned_bytes = 0  # Requests of cancelled calls, which may still be in the network's buffers.
        self._first_id_after_abandoned = 0  # A response on this stream or a later one shows that they have arrived.

    def unary(
        self,
        path: str,
        message: bytes,
        done: Done,
        now: Instant,
        deadline: Instant | None = None,
        metadata: Iterable[tuple[str, str]] = (),
        is_exchange: bool = False,
    ) -> ClientCall:
        """Start a unary call. `done` gets the outcome. For a refused call this happens before `unary` returns.

        Times are in nanoseconds, on the same clock as in `feed`. Raises ValueError for invalid metadata.
        `is_exchange`: the method is a stream in both directions. The request stays open until the first reply.
        """
        call = ClientCall(self, self._block(path, metadata), deadline, None, done)
        call.request_bytes = len(message)
        call.is_exchange = is_exchange
        call.send(message)
        if not is_exchange:
            call.half_close()
        self._open(call, now)
        return call

    def stream(
        self,
        path: str,
        caller: Caller,
        now: Instant,
        deadline: Instant | None = None,
        metadata: Iterable[tuple[str, str]] = (),
        only_message: bytes | None = None,
    ) -> ClientCall:
        """Start a streaming call. The parameters are as in `unary`; `caller` gets the messages and the outcome.

        `only_message`: the whole request, if it is already known. The frame with this message then also ends the
        request, so a server can batch the call.
        """
        call = ClientCall(self, self._block(path, metadata), deadline, caller, None)
        if only_message is not None:
            call.send(only_message)
            call.half_close()
        self._open(call, now)
        return call

    def shutdown(self) -> None:
        """Start no more calls, and close the connection when the last one has ended."""
        self._stop(Outcome(Status.UNAVAILABLE, "the connection is shutting down", refused=True))

    def hold_calls(self) -> None:
        """Start no call before the transport is open. Once it is encoded, a call can't be taken back."""
        self.max_streams = 0

    def release_calls(self, now: Instant) -> None:
        """End `hold_calls`."""
        self.now = now
        self.expire(now)
        self.max_streams = self.max_streams or STREAMS_BEFORE_SETTINGS
        self._start_queued()

    def dequeue(self, call: ClientCall) -> None:
        """Remove a call that has not started."""
        self._queue.remove(call)

    def abandon(self, call: ClientCall) -> None:
        """Cancel a call that has started."""
        if call.request_bytes:
            self._abandoned_bytes += call.request_bytes
            self._first_id_after_abandoned = self._next_id
        self.send_reset(call, ErrorCode.CANCEL)

    def bytes_ahead(self) -> int:
        """The size of the unary requests that may not have reached the server yet. 0: no such call waits here."""
        unanswered = sum(call.request_bytes for call in self.streams.values())
        return unanswered + self._abandoned_bytes if unanswered else 0

    def is_full(self) -> bool:
        """True if a new call must wait for a free stream, or for flow control in either direction."""
        is_window_used = self.consumed + self._held >= CONNECTION_WINDOW  # By paused streams.
        return bool(self.waiting) or len(self.streams) >= self.max_streams or is_window_used

    def _block(self, path: str, metadata: Iterable[tuple[str, str]]) -> bytes:
        """Encode the header block of a call, without the timeout."""
        fields = self._fields_before_path + literal(b":path", path.encode("latin-1")) + self._fields_after_path
        return fields + metadata_block(metadata)

    def _open(self, call: ClientCall, now: Instant) -> None:
        self.now = now
        if self.closed or self.draining:
            reason = f"the connection is closed: {self.reason}" if self.closed else "the connection is shutting down"
            call.aborted(Status.UNAVAILABLE, reason, True)
        elif len(call.block) > self._max_header_bytes:  # The server might close the connection after such a block.
            text = f"metadata{refusal_texts.LARGER_THAN_MAX}({len(call.block)} vs. {self._max_header_bytes})"
            call.aborted(Status.RESOURCE_EXHAUSTED, text, True)
        elif len(self._queue) >= MAX_QUEUED_CALLS:
            text = f"{MAX_QUEUED_CALLS} calls wait already, because the server accepts no more at a time"
            call.aborted(Status.RESOURCE_EXHAUSTED, text, True)
        else:
            self._queue.append(call)
            self._start_queued()
            if call.deadline is not None and not call.id:
                # The call has no stream yet. The id 0 only makes sure that `expire` is called at its deadline.
                self.deadlines.add(0, call.deadline)

    def _start_queued(self) -> None:
        """Start waiting calls, in their order, while the server accepts more."""
        while self._queue and len(self.streams) < self.max_streams and not self.closed and not self.draining:
            if self._next_id > frames.LARGEST_STREAM_ID:
                self._stop(Outcome(Status.UNAVAILABLE, "the connection has used up its stream ids", refused=True))
                return
            call = self._queue.popleft()
            if call.deadline is not None and call.deadline <= self.now:  # After a stall, replies come before timers.
                call.aborted(Status.DEADLINE_EXCEEDED, "context deadline exceeded", True)
                continue
            self.streams[self._next_id] = call
            self._next_id += 2
            call.start(self._next_id - 2, self.now)

    def _stop(self, outcome: Outcome) -> None:
        """Start no more calls. Those that wait are refused with this outcome."""
        self.draining = True
        queued, self._queue = self._queue, deque()
        for call in queued:
            call.aborted(Status(outcome.status), outcome.message, True)
        self.close_if_drained()

    # Implementation of the methods that `Connection` and `FrameReader` declare.

    def headers_arrived(self, stream_id: int, ends: bool, data: bytes, start: int, end: int) -> int:
        call = self.streams.get(stream_id)
        first = call is not None and not call.has_headers
        head, _ = self.blocks.read(data[start:end], RESPONSES if first else TRAILERS)
        if call is None or call.state & HALF_CLOSED_REMOTE:
            if self.is_idle(stream_id):
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"HEADERS on stream {stream_id}, which is not open")
            self.headers_on_closed(stream_id)
        elif first:
            if stream_id >= self._first_id_after_abandoned:
                self._abandoned_bytes = 0
            call.headers_arrived(head, ends)
        elif head.malformed or not ends:
            self.stream_error(stream_id, ErrorCode.PROTOCOL_ERROR, head.malformed or "trailers without END_STREAM")
        else:
            call.trailers_arrived(head)
        return end

    def data_arrived(self, stream_id: int, flags: int, data: bytes, start: int, end: int) -> None:
        call = self.streams.get(stream_id)
        if call is None or call.state & HALF_CLOSED_REMOTE:
            self.data_on_closed(stream_id, end - start)
        elif not call.has_headers:
            self.consume(end - start)
            self.stream_error(stream_id, ErrorCode.PROTOCOL_ERROR, "DATA before HEADERS")
        else:
            self.data_on_open(call, flags, data[start:end], end - start)

    def remove_stream(self, stream: Stream) -> None:
        """Remove a closed stream, and start a waiting call in its place."""
        call = self.streams.get(stream.id)
        if call is not None:
            call.before_removal()
        super().remove_stream(stream)
        self._start_queued()

    def connection_closed(self) -> None:
        """Refuse the calls that have not started."""
        self._stop(Outcome(Status.UNAVAILABLE, f"the connection ended: {self.reason}", refused=True))

    def is_idle(self, stream_id: int) -> bool:
        """True if we have not opened this stream. Servers can't open streams, because push is disabled."""
        return stream_id >= self._next_id or not stream_id & 1

    def opened(self) -> int:
        return self._next_id >> 1

    def last_peer_stream(self) -> int:
        return 0

    def apply_role_setting(self, key: int, value: int) -> None:
        if key == frames.MAX_CONCURRENT_STREAMS:
            self.max_streams = value
            self._start_queued()
        elif key == frames.MAX_HEADER_LIST_SIZE:
            self._max_header_bytes = value
        elif key == frames.ENABLE_PUSH and value:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "a server can't enable push")

    def goaway_arrived(self, last: int, code: int, text: str) -> None:
        """Start no more calls. Calls after `last` are refused, because they were not executed. (RFC 9113 §6.8)"""
        reason = f"the server is shutting down the connection: {error_name(code)}" + (f" ({text})" if text else "")
        self.draining = True
        for call in [call for stream_id, call in self.streams.items() if stream_id > last]:
            self.remove_stream(call)
            call.aborted(Status.UNAVAILABLE, reason, True)
        self._stop(Outcome(Status.UNAVAILABLE, reason, refused=True))

    def expire(self, now: Instant) -> None:
        """End the calls whose deadline has passed, including those that have not started."""
        for call in [call for call in self._queue if call.deadline is not None and call.deadline <= now]:
            call.give_up(Status.DEADLINE_EXCEEDED, "context deadline exceeded")
        super().expire(now)  # Only now, since each stream that ends lets a queued call start.

    def expire_call(self, stream: ClientCall) -> None:
        stream.give_up(Status.DEADLINE_EXCEEDED, "context deadline exceeded")
