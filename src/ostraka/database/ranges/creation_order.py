"""The keys under a prefix in the order of their creation. Each waiter of a lock asks for the key before its own."""

from __future__ import annotations

from bisect import bisect_left, insort
from typing import Final

from ostraka.database.commands import KeyValue, Range
from ostraka.database.etcd_enums import SortOrder, SortTarget

MAX_CANDIDATES: Final = 16
"""Maximum number of keys that are looked up at once. Their values may be large."""


def asks_for_waiters(query: Range) -> bool:
    """True for a query of the oldest or newest keys under a prefix that ends with a slash."""
    if query.sort_target != SortTarget.CREATE or query.sort_order == SortOrder.NONE or query.limit <= 0:
        return False
    is_folder = query.key.endswith(b"/") and query.range_end == query.key[:-1] + b"0"
    return is_folder and not (query.count_only or query.min_mod_revision or query.max_mod_revision)


class CreationOrder:
    """The current keys under one prefix."""

    def __init__(self, since: int) -> None:
        self.since = since  # The order holds from this revision on.
        self.count = 0
        self.key_bytes = 0
        self._created: Final[dict[bytes, int]] = {}
        self._order: Final[list[tuple[int, bytes]]] = []

    def note(self, key: bytes, pair: KeyValue | None, revision: int) -> None:
        """Report a key's change at this revision. None: it was deleted."""
        before, now = self._created.get(key), None if pair is None else pair.create_revision
        if before == now:
            return
        if before is not None:
            del self._order[bisect_left(self._order, (before, key))], self._created[key]
            self.key_bytes -= len(key)
        if now is not None:
            insort(self._order, (now, key))
            self._created[key] = now
            self.key_bytes += len(key)
        self.since, self.count = max(self.since, revision), len(self._order)

    def candidates(self, query: Range) -> list[bytes] | None:
        """The sorted keys within the query's limit, the next one, and those that were created together with it.

        None: they are too many for one page.
        """
        low = self._index_of(query.min_create_revision)
        high = self._index_of(query.max_create_revision + 1) if query.max_create_revision else self.count
        if high - low > query.limit and query.sort_order == SortOrder.DESCEND:
            low = self._index_of(self._order[high - 1 - query.limit][0])
        elif high - low > query.limit:
            high = self._index_of(self._order[low + query.limit][0] + 1)
        return sorted([key for _, key in self._order[low:high]]) if high - low <= MAX_CANDIDATES else None

    def before(self, revision: int) -> bytes:
        """The last key that was created before this revision; empty if there is none."""
        index = self._index_of(revision)
        return self._order[index - 1][1] if index else b""

    def _index_of(self, revision: int) -> int:
        return bisect_left(self._order, (revision, b""))
