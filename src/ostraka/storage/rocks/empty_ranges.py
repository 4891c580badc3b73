"""Ranges of keys in which RocksDB has no rows, so that reads need not search them again.

Two kinds of reads would repeat a search. After a large deletion, each page of a scan would skip all tombstones up to
the next row. And each new key would be looked up in all files.

Evidence: tests/storage/test_empty_ranges.py.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

from ostraka.storage.table.backing import PREFIX_BYTES

MAX_SECTIONS: Final = 32
"""Maximum number of sections in memory, since each write checks all. The oldest is dropped."""

ASCENDING_MISSES = 16
"""Number of missing keys in ascending order after which a search for the next row is worth its cost."""

MISSES_PER_SEARCH: Final = 256
"""The same limit for misses in any order. Each new key is also looked up among the deleted ones, which may be few."""


class Section:
    """One kind of rows of one table. No row has start ≤ key < end."""

    def __init__(self, name: bytes) -> None:
        self.limit: Final = name + b"\xff"  # A longer range would end with each write of the next kind of rows.
        self.start = self.end = b""
        self._last_miss = b""
        self._misses = self._ascending = 0

    def lacks(self, key: bytes) -> bool:
        return self.start <= key < self.end

    def note_empty(self, start: bytes, end: bytes) -> None:
        """Report a range without rows in the current version."""
        self.start, self.end = start, min(end, self.limit)

    def note_miss(self, key: bytes) -> bool:
        """Report a lookup without a result. Returns True if the caller should search for the next row."""
        self._ascending = self._ascending + 1 if key > self._last_miss else 1
        self._last_miss, self._misses = key, self._misses + 1
        return (self._ascending % ASCENDING_MISSES == 0 or self._misses % MISSES_PER_SEARCH == 0) and key < self.limit


class EmptyRanges:
    """The last empty range that was found in each section of the common column family."""

    def __init__(self) -> None:
        self.version = 0  # Changes with each write. The ranges don't hold for an iterator of an earlier version.
        self._sections: Final[dict[bytes, Section]] = {}

    def section_of(self, key: bytes) -> Section:
        name, sections = key[: PREFIX_BYTES + 1], self._sections
        section = sections.get(name)
        if section is None:
            if len(sections) == MAX_SECTIONS:
                del sections[next(iter(sections))]
            section = sections[name] = Section(name)
        return section

    def note_write(self, keys: list[bytes]) -> None:
        """Report the sorted keys of a write. Each range keeps only its part after them."""
        self.version += 1
        for section in self._sections.values():
            if section.start < section.end and (index := bisect_left(keys, section.end)):
                section.start = max(section.start, keys[index - 1] + b"\0")
