"""Converts the history of keys to the rows of etcd's bucket `key`. They have the same order in both formats."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator

from ostraka.api.packing import pack_key_value, varint
from ostraka.backup.bbolt import Row
from ostraka.database import mvcc
from ostraka.database.commands import KeyValue
from ostraka.database.stored_pairs import add_stored_pair


def change_rows(history: Iterable[Row]) -> Iterator[Row]:
    """Convert the rows of a table's history."""
    for name, row in history:
        if mvcc.version_of(row):
            parts: list[bytes] = []
            add_stored_pair(parts, row, mvcc.pair_offset(row), True)
            yield _name(name[1:]), b"".join(parts)
        else:
            yield change_row(name[1:], mvcc.decode_pair(row))


def of_ranges(history: Iterable[Row], starts: list[bytes], is_wanted: list[bool]) -> Iterator[Row]:
    """The rows of a table's history whose keys are in the wanted ranges."""
    for name, row in history:
        if is_wanted[bisect_right(starts, mvcc.key_of(row)) - 1]:
            yield name, row


def up_to(revision: int, compacted: int, changes: Iterator[Row]) -> Iterator[Row]:
    """These changes, and a deletion without a key at `revision` if a reader would otherwise find a lower revision.

    The format has no field for the revision: it is that of the last change or compaction. A restore raises the revision
    without a change.
    """
    last = b""
    for row in changes:
        last = row[0]
        yield row
    if revision > max(int.from_bytes(last[:8], "big"), compacted, 1):
        yield change_row(mvcc.encode_change_id(revision, 0), KeyValue(b"", 0, revision, 0, b""))


def change_row(change_id: bytes, pair: KeyValue) -> Row:
    """The row of one change."""
    key = _name(change_id)
    if pair.version:
        return key, pack_key_value(pair)
    return key + b"t", b"\n" + varint(len(pair.key)) + pair.key


def _name(change_id: bytes) -> bytes:
    return change_id[:8] + b"_\0\0\0\0" + change_id[8:]
