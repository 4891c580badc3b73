"""The number of keys in a range, without reading all of them.

etcd's replies count all keys of the range, even if the request has a limit. A client that reads page after page, or the
first page again and again as Kubernetes does, would make the server count them each time.

So the server divides the keys into blocks, and keeps the number of keys in each block. The first count of a range fills
its blocks, and each later creation or deletion of a key updates one block. The count of a range is then the sum of its
blocks, plus a short scan at each end.

Many clients read all pages of a list at the revision of the first page. The count at a revision never changes, so the
latest counts are also cached by their revision. The count of a later page is then a cached count without the keys in
between.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from math import inf
from typing import Final

from ostraka.database.commands import ListDeletions, Range, RangeDone
from ostraka.database.etcd_enums import SortTarget
from ostraka.database.mvcc import BYTES_PER_ROW_COST, OPEN_END, history, is_limited_before_sorting, present_rows
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group

BLOCK_KEYS = 250
"""The number of keys in a new block."""

MAX_KEYS_READ = 2 * BLOCK_KEYS
"""Maximum number of keys that are read at each end of a range. Larger blocks are divided before."""

MIN_CACHED_COUNT = 100
"""The smallest count that is cached by its revision."""

MAX_CHANGES_READ = 500
"""Maximum number of changes that are read to find a count at an earlier revision. A large change counts as several."""

MAX_CACHED_COUNTS = 2_000
"""Maximum number of cached counts. Above it, the oldest count is removed."""

MAX_RANGE_KEY_BYTES: Final = 1 << 10
"""Maximum size of a range's two keys together, in bytes. The counts of other ranges are not cached."""


class RangeCounts:
    """The known counts of one member."""

    def __init__(self, group: Group) -> None:
        self._group: Final = group
        self._counts: Final[dict[tuple[bytes, bytes, int], int]] = {}  # By range and revision.
        # The first possible row of each block, in order. The last block is empty: it marks the end of all keys.
        self._starts: list[bytes] = []
        self._sizes: list[float] = []  # The number of keys in each block. `inf`: not counted yet.
        self._forget_blocks()

    def has_hidden_keys(self, query: Range) -> bool:
        """True if the counts of this range must not be used, since they may include keys of a large deletion."""
        stop = None if query.range_end == OPEN_END else query.range_end
        return any(each.overlaps(query.key, stop) for each in self._group.query(ListDeletions()))

    def count(self, query: Range, revision: int) -> int | None:
        """The number of keys in the range of this query, or None if it is not known.

        `revision`: the store's present revision. The query's revision must be readable.
        """
        if OPEN_END < query.range_end <= query.key:
            return 0
        moment = _revision_read(query, revision)
        known = self._counts.get((query.key, query.range_end, moment))
        if known is not None:
            return known
        count, left = self.present_count(query), MAX_CHANGES_READ
        if count is None or moment == revision:
            return count
        for change in history(self._group.table, moment + 1):
            if left <= 0:
                return None
            left -= 1 + len(change.value) // BYTES_PER_ROW_COST
            if query.key <= change.key and (query.range_end == OPEN_END or change.key < query.range_end):
                count += (change.version == 0) - (change.version == 1)
        return count

    def known_before(self, query: Range) -> tuple[bytes, int] | None:
        """The nearest earlier start of this range with a cached count, and this count."""
        earlier = [
            (key, count)
            for (key, range_end, moment), count in self._counts.items()
            if moment == query.revision and range_end == query.range_end and key < query.key
        ]
        return max(earlier, default=None)

    def present_count(self, query: Range) -> int | None:
        """The present number of keys in the range, or None if `count_blocks` must be called first."""
        start, stop = present_rows(query.key, query.range_end)
        starts = self._starts
        first, last = bisect_left(starts, start), bisect_right(starts, stop) - 1
        total: float = 0
        ends = [(start, stop)]  # The whole range, if it is within one block.
        if first <= last:
            total, ends = sum(self._sizes[first:last]), [(start, starts[first]), (starts[last], stop)]
        if total == inf:
            return None
        for begin, end in ends:
            if begin < end:
                count, upto = self._group.table.count(begin, end, MAX_KEYS_READ)
                if upto != end:
                    return None
                total += count
        return int(total)

    def count_blocks(self, query: Range) -> Iterator[None]:
        """Make the present count of this range known. Works in small steps, and keys may change between them."""
        if self._applied not in self._group.observers:
            self._group.observers.append(self._applied)
            self._group.on_installed.append(self._forget_blocks)
        at, stop = present_rows(query.key, query.range_end)
        while at < stop:
            at = self._count_block(at, stop)
            yield

    def _count_block(self, start: bytes, stop: bytes) -> bytes:
        """Make a new block of the next rows from `start` on, unless they are in a small block. Returns its end."""
        number = bisect_right(self._starts, start) - 1
        begin, end = self._starts[number : number + 2]
        size = self._sizes[number]
        if size <= MAX_KEYS_READ:
            return end
        count, upto = self._group.table.count(start, min(end, stop), BLOCK_KEYS)
        blocks = {begin: inf, start: count}  # This is a single block if `begin` is `start`.
        if upto < end:
            blocks[upto] = size - count if begin == start else inf
        self._starts[number : number + 1], self._sizes[number : number + 1] = blocks.keys(), blocks.values()
        return upto

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        starts, sizes = self._starts, self._sizes
        for change in outcome.changes:
            if change.old is None:
                sizes[bisect_right(starts, b"c" + change.key) - 1] += 1
            elif change.new is None:
                self._removed(change.key)
        for key in outcome.removed_keys:
            self._removed(key)

    def _removed(self, key: bytes) -> None:
        starts, sizes = self._starts, self._sizes
        number = bisect_right(starts, b"c" + key) - 1
        sizes[number] -= 1
        if number and not sizes[number]:
            # Join this empty block to the one before it, and to the one after it if neither is counted.
            end = number + 1 + (sizes[number - 1] == sizes[number + 1] == inf)
            del starts[number:end], sizes[number:end]

    def _forget_blocks(self) -> None:
        self._starts[:], self._sizes[:] = present_rows(b"", OPEN_END), (inf, 0)

    def remember(self, query: Range, found: RangeDone) -> None:
        """Cache the count of a range that was read.

        If a limit has cut off the reply, cache also the count of the remaining keys: the client may read them next.
        """
        moment = _revision_read(query, found.revision)
        self._remember(query.key, query.range_end, moment, found.count)
        if found.more and is_limited_before_sorting(query) and query.sort_target == SortTarget.KEY:
            self._remember(found.kvs[-1].key + b"\0", query.range_end, moment, found.count - len(found.kvs))

    def _remember(self, key: bytes, range_end: bytes, moment: int, count: int) -> None:
        if count >= MIN_CACHED_COUNT and len(key) + len(range_end) <= MAX_RANGE_KEY_BYTES:
            name = key, range_end, moment
            self._counts.pop(name, None)
            if len(self._counts) == MAX_CACHED_COUNTS:
                del self._counts[next(iter(self._counts))]
            self._counts[name] = count


def _revision_read(query: Range, revision: int) -> int:
    """The revision at which the query reads."""
    return query.revision if query.revision > 0 else revision
