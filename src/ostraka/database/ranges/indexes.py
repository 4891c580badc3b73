"""The indexes of one table in memory, which save range reads from reading keys that they don't return.

Reads create the indexes, so they differ between replicas. Only the speed of a command may depend on them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from ostraka.database import mvcc
from ostraka.database.commands import Range
from ostraka.database.ranges.creation_order import CreationOrder
from ostraka.database.ranges.key_counts import KeyCounts
from ostraka.database.ranges.page_cache import PageCache
from ostraka.model.machine import Change, TableView

MAX_INDEXES: Final = 8
"""Maximum number of orders, and of kinds of counted items. Each one slows down writes. The oldest is dropped."""

MIN_ORDERED_KEYS: Final = 16
"""Number of keys from which a prefix gets an order."""

MAX_ROWS_TO_ORDER: Final = 2_000
"""Maximum number of rows that are read at once to create an order. A large row counts as several."""

MAX_ORDERED_BYTES: Final = 1 << 20
"""Total size of an order's keys, above which it is dropped."""


class RangeIndexes:
    """The indexes of one table. Their owner reports each change of the table, or replaces this object."""

    def __init__(self, newest: int) -> None:
        """`newest`: the table has no later change."""
        self.keys: Final = KeyCounts(newest)
        self.orders: Final[dict[bytes, CreationOrder]] = {}  # By their prefixes.
        self.pages: Final = PageCache()
        self._counts: Final = [self.keys]  # The counts of items follow.

    def note_changes(self, changes: Sequence[Change]) -> None:
        """Report the changes of an entry."""
        for change in changes:
            if not self.pages.is_empty():
                self.pages.note_changes(change.key, change.key)
            if change.old is None or change.new is None:
                for counts in self._counts:
                    counts.note(change.key, change.revision, 1 if change.old is None else -1)
        for prefix, order in list(self.orders.items()):
            for change in changes:
                if change.key.startswith(prefix):
                    order.note(change.key, change.new, change.revision)
            if not 0 < order.key_bytes <= MAX_ORDERED_BYTES:
                del self.orders[prefix]

    def note_removed(self, keys: Sequence[bytes], revision: int) -> None:
        """Report hidden keys whose rows are gone now. They were deleted earlier, but no read has used their blocks."""
        if keys:
            self.orders.clear()  # The entry may have created one of these keys, before or after its removal.
            ordered = sorted(keys)
            self.pages.note_changes(ordered[0], ordered[-1])
            for counts in self._counts:
                counts.note_deleted(ordered, revision)

    def note_compaction(self, compacted: int) -> None:
        """Report the compact revision."""
        for counts in self._counts:
            counts.note_compaction(compacted)

    def counts(self, item_depth: int) -> KeyCounts:
        """The counts of queue items with this number of slashes; 0: of all keys."""
        for counts in self._counts:
            if counts.item_depth == item_depth:
                return counts
        if len(self._counts) > MAX_INDEXES:
            del self._counts[1]
        self._counts.append(KeyCounts(self.keys.last_change, item_depth))
        return self._counts[-1]

    def add_order(self, table: TableView, query: Range, found: int) -> None:
        """Create the order for a query that `asks_for_waiters`, if it has found many keys, but not too many."""
        if found < MIN_ORDERED_KEYS or query.key in self.orders:
            return
        order, left = CreationOrder(self.keys.last_change), MAX_ROWS_TO_ORDER
        for row in mvcc.current_rows(mvcc.without_values(table), query.key, query.range_end):
            left -= mvcc.read_cost(row)
            if left < 0 or order.key_bytes > MAX_ORDERED_BYTES:
                return
            pair = mvcc.decode_metadata(row)
            order.note(pair.key, pair, 0)
        if len(self.orders) == MAX_INDEXES:
            del self.orders[next(iter(self.orders))]
        self.orders[query.key] = order
