"""The size of the live data in a database's files.

RocksDB removes deleted rows from its files much later, with a compaction. So after many deletions, a thread reads the
rows that still exist: all rows of a small range, or those in some of its files. Groups share files, and each reads only
its own rows. `history_files` estimates the size of its postponed deletions from row counts. But the deleted rows may
be the smallest, so that estimate is scaled down to what the last reading has confirmed.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from ostraka.storage.rocks.families import Families
from ostraka.storage.rocks.history_files import File, HistoryFiles
from ostraka.storage.rocks.library import rocksdict

MAX_READ_FILES: Final = 8
"""Number of files in the last level up to which all rows are read. Of more files, at most as many are chosen."""

TOMBSTONES_PER_COUNT: Final = 0.2
"""New deletions before the rows are read again, as a fraction of all rows."""

POSTPONED_PER_COUNT: Final = 0.1
"""Estimated size of newly postponed deletions before the rows are read again, as a fraction of the files' size."""

GROWTH_PER_COUNT: Final = 1.25
"""Growth of files with postponed deletions before the rows are read again. The few deleted rows may be the largest."""

_MAX_MEASUREMENTS: Final = 4  # One is repeated if the files have changed during it.
_GROUPS: Final = b"g"  # The first key of the groups. Files before it have only a few tiny rows, such as the format.
_BYTES_AT_A_TIME: Final = 256 << 10  # Then other threads run, because rocksdict holds the interpreter lock.
_PAUSE: Final = 0.0005  # Seconds.


@dataclass
class _Range:
    """Measurements of the files with the rows of one range."""

    version: int = -1  # The version of the files that were measured.
    file_bytes: int = 0
    tombstones: int = 0  # Number of tombstones in the files when the rows were last read.
    dead_bytes: int = 0  # Size of the deleted rows that were found then, and of the rows of other ranges.
    must_count: bool = False
    least_bytes: int = 0  # The lowest size of the files since the rows were last read.
    postponed: int = 0  # The estimated size of the rows whose deletions are postponed.
    least_postponed: int = 0  # Its lowest value since the rows were last read.
    confirmed: float = 0.0  # The fraction of the estimate that was found to be deleted then.
    has_postponed: bool = False  # False after a full rewrite, which outdates the estimate until the next flush.


