"""Decodes header blocks into fields. This is HPACK, the header compression of HTTP/2.

Follows:  RFC 7541 §2.3 (tables), §4 (the dynamic table's size), §5 (integers and strings), §6 (representations).
Departs:  after we have made the table smaller, §4.2 requires a size update at the start of the peer's next block. We
          accept blocks without it, because nginx, HAProxy and .NET send none. Fields that such a peer adds to the table
          are not kept (§4.4), and a reference to the table is an error.
Evidence: tests/transport/http2/test_header_decoder.py, and the fuzz target `headers`: the `hpack` library decodes
          and refuses the same blocks.
"""

from __future__ import annotations

from typing import Final

from hpack.table import HeaderTable

from ostraka.transport.http2.errors import ConnectionFault, ErrorCode
from ostraka.transport.http2.frames import DEFAULT_HEADER_TABLE_SIZE
from ostraka.transport.http2.headers import Field
from ostraka.transport.http2.huffman import decode_huffman

MAX_HEADER_LIST_BYTES: Final = 32 * 1024
"""Maximum size of a header list, counted as in RFC 9113 §6.5.2, and of its encoded header block."""

MAX_INTEGER_BITS: Final = 35  # Bits of an integer after its prefix: five bytes.

_FIELD_OVERHEAD: Final = 32  # Bytes added to a field's name and value in the size of a table or a list.
_STATIC_TABLE: Final[list[Field]] = list(HeaderTable.STATIC_TABLE)

# The lowest first byte of each representation. A lower byte begins a literal that is not added to the table.
_INDEXED: Final = 0x80
_LITERAL_WITH_INDEXING: Final = 0x40
_SIZE_UPDATE: Final = 0x20

# Prefixes of integers, as masks of a byte.
_SEVEN_BITS: Final = 0x7F
_SIX_BITS: Final = 0x3F
_FIVE_BITS: Final = 0x1F
_FOUR_BITS: Final = 0x0F

BEFORE_LITERAL_NAME: Final = b"\x00\x10\x40"
"""The possible first bytes of a field whose name is a string literal instead of an index."""

_HUFFMAN_FLAG: Final = 0x80
"""This bit of a string's first byte is set if the string is in Huffman code. The other bits begin its length."""


class HeaderDecoder:
    """The decoder of one connection, with the dynamic table that the peer fills."""

    def __init__(self) -> None:
        self.table: list[Field] = []  # The dynamic table, with the newest field first.
        self._table_bytes = 0
        self._table_size = DEFAULT_HEADER_TABLE_SIZE  # The limit of `_table_bytes`, which the peer chooses.
        self._max_table_size = DEFAULT_HEADER_TABLE_SIZE  # The largest size that the peer may choose.

    def forbid_table(self) -> None:
        """Empty the dynamic table permanently, because the peer has acknowledged our table size of 0."""
        self._max_table_size = 0
        self._resize_table(0)

    def decode(self, block: bytes) -> list[Field]:
        """Decode a header block. Raises ConnectionFault if it is invalid. (RFC 9113 §4.3)"""
        try:
            return self._decode(block)
        except IndexError:
            raise _invalid("it ends within a field") from None

    def _decode(self, block: bytes) -> list[Field]:
        fields: list[Field] = []
        list_bytes = 0
        at = 0
        while at < len(block):
            first = block[at]
            if first >= _INDEXED:
                index, at = _read_integer(block, at, _SEVEN_BITS)
                name, value = self._look_up(index)
            elif first >= _LITERAL_WITH_INDEXING:
                name, value, at = self._read_literal(block, at, _SIX_BITS)
                self._add_to_table(name, value)
            elif first >= _SIZE_UPDATE:
                if fields:
                    raise _invalid("the table's size is changed after a field")
                size, at = _read_integer(block, at, _FIVE_BITS)
                self._resize_table(size)
                continue
            else:
                name, value, at = self._read_literal(block, at, _FOUR_BITS)
            list_bytes += len(name) + len(value) + _FIELD_OVERHEAD
            if list_bytes > MAX_HEADER_LIST_BYTES:
                raise _invalid(f"its fields have more than {MAX_HEADER_LIST_BYTES} bytes")
            fields.append((name, value))
        return fields

    def _read_literal(self, block: bytes, at: int, prefix: int) -> tuple[bytes, bytes, int]:
        """Decode a literal field. Returns its name, its value, and the position after it."""
        if block[at] & prefix:
            index, at = _read_integer(block, at, prefix)
            name, _ = self._look_up(index)
        else:
            name, at = read_string(block, at + 1)
        value, at = read_string(block, at)
        return name, value, at

    def _look_up(self, index: int) -> Field:
        """The field with this index. The static table begins at 1, and the dynamic table follows it."""
        if not 1 <= index <= len(_STATIC_TABLE) + len(self.table):
            raise _invalid(f"no field has the index {index}")
        if index <= len(_STATIC_TABLE):
            return _STATIC_TABLE[index - 1]
        return self.table[index - len(_STATIC_TABLE) - 1]

    def _add_to_table(self, name: bytes, value: bytes) -> None:
        if self._table_size:
            self.table.insert(0, (name, value))
            self._table_bytes += len(name) + len(value) + _FIELD_OVERHEAD
            self._evict()

    def _resize_table(self, size: int) -> None:
        if size > self._max_table_size:
            raise _invalid(f"the table's size is {size}, but only {self._max_table_size} is allowed")
        self._table_size = size
        self._evict()

    def _evict(self) -> None:
        while self._table_bytes > self._table_size:
            name, value = self.table.pop()
            self._table_bytes -= len(name) + len(value) + _FIELD_OVERHEAD


