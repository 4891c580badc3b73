"""The store on RocksDB: see `storage.table.table`."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from heapq import merge
from itertools import islice
from pathlib import Path
from time import perf_counter
from typing import Any, Final

from ostraka.errors import OstrakaError, StorageError
from ostraka.storage.disk import Observe, Post, make_directories
from ostraka.storage.index.key_index import encode_settings
from ostraka.storage.pools import LastingPool
from ostraka.storage.rocks.deleted_rows import DeletedRows, next_key
from ostraka.storage.rocks.empty_ranges import EmptyRanges
from ostraka.storage.rocks.families import Families
from ostraka.storage.rocks.files import Compactor, new_cache, require_known_format, tuned
from ostraka.storage.rocks.library import rocksdict
from ostraka.storage.rocks.prefetch import RocksPrefetcher
from ostraka.storage.table.backing import MARK_BYTES, Batch, Pair, Pinned, View, successor
from ostraka.storage.table.damage import opening_error, require_undamaged, storage_error
from ostraka.storage.table.table import MEMTABLE_BYTES, Compacted, Flushed, HeldSpace, Table
from ostraka.system.native_exit import has_exit_begun, keep_forever, watch_exit

FORMAT = 2
"""The format of a new store: one column family, and each row in full."""
HISTORY_FORMAT: Final = 4
"""Adds references, and a column family for the history. A store has it while the change to the newest is incomplete."""
INDEX_FORMAT: Final = 7
"""Adds indexes, and a column family for their logs."""
NEWEST_FORMAT: Final = 8
"""Adds stubs. See `RocksStore.use_newest_format`."""

_FORMAT_KEY: Final = b"\x00format"
_MARK_KEY: Final = b"\x00mark"
_MIB: Final = 1 << 20

LARGE_ROW_BYTES = 4_000
"""See `Backing.large_row_bytes`. Such a row fills a block of a file, so a scan reads no more blocks with stubs."""

MIN_REFERRED_BYTES: Final = 16 << 10
"""See `Backing.min_referred_bytes`. Earlier releases rely on this size."""

MISSES_BEFORE_INDEX = 1 << 16
"""See `Backing.misses_before_index`. A table's cache holds about this many small rows."""

INDEX_PAGES = 2048
"""Number of pages of a new index. With ten million keys, doubling a page takes a few milliseconds."""


class RocksReader:
    """The methods of a `Backing` that read from RocksDB."""

    def __init__(self, path: Path, families: Families) -> None:
        self._path: Final = path
        self._families: Final = families
        self._deleted: Final = DeletedRows()
        self._empty: Final = EmptyRanges()
        self.min_referred_bytes: Final = MIN_REFERRED_BYTES
        self.large_row_bytes: Final = LARGE_ROW_BYTES
        self.misses_before_index: Final = MISSES_BEFORE_INDEX
        self._mark = os.urandom(MARK_BYTES)  # The first bytes of each reference.
        stored = self.read(_MARK_KEY)
        self._has_references = stored is not None
        self._mark = stored or self._mark

    def read(self, key: bytes) -> bytes | None:
        family = self._families.family_of(key)
        try:
            value: bytes | None = self._read_common(key) if family is self._families.common else family.get(key)
        except Exception as error:
            raise self._failure(error) from error
        if value is None or not value.startswith(self._mark):
            return value
        original = value[MARK_BYTES:]
        value = self.read(original)
        if value is None:
            raise self._failure(_missing(original))
        return value

    def _read_common(self, key: bytes) -> bytes | None:
        """A row of the common family. Raises RocksDB's errors."""
        section = self._empty.section_of(key)
        if section.lacks(key):
            return None
        value: bytes | None = self._families.common.get(key)
        if value is None and section.note_miss(key):
            section.note_empty(key, next_key(self._families.common, key, section.limit) or key)
        return value

    def _cursor(self, family: Any, end: bytes | None) -> _Cursor:
        return _Cursor(family, self._deleted, end, self._empty if family is self._families.common else None)

    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        families = self._families.between(start, stop)
        # With a lower bound, rocksdict finds no rows. So only forward scans have an end.
        end = None if reverse else stop
        scans = [self._cursor(family, end).scan(start, stop, reverse) for family in families]
        stored = scans[0] if len(scans) == 1 else merge(*scans, reverse=reverse)
        return self.rows(stored, _View(self._families, self._deleted) if self._has_references else None)

    def view(self) -> View:
        return _ReaderView(self, _View(self._families, self._deleted), self._empty.version)

    def keys(self, start: bytes, stop: bytes, most: int) -> Iterator[bytes]:
        families = self._families.between(start, stop)
        try:
            yield from islice(merge(*[self._cursor(family, stop).keys(start) for family in families]), most)
        except Exception as error:
            raise self._failure(error) from error

    def rows(self, stored: Iterable[Pair], view: _View | None) -> Iterator[Pair]:
        """These rows, with the view's original rows instead of references. None: the store has no references."""
        mark = self._mark
        try:
            for pair in stored:
                if view is not None and pair[1].startswith(mark):
                    yield pair[0], view.row(pair[1][MARK_BYTES:])
                else:
                    yield pair
        except Exception as error:
            raise self._failure(error) from error

    def original(self, view: _View, version: int, key: bytes) -> bytes:
        """The original row with this key in a view, which shows this version of the store."""
        try:
            # A lookup reads one file, and a view's iterator a block of each level, and of each newly flushed file.
            row: bytes | None = self._families.family_of(key).get(key) if version == self._empty.version else None
            return row or view.row(key)
        except Exception as error:
            raise self._failure(error) from error

    def _failure(self, error: Exception) -> Exception:
        return storage_error(self._path, error)


