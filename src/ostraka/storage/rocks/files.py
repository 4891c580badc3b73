"""RocksDB's options, its format check, and the compaction of its files."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from time import perf_counter, sleep
from typing import Any, Final

from ostraka.errors import NewerFormat, OstrakaError, Overloaded, unreleased_format
from ostraka.storage.disk import Observe, Post
from ostraka.storage.pools import LastingPool
from ostraka.storage.rocks.families import Families
from ostraka.storage.rocks.history_files import FILES_PER_COMPACTION, LAST_LEVEL, HistoryFiles, overlapping
from ostraka.storage.rocks.library import rocksdict
from ostraka.storage.rocks.live_data import LiveData
from ostraka.storage.rocks.readers import has_readers
from ostraka.storage.rocks.writeback import Writeback
from ostraka.storage.table.damage import opening_error, storage_error
from ostraka.storage.table.table import MEMTABLE_BYTES, Compacted
from ostraka.system.whole_files import directory_size
from ostraka.text import escaping_logger

MEMTABLE_BLOOM_RATIO: Final = 0.005
"""Size of a memtable's Bloom filter, as a fraction of the memtable's size. Rows of 300 bytes have 12 bits each."""

MEMTABLES_PER_COMPACTION: Final = 2
"""The size of the files that RocksDB merges at once, in memtables. They need as much free space."""

PARTS_PER_FREE_SPACE: Final = 16
"""A part of a rewrite ends with the file at which it exceeds the free space divided by this number."""

READER_CHECK_SECONDS: Final = 0.05
"""Interval of the checks while a rewrite waits for readers."""

COMPACTION_CHECK_SECONDS: Final = 0.002
"""The same while a short run waits for compactions."""

QUICK_MEMTABLE_BYTES: Final = 4 << 20
"""Size of memtables up to which a compaction takes a fraction of a second, so that writes can wait for it."""

MEMTABLES_OF_BACKLOG: Final = 8
"""The backlog of compactions above which writes wait, in memtables."""

MAX_DELETED_RUN: Final = 50_000
"""Number of deleted rows next to each other from which a file is compacted at once. A scan skips them in 7 ms."""

FLUSHES_PER_MERGE: Final = 64
"""Number of flushes after which small files of the history are merged. An idle member flushes every 30 s."""

SMALL_FILES_PER_MEMTABLE: Final = 16
"""A file of the history is small if it is smaller than a memtable's size divided by this number."""

MERGES_AFTER_SHORT_RUN: Final = ((1024, FILES_PER_COMPACTION), (SMALL_FILES_PER_MEMTABLE, 32))
"""The merges of the history's files after a short run: (files of the largest size per memtable, files that may stay).

The smallest files are merged among themselves first, so that a few new rows don't rewrite megabytes."""

MAX_SMALL_FLUSHED_FILES: Final = 24
"""Number of small files at level 0, in all families, above which a short run waits for RocksDB's compactions."""

CLOSING_TIMEOUT: Final = 10.0
"""Seconds for which it waits."""

MAX_MANIFEST_BYTES = 4 << 20
"""Size of RocksDB's MANIFEST after which it begins a new one. Each flush adds a few hundred bytes. Each start and each
backup reads the whole file, which takes 20 ms per MB."""

TABLE_FORMAT: Final = 6
"""RocksDB's format version of new files. Earlier versions of Ostraka can read it."""

NEVER: Final = 1 << 20
"""A limit that is never reached, for the number of memtables and the number of files at level 0."""

SPARE: Final = 64 << 20
"""Disk space in bytes that a compaction must leave free for the log and the next flush. On a volume below 2 GiB, a
32nd part of it is enough."""

MIN_SPARE: Final = 1 << 20
"""For a smaller database, its own size is enough, but at least these bytes."""

log = escaping_logger("ostraka.server")


