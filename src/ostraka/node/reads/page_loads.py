"""Prefetching for lists: threads load the large values of a page in parallel, before the page is read.

A large value is stored only in the history, in the order of writing (`database.rows.stubs`). So a list needs one random
read for each value. A load only brings these rows into the store's cache. The page then reads the table as usual, so
its result never depends on the load, whatever has happened meanwhile.

Each load also reads ahead by one page, so that the disk works while the event loop sends.

Prefetching costs CPU time if nearly all values are in the kernel's cache. So it runs without breaks only while the
process reads at least 4 MB/s from the disk. This rule counts bytes, so it can't tell a fast disk from a slow one. With
a slow disk, the threads repay their cost even if few values are missing from the cache. With a fast one, such a list
takes longer than without them. Where the system counts no disk reads, as under gVisor, nothing is prefetched.

Evidence: tests/server/services/kv/test_cold_lists.py. Design: docs/decisions/0036-long-work-is-done-in-steps.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from ostraka.database import layout
from ostraka.database.commands import Range
from ostraka.database.mvcc import (
    UNLIMITED_ROWS,
    change_id_of,
    current_row_bounds,
    is_stub,
    last_change_id,
    linked_change_upto,
    needs_values,
    row_cost,
)
from ostraka.database.ranges.order import ends_at_limit
from ostraka.database.ranges.pages import LOOKUP_COST
from ostraka.database.rows.table import MvccTable
from ostraka.errors import StorageError
from ostraka.node.scheduling.scheduler import ROWS_PER_TURN
from ostraka.storage.table.backing import Pair
from ostraka.storage.table.table import Prefetcher

MAX_SMALL_RUN: Final = 8
"""A load ends after this many consecutive small rows, so that lists of small values are not scanned twice."""

MIN_LOADED_ROWS: Final = ROWS_PER_TURN // 4
"""A page of a lower cost gets no load: threads would slow down short lists. This is about 20 values of 10 kB."""


def plan_load(
    prefetcher: Prefetcher, table: MvccTable, query: Range, revision: int, backwards: bool
) -> PageLoad | None:
    """The load for the first page of a query, or None if that page is short or has no large values."""
    start, stop = current_row_bounds(query.key, query.range_end)
    if not (table.has_stubs and query.range_end and start < stop and needs_values(query)):
        return None
    load = PageLoad(prefetcher, table.prefix, revision)
    try:
        current = table.with_stubs().scan(start, stop, backwards)
        if ends_at_limit(query, backwards):
            current = islice(current, min(query.limit, UNLIMITED_ROWS) + 1)  # One more key tells that more exist.
        return load if load.cover(current) else None
    except StorageError:  # The page itself reports it.
        return None


class PageLoad:
    """The rows of the history that a page and its successor need from the disk."""

    def __init__(self, prefetcher: Prefetcher, prefix: bytes, revision: int) -> None:
        self.rows = 0  # The size of the page, as the `max_rows` of a `PageReader`.
        self._prefetcher: Final = prefetcher
        self._history: Final = prefix + layout.HISTORY
        self._last: Final = last_change_id(revision)
        self._keys: list[bytes] = []
        self._keys_ahead: list[bytes] = []

    @property
    def is_needed(self) -> bool:
        """False if both pages seem to be in memory."""
        return bool(self._keys or self._keys_ahead)

    def cover(self, current: Iterator[Pair]) -> bool:
        """Cover the first two pages of these current rows. Returns False if the first one needs no load."""
        keys, self.rows = self._take_page(current)
        if not keys or self.rows < MIN_LOADED_ROWS:
            return False
        keys_ahead, _ = self._take_page(current)
        self._keys = self._unless_in_memory(keys)
        self._keys_ahead = self._unless_in_memory(keys_ahead)
        return True

    def begin(self, done: Callable[[], None]) -> None:
        """`done` is called later in the event loop, when the page's own rows are in memory."""
        self._prefetcher.load_all(self._keys, self._earlier_version, done)
        self._prefetcher.load_all(self._keys_ahead, self._earlier_version, lambda: None)

    def _take_page(self, current: Iterator[Pair]) -> tuple[list[bytes], int]:
        """Returns the store's keys of the page's large values, and the cost of all its rows."""
        keys: list[bytes] = []
        last_earlier: bytes | None = None
        cost = cost_of_earlier = small_run = 0
        for _, row in current:
            if is_stub(row):
                small_run = 0
                keys.append(self._history + change_id_of(row))
                if earlier := self._earlier_version(row):
                    last_earlier = earlier
                    cost_of_earlier += LOOKUP_COST + row_cost(row)  # If the earlier value is equally large.
            else:
                small_run += 1
            cost += row_cost(row)
            if cost >= ROWS_PER_TURN or small_run == MAX_SMALL_RUN:
                break
        # Threads find earlier versions by themselves. This one is for `_unless_in_memory`, since it may be on the disk
        # while the newest versions are in memory.
        if last_earlier:
            keys.append(last_earlier)
        return keys, cost + cost_of_earlier

    def _earlier_version(self, row: bytes) -> bytes | None:
        """The key of the row that the page needs next, if this one is later than its revision. Threads call it, too."""
        if change_id_of(row) <= self._last:
            return None
        earlier = linked_change_upto(row, self._last)
        return self._history + earlier if earlier else None

    def _unless_in_memory(self, keys: list[bytes]) -> list[bytes]:
        """These keys, or none if both ends are in memory. A check of each one would take as long as reading it."""
        return [] if all(map(self._prefetcher.is_in_memory, keys[-1:] + keys[:1])) else keys
