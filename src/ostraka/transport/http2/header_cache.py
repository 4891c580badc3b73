"""A cache of decoded header blocks, because most calls send the same blocks, or blocks that begin in the same way.

A header block usually depends on the connection's dynamic table (RFC 7541). We announce a table of size 0. After the
peer has acknowledged this, its table is empty (§4.2), so the same bytes mean the same fields on every connection. Then
one cache can serve the whole process.

- A prefix of whole fields is itself a block. So **only the fields after the longest cached prefix are decoded**.
  The fields that change come late in most blocks: a `traceparent`, or a request id. If Ostraka reads none of these
  fields, the call gets the head (`RequestHead`) of that prefix. Calls with the same head can form a batch.
- The value of `grpc-timeout` is different in each call, and comes early in the block. So that field is removed from a
  request before the cache lookup. Calls that differ only in their timeout share one head.
- So are the two numbers of a request in a session, as our client sends them. They are added to a copy of the head.

Evidence: tests/transport/http2/test_header_cache.py, and the fuzz target `headers`: the cache changes no result.
          benchmarks/suite/http2.py measures it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from types import MappingProxyType
from typing import Final, Generic, TypeVar

from ostraka.model.ids import Duration
from ostraka.transport.http2.errors import ConnectionFault, ErrorCode
from ostraka.transport.http2.header_decoder import (
    BEFORE_LITERAL_NAME,
    MAX_HEADER_LIST_BYTES,
    HeaderDecoder,
    field_boundaries,
    read_string,
)
from ostraka.transport.http2.headers import (
    EMPTY_REQUEST,
    EMPTY_RESPONSE,
    EMPTY_TRAILERS,
    CheckedFields,
    Field,
    RequestHead,
    ResponseHead,
    read_request,
    read_response,
    read_timeout,
)

# Larger blocks are not cached.
MAX_CACHED_BLOCK_BYTES: Final = 2_048
MAX_CACHED_FIELDS: Final = 64

# The cache does not check the total size of a prefix, the fields after it, and a timeout. That total can't exceed the
# limit: a field counts at most 60 bytes plus its literals, and Huffman code decodes to less than twice its size.
assert 60 * (MAX_CACHED_FIELDS + 1) + 2 * MAX_CACHED_BLOCK_BYTES <= MAX_HEADER_LIST_BYTES

MAX_CACHED_BLOCKS = 4_096
"""Maximum number of blocks in a cache. A full cache is cleared, which costs a few misses in thousands of calls."""

MAX_BLOCKS_BEFORE_ACK: Final = 1_000
"""Maximum number of header blocks that use the dynamic table before the peer acknowledges our settings."""

HeadType = TypeVar("HeadType")
Entry = tuple[HeadType, Duration | None]
"""A decoded header block, and the call's timeout."""

_TIMEOUT_NAMES: Final = (b"\x89\x9a\xca\xc8\xb2\x4d\x49\x4f\x6a\x7f", b"\x0cgrpc-timeout")
"""The name `grpc-timeout` as a string literal, with and without Huffman code. (RFC 7541 §5.2)"""

_MAX_PSEUDO_FIELDS: Final = len(EMPTY_REQUEST.pseudo_names)

_REQUEST_NUMBER: Final = b"ostraka-request"
"""The metadata key for the number of a call in a session. A block with this key never repeats, so it is not cached."""

_NUMBERS: Final = re.compile(rb"\x00\x0fostraka-request([\x01-\x13])([0-9]+)\x00\x0dostraka-acked([\x01-\x13])([0-9]+)")
"""Two literal fields in a row, without Huffman code. The groups are the length and the digits of each value."""

_TABLE_SIZE_0: Final = b"\x20"
"""A dynamic table size update to 0. Most peers begin their first block after our settings with it."""


class _Known(Generic[HeadType]):
    """A decoded header block."""

    __slots__ = ("boundaries", "entry", "fields")

    def __init__(self, fields: CheckedFields, boundaries: list[int], entry: Entry[HeadType]) -> None:
        self.fields = fields
        self.boundaries = boundaries  # See `field_boundaries`.
        self.entry = entry