def field_boundaries(block: bytes) -> list[int] | None:
    """Find the start of each field and the end of the block, without decoding or checking the fields.

    None: the block has a size update, or it ends within a field. Raises ConnectionFault if an integer is too long.
    """
    boundaries = [0]
    at = 0
    size = len(block)
    try:
        while at < size:
            first = block[at]
            if first >= _INDEXED:
                _, at = _read_integer(block, at, _SEVEN_BITS)
            elif first in BEFORE_LITERAL_NAME:
                at = _skip_string(block, _skip_string(block, at + 1))
            elif _SIZE_UPDATE <= first < _LITERAL_WITH_INDEXING:
                return None
            else:
                _, at = _read_integer(block, at, _SIX_BITS if first >= _LITERAL_WITH_INDEXING else _FOUR_BITS)
                at = _skip_string(block, at)
            boundaries.append(at)
    except IndexError:
        return None
    return boundaries if at == size else None


def _skip_string(block: bytes, at: int) -> int:
    length = block[at] & _SEVEN_BITS
    if length < _SEVEN_BITS:
        return at + 1 + length
    length, at = _read_integer(block, at, _SEVEN_BITS)
    return at + length


def _read_integer(block: bytes, at: int, prefix: int) -> tuple[int, int]:
    """Decode an integer. Returns it, and the position after it. Raises IndexError at the end of the block."""
    value = block[at] & prefix
    if value < prefix:
        return value, at + 1
    for shift in range(0, MAX_INTEGER_BITS, 7):
        at += 1
        value += (block[at] & _SEVEN_BITS) << shift
        if block[at] <= _SEVEN_BITS:
            return value, at + 1
    raise _invalid("an integer is too long")


def read_string(block: bytes, at: int) -> tuple[bytes, int]:
    """Decode a string. Returns it, and the position after it. Raises IndexError at the end of the block."""
    length, start = _read_integer(block, at, _SEVEN_BITS)
    end = start + length
    if end > len(block):
        raise IndexError
    if not block[at] & _HUFFMAN_FLAG:
        return block[start:end], end
    text = decode_huffman(block[start:end])
    if text is None:
        raise _invalid("a string is not in Huffman code")
    return text, end


def _invalid(reason: str) -> ConnectionFault:
    return ConnectionFault(ErrorCode.COMPRESSION_ERROR, f"the header block can't be decoded: {reason}")
