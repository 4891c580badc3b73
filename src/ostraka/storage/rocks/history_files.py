"""History compactions with low write amplification: a file is rewritten only if about half of its rows are deleted.

A sweep deletes rows all over the history. RocksDB would soon merge these deletions with the files that have the rows,
and so rewrite ten bytes to free one. Therefore its own compactions of this family are off while the history is large
and the disk has space. The files then have three locations:

- Level 0 has the flushed files. Those with only new rows overlap no others, and move to the last level unchanged.
- An upper level has the deletions of many flushes, sorted. RocksDB cuts these files where files of the last level
  end, so each has the deletions for about `MEMTABLES_PER_COMPACTION` memtables of rows.
- The last level has the rows.

A step that sorts level 0 also merges one of its results into the last level. Small flushes are not worth that, so
RocksDB's own compaction sorts them.

Each step is an ordinary compaction, and depends only on the current files. So a crash loses nothing, and the next start
continues. A wrong estimate costs space or time, and never changes a row.

Evidence: tests/storage/test_history_files.py.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from concurrent import futures
from contextlib import suppress
from itertools import zip_longest
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple

from ostraka.storage.pools import LastingPool
from ostraka.storage.rocks.families import Families
from ostraka.storage.rocks.library import rocksdict
from ostraka.storage.rocks.row_counts import RowCounts, read_row_counts

LAST_LEVEL: Final = 6

FILES_PER_COMPACTION: Final = 8
"""Number of flushed files after which a compaction begins."""

MIN_GAIN: Final = 0.5
"""The part of some files' size that their rewrite must free, or add as new rows."""

MIN_GAIN_DURING_SWEEP: Final = 0.75
"""The same while deletions still arrive. Otherwise one sweep would rewrite most files twice."""

MAX_UNSORTED_TOMBSTONES: Final = 0.125
"""Tombstones at level 0 from which they are sorted at once, as a fraction of all rows. No further flush may follow."""

MIN_HISTORY_MEMTABLES: Final = 4
"""Size of a history below which RocksDB compacts it, in memtables. A rewrite of all its files takes only a moment."""

MEMTABLES_PER_STEP: Final = 8
"""Size of the files after which a step ends, in memtables. Flushed files wait for the next step."""

File = dict[str, Any]
"""RocksDB's description of a file."""

Span = tuple[bytes, bytes]
"""The first and the last key of a range."""

_DEFAULT_LEVEL_FACTOR: Final = 10  # RocksDB's own.
# With this factor between levels, RocksDB adds no further upper level, through which each step would copy its files.
_HUGE_LEVEL_FACTOR: Final = 1_000_000
# The upper level's limit while RocksDB sorts, as a fraction of the last level. RocksDB merges the upper files if
# they exceed the limit, but also if this fraction reaches 1.
_UPPER_LEVEL_SHARE: Final = 0.9
_MIN_UPPER_LEVEL_SHARE: Final = 0.8  # After the last level has grown.
_START: Final = itemgetter("start_key")
_END: Final = itemgetter("end_key")
_SIZE: Final = itemgetter("size")


class Merge(NamedTuple):
    """The effect of merging a file of an upper level into the last level. Sizes are in bytes."""

    file: File
    rewritten: int  # The size of the files that it overlaps there.
    freed: int  # Assumes that the deleted rows have the average size of these files' rows.

    def gain(self) -> float:
        """The freed bytes and the new ones, for each byte that is rewritten."""
        added: int = self.file["size"]
        return (self.freed + added) / max(self.rewritten, 1)


class _Options(NamedTuple):
    """RocksDB's options for its own compactions, with its names."""

    disable_auto_compactions: bool
    max_bytes_for_level_multiplier: int
    max_bytes_for_level_base: int  # The limit of the first upper level. A deletion counts as two average rows.


