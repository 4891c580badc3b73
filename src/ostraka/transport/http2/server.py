"""The server side of gRPC over HTTP/2: a router finds the handler of each call, which replies at once or later.

Follows:  "gRPC over HTTP2" (Responses; trailers-only), RFC 9113 §6.8 (graceful shutdown with two GOAWAY frames).
Departs:  the first replies on a connection put two header fields into the client's dynamic table (RFC 7541 §2.3.2):
          `content-type: application/grpc` and `grpc-status: 0`. Later replies refer to them, so their headers take two
          bytes and their trailers one, and the client decodes them quickly. The table gets no other fields.
Evidence: tests/transport/http2/test_server_protocol.py, test_pair.py, test_grpcio.py (with grpc's own client).
          A unary call takes 3.3 µs of CPU time interpreted, or 7 µs with a timeout (benchmarks/suite/http2.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from struct import Struct
from typing import Any, Final, Protocol

from ostraka.model import refusal_texts
from ostraka.model.certificates import ClientCertificate
from ostraka.model.ids import Instant
from ostraka.transport.http2 import frames
from ostraka.transport.http2.batches import BatchHandler, read_batch
from ostraka.transport.http2.compression import ENCODINGS
from ostraka.transport.http2.connection import CONNECTION_UPDATE_BYTES, Connection
from ostraka.transport.http2.errors import ConnectionFault, ErrorCode, Status
from ostraka.transport.http2.frames import (
    DEFAULT_FRAME_SIZE,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    PREFIX,
    read_prefix,
)
from ostraka.transport.http2.header_cache import REQUESTS, TRAILERS
from ostraka.transport.http2.headers import (
    Field,
    RequestHead,
    indexed_literal,
    literal,
    metadata_block,
    write_message,
)
from ostraka.transport.http2.stream import CLOSED, HALF_CLOSED_LOCAL, HALF_CLOSED_REMOTE, Inbox, Stream

MAX_STREAMS: Final = 1_000
"""Maximum number of open calls on a connection. Additional calls get REFUSED_STREAM, and are safe to repeat."""

MAX_REQUEST_BYTES: Final = 2 << 20
"""Maximum size of a received message in bytes: etcd's 1.5 MiB for a request, and 512 KiB for other fields."""

MAX_EARLY_RESETS: Final = 100
"""Maximum number of calls that a client may start and reset within `EARLY_RESETS_PERIOD`. The limit is half of all
calls that it starts in this time, if that is more."""
EARLY_RESETS_PERIOD: Final = 100_000_000  # The period in nanoseconds.

MAX_JOINED_BYTES: Final = 256 << 10
"""Maximum size in bytes of a reply whose parts are joined. A copy of it takes less time than their extra frames."""

LARGE_OUTPUT_BYTES: Final = 4 << 10
"""Minimum size in bytes of an output with which delayed acknowledgements of pings are sent."""

BANDWIDTH_PING: Final = bytes([2, 4, 16, 16, 9, 14, 7, 7])
"""The payload of the pings with which grpc-go measures the bandwidth. Unlike its keepalives, they have no timeout."""
_BANDWIDTH_ACK: Final = frames.ping(BANDWIDTH_PING, ack=True)

DEADLINE_TOLERANCE: Final = 1_000_000_000
"""Nanoseconds before the deadline of a call. A reset in this time counts as a timeout, because the client's timer
starts before ours, and `grpc-timeout` may be rounded up."""

_INVALID_CALL_STATUSES: Final = frozenset((Status.INTERNAL, Status.UNIMPLEMENTED))
"""Statuses that mean an invalid request: see `Connection.count_invalid_call`."""

_CONTENT_TYPE: Final = (b"content-type", b"application/grpc")
_STATUS_OK: Final = (b"grpc-status", b"0")
_STATUS_200: Final = b"\x88"
_LITERAL_HEADERS: Final = _STATUS_200 + literal(*_CONTENT_TYPE)
_LITERAL_TRAILERS: Final = literal(*_STATUS_OK)
_ACCEPTED_ENCODINGS: Final = literal(b"grpc-accept-encoding", ",".join(("identity", *ENCODINGS)).encode())