class BlockCache(Generic[HeadType]):
    """Decodes header blocks of one kind that don't depend on a dynamic table, and keeps them by their bytes."""

    def __init__(self, empty: CheckedFields, read_head: Callable[[CheckedFields], Entry[HeadType]]) -> None:
        self._empty: _Known[HeadType] = _Known(empty, [0], read_head(empty))
        self._read_head = read_head
        self._known: dict[bytes, _Known[HeadType]] = {}
        self._decoder = HeaderDecoder()
        self._decoder.forbid_table()

    def read(self, block: bytes) -> Entry[HeadType] | None:
        """Decode a header block, reusing its cached part. None: the block is invalid, or not suited for the cache."""
        known = self._find_or_learn(block)
        return None if known is None else known.entry

    def read_fields(self, fields: list[Field]) -> Entry[HeadType]:
        """Read all fields of a block, without the cache."""
        return self._read_head(self._empty.fields.followed_by(fields))

    def _find_or_learn(self, block: bytes) -> _Known[HeadType] | None:
        known = self._known.get(block)
        if known is not None:
            return known
        try:
            return self._learn(block) if len(block) <= MAX_CACHED_BLOCK_BYTES else None
        except ConnectionFault:
            return None  # The connection's own decoder reports the fault.

    def _learn(self, block: bytes) -> _Known[HeadType] | None:
        """Decode the fields after the longest cached prefix, and cache the block.

        The prefix with one more field is cached, too. So the cached prefix grows with each call, until it reaches a
        field that changes. Caching all prefixes would fill the cache with useless ones that include such a field.
        """
        boundaries = field_boundaries(block)
        if boundaries is None or len(boundaries) - 1 > MAX_CACHED_FIELDS:
            return None
        known = self._longest_beginning(block, boundaries)
        count = len(known.boundaries) - 1
        new = self._decoder.decode(block[boundaries[count] :])
        if len(new) > 1 and not _is_request_number(new[0]):
            known = self._extend(known, [new.pop(0)], block, boundaries[: count + 2])
        return self._extend(known, new, block, boundaries)

    def _longest_beginning(self, block: bytes, boundaries: list[int]) -> _Known[HeadType]:
        for count in range(len(boundaries) - 1, 0, -1):
            known = self._known.get(block[: boundaries[count]])
            if known is not None:
                return known
        return self._empty

    def _extend(
        self, beginning: _Known[HeadType], new: list[Field], block: bytes, boundaries: list[int]
    ) -> _Known[HeadType]:
        """Add fields to a cached prefix, and cache the result. Its key is `block` up to the last of `boundaries`."""
        fields = beginning.fields.followed_by(new)
        # `followed_by` returns the same object if the new fields are irrelevant. Then the head is shared, too. With a
        # head each, calls that differ only in such a field could not form a batch.
        entry = beginning.entry if fields is beginning.fields else self._read_head(fields)
        known = _Known(fields, boundaries, entry)
        if _REQUEST_NUMBER not in fields.named:
            if len(self._known) >= MAX_CACHED_BLOCKS:
                self._known.clear()
            self._known[block[: boundaries[-1]]] = known
        return known


class RequestCache(BlockCache[RequestHead]):
    """A cache that keeps requests without their timeout, and without their numbers in a session."""

    def __init__(self) -> None:
        super().__init__(EMPTY_REQUEST, read_request)

    def read(self, block: bytes) -> Entry[RequestHead] | None:
        known = self._known.get(block)
        if known is not None:
            return known.entry
        numbers = _NUMBERS.search(block) if _REQUEST_NUMBER in block else None  # `in` is several times faster.
        entry = None if numbers is None else self._read_numbered(block, numbers)
        return entry or self._read_timed(block)

    def _read_numbered(self, block: bytes, numbers: re.Match[bytes]) -> Entry[RequestHead] | None:
        """Read a request without its numbers, and add them. None: that might change the result."""
        number_length, number, acked_length, acked = numbers.groups()
        if number_length[0] != len(number) or acked_length[0] != len(acked):
            return None
        # The bytes that look like numbers may be part of another field, or come before a pseudo-header field.
        before = block[: numbers.start()]
        beginning = self.read(before)
        if beginning is None or beginning[0].error is not None:
            return None
        entry = self._read_timed(before + block[numbers.end() :])
        if entry is None:
            return None
        head, timeout = entry
        if head.error is not None or "ostraka-request" in head.metadata or "ostraka-acked" in head.metadata:
            return None
        metadata = {
            **beginning[0].metadata,  # Only for the order of the keys.
            "ostraka-request": number.decode(),
            "ostraka-acked": acked.decode(),
            **head.metadata,
        }
        return RequestHead(head.path, MappingProxyType(metadata), head.encoding, head.content_length), timeout

    def _read_timed(self, block: bytes) -> Entry[RequestHead] | None:
        """Read a request without its timeout, if it has one."""
        start, end, timeout = _find_timeout(block)
        if timeout is not None:
            known = self._find_or_learn(block[:start] + block[end:])
            head = None if known is None else _head_with_timeout_at(start, known)
            if head is not None:
                return head, timeout
        return super().read(block)


