"""Batches of requests: a server can answer requests together if they arrive together.

The requests of a batch have the same method and metadata, and each consists of two frames. A `BatchHandler` answers all
of them before the connection processes the next frame. So they need no `ServerCall`, and can't be cancelled or expire.
A handler enables this with `ServerCall.allow_batches`, so calls of other methods lose no time.

Evidence: tests/transport/http2/test_batches.py.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final, NamedTuple

from ostraka.model.ids import Instant
from ostraka.transport.http2.frames import (
    DATA,
    DEFAULT_FRAME_SIZE,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    read_frame_header,
)
from ostraka.transport.http2.header_cache import REQUESTS, BlockReader
from ostraka.transport.http2.headers import RequestHead


class BatchReply(NamedTuple):
    """The replies to a batch of requests, all with the status OK."""

    messages: Sequence[bytes]
    trailers: bytes  # Additional encoded fields for the trailers of each reply.


BatchHandler = Callable[[RequestHead, Sequence[bytes], int, Instant], BatchReply | None]
"""Answers a batch: `handler(head, messages, room, arrived)`. The replies may have at most `room` bytes in all.

It returns None if the requests can't be answered together now. Then each of them becomes a `ServerCall`.
"""


class RequestBatch(NamedTuple):
    """Consecutive requests with the same metadata."""

    streams: list[int]
    messages: list[bytes]
    end: int  # The position after the last request.


_read_data_start: Final[Callable[[bytes, int], tuple[int, int, int, int, int]]] = Struct(">IBIBI").unpack_from
"""Decodes the header of a DATA frame and the prefix of the message in it: see `FRAME_HEADER` and `PREFIX`."""
_DATA_START_BYTES: Final = 14
_MAX_DATA_WORD: Final = DEFAULT_FRAME_SIZE << 8 | DATA
_ODD: Final = 0x8000_0001  # Clients open odd streams. The highest bit is reserved, and 0.


def read_batch(
    blocks: BlockReader, head: RequestHead, stream_id: int, data: bytes, start: int, end: int
) -> RequestBatch | None:
    """Read all complete requests, from the one with the header block `data[start:end]`.

    Returns None if the first one is incomplete.
    """
    streams: list[int] = []
    messages: list[bytes] = []
    block, size, at = data[start:end], len(data), end
    while at + _DATA_START_BYTES <= size:
        word, flags, data_stream, compressed, length = _read_data_start(data, at)
        at += 9 + (word >> 8)
        if (
            at > size
            or word != (length + 5) << 8 | DATA
            or word > _MAX_DATA_WORD
            or flags != END_STREAM
            or data_stream != stream_id
            or compressed
        ):
            break
        streams.append(stream_id)
        messages.append(data[at - length : at])
        end = at
        start = end + 9
        if start > size:
            break
        word, flags, next_stream = read_frame_header(data, end)
        at = start + (word >> 8)
        if word & 0xFF != HEADERS or flags != END_HEADERS or next_stream <= stream_id or next_stream & _ODD != 1:
            break
        stream_id = next_stream
        if data[start:at] != block:
            entry = blocks.peek(data[start:at], REQUESTS)
            if entry is None or entry[0] is not head:
                break
    return RequestBatch(streams, messages, end) if streams else None