class RocksStore(RocksReader):
    """The store on RocksDB."""

    fallback: Final = ""

    def __init__(
        self,
        path: Path,
        post: Post,
        observe: Observe | None = None,
        cache_size: int = 64 << 20,
        memtable: int = MEMTABLE_BYTES,
        max_open_files: int = 512,
        threads: int = 2,
    ) -> None:
        """Open the database in `path`, or create it. Raises Corruption, NewerFormat, StorageError."""
        self._post: Final = post
        self._observe: Final = observe
        self._memtable: Final = memtable
        self._most_unflushed: Final = 4 * memtable
        self._written = self._flushed = 0  # Bytes of all commits, and of those before the last flush.
        self._is_closing = False
        self._has_space = False  # True after `stalled` has returned False, until the next write.
        options: Any = rocksdict.WriteOptions()  # rocksdict's stub declares the property as a method.
        options.disable_wal = True
        self._options: Final = options
        make_directories(path)
        require_undamaged(path)
        exists = (path / "CURRENT").exists()
        if exists:
            require_known_format(
                path, _FORMAT_KEY, (FORMAT, HISTORY_FORMAT, INDEX_FORMAT, NEWEST_FORMAT), max_open_files
            )
        self._cache: Final = new_cache(cache_size)
        self._cache_size: Final = cache_size
        common, history, index_log = tuned(self._cache, memtable, max_open_files)
        if memtable >= MEMTABLE_BYTES:  # A small volume has no space for several compactions at once.
            common.set_max_background_jobs(threads)
        # Compactions begin after the first flush, so that clients are served sooner after a start. But on a small
        # volume, which has smaller memtables, they begin at once, because they free space.
        self._delays_compactions = is_delayed = exists and memtable >= MEMTABLE_BYTES
        if is_delayed:
            common.set_disable_auto_compactions(True)
            history.set_disable_auto_compactions(True)  # Until `HistoryFiles` decides.
        try:
            families = Families(path, common, history, index_log)
        except Exception as error:
            raise opening_error(path, error) from error
        watch_exit()
        self.prefetcher: Final = RocksPrefetcher(families, post)
        super().__init__(path, families)
        self._format = int(self.read(_FORMAT_KEY) or 0)
        # The previous process may have created a family, and ended before it could flush the new format.
        if families.index_log is not None and self._format < INDEX_FORMAT:
            self._write_format(INDEX_FORMAT)
        elif families.history is not None and self._format < HISTORY_FORMAT:
            self._write_format(HISTORY_FORMAT)
        elif not self._format:
            self._write_format(FORMAT)
            self._flush_db()
        self._flusher: Final = LastingPool(1, "ostraka-flush")
        self._rewriting: Final = Compactor(families, path, post, observe, memtable)
        self._rewriting.history.is_automatic = not is_delayed
        self._deleted.remove = self._rewriting.remove_deleted

    def read(self, key: bytes) -> bytes | None:
        if self.prefetcher.is_probing:
            self.prefetcher.require_in_memory(key)
        return RocksReader.read(self, key)

    def table(self, prefix: bytes, cache_size: int = 0) -> Table:
        return Table(self, prefix, cache_size)

    def use_newest_format(self, with_stubs: bool = True) -> None:
        number = NEWEST_FORMAT if with_stubs else INDEX_FORMAT
        if self._format >= number:
            return
        try:
            if self._families.history is None:
                if not self._families.begin_history():
                    return
                self._write_format(HISTORY_FORMAT)  # The next step may fail, and the history has its family already.
            if self._families.index_log is None:
                self._families.begin_index_log()
        except Exception as error:
            raise self._failure(error) from error
        self._write_format(number)
        self._flusher.submit(self._flush_db)  # The first release needs this row to explain its error.

    def allows_stubs(self) -> bool:
        return self._format == NEWEST_FORMAT

    def new_index_settings(self) -> bytes | None:
        return encode_settings(os.urandom(16), INDEX_PAGES) if self._format >= INDEX_FORMAT else None

    def has_spare_space(self) -> bool:
        return self._rewriting.has_spare_space()

    @contextmanager
    def draining_cache(self) -> Iterator[None]:
        self._cache.set_capacity(0)  # RocksDB then evicts a few blocks for each block that it reads.
        try:
            yield
        finally:
            self._cache.set_capacity(self._cache_size)

    def reference(self, key: bytes) -> bytes | None:
        if self._families.history is None:
            return None
        if not self._has_references:
            self._has_references = True
            self.write({_MARK_KEY: self._mark})
        return self._mark + key

    def flush(self, done: Flushed) -> None:
        self._rewriting.writeback.expect_files()
        self._flusher.submit(self._flush, done)

    def pin(self, prefix: bytes) -> Pinned:
        return Pinned(self.view(), prefix)

    def drop(self, prefix: bytes) -> None:
        writes, stop = rocksdict.WriteBatch(raw_mode=True), successor(prefix)
        self._empty.note_write([])
        try:
            for family in self._families.all():
                # RocksDB rewrites files for each deleted range, so ranges without rows are not deleted. A deleted range
                # begins with the key of a row, because `Families.files` needs this.
                if first := next(_Cursor(family, self._deleted).scan(prefix, stop), None):
                    writes.delete_range(first[0], stop, self._families.handle_of(first[0]))
            self._families.common.write(writes, self._options)
            self._rewriting.live_data.range_deleted()
        except Exception as error:
            raise self._failure(error) from error

    def live_size(self, prefix: bytes) -> int:
        return self._rewriting.live_data.size(prefix, successor(prefix))

    def uncompressed_size(self, live_size: Callable[[], int]) -> int:
        return self._rewriting.live_data.uncompressed(live_size)

    def unflushed_size(self) -> int:
        # The memtables have a minimum size, and RocksDB may flush them automatically.
        return min(self._written - self._flushed, self._rewriting.unflushed())

    def replay_size(self) -> int:
        return self.unflushed_size()

    def stalled(self) -> bool:
        if not self._has_space:
            self._has_space = self._rewriting.unflushed() <= self._most_unflushed and not self._rewriting.is_behind()
        return not self._has_space

    def backlog(self) -> int:
        return self._rewriting.unwritten_backlog()

    def held_space(self) -> HeldSpace:
        return HeldSpace()

    def free_held_space(self, is_full: bool) -> None:
        pass

    def compact(self, done: Compacted) -> None:
        written = self._written

        def compacted(failure: OstrakaError | None) -> None:
            if failure is None:  # A compaction also flushes.
                self._flushed = max(self._flushed, written)
            done(failure)

        self._rewriting.begin(compacted)

    def close(self) -> None:
        self._deleted.remove = None
        self.prefetcher.close()
        if has_exit_begun():  # As after a crash, the log has all writes, and the system releases the files.
            keep_forever(self)
            return
        self._flusher.shutdown()
        self._is_closing = True
        try:
            self._flush_db()
            with suppress(Exception):  # All rows are durable, and the next run tries again.
                self._rewriting.finish_short_run(self._begin_compactions)
        finally:
            self._rewriting.close()
            self._families.close()

    def write(self, batch: Batch) -> None:
        writes, families = rocksdict.WriteBatch(raw_mode=True), self._families
        put, delete = writes.put, writes.delete
        keys = sorted(batch)  # RocksDB inserts a key faster directly after its neighbour.
        self._empty.note_write(keys)
        for key in keys:
            if (value := batch[key]) is None:
                delete(key, families.handle_of(key))
            else:
                put(key, value, families.handle_of(key))
        self._has_space = False
        self._written += writes.size_in_bytes()
        if self._written - self._flushed > self._memtable // 2:  # RocksDB may soon flush automatically.
            self._rewriting.writeback.expect_files()
        try:
            self._families.common.write(writes, self._options)
        except Exception as error:
            raise self._failure(error) from error

    def _write_format(self, number: int) -> None:
        self.write({_FORMAT_KEY: b"%d" % number})
        self._format = number

    def _flush(self, done: Flushed) -> None:
        failure: StorageError | None = None
        mebibytes = 1.0
        start = perf_counter()
        try:
            mebibytes = max(1, self._rewriting.unflushed() / _MIB)
            self._flush_db()
            self._rewriting.flushed()
        except StorageError as error:
            failure = error
        try:
            self._post(partial(self._finish, done, failure, (perf_counter() - start) / mebibytes))
        except RuntimeError:
            return  # The event loop is closed, so no caller waits for the result.

    def _finish(self, done: Flushed, failure: StorageError | None, seconds_per_mib: float) -> None:
        if self._observe is not None:
            self._observe("table.flush", seconds_per_mib)
        done(failure)

    def _flush_db(self) -> None:
        if has_exit_begun():  # RocksDB's threads have ended, so the flush would never begin.
            raise StorageError("the program is exiting")
        try:
            written = self._written
            self._families.flush()
            self._flushed = max(self._flushed, written)
            if not self._is_closing:
                self._begin_compactions()
        except Exception as error:
            raise self._failure(error) from error

    def _begin_compactions(self) -> None:
        """End the delay of the common family's compactions. Raises RocksDB's errors."""
        if self._delays_compactions:
            self._families.common.set_options({"disable_auto_compactions": "false"})
            self._delays_compactions = False