# Header blocks that add fields to the client's dynamic table, or refer to them. The newest field there has the index
# 62, which is encoded as 0xBE. The one before has the index 63, or 0xBF. (RFC 7541 §2.3.3, §6.1)
_FIRST_HEADERS: Final = _STATUS_200 + indexed_literal(*_CONTENT_TYPE)
_SECOND_HEADERS: Final = _STATUS_200 + b"\xbe"  # Headers while `content-type` is the only field in the table.
_FIRST_TRAILERS: Final = indexed_literal(*_STATUS_OK)
_SHORT_HEADERS: Final = _STATUS_200 + b"\xbf"  # Headers once both fields are in the table.
_SHORT_TRAILERS: Final = b"\xbe"

_END: Final = END_HEADERS | END_STREAM
_pack_frame_header: Final = frames.FRAME_HEADER.pack


class ReplyFormat:
    """Encodes short replies on a connection whose headers and trailers don't change any more."""

    __slots__ = ("_headers", "_headers_word", "_pack_start", "trailers")

    def __init__(self, headers: bytes, trailers: bytes) -> None:
        self.trailers = trailers  # The trailers with the status OK.
        self._headers = headers
        self._headers_word = len(headers) << 8 | HEADERS
        self._pack_start = Struct(f">IBI{len(headers)}sIBIBI").pack  # The HEADERS frame, and DATA up to the message.

    def encode(self, stream_id: int, message: bytes, trailers: bytes) -> bytes:
        """Encode the frames of a reply. `trailers`: those of this format, perhaps with additional fields."""
        size = len(message)
        return (
            self._pack_start(
                self._headers_word, END_HEADERS, stream_id, self._headers, size + 5 << 8, 0, stream_id, 0, size
            )
            + message
            + _pack_frame_header(len(trailers) << 8 | HEADERS, _END, stream_id)
            + trailers
        )


class Receiver(Protocol):
    """The handler of one streaming call."""

    def on_message(self, message: bytes) -> None:
        """The next message has arrived. After `call.pause()`, later messages wait."""

    def on_half_close(self) -> None:
        """The client sends no more messages. The call stays open until `call.finish()`."""

    def on_cancel(self) -> None:
        """The call has ended early: it was cancelled, its deadline passed, or the connection was lost."""

    def on_drained(self) -> None:
        """All queued messages have been sent, so `call.unsent` is 0."""


UnaryHandler = Callable[["ServerCall", bytes], None]
StreamHandler = Callable[["ServerCall"], Receiver]


class Route:
    """The handler of one method, which is either unary or streaming. The other attribute is None."""

    __slots__ = ("stream", "unary")

    def __init__(self, unary: UnaryHandler | None, stream: StreamHandler | None) -> None:
        self.unary = unary
        self.stream = stream


def _raise(path: str, error: Exception) -> None:
    raise error


def internal_error_text(error: Exception) -> str:
    """The message of a call that an unexpected error has ended. The error's text may contain other users' data."""
    return (
        f"ostraka: internal error ({type(error).__name__}): the request may have been executed; please report it with "
        "the log of this member"
    )


class Router:
    """The methods of a server, by path. One router serves all its connections."""

    def __init__(self) -> None:
        self.routes: dict[str, Route] = {}
        self.fields: list[tuple[bytes, bytes]] = []  # Additional header fields of every reply.
        # Called with the path of a call and an unexpected error in it. If it returns, only this call fails.
        self.on_error: Callable[[str, Exception], None] = _raise
        self._services: set[str] = set()

    def unary(self, path: str, handler: UnaryHandler) -> None:
        """Register a method with one request message. `path`: `/package.Service/Method`.

        `handler(call, message)` is called for each request.
        """
        self._add(path, Route(handler, None))

    def stream(self, path: str, handler: StreamHandler) -> None:
        """Register a streaming method. `handler(call)` is called at the start of a call, and returns its receiver."""
        self._add(path, Route(None, handler))

    def _add(self, path: str, route: Route) -> None:
        slash, service, method = path.split("/")
        assert not slash and service and method and path not in self.routes, f"{path}: not a path, or routed twice"
        self.routes[path] = route
        self._services.add(service)

    def explain(self, path: str) -> tuple[Status, str]:
        """The status and the error text for an unknown method, as in grpc-go."""
        service, slash, method = path.removeprefix("/").rpartition("/")
        if not slash:
            return Status.UNIMPLEMENTED, f'malformed method name: "{path}"'
        if service not in self._services:
            return Status.UNIMPLEMENTED, f"{refusal_texts.UNKNOWN_SERVICE} {service}"
        return Status.UNIMPLEMENTED, f"{refusal_texts.UNKNOWN_METHOD} {method} for service {service}"


