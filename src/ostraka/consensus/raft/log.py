"""The replicated log: the entries after the last compaction.

Follows:  Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", §5.3, §7.
Departs:  memory holds only the newest entries, up to a limit in bytes; older ones are evicted, and are read from the
          write-ahead log when needed. The term of every entry stays known: terms never decrease along a log, so they
          are kept as runs, each with the index at which its term begins.
Evidence: tests/consensus/raft/test_log.py, tests/consensus/raft/test_log_cache.py, invariants.LogMatching.

A position is the paper's (term, index) of an entry. The log's base is lastIncludedTerm and lastIncludedIndex.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import islice
from operator import itemgetter
from typing import Final

from ostraka.model.ids import ORIGIN, ClusterTime, Epoch, Index, Position
from ostraka.model.requests import Entry

ENTRY_OVERHEAD_BYTES: Final = 300
"""Memory that an entry takes in addition to its requests, in bytes."""

MILESTONE_BYTES: Final = 1 << 20
"""Distance between milestones, in bytes. The size of evicted entries is recorded only at milestones."""

MAX_EXTRA_EVICTED_BYTES: Final = 256 << 10
"""Maximum size that an eviction frees beyond its need. All members evict at the same entry, so it must be quick."""

_first: Final = itemgetter(0)


class Log:
    """The log's entries from `first` to `last`, without gaps. The entries after `evicted` are in memory.

    base.index + 1 == first; base ≤ evicted ≤ last; last is the base while there are no entries; epochs never decrease
    along the log.
    """

    __slots__ = (
        "_begin",
        "_end",
        "_entries",
        "_evicted_stamp",
        "_middle",
        "_milestones",
        "_runs",
        "base",
        "evicted",
        "last",
        "stamp",
    )

    def __init__(self, base: Position = ORIGIN, base_stamp: ClusterTime = 0, entries: Sequence[Entry] = ()) -> None:
        self.base = base
        self.evicted = base  # Entries up to this position are only in the write-ahead log.
        self.last = base
        self.stamp = base_stamp  # The last entry's time stamp; or a later one, if evicted entries were truncated.
        self._evicted_stamp = base_stamp
        self._entries: list[Entry] = []
        self._runs: list[tuple[Index, Epoch]] = []  # For each term after the base, its first index and the term.
        # Cumulative request bytes in the log: up to the base (approximate), up to `evicted`, and up to `last`.
        self._begin = self._middle = self._end = 0
        self._milestones: list[tuple[Index, int]] = []  # (index, total bytes up to it), between base and evicted.
        self.extend(entries)

    @property
    def first(self) -> Index:
        """The index of the first entry, if the log has any."""
        return self.base.index + 1

    @property
    def size(self) -> int:
        """Bytes of the requests in all entries. If entries were evicted, it is approximate."""
        return self._end - self._begin

    @property
    def memory_bytes(self) -> int:
        """Memory that the entries take, in bytes."""
        return self._end - self._middle + ENTRY_OVERHEAD_BYTES * len(self._entries)

    def entries(self, first: Index, last: Index) -> tuple[Entry, ...]:
        """Return the entries from `first` to `last`, which must be in memory. If `last` is `first` - 1, return none."""
        evicted = self.evicted.index
        assert evicted < first <= last + 1 <= self.last.index + 1, (
            f"{first}..{last} of {evicted + 1}..{self.last.index}"
        )
        return tuple(self._entries[first - evicted - 1 : last - evicted])

    def position_at(self, index: Index) -> Position | None:
        """Return the position of the entry at this index, or None if it is before the base or after the end."""
        if index == self.last.index:  # This is the most frequent case.
            return self.last
        offset = index - self.evicted.index
        if 0 < offset <= len(self._entries):
            return Position(self._entries[offset - 1].epoch, index)
        if index == self.base.index:
            return self.base
        if not self.base.index < index <= self.evicted.index:
            return None
        return Position(self._runs[self._run_at(index)][1], index)

    def extend(self, entries: Sequence[Entry]) -> None:
        """Add entries at the end."""
        for entry in entries:
            assert entry.index == self.last.index + 1 and entry.epoch >= self.last.epoch, (
                f"{entry.position} after {self.last}"
            )
            if not self._runs or entry.epoch != self.last.epoch:
                self._runs.append((entry.index, entry.epoch))
            self._entries.append(entry)
            self.last = entry.position
            self.stamp = entry.stamp
            self._end += entry.size()

    def truncate(self, first: Index) -> None:
        """Remove the entry at `first` and all after it. The caller must append another entry at once."""
        assert self.base.index < first <= self.last.index
        last = self.position_at(first - 1)
        assert last is not None
        if last.index >= self.evicted.index:
            keep = last.index - self.evicted.index
            self._end -= sum(entry.size() for entry in self._entries[keep:])
            del self._entries[keep:]
            self.stamp = self._entries[-1].stamp if self._entries else self._evicted_stamp
        else:
            self._entries.clear()
            while self._milestones and self._milestones[-1][0] > last.index:
                self._milestones.pop()
            self._middle = self._end = self._milestones[-1][1] if self._milestones else self._begin
            self.evicted = last
        while self._runs and self._runs[-1][0] >= first:
            self._runs.pop()
        self.last = last

    def compact(self, upto: Index) -> None:
        """Remove the entries up to this index; the last of them becomes the base."""
        assert self.base.index < upto <= self.last.index
        self.evict(upto, most=0)
        base = self.position_at(upto)
        assert base is not None
        passed = bisect_right(self._milestones, upto, key=_first)
        if upto == self.evicted.index:
            self._begin = self._middle
        elif passed:
            self._begin = self._milestones[passed - 1][1]
        del self._milestones[:passed]
        del self._runs[: self._run_at(upto + 1)]
        if upto == self.last.index:
            self._runs.clear()
        self.base = base

    def evict(self, upto: Index, most: int) -> None:
        """If entries take more than `most` bytes of memory, evict the oldest ones, at most up to this index."""
        if self.memory_bytes <= most:
            return
        # Evict more than necessary, so that evictions are rare.
        excess = self.memory_bytes - max(most * 3 // 4, most - MAX_EXTRA_EVICTED_BYTES)
        count = size = 0
        milestone = self._milestones[-1][1] if self._milestones else self._begin
        for entry in islice(self._entries, max(0, upto - self.evicted.index)):
            if size + ENTRY_OVERHEAD_BYTES * count >= excess:
                break
            count += 1
            size += entry.size()
            if self._middle + size >= milestone + MILESTONE_BYTES:
                milestone = self._middle + size
                self._milestones.append((entry.index, milestone))
        if count:
            self.evicted, self._evicted_stamp = self._entries[count - 1].position, self._entries[count - 1].stamp
            del self._entries[:count]
            self._middle += size

    def end_of(self, size: int) -> Index:
        """Return an index such that all entries after it have together at most about `size` bytes."""
        gone = self._end - size
        if gone <= self._begin:
            return self.base.index
        if gone <= self._middle:
            position = bisect_left(self._milestones, gone, key=itemgetter(1))
            return self._milestones[position][0] if position < len(self._milestones) else self.evicted.index
        index, upto = self.evicted.index, self._middle
        for entry in self._entries:
            if upto >= gone:
                break
            index, upto = entry.index, upto + entry.size()
        return index

    def first_of_epoch(self, index: Index) -> Index:
        """The first index in the log with the same epoch as the entry at `index`. (§5.3, p. 8)"""
        return max(self._runs[self._run_at(index)][0], self.first)

    def end_of_epoch(self, epoch: Epoch, below: Index) -> Index | None:
        """Return the last index below `below` whose entry has this epoch, or None if no entry has it."""
        last = min(below - 1, self.last.index)
        if last < self.first:
            return None
        run = self._run_at(last)
        while run >= 0 and self._runs[run][1] > epoch:
            last = self._runs[run][0] - 1
            run -= 1
        return last if run >= 0 and self._runs[run][1] == epoch and last >= self.first else None

    def _run_at(self, index: Index) -> int:
        """Return the position in `_runs` of the term whose entries include this index."""
        return bisect_right(self._runs, index, key=_first) - 1