class Compactor:
    """Compacts a database's files on its own thread, one compaction at a time."""

    def __init__(self, families: Families, path: Path, post: Post, observe: Observe | None, memtable: int) -> None:
        self._families: Final = families
        self._path: Final = path
        self._post: Final = post
        self._observe: Final = observe
        self._memtable: Final = memtable
        self._worker: Final = LastingPool(1, "ostraka-compact")
        self.writeback: Final = Writeback(path)
        self.history: Final = HistoryFiles(
            families, path, memtable, self._has_space_for_copy, self.writeback.expect_files
        )
        self.live_data: Final = LiveData(families, self.history, self._version, self._worker.submit)
        self._waiting: list[Compacted] = []  # Callbacks of the current compaction.
        self._next: list[Compacted] = []  # Callbacks of the next one, for rows deleted during the current one.
        self._closing = False
        self._flushes = 0
        self._upper_files = -1, 0  # The version of the set of files, and the size of those in the backlog.

    def unflushed(self) -> int:
        """Size of the unflushed data in memory, in bytes."""
        return self._sum("rocksdb.cur-size-all-mem-tables")

    def backlog(self) -> int:
        """Bytes that compactions may write at once: unflushed data, and overlapping files of the first two levels.

        Most data arrives at the first level in files that contain all ranges of keys. So a compaction there can need as
        much free space as all these files. Files of the history only overlap after deletions, or with several groups.
        Lower levels are merged a few files at a time.
        """
        version, size = self._upper_files
        measured = self._version()
        if measured != version:
            size = 0
            for family in self._families.all():
                second = min(self._value(family, "rocksdb.base-level"), LAST_LEVEL - 1)
                files = overlapping(self._families.files(family))
                size += sum([file["size"] for file in files if file["level"] <= second])
            self._upper_files = measured, size
        return self.unflushed() + size

    def unwritten_backlog(self) -> int:
        """The backlog without the files that are being written for it. These have taken their space already."""
        unfinished = 0
        if self._property("rocksdb.num-running-compactions") or self._property("rocksdb.num-running-flushes"):
            with suppress(OSError):
                unfinished = directory_size(self._path, ".sst") - self._sum("rocksdb.total-sst-files-size")
        return max(self.backlog() - max(unfinished, 0), 0)

    def is_behind(self) -> bool:
        """True if a running compaction must end before further writes, or they could fill a very small disk.

        After a failed compaction this is never true, because deletions must still be written.
        """
        return (
            self._memtable <= QUICK_MEMTABLE_BYTES
            and self._property("rocksdb.num-running-compactions") > 0
            and self._property("rocksdb.background-errors") == 0
            and self.backlog() > MEMTABLES_OF_BACKLOG * self._memtable
        )

    def has_spare_space(self) -> bool:
        """True if the disk is far from full, even after the next compactions."""
        return self._headroom() > 0

    def flushed(self) -> None:
        """Begin the history's compactions. After every `FLUSHES_PER_MERGE` flushes, also merge its small files."""
        self.history.flushed()
        self._flushes += 1
        if self._flushes % FLUSHES_PER_MERGE == 0 and self._families.history is not None:
            self._worker.submit(self._merge_small_files)

    def begin(self, done: Compacted) -> None:
        """Begin a compaction. Raises Overloaded if the disk has no space for it.

        If another compaction is running, this one begins after it, and `done` gets the error.
        """
        if self._waiting:
            self._next.append(done)
        else:
            self._begin([done])

    def remove_deleted(self, family: Any, start: bytes, end: bytes | None) -> Future[None]:
        """Implements `deleted_rows.Remove`. A failure loses nothing, and the next flush reports a persistent one."""
        self.writeback.expect_files()
        return self._worker.submit(self._remove_deleted, family, start, end)

    def _remove_deleted(self, family: Any, start: bytes, end: bytes | None) -> None:
        if self._families.history is None:  # Its flush must not meet `Families.begin_history`.
            return
        files = [file for file in self._families.files(family) if end is None or file["start_key"] <= end]
        self._require_space(2 * self.backlog() + sum([file["size"] for file in files if file["end_key"] >= start]))
        family.compact_range(start, end, _rewriting_options())  # It first flushes all families.
        self.flushed()

    def finish_short_run(self, begin_compactions: Callable[[], None]) -> None:
        """Merge the small files that short runs leave. They end before a compaction does. Raises RocksDB's errors."""
        if self._flushes >= FILES_PER_COMPACTION or self._waiting or not self.has_spare_space():
            return
        size = self._memtable // SMALL_FILES_PER_MEMTABLE
        flushed = [file for file in self._families.common.live_files() if file["level"] == 0 and file["size"] < size]
        if len(flushed) > MAX_SMALL_FLUSHED_FILES:
            begin_compactions()
            self.history.flushed()
            deadline = perf_counter() + CLOSING_TIMEOUT
            self.history.wait(CLOSING_TIMEOUT)
            while self._is_compacting() and perf_counter() < deadline:
                sleep(COMPACTION_CHECK_SECONDS)
        if self._families.history is not None:
            for per_memtable, max_files in MERGES_AFTER_SHORT_RUN:
                self._merge_small_files(per_memtable, max_files)

    def _is_compacting(self) -> bool:
        """True while one of RocksDB's own compactions runs, or is about to."""
        families = [self._families.common]
        if self._families.history is not None and self.history.is_automatic:
            families.append(self._families.history)
        is_due = any(self._value(family, "rocksdb.compaction-pending") for family in families)
        is_running = self._property("rocksdb.num-running-compactions") > 0
        return (is_due or is_running) and not self._property("rocksdb.background-errors")

    def close(self) -> None:
        """Interrupt a running compaction. Afterwards, the database can only be closed."""
        self._closing = self.live_data.closing = True
        self._families.common.cancel_all_background(False)
        self._worker.shutdown()
        self.history.close()
        self.writeback.close()

    def _begin(self, waiting: list[Compacted]) -> None:
        """Begin a compaction for these callbacks. Raises Overloaded if the disk has no space."""
        largest_step = max(self._memtable, self.backlog())  # With the spare bytes, `MEMTABLES_PER_COMPACTION` fit.
        self._require_space(min(self._file_bytes(), largest_step))
        self._waiting = waiting
        self._worker.submit(self._rewrite)

    def _require_space(self, needed: int) -> None:
        """Raise Overloaded unless the disk has space for this number of bytes, and for other writes."""
        disk = shutil.disk_usage(self._path)
        # A small database has only a small reserve for a full disk.
        spare = min(_spare_bytes(disk.total), max(self._file_bytes() + self.unflushed(), MIN_SPARE))
        if disk.free < needed + spare:
            raise Overloaded(
                f"a compaction needs {needed} bytes of free space for its files, and {spare} bytes for other writes, "
                f"but the disk of {self._path} has {disk.free}: make room there"
            )

    def _merge_small_files(
        self, per_memtable: int = SMALL_FILES_PER_MEMTABLE, max_files: int = FILES_PER_COMPACTION
    ) -> None:
        """Merge small files of the history if more than `max_files` have ranges of keys next to each other.

        RocksDB itself only merges files whose ranges overlap. Raises Overloaded if the disk has no space for the merged
        files. The next call then tries again.
        """
        options = _rewriting_options()
        size = self._memtable // per_memtable
        files = self._families.files(self._families.history)
        entangled = {file["name"] for file in overlapping(files)}
        files.sort(key=itemgetter("start_key"))
        for can_merge, group in groupby(files, lambda file: file["size"] < size and file["name"] not in entangled):
            small = list(group)
            if can_merge and len(small) > max_files:
                self._require_space(sum([file["size"] for file in small]))
                self._families.history.compact_range(small[0]["start_key"], small[-1]["end_key"], options)

    def _rewrite(self) -> None:
        failure: OstrakaError | None = None
        start = perf_counter()
        try:
            self._compact()
        except OstrakaError as error:
            failure = error
        if not self._closing:
            try:
                self._post(partial(self._finish, failure, perf_counter() - start))
            except RuntimeError:
                return  # The event loop is closed, so no caller waits for the result.

    def _compact(self) -> None:
        """Compact all files in parts. Each part frees its old files before the next one begins.

        RocksDB does not report failures, but counts them, so the count is checked. If RocksDB has stopped because of a
        failure, the flush raises an error.
        """
        failures = self._property("rocksdb.background-errors")
        pinned = self._pinned_bytes()
        try:
            for family in self._families.all()[::-1]:  # The history frees the most space.
                for start, end in self._parts(family):
                    if self._must_wait_for_readers(pinned):
                        log.info("disk space returns later, since a backup or a snapshot still reads the old files")
                    while not self._closing and self._must_wait_for_readers(pinned):
                        sleep(READER_CHECK_SECONDS)
                    self.writeback.expect_files()
                    family.compact_range(start, end)
            self._families.flush()
        except Exception as error:
            raise storage_error(self._path, error) from error
        if self._property("rocksdb.background-errors") > failures:
            raise Overloaded(
                f"the files of {self._path} could not be rewritten: the file LOG there says why, most likely that the "
                "disk is full; no data is lost"
            )

    def _parts(self, family: Any) -> Iterator[tuple[bytes | None, bytes | None]]:
        """The first and last key of each part. Each also merges the newly flushed files, so larger parts cost less.

        RocksDB's own limit is not enough: it takes two upper files at once, with all lower files between them.
        """
        files = [candidate for candidate in self._families.files(family) if candidate["level"] == LAST_LEVEL]
        start: bytes | None = None
        size = 0
        for file in sorted(files, key=itemgetter("end_key")):
            size += file["size"]
            if size > self._headroom() // PARTS_PER_FREE_SPACE:
                yield start, file["end_key"]
                start, size = file["end_key"], 0
        yield start, None

    def _must_wait_for_readers(self, pinned_before: int) -> bool:
        """True while backups or snapshots keep replaced files, and the disk has no space for a second copy of all."""
        are_kept = has_readers(self._path) or self._pinned_bytes() > pinned_before + self._memtable
        return are_kept and not self._has_space_for_copy()

    def _has_space_for_copy(self) -> bool:
        return self._headroom() >= self._file_bytes()

    def _headroom(self) -> int:
        """Free bytes that neither the backlog nor other writes need."""
        disk = shutil.disk_usage(self._path)
        return disk.free - self.backlog() - 2 * _spare_bytes(disk.total)

    def _file_bytes(self) -> int:
        return self._sum("rocksdb.live-sst-files-size")

    def _pinned_bytes(self) -> int:
        """The size of the replaced files that views in this process still read."""
        return self._sum("rocksdb.total-sst-files-size") - self._file_bytes()

    def _finish(self, failure: OstrakaError | None, seconds: float) -> None:
        if self._closing:
            return  # No caller waits any more.
        if self._observe is not None and failure is None:
            self._observe("defrag", seconds)
        waiting, self._waiting = self._waiting, []
        following, self._next = self._next, []
        refusal = failure
        if following and failure is None:
            try:
                self._begin(following)
                following = []
            except OstrakaError as error:
                refusal = error
        for done in waiting:
            done(failure)
        for done in following:
            done(refusal)

    def _version(self) -> int:
        """A number that changes with the set of files."""
        return self._sum("rocksdb.current-super-version-number")

    def _property(self, name: str) -> int:
        """A property of the database."""
        return self._value(self._families.common, name)

    def _sum(self, name: str) -> int:
        """The sum of a property that each family has."""
        return sum([self._value(family, name) for family in self._families.all()])

    def _value(self, family: Any, name: str) -> int:
        try:
            return int(family.property_int_value(name) or 0)
        except Exception as error:
            raise storage_error(self._path, error) from error


