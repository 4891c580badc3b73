"""The files of retained segments: parts of the write-ahead log that only other members still need.

A retained segment has another name, and a file with its index. A start reads only that index, so its time and memory
don't grow with the retained records. The loss of these files costs a lagging member a snapshot, and nothing else.

    index file = crc | msgpack of (checksum of the next segment's header, that of its own, size, index of each group)
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import google_crc32c
import msgspec

from ostraka.errors import Corruption
from ostraka.storage.disk import Disk, read_whole
from ostraka.storage.log.segment_index import GroupIndex, SegmentIndex

_NAME: Final = re.compile(r"wal\.(retained|index)-\d{16}")
_CRC_BYTES: Final = 4
_decode: Final = msgspec.msgpack.Decoder(tuple[int, int, int, dict[int, tuple[int, int, int, bytes]]]).decode


def retained_name(number: int) -> str:
    return f"wal.retained-{number:016d}"


def index_name(number: int) -> str:
    return f"wal.index-{number:016d}"


def retained_names(disk: Disk) -> list[str]:
    """The retained segments on this disk, and their indexes."""
    return [name for name in disk.names() if _NAME.fullmatch(name)]


def retained_files(directory: Path) -> list[Path]:
    """The same for a directory that is not open."""
    return [path for path in directory.glob("wal.*") if _NAME.fullmatch(path.name)]


def encode_index(segment: SegmentIndex, successor: SegmentIndex) -> bytes:
    groups = {group: (index.lowest, index.highest, index.size, index.packed) for group, index in segment.groups.items()}
    data = msgspec.msgpack.encode((successor.seed, segment.seed, segment.size, groups))
    return _checksum(data) + data


def open_retained(disk: Disk, oldest: SegmentIndex) -> list[SegmentIndex]:
    """The retained segments that lead to the log's oldest one without a gap. Deletes all others. Raises OSError.

    Records before a gap are useless, since a missing record may have replaced them. The caller syncs the directory.
    """
    unused = set(retained_names(disk))
    indexes: list[SegmentIndex] = []
    while (names := {retained_name(oldest.number - 1), index_name(oldest.number - 1)}) <= unused:
        before = _read_predecessor(disk, oldest)
        if before is None:
            break
        indexes.append(before)
        unused -= names
        oldest = before
    for name in sorted(unused):
        disk.remove(name)
    return indexes[::-1]


def _read_predecessor(disk: Disk, successor: SegmentIndex) -> SegmentIndex | None:
    """None: the index is damaged, or belongs to another log."""
    try:
        data = read_whole(disk, index_name(successor.number - 1))
        if data[:_CRC_BYTES] != _checksum(data[_CRC_BYTES:]):
            return None
        next_seed, seed, size, groups = _decode(data[_CRC_BYTES:])
    except (Corruption, msgspec.DecodeError):
        return None
    segment = SegmentIndex(successor.number - 1, seed, size)
    segment.groups.update({group: GroupIndex(*fields) for group, fields in groups.items()})
    return segment if next_seed == successor.seed else None


def _checksum(data: bytes) -> bytes:
    return int(google_crc32c.value(data)).to_bytes(_CRC_BYTES, "little")
