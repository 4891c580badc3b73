"""Durable hints: rows with acknowledged writes that too few owners have. `background.handoff` delivers them.

They are kept apart from the replica's own rows, so no change of the ring removes them. Only the disk limits them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

import msgspec

from ostraka.buckets.causality import Actor, Context, Dot
from ostraka.buckets.messages import Row
from ostraka.buckets.placement import partition_of
from ostraka.buckets.state.data import decoded, encoded, merged
from ostraka.buckets.state.merkle import root_of, rows_of
from ostraka.buckets.state.replica_layout import DURABLE_HINT, HINT_CLOCK, HINTS_REFUSED
from ostraka.buckets.state.store import Store, key_in, row_key
from ostraka.database.row_kinds import end
from ostraka.model.ids import Count

_decode_clock: Final = msgspec.msgpack.Decoder(Context).decode


class DurableHints:
    """The durable hints of one replica, and the actors under which it writes as a stand-in."""

    def __init__(self, store: Store) -> None:
        self._store: Final = store
        self.size = 0
        self.first_epoch: Count = int.from_bytes(store.get(HINTS_REFUSED) or b"", "big")  # See `refuse_before`.
        self.counts: Final = Counter[tuple[Count, int]]()  # For each bucket and partition that has hints.
        self.delivered: Final[set[tuple[Count, int]]] = set()  # Joining owners got these hints in this epoch.
        # The last write as a stand-in in each partition. It is not stored, since the disk may go back to an older copy.
        self.last_writes: Final[dict[tuple[Count, int], Dot]] = {}
        for stored_key, value in store.scan(DURABLE_HINT, end(DURABLE_HINT)):
            self._count(stored_key, 1, len(stored_key) + len(value))

    def _count(self, stored_key: bytes, rows: int, size: int) -> None:
        partition = int.from_bytes(stored_key[1:5], "big"), partition_of(key_in(stored_key))
        self.size += size
        self.counts[partition] += rows
        if not self.counts[partition]:
            del self.counts[partition]

    def refuse_before(self, epoch: Count) -> None:
        """Accept no hints under earlier rings. After a start, a default group that lags may give one of them again."""
        self.first_epoch = epoch
        self._store.put(HINTS_REFUSED, epoch.to_bytes(8, "big"))

    def row(self, bucket: Count, key: bytes) -> Row | None:
        stored = self._store.get(_hint_key(bucket, key)) if self.counts else None
        return None if stored is None else decoded(stored)

    def keep(self, bucket: Count, key: bytes, row: Row) -> None:
        """Merge a row into the hint for its key."""
        stored_key = _hint_key(bucket, key)
        old = self._store.get(stored_key)
        new = encoded(merged(None if old is None else decoded(old), row))
        self._store.put(stored_key, new)
        self._count(stored_key, int(old is None), len(stored_key) + len(new) if old is None else len(new) - len(old))

    def scan(self, bucket: Count, partition: int, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """The encoded hints of a partition after this row key, with their row keys."""
        start, stop = rows_of(bucket, root_of(partition))
        return self._store.scan(max(DURABLE_HINT + start[1:], after + b"\0"), DURABLE_HINT + stop[1:])

    def remove(self, hints: list[tuple[bytes, bytes]]) -> None:
        """Remove hints that `scan` has returned, except for those that have changed since."""
        for stored_key, value in hints:
            if self._store.get(stored_key) == value:
                self._store.put(stored_key, None)
                self._count(stored_key, -1, -len(stored_key) - len(value))

    def clock(self, bucket: Count, partition: int) -> Context:
        """The writes that this replica has made as a stand-in, and that no owner's clock has yet."""
        stored = self._store.get(_clock_key(bucket, partition))
        return {} if stored is None else _decode_clock(stored)

    def note_write(self, bucket: Count, partition: int, actor: Actor, count: Count) -> None:
        self.last_writes[bucket, partition] = actor, count
        clock = {**self.clock(bucket, partition), actor: count}
        self._store.put(_clock_key(bucket, partition), msgspec.msgpack.encode(clock))

    def end_actors(self, bucket: Count, partition: int) -> None:
        """Forget the clock, so that hints can be removed. An actor without its writes must end: see `causality`."""
        self.last_writes.pop((bucket, partition), None)
        self._store.put(_clock_key(bucket, partition), None)


def _hint_key(bucket: Count, key: bytes) -> bytes:
    return DURABLE_HINT + row_key(bucket, key)[1:]


def _clock_key(bucket: Count, partition: int) -> bytes:
    return HINT_CLOCK + bucket.to_bytes(4, "big") + partition.to_bytes(1, "big")
