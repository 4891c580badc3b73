"""A cache of decoded header blocks, because most calls send the same blocks, and decoding one takes about 50 µs.

A header block usually depends on the connection's dynamic table (RFC 7541). We announce a table of size 0. After the
peer has acknowledged this, its table is empty (§4.2), so the same bytes mean the same fields on every connection. Then
one cache can serve the whole process, and the `hpack` library decodes only the blocks that the cache lacks.

- The value of `grpc-timeout` is different in each call. So a block with a timeout is cached as a *template*: its bytes
  without that value, which is decoded each time.
- Blocks of plain literals, as our own client sends them, are decoded here, since the library is slow.
- The calls of a session each have other numbers in their metadata. Their templates lack these, too.

Departs:  §4.2 requires a size update at the start of the peer's next block. We accept blocks without it, because nginx,
          HAProxy and .NET send none. Fields that such a peer adds to the table are not kept (§4.4), and a reference to
          the table is an error.
Evidence: tests/transport/http2/test_blocks.py: cache and library decode random blocks in the same way.
          benchmarks/rows/http2.py measures both.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from types import MappingProxyType
from typing import Final, Generic, TypeVar

from hpack import Decoder, HPACKError

from ostraka.model.ids import Duration
from ostraka.transport.http2.errors import ConnectionFault, ErrorCode
from ostraka.transport.http2.frames import DEFAULT_HEADER_TABLE_SIZE
from ostraka.transport.http2.headers import (
    Field,
    RequestHead,
    ResponseHead,
    metadata_block,
    read_request,
    read_response,
    read_timeout,
    read_trailers,
)
from ostraka.transport.http2.huffman_timeouts import read_huffman_timeout

MAX_HEADER_LIST_BYTES: Final = 32 * 1024
"""Maximum size of a header list, counted as in RFC 9113 §6.5.2, and of its encoded header block."""

MAX_CACHED_BLOCK_BYTES: Final = 2_048  # Larger header blocks are not cached.

MAX_CACHED_BLOCKS = 4_096
"""Maximum number of blocks in a cache. A full cache is cleared, which costs one miss in thousands of calls."""

HeadType = TypeVar("HeadType")
Entry = tuple[HeadType, Duration | None]
"""A decoded header block, and the call's timeout."""

_NAME: Final = b"grpc-timeout"
_NAMES: Final = (b"\x89\x9a\xca\xc8\xb2\x4d\x49\x4f\x6a\x7f", b"\x0c" + _NAME)
"""The name `grpc-timeout` as a string literal, with and without Huffman encoding. (RFC 7541 §5.2)"""

_SESSION_KEYS: Final = ("ostraka-client", "ostraka-request", "ostraka-acked")
_SESSION_FIELDS: Final = re.compile(
    b"".join([rb"\x00\x%02x%s([\x01-\x13][0-9]+)" % (len(key), key.encode()) for key in _SESSION_KEYS])
)
"""Three plain literals in a row. Each group has the length of a value, and digits."""
_BLANK_SESSION: Final = metadata_block([(key, "0") for key in _SESSION_KEYS])


