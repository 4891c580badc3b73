"""The tables of the state machines.

A table collects writes until `commit` applies them as one atomic batch. A commit is durable after the next `flush`. A
crash reverts all tables to the same commit, which is the last flushed one or a later one, because RocksDB also flushes
by itself. The write-ahead log replays the rest, so RocksDB's own log is off.

Blocks with a wrong checksum are never served: see `storage.table.damage`.

A table may have rows that are copies of other rows (`Copies`). For a large copy, only a reference is stored: the
store's mark, and the key of the original row. The mark is random, so no client can write a value that looks like a
reference. Small copies may be written later than their original rows: see `storage.deferred`, and for large
tables `storage.indexed`.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator
from itertools import islice
from typing import Final, Protocol

from ostraka.storage.deferred import FIRST_ORIGINAL, ROW_OVERHEAD_BYTES, ROWS_PER_COMMIT, DeferredRows, FindCopy
from ostraka.storage.indexed import INDEX_SETTINGS, IndexedRows, Summaries
from ostraka.storage.table.backing import Backing, Batch, Pair, Pinned, successor, without_prefix
from ostraka.storage.table.rocks import Compacted, Flushed

TABLE_DIRECTORY: Final = "table"
"""The store's directory in the data directory of a member."""

MARK_BYTES: Final = 16
"""Length in bytes of a store's mark, with which each reference begins."""

Copies = tuple[bytes, bytes]
"""Two prefixes of keys: that of the copies, and that of their original rows.

The copy and the original are put in the same commit, with the same `bytes` object as value. The original is never
changed or deleted before the copy.
"""
_NOT_CACHED: Final = b"\x00nothing is known here of this key"
UNLIMITED: Final = 1 << 62
"""A size above that of any row."""


class Store(Protocol):
    """All tables of a process. A prefix may not begin with another prefix, with a zero byte, or with 0xff."""

    def table(
        self,
        prefix: bytes,
        cache_size: int = 0,
        copies: Copies | None = None,
        find_copy: FindCopy | None = None,
        summaries: Summaries | None = None,
    ) -> Table:
        """The table of the keys that begin with `prefix`. Its keys are without the prefix.

        `cache_size` is in bytes. With a cache, all writes to the prefix must go through this table.

        With `find_copy`, the table may defer copies. Then the keys of the original rows must ascend, and each change of
        a copy must have an original row. The original row of a deletion must be kept as long as any earlier original
        row of the same copy is kept.
        With `summaries`, the table creates an index after many cache misses. It then stops deferring copies.
        If a table is opened again without these arguments, it may show outdated copies, and must not be written.
        """

    def use_newest_format(self) -> None:
        """From now on, use references for large copies, separate column families, deferred copies and indexes.

        Afterwards, the first release of Ostraka can't open the store. A call during a flush changes nothing, so repeat
        it later. Raises StorageError if disk space or file descriptors are missing. RocksDB may then have done half of
        the change. A later call or the next start completes it.
        """

    def flush(self, done: Flushed) -> None:
        """Make all earlier commits durable."""

    def pin(self, prefix: bytes) -> Pinned:
        """A snapshot of the committed rows with this prefix. Its copies may be outdated: see `Table.pin`."""

    def drop(self, prefix: bytes) -> None:
        """Delete all committed rows with this prefix, as one commit."""

    def live_size(self, prefix: bytes) -> int:
        """Approximate size in bytes of the files with the prefix's rows."""

    def uncompressed_size(self, live_size: int) -> int:
        """Approximate size in bytes of the rows that take this `live_size` in the files, without compression."""

    def unflushed_size(self) -> int:
        """Approximate size in bytes of the commits that are in no file yet."""

    def stalled(self) -> bool:
        """True if so much data waits to be flushed, or on a very small disk to be compacted, that writes should wait.

        Writes that come nevertheless are done at once. RocksDB itself would block the writing thread, and with it the
        whole process, because rocksdict holds the interpreter lock.
        """

    def compact(self, done: Compacted) -> None:
        """Rewrite the files without overwritten and deleted rows. Reads and writes continue meanwhile.

        Raises Overloaded if the disk has no room for it.
        """

    def close(self) -> None:
        """Close the store. Unflushed commits may be lost."""


