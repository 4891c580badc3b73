"""Stubs: a large value is stored only once, in the history. The key's current row has everything else.

A compaction never removes the last change of an existing key, so a stub stays valid. It depends on nothing outside its
table, so a snapshot copies it as it is.

The table makes stubs when it commits, and completes them when it reads. Digests and hashes see full rows. A stub counts
with the size of its full row, so limits and steps are the same on all replicas.

Evidence: tests/database/rows/test_stubs.py; docs/decisions/0068-a-large-value-is-stored-once.md.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ostraka.database import layout
from ostraka.database.mvcc import change_id_of, is_stub, stub_of
from ostraka.database.rows.plain import PlainRows
from ostraka.storage.table.backing import Backing, Batch, Pair, View

HAS_STUBS: Final[bytes] = layout.HAS_STUBS
"""Key of an empty row that a table has from its first stub on. Scans of other tables need no view of the history."""


class FullRows:
    """The `StoredRows` between a table and its strategy: it writes stubs, and reads full rows."""

    def __init__(self, store: Backing, prefix: bytes, strategy: PlainRows) -> None:
        self._store: Final = store
        self._prefix: Final = prefix
        self._first: Final = prefix + layout.CURRENT  # The current rows are between these two keys.
        self._end: Final = prefix + layout.CURRENT_END
        self._strategy: Final = strategy
        self.has_stubs = store.read(prefix + HAS_STUBS) is not None

    def read(self, key: bytes) -> bytes | None:
        row = self._strategy.read(key)
        if row is not None and is_stub(row) and key.startswith(self._first):
            return self._strategy.original(self._original_key(row))
        return row

    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        rows = self._strategy.items(start, stop, reverse)
        if self.has_stubs and start < self._end and self._first < stop:
            return self.completed(rows, self._store.view())  # A compaction may remove originals during the scan.
        return rows

    def keys(self, start: bytes, stop: bytes, most: int) -> Iterator[bytes]:
        return self._strategy.keys(start, stop, most)

    def view(self) -> View:
        return _FullView(self, self._strategy.view())

    def completed(self, rows: Iterator[Pair], view: View) -> Iterator[Pair]:
        """These rows, with the view's original rows instead of stubs."""
        for key, row in rows:
            if is_stub(row) and key.startswith(self._first):
                yield key, view.original(self._original_key(row))
            else:
                yield key, row

    def write(self, batch: Batch) -> None:
        stubs = self._stubs_for(batch) if self._store.allows_stubs() else {}
        if stubs and not self.has_stubs:
            self.has_stubs = True
            batch[self._prefix + HAS_STUBS] = b""
        self._strategy.write(batch | stubs if stubs else batch)

    def _stubs_for(self, batch: Batch) -> Batch:
        stubs: Batch = {}
        for key, row in batch.items():
            if row is not None and len(row) >= self._strategy.large_bytes and key.startswith(self._first):
                name = self._original_key(row)
                original = batch[name] if name in batch else self._store.read(name)
                if original == row:  # False for the rows of other state machines, which have no history.
                    stubs[key] = stub_of(row)
        return stubs

    def _original_key(self, row: bytes) -> bytes:
        return self._prefix + layout.HISTORY + change_id_of(row)


class _FullView:
    """A view without stubs."""

    def __init__(self, rows: FullRows, stored: View) -> None:
        self._rows: Final = rows
        self._stored: Final = stored

    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        return self._rows.completed(self._stored.items(start, stop, reverse), self._stored)

    def original(self, key: bytes) -> bytes:
        return self._stored.original(key)