class BlockCache(Generic[HeadType]):
    """Decoded header blocks, by their bytes. They must not depend on a dynamic table."""

    def __init__(self, read: Callable[[Sequence[Field]], Entry[HeadType]]) -> None:
        """`read` decodes header fields: `read_request`, `read_response` or `read_trailers`."""
        self.read = read
        self._whole: dict[bytes, Entry[HeadType]] = {}
        self._templates: dict[bytes, HeadType] = {}

    def find(self, block: bytes) -> Entry[HeadType] | None:
        """Find a header block that was decoded before, perhaps with another timeout. None: there is none."""
        found = self._whole.get(block)
        if found is not None or not self._templates:
            return found
        start, end = _timeout_value(block)
        if not end:
            return None
        head = self._templates.get(block[:start] + block[end:])
        if head is None:
            return None
        value = block[start + 1 : end]
        timeout = read_huffman_timeout(value) if block[start] & 0x80 else read_timeout(value)
        return None if timeout is None else (head, timeout)

    def keep(self, block: bytes, fields: Sequence[Field], entry: Entry[HeadType]) -> None:
        """Add a decoded header block. It must not depend on a dynamic table."""
        if len(block) > MAX_CACHED_BLOCK_BYTES:
            return
        head, timeout = entry
        if timeout is None:
            _insert(self._whole, block, entry)
            return
        start, end = _timeout_value(block)
        # `_timeout_value` may have found the name inside another field's value. Then the block is not cached.
        if end and sum(name == _NAME for name, _ in fields) == 1 and start in _value_starts(block):
            _insert(self._templates, block[:start] + block[end:], head)

    def read_plain(self, block: bytes) -> Entry[HeadType] | None:
        """Decode and keep a block of plain literals. None: it needs the library."""
        fields = plain_fields(block)
        if fields is None:
            return None
        entry = self.read(fields)
        self.keep(block, fields, entry)
        return entry


class RequestCache(BlockCache[RequestHead]):
    """A cache in which the calls of all sessions share their templates."""

    def __init__(self) -> None:
        super().__init__(read_request)
        self._sessions: BlockCache[RequestHead] = BlockCache(read_request)  # Blocks with `_BLANK_SESSION`.

    def read_plain(self, block: bytes) -> Entry[RequestHead] | None:
        return self._read_in_session(block) or super().read_plain(block)

    def _read_in_session(self, block: bytes) -> Entry[RequestHead] | None:
        found = _SESSION_FIELDS.search(block)
        if found is None:
            return None
        before = block[: found.start()]
        blank = before + _BLANK_SESSION + block[found.end() :]
        entry = self._sessions.find(blank)
        if entry is None and plain_fields(before) is not None:  # Otherwise the match may begin inside another field.
            entry = self._sessions.read_plain(blank)
        if entry is None or entry[0].error is not None:
            return None
        head, timeout = entry
        metadata = dict(head.metadata)
        for key, value in zip(_SESSION_KEYS, found.groups(), strict=True):
            if value[0] != len(value) - 1 or metadata.get(key) != "0":  # It is no number, or the key is repeated.
                return None
            metadata[key] = value[1:].decode()
        return RequestHead(head.path, MappingProxyType(metadata), head.encoding, head.content_length), timeout


REQUESTS: BlockCache[RequestHead] = RequestCache()
RESPONSES: BlockCache[ResponseHead] = BlockCache(read_response)
TRAILERS: BlockCache[ResponseHead] = BlockCache(read_trailers)
"""The caches of this process for the header blocks of requests and responses, and for trailers."""

_STATIC: dict[int, Field] = {0x83: (b":method", b"POST"), 0x86: (b":scheme", b"http"), 0x87: (b":scheme", b"https")}
"""The fields of the static table that gRPC requests use, by their encoded byte. (RFC 7541, Appendix A)"""

Value = TypeVar("Value")


def _insert(cache: dict[bytes, Value], key: bytes, value: Value) -> None:
    if len(cache) >= MAX_CACHED_BLOCKS:
        cache.clear()
    cache[key] = value


def _timeout_value(block: bytes) -> tuple[int, int]:
    """Find the value of `grpc-timeout`. Returns the start and end of its string literal, or (0, 0).

    Always using the first occurrence of the name makes the keys of templates unambiguous.
    """
    for name in _NAMES:
        at = block.find(name)
        if at > 0:
            start = at + len(name)
            if start < len(block):
                length = block[start] & 0x7F
                end = start + 1 + length
                if length < 0x7F and end <= len(block):
                    return start, end
            break
    return 0, 0


def _value_starts(block: bytes) -> set[int]:
    """Find the values of all fields with a literal name in a valid block. Returns the positions of their literals."""
    starts: set[int] = set()
    at = 0
    while at < len(block):
        first = block[at]
        if first & 0x80:
            at = _read_integer(block, at, 7)[1]
            continue
        if first & 0xE0 == 0x20:
            at = _read_integer(block, at, 5)[1]
            continue
        index, at = _read_integer(block, at, 6 if first & 0x40 else 4)
        if not index:
            length, at = _read_integer(block, at, 7)
            at += length
            starts.add(at)
        length, at = _read_integer(block, at, 7)
        at += length
    return starts