class Table:
    """An ordered map from bytes to bytes, under one prefix of a store. Raises Corruption, StorageError."""

    def __init__(
        self,
        backing: Backing,
        prefix: bytes,
        cache_size: int,
        copies: Copies | None = None,
        find_copy: FindCopy | None = None,
        summaries: Summaries | None = None,
    ) -> None:
        """Only a store calls this. Use `Store.table` to get a table."""
        self._prefix: Final = prefix
        self._cache_size: Final = cache_size
        self._hot: Batch = {}  # Recently read rows, with the pending writes applied.
        self._hot_size = 0  # Size of `_hot` in bytes. At half the cache size, its rows move to `_warm`.
        self._warm: Batch = {}  # Less recently read rows. They are dropped when `_hot` is full again.
        self._backing: Final = backing
        self._read = backing.read  # An index replaces this function and the next.
        self._items = backing.items
        self._keys: Final = backing.keys
        self._write: Final = backing.write
        self._pending: Batch = {}
        self._sorted: list[bytes] = []  # The keys of `_pending` as of the last scan.
        self._reference: Final = backing.reference
        self._copies: Final = copies
        self._large_bytes: Final = UNLIMITED if copies is None else backing.min_referred_bytes
        self._large: list[bytes] = []  # The keys of large pending rows, which may be copies or originals.
        self._appended: Batch = {}  # The rows that were appended since the last scan or commit.
        self._deferred: Final = DeferredRows()  # These rows are neither pending nor cached.
        self._allows_deferral: Final = None if find_copy is None else backing.allows_deferral
        self._stored_first: bytes | None = None  # The stored value of the row `FIRST_ORIGINAL`.
        self._summaries: Final = summaries
        self._index: IndexedRows | None = None
        self._misses = 0  # Number of small copies that were looked up in the store for a change.
        if summaries is not None and (settings := self.peek(INDEX_SETTINGS)) is not None:
            self._use_index(settings)
        if find_copy is not None:
            self._restore_deferred(find_copy)

    def get(self, key: bytes) -> bytes | None:
        key = self._prefix + key
        if (value := self._deferred.rows.get(key)) is not None:
            return value
        value = self._hot.get(key, _NOT_CACHED)
        if value is _NOT_CACHED:
            value = self._pending.get(key, _NOT_CACHED)
            if value is _NOT_CACHED:
                value = self._warm.get(key, _NOT_CACHED)
                if value is _NOT_CACHED and (value := self._appended.get(key)) is None:
                    value = self._read(key)
            if self._cache_size:
                self._remember(key, value, _NOT_CACHED)
        return value

    def summary(self, key: bytes) -> bytes | None:
        """The summary of this copy if the index has it, or else the same as `get`. Call it before changing a copy."""
        full = self._prefix + key
        if self._index is not None:
            return (None if full in self._pending else self._index.summary(full)) or self.get(key)
        if (value := self._deferred.rows.get(full)) is not None:
            return value
        is_cached = full in self._hot or full in self._warm
        value = self.get(key)
        if not is_cached and value is not None and len(value) < self._large_bytes:
            self._misses += 1
        return value

    def peek(self, key: bytes) -> bytes | None:
        """The same as `get`, but the row is not cached. For rows that are hardly ever read again."""
        key = self._prefix + key
        if key in self._pending:
            return self._pending[key]
        value = self._deferred.rows.get(key, self._appended.get(key))
        return self._read(key) if value is None else value

    def put(self, key: bytes, value: bytes) -> None:
        key = self._prefix + key
        if len(value) >= self._large_bytes:
            self._large.append(key)
        self._write_later(key, value)

    def delete(self, key: bytes) -> None:
        self._write_later(self._prefix + key, None)

    def append(self, key: bytes, value: bytes) -> None:
        """Put a row whose key never existed and was never read. Faster than `put`, above all with ascending keys."""
        key = self._prefix + key
        if len(value) >= self._large_bytes:
            self._large.append(key)
        self._appended[key] = value

    def append_with_copy(self, key: bytes, copy: bytes, value: bytes, summary: bytes | None = None) -> None:
        """Append an original row, and put its copy. The copy is deferred if it replaces a small, cached row.

        `summary`: the value's summary. It speeds up replacing an indexed copy, if the last lookup found that copy.
        """
        key, copy = self._prefix + key, self._prefix + copy
        self._appended[key] = value
        if len(value) >= self._large_bytes:
            self._large += (key, copy)
        elif self._index is None:
            if self._defer(copy, value, key):
                return
        elif summary is not None and copy not in self._pending and self._index.overwrite(copy, summary, key, value):
            self._forget(copy)
            return
        self._write_later(copy, value)

    def _defer(self, key: bytes, value: bytes, original: bytes) -> bool:
        """Defer this copy if possible. Returns False if it must be written with the next commit."""
        deferred = self._deferred
        if deferred.replace(key, value):
            return True
        before = self._hot.get(key)
        if before is None or key in self._pending:  # The store may lack this key, but `count` reads only the store.
            return False
        if len(before) >= self._large_bytes:  # The store has a reference, whose original row may be deleted soon.
            return False
        if self._allows_deferral is None or deferred.is_writing() or not self._allows_deferral():
            return False
        self._forget(key)
        deferred.add(key, value, original[len(self._prefix) :])
        return True

    def _restore_deferred(self, find_copy: FindCopy) -> None:
        """Find the copies that may have been deferred at the last commit."""
        assert self._copies is not None, "only a table with copies defers them"
        first = self._stored_first = self.peek(FIRST_ORIGINAL)
        if first is None:
            return
        newest: Batch = {}
        for _, row in self.scan(first, successor(self._copies[1])):
            key, has_replaced = find_copy(row)
            newest[key] = row if has_replaced and len(row) < self._large_bytes else None
        for key, copy in newest.items():
            if copy is not None:
                self._deferred.add(self._prefix + key, copy, first)
        self._deferred.begin_writing()

    def _write_later(self, key: bytes, value: bytes | None) -> None:
        self._pending[key] = value
        self._deferred.discard(key)
        before = self._hot.get(key, _NOT_CACHED)
        if before is not _NOT_CACHED:
            self._remember(key, value, before)
        elif key in self._warm:
            del self._warm[key]

    def _remember(self, key: bytes, value: bytes | None, before: bytes | None) -> None:
        """Cache a row. `before`: its cached value in `_hot`, or `_NOT_CACHED`."""
        if before is _NOT_CACHED:
            self._hot_size += len(key) + ROW_OVERHEAD_BYTES
        elif before is not None:
            self._hot_size -= len(before)
        self._hot_size += 0 if value is None else len(value)
        self._hot[key] = value
        if 2 * self._hot_size > self._cache_size:
            self._warm, self._hot, self._hot_size = self._hot, {}, 0

    def _forget(self, key: bytes) -> None:
        """Remove a row from the cache."""
        if key in self._hot:
            self._hot_size -= len(key) + len(self._hot.pop(key) or b"") + ROW_OVERHEAD_BYTES
        if key in self._warm:
            del self._warm[key]

    def scan(self, start: bytes, stop: bytes | None, reverse: bool = False) -> Iterator[Pair]:
        """The rows with start ≤ key < stop, in byte order. `stop` None: up to the end.

        The rows are those at the time of the call, regardless of later writes.
        """
        first = self._prefix + start
        last = successor(self._prefix) if stop is None else self._prefix + stop
        rows = self._items(first, last, reverse)
        if self._deferred.rows and self._may_have_copies(start, stop):
            rows = _with_newer(rows, self._deferred.snapshot())
        pending = self._pending_between(first, last)
        if pending:
            if reverse:
                pending.reverse()
            rows = _merge(rows, pending, reverse)
        return without_prefix(len(self._prefix), rows)

    def _may_have_copies(self, start: bytes, stop: bytes | None) -> bool:
        """True if this range may contain keys of copies."""
        copies = self._copies
        return copies is not None and start < successor(copies[0]) and (stop is None or copies[0] < stop)

    def pending_rows(self) -> int:
        """Number of rows that the next `commit` writes."""
        return len(self._pending) + len(self._appended)

    def pending_large_rows(self) -> int:
        """Number of large rows among them."""
        return len(self._large)

    def count(self, start: bytes, stop: bytes, most: int) -> tuple[int, bytes]:
        """Count the rows with start ≤ key < end, and return their number and this end. Much faster than `scan`.

        The end is `stop`, or an earlier key if the store has more than `most` rows before `stop`.
        """
        first, last = self._prefix + start, self._prefix + stop
        count = replaced = 0
        for key in self._keys(first, last, most + 1):  # They are not kept, since they may be very long.
            if count == most:
                last = key
                break
            count += 1
            replaced += key in self._pending or key in self._appended
        written = sum([value is not None for _, value in self._pending_between(first, last)])
        return count - replaced + written, last[len(self._prefix) :]

    def commit(self) -> None:
        """Apply the pending writes atomically. If the writing of deferred copies has begun, write some of them."""
        deferred = self._deferred
        for key, row in deferred.take():
            self._pending[key] = row
            self._remember(key, row, _NOT_CACHED)
        if self._summaries and self._index is None and self._misses >= self._backing.misses_before_index:
            self._begin_index()
        first = deferred.first_original if deferred.rows else None
        if first != self._stored_first:
            self._pending[self._prefix + FIRST_ORIGINAL] = self._stored_first = first
        if self._pending or self._appended or self.is_refreshing() or self.is_filling_index():
            large = self._replace_copies() if self._large else []
            if self._index is None:
                self._write(self._pending, self._appended)
            else:
                was_complete = self._index.is_complete()
                self._index.write(self._pending, self._appended, set(large))
                if not was_complete and self._index.is_complete():  # Puts no longer need their cached rows.
                    self._hot, self._warm, self._hot_size = {}, {}, 0
            self._pending, self._sorted, self._appended = {}, [], {}

    def commit_all(self) -> None:
        """Apply the pending writes atomically, and write all deferred copies."""
        self.begin_writing_deferred()
        self.commit()
        while self.is_writing_deferred():
            self.commit()

    def begin_writing_deferred(self) -> None:
        """Let the next commits write the copies that are deferred now."""
        self._deferred.begin_writing()

    def is_writing_deferred(self) -> bool:
        """True if deferred copies wait for the next commits."""
        return self._deferred.is_writing()

    def pin(self) -> Pinned:
        """Commit all rows, and take a snapshot of them."""
        self.commit_all()
        return Pinned(self._backing.view() if self._index is None else self._index.view(), self._prefix)

    def is_refreshing(self) -> bool:
        """True if scans have found outdated copies, which the next commit refreshes."""
        return self._index is not None and bool(self._index.refreshed)

    def is_filling_index(self) -> bool:
        """True if the next commits add stored copies to a new index."""
        return self._index is not None and self._index.is_filling

    def refresh_copies(self) -> Iterator[None]:
        """Find all outdated copies, in steps. Commit after each step, so that their old values are overwritten.

        Ends early if the disk is almost full.
        """
        if self._index is None or self._copies is None:
            return
        start, stop = self._copies[0], successor(self._copies[0])
        while start < stop and self._backing.has_spare_room():
            rows, start = self.scan(start, stop), stop
            for count, (key, _) in enumerate(rows, 1):
                if count == ROWS_PER_COMMIT or self._index.has_enough_to_refresh():
                    start = key + b"\0"
                    break
            yield

    def _begin_index(self) -> None:
        """Create an index in this commit, or first write the deferred copies: a table can't have both at once."""
        settings = self._backing.new_index_settings()
        if settings is None:
            return
        self._deferred.begin_writing()
        if not self._deferred.rows:
            self.put(INDEX_SETTINGS, settings)
            self._use_index(settings)

    def _use_index(self, settings: bytes) -> None:
        assert self._copies is not None and self._summaries is not None, "only a table with summaries has an index"
        self._index = index = IndexedRows(self._backing, self._prefix, self._copies[0], self._summaries, settings)
        self._read, self._items = index.read, index.items

    def _replace_copies(self) -> list[bytes]:
        """Replace large pending copies with references to their original rows. Returns the keys of the large rows."""
        assert self._copies is not None, "only a table with copies notes large rows"
        large, self._large = self._large, []
        copy, original = (self._prefix + start for start in self._copies)
        pending, appended = self._pending, self._appended
        originals: dict[int, bytes] = {}
        for key in large:
            row = pending[key] if key in pending else appended[key]
            if key.startswith(original) and row is not None:
                originals[id(row)] = key
        for key in large:
            if key.startswith(copy) and (found := originals.get(id(pending[key]))) is not None:
                pending[key] = self._reference(found) or pending[key]
        return large

    def _pending_between(self, first: bytes, last: bytes) -> list[tuple[bytes, bytes | None]]:
        pending, order = self._pending, self._sorted
        for key, value in self._appended.items():
            pending.setdefault(key, value)
        self._appended = {}
        if len(order) < len(pending):
            added = list(islice(pending, len(order), None))  # A dict keeps the order of insertion.
            if len(added) * 32 < len(order):
                for key in added:
                    insort(order, key)
            else:
                order += added
                order.sort()
        return [(key, pending[key]) for key in order[bisect_left(order, first) : bisect_left(order, last)]]


def _with_newer(rows: Iterator[Pair], newer: dict[bytes, bytes]) -> Iterator[Pair]:
    """These rows, with the newer value of each key that has one."""
    for key, value in rows:
        yield key, newer.get(key, value)


def _merge(rows: Iterator[Pair], pending: list[tuple[bytes, bytes | None]], reverse: bool) -> Iterator[Pair]:
    """Merge the stored and the pending rows in order. Pending values replace stored ones."""
    at, size = 0, len(pending)
    for row in rows:
        key = row[0]
        while at < size and (pending[at][0] > key if reverse else pending[at][0] < key):
            name, value = pending[at]
            if value is not None:
                yield name, value
            at += 1
        if at < size and pending[at][0] == key:
            continue  # The pending value follows with the next row, or at the end.
        yield row
    for name, value in pending[at:]:
        if value is not None:
            yield name, value