class HistoryFiles:
    """Chooses the compactions of the history, and runs them on its own thread: a rewrite must not delay them."""

    def __init__(
        self, families: Families, path: Path, memtable: int, has_space: Callable[[], bool], on_step: Callable[[], None]
    ) -> None:
        """`has_room`: true if deleted rows may keep their space. `on_step` is called before each compaction."""
        self._families: Final = families
        self._path: Final = path
        self._memtable: Final = memtable
        self._has_space: Final = has_space
        self._on_step: Final = on_step
        self._worker: Final = LastingPool(1, "ostraka-history")
        self._automatic: Final = _Options(False, _DEFAULT_LEVEL_FACTOR, memtable)
        self._manual: Final = _Options(True, _HUGE_LEVEL_FACTOR, memtable)
        self._options: _Options | None = None  # The options that were last set.
        self.is_automatic: bool | None = True  # True if RocksDB chooses all compactions. None: that is unknown.
        self._is_queued = False
        self._is_closing = False
        self._counts: dict[str, RowCounts] = {}  # By the name of each file.
        self._last_flush = 0, False  # The number of the last flushed file, and whether it had deletions.
        self.postponed: list[Merge] = []  # One for each file that an upper level had at the last flush or step.

    def flushed(self) -> None:
        """Begin the compactions that are due. After a failure, the next flush tries again."""
        if self._families.history is not None and not self._is_queued and (not self.is_automatic or self._is_large()):
            self._is_queued = True
            self._worker.submit(self._compact)

    def postpones(self, file: File) -> bool:
        """True if the deletions in this file of any family wait until a rewrite is worth its cost."""
        is_sorted = self.is_automatic is False and 0 < file["level"] < LAST_LEVEL
        return is_sorted and self._families.family_of(file["start_key"]) is self._families.history

    def wait(self, timeout: float) -> None:
        """Wait for at most this many seconds until the compactions that `flushed` has begun are done."""
        futures.wait([self._worker.submit(lambda: None)], timeout)

    def close(self) -> None:
        """Wait for the running step. Interrupt RocksDB's compactions first."""
        self._is_closing = True
        self._worker.shutdown()

    def _compact(self) -> None:
        self._is_queued = False
        options = rocksdict.CompactOptions()
        options.set_exclusive_manual_compaction(False)
        tried: set[Span] = set()  # RocksDB does not report a failed step, which is then due again.
        while not self._is_closing:
            files = self._counted_files() if self._is_large() and self._has_space() else None
            if files is None:
                self.postponed = []
                self._set_options(self._automatic)
                return
            step = next((span for span in self._plan(files) if span not in tried), None)
            self._set_options(self._postponing_options(files, has_step=step is not None))
            if step is None:
                return
            tried.add(step)
            self._on_step()
            self._families.history.compact_range(*step, options)

    def _is_large(self) -> bool:
        size: int = self._families.history.property_int_value("rocksdb.live-sst-files-size")
        return size >= MIN_HISTORY_MEMTABLES * self._memtable

    def _set_options(self, options: _Options) -> None:
        if options is not self._options:
            self._options = self.is_automatic = None  # If the call fails, they may have either value.
            self._families.history.set_options({name: str(int(value)) for name, value in options._asdict().items()})
            self._options = options
            self.is_automatic = options is self._automatic

    def _postponing_options(self, files: list[File], has_step: bool) -> _Options:
        """Options with which deletions wait. They let RocksDB sort a full level 0 if no step does."""
        last_level = sum([file["size"] for file in files if file["level"] == LAST_LEVEL])
        current = None if self._options in (self._automatic, self._manual) else self._options
        if current and _MIN_UPPER_LEVEL_SHARE * last_level < current.max_bytes_for_level_base < last_level:
            return current  # Changes must be rare: rocksdict syncs a file for them, and holds the interpreter lock.
        if has_step or sum([file["level"] == 0 for file in files]) < FILES_PER_COMPACTION:
            return self._manual
        return _Options(False, _DEFAULT_LEVEL_FACTOR, max(int(_UPPER_LEVEL_SHARE * last_level), self._memtable))

    def _plan(self, files: list[File]) -> list[Span]:
        """The compactions that are due, the most urgent first."""
        levels: list[list[File]] = [[] for _ in range(LAST_LEVEL + 1)]
        for file in sorted(files, key=_START):
            levels[file["level"]].append(file)
        for file in levels[0]:
            number = int(Path(file["name"]).stem)
            self._last_flush = max(self._last_flush, (number, self._counts[file["name"]].tombstones > 0))
        merges = [[self._merge(file, levels[LAST_LEVEL]) for file in level] for level in levels[1:LAST_LEVEL]]
        self.postponed = [merge for level in merges for merge in level]
        return self._due_at_level_0(files) + [step for level in reversed(merges) for step in self._due(level)]

    def _counted_files(self) -> list[File] | None:
        """The current files, after each has got its `_counts`. None: a file can't be read."""
        while True:
            files = self._families.files(self._families.history)
            for name in [file["name"] for file in files if file["name"] not in self._counts]:
                with suppress(OSError):
                    if counts := read_row_counts(self._path / name.lstrip("/")):
                        self._counts[name] = counts
            if all(file["name"] in self._counts for file in files):
                self._counts = {file["name"]: self._counts[file["name"]] for file in files}
                return files
            if files == self._families.files(self._families.history):  # Otherwise a compaction has removed the file.
                return None

    def _due_at_level_0(self, files: list[File]) -> list[Span]:
        flushed = [file for file in files if file["level"] == 0]
        unsorted = [file for file in overlapping(files) if file["level"] == 0]
        if not unsorted:  # Otherwise the others wait, too: RocksDB would copy them instead of moving them.
            return [(file["start_key"], file["end_key"]) for file in flushed]
        counts = self._total(unsorted)
        has_many_tombstones = counts.tombstones > MAX_UNSORTED_TOMBSTONES * self._total(files).rows
        # The merge below can rewrite two memtables, so `MIN_GAIN` needs one memtable of new rows.
        has_many_rows = len(flushed) >= FILES_PER_COMPACTION and sum(map(_SIZE, flushed)) >= self._memtable
        if not has_many_rows and not has_many_tombstones and not counts.deleted_ranges:
            return []
        # RocksDB sorts all overlapping files of level 0 at once. Of the results, it merges only the one with this key.
        # The last key mostly belongs to a new row. But the end of a deleted table is no key, so the others follow.
        return [(key, key) for key in [max(map(_END, unsorted)), *sorted(map(_START, unsorted), reverse=True)]]

    def _merge(self, file: File, last_level: list[File]) -> Merge:
        first = bisect_left(last_level, file["start_key"], key=_END)
        below = last_level[first : bisect_right(last_level, file["end_key"], key=_START)]
        size = sum([lower["size"] for lower in below])
        share = self._counts[file["name"]].tombstones / max(self._total(below).rows, 1)
        return Merge(file, size, int(size * min(share, 1)))

    def _due(self, level: list[Merge]) -> Iterator[Span]:
        """Neighbouring files share a step, since each step during a sweep also sorts all deletions again."""
        step: list[Merge] = []
        for merge in level:
            is_due = self._is_due(merge)
            if is_due:
                step.append(merge)
            is_full = sum([merge.rewritten for merge in step]) >= MEMTABLES_PER_STEP * self._memtable
            if step and (is_full or not is_due or merge is level[-1]):
                yield step[0].file["start_key"], step[-1].file["end_key"]
                step = []

    def _is_due(self, merge: Merge) -> bool:
        if self._counts[merge.file["name"]].deleted_ranges:  # A whole table was deleted.
            return True
        is_sweeping = self._last_flush[1]
        return merge.gain() >= (MIN_GAIN_DURING_SWEEP if is_sweeping else MIN_GAIN)

    def _total(self, files: list[File]) -> RowCounts:
        return RowCounts(*map(sum, zip((0, 0, 0), *[self._counts[file["name"]] for file in files], strict=True)))


def overlapping(files: list[File]) -> list[File]:
    """The files of a family whose ranges of keys overlap with those of other files."""
    files = sorted(files, key=_START)
    overlapping, end = [], b""
    for file, following in zip_longest(files, files[1:]):
        if file["start_key"] <= end or (following is not None and following["start_key"] <= file["end_key"]):
            overlapping.append(file)
        end = max(end, file["end_key"])
    return overlapping
