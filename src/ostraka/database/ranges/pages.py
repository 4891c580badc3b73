"""One page of a range in one table: its first or last keys at a revision, or their number.

A page holds no view of the table, so the table may change between two pages of a read.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Final

from msgspec.structs import replace

from ostraka.database import layout
from ostraka.database.commands import KeyValue, Range
from ostraka.database.mvcc import (
    UNLIMITED_ROWS,
    change_id_of,
    current_row_bounds,
    decode_metadata,
    decode_pair,
    existing_row_upto,
    is_filtered,
    key_of,
    last_change_id,
    matches_filters,
    needs_values,
    pair_offset,
    read_cost,
    scan_last_changes,
    without_values,
)
from ostraka.database.ranges.creation_order import asks_for_waiters
from ostraka.database.ranges.indexes import RangeIndexes
from ostraka.database.ranges.key_counts import is_counted
from ostraka.database.ranges.order import ends_at_limit, has_surplus, sort
from ostraka.database.ranges.page_cache import CachedPage, PageMemory
from ostraka.database.stored_pairs import add_stored_key
from ostraka.model.machine import TableView

LOOKUP_COST: Final = 3
"""The cost of finding an earlier version of a key, in rows of a scan."""

MIN_CACHED_KEYS = 16
"""Number of keys from which a page is cached. Locks and queues read a few keys, and change them soon."""

_CURRENT: Final = ord("c")
_Rows = Iterator[tuple[bytes, bytes]]


class Page:
    """A part of a range. It has either `pairs` or `packed` keys, or only their number."""

    def __init__(self, pairs: list[KeyValue], packed: bytes, count: int, bound: bytes) -> None:
        self.pairs: Final = pairs  # At least those that can be within the limit, and one more.
        self.packed: Final = packed  # The keys within the limit, as fields of a `RangeResponse`.
        self.count: Final = count  # The number of all keys in this part.
        self.bound: Final = bound  # The start of the unread part, or its end if read backwards. Empty: none is left.


def needs_indexes(query: Range, revision: int, newest: int) -> bool:
    """True if indexes can shorten this read. Until one does, writes need not update any."""
    return bool(query.range_end) and (query.count_only or revision < newest or asks_for_waiters(query))


def is_cacheable(query: Range, packs: bool, memory: PageMemory) -> bool:
    """True if the next page of a `Listing` may come from `PageReader.read_cached`."""
    return packs and bool(query.range_end) and not query.count_only and memory.max_bytes > 0


class PageReader:
    """Reads pages from the current state of a table."""

    def __init__(
        self,
        table: TableView,
        newest: int,
        indexes: RangeIndexes | None = None,
        max_rows: int = UNLIMITED_ROWS,
        more_rows: Callable[[], int] = lambda: 0,
    ) -> None:
        """`newest`: the table has no later change. Without `indexes`, all keys and deleted keys are read.

        A page ends after `max_rows`, unless `more_rows` then allows further ones. A large row counts as several.
        """
        self._table: Final = table
        self._newest: Final = newest
        self._indexes: Final = indexes
        self._max_rows: Final = max_rows
        self._more_rows: Final = more_rows
        self._is_outdated = False  # True once a page may have differed from the current keys.
        self._last_name = b""  # The row at which the last scan has stopped early.

    def read_cached(self, query: Range, revision: int, memory: PageMemory) -> Page:
        """Like `read` for packed keys, but through the cache of pages. The page may have more than `max_rows`."""
        start, stop = current_row_bounds(query.key, query.range_end)
        if self._indexes is None or start >= stop:
            return self.read(query, revision, False, True)
        cache, has_values = self._indexes.pages, needs_values(query)
        cached = cache.first_from(start, has_values)
        if cached is not None and cached.start <= start:
            if revision < cached.since:
                return self.read(query, revision, False, True)
            memory.note_use(cached)
            return _part_of(cached, start, stop, query.limit)

        # Read only up to the next cached page.
        end = stop if cached is None else min(cached.start, stop)
        page = self.read(query if end == stop else replace(query, range_end=end[1:]), revision, False, True)
        if page.bound:
            end = layout.CURRENT + page.bound
        count, packed_end = page.count, end
        if 0 < query.limit < count:  # The last key is counted, but not packed.
            count = query.limit
            packed_end = self._last_name
        closes_gap = cached is not None and packed_end == cached.start
        if not self._is_outdated and (count >= MIN_CACHED_KEYS or closes_gap):
            cache.add(CachedPage(start, packed_end, has_values, revision, page.packed, count), memory)
        return Page([], page.packed, page.count, end[1:] if end < stop else b"")

    def read(self, query: Range, revision: int, backwards: bool, packs: bool, item_depth: int = 0) -> Page:
        """The first page of a valid query at a readable revision. The other arguments are those of its `Listing`."""
        table = self._table if needs_values(query) else without_values(self._table)
        indexes, keys = self._indexes, _PageBuilder(query, backwards, packs, item_depth)
        last = last_change_id(revision) if revision < self._newest else b""
        if not query.range_end:
            self._look_up(table, query.key, last, keys)
            return keys.page(b"")
        start, stop = current_row_bounds(query.key, query.range_end)
        if start >= stop:
            return keys.page(b"")
        if indexes is not None and query.count_only:
            count, rest = indexes.counts(item_depth).count(self._table, start, stop, revision)
            return Page([], b"", count, rest[1:])
        order = indexes.orders.get(query.key) if indexes is not None and asks_for_waiters(query) else None
        if order is not None and order.since <= revision and (candidates := order.candidates(query)) is not None:
            for key in candidates:
                self._look_up(table, key, last, keys)
            keys.count = order.count
            return keys.page(b"")
        name, skipped = self._collect(self._scan(table, start, stop, revision, backwards), last, keys)
        self._last_name = name
        bound = layout.CURRENT + name[1:] + (b"" if backwards else b"\0")
        if not name or not start < bound < stop:
            bound = b""
        if indexes is not None:
            start, stop = (bound or start, stop) if backwards else (start, bound or stop)
            if last and indexes.keys.skips_later_keys(start, stop, revision):
                self._is_outdated = True
            indexes.keys.note_skipped(table, start, stop, revision, skipped)
            if asks_for_waiters(query):
                indexes.add_order(table, query, keys.count)
        return keys.page(bound[1:])

    def _look_up(self, table: TableView, key: bytes, last: bytes, keys: _PageBuilder) -> None:
        """Add one key, if it exists. `last`: the last change that is visible; empty: all are."""
        row = table.get(layout.CURRENT + key)
        if last:
            row = existing_row_upto(table, row or table.get(layout.DELETED + key), last)
        if row:
            keys.add(row)

    def _collect(self, rows: _Rows, last: bytes, keys: _PageBuilder) -> tuple[bytes, int]:
        """Fill a page. Returns the name of its last row if rows may follow, and the number of skipped rows."""
        left, skipped, is_past = self._max_rows, 0, bool(last)
        for name, row in rows:
            left -= read_cost(row)
            if is_past and change_id_of(row) > last:
                self._is_outdated = True
                row = existing_row_upto(self._table, row, last) or b""
                left -= LOOKUP_COST + read_cost(row)
            elif is_past and name[0] != _CURRENT:
                row = b""
            if len(row) == 0:
                skipped += 1
            elif not keys.add(row):
                return name, skipped
            if left <= 0:
                left = self._more_rows()
                if left <= 0:
                    return name, skipped
        return b"", skipped

    def _scan(self, table: TableView, start: bytes, stop: bytes, revision: int, backwards: bool) -> _Rows:
        """The last changes of at least those keys that existed at the revision."""
        if revision >= self._newest:
            return table.scan(start, stop, backwards)
        if self._indexes is None:
            return scan_last_changes(table, start, stop, backwards)
        return chain.from_iterable(self._indexes.keys.scans(table, start, stop, revision, backwards))


def _part_of(cached: CachedPage, start: bytes, stop: bytes, limit: int) -> Page:
    """The first page between two current rows. The cached page's range has `start`."""
    first = cached.index_of(start)
    count = cached.index_of(stop) - first
    if 0 < limit < count:
        packed = cached.part(first, first + limit)
        count = limit + 1
        end = cached.name_at(first + limit) + b"\0"
    else:
        packed = cached.part(first, first + count)
        end = cached.stop
    return Page([], packed, count, end[1:] if end < stop else b"")