class ServerCall(Stream):
    """A call that a client has made. It may be answered at once or later, and in any order with other calls."""

    __slots__ = (
        "_headers_sent",
        "_message",
        "_receiver",
        "deadline",
        "head",
        "on_cancel",
        "on_drained",
        "reply_trailers",
        "server",
        "started",
        "unary",
    )

    def __init__(
        self, server: ServerConnection, stream_id: int, head: RequestHead, deadline: Instant | None, route: Route
    ) -> None:
        super().__init__(server, stream_id)
        self.head = head
        self.started: Instant = server.now
        self.deadline = deadline  # The deadline in nanoseconds; None if the client set no timeout.
        # Callbacks for unary calls, like the methods of `Receiver`. `on_drained` is called only once.
        self.on_cancel: Callable[[], None] | None = None
        self.on_drained: Callable[[], None] | None = None
        # Returns additional encoded fields for the trailers of a successful reply. None: there are none.
        self.reply_trailers: Callable[[], bytes] | None = None
        self.server = server
        self.unary = route.unary  # The handler of a unary call; None for a streaming call.
        self._receiver: Receiver | None = None  # The receiver of a streaming call; None for a unary call.
        self._message: bytes | None = None  # The request of a unary call, until the client ends the stream.
        self._headers_sent = False

    @property
    def path(self) -> str:
        """The path of the call's method: `/package.Service/Method`."""
        return self.head.path

    @property
    def metadata(self) -> Mapping[str, str]:
        """The request's metadata, with only the keys that Ostraka reads. It is read-only, because calls share it."""
        return self.head.metadata

    @property
    def client_name(self) -> str:
        """The CommonName in the client's verified certificate; "" without one."""
        return self.server.client_name

    @property
    def client_address(self) -> str:
        """The client's IP address."""
        return self.server.client_address

    @property
    def over(self) -> bool:
        """True if the call was finished or cancelled. Later messages are ignored."""
        return bool(self.state & (HALF_CLOSED_LOCAL | CLOSED))

    @property
    def cancelled(self) -> bool:
        """True if the call ended before the server finished it."""
        return self.state & (HALF_CLOSED_LOCAL | CLOSED) == CLOSED

    @property
    def answered(self) -> bool:
        """True if a message or the final status was sent."""
        return self._headers_sent or bool(self.state & HALF_CLOSED_LOCAL)

    # Methods that keep an unexpected error within the call.

    def attempt(self, act: Callable[..., object], *arguments: Any) -> None:
        """Do a part of this call's work. An exception aborts the call."""
        try:
            act(*arguments)
        except Exception as error:  # noqa: BLE001
            self.abort(error)

    def guarded(self, callback: Callable[..., object]) -> Callable[..., None]:
        """Wrap a callback or timer that continues this call, so that an exception aborts the call."""
        return partial(self.attempt, callback)

    def abort(self, error: Exception) -> None:
        """Report an unexpected error, and end the call with INTERNAL. Its handler sees a cancellation."""
        self.server.router.on_error(self.head.path, error)
        self.refuse_input(Status.INTERNAL, internal_error_text(error))

    # Methods that answer the call.

    def reply(self, message: bytes) -> None:
        """Answer with one message and the status OK."""
        server = self.server
        reply_format = server.reply_format
        size = len(message) + 5
        if (
            self.state == HALF_CLOSED_REMOTE
            and reply_format is not None
            and self.inbox is None
            and not self._headers_sent
            and size <= DEFAULT_FRAME_SIZE
            and size <= server.send_window
            and size <= server.peer_stream_window + self.window
        ):
            trailers = reply_format.trailers
            if self.reply_trailers is not None:
                trailers += self.reply_trailers()
            server.send_window -= size
            self.state = HALF_CLOSED_REMOTE | HALF_CLOSED_LOCAL | CLOSED
            self.on_cancel = None
            stream_id = self.id
            del server.streams[stream_id]
            out = server.out
            if not out:
                server.on_output()
            out.append(reply_format.encode(stream_id, message, trailers))
        else:
            self.send(message)
            self.finish()

    def reply_in_parts(self, parts: list[bytes]) -> None:
        """Like `reply`, for a message that consists of these parts. Each part is freed as soon as it is sent."""
        size = sum(map(len, parts))
        if size <= MAX_JOINED_BYTES:
            self.reply(b"".join(parts))
        elif self._begin_response():
            self.queue([PREFIX.pack(0, size), *filter(None, parts)], PREFIX.size + size)
            self.finish()

    def allow_batches(self, handler: BatchHandler) -> None:
        """Let this handler answer later requests with the same metadata together if they arrive together."""
        self.server.batched_head, self.server.batch_handler = self.head, handler

    def send(self, message: bytes) -> None:
        """Send a message. It is queued if the client reads slowly: see `unsent`."""
        if self.state & (HALF_CLOSED_LOCAL | CLOSED):
            return
        if not self._headers_sent:
            self._headers_sent = True
            server = self.server
            server.emit_headers(self.id, server.response_headers() + server.fields, False)
        self.write(message, PREFIX.pack(0, len(message)))

    def send_all(self, messages: Iterable[bytes]) -> None:
        """Send several messages. If they exceed `MAX_UNSENT_BYTES` together, none is sent, and the call ends."""
        if self._begin_response():
            self.write(b"".join(PREFIX.pack(0, len(message)) + message for message in messages))

    def _begin_response(self) -> bool:
        """Send the headers, unless they were sent before. Returns False if the call is over."""
        if self.state & (HALF_CLOSED_LOCAL | CLOSED):
            return False
        if not self._headers_sent:
            self._headers_sent = True
            self.server.emit_headers(self.id, self.server.response_headers() + self.server.fields, False)
        return True

    def fail(self, code: int, message: str, trailers: Iterable[tuple[str, str]] = ()) -> None:
        """End the call with a status that is not OK."""
        self.finish(code, message, trailers)

    def finish(self, status: int = 0, message: str = "", trailers: Iterable[tuple[str, str]] = ()) -> None:
        """End the call after all queued messages. Raises ValueError for invalid trailers."""
        if self.state & (HALF_CLOSED_LOCAL | CLOSED):
            return
        if self._headers_sent and not status and not message and not trailers:
            own = b"" if self.reply_trailers is None else self.reply_trailers()
            self.end_stream((self.server.ok_trailers() if self.outbox is None else _LITERAL_TRAILERS) + own)
            return
        block = literal(b"grpc-status", b"%d" % status)
        if message:
            block += literal(b"grpc-message", write_message(message))
        if status == Status.UNIMPLEMENTED:  # The cause may be an unknown compression, so the supported ones are listed.
            block += _ACCEPTED_ENCODINGS
        block += metadata_block(trailers)
        # These trailers may be queued while other header blocks are sent. So they must not depend on the dynamic table.
        self.end_stream(block if self._headers_sent else _LITERAL_HEADERS + self.server.fields + block)
        if status in _INVALID_CALL_STATUSES:
            self.server.count_invalid_call()

    # Methods that answer a request that is not a gRPC call. `write` sends the body, and `end_stream` ends it.

    def send_head(self, status: int, fields: Iterable[Field]) -> None:
        """Send the HTTP status and the header fields."""
        self._headers_sent = True
        block = literal(b":status", b"%d" % status) + b"".join([literal(name, value) for name, value in fields])
        self.server.emit_headers(self.id, block, False)

    def reset(self, code: ErrorCode) -> None:
        """End the stream without a complete response."""
        self._release_handlers()
        self.server.send_reset(self, code)

    # Implementation of the methods that `Stream` declares.

    def message_arrived(self, message: bytes) -> None:
        if self._receiver is not None:
            self.attempt(self._receiver.on_message, message)
        elif self._message is None:
            self._message = message
        else:
            self.refuse_input(Status.INTERNAL, "a unary call has exactly one message, and this is the second")

    def input_ended(self) -> None:
        if self._receiver is not None:
            self.attempt(self._receiver.on_half_close)
        elif self.unary is not None and self._message is not None:
            message, self._message = self._message, None
            self.handle_in_turn(message)
        else:
            self.refuse_input(Status.INTERNAL, "a unary call has exactly one message, and there was none")

    def handle_in_turn(self, message: bytes) -> None:
        """Handle the request of a unary call. A large request may have to wait for others."""
        if self.server.on_large_request is None:
            self.handle(message)
        else:
            self.server.on_large_request(self, message)

    def handle(self, message: bytes) -> None:
        """Handle the request of a unary call."""
        assert self.unary is not None, "a streaming call has a receiver"
        self.attempt(self.unary, self, message)

    def drained(self) -> None:
        if self._receiver is not None:
            self.attempt(self._receiver.on_drained)
        elif self.on_drained is not None:
            on_drained, self.on_drained = self.on_drained, None
            self.attempt(on_drained)

    def send_end(self, trailers: bytes) -> None:
        connection = self.server
        if trailers:
            connection.emit_headers(self.id, trailers, True)
        else:
            connection.emit(frames.frame(frames.DATA, END_STREAM, self.id, b""))
        if self.state & HALF_CLOSED_REMOTE:
            connection.remove_stream(self)
        elif not self.head.plain_fields:  # curl takes a reset for an error, so the rest of its request is discarded.
            # The response is complete, so the client can stop sending its request. (RFC 9113 §8.1)
            connection.send_reset(self, ErrorCode.NO_ERROR)
        self._release_handlers()

    def refuse_input(self, status: Status, message: str) -> None:
        if not self.over:
            on_cancel = self._release_handlers()
            self.finish(status, message)
            if on_cancel is not None:
                self.attempt(on_cancel)

    def aborted(self, status: Status, reason: str, refused: bool) -> None:
        on_cancel = self._release_handlers()
        if on_cancel is not None and not self.state & HALF_CLOSED_LOCAL:
            self.attempt(on_cancel)

    def expire(self) -> None:
        """End the call, because its deadline has passed."""
        self.refuse_input(Status.DEADLINE_EXCEEDED, "context deadline exceeded")

    def _release_handlers(self) -> Callable[[], None] | None:
        """Drop the references to the handlers, to break reference cycles. Returns the callback for a cancelled call."""
        receiver, on_cancel = self._receiver, self.on_cancel
        self._receiver = self.on_cancel = self.on_drained = None
        return on_cancel if receiver is None else receiver.on_cancel

    def encoding(self) -> str:
        return self.head.encoding

    def begin(self, route: Route) -> None:
        """Create the receiver of a streaming call, and the inbox if the request has a content-length."""
        if self.head.content_length is not None:
            self.inbox = Inbox(self.head.content_length)
        if self.head.plain_fields:
            self.open_inbox().is_plain = True
        if route.stream is not None:
            try:
                self._receiver = route.stream(self)
            except Exception as error:  # noqa: BLE001
                self.abort(error)


