"""Deferred copies: if a key changes many times, its present row is written to the store only once.

Each change of a key appends an original row to the history, and replaces the copy of that row (`table.Copies`). The
store needs much more time for the copy, because it goes to a random place. So a table keeps new copies in memory,
and later writes them in the order of their keys, some with each commit.

The original rows are always committed immediately. While copies are deferred, the row `FIRST_ORIGINAL` names the first
of their original rows. So a reopened table finds the missing copies by reading the history from that row onward.

Evidence: tests/storage/test_deferred.py; docs/decisions/0019-present-rows-are-written-later.md.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

FIRST_ORIGINAL: Final = b"\0deferred"
"""Key of a marker row. Its value is the key of an original row. The copies of all earlier original rows are stored."""

MAX_DEFERRED_BYTES = 8 << 20
"""Size of the deferred rows in memory, in bytes, above which they are written."""

ROWS_PER_COMMIT = 500
"""Maximum number of deferred rows that a commit writes. Writing them takes less than a millisecond."""

ROW_OVERHEAD_BYTES: Final = 200
"""Memory in bytes that a row takes besides its key and value."""

FindCopy = Callable[[bytes], tuple[bytes, bool]]
"""A function that takes an original row. It returns the key of the copy, and True if the change replaced an older copy.

A change that creates or deletes a copy is never deferred."""


class DeferredRows:
    """Unwritten rows that replace older rows in the store. They are first collected in memory, and then written."""

    def __init__(self) -> None:
        self.rows: Final[dict[bytes, bytes]] = {}
        self.first_original = b""  # The key of the first original row since `rows` was last empty.
        self._size = 0  # Approximate size of `rows` in bytes.
        self._unwritten: list[bytes] = []  # The keys to write, in order. Empty while rows are collected.
        self._snapshot: dict[bytes, bytes] | None = None  # A copy of `rows`, which scans share until the next change.
        self._was_scanned = False  # True if a scan has needed a snapshot since the last call of `take`.

    def is_writing(self) -> bool:
        """True from `begin_writing` until `take` has returned all rows. No key may be added meanwhile."""
        return bool(self._unwritten)

    def add(self, key: bytes, row: bytes, original: bytes) -> None:
        """Add a row for a key that has no deferred row yet. `original`: the key of its original row."""
        if not self.rows:
            self.first_original, self._size = original, 0
        self.rows[key], self._snapshot = row, None
        self._size += len(key) + len(row) + ROW_OVERHEAD_BYTES

    def replace(self, key: bytes, row: bytes) -> bool:
        """Replace the row of this key. Returns False, and changes nothing, if the key has no deferred row."""
        before = self.rows.get(key)
        if before is None:
            return False
        self.rows[key], self._snapshot = row, None
        self._size += len(row) - len(before)
        return True

    def discard(self, key: bytes) -> None:
        """Remove the row of this key, if it has one."""
        if self.rows and self.rows.pop(key, None) is not None:
            self._snapshot = None

    def snapshot(self) -> dict[bytes, bytes]:
        """The rows as they are now. The caller must not change them."""
        if self._snapshot is None:
            self._snapshot, self._was_scanned = self.rows.copy(), True
        return self._snapshot

    def begin_writing(self) -> None:
        """Stop collecting rows, so that the next calls of `take` return them."""
        if not self._unwritten:
            self._unwritten = sorted(self.rows)

    def take(self) -> list[tuple[bytes, bytes]]:
        """Remove and return the rows that the next commit writes."""
        if self._size > MAX_DEFERRED_BYTES or self._was_scanned:  # Each further scan would copy all rows again.
            self.begin_writing()
        self._snapshot, self._was_scanned = None, False
        keys, rows = self._unwritten[:ROWS_PER_COMMIT], self.rows
        del self._unwritten[:ROWS_PER_COMMIT]
        return [(key, rows.pop(key)) for key in keys if key in rows]