class _PageBuilder:
    """The keys of a page while it is read."""

    def __init__(self, query: Range, backwards: bool, packs: bool, item_depth: int) -> None:
        self._item_depth: Final = item_depth
        self._query: Final = query
        self._packs: Final = packs
        self._only_counts: Final = query.count_only
        self._limit: Final = query.limit
        self._wanted: Final = query.limit if ends_at_limit(query, backwards) else UNLIMITED_ROWS
        self._is_filtered: Final = is_filtered(query)
        self._has_values: Final = needs_values(query)
        self._pairs: Final[list[KeyValue]] = []
        self._parts: Final[list[bytes]] = []
        self.count = 0

    def add(self, row: bytes) -> bool:
        """Add an existing key. Returns False if it is beyond the limit, so that the page is complete."""
        if self._only_counts:
            self.count += is_counted(key_of(row), self._item_depth)
            return True
        self.count += 1
        if self._packs:
            if self.count <= self._wanted:
                add_stored_key(self._parts, row, pair_offset(row), self._has_values)
            return self.count <= self._wanted
        pair = decode_pair(row) if self._has_values else decode_metadata(row)
        pairs = self._pairs
        if not self._is_filtered or matches_filters(self._query, pair):
            pairs.append(pair if self._has_values else replace(pair, value=b""))
            if has_surplus(self._limit, pairs):
                sort(self._query, pairs)
        return len(pairs) <= self._wanted

    def page(self, bound: bytes) -> Page:
        if 0 < self._limit < len(self._pairs) - 1:
            sort(self._query, self._pairs)
        return Page(self._pairs, b"".join(self._parts), self.count, bound)
