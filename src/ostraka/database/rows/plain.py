"""Plain present rows: each commit writes them. The other strategies extend this one.

A large present row is stored as a reference to the same row in the history, so that its value is stored only once.
A compaction never removes the last change of an existing key, so the reference stays valid.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ostraka.database.mvcc import change_id_of
from ostraka.storage.table.backing import Backing, Batch, Pair, View


class PlainRows:
    """The `StoredRows` between a table and its store. Keys include the table's prefix."""

    def __init__(self, store: Backing, prefix: bytes) -> None:
        self.large_bytes: Final = store.min_referred_bytes  # A row of at least this size is large.
        self._store: Final = store
        self._prefix: Final = prefix
        self._first: Final = prefix + b"c"  # The present rows are between these two keys.
        self._end: Final = prefix + b"d"

    def read(self, key: bytes) -> bytes | None:
        return self._store.read(key)

    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        return self._store.items(start, stop, reverse)

    def keys(self, start: bytes, stop: bytes, most: int) -> Iterator[bytes]:
        """With each strategy, the store has exactly the existing keys."""
        return self._store.keys(start, stop, most)

    def view(self) -> View:
        return self._store.view()

    def write(self, batch: Batch) -> None:
        for key, row in batch.items():
            if row is not None and len(row) >= self.large_bytes and key.startswith(self._first):
                original = self._prefix + b"h" + change_id_of(row)
                if batch.get(original) is row:  # False for the rows of a snapshot, and those of other machines.
                    batch[key] = self._store.reference(original) or row
        if batch:
            self._store.write(batch)

    def summary(self, key: bytes) -> bytes | None:
        """The summary of this present row, or None if it is not in memory."""
        return None

    def overwrite(self, key: bytes, row: bytes, original: bytes, before: bytes | None, summary: bytes | None) -> bool:
        """Replace a present row in memory with this small row. Returns False if the next commit must write it instead.

        That commit has the row under the key `original`. `before` is the replaced row, and `summary` the new row's
        summary, if the caller has them.
        """
        return False

    def begin_writing(self) -> None:
        """Let the next commits write the rows that a start would have to find in the history."""

    def is_writing(self) -> bool:
        """True from `begin_writing` until these rows are written."""
        return False

    def refresh(self) -> Iterator[None]:
        """See `MvccTable.refresh_copies`."""
        return iter(())
