"""Finding the keys of a dict that are in a range."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping
from typing import Any, Final

MAX_INSERTED_KEYS: Final = 256
"""Maximum number of new keys that are inserted one by one. With more, all keys are sorted again."""


class SortedKeys:
    """The keys of a dict in their order. They are sorted only when a range is requested, so most keys never are."""

    def __init__(self, items: Mapping[bytes, Any]) -> None:
        """Call `add` for each key that is added to `items` later. Removals need no call."""
        self._items: Final = items
        self._sorted: list[bytes] | None = None  # None: they must be sorted again. May contain removed keys.
        self._added: Final[list[bytes]] = []

    def add(self, key: bytes) -> None:
        if self._sorted is not None:
            self._added.append(key)
            if len(self._added) > MAX_INSERTED_KEYS or len(self._sorted) > 2 * len(self._items) + MAX_INSERTED_KEYS:
                self._sorted = None

    def between(self, start: bytes, end: bytes | None) -> list[bytes]:
        """The keys from `start` up to `end`, without `end`. An empty `end`, or None, means no end."""
        keys = self._sorted
        if keys is None:
            keys = self._sorted = sorted(self._items)
        else:
            for key in self._added:
                index = bisect_left(keys, key)
                if index == len(keys) or keys[index] != key:
                    keys.insert(index, key)
        self._added.clear()
        first, stop = bisect_left(keys, start), bisect_left(keys, end) if end else len(keys)
        existing = [key for key in keys[first:stop] if key in self._items]
        keys[first:stop] = existing
        return existing