REQUESTS: Final[BlockCache[RequestHead]] = RequestCache()
RESPONSES: Final[BlockCache[ResponseHead]] = BlockCache(EMPTY_RESPONSE, read_response)
TRAILERS: Final[BlockCache[ResponseHead]] = BlockCache(EMPTY_TRAILERS, read_response)
"""The caches of this process for the header blocks of requests and responses, and for trailers."""


def _is_request_number(field: Field) -> bool:
    name, _ = field
    return name == _REQUEST_NUMBER


def _find_timeout(block: bytes) -> tuple[int, int, Duration | None]:
    """Search for bytes that look like a valid `grpc-timeout` field. Returns their start, their end and the timeout.

    The timeout is None if the block has no such bytes.
    """
    for name in _TIMEOUT_NAMES:
        name_at = block.find(name)
        if name_at > 0 and block[name_at - 1] in BEFORE_LITERAL_NAME:
            try:
                value, end = read_string(block, name_at + len(name))
            except (ConnectionFault, IndexError):
                break
            return name_at - 1, end, read_timeout(value)
    return 0, 0, None


def _head_with_timeout_at(position: int, known: _Known[RequestHead]) -> RequestHead | None:
    """The head of a request, if a timeout field at this position does not change it. Otherwise None.

    The bytes that look like a timeout may be part of another field, such as a token. A timeout before a pseudo-header
    field makes the request malformed. And if the request is not a gRPC call, its `plain_fields` must have the timeout.
    """
    head, other_timeout = known.entry
    if head.error is not None or other_timeout is not None:
        return None
    # The index exists: a valid call has at least `_MAX_PSEUDO_FIELDS` fields, including its `content-type`.
    is_after_pseudo_fields = position >= known.boundaries[_MAX_PSEUDO_FIELDS]
    return head if is_after_pseudo_fields and position in known.boundaries else None


class BlockReader:
    """Decodes the header blocks of one connection, with the caches if it can."""

    def __init__(self) -> None:
        self._decoder = HeaderDecoder()
        self._is_confirmed = False
        self._blocks_before_ack = 0

    def confirm(self) -> None:
        """Use the caches from now on: the peer has acknowledged our settings, so its dynamic table is empty."""
        self._decoder.forbid_table()
        self._is_confirmed = True

    def peek(self, block: bytes, cache: BlockCache[HeadType]) -> Entry[HeadType] | None:
        """Decode a header block without raising an error or changing the connection. None: use `read` instead."""
        return cache.read(block) if self._is_confirmed else None

    def read(self, block: bytes, cache: BlockCache[HeadType]) -> Entry[HeadType]:
        """Decode a header block. Raises ConnectionFault if it is invalid. (RFC 9113 §4.3)"""
        if self._is_confirmed:
            entry = cache.read(block)
            if entry is None and block.startswith(_TABLE_SIZE_0):
                entry = cache.read(block.lstrip(_TABLE_SIZE_0))
            if entry is not None:
                return entry
        fields = self._decoder.decode(block)
        if self._decoder.table:
            self._blocks_before_ack += 1
            if self._blocks_before_ack > MAX_BLOCKS_BEFORE_ACK:
                text = f"the peer has not acknowledged our settings after {MAX_BLOCKS_BEFORE_ACK} header blocks"
                raise ConnectionFault(ErrorCode.SETTINGS_TIMEOUT, text)
        return cache.read_fields(fields)
