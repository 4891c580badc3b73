"""Merging the changes of several groups into the order of revisions.

A `Merge` has a cursor for each owner of the selected keys, and is complete as far as its slowest cursor. The others
keep what they have read beyond that, so no change is read twice.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from operator import attrgetter
from typing import Final, NamedTuple

from ostraka.database.mvcc import UNREAD
from ostraka.database.watches.sizes import memory_size
from ostraka.database.watches.watch_index import Interval
from ostraka.model.ids import GroupId, Index
from ostraka.model.machine import Change
from ostraka.sharding.commands import ChangePage, KeyRange, OwnedRange, ReadChanges, Timestamp
from ostraka.sharding.groups.locks import merged, overlaps_any
from ostraka.sharding.routing import subranges_of

LONG_REVISION_CHANGES = 4000
"""Number of changes above which a revision is sorted and packed in steps."""

EVERY_KEY: Final = Interval(b"", None)

_revision: Final = attrgetter("revision")
_order: Final = attrgetter("revision", "sub")


def keys_of(interval: Interval) -> KeyRange:
    return KeyRange(interval.start, interval.stop or b"")


class Selection(NamedTuple):
    """The changes that watches need."""

    intervals: frozenset[Interval]
    with_previous: bool

    def covers(self, intervals: Iterable[Interval], with_previous: bool) -> bool:
        has_keys = EVERY_KEY in self.intervals or self.intervals.issuperset(intervals)
        return has_keys and (self.with_previous or not with_previous)


class Gap(NamedTuple):
    """Changes that a group could not give: it was silent, or was still removing the keys of a large deletion."""

    group: GroupId
    ranges: tuple[KeyRange, ...]
    first: Timestamp
    last: Timestamp

    def concerns(self, interval: Interval) -> bool:
        return overlaps_any(keys_of(interval), self.ranges)


class Stretch:
    """All selected changes of the revisions from `first` to `last`, except those in `gaps`."""

    def __init__(
        self, selection: Selection, first: Timestamp, last: Timestamp, runs: list[list[Change]], gaps: list[Gap]
    ) -> None:
        """`runs`: the changes of each group."""
        self.selection: Final = selection
        self.first: Final = first
        self.last: Final = last
        self.gaps: Final = gaps
        self.is_long: Final = first == last and sum(map(len, runs)) > LONG_REVISION_CHANGES  # It has only `parts`.
        self.changes: Final[list[Change]] = [] if self.is_long else sorted(chain(*runs), key=_order)
        self.size: Final[int] = sum(map(memory_size, self.changes))
        self._runs: Final = runs

    def lacks(self, interval: Interval, with_previous: bool) -> bool:
        """True if `changes` is not enough for a watch."""
        is_selected = self.selection.covers((interval,), with_previous)
        return self.is_long or not is_selected or any(gap.concerns(interval) for gap in self.gaps)

    def page(self, first: Timestamp, max_changes: int, max_bytes: int) -> tuple[list[Change], Timestamp]:
        """Whole revisions from this one on, and the last of them."""
        changes, size = self.changes, 0
        start = bisect_left(changes, first, key=_revision)
        for end in range(start + 1, len(changes)):
            size += memory_size(changes[end - 1])
            if (end - start >= max_changes or size >= max_bytes) and changes[end].revision > changes[end - 1].revision:
                return changes[start:end], changes[end].revision - 1
        return changes[start:], self.last

    def parts(self, max_changes: int) -> Iterator[list[Change]]:
        changes = heapq.merge(*self._runs, key=_order)
        while part := list(islice(changes, max_changes)):
            yield part


class Cursor:
    """The position of a merge in one group, and the changes that wait there for other groups."""

    def __init__(self, group: GroupId, ranges: tuple[KeyRange, ...], upto: Timestamp) -> None:
        self.group: Final = group
        self.ranges: Final = ranges
        self.changes: list[Change] = []
        self.upto = upto  # The changes are complete up to this revision.
        self.rest: tuple[int, int] | None = None  # The position in the next revision, if a part of it was read.
        self.needed_at = upto  # It reads again when the merge has reached this revision. That bounds its memory.
        self.has_more = True  # False if the last page has reached the end of its query.
        self.idle_at: Index = -1  # The group has no later change while snapshots need this entry of it.


class Merge:
    """One pass over the selected changes. `is_live`: as in `ReadChanges`."""

    def __init__(self, selection: Selection, first: Timestamp, is_live: bool) -> None:
        self.selection: Final = selection
        self.first = first  # The first revision that was not taken yet.
        self.compacted: Timestamp = 0  # Not 0: a compaction at this revision has ended the pass.
        self.gaps: list[Gap] = []
        self._is_live: Final = is_live
        self._cursors: list[Cursor] = []
        self._ranges: tuple[OwnedRange, ...] = ()
        self._previous_bytes = 0  # In the parts of the revision `first`, from all groups.

    @property
    def is_within_revision(self) -> bool:
        return any(cursor.rest is not None and cursor.upto < self.first for cursor in self._cursors)

    @property
    def has_changes(self) -> bool:
        return any(cursor.changes for cursor in self._cursors)

    def due_cursors(self, ranges: tuple[OwnedRange, ...], last: Timestamp) -> list[Cursor]:
        """The cursors that must read, to get nearer to this revision. The range map must not be older than it."""
        if ranges != self._ranges:
            self._ranges = ranges
            self._follow_moves()
        return [cursor for cursor in self._cursors if cursor.upto < last and cursor.needed_at < self.first]

    def _follow_moves(self) -> None:
        """Restart the merge from `first` after a move, at the current owners: a range moves with its history."""
        subranges: dict[GroupId, list[KeyRange]] = {}
        for keys in merged(map(keys_of, self.selection.intervals)):
            for group, subrange in subranges_of(self._ranges, keys):
                subranges.setdefault(group, []).append(subrange)
        if subranges != {cursor.group: list(cursor.ranges) for cursor in self._cursors}:
            self._cursors = [Cursor(group, tuple(subranges[group]), self.first - 1) for group in sorted(subranges)]
            self.gaps, self._previous_bytes = [], 0

    def query(self, cursor: Cursor, last: Timestamp, max_bytes: int) -> ReadChanges:
        """The query for a cursor's next page. A revision that needs several pages gets a stretch of its own."""
        first, rest = cursor.upto + 1, (0, 0)
        if cursor.rest is not None:
            last, rest = first, (cursor.rest[0], max(cursor.rest[1], self._previous_bytes))
        return ReadChanges(cursor.ranges, first, last, self.selection.with_previous, max_bytes, self._is_live, rest)

    def add(self, cursor: Cursor, query: ReadChanges, page: ChangePage) -> None:
        for pair, old, sub in page.changes:
            previous = UNREAD if old is not None and not old.key else old  # Watches recognise it by its identity.
            cursor.changes.append(Change(pair.mod_revision, pair.key, previous, pair if pair.version else None, sub))
        cursor.needed_at = cursor.upto if page.rest is None else page.upto
        cursor.upto, cursor.rest, cursor.has_more = page.upto, page.rest, page.upto < query.last
        if page.upto < self.first:
            if page.rest is None:
                self.compacted = page.compacted
            else:
                self._previous_bytes += page.rest[1] - query.rest[1]

    def skip(self, cursor: Cursor, last: Timestamp) -> None:
        """Continue without a cursor's changes up to this revision."""
        self.gaps.append(Gap(cursor.group, cursor.ranges, cursor.upto + 1, last))
        cursor.needed_at, cursor.upto, cursor.rest = cursor.upto, last, None

    def take(self, last: Timestamp) -> Stretch | None:
        """Remove and return what all cursors have read, at most up to this revision."""
        first = self.first
        before_gaps = [gap.first - 1 for gap in self.gaps if gap.first > first]  # Their watches still get these.
        last = min([last, *before_gaps, *[group_cursor.upto for group_cursor in self._cursors]])
        if last < first:
            return None
        runs = []
        for cursor in self._cursors:
            end = bisect_right(cursor.changes, last, key=_revision)
            runs.append(cursor.changes[:end])
            del cursor.changes[:end]
        taken = Stretch(self.selection, first, last, runs, [gap for gap in self.gaps if gap.first <= first])
        self.first, self._previous_bytes = last + 1, 0
        self.gaps = [gap for gap in self.gaps if gap.last > last]
        return taken
