"""The result of a range query, combined from pages: the limit, the order, the count, and the parts of a stream.

As in etcd, `count` ignores limit and filters, a requested revision of 0 or less means the current one, and without an
explicit order or a filter the limit is applied before sorting.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from enum import Enum
from typing import Final

from msgspec.structs import replace

from ostraka.api.packing import pack_more_keys, pack_range_end
from ostraka.database import mvcc
from ostraka.database.commands import Failure, KeyValue, Range, RangeDone
from ostraka.database.etcd_enums import SortTarget
from ostraka.database.ranges.indexes import RangeIndexes
from ostraka.database.ranges.order import ends_at_limit, has_surplus, is_as_stored, sort, wants_last_keys
from ostraka.database.ranges.pages import Page, PageReader
from ostraka.model.machine import TableView

BYTES_PER_STEP: Final = 2 << 20
"""Approximate size of the decoded keys that are packed without a pause."""

PAIRS_PER_STEP: Final = 500
"""Maximum number of decoded keys that are packed without a pause."""


class Counting(Enum):
    """The time at which a read with a limit counts the keys of its range."""

    NEVER = 0  # The count is 0 if more keys exist.
    FIRST = 1  # Counting is cheapest while the revision is still the newest.
    LAST = 2  # Only if keys are left unread. This saves a round trip if pages come from other nodes.
    ITEMS = 3  # As `LAST`, but a query for only the count follows `model.queue_items.COUNT_ITEMS`.


class Listing:
    """One range read, without I/O. Its driver reads a page of `unread` and calls `add`, until `is_complete`."""

    def __init__(self, query: Range, revision: int, counting: Counting = Counting.LAST, packs: bool = False) -> None:
        """`revision`: that of the reply's header. `packs`: the driver will call `pack`, and not `result`."""
        self.revision: Final = revision
        self.packs: Final = packs and not query.count_only and is_as_stored(query)  # True if pages may be packed.
        self.item_depth: Final = query.key.count(b"/") if counting is Counting.ITEMS and query.count_only else 0
        self.unread = query
        self.backwards = wants_last_keys(query) and not query.count_only  # The direction of the next page.
        self.is_complete = False
        self.parts: list[bytes] = []  # The `RangeResponse`, after `pack`.
        self.size = 0  # Approximate memory of the collected keys, in bytes.
        self.found = 0  # The number of collected keys, with those that were dropped or sent.
        self._query: Final = query
        self._counting: Final = counting
        self._pairs: Final[list[KeyValue]] = []
        self._packed: Final[deque[bytes]] = deque()
        self._count = 0
        self._is_counted = False  # True if `_count` comes from pages of its own.
        self._has_keys = query.count_only  # True if at most the count is missing.
        if counting is Counting.FIRST and query.range_end and ends_at_limit(query, self.backwards):
            self._begin_count()

    def add(self, page: Page) -> None:
        """Add the first page of `unread`."""
        query, unread = self._query, self.unread
        if unread.count_only or not self._is_counted:
            self._count += page.count
        limit = query.limit
        if not unread.count_only:
            is_limited = ends_at_limit(query, self.backwards)
            self._collect(page, limit - self.found if is_limited else mvcc.UNLIMITED_ROWS)
            self._has_keys = not page.bound or (is_limited and self.found > limit)
            if self._has_keys:
                self._end_keys(bool(page.bound))
                return
            limit = max(limit - self.found, 1) if is_limited else limit  # At the limit, one key tells that more exist.
        if page.bound and self.backwards:
            self.unread = replace(unread, range_end=page.bound, limit=limit)
        elif page.bound:
            self.unread = replace(unread, key=page.bound, limit=limit)
        elif self._has_keys or not self._count:
            self.is_complete = True
        else:
            self.unread, self.backwards = query, wants_last_keys(query)

    def _collect(self, page: Page, keys_left: int) -> None:
        """Keep the keys of a page that may be in the result. `room`: the number of keys up to the limit."""
        if self.packs:
            self.found += page.count
            if keys_left > 0 and page.count:
                # A data group's fast path for a single key does not pack it.
                self._packed.append(page.packed or pack_more_keys(page.pairs[:keys_left]))
                self.size += len(self._packed[-1]) + mvcc.PAIR_BYTES * min(page.count, keys_left)
            return
        pairs = page.pairs[: keys_left + 1]
        self._pairs.extend(pairs)
        self.found += len(pairs)
        self.size += size_of(pairs)
        if has_surplus(self._query.limit, self._pairs):
            sort(self._query, self._pairs)
            self.size = size_of(self._pairs)

    def _end_keys(self, has_unread: bool) -> None:
        if self._counting is Counting.NEVER and self._has_more():
            self.is_complete, self._count = True, 0
        elif not has_unread or self._is_counted:
            self.is_complete = True
        else:
            self._begin_count()

    def _begin_count(self) -> None:
        """Count the whole range. Unlike its unread rest, it often begins with a block of `key_counts`."""
        self.unread, self.backwards = replace(self._query, count_only=True), False
        self._count, self._is_counted = 0, True

    def take_part(self) -> bytes:
        """Remove the packed keys that a stream can send now, if any. Call it after each page.

        The last key must come with the header and the count, because Kubernetes stops reading at its limit.
        """
        return self._packed.popleft() if len(self._packed) > 1 else b""

    def result(self) -> RangeDone:
        """The result of a complete read."""
        return RangeDone(self.revision, tuple(self._take_pairs()), self._has_more(), self._count)

    def pack(self, header: bytes) -> Iterator[None]:
        """Set `parts` after a complete read. Decoded keys are packed in several steps."""
        parts = [header, *self._packed]
        self._packed.clear()
        for number, part in enumerate(self._pack_pairs()):
            if number:
                yield
            parts.append(part)
        parts.append(pack_range_end(self._has_more(), self._count))
        self.parts = parts

    @property
    def response(self) -> bytes:
        """A copy of `parts` in one block."""
        return b"".join(self.parts)

    def _has_more(self) -> bool:
        return 0 < self._query.limit < self.found or self.item_depth > 0

    def _pack_pairs(self) -> Iterator[bytes]:
        pairs = deque(self._take_pairs())
        while pairs:
            part: list[KeyValue] = []
            size = 0
            while pairs and len(part) < PAIRS_PER_STEP and size < BYTES_PER_STEP:
                part.append(pairs.popleft())
                size += len(part[-1].key) + len(part[-1].value)
            yield pack_more_keys(part)

    def _take_pairs(self) -> list[KeyValue]:
        query = self._query
        sort(query, self._pairs)
        pairs = self._pairs[: query.limit if self._has_more() else None]
        self._pairs.clear()
        if query.keys_only and query.sort_target == SortTarget.VALUE:  # With other targets, they have no values.
            return [replace(pair, value=b"") for pair in pairs]
        return pairs


def size_of(pairs: Iterable[KeyValue]) -> int:
    """The size of these pairs, as `database.results` counts it."""
    return sum([mvcc.PAIR_BYTES + len(pair.key) + len(pair.value) for pair in pairs])


def read_range(
    table: TableView, query: Range, revision: int, compact_revision: int, indexes: RangeIndexes | None = None
) -> RangeDone | Failure:
    """Answer a range query at once. `revision`: the store's current one."""
    if query.key and query.revision <= 0 and mvcc.is_point_read(query):
        pair = mvcc.current(table, query.key)  # A fast path for the most frequent query.
        return RangeDone(revision) if pair is None else RangeDone(revision, (pair,), False, 1)
    if refused := mvcc.range_error(query):
        return refused
    if query.revision > 0 and (refused := mvcc.revision_error(query.revision, revision, compact_revision)):
        return refused
    listing, reader = Listing(query, revision), PageReader(table, revision, indexes)
    while not listing.is_complete:
        listing.add(reader.read(listing.unread, max(query.revision, 0) or revision, listing.backwards, False))
    return listing.result()
