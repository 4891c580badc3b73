"""Deferred present rows: if a key changes many times, its present row is written to the store only once.

The store needs much more time for a present row than for a row of the history, because it goes to a random place. So
new present rows stay in memory, and are later written in the order of their keys, some with each commit.

The history is always committed immediately. While rows are deferred, the row `FIRST_ORIGINAL` names the first of their
changes. So a reopened table finds the missing rows by reading the history from that change onward. This relies on a
compaction to keep a key's deletion as long as it keeps an earlier change of that key.

Evidence: tests/database/test_deferred.py; docs/decisions/0020-large-tables-have-an-index.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from heapq import heapify, heappop
from typing import Final

from ostraka.database.mvcc import decode_pair
from ostraka.database.rows.plain import PlainRows
from ostraka.storage.table.backing import Backing, Batch, Pair
from ostraka.storage.table.row_cache import ROW_OVERHEAD_BYTES

FIRST_ORIGINAL: Final = b"\0deferred"
"""Key of a marker row. Its value is a key of the history. The present rows of all earlier changes are stored."""

MAX_DEFERRED_BYTES = 8 << 20
"""Size of the deferred rows in memory, in bytes, above which they are written."""

ROWS_PER_COMMIT = 500
"""Maximum number of deferred rows that a commit writes. Writing them takes less than a millisecond."""


class DeferredRows(PlainRows):
    """Collects rows that replace older rows in the store, then writes them all, and then collects again."""

    def __init__(self, store: Backing, prefix: bytes, request_commit: Callable[[], None]) -> None:
        super().__init__(store, prefix)
        self._request_commit: Final = request_commit
        self._rows: Final[dict[bytes, bytes]] = {}
        self._size = 0  # Approximate size of `_rows` in bytes.
        self._unwritten: list[bytes] = []  # The keys to write, as a heap. Empty while rows are collected.
        self._snapshot: dict[bytes, bytes] | None = None  # A copy of `_rows`, which scans share until the next change.
        self._was_scanned = False  # True if a scan has needed a snapshot since the last commit.
        self._stored_marker = store.read(prefix + FIRST_ORIGINAL)
        self._marker = self._stored_marker  # The key of the first change since `_rows` was last empty.
        if self._marker is not None:
            self._restore(self._marker)

    def _restore(self, first: bytes) -> None:
        """Find the rows that may have been deferred at the last commit. A creation or a deletion never is."""
        for _, row in self._store.items(self._prefix + first, self._prefix + b"i", False):
            pair = decode_pair(row)
            if pair.version > 1 and len(row) < self.large_bytes:
                self._rows[self._first + pair.key] = row
            else:
                self._rows.pop(self._first + pair.key, None)
        self.begin_writing()

    def read(self, key: bytes) -> bytes | None:
        return self._rows.get(key) or self._store.read(key)

    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        stored = self._store.items(start, stop, reverse)
        if not self._rows or stop <= self._first or self._end <= start:
            return stored
        if self._snapshot is None:
            self._snapshot, self._was_scanned = self._rows.copy(), True
        return _with_newer(stored, self._snapshot)

    def overwrite(self, key: bytes, row: bytes, original: bytes, before: bytes | None, summary: bytes | None) -> bool:
        if (deferred := self._rows.get(key)) is not None:
            self._size += len(row) - len(deferred)
        elif self._may_defer(before):
            if not self._rows:
                self._marker, self._size = original[len(self._prefix) :], 0
            self._size += len(key) + len(row) + ROW_OVERHEAD_BYTES
        else:
            return False
        self._rows[key], self._snapshot = row, None
        return True

    def _may_defer(self, before: bytes | None) -> bool:
        if before is None:  # The store may lack this key, but `keys` reads only the store.
            return False
        if len(before) >= self.large_bytes:  # The store has a reference, whose original row may be deleted soon.
            return False
        return not self.is_writing() and self._store.allows_deferral()

    def begin_writing(self) -> None:
        if not self._unwritten:
            self._unwritten = list(self._rows)
            heapify(self._unwritten)  # Sorting them all now would block requests for 10 ms.

    def is_writing(self) -> bool:
        return bool(self._unwritten)

    def write(self, batch: Batch) -> None:
        rows = self._rows
        for key in rows.keys() & batch.keys():  # The batch is newer.
            del rows[key]
        if self._size > MAX_DEFERRED_BYTES or self._was_scanned:  # Each further scan would copy all rows again.
            self.begin_writing()
        self._snapshot, self._was_scanned = None, False
        for _ in range(min(ROWS_PER_COMMIT, len(self._unwritten))):
            if (key := heappop(self._unwritten)) in rows:
                batch[key] = rows.pop(key)
        if (marker := self._marker if rows else None) != self._stored_marker:
            batch[self._prefix + FIRST_ORIGINAL] = self._stored_marker = marker
        super().write(batch)
        if self.is_writing():
            self._request_commit()


def _with_newer(rows: Iterator[Pair], newer: dict[bytes, bytes]) -> Iterator[Pair]:
    """These rows, with the newer value of each key that has one."""
    for key, value in rows:
        yield key, newer.get(key, value)
