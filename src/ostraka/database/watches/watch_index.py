"""The index of watched ranges: it finds the ranges that contain a key.

With the index, the cost of a change depends only on the number of watchers of its key. Ranges of a single key are
in a dict. All others are in a list, sorted by start and split into blocks. Each block stores the greatest end of its
ranges, so a search skips the blocks that end before the key.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from ostraka.database.mvcc import OPEN_END
from ostraka.model.machine import Change

if TYPE_CHECKING:
    from ostraka.database.watches.watch import Watcher

MAX_BLOCK_RANGES = 128
"""The maximum number of ranges in a block; a larger block is split."""

_revision: Final = attrgetter("revision")


class EmptyRangeError(ValueError):
    """A watch request's range contains no key."""


class Interval(NamedTuple):
    """The keys from `start` up to, but not including, `stop`. None as `stop` means no end."""

    start: bytes
    stop: bytes | None

    @property
    def is_one_key(self) -> bool:
        return self.stop == self.start + b"\0"


def interval_of(key: bytes, range_end: bytes) -> Interval:
    """The keys that a watch request names. Raises EmptyRangeError.

    Unlike in a `Range`, an empty key means the first possible key.
    """
    start = key or b"\0"
    if not range_end:
        return Interval(start, start + b"\0")
    if range_end == OPEN_END:
        return Interval(start, None)
    if range_end <= start:
        raise EmptyRangeError
    return Interval(start, range_end)


class WatchedRange:
    """A range with its watchers, and the changes to send to them."""

    __slots__ = ("interval", "pending", "pending_bytes", "prev_kv", "sending", "watchers")

    def __init__(self, interval: Interval) -> None:
        self.interval: Final = interval
        self.watchers: dict[Watcher, None] = {}
        self.sending: Sequence[Change] = ()  # Changes that are sent in this round.
        self.pending: list[Change] = []  # Changes for the next round.
        self.pending_bytes = 0  # The approximate size of `pending`.
        self.prev_kv = False  # True if a current or former watcher of this range asked for previous values.

    def first_unsent(self, watcher: Watcher) -> int | None:
        """The revision of the first change that this watcher has not received yet, or None."""
        for changes in (self.sending, self.pending):
            at = bisect_left(changes, watcher.next_revision, key=_revision)
            if at < len(changes):
                return changes[at].revision
        return None


class RangeBlock:
    """Some neighbouring ranges, sorted by start."""

    __slots__ = ("max_stop", "ranges", "starts")

    def __init__(self, ranges: list[WatchedRange]) -> None:
        self.ranges = ranges
        self.starts = [watched.interval.start for watched in ranges]
        self.max_stop = b""
        self.update_max_stop()

    def update_max_stop(self) -> None:
        self.max_stop = max((stop_of(watched) for watched in self.ranges), default=b"")


def stop_of(watched: WatchedRange) -> bytes:
    """The end of a bounded range."""
    stop = watched.interval.stop
    assert stop is not None, "ranges without an end are not in the blocks"
    return stop


class RangeIndex:
    """Ranges of more than one key, found by a key in them."""

    def __init__(self) -> None:
        self._blocks: list[RangeBlock] = []
        self._unbounded = RangeBlock([])

    def add(self, watched: WatchedRange) -> None:
        start = watched.interval.start
        if watched.interval.stop is None:
            at = bisect_right(self._unbounded.starts, start)
            self._unbounded.starts.insert(at, start)
            self._unbounded.ranges.insert(at, watched)
            return
        number = max(0, bisect_right(self._blocks, start, key=lambda block: block.starts[0]) - 1)
        if not self._blocks:
            self._blocks.append(RangeBlock([watched]))
            return
        block = self._blocks[number]
        at = bisect_right(block.starts, start)
        block.starts.insert(at, start)
        block.ranges.insert(at, watched)
        block.max_stop = max(block.max_stop, stop_of(watched))
        if len(block.ranges) > MAX_BLOCK_RANGES:
            half = MAX_BLOCK_RANGES // 2
            self._blocks[number : number + 1] = [RangeBlock(block.ranges[:half]), RangeBlock(block.ranges[half:])]

    def remove(self, watched: WatchedRange) -> None:
        start = watched.interval.start
        unbounded = watched.interval.stop is None
        for number, block in enumerate([self._unbounded] if unbounded else self._blocks):
            at = bisect_left(block.starts, start)
            while at < len(block.starts) and block.starts[at] == start:
                if block.ranges[at] is watched:
                    del block.starts[at], block.ranges[at]
                    if not unbounded and block.ranges:
                        block.update_max_stop()
                    elif not unbounded:
                        del self._blocks[number]
                    return
                at += 1
        raise AssertionError(f"{watched.interval} is not among the ranges")

    def containing(self, key: bytes) -> list[WatchedRange]:
        """The ranges that contain this key."""
        ranges = self._unbounded.ranges[: bisect_right(self._unbounded.starts, key)]
        for block in self._blocks:
            if block.starts[0] > key:
                break
            if block.max_stop > key:
                candidates = block.ranges[: bisect_right(block.starts, key)]
                ranges += [watched for watched in candidates if stop_of(watched) > key]
        return ranges


class WatchIndex:
    """All watched ranges, found by their interval or by a key in them."""

    def __init__(self) -> None:
        self._by_interval: dict[Interval, WatchedRange] = {}
        self._single_keys: dict[bytes, WatchedRange] = {}
        self._ranges = RangeIndex()
        self._has_ranges = False

    def __iter__(self) -> Iterator[WatchedRange]:
        return iter(self._by_interval.values())

    def __bool__(self) -> bool:
        return bool(self._by_interval)

    def get_or_add(self, interval: Interval) -> WatchedRange:
        """The range with this interval. It is added if it is missing."""
        watched = self._by_interval.get(interval)
        if watched is None:
            watched = self._by_interval[interval] = WatchedRange(interval)
            if interval.is_one_key:
                self._single_keys[interval.start] = watched
            else:
                self._ranges.add(watched)
                self._has_ranges = True
        return watched

    def add_watcher(self, watcher: Watcher) -> WatchedRange:
        """Add a watcher to its range, and return the range."""
        watched = self.get_or_add(watcher.interval)
        watched.watchers[watcher] = None
        watched.prev_kv |= watcher.filter.prev_kv
        return watched

    def remove(self, watched: WatchedRange) -> None:
        del self._by_interval[watched.interval]
        if watched.interval.is_one_key:
            del self._single_keys[watched.interval.start]
        else:
            self._ranges.remove(watched)

    def containing(self, key: bytes) -> Sequence[WatchedRange]:
        """The ranges that contain this key."""
        one = self._single_keys.get(key)
        if not self._has_ranges:
            return () if one is None else (one,)
        ranges = self._ranges.containing(key)
        if one is not None:
            ranges.append(one)
        return ranges
