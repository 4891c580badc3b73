"""The set of keys that a user may access, as disjoint ranges.

Follows:  etcd's `server/auth/range_perm_cache.go`: a user has the union of the permissions of all its roles.
Evidence: tests/simulation/workloads/test_permissions.py.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable

from ostraka.database.commands import Permission
from ostraka.database.mvcc import OPEN_END


def bounds(key: bytes, range_end: bytes) -> tuple[bytes, bytes | None]:
    """The first key of a range, and its excluded end; None if the range has no end.

    As in etcd, an empty range is treated as the single key `key`.
    """
    if range_end == OPEN_END:
        return key, None
    return key, range_end if range_end > key else key + b"\0"


class KeyRanges:
    """A set of keys: the union of the ranges of some permissions."""

    def __init__(self, permissions: Iterable[Permission]) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes | None] = []  # The end of each range is excluded; None: it has no end.
        for start, end in sorted(
            [bounds(permission.key, permission.range_end) for permission in permissions], key=lambda pair: pair[0]
        ):
            last = self._ends[-1] if self._ends else b""
            if last is None:
                break
            if self._ends and start <= last:
                self._ends[-1] = None if end is None else max(last, end)
            else:
                self._starts.append(start)
                self._ends.append(end)

    def has(self, key: bytes, range_end: bytes = b"") -> bool:
        """True if all keys of this range belong to the set."""
        position = bisect_right(self._starts, key) - 1
        if position < 0:
            return False
        last = self._ends[position]
        return last is None or (key < last and range_end != OPEN_END and range_end <= last)

    def end_after(self, key: bytes) -> bytes | None:
        """The end of the disjoint range that contains this key of the set; None if it has no end."""
        return self._ends[bisect_right(self._starts, key) - 1]

    def gaps(self) -> list[tuple[bytes, bytes]]:
        """The ranges of all other keys. An empty end means no end."""
        ends: list[bytes | None] = [b"", *self._ends]
        between = [(ends[index] or b"", start) for index, start in enumerate(self._starts) if start]
        last = ends[-1]
        return between if last is None else [*between, (last, b"")]

    def within(self, key: bytes, range_end: bytes) -> list[tuple[bytes, bytes]]:
        """The parts of a range that belong to the set, each given as in `Range`."""
        start, end = bounds(key, range_end)
        parts = []
        for own_start, own_end in zip(self._starts, self._ends, strict=True):
            first = max(start, own_start)
            last = end if own_end is None else own_end if end is None else min(end, own_end)
            if last is None or first < last:
                parts.append((first, OPEN_END if last is None else last))
        return parts