class LiveData:
    """Estimates the size of the live data in ranges of a database."""

    def __init__(
        self,
        families: Families,
        history: HistoryFiles,
        version: Callable[[], int],
        run: Callable[[Callable[[], None]], object],
    ) -> None:
        """`version` changes with the set of files. `run` runs a job on another thread."""
        self._families: Final = families
        self._history: Final = history
        self._version: Final = version
        self._run: Final = run
        self._ranges: Final[dict[bytes, _Range]] = {}  # By the start of each range.
        self._has_deleted_range = False
        self._totals = -1, 0, 0  # The version of the files, the size of the groups' files, and that of the rows.
        self.closing = False

    def range_deleted(self) -> None:
        """Read the rows again, because RocksDB counts the deletion of a range as one deletion."""
        self._has_deleted_range = True
        for key_range in self._ranges.values():
            key_range.must_count = True

    def size(self, start: bytes, stop: bytes) -> int:
        """Approximate size of the live rows in this range, in bytes. RocksDB's own estimate has no range."""
        key_range = self._ranges.get(start)
        if key_range is None:
            key_range = self._ranges[start] = _Range(must_count=self._has_deleted_range or bool(self._ranges))
        version = self._version()
        postponed = sum([merge.freed for merge in self._history.postponed if _overlaps(merge.file, start, stop)])
        if version != key_range.version or postponed != key_range.postponed:
            key_range.version = version
            self._measure(key_range, start, stop, postponed)
        estimate = int(key_range.confirmed * postponed) if key_range.has_postponed else 0
        return max(key_range.file_bytes - max(key_range.dead_bytes, estimate), 0)

    def uncompressed(self, measure: Callable[[], int]) -> int:
        """The size without compression of the rows whose size in the files `measure` returns."""
        for _ in range(_MAX_MEASUREMENTS):
            version = self._version()
            if self._totals[0] != version:
                files = sum([file["size"] for file in self._families.common.live_files() if file["end_key"] >= _GROUPS])
                self._totals = version, files, sum([_sizes(family)[1] for family in self._families.all()])
            size = measure()
            if self._version() == version:
                break
        _, files, rows = self._totals
        return rows * min(size, files) // max(files, 1)

    def _measure(self, key_range: _Range, start: bytes, stop: bytes, postponed: int) -> None:
        everything = self._families.common.live_files()
        files = [file for file in everything if _overlaps(file, start, stop)]
        size = sum([file["size"] for file in files])
        rows = sum([file["num_entries"] for file in files])
        tombstones = sum([file["num_deletions"] for file in files if not self._history.postpones(file)])
        if tombstones < key_range.tombstones or size < key_range.file_bytes:  # A compaction has removed deleted rows.
            key_range.tombstones = key_range.dead_bytes = 0
        key_range.has_postponed = any(map(self._history.postpones, files))
        key_range.postponed = postponed
        key_range.least_postponed = min(key_range.least_postponed, postponed)
        key_range.file_bytes = size
        key_range.least_bytes = min(key_range.least_bytes, size)
        has_grown = size > GROWTH_PER_COUNT * key_range.least_bytes and postponed > 0
        has_new_tombstones = (
            tombstones - key_range.tombstones > TOMBSTONES_PER_COUNT * rows
            or postponed - key_range.least_postponed > POSTPONED_PER_COUNT * size
        )
        if rows and (key_range.must_count or has_grown or has_new_tombstones):
            key_range.least_postponed = postponed
            key_range.must_count, key_range.tombstones, key_range.least_bytes = False, tombstones, size
            self._run(partial(self._count, key_range, files, start, stop))

    def _count(self, key_range: _Range, files: list[Any], start: bytes, stop: bytes) -> None:
        dead = 0
        for family in self._families.all():
            own = [file for file in files if self._families.family_of(file["start_key"]) is family]
            dead += self._dead_bytes(family, own, start, stop) if own else 0
        # The job may have waited for a compaction, which has removed some of these bytes.
        key_range.dead_bytes = max(dead - max(sum([file["size"] for file in files]) - key_range.file_bytes, 0), 0)
        key_range.confirmed = min(key_range.dead_bytes / key_range.postponed, 1.0) if key_range.postponed else 0.0

    def _dead_bytes(self, family: Any, files: list[Any], start: bytes, stop: bytes) -> int:
        """The size of all in these files of a family that is no live row of this range."""
        last_level = max([file["level"] for file in files])
        last = [file for file in files if file["level"] == last_level]
        if last_level == 0 or len(last) <= MAX_READ_FILES:
            considered = read = files
            ranges = [(min([file["start_key"] for file in files]), max([file["end_key"] for file in files]))]
        else:  # These files don't overlap, and have most of the data.
            considered, read = last, last[:: -(-len(last) // MAX_READ_FILES)]
            ranges = [(file["start_key"], file["end_key"]) for file in read]
        file_bytes, row_bytes = _sizes(family)
        own = sum([self._read(family, max(first, start), min(last_key + b"\0", stop)) for first, last_key in ranges])
        live = own * file_bytes / max(row_bytes, 1)
        dead = max(0.0, 1 - live / sum([file["size"] for file in read]))
        return int(dead * sum([file["size"] for file in considered]))

    def _read(self, family: Any, start: bytes, stop: bytes) -> int:
        """The size of the rows with start ≤ key < stop, without compression."""
        options: Any = rocksdict.ReadOptions()  # rocksdict's stub declares `fill_cache` without its parameter.
        options.fill_cache(False)
        options.set_iterate_upper_bound(stop)
        options.set_background_purge_on_iterator_cleanup(True)  # Or files are deleted with the interpreter lock.
        size = pause_at = 0
        with contextlib.suppress(Exception):  # Calls that need a damaged block report it.
            for key, value in family.items(from_key=start, read_opt=options):
                if self.closing:
                    break
                size += len(key) + len(value)
                if size > pause_at:
                    pause_at = size + _BYTES_AT_A_TIME
                    time.sleep(_PAUSE)
        return size


def _overlaps(file: File, start: bytes, stop: bytes) -> bool:
    return bool(file["start_key"] < stop and file["end_key"] > start)


def _sizes(family: Any) -> tuple[int, int]:
    """The size of a family's current files, and that of their rows without compression."""
    properties = family.property_value("rocksdb.aggregated-table-properties") or ""
    sizes = [int(size) for size in re.findall(r"raw (?:key|value) size=(\d+)", properties)]
    return int(family.property_int_value("rocksdb.live-sst-files-size") or 0), sum(sizes)
