"""The hints that a replica keeps in its table. `background.hints` accepts and delivers them."""

from __future__ import annotations

from itertools import islice
from typing import Final

from ostraka.buckets.messages import Row
from ostraka.buckets.state.data import decoded, encoded, merged
from ostraka.buckets.state.replica_layout import HINT
from ostraka.buckets.state.store import Store, row_key
from ostraka.model.ids import Count, NodeId

MAX_HINTS = 100_000
"""The maximum number of hints on a member. It refuses more, so a write may not reach W."""
MAX_HINT_BYTES: Final = 64 << 20
"""The maximum size of all hints on a member."""
BATCH_ROWS = 250


class Hints:
    """The hints that this replica keeps."""

    def __init__(self, store: Store) -> None:
        self._store: Final = store
        self.count = self.size = 0
        self.homes: Final[dict[NodeId, int]] = {}  # The number of hints for each owner.
        for stored_key, value in store.scan(HINT, HINT + b"\xff" * 9):
            self._count(stored_key, 1, len(stored_key) + len(value))

    def _count(self, stored_key: bytes, rows: int, size: int) -> None:
        home = int.from_bytes(stored_key[1:9], "big")
        self.count += rows
        self.size += size
        self.homes[home] = self.homes.get(home, 0) + rows
        if not self.homes[home]:
            del self.homes[home]

    def keep(self, home: NodeId, bucket: Count, key: bytes, row: Row) -> bool:
        """Keep a row for this owner. Returns False if there is no space."""
        stored_key = hint_key(home, row_key(bucket, key))
        old = self._store.get(stored_key)
        new = encoded(merged(None if old is None else decoded(old), row))
        size = len(new) - len(old) if old is not None else len(stored_key) + len(new)
        if self.size + size > MAX_HINT_BYTES or (old is None and self.count >= MAX_HINTS):
            return False
        self._store.put(stored_key, new)
        self._count(stored_key, old is None, size)
        return True

    def next(self, home: NodeId, max_bytes: int = MAX_HINT_BYTES) -> list[tuple[bytes, bytes]]:
        """The next hints for an owner, all of one bucket."""
        start = HINT + home.to_bytes(8, "big")
        batch, size = list[tuple[bytes, bytes]](), 0
        for stored_key, value in islice(self._store.scan(start, start + b"\xff" * 13), BATCH_ROWS):
            if (batch and stored_key[9:13] != batch[0][0][9:13]) or size >= max_bytes:
                break
            batch.append((stored_key, value))
            size += len(stored_key) + len(value)
        return batch

    def remove(self, hints: list[tuple[bytes, bytes]]) -> None:
        """Remove these hints, except for those that have changed since."""
        for stored_key, value in hints:
            if self._store.get(stored_key) == value:
                self._store.put(stored_key, None)
                self._count(stored_key, -1, -len(stored_key) - len(value))


def hint_key(home: NodeId, row: bytes) -> bytes:
    """The key under which the table stores this owner's hint for a row."""
    return HINT + home.to_bytes(8, "big") + row[1:]
