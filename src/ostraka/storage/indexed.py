"""Indexed copies: in a large table, changing a key neither reads nor writes its present row.

Each change of a key appends an original row to the history, and replaces the key's present row, which is a copy of the
original (`table.Copies`). With millions of copies, it is slow to find the old copy, and to merge the new one into the
store's files. So a large table keeps a summary of each small copy in memory (`storage.index.key_index`). The summary
identifies the original row, and contains everything that the next change needs. A change then replaces only the
summary, and the stored copy becomes outdated.

Most changes replace the summary immediately (`overwrite`), so a summary may identify an uncommitted original row.
All other changes update the index when they are committed.

Reads of an indexed key return the original row. A scan needs a lookup for each outdated copy, so the next commit
refreshes these copies: it overwrites them with their current rows. The store always has exactly the existing keys.

Evidence: tests/storage/test_indexed.py; docs/decisions/0020-large-tables-have-an-index.md.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterator
from typing import Final
from weakref import ref

import msgspec

from ostraka.errors import StorageError
from ostraka.storage.index.key_index import KeyIndex
from ostraka.storage.table.backing import Backing, Batch, Pair, View, successor

INDEX_SETTINGS: Final = b"\0index"
"""Key of the row with the index's salt and number of pages. A table without this row has no index."""

INDEX_LOG: Final = b"\0index "
"""Prefix of the rows of the index's log. The number of the record follows."""

FIRST_UNINDEXED: Final = b"\0unindexed"
"""Key of a row that exists while a new index is filled. Its value is the key of the next copy to add."""

FILLED_ROWS = 500
"""Maximum number of stored copies that one commit adds to a new index. This takes about 3 ms."""

FILLED_BYTES: Final = 1 << 20
"""Maximum total size in bytes of the copies that one commit adds to a new index."""

MAX_REFRESHED_BYTES = 1 << 20
"""Limit in bytes for the outdated copies that one commit refreshes. At this size, scans stop collecting them."""

_decode_settings: Final = msgspec.msgpack.Decoder(tuple[bytes, int]).decode

Summaries = tuple[Callable[[bytes], bytes], Callable[[bytes], bytes]]
"""Two functions. The first returns the summary of a copy, which has 1 to 255 bytes. The second takes a copy or its
summary, and returns the key of the original row."""

_Kept = OrderedDict[bytes, bytes | None]
"""The old summaries of the keys that have changed since a view was created. The type is `OrderedDict` because a plain
dict doesn't support weak references."""


def encode_settings(salt: bytes, pages: int) -> bytes:
    """The value of the row `INDEX_SETTINGS`."""
    return msgspec.msgpack.encode((salt, pages))


