"""Ranges of keys in which RocksDB has no rows, so that reads need not search them again.

Two kinds of reads would repeat a search. After a large deletion, each page of a scan would skip all tombstones up to
the next row. And new keys that arrive in their order would each be looked up in all files.

Evidence: tests/storage/test_empty_ranges.py.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

from ostraka.storage.table.families import PREFIX_BYTES

MAX_SECTIONS: Final = 32
"""Maximum number of sections with a known range, since each write checks all. The oldest is dropped."""

ASCENDING_MISSES = 16
"""Number of missing keys in ascending order after which a search for the next row is worth its cost."""


def section_end(key: bytes) -> bytes:
    """A bound for the ranges at this key. Without it, each write of the next kind of rows would end them."""
    return key[: PREFIX_BYTES + 1] + b"\xff"


class _Section:
    """One kind of rows of one table. No row has start ≤ key < end."""

    def __init__(self) -> None:
        self.start = self.end = b""
        self.last_miss = b""
        self.misses = 0


class EmptyRanges:
    """The last empty range that was found in each section of the common column family."""

    def __init__(self) -> None:
        self.version = 0  # Changes with each write. The ranges don't hold for an iterator of an earlier version.
        self._sections: Final[dict[bytes, _Section]] = {}

    def end_at(self, key: bytes) -> bytes | None:
        """The end of the empty range that contains this key, if one is known."""
        section = self._sections.get(key[: PREFIX_BYTES + 1])
        return section.end if section is not None and section.start <= key < section.end else None

    def add(self, start: bytes, end: bytes) -> None:
        """Report that the present version has no row with start ≤ key < end."""
        section = self._section(start)
        section.start, section.end = start, min(end, section_end(start))

    def note_miss(self, key: bytes) -> bool:
        """Report a lookup without a result. Returns True if the next lookups will probably follow this key."""
        section = self._section(key)
        section.misses = section.misses + 1 if key > section.last_miss else 1
        section.last_miss = key
        return section.misses % ASCENDING_MISSES == 0

    def note_write(self, keys: list[bytes]) -> None:
        """Report the sorted keys of a write. Each range keeps only its part after them."""
        self.version += 1
        for section in self._sections.values():
            if section.start < section.end and (place := bisect_left(keys, section.end)):
                section.start = max(section.start, keys[place - 1] + b"\0")

    def _section(self, key: bytes) -> _Section:
        name, sections = key[: PREFIX_BYTES + 1], self._sections
        if name not in sections:
            if len(sections) == MAX_SECTIONS:
                del sections[next(iter(sections))]
            sections[name] = _Section()
        return sections[name]
