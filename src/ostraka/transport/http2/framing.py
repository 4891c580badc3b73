"""The frame reader: splits received bytes into HTTP/2 frames, and checks each frame's format.

Follows:  RFC 9113 §3.4 (preface), §4.1 to §4.3, §6 (sizes, stream 0, padding), §6.10 (CONTINUATION).
Departs:  there are no frame objects, to save time: each type of frame has a method, which gets the frame's fields.
          Priorities are ignored (§5.3.2).
Evidence: tests/transport/http2/test_server_protocol.py, test_hostile.py (random bytes, split at random).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ostraka.model.ids import Instant
from ostraka.transport.http2.errors import ConnectionFault, ErrorCode
from ostraka.transport.http2.frames import (
    ACK,
    CONTINUATION,
    DATA,
    DEFAULT_FRAME_SIZE,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HAS_PRIORITY,
    HEADERS,
    LARGEST_STREAM_ID,
    LARGEST_WINDOW,
    PADDED,
    PING,
    PRIORITY,
    PUSH_PROMISE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    read_frame_header,
    read_goaway,
    read_settings,
    read_uint32,
)
from ostraka.transport.http2.header_decoder import MAX_HEADER_LIST_BYTES

MAX_CONTINUATION_FRAMES: Final = 16  # Maximum number of CONTINUATION frames in a header block.

# The types of frames that have payloads of a fixed size, with these sizes and their names.
_PAYLOAD_BYTES: Final = {PRIORITY: 5, RST_STREAM: 4, PING: 8, WINDOW_UPDATE: 4}
_NAMES: Final = {PRIORITY: "PRIORITY", RST_STREAM: "RST_STREAM", PING: "PING", WINDOW_UPDATE: "WINDOW_UPDATE"}

# The types of frames that are allowed only on stream 0, and those that are not allowed there.
_CONNECTION_FRAMES: Final = frozenset((SETTINGS, PING, GOAWAY))
_STREAM_FRAMES: Final = frozenset((DATA, HEADERS, PRIORITY, RST_STREAM, PUSH_PROMISE, CONTINUATION))


class FrameReader:
    """Splits received bytes into frames, and calls a method for each frame. `Connection` implements these methods."""

    def __init__(self, now: Instant, preface: bytes) -> None:
        """`preface`: the bytes that the peer must send before its first frame."""
        self.closed = False
        self.now = now
        self._preface = preface  # The part of the preface that has not arrived yet.
        self._checks_order = True  # True while only some types of frames are allowed: see `_check_order`.
        self._settings_received = False
        self._incomplete: list[bytes] = []  # Received chunks of an incomplete frame.
        self._incomplete_bytes = 0
        self._needed_bytes = 0  # Bytes that must arrive before the incomplete frame can be read on.
        self._block_stream = 0  # The stream whose header block is incomplete. 0: none.
        self._block_ends_stream = False
        self._block_fragments: list[bytes] = []

    # Methods that `feed` calls for received frames.

    def headers_arrived(self, stream_id: int, ends: bool, data: bytes, start: int, end: int) -> int:
        """A complete header block has arrived: `data[start:end]`. `ends`: it has the flag END_STREAM.

        Returns the position of the next frame in `data`: `end`, or a later one if more frames were processed, too.
        """
        raise NotImplementedError

    def data_arrived(self, stream_id: int, flags: int, data: bytes, start: int, end: int) -> None:
        """A DATA frame without padding has arrived. Its payload is `data[start:end]`."""
        raise NotImplementedError

    def padded_data_arrived(self, stream_id: int, flags: int, content: bytes, flow: int) -> None:
        """A DATA frame with padding has arrived. `flow`: the payload's size with padding, as flow control counts it."""
        raise NotImplementedError

    def window_update_arrived(self, stream_id: int, increment: int) -> None:
        """The peer allows us to send `increment` more bytes."""
        raise NotImplementedError

    def reset_arrived(self, stream_id: int, code: int) -> None:
        """The peer has reset a stream."""
        raise NotImplementedError

    def settings_arrived(self, values: Sequence[tuple[int, int]]) -> None:
        """The peer has sent settings, which must be applied in this order."""
        raise NotImplementedError

    def settings_acknowledged(self) -> None:
        """The peer has applied our settings."""
        raise NotImplementedError

    def ping_arrived(self, payload: bytes) -> None:
        """The peer has sent a PING, and expects its eight bytes back."""
        raise NotImplementedError

    def ping_acknowledged(self, payload: bytes) -> None:
        """The peer has answered our PING."""
        raise NotImplementedError

    def goaway_arrived(self, last: int, code: int, text: str) -> None:
        """The peer closes the connection. It does not process our streams after `last`."""
        raise NotImplementedError

    def ignored_frame_arrived(self) -> None:
        """A PRIORITY frame, or one of an unknown type, has arrived."""
        raise NotImplementedError

    def invalid_priority_arrived(self, stream_id: int) -> None:
        """A PRIORITY frame of the wrong size has arrived. This is only a stream error. (RFC 9113 §6.3)"""
        raise NotImplementedError

    def close(self, code: ErrorCode = ErrorCode.NO_ERROR, reason: str = "") -> None:
        """Close the connection."""
        raise NotImplementedError

    def feed(self, data: bytes, now: Instant) -> None:
        """Process received bytes, which may be split anywhere. `now`: nanoseconds of a monotonic clock."""
        if self.closed or not data:
            return
        self.now = now
        if self._incomplete:
            self._incomplete.append(data)
            self._incomplete_bytes += len(data)
            if self._incomplete_bytes < self._needed_bytes:
                return
            data = b"".join(self._incomplete)
            self._incomplete.clear()
        try:
            used = self._read_preface(data) if self._preface else 0
            used = self._read_frames(data, used)
        except ConnectionFault as fault:
            self.close(fault.code, fault.reason)
            return
        if used < len(data) and not self.closed:
            self._incomplete.append(data[used:])
            self._incomplete_bytes = len(data) - used

    def discard_input(self) -> None:
        """Free the memory of incomplete frames, since the connection is closed."""
        self._incomplete.clear()
        self._block_fragments = []

    def _read_preface(self, data: bytes) -> int:
        """Check the preface, or the part of it that has arrived. Returns the length of that part."""
        part = data[: len(self._preface)]
        if not self._preface.startswith(part):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "this is not HTTP/2: the preface is missing")
        self._preface = self._preface[len(part) :]
        return len(part)

    def _read_frames(self, data: bytes, at: int) -> int:
        """Process all complete frames from position `at` on. Returns the position after them."""
        size = len(data)
        while not self.closed:
            start = at + 9
            if start > size:
                self._needed_bytes = 9
                break
            word, flags, stream_id = read_frame_header(data, at)
            end = start + (word >> 8)
            kind = word & 0xFF
            if end - start > DEFAULT_FRAME_SIZE:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, f"a frame has {end - start} bytes: too many")
            if end > size:
                self._needed_bytes = end - at
                break
            if self._checks_order:
                self._check_order(kind, flags, stream_id & LARGEST_STREAM_ID)
            if kind == DATA and not flags & PADDED:
                self.data_arrived(stream_id & LARGEST_STREAM_ID, flags, data, start, end)
            elif kind == HEADERS and flags & (PADDED | HAS_PRIORITY | END_HEADERS) == END_HEADERS:
                end = self.headers_arrived(stream_id & LARGEST_STREAM_ID, bool(flags & END_STREAM), data, start, end)
            else:
                self._read_other_frame(kind, flags, stream_id & LARGEST_STREAM_ID, data[start:end])
            at = end
        return at

    def _check_order(self, kind: int, flags: int, stream_id: int) -> None:
        """Check that SETTINGS come first (RFC 9113 §3.4), and that no frame interrupts a header block (§4.3)."""
        if not self._settings_received:
            if kind != SETTINGS or flags & ACK:
                raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "the first frame must be SETTINGS")
            self._settings_received = True
            self._checks_order = False
        elif kind != CONTINUATION or stream_id != self._block_stream:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "another frame interrupts a header block")

    def _read_other_frame(self, kind: int, flags: int, stream_id: int, payload: bytes) -> None:
        """Process a frame that `_read_frames` does not process itself, because it is less frequent."""
        size = _PAYLOAD_BYTES.get(kind)
        if size is not None and size != len(payload) and kind != PRIORITY:
            raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, f"{_NAMES[kind]} is not {size} bytes long")
        if kind in (_CONNECTION_FRAMES if stream_id else _STREAM_FRAMES):
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, f"frame type {kind} is not allowed on stream {stream_id}")
        if kind == WINDOW_UPDATE:
            self.window_update_arrived(stream_id, read_uint32(payload) & LARGEST_WINDOW)
        elif kind == PING:
            if flags & ACK:
                self.ping_acknowledged(payload)
            else:
                self.ping_arrived(payload)
        elif kind == RST_STREAM:
            self.reset_arrived(stream_id, read_uint32(payload))
        elif kind == SETTINGS:
            self._read_settings(flags, payload)
        elif kind == HEADERS:
            self._read_headers(flags, stream_id, payload)
        elif kind == CONTINUATION:
            self._read_continuation(flags, payload)
        elif kind == DATA:
            self.padded_data_arrived(stream_id, flags, _without_padding(payload), len(payload))
        elif kind == GOAWAY:
            if len(payload) < 8:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "GOAWAY is shorter than 8 bytes")
            last, code = read_goaway(payload)
            self.goaway_arrived(last, code, payload[8:264].decode("utf-8", "replace"))
        elif kind == PUSH_PROMISE:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "PUSH_PROMISE, but push is disabled")
        elif kind == PRIORITY and len(payload) != 5:
            self.invalid_priority_arrived(stream_id)
        else:
            self.ignored_frame_arrived()

    def _read_settings(self, flags: int, payload: bytes) -> None:
        if flags & ACK:
            if payload:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "an acknowledgement of SETTINGS has a payload")
            self.settings_acknowledged()
        elif len(payload) % 6:
            raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS is not a multiple of 6 bytes long")
        else:
            self.settings_arrived(read_settings(payload))

    def _read_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        """Process a HEADERS frame with padding, with a priority, or without the end of the header block."""
        block = _without_padding(payload) if flags & PADDED else payload
        if flags & HAS_PRIORITY:
            if len(block) < 5:
                raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "HEADERS is too short for its priority")
            block = block[5:]
        if flags & END_HEADERS:
            self.headers_arrived(stream_id, bool(flags & END_STREAM), block, 0, len(block))
            return
        self._checks_order = True
        self._block_stream = stream_id
        self._block_ends_stream = bool(flags & END_STREAM)
        self._block_fragments = [block]

    def _read_continuation(self, flags: int, payload: bytes) -> None:
        fragments = self._block_fragments
        if not self._block_stream:
            raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without HEADERS")
        fragments.append(payload)
        if len(fragments) > MAX_CONTINUATION_FRAMES or sum(map(len, fragments)) > MAX_HEADER_LIST_BYTES:
            text = f"a header block has over {MAX_HEADER_LIST_BYTES} bytes or {MAX_CONTINUATION_FRAMES} frames"
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, text)
        if flags & END_HEADERS:
            stream_id, self._block_stream, self._block_fragments = self._block_stream, 0, []
            self._checks_order = False
            block = b"".join(fragments)
            self.headers_arrived(stream_id, self._block_ends_stream, block, 0, len(block))


def _without_padding(payload: bytes) -> bytes:
    """Remove the padding from a payload. (RFC 9113 §6.1)"""
    if not payload:
        raise ConnectionFault(ErrorCode.FRAME_SIZE_ERROR, "a padded frame has no pad length")
    if payload[0] >= len(payload):
        raise ConnectionFault(ErrorCode.PROTOCOL_ERROR, "the padding is longer than the frame")
    return payload[1 : len(payload) - payload[0]]
