"""A cache of the rows that were read recently."""

from __future__ import annotations

from typing import Final

from ostraka.storage.table.backing import Batch

ROW_OVERHEAD_BYTES: Final = 200
"""Memory in bytes that a row takes besides its key and value."""

UNKNOWN: Final = b"\x00nothing is known here of this key"
"""The result for a key that is not cached; compare it with `is`. None means that the key has no row."""


class RowCache:
    """Rows in two halves. When the hot half is full, it replaces the warm one. So a hit needs no bookkeeping."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes: Final = max_bytes
        self._hot: Batch = {}
        self._warm: Batch = {}
        self._hot_bytes = 0

    def get(self, key: bytes) -> bytes | None:
        value = self._hot.get(key, UNKNOWN)
        if value is UNKNOWN:
            value = self._warm.get(key, UNKNOWN)
            if value is not UNKNOWN:
                self.add(key, value)
        return value

    def add(self, key: bytes, value: bytes | None) -> None:
        """Cache a row that `get` has not found."""
        if self._max_bytes:
            self._set(key, value, len(key) + ROW_OVERHEAD_BYTES)

    def update(self, key: bytes, value: bytes | None) -> None:
        """Note that a row has changed."""
        before = self._hot.get(key, UNKNOWN)
        if before is not UNKNOWN:
            self._set(key, value, 0 if before is None else -len(before))
        elif key in self._warm:
            del self._warm[key]

    def clear(self) -> None:
        self._warm, self._hot, self._hot_bytes = {}, {}, 0

    def _set(self, key: bytes, value: bytes | None, extra_bytes: int) -> None:
        self._hot[key] = value
        self._hot_bytes += extra_bytes + (0 if value is None else len(value))
        if 2 * self._hot_bytes > self._max_bytes:
            self._warm, self._hot, self._hot_bytes = self._hot, {}, 0
