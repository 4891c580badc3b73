"""An HTTP/2 stream with its gRPC messages: received ones are joined from frames, and sent ones wait for flow control.

Follows:  RFC 9113 §5.1 (states), §5.2 and §6.9 (flow control); "gRPC over HTTP2" (Length-Prefixed-Message).
Departs:  most calls need no queues, because their request comes in one frame and their reply can be sent at once. So
          the `Inbox` and the `Outbox` of a stream are created only when they are needed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from ostraka.model import refusal_texts
from ostraka.transport.http2.compression import ENCODINGS, Decompressor, InvalidCompression
from ostraka.transport.http2.errors import ErrorCode, Status, error_name, status_of_reset
from ostraka.transport.http2.frames import (
    DATA,
    DEFAULT_FRAME_SIZE,
    FRAME_HEADER,
    LARGEST_WINDOW,
    PREFIX,
    read_prefix,
    window_update,
)

if TYPE_CHECKING:
    from ostraka.transport.http2.connection import Connection

STREAM_WINDOW: Final = 1 << 20
"""Bytes that the peer may send on one stream before the server or client processes them."""

STREAM_UPDATE_BYTES: Final = STREAM_WINDOW // 2
"""Processed bytes after which a WINDOW_UPDATE for the stream is sent."""

MAX_UNSENT_BYTES: Final = 16 << 20
"""Maximum number of bytes that wait to be sent on one stream. A message beyond this limit resets the stream."""

MAX_UNSENT_MESSAGES: Final = 100_000
"""Maximum number of messages that wait to be sent on one stream, because each needs memory of its own."""

# Flags of `Stream.state`, as in RFC 9113 §5.1.
HALF_CLOSED_REMOTE: Final = 1  # The peer has sent its last frame.
HALF_CLOSED_LOCAL: Final = 2  # We send no new messages. Earlier ones may still be queued.
CLOSED: Final = 4  # Both sides have finished, the stream was reset, or the connection was lost.


class Inbox:
    """Received bytes of a stream that are not delivered as messages yet."""

    __slots__ = (
        "content_length_left",
        "data",
        "end_delivered",
        "held",
        "is_delivering",
        "is_plain",
        "needed_bytes",
        "on_answered",
        "paused",
        "unreported_bytes",
    )

    def __init__(self, content_length: int | None) -> None:
        self.data = bytearray()
        self.needed_bytes = PREFIX.size  # The next message can't be complete before `data` has this length.
        self.is_plain = False  # True if the data is not divided into gRPC messages.
        self.paused = False
        self.is_delivering = False  # True while `_deliver_messages` runs.
        self.end_delivered = False
        self.unreported_bytes = 0  # Received bytes that no WINDOW_UPDATE has reported yet.
        self.held = 0  # Received bytes that wait because the stream is paused.
        # Called once, when the call is answered or has ended. The keys are their owners.
        self.on_answered: dict[object, Callable[[], None]] = {}
        self.content_length_left = content_length  # Bytes that must still arrive; None without a content-length.

    def answered(self) -> None:
        """Report that the call is answered, or has ended."""
        while self.on_answered:
            self.on_answered.popitem()[1]()


class Outbox:
    """Messages of a stream that wait to be sent, and the trailers after them."""

    __slots__ = ("chunks", "size", "trailers")

    def __init__(self) -> None:
        self.chunks: deque[memoryview] = deque()
        self.size = 0  # The size of all chunks in bytes.
        self.trailers: bytes | None = None  # The trailers; None if more messages may follow.


class Stream:
    """A stream of a client's or server's connection."""

    __slots__ = ("connection", "id", "inbox", "outbox", "state", "window")

    def __init__(self, connection: Connection[Any], stream_id: int) -> None:
        self.connection = connection
        self.id = stream_id
        self.state = 0
        self.window = 0  # The send window, minus the peer's INITIAL_WINDOW_SIZE.
        self.inbox: Inbox | None = None
        self.outbox: Outbox | None = None

    # Methods that clients and servers implement differently.

    @property
    def over(self) -> bool:
        """True if the call has ended and its events are ignored."""
        raise NotImplementedError

    def message_arrived(self, message: bytes) -> None:
        """A complete message has arrived."""
        raise NotImplementedError

    def input_ended(self) -> None:
        """The peer sends no more messages, and all earlier ones were delivered."""
        raise NotImplementedError

    def drained(self) -> None:
        """All queued messages have been sent."""
        raise NotImplementedError

    def send_end(self, trailers: bytes) -> None:
        """Send the last frame of our side. All messages have been sent before."""
        raise NotImplementedError

    def refuse_input(self, status: Status, message: str) -> None:
        """End the call with this status, because of invalid input."""
        raise NotImplementedError

    def aborted(self, status: Status, reason: str, refused: bool) -> None:
        """The stream was reset by either side, or its connection was closed. It was removed from the connection before.

        `refused`: the peer has certainly not processed the stream.
        """
        raise NotImplementedError

    def was_reset(self, code: int) -> None:
        """The peer has reset the stream."""
        self.connection.remove_stream(self)
        reason = f"the peer reset the stream: {error_name(code)}"
        self.aborted(status_of_reset(code), reason, code == ErrorCode.REFUSED_STREAM)

    # Methods for received messages.

    def pause(self) -> None:
        """Deliver no more messages until `resume` is called. The peer can send at most `STREAM_WINDOW` more bytes."""
        self.open_inbox().paused = True

    def resume(self) -> None:
        """Deliver messages again. This call delivers those that have arrived meanwhile."""
        inbox = self.inbox
        if inbox is None or not inbox.paused or self.state & CLOSED:
            return
        inbox.paused = False
        self.connection.release(inbox.held)
        inbox.held = 0
        if not inbox.is_delivering:
            self._deliver(inbox)

    def open_inbox(self) -> Inbox:
        """Return the inbox. It is created if there is none yet."""
        if self.inbox is None:
            self.inbox = Inbox(None)
        return self.inbox

    def data_arrived(self, chunk: bytes, flow: int, ends: bool) -> None:
        """Process the data of a DATA frame: a part of a message, or several messages. `flow`: its size with padding."""
        inbox = self.open_inbox()
        connection = self.connection
        inbox.unreported_bytes += flow
        if inbox.unreported_bytes > STREAM_WINDOW:
            text = "more data than the stream's window allows"
            connection.stream_error(self.id, ErrorCode.FLOW_CONTROL_ERROR, text)
            return
        if inbox.content_length_left is not None:
            inbox.content_length_left -= len(chunk)
            if inbox.content_length_left < 0 or (ends and inbox.content_length_left):
                text = "the data is not as long as content-length says"
                connection.stream_error(self.id, ErrorCode.PROTOCOL_ERROR, text)
                return
        if ends:
            self.state |= HALF_CLOSED_REMOTE
        inbox.data += chunk
        connection.incomplete_bytes += len(chunk)
        if inbox.paused and not self.over:
            inbox.held += flow
            connection.hold(flow)
        else:
            self._deliver(inbox)
            if connection.incomplete_bytes > connection.max_incomplete_bytes and not self.over:
                text = f"{refusal_texts.TOO_MUCH_INCOMPLETE} {connection.max_incomplete_bytes} bytes"
                self.refuse_input(Status.RESOURCE_EXHAUSTED, text)

    def _deliver(self, inbox: Inbox) -> None:
        """Deliver the complete messages, and the end of the input. Then allow the peer to send more."""
        if len(inbox.data) >= inbox.needed_bytes or self.over or inbox.is_plain:
            inbox.is_delivering = True
            self._deliver_messages(inbox)
            inbox.is_delivering = False
        if self.state & CLOSED:
            return
        if self.state & HALF_CLOSED_REMOTE:
            if inbox.is_plain and self.over and self.outbox is None:  # The response has ended before the request.
                self.connection.remove_stream(self)
            elif not inbox.paused and not inbox.end_delivered and not self.over:
                if not inbox.data:
                    inbox.end_delivered = True
                    self.input_ended()
                elif self.id not in self.connection.decompressing:
                    inbox.end_delivered = True
                    self.refuse_input(Status.INTERNAL, "the stream ended inside a message")
            return
        # Bytes of an incomplete message count as processed. Otherwise a message larger than the window never arrives.
        processed = inbox.unreported_bytes - len(inbox.data) if inbox.paused else inbox.unreported_bytes
        if processed >= STREAM_UPDATE_BYTES:
            inbox.unreported_bytes -= processed
            self.connection.emit(window_update(self.id, processed))

    def _deliver_messages(self, inbox: Inbox) -> None:
        """Deliver the complete messages. This stops if the stream is paused, or while a message is decompressed."""
        data = inbox.data
        size, at = len(data), 0
        inbox.needed_bytes = PREFIX.size
        if inbox.is_plain and size and not inbox.paused and not self.over:
            at = size
            self.message_arrived(bytes(data))
        while not inbox.paused and not self.over and size - at >= PREFIX.size:
            compressed, length = read_prefix(data, at)
            is_supported = not compressed or (compressed == 1 and self.encoding() in ENCODINGS)
            if not is_supported or length > self.connection.largest_message:
                self._refuse_message(compressed, length)
                break
            end = at + PREFIX.size + length
            if end > size:
                inbox.needed_bytes = PREFIX.size + length
                break
            if compressed:
                content = self._decompress(data, at + PREFIX.size, end)
                if content is None:
                    break
                at = end
                self.message_arrived(content)
                continue
            with memoryview(data) as view:
                message = view[at + PREFIX.size : end].tobytes()
            at = end
            self.message_arrived(message)
        if not self.state & CLOSED:
            if self.over:
                at = size  # The call has ended, so the rest of its input is ignored.
            self.connection.incomplete_bytes -= at
            del data[:at]

    def _refuse_message(self, compressed: int, length: int) -> None:
        """End the call with the reason why this message is refused, in grpc-go's words."""
        if compressed > 1:
            self.refuse_input(Status.INTERNAL, f"grpc: received unexpected payload format {compressed}")
        elif length > self.connection.largest_message:
            limit = self.connection.largest_message
            text = f"{refusal_texts.MESSAGE_TOO_LARGE}({length} vs. {limit})"
            self.refuse_input(Status.RESOURCE_EXHAUSTED, text)
        elif self.encoding() == "identity":
            self.refuse_input(Status.INTERNAL, "grpc: compressed flag set with identity or empty encoding")
        else:
            text = f'grpc: Decompressor is not installed for grpc-encoding "{self.encoding()}"'
            self.refuse_input(Status.UNIMPLEMENTED, text)

    def _decompress(self, data: bytearray, start: int, end: int) -> bytes | None:
        """Decompress a message. Returns None if the call was refused, or if `decompress_next` has to continue."""
        connection = self.connection
        message = connection.decompressing.get(self.id)
        if message is None:
            with memoryview(data) as view:
                message = Decompressor(view[start:end].tobytes(), connection.largest_message)
        try:
            return connection.decompress(self.id, message)
        except InvalidCompression as error:
            connection.decompressing.pop(self.id, None)
            self.refuse_input(error.status, str(error))
            return None

    def decompress_next(self) -> None:
        """Decompress the next part of a message, and deliver the message when it is complete."""
        if self.inbox is None or self.inbox.paused or self.over:
            del self.connection.decompressing[self.id]  # `resume` decompresses it again.
        else:
            self._deliver(self.inbox)

    def encoding(self) -> str:
        """The compression of the peer's messages, as its header `grpc-encoding` names it."""
        raise NotImplementedError

    # Methods for sent messages.

    @property
    def unsent(self) -> int:
        """Bytes that wait to be sent, because of flow control or a full write buffer."""
        return self.outbox.size if self.outbox is not None else 0

    def write(self, payload: bytes, prefix: bytes = b"") -> None:
        """Send the prefix and the payload in DATA frames. They are queued if flow control does not allow them yet."""
        size = len(prefix) + len(payload)
        connection = self.connection
        if (
            self.outbox is None
            and size <= DEFAULT_FRAME_SIZE
            and size <= connection.send_window
            and size <= connection.peer_stream_window + self.window
        ):
            connection.send_window -= size
            connection.useful_frames += 1
            self.window -= size
            connection.emit(FRAME_HEADER.pack(size << 8 | DATA, 0, self.id) + prefix + payload)
        elif prefix and size > DEFAULT_FRAME_SIZE:  # An extra frame takes less time than a copy of the payload.
            self.queue([prefix, payload], size)
        else:
            self.queue([prefix + payload], size)

    def queue(self, chunks: list[bytes], size: int) -> None:
        """Send these chunks without a copy, as flow control allows. `size`: that of all chunks."""
        outbox = self.outbox
        if outbox is None:
            self.outbox = outbox = Outbox()
        elif outbox.size + size > MAX_UNSENT_BYTES or len(outbox.chunks) >= MAX_UNSENT_MESSAGES:
            reason = f"{outbox.size} bytes in {len(outbox.chunks)} messages wait until the peer reads"
            self.connection.send_reset(self, ErrorCode.ENHANCE_YOUR_CALM)
            self.aborted(Status.RESOURCE_EXHAUSTED, reason, False)
            return
        is_first = not outbox.chunks
        for chunk in chunks:
            outbox.chunks.append(memoryview(chunk))
        outbox.size += size
        if is_first:
            self.drain(LARGEST_WINDOW)

    def end_stream(self, trailers: bytes) -> None:
        """End our side of the stream after all queued messages. A client's trailers are empty."""
        self.state |= HALF_CLOSED_LOCAL
        if self.inbox is not None:
            self.inbox.answered()
        if self.outbox is None or not self.outbox.chunks:
            self.send_end(trailers)
        else:
            self.outbox.trailers = trailers

    def drain(self, max_bytes: int) -> None:
        """Send queued bytes, as many as flow control allows, but at most `max_bytes`."""
        outbox = self.outbox
        if outbox is None:
            return
        connection = self.connection
        allowed = min(connection.send_window, connection.peer_stream_window + self.window, max_bytes)
        bytes_left = allowed
        while outbox.chunks and bytes_left > 0:
            chunk = outbox.chunks[0]
            part = min(len(chunk), bytes_left, connection.peer_frame_size)
            connection.emit(FRAME_HEADER.pack(part << 8 | DATA, 0, self.id))
            connection.emit(chunk[:part])
            bytes_left -= part
            if part == len(chunk):
                outbox.chunks.popleft()
            else:
                outbox.chunks[0] = chunk[part:]
        sent = max(allowed - bytes_left, 0)
        connection.useful_frames += 1
        connection.send_window -= sent
        connection.queued_bytes_sent += sent
        self.window -= sent
        outbox.size -= sent
        connection.waiting.pop(self.id, None)
        if outbox.chunks:
            # If its own window is used up, the stream waits for a WINDOW_UPDATE instead.
            if connection.peer_stream_window + self.window > 0:
                connection.waiting[self.id] = self
            return
        self.outbox = None
        if outbox.trailers is not None:
            self.send_end(outbox.trailers)
        elif sent:
            self.drained()