class IndexedRows:
    """The rows of a table with an index, without its pending writes. Keys include the prefix, as in a `Backing`."""

    def __init__(self, backing: Backing, prefix: bytes, copies: bytes, summaries: Summaries, settings: bytes) -> None:
        """Load the index, or create one if the store lacks its settings. `copies`: the copies' prefix in the table."""
        self._backing: Final = backing
        self._prefix: Final = prefix
        self._copies: Final = prefix + copies
        self._name: Final = len(self._copies)  # The offset of the part of a copy's key that the index uses.
        self._summarize, self._original_key = summaries
        self._log: Final = prefix + INDEX_LOG
        self._index: Final = KeyIndex(*_decode_settings(settings), _records(backing, self._log))
        self._views: list[ref[_Kept]] = []  # One for each open view, and for views that were closed recently.
        self._uncommitted: dict[bytes, bytes] = {}  # The original rows of the overwrites since the last commit.
        self.refreshed: dict[bytes, bytes] = {}  # Outdated copies that scans have found, with their newer rows.
        self._refreshed_bytes = 0
        self._unindexed = backing.read(prefix + FIRST_UNINDEXED) if backing.read(prefix + INDEX_SETTINGS) else copies
        self.is_filling = False  # True if the last commit has added stored copies to the index, and more remain.
        self._has_partial_commit = False  # True during a commit, and stays true after an error.

    def is_complete(self) -> bool:
        """True once all stored copies have been added to the index."""
        return self._unindexed is None

    def summary(self, key: bytes) -> bytes | None:
        """The summary of this copy, or None if the index lacks it."""
        return self._index.get(key[self._name :]) if key.startswith(self._copies) else None

    def overwrite(self, key: bytes, summary: bytes, original: bytes, row: bytes) -> bool:
        """Replace the summary of a copy. The next commit must include `row`, under the key `original`.

        The last lookup must have found this copy. Otherwise this method changes nothing, and returns False.
        """
        before = self._index.overwrite(key[self._name :], summary) if key.startswith(self._copies) else None
        if before is None:
            return False
        self._keep(key, before)
        self._uncommitted[original] = row
        return True

    def _keep(self, key: bytes, before: bytes | None) -> None:
        """Save this key's previous summary for each open view."""
        for view in self._views:
            if (kept := view()) is not None:
                kept.setdefault(key, before)

    def _forget_closed_views(self) -> None:
        self._views = [view for view in self._views if view() is not None]

    def read(self, key: bytes) -> bytes | None:
        """The row with this key, or None."""
        summary = self.summary(key)
        if summary is None:
            return self._backing.read(key)
        self._require_consistent()
        original = self._prefix + self._original_key(summary)
        row = self._uncommitted.get(original) or self._backing.read(original)
        return row or self._backing.view().original(original)  # `original` raises Corruption.

    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        """The rows between these keys, as they are now."""
        may_have_copies = start < successor(self._copies) and self._copies < stop
        return (self.view() if may_have_copies else self._backing).items(start, stop, reverse)

    def view(self) -> View:
        """A snapshot of the current rows. Later commits don't change it."""
        self._require_consistent()
        kept: _Kept = OrderedDict()
        self._forget_closed_views()
        self._views.append(ref(kept))
        return _IndexedView(self, self._backing.view(), kept, self._uncommitted)

    def write(self, batch: Batch, appended: Batch, large: Collection[bytes]) -> None:
        """Write both batches atomically, together with the changes of the index. `large`: keys not to be indexed."""
        self._require_consistent()
        self._has_partial_commit = True
        rows = self._take_refreshed()
        self._fill(rows)
        for key, row in batch.items():
            if key.startswith(self._copies):
                summary = None if row is None or key in large else self._summarize(row)
                before = self._index.replace(key[self._name :], summary)
                self._keep(key, before)
                if before is not None and summary is not None:
                    continue
            rows[key] = row
        for number, record in self._index.take_records().items():
            rows[self._log + number.to_bytes(8)] = record
        self._backing.write(rows, appended)
        self._has_partial_commit, self._uncommitted = False, {}
        self._forget_closed_views()

    def _fill(self, rows: Batch) -> None:
        """Add the next stored copies to the index, and record the progress in `rows`."""
        self.is_filling = False
        if self._unindexed is None:
            return
        if not self._backing.has_spare_room():
            rows[self._prefix + FIRST_UNINDEXED] = self._unindexed
            return
        # Puts never need the blocks that this scan reads.
        # In the cache, these blocks would fragment the heap, which slows down `malloc`.
        with self._backing.draining_cache():
            self._unindexed = self._add_copies(self._unindexed)
        self.is_filling = self._unindexed is not None
        rows[self._prefix + FIRST_UNINDEXED] = self._unindexed

    def _add_copies(self, first: bytes) -> bytes | None:
        """Add some stored copies to the index, starting at `first`. Returns the next key, or None if none remains."""
        size = 0
        for count, (key, row) in enumerate(self._backing.items(self._prefix + first, successor(self._copies), False)):
            if count == FILLED_ROWS or size >= FILLED_BYTES:
                return key[len(self._prefix) :]
            size += len(row)
            if len(row) < self._backing.min_referred_bytes and self.summary(key) is None:
                self._index.replace(key[self._name :], self._summarize(row))
        return None

    def _take_refreshed(self) -> Batch:
        """The refreshed copies to write, except for keys that have changed or left the index since the scan."""
        refreshed, self.refreshed, self._refreshed_bytes = self.refreshed, {}, 0
        if refreshed and not self._backing.has_spare_room():
            return {}
        return {key: row for key, row in refreshed.items() if self.summary(key) == self._summarize(row)}

    def current(self, key: bytes, stored: bytes, summary: bytes, view: View) -> bytes:
        """The stored copy if it matches this summary, or else the original row from the view."""
        original = self._original_key(summary)
        if original == self._original_key(stored):
            return stored
        row = view.original(self._prefix + original)
        if not self.has_enough_to_refresh():
            self.refreshed[key] = row
            self._refreshed_bytes += len(row)
        return row

    def has_enough_to_refresh(self) -> bool:
        """True if scans collect no more outdated copies until the next commit."""
        return self._refreshed_bytes >= MAX_REFRESHED_BYTES

    def _require_consistent(self) -> None:
        if self._has_partial_commit:
            raise StorageError("an error has interrupted a commit, so the table can't be used any more")


class _IndexedView:
    """A view of the store, and of the index at the same moment."""

    def __init__(self, rows: IndexedRows, stored: View, kept: _Kept, uncommitted: dict[bytes, bytes]) -> None:
        self._rows: Final = rows
        self._stored: Final = stored
        self._kept: Final = kept
        # Includes the original rows that `stored` lacks. A commit starts a new dict, so this one keeps its rows.
        self._uncommitted: Final = uncommitted

    def original(self, key: bytes) -> bytes:
        return self._uncommitted.get(key) or self._stored.original(key)

    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        rows, kept = self._rows, self._kept
        for key, row in self._stored.items(start, stop, reverse):
            summary = kept[key] if key in kept else rows.summary(key)
            yield key, row if summary is None else rows.current(key, row, summary, self)


def _records(backing: Backing, log: bytes) -> Iterator[tuple[int, bytes]]:
    """The numbers and records of the log with this prefix."""
    for key, record in backing.items(log, successor(log), False):  # mypyc would turn an expression into a list.
        yield int.from_bytes(key[len(log) :]), record
