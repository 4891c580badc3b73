"""The table of a group. It chooses the strategy for the present rows, and its users see no difference."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from ostraka.database.rows.deferred import DeferredRows
from ostraka.database.rows.indexed import INDEX_SETTINGS, IndexedRows
from ostraka.database.rows.plain import PlainRows
from ostraka.storage.table.backing import Backing, Pinned
from ostraka.storage.table.row_cache import UNKNOWN
from ostraka.storage.table.table import Table


class MvccTable(Table):
    """A table with the rows of `database.mvcc`. They are deferred at first, and indexed after many cache misses.

    A `Table` or a plain `MvccTable` of the same prefix may then show outdated present rows, and must not be written.
    """

    def __init__(
        self,
        store: Backing,
        prefix: bytes,
        cache_size: int = 0,
        is_plain: bool = False,
        request_commit: Callable[[], None] = lambda: None,
    ) -> None:
        """`is_plain`: neither defer nor index rows. This is necessary unless the history grows only at its end.

        The table calls `request_commit` if it needs a commit soon, even without further writes.
        """
        super().__init__(store, prefix, cache_size)
        self._store: Final = store
        self._request_commit: Final = request_commit
        self._misses = 0  # Number of small present rows that puts have not found in the cache.
        self._strategy: PlainRows
        if is_plain:
            self._use(PlainRows(store, prefix))
        elif (settings := store.read(prefix + INDEX_SETTINGS)) is None:
            self._use(DeferredRows(store, prefix, request_commit))
        else:
            self._use(IndexedRows(store, prefix, settings, request_commit, self._cache))

    def _use(self, strategy: PlainRows) -> None:
        self._stored = self._strategy = strategy

    def summary(self, key: bytes) -> bytes | None:
        key = self._prefix + key
        if (summary := self._strategy.summary(key)) is not None and key not in self._pending:
            return summary
        row = self._cache.get(key)
        if row is UNKNOWN:
            row = self._load(key)
            if row is not None and len(row) < self._strategy.large_bytes:
                self._misses += 1
        return row

    def append_with_copy(self, key: bytes, copy: bytes, value: bytes, summary: bytes | None = None) -> None:
        key, copy = self._prefix + key, self._prefix + copy
        self._add_pending(key, value)
        before = self._cache.update(copy, value)
        # A pending write would hide a row that only the strategy has.
        may_overwrite = len(value) < self._strategy.large_bytes and copy not in self._pending
        if not (may_overwrite and self._strategy.overwrite(copy, value, key, before, summary)):
            self._add_pending(copy, value)

    def commit(self) -> None:
        """Apply the pending writes atomically. Create an index if it is due, once no rows are deferred any more."""
        wants_index = isinstance(self._strategy, DeferredRows) and self._misses >= self._store.misses_before_index
        settings = self._store.new_index_settings() if wants_index else None
        if settings is not None:
            self._strategy.begin_writing()
        self._write_pending()
        if settings is not None and not self._strategy.is_writing():
            self._use(IndexedRows(self._store, self._prefix, settings, self._request_commit, self._cache))
            self.put(INDEX_SETTINGS, settings)
            self._write_pending()

    def prepare_flush(self) -> None:
        """Let the next commits shorten the part of the history that a start must read."""
        self._strategy.begin_writing()

    def commit_all(self) -> None:
        """Commit, and leave no writing of present rows to later commits."""
        self._strategy.begin_writing()
        self.commit()
        while self._strategy.is_writing():
            self.commit()

    def pin(self) -> Pinned:
        """Commit all rows, and take a snapshot of them."""
        self.commit_all()
        return Pinned(self._strategy.view(), self._prefix)

    def refresh_copies(self) -> Iterator[None]:
        """Overwrite the old values that `commit_all` leaves in the store, in steps. Commit before and after each step.

        Ends early if the disk is almost full.
        """
        return self._strategy.refresh()