def _rewriting_options() -> Any:
    """Options for a compaction that also rewrites files of the last level, and lets others run beside it."""
    options = rocksdict.CompactOptions()
    options.set_exclusive_manual_compaction(False)
    options.set_bottommost_level_compaction(rocksdict.BottommostLevelCompaction.force())
    return options


def _spare_bytes(disk_bytes: int) -> int:
    """The space that a compaction must leave free on a disk of this size: see `SPARE`."""
    return min(SPARE, disk_bytes // 32)


def require_known_format(path: Path, key: bytes, known: tuple[int, ...], max_open_files: int) -> None:
    """Check the database's format without writing to it. Raises NewerFormat unless it is a `known` one."""
    newest = max(known)
    options = rocksdict.Options(raw_mode=True)
    if len(list(path.glob("*.sst"))) > max_open_files:  # Without this limit, RocksDB opens all files.
        options.set_max_open_files(max_open_files)
    try:
        db = rocksdict.Rdict(str(path), options, access_type=rocksdict.AccessType.read_only(False))
        stored = db.get(key)
        db.close()
    except Exception as error:
        raise opening_error(path, error) from error
    if stored is not None and int(stored) > newest:
        raise NewerFormat(
            f"the table in {path} has format {int(stored)}, and this version of Ostraka knows {newest}: start the "
            "newer version that wrote it; nothing was changed"
        )
    if stored is not None and int(stored) not in known:
        raise unreleased_format(f"the table in {path} has format {int(stored)}")


def new_cache(size: int) -> Any:
    """A cache for blocks of files, with this size in bytes."""
    # The shards of RocksDB's older cache are too small for values of 1 MB: each scan near one would read it again.
    # 0: the cache's index grows with the entries. With an estimated size of an entry, it would take 2 MB at once.
    return rocksdict.Cache.new_hyper_clock_cache(size, estimated_entry_charge=0)


def tuned(cache: Any, memtable: int, max_open_files: int) -> tuple[Any, Any, Any]:
    """RocksDB's options for three column families: the common one, the history, and the logs of indexes.

    With these options, RocksDB uses little memory and few threads, and writes almost no log files.
    `memtable`: the size of a memtable in bytes.
    """
    none, lz4 = rocksdict.DBCompressionType.none(), rocksdict.DBCompressionType.lz4()
    blocks = _block_options(cache)
    blocks.set_bloom_filter(10, False)
    common = _options(blocks, memtable, max_open_files)
    # Compactions soon rewrite the files of a flush, so these files are not compressed.
    common.set_compression_per_level([none, lz4])
    common.set_memtable_whole_key_filtering(True)  # Most lookups are for keys that are not in the memtable.
    common.set_memtable_prefix_bloom_ratio(MEMTABLE_BLOOM_RATIO)
    if memtable >= MEMTABLE_BYTES:
        common.add_compact_on_deletion_collector_factory(2 * MAX_DELETED_RUN, MAX_DELETED_RUN, 0.0)
    # The files of the history have no filters, because its rows are only looked up if they exist.
    history = _options(_block_options(cache), memtable, max_open_files)
    history.set_compression_per_level([lz4, lz4])  # RocksDB moves these files without changing them.
    # The first deletions make all files of the first two levels overlap, and these then need as much free space.
    history.set_max_bytes_for_level_base(memtable)
    index_log = _options(_block_options(cache), memtable, max_open_files)
    index_log.set_compression_per_level([none, none])  # Hashes can't be compressed.
    index_log.set_max_bytes_for_level_base(memtable)  # Each compaction of flushed files rewrites this level.
    return common, history, index_log


def _block_options(cache: Any) -> Any:
    blocks = rocksdict.BlockBasedOptions()
    blocks.set_block_cache(cache)
    blocks.set_format_version(TABLE_FORMAT)
    # The index of a file has only one of 16 keys in full. This halves its memory, and lookups are not slower.
    blocks.set_index_block_restart_interval(16)
    # The wheels of rocksdict compute CRC-32C without hardware support: 0.8 ms per MiB, at each read and compaction.
    blocks.set_checksum_type(rocksdict.ChecksumType.xxh3())
    return blocks


def _options(blocks: Any, memtable: int, max_open_files: int) -> Any:
    options = rocksdict.Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_atomic_flush(True)  # See `storage.rocks.families`.
    options.set_block_based_table_factory(blocks)
    options.set_paranoid_checks(True)
    options.set_write_buffer_size(memtable)
    options.set_max_write_buffer_number(NEVER)  # A write must never wait inside RocksDB: see `Store.stalled`.
    options.set_level_zero_slowdown_writes_trigger(NEVER)
    options.set_level_zero_stop_writes_trigger(NEVER)
    options.set_soft_pending_compaction_bytes_limit(0)
    options.set_hard_pending_compaction_bytes_limit(0)
    options.set_level_zero_file_num_compaction_trigger(FILES_PER_COMPACTION)
    if memtable < MEMTABLE_BYTES:  # The disk is small, and each compaction needs space for its new files.
        options.set_level_zero_file_num_compaction_trigger(2)
        options.set_target_file_size_base(memtable)
        options.set_max_bytes_for_level_base(2 * memtable)
    options.set_max_compaction_bytes(MEMTABLES_PER_COMPACTION * memtable)
    options.set_max_background_jobs(2)
    options.set_max_open_files(max_open_files)
    options.set_max_manifest_file_size(MAX_MANIFEST_BYTES)
    options.set_max_log_file_size(1 << 20)
    options.set_keep_log_file_num(2)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    return options
