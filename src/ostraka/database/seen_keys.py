"""The keys that a restore has written to a table that was empty."""

from __future__ import annotations

from typing import Final
from zlib import crc32


class SeenKeys:
    """A Bloom filter with one hash. It saves two lookups in the table for the first change of most keys."""

    def __init__(self, bits: int) -> None:
        self._bytes: Final = bytearray(bits // 8 + 1)
        self._bits: Final = bits

    def add(self, key: bytes) -> bool:
        """Add a key. Returns False if it is certainly new."""
        bit = crc32(key) % self._bits
        before = self._bytes[bit >> 3]
        after = before | 1 << (bit & 7)
        self._bytes[bit >> 3] = after
        return after == before

    def may_have(self, key: bytes) -> bool:
        """False if this key was certainly not added."""
        bit = crc32(key) % self._bits
        return self._bytes[bit >> 3] & 1 << (bit & 7) != 0
