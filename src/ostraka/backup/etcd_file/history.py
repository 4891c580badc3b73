"""Converts between the history of keys and the rows of etcd's bucket `key`. Both have the same order."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from struct import Struct
from typing import Any, Final

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.api.packing import pack_key_value, varint
from ostraka.backup.etcd_file.bbolt import BboltFile, Row, SizedRows
from ostraka.backup.low_priority import paced
from ostraka.database import mvcc
from ostraka.database.commands import KeyValue
from ostraka.database.stored_pairs import add_stored_pair, packed_size
from ostraka.errors import Corruption

NAME: Final = bytes(17)
"""Stands for the name of any put where only its size matters."""

MAX_WINDOW_BYTES = 32 << 20
"""Maximum size of the changes that `last_changes` keeps in memory."""

_unpack_name: Final[Callable[[bytes], tuple[int, int]]] = Struct(">QxQ").unpack_from


class History(SizedRows):
    """The bucket with all changes. `scan` returns the same rows of a history each time. See also `up_to`."""

    def __init__(self, scan: Callable[[], Iterable[Row]], revision: int, compacted: int) -> None:
        self._scan: Final = scan
        self._revision: Final = revision
        self._compacted: Final = compacted

    def __iter__(self) -> Iterator[Row]:
        name = b""
        for name, row in paced(iter(self._scan())):  # noqa: B007
            yield converted(row)
        yield from _revision_rows(name[1:], self._revision, self._compacted)

    def sizes(self) -> Iterator[tuple[bytes, int]]:
        name = b""
        for name, row in paced(iter(self._scan())):  # noqa: B007
            if mvcc.version_of(row):
                yield NAME, value_bytes(row)
            else:
                key, value = converted(row)
                yield key, len(value)
        for key, value in _revision_rows(name[1:], self._revision, self._compacted):
            yield key, len(value)


def last_changes(history: Iterable[Row]) -> Iterator[Row]:
    """Convert a part of a table's history. A change is left out if another one of its key follows soon enough."""
    window: dict[bytes, bytes] = {}  # In the order of revisions.
    size = 0
    for _, row in paced(iter(history)):
        key = mvcc.key_of(row)
        replaced = window.pop(key, None)
        window[key] = row
        size += len(row) + (len(key) + mvcc.PAIR_BYTES if replaced is None else -len(replaced))
        if size > MAX_WINDOW_BYTES:
            for kept in paced(iter(window.values())):
                yield converted(kept)
            window.clear()
            size = 0
    for kept in paced(iter(window.values())):
        yield converted(kept)


def converted(row: bytes) -> Row:
    """Convert a row of a table's history."""
    if not mvcc.version_of(row):
        return change_row(mvcc.change_id_of(row), mvcc.decode_pair(row))
    parts: list[bytes] = []
    add_stored_pair(parts, row, mvcc.pair_offset(row), True)
    return _name(mvcc.change_id_of(row)), b"".join(parts)


def value_bytes(row: bytes) -> int:
    """The size of the value that `converted` returns for an existing key. The row may be a stub."""
    return packed_size(row, mvcc.pair_offset(row), mvcc.full_size(row))


def parse_change(file: BboltFile, name: bytes, value: bytes) -> tuple[int, int, bool, Any]:
    """The fields of a `KeyChange`, from a row of the file. Raises Corruption."""
    is_deletion = len(name) == 18 and name[17] == ord("t")
    if not (len(name) == 17 or is_deletion) or name[8] != ord("_"):
        raise Corruption(f"{file.path} is damaged: {name!r} is not a revision; use another backup")
    revision, sub = _unpack_name(name)
    try:
        return revision, sub, is_deletion, etcd.KeyValue.FromString(value)
    except DecodeError as error:
        raise Corruption(f"{file.path} is damaged: the value of {name!r} is not a KeyValue: {error}") from error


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
    yield from _revision_rows(last, revision, compacted)


def _revision_rows(last: bytes, revision: int, compacted: int) -> Iterator[Row]:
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
