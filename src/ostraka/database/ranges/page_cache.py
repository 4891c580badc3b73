"""The packed pages of recent lists, so that programs that list the same keys share the work.

A cached page has exactly the current keys between its bounds, and any change between them drops it. So it is valid from
the revision at which it was read. Pages don't overlap, and a list may use any part of one.

Evidence: tests/database/ranges/test_page_cache.py, tests/sharding/test_cached_lists.py.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Sequence
from typing import Final

from ostraka.database import layout

PAGE_OVERHEAD_BYTES: Final = 600
"""Memory in bytes that a page takes besides its bounds, keys and offsets."""

_OFFSET_BYTES: Final = 8


class CachedPage:
    """The keys between two current rows, as fields of a `RangeResponse`."""

    def __init__(self, start: bytes, stop: bytes, has_values: bool, since: int, packed: bytes, count: int) -> None:
        self.start: Final = start
        self.stop: Final = stop
        self.has_values: Final = has_values
        self.since: Final = since  # The revision from which it is valid.
        self.size: Final = PAGE_OVERHEAD_BYTES + len(start) + len(stop) + len(packed) + _OFFSET_BYTES * count
        self._packed: Final = packed
        self._count: Final = count
        self._offsets: Sequence[int] = ()  # Of each key, and of the end. Empty until a list needs a part of the page.

    def index_of(self, name: bytes) -> int:
        """The number of keys before this current row."""
        if name <= self.start:
            return 0
        if name >= self.stop:
            return self._count
        return bisect_left(range(self._count), name, key=self.name_at)

    def name_at(self, index: int) -> bytes:
        """The current row of the key at this position."""
        pair, _ = _field_at(self._packed, self._offset(index))
        start, end = _field_at(self._packed, pair)
        return layout.CURRENT + self._packed[start:end]

    def part(self, first: int, end: int) -> bytes:
        """The packed keys between two positions."""
        if end - first == self._count:
            return self._packed
        return self._packed[self._offset(first) : self._offset(end)]

    def _offset(self, index: int) -> int:
        if not self._offsets:
            offsets = [0]
            for _ in range(self._count):
                offsets.append(_field_at(self._packed, offsets[-1])[1])
            self._offsets = array("Q", offsets)
        return self._offsets[index]


def _field_at(packed: bytes, at: int) -> tuple[int, int]:
    """The start and end of a protobuf field's content. The field has a tag of one byte, and a length."""
    length = shift = 0
    while True:
        at += 1
        length |= (packed[at] & 0x7F) << shift
        if packed[at] < 0x80:
            return at + 1, at + 1 + length
        shift += 7


class _SortedPages:
    """The pages with values, or those without."""

    def __init__(self) -> None:
        self._stops: Final[list[bytes]] = []
        self._pages: Final[list[CachedPage]] = []

    def is_empty(self) -> bool:
        return not self._pages

    def first_from(self, name: bytes) -> CachedPage | None:
        if not self._pages:
            return None
        index: int = bisect_right(self._stops, name)
        return self._pages[index] if index < len(self._pages) else None

    def add(self, page: CachedPage) -> None:
        index = bisect_left(self._stops, page.stop)
        self._stops.insert(index, page.stop)
        self._pages.insert(index, page)

    def remove(self, page: CachedPage) -> None:
        index = bisect_left(self._stops, page.stop)
        del self._stops[index]
        del self._pages[index]


class PageMemory:
    """The memory for the pages of all tables on a node. The pages of a table that is gone are evicted in their turn."""

    def __init__(self, max_bytes: int = 0) -> None:
        self.max_bytes = max_bytes  # 0: lists don't use the cache.
        self.size = 0  # In bytes.
        self._by_use: Final[OrderedDict[CachedPage, _SortedPages]] = OrderedDict()  # The least recently used is first.

    def add(self, page: CachedPage, owner: _SortedPages) -> None:
        """Count a new page, and evict pages down to the limit."""
        self._by_use[page] = owner
        self.size += page.size
        while self.size > self.max_bytes:
            self.drop(next(iter(self._by_use)))

    def note_use(self, page: CachedPage) -> None:
        self._by_use.move_to_end(page)

    def drop(self, page: CachedPage) -> None:
        self._by_use.pop(page).remove(page)
        self.size -= page.size


class PageCache:
    """The cached pages of one table."""

    def __init__(self) -> None:
        self._with_values: Final = _SortedPages()
        self._without_values: Final = _SortedPages()
        self._memory: PageMemory | None = None  # None until a page is added.

    def is_empty(self) -> bool:
        return self._with_values.is_empty() and self._without_values.is_empty()

    def first_from(self, name: bytes, has_values: bool) -> CachedPage | None:
        """The page whose range has this current row, or else the next page."""
        return self._kind(has_values).first_from(name)

    def add(self, page: CachedPage, memory: PageMemory) -> None:
        """Add a page that overlaps no other. All pages of a table are in the same memory."""
        self._memory = memory
        kind = self._kind(page.has_values)
        kind.add(page)
        memory.add(page, kind)

    def note_changes(self, first: bytes, last: bytes) -> None:
        """Report that any keys from the first to the last one may have changed."""
        if self._memory is None:
            return
        name = layout.CURRENT + first
        for kind in (self._with_values, self._without_values):
            while (page := kind.first_from(name)) is not None and page.start <= layout.CURRENT + last:
                self._memory.drop(page)

    def _kind(self, has_values: bool) -> _SortedPages:
        return self._with_values if has_values else self._without_values