def _read_integer(block: bytes, at: int, prefix: int) -> tuple[int, int]:
    """Decode an integer with a prefix of `prefix` bits. Returns it, and the position after it. (RFC 7541 §5.1)"""
    full = (1 << prefix) - 1
    value = block[at] & full
    at += 1
    if value < full:
        return value, at
    shift = 0
    while True:
        byte = block[at]
        at += 1
        value += (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return value, at


def plain_fields(block: bytes) -> list[Field] | None:
    """Decode a header block that consists of short literals without Huffman encoding. Returns None for other blocks.

    Such a block neither uses nor changes the dynamic table.
    """
    fields: list[Field] = []
    at, end = 0, len(block)
    if end > MAX_CACHED_BLOCK_BYTES:
        return None
    try:
        while at < end:
            first = block[at]
            if first in _STATIC:
                fields.append(_STATIC[first])
                at += 1
                continue
            value = at + 3 + block[at + 1]  # Start of the value, after the name and the value's length.
            length = block[value - 1]
            if first or block[at + 1] >= 0x7F or length >= 0x7F or value + length > end:
                return None
            fields.append((block[at + 2 : value - 1], block[value : value + length]))
            at = value + length
    except IndexError:
        return None
    return fields


_TABLE_SIZE_0: Final = b"\x20"
"""A dynamic table size update to 0. Most peers begin their first block after our settings with it."""

MAX_BLOCKS_BEFORE_ACK: Final = 1_000
"""Maximum number of header blocks before the peer acknowledges our settings. Until then, the cache can't be used."""


class BlockReader:
    """Decodes the header blocks of one connection, with the caches and the `hpack` library."""

    def __init__(self) -> None:
        self._decoder = Decoder(max_header_list_size=MAX_HEADER_LIST_BYTES)
        self._decoder.max_allowed_table_size = DEFAULT_HEADER_TABLE_SIZE
        self._table_is_empty = False
        self._blocks_before_ack = 0

    def confirm(self) -> None:
        """Use the cache from now on: the peer has acknowledged our settings, so its dynamic table is empty."""
        self._decoder.max_allowed_table_size = 0
        self._decoder.header_table_size = 0
        self._table_is_empty = True

    def find(self, block: bytes, cache: BlockCache[HeadType]) -> Entry[HeadType] | None:
        """Find a header block in the cache. None: it must be read."""
        return cache.find(block) if self._table_is_empty else None

    def read(self, block: bytes, cache: BlockCache[HeadType]) -> Entry[HeadType]:
        """Decode a header block. Raises ConnectionFault if it is invalid. (RFC 9113 §4.3)"""
        if self._table_is_empty:
            found = cache.find(block)
            if found is None and block.startswith(_TABLE_SIZE_0):
                block = block.lstrip(_TABLE_SIZE_0)
                found = cache.find(block)
            if found is not None:
                return found
        plain = cache.read_plain(block)
        if plain is not None:
            return plain
        if not self._table_is_empty:
            self._blocks_before_ack += 1
            if self._blocks_before_ack > MAX_BLOCKS_BEFORE_ACK:
                text = f"the peer has not acknowledged our settings after {MAX_BLOCKS_BEFORE_ACK} header blocks"
                raise ConnectionFault(ErrorCode.SETTINGS_TIMEOUT, text)
        try:
            fields: list[Field] = [(name, value) for name, value in self._decoder.decode(block, raw=True)]
        except (HPACKError, IndexError, ValueError) as error:
            raise ConnectionFault(ErrorCode.COMPRESSION_ERROR, f"the header block can't be decoded: {error}") from error
        entry = cache.read(fields)
        if self._table_is_empty:
            cache.keep(block, fields, entry)
        return entry
