"""The table of a group. It chooses the strategy for the current rows, and its users see no difference."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from ostraka.database import layout
from ostraka.database.digest import scan_in_slices
from ostraka.database.mvcc import is_stub, summarize
from ostraka.database.rows.deferred import write_deferred_rows
from ostraka.database.rows.indexed import INDEX_SETTINGS, IndexedRows
from ostraka.database.rows.plain import PlainRows
from ostraka.database.rows.stubs import FullRows
from ostraka.model.machine import TableView
from ostraka.storage.table.backing import Backing, Pair, Pinned
from ostraka.storage.table.row_cache import UNKNOWN
from ostraka.storage.table.table import Table


class MvccTable(Table):
    """A table with the rows of `database.mvcc`. They are plain at first, and indexed after many cache misses.

    A `Table` or a plain `MvccTable` of the same prefix may then show outdated current rows, and must not be written.
    A `Table` also shows stubs.
    """

    def __init__(
        self,
        store: Backing,
        prefix: bytes,
        cache_size: int = 0,
        is_plain: bool = False,
        request_commit: Callable[[], None] = lambda: None,
    ) -> None:
        """`is_plain`: never index rows. This is necessary unless the history grows only at its end.

        The table calls `request_commit` if it needs a commit soon, even without further writes.
        """
        super().__init__(store, prefix, cache_size)
        self._store: Final = store
        self._request_commit: Final = request_commit
        self._misses = 0  # Number of small current rows that puts have not found in the cache.
        settings = None if is_plain else store.read(prefix + INDEX_SETTINGS)
        self._may_begin_index = not is_plain and settings is None
        self._strategy: PlainRows
        self._full: FullRows
        if settings is None:
            self._use(PlainRows(store, prefix))
        else:
            self._use(IndexedRows(store, prefix, settings, request_commit, self._cache))
        write_deferred_rows(self)

    def _use(self, strategy: PlainRows) -> None:
        self._strategy = strategy
        self._stored = self._full = FullRows(self._store, self._prefix, strategy)

    @property
    def prefix(self) -> bytes:
        """The beginning of this table's keys in the store."""
        return self._prefix

    @property
    def has_stubs(self) -> bool:
        return self._full.has_stubs

    def with_stubs(self) -> TableView:
        """See `mvcc.without_values`."""
        return _WithStubs(self)

    def summary(self, key: bytes) -> bytes | None:
        key = self._prefix + key
        if (summary := self._strategy.summary(key)) is not None and key not in self._pending:
            return summary
        row = self._cache.get(key)
        if row is UNKNOWN:
            row = self._load_row_or_stub(key)
            if row is not None and is_stub(row):
                return summarize(row)
            if row is not None and self._strategy.is_small(row):
                self._misses += 1
        return row

    def _load_row_or_stub(self, key: bytes) -> bytes | None:
        row = self._pending[key] if key in self._pending else self._strategy.read(key)
        if row is None or not is_stub(row):
            self._cache.add(key, row)
        return row

    def append_with_copy(self, key: bytes, copy: bytes, value: bytes, summary: bytes | None = None) -> None:
        key, copy = self._prefix + key, self._prefix + copy
        self._add_pending(key, value)
        self._cache.update(copy, value)
        if (
            summary is None
            or len(value) >= self._strategy.large_bytes
            or copy in self._pending  # It would hide a row that only the strategy has.
            or not self._strategy.overwrite(copy, value, key, summary)
        ):
            self._add_pending(copy, value)

    def commit(self) -> None:
        """Apply the pending writes atomically. Create an index if it is due."""
        self._write_pending()
        wants_index = self._may_begin_index and self._misses >= self._store.misses_before_index
        if wants_index and (settings := self._store.new_index_settings()) is not None:
            self._may_begin_index = False
            self._use(IndexedRows(self._store, self._prefix, settings, self._request_commit, self._cache))
            self.put(INDEX_SETTINGS, settings)
            self._write_pending()

    def pin(self) -> Pinned:
        """Commit all rows, and take a snapshot of them."""
        self.commit()
        return Pinned(self._full.view(), self._prefix)

    def refresh_copies(self) -> Iterator[None]:
        """Overwrite the stored copies that waste space, in steps. Commit before and after each step.

        These are an index's outdated copies, and the large ones of earlier releases. Ends early if the disk is almost
        full.
        """
        yield from self._strategy.refresh()
        for rows in scan_in_slices(self.with_stubs(), layout.CURRENT, layout.CURRENT_END):
            if not (self._store.allows_stubs() and self._store.has_spare_space()):
                return
            for key, row in rows:
                if len(row) >= self._strategy.large_bytes and not is_stub(row):
                    self.put(key, row)  # The commit writes its stub.
            yield


class _WithStubs:
    """A `TableView` that leaves a table's stubs as they are."""

    def __init__(self, table: MvccTable) -> None:
        self._table: Final = table

    def get(self, key: bytes) -> bytes | None:
        key = self._table._prefix + key
        row = self._table._cache.get(key)
        return self._table._load_row_or_stub(key) if row is UNKNOWN else row

    def scan(self, start: bytes, stop: bytes | None, reverse: bool = False) -> Iterator[Pair]:
        return self._table._scan(self._table._strategy, start, stop, reverse)