class ServerConnection(Connection[ServerCall]):
    """The server side of a client's connection. It calls the handlers of `Router`; `Connection` explains its use.

    `feed`, `expire`, `lost`, `close` and `resume_writing` call handlers, whose exceptions go to `Router.on_error`. If
    that raises them, the connection can't be used any more.
    """

    def __init__(
        self, router: Router, on_output: Callable[[], None], now: Instant, largest_message: int = MAX_REQUEST_BYTES
    ) -> None:
        settings = {frames.MAX_CONCURRENT_STREAMS: MAX_STREAMS}
        super().__init__(on_output, now, largest_message, b"", settings, frames.PREFACE)
        self.reply_format: ReplyFormat | None = None  # None before the first reply, and during the shutdown.
        # True: acknowledgements of pings are delayed, and `send_ping_acks` must be called regularly.
        self.delays_ping_acks = False
        self.client_address = ""  # The client's IP address, without its port.
        self.client_name = ""  # The CommonName in the client's certificate, if the server requires and verifies one.
        self.client_certificate: ClientCertificate | None = None  # For the node to which calls are forwarded.
        self.flows: Any = None  # For the owner, which keeps accounts of its callers.
        self.ping_acks = b""  # Delayed acknowledgements of pings.
        self.max_streams = MAX_STREAMS
        self.fields = b"".join(literal(*field) for field in router.fields)
        # Early resets are counted in periods. The pair: the start of the period, and the streams opened before it.
        self._early_resets = self._expired = 0
        self._early_resets_since: tuple[Instant, int] = (now - EARLY_RESETS_PERIOD, 0)
        self.router = router
        self._last_id = 0  # The id of the last stream that the client has opened.
        # Requests with this head are given to the handler together: see `ServerCall.allow_batches`.
        self.batched_head: RequestHead | None = None
        self.batch_handler: BatchHandler | None = None
        self.batched_calls = 0  # The calls that were answered in this way, since the owner has reset the number.
        # Called with each unary request that came in several frames. The callback must call `ServerCall.handle`, now or
        # later. None: such requests are handled at once.
        self.on_large_request: Callable[[ServerCall, bytes], None] | None = None
        # Serves requests that are not gRPC calls. Its receivers get the body in parts. None: they are refused.
        self.plain_route: Route | None = None
        self._unbatched = 0  # Requests up to this stream can't be answered together.
        self._response_headers = _FIRST_HEADERS
        self._ok_trailers = _FIRST_TRAILERS

    def limit_streams(self, max_streams: int) -> None:
        """Change the maximum number of open calls, and tell the client. Calls that are open already continue."""
        if max_streams != self.max_streams and not self.closed:
            self.max_streams = max_streams
            self.emit(frames.settings({frames.MAX_CONCURRENT_STREAMS: max_streams}))

    def shutdown(self) -> None:
        """Accept no new calls, and close the connection when the open ones have ended. (RFC 9113 §6.8)

        The client may have sent calls that have not arrived yet. So the first GOAWAY still accepts all streams. When
        the client has answered a PING, those calls have arrived, and a second GOAWAY names the last one.
        """
        if not self.draining and not self.closed:
            self.emit(frames.goaway(frames.LARGEST_STREAM_ID, ErrorCode.NO_ERROR, "shutting down"))
            self.ping(self._finish_shutdown)

    def _finish_shutdown(self) -> None:
        if not self.draining:
            self.emit(frames.goaway(self._last_id, ErrorCode.NO_ERROR, "shutting down"))
            self.draining = True
            self.reply_format = None
            self.close_if_drained()

    def answer_ping(self, ack: bytes) -> None:
        """Send the acknowledgement of a ping. If `delays_ping_acks`, it waits for `send_ping_acks` or a large output.

        grpc-go measures the bandwidth with pings. After the acknowledgement of a ping, it sends the next one when it
        reads data. If each reply acknowledged a ping, the next ping could wake the server between two requests. During
        large replies, grpc-go needs the measurements to enlarge its window.
        """
        if self.delays_ping_acks:
            self.ping_acks += ack
        else:
            self.emit(ack)

    def send_ping_acks(self) -> None:
        """Send the acknowledgements of pings that still wait. A `BANDWIDTH_PING` alone waits for a large output.

        Otherwise, each event of a quiet watch would cost a read and a second write.
        """
        if self.ping_acks and self.ping_acks != _BANDWIDTH_ACK:
            ping_acks, self.ping_acks = self.ping_acks, b""
            self.emit(ping_acks)

    def take_chunks(self) -> list[bytes | memoryview]:
        if self.ping_acks and sum(map(len, self.out)) >= LARGE_OUTPUT_BYTES:
            self.out.insert(0, self.ping_acks)
            self.ping_acks = b""
        return super().take_chunks()

    def response_headers(self) -> bytes:
        """The headers of a successful response. They must be sent at once, because they use the dynamic table."""
        headers = self._response_headers
        if headers is _FIRST_HEADERS:
            self._response_headers = _SECOND_HEADERS
        return headers

    def ok_trailers(self) -> bytes:
        """The trailers with the status OK. They must be sent at once, because they use the dynamic table."""
        trailers = self._ok_trailers
        if trailers is _FIRST_TRAILERS:
            self._ok_trailers, self._response_headers = _SHORT_TRAILERS, _SHORT_HEADERS
        if self.reply_format is None and not self.draining:
            self.reply_format = ReplyFormat(self._response_headers + self.fields, self._ok_trailers)
        return trailers

    # Implementation of the methods that `Connection` and `FrameReader` declare.

    def headers_arrived(self, stream_id: int, ends: bool, data: bytes, start: int, end: int) -> int:
        """Start a call. This runs for most requests, so it must be fast."""
        if stream_id <= self._last_id or not stream_id & 1:
            self._read_trailers(stream_id, ends, data[start:end])
            return end
        head, timeout = self.blocks.read(data[start:end], REQUESTS)
        if head is self.batched_head and stream_id > self._unbatched and not ends:
            after = self._answer_batch(head, stream_id, data, start, end)
            if after:
                return after
        route = self.router.routes.get(head.path)
        self._last_id = stream_id
        if head.error is not None:
            route = self.plain_route if head.plain_fields else None
        if route is None or self.draining or len(self.streams) >= self.max_streams:
            self._refuse_request(stream_id, ends, head)
            return end
        deadline = None
        if timeout is not None:
            deadline = self.now + timeout
            self.deadlines.add(stream_id, deadline)
        call = ServerCall(self, stream_id, head, deadline, route)
        self.streams[stream_id] = call
        if route.unary is None or head.content_length is not None:
            call.begin(route)
        if ends and not call.state & CLOSED:
            self.data_on_open(call, END_STREAM, b"", 0)
        return end

    def _answer_batch(self, head: RequestHead, stream_id: int, data: bytes, start: int, end: int) -> int:
        """Answer this request and those after it together. Returns the position after them, or 0 if that can't be done.

        `data[start:end]` is the header block of the first request.
        """
        handler, reply_format = self.batch_handler, self.reply_format
        if handler is None or reply_format is None or head.content_length is not None:
            return 0
        batch = read_batch(self.blocks, head, stream_id, data, start, end)
        if batch is None:
            return 0
        streams, messages, after = batch
        prefixes = PREFIX.size * len(streams)
        try:
            reply = handler(head, messages, min(self.send_window, self.peer_stream_window) - prefixes, self.now)
        except Exception as error:  # noqa: BLE001
            self.router.on_error(head.path, error)
            reply = None  # The requests are handled one by one, so that only the faulty one fails.
        if reply is None:
            self._unbatched = streams[-1]
            return 0
        self._last_id = streams[-1]
        self.batched_calls += len(streams)
        self.consumed += sum(map(len, messages)) + prefixes
        if self.consumed >= CONNECTION_UPDATE_BYTES:
            self.consume(0)
        self.send_window -= sum(map(len, reply.messages)) + prefixes
        if not self.out:
            self.on_output()
        trailers, encode = reply_format.trailers + reply.trailers, reply_format.encode
        self.out += [encode(*pair, trailers) for pair in zip(streams, reply.messages, strict=True)]
        return after

    def data_arrived(self, stream_id: int, flags: int, data: bytes, start: int, end: int) -> None:
        """Process a DATA frame. Usually it has the whole request of a unary call, whose handler is called at once."""
        call = self.streams.get(stream_id)
        size = end - start
        if call is None or call.state & HALF_CLOSED_REMOTE:
            self.data_on_closed(stream_id, size)
            return
        unary = call.unary
        if flags & END_STREAM and unary is not None and call.inbox is None and size >= 5:
            compressed, length = read_prefix(data, start)
            if length == size - 5 and not compressed and length <= self.largest_message:
                self.consumed += size
                if self.consumed >= CONNECTION_UPDATE_BYTES:
                    self.consume(0)
                call.state = HALF_CLOSED_REMOTE
                try:  # Faster than `call.attempt`.
                    unary(call, data[start + 5 : end])
                except Exception as error:  # noqa: BLE001
                    call.abort(error)
                return
        self.data_on_open(call, flags, data[start:end], size)

    def is_idle(self, stream_id: int) -> bool:
        return stream_id > self._last_id or not stream_id & 1

    def opened(self) -> int:
        return (self._last_id + 1) >> 1

    def last_peer_stream(self) -> int:
        return self._last_id

    def apply_role_setting(self, key: int, value: int) -> None:
        """Stop using the dynamic table if the client makes it smaller."""
        if key == frames.HEADER_TABLE_SIZE:
            self.reply_format = None
            self._response_headers, self._ok_trailers = _LITERAL_HEADERS, _LITERAL_TRAILERS

    def goaway_arrived(self, last: int, code: int, text: str) -> None:
        """Do nothing: the client still waits for its replies."""

    def count_cancelled(self, stream: ServerCall) -> None:
        """Count an open call that the client resets. Raises ConnectionFault if there are too many.

        The server may already work on the request of a reset call. So a client that resets its calls quickly could
        cause more work at a time than `MAX_STREAMS` allows. Calls with a response don't count. Calls that are reset at
        their deadline have a higher limit, because many calls may have the same one.
        """
        if stream.answered:
            return
        expired = stream.deadline is not None and stream.deadline - self.now < DEADLINE_TOLERANCE
        if not expired:
            self._count_reset()
        since, opened_then = self._early_resets_since
        if self.now - since >= EARLY_RESETS_PERIOD:
            self._early_resets, self._expired, self._early_resets_since = 0, 0, (self.now, self.opened())
        elif stream.id > 2 * opened_then:
            self._expired += expired
            self._early_resets += not expired
            if self._expired > MAX_STREAMS or self._early_resets > max(
                MAX_EARLY_RESETS, (self.opened() - opened_then) // 2
            ):
                text = "too many streams are reset as soon as they are open"
                raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, text)

    def expire_call(self, stream: ServerCall) -> None:
        stream.expire()

    def _read_trailers(self, stream_id: int, ends: bool, block: bytes) -> None:
        """Process a header block on an existing stream. It has trailers, which gRPC clients usually don't send."""
        if not stream_id & 1:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"HEADERS on stream {stream_id}: clients open odd ones")
        head, _ = self.blocks.read(block, TRAILERS)
        call = self.streams.get(stream_id)
        if call is None or call.state & HALF_CLOSED_REMOTE:
            self.headers_on_closed(stream_id)
        elif head.malformed or not ends:
            self.stream_error(stream_id, ErrorCode.PROTOCOL_ERROR, head.malformed or "trailers without END_STREAM")
        else:
            self.data_on_open(call, END_STREAM, b"", 0)

    def _refuse_request(self, stream_id: int, ends: bool, head: RequestHead) -> None:
        """Answer an invalid request, one for an unknown method, or one above the limit of open calls."""
        if self.draining or len(self.streams) >= self.max_streams:
            self.stream_error(stream_id, ErrorCode.REFUSED_STREAM, "too many streams are open")
            return
        if head.error is None:
            http = 200
            status, text = self.router.explain(head.path)
        else:
            http, status, text = head.error
        if not http:
            self.stream_error(stream_id, ErrorCode.PROTOCOL_ERROR, text)
            return
        self._count_reset()
        first = _STATUS_200 if http == 200 else literal(b":status", b"%d" % http)
        block = first + literal(*_CONTENT_TYPE) + self.fields + literal(b"grpc-status", b"%d" % status)
        self.emit_headers(stream_id, block + literal(b"grpc-message", write_message(text)), True)
        if not ends:
            self.emit(frames.rst_stream(stream_id, ErrorCode.NO_ERROR))
            self.expect_late_frames(stream_id)
