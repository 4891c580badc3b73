"""Queries on the history of a data group."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from itertools import chain
from typing import Final

from ostraka.database import mvcc
from ostraka.database.commands import HistoryPage, KeyValue, Range, RangeDone, ReadHistory, RevisionInParts
from ostraka.database.ranges.listing import read_range
from ostraka.database.watches.history import LONG_REVISION_PAGES
from ostraka.model.machine import Change, TableView
from ostraka.sharding.commands import ReadChanges, Timestamp
from ostraka.sharding.groups.locks import contains

ROW_BYTES: Final = 256
"""The size with which each change counts towards the limit of a page, besides its key and values."""
MAX_PREVIOUS_BYTES: Final = 64 << 20
"""Size of a revision in one group above which further previous values are `UNREAD`."""


def _history(table: TableView, first: Timestamp, last: Timestamp, sub: int = 0) -> Iterator[tuple[bytes, bytes]]:
    """The rows of all versions from this change on, up to the revision `last`."""
    return table.scan(b"h" + mvcc.encode_change_id(first, sub), b"h" + mvcc.encode_change_id(last + 1, 0))


def _sub(name: bytes) -> int:
    return int.from_bytes(name[-4:], "big")


def read_history(table: TableView, query: ReadHistory, compacted: Timestamp) -> HistoryPage:
    """Changes in the order of revisions. Unresolved transactions are missing. A long revision has its own page."""
    if query.first_revision < compacted:
        return HistoryPage([], query.first_revision - 1, compacted)
    changes: list[Change] = []
    size, previous = 0, b""
    for number, (name, row) in enumerate(_history(table, query.first_revision, query.last_revision)):
        is_full = number >= query.max_changes or size >= query.max_bytes
        if is_full and mvcc.revision_of(row) != mvcc.revision_of(previous):
            return HistoryPage(changes, mvcc.revision_of(previous), compacted)
        if number >= LONG_REVISION_PAGES * query.max_changes:
            revision = mvcc.revision_of(row)
            if revision > query.first_revision:
                return HistoryPage([each for each in changes if each.revision < revision], revision - 1, compacted)
            rows = _history(table, revision, revision)
            begun = chain([next(rows)], rows)  # The scan begins now, before a compaction can remove rows.
            return RevisionInParts([], revision, compacted, _single_changes(begun), ())
        size, previous = size + len(row), row
        if query.wants(mvcc.key_of(row)):
            changes.append(_change(name, row))
    return HistoryPage(changes, query.last_revision, compacted)


def _single_changes(rows: Iterator[tuple[bytes, bytes]]) -> Iterator[list[Change]]:
    for name, row in rows:
        yield [_change(name, row)]


def _change(name: bytes, row: bytes) -> Change:
    pair = mvcc.decode_pair(row)
    return Change(pair.mod_revision, pair.key, None, pair if pair.version else None, _sub(name))


def read_changes(
    table: TableView, query: ReadChanges, compacted: Timestamp
) -> tuple[list[tuple[KeyValue, KeyValue | None, int]], Timestamp, tuple[int, int] | None]:
    """The fields `changes`, `upto` and `rest` of a `ChangePage`. Only at twice its size, it ends within a revision."""
    if query.first < compacted:
        return [], query.first - 1, None
    first_sub, earlier = query.rest
    starts = [keys.start for keys in query.ranges]
    changes: list[tuple[KeyValue, KeyValue | None, int]] = []
    latest: dict[bytes, KeyValue] = {}
    size = revision = 0
    for name, row in _history(table, query.first, query.last, first_sub):
        key, changed = mvcc.key_of(row), mvcc.revision_of(row)
        if size >= query.max_bytes and changed != revision:
            return changes, revision, None
        if size >= 2 * query.max_bytes:
            return changes, revision - 1, (_sub(name), earlier + size)
        revision = changed
        if not contains(query.ranges[bisect_right(starts, key) - 1], key):
            size += ROW_BYTES + len(row)
        else:
            pair = mvcc.decode_pair(row)
            size += ROW_BYTES + len(key) + len(pair.value)
            old: KeyValue | None = None
            if query.with_previous and pair.version != 1:
                is_full = earlier + size > MAX_PREVIOUS_BYTES
                old = mvcc.UNREAD if is_full else latest.get(pair.key) or _previous(table, pair, compacted)
                size += 0 if old is None else len(old.value)
            changes.append((pair, old, _sub(name)))
            latest[pair.key] = pair
    return changes, query.last, None


def _previous(table: TableView, pair: KeyValue, compacted: Timestamp) -> KeyValue | None:
    found = read_range(table, Range(pair.key, revision=pair.mod_revision - 1), pair.mod_revision, compacted)
    return found.kvs[0] if isinstance(found, RangeDone) and found.kvs else None


def sample_keys(table: TableView, newest: Timestamp, count: int) -> list[bytes]:
    """The keys of up to `count` versions, from all parts of the history."""
    keys: list[bytes] = []
    revision = 0
    while len(keys) < count and (pair := next(mvcc.history(table, revision), None)) is not None:
        revision = pair.mod_revision + 1 + (newest - pair.mod_revision) // (count - len(keys))
        keys.append(pair.key)
    return keys