class _Cursor:
    """An iterator of RocksDB. It shows the rows as of its creation, and several scans can take turns with it."""

    def __init__(
        self, family: Any, deleted: DeletedRows, end: bytes | None = None, empty: EmptyRanges | None = None
    ) -> None:
        """`end`: the key at which all scans end. Without it, a scan also skips all deleted rows that follow its end."""
        self._family: Final = family
        self._deleted: Final = deleted
        self._empty: Final = empty
        self._version: Final = 0 if empty is None else empty.version
        self._end: Final = end  # RocksDB points into these bytes, and rocksdict does not keep them alive.
        options = rocksdict.ReadOptions()
        # Otherwise the event loop deletes the files that a compaction has replaced during the scan: 0.2 s for 300 MB.
        options.set_background_purge_on_iterator_cleanup(True)
        if end is not None:
            options.set_iterate_upper_bound(end)
        self._iterator: Final = family.iter(options)
        self._scans = 0
        self._placed_by = 0  # The last scan that moved the iterator.

    def scan(self, start: bytes, stop: bytes, reverse: bool = False) -> Iterator[Pair]:
        """The rows between these keys. Raises RocksDB's errors."""
        self._scans += 1
        return self._rows(self._scans, start, stop, reverse)

    def keys(self, start: bytes) -> Iterator[bytes]:
        """The keys from this one to the end, as the cursor's only scan. Raises RocksDB's errors."""
        key_of, move = self._iterator.key, self._iterator.next
        is_timed = self._deleted.times_next_scan()
        self._seek(start)
        while (key := key_of()) is not None:
            yield key
            self._step(move, key, False, is_timed)
        self._iterator.status()

    def row(self, key: bytes) -> bytes | None:
        """The row with this key. Raises RocksDB's errors."""
        self._placed_by = 0
        self._iterator.seek(key)
        if self._iterator.valid() and self._iterator.key() == key:
            row: bytes = self._iterator.value()
            return row
        self._iterator.status()
        return None

    def _rows(self, scan: int, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        iterator = self._iterator
        key_of, value_of, move = iterator.key, iterator.value, iterator.prev if reverse else iterator.next
        is_timed = self._deleted.times_next_scan()
        self._placed_by = scan
        if reverse:
            began = perf_counter()
            iterator.seek_for_prev(stop)
            if key_of() == stop:
                iterator.prev()
            self._stepped(stop, True, began)
        else:
            self._seek(start)
        has_end = self._end is not None
        while (key := key_of()) is not None and (has_end or (start <= key if reverse else key < stop)):
            yield key, value_of()
            if self._placed_by != scan:
                self._placed_by = scan
                iterator.seek(key)
            self._step(move, key, reverse, is_timed)
        iterator.status()  # Raises an error if the iterator stopped because a block is damaged or can't be read.

    def _seek(self, start: bytes) -> None:
        """Move to the first row from this key on. If that is slow, later scans won't repeat it."""
        empty = self._empty
        section = empty.section_of(start) if empty is not None and empty.version == self._version else None
        began = perf_counter()
        self._iterator.seek(section.end if section is not None and section.lacks(start) else start)
        if self._stepped(start, False, began) and section is not None:
            self._iterator.status()  # A damaged block must not count as empty.
            section.note_empty(start, self._iterator.key() or self._end or start)

    def _step(self, move: Callable[[], object], origin: bytes, reverse: bool, is_timed: bool) -> None:
        """Move a scan from this key to its next row."""
        began = perf_counter() if is_timed else 0.0
        move()
        if is_timed:
            self._stepped(origin, reverse, began)

    def _stepped(self, origin: bytes, reverse: bool, began: float) -> bool:
        """Report the step from this key to the current position if it was slow, and return True then."""
        seconds: float = perf_counter() - began
        if seconds < self._deleted.slow_step:
            return False
        reached: bytes | None = self._iterator.key() if self._iterator.valid() else None
        if reverse:
            self._deleted.note(self._family, reached or b"", origin, seconds)
        else:
            self._deleted.note(self._family, origin, reached or self._end, seconds)
        return True


class _View:
    """The rows of all families at one moment. (rocksdict's snapshots change with later writes.)"""

    def __init__(self, families: Families, deleted: DeletedRows) -> None:
        self._families: Final = families
        self._cursors: Final = [_Cursor(family, deleted) for family in families.all()]

    def scan(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        """The rows between these keys. Raises RocksDB's errors."""
        if self._families.may_be_apart(start, stop):
            return merge(*[cursor.scan(start, stop, reverse) for cursor in self._cursors], reverse=reverse)
        return self._cursors[0].scan(start, stop, reverse)

    def row(self, key: bytes) -> bytes:
        """The row with this key, to which another row refers. Raises RocksDB's errors, also if it is missing."""
        for cursor in reversed(self._cursors):  # Most of these rows are in the history's own family.
            if (row := cursor.row(key)) is not None:
                return row
        raise _missing(key)


class _ReaderView:
    """A `backing.View`: it resolves references to their original rows, and raises Ostraka's errors."""

    def __init__(self, reader: RocksReader, view: _View, version: int) -> None:
        self._version: Final = version
        self._reader: Final = reader
        self._view: Final = view

    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        return self._reader.rows(self._view.scan(start, stop, reverse), self._view)

    def original(self, key: bytes) -> bytes:
        return self._reader.original(self._view, self._version, key)


def _missing(key: bytes) -> Exception:
    """The error for a reference to a missing row. Its text begins like RocksDB's errors for damaged data."""
    return Exception(f"Corruption: the row {key!r} is missing, though another one refers to it")
