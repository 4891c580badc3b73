"""The numbers of rows in one of RocksDB's files.

RocksDB reports them for at most 20 files of a start or a compaction, and 0 for all others. So this module reads them
from the file's properties. It verifies no checksums: use the numbers only for estimates.

Follows: RocksDB's `table/format.cc`, for files of `rocks.TABLE_FORMAT`.
"""

from __future__ import annotations

import io
import struct
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

_FOOTER: Final = struct.Struct("<13xI24xI8x")  # The size of the block that lists the other blocks, and the format.
_FORMAT: Final = 6
_TRAILER_BYTES: Final = 5  # Each block is followed by its compression and its checksum.
_MAX_BLOCK_BYTES: Final = 1 << 16


class RowCounts(NamedTuple):
    """The entries of a file."""

    rows: int  # Without the deletions.
    tombstones: int
    deleted_ranges: int  # Each also counts as one deletion.


def read_row_counts(path: Path) -> RowCounts | None:
    """None if the file is damaged, or has another format. Raises OSError."""
    with path.open("rb") as file:
        try:
            footer = _seek(file, file.seek(0, io.SEEK_END) - _FOOTER.size)
            size, number = _FOOTER.unpack(file.read(_FOOTER.size))
            if number != _FORMAT:
                return None
            handle = io.BytesIO(_block(file, footer - _TRAILER_BYTES - size, size)[b"rocksdb.properties"])
            properties = _block(file, _varint(handle), _varint(handle))
            entries, tombstones, ranges = [
                _varint(io.BytesIO(properties[b"rocksdb." + name]))
                for name in (b"num.entries", b"deleted.keys", b"num.range-deletions")
            ]
        except (LookupError, ValueError, OverflowError):
            return None
    return RowCounts(max(entries - tombstones, 0), tombstones, ranges)


def _seek(file: BinaryIO, offset: int) -> int:
    if not 0 <= offset <= file.seek(0, io.SEEK_END):
        raise ValueError("the offset is outside of the file")
    return file.seek(offset)


def _block(file: BinaryIO, offset: int, size: int) -> dict[bytes, bytes]:
    """The keys and values of a block. Each key shares its first bytes with the one before."""
    _seek(file, offset)
    data = file.read(min(size, _MAX_BLOCK_BYTES))
    end = len(data) - 4 * (int.from_bytes(data[-4:], "little") + 1)  # The rest is an index, and its length.
    block, key, values = io.BytesIO(data), b"", {}
    while block.tell() < end:
        shared, own, value_bytes = _varint(block), _varint(block), _varint(block)
        key = key[:shared] + block.read(own)
        values[key] = block.read(value_bytes)
    return values


def _varint(data: BinaryIO) -> int:
    number = shift = 0
    while (byte := data.read(1)[0]) & 0x80:
        number |= (byte & 0x7F) << shift
        shift += 7
    return number | byte << shift
