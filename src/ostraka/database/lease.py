"""Leases: keys that are deleted when their owner stops sending keep-alives.

Follows:  Gray and Cheriton, SOSP '89, "Leases: An Efficient Fault-Tolerant Mechanism for Distributed File Cache
          Consistency"; etcd's Lease service for requests and replies.
Departs:  etcd's leader keeps renewals in memory, and a new leader must estimate them. Here a renewal is a command (one
          command has many renewals), and the deadline is replicated state, so a new leader changes no deadline. The
          time is that of the log entry, so the log alone decides whether a lease is due, even if a command comes late.
Evidence: tests/database/test_lease.py, tests/simulation/workloads/test_locks.py;
          docs/decisions/0007-leases.md has the argument.

A lease's deadline is in cluster time. A renewal moves it to one TTL from now. A lease is due from its deadline until it
is revoked.

Rows: `l` and the lease's id hold a `Lease`; `k`, the id and a key mean that the key is attached to the lease. The `k`
rows can be rebuilt from the history, so the digest leaves them out.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Container, Iterator
from typing import Final

import msgspec

from ostraka.database import error_messages
from ostraka.database.commands import Failure, LeaseId
from ostraka.database.digest import TrackedTable
from ostraka.model.ids import SECOND, ClusterTime
from ostraka.model.machine import Query, Table, TableView

MAX_TTL: Final = 9_000_000_000
"""The longest TTL in seconds, as in etcd."""
assert MAX_TTL * SECOND < 1 << 63, "deadlines are 64 bits of nanoseconds"

HELD: Final[ClusterTime] = (1 << 63) - 1
"""The deadline of a lease that a mirror has copied. Its owner may still renew it at the source."""

MAX_HEAP_CHECKS = 1000
"""Maximum number of heap entries that one search for due leases reads, at a microsecond each."""

_encode: Final = msgspec.msgpack.Encoder().encode


class Lease(msgspec.Struct, array_like=True, gc=False):
    """A lease, as it is stored in the row `l`."""

    ttl: int  # Seconds.
    deadline: ClusterTime


decode: Final[Callable[[bytes], Lease]] = msgspec.msgpack.Decoder(Lease).decode


class CountLeases(msgspec.Struct, Query["LeaseCounts"], frozen=True, gc=False):
    """Read the numbers of leases and of their operations."""


class LeaseCounts(msgspec.Struct, frozen=True, gc=False):
    """The number of leases, and of operations on this member since it last loaded the state."""

    leases: int
    granted: int
    renewed: int
    revoked: int


def row_key(lease: LeaseId) -> bytes:
    return b"l" + lease.to_bytes(8, "big", signed=True)


def _attachment_prefix(lease: LeaseId) -> bytes:
    return b"k" + lease.to_bytes(8, "big", signed=True)


# ---- Keys attached to leases -----------------------------------------------------------------------------------------


def exists(table: Table, lease: LeaseId) -> bool:
    """True if the lease was granted and not revoked."""
    return table.get(row_key(lease)) is not None


def move_key(table: Table, key: bytes, old: LeaseId, new: LeaseId) -> None:
    """Detach the key from the lease `old` and attach it to `new`; 0 means no lease."""
    if old:
        table.delete(_attachment_prefix(old) + key)
    if new:
        table.put(_attachment_prefix(new) + key, b"")


def attached_keys(table: TableView, lease: LeaseId, first: bytes = b"", reverse: bool = False) -> Iterator[bytes]:
    """The keys from `first` on that are attached to this lease, in their order."""
    start = _attachment_prefix(lease)
    for key, _ in table.scan(start + first, _attachments_end(start), reverse):
        yield key[len(start) :]


def next_attached_key(table: Table, lease: LeaseId, key: bytes) -> bytes | None:
    """The first key from this one on that is attached to this lease, or None."""
    return next(attached_keys(table, lease, key), None)


def _attachments_end(start: bytes) -> bytes:
    return b"k" + (int.from_bytes(start[1:], "big") + 1).to_bytes(9, "big")[1:] if start[1:] < b"\xff" * 8 else b"l"


# ---- Leases ----------------------------------------------------------------------------------------------------------


class Leases:
    """All leases, in memory and in the table. The cost of loading them depends on their number, not on that of keys."""

    def __init__(self, table: TrackedTable) -> None:
        self._table = table
        self._by_id: dict[LeaseId, Lease] = {
            int.from_bytes(key[1:], "big", signed=True): decode(row) for key, row in table.scan(b"l", b"m")
        }
        self.granted = self.renewed = self.revoked = 0  # Operations by this instance, for metrics.
        # Deadlines, possibly outdated: a renewal does not update its entry, so readers compare it with the lease.
        self._heap: list[tuple[ClusterTime, LeaseId]] = []
        self._rebuild()

    def __len__(self) -> int:
        return len(self._by_id)

    def grant(self, lease: LeaseId, ttl: int, now: ClusterTime) -> Lease | Failure:
        """Create a lease. Its TTL is at least one second."""
        if lease == 0:
            return error_messages.LEASE_NOT_FOUND
        if ttl > MAX_TTL:
            return error_messages.LEASE_TTL_TOO_LARGE
        if lease in self._by_id:
            return error_messages.LEASE_EXISTS
        ttl = max(ttl, 1)
        granted = self._by_id[lease] = Lease(ttl, now + ttl * SECOND)
        self._table.put(row_key(lease), _encode(granted))
        self.granted += 1
        if len(self._heap) > 2 * len(self._by_id) + 100:
            self._rebuild()  # Most entries of the heap belong to revoked leases.
        else:
            heapq.heappush(self._heap, (granted.deadline, lease))
        return granted

    def renew(self, lease: LeaseId, now: ClusterTime) -> int:
        """Move the deadline to one TTL from now. Returns the TTL, or 0 if the lease doesn't exist.

        Until `begin_expiry`, a lease that is due can still be renewed, since its keys still exist.
        """
        stored = self._by_id.get(lease)
        if stored is None:
            return 0
        if stored.deadline == HELD:
            heapq.heappush(self._heap, (now + stored.ttl * SECOND, lease))
        stored.deadline = now + stored.ttl * SECOND
        self._table.put(row_key(lease), _encode(stored))
        self.renewed += 1
        return stored.ttl

    def hold(self, lease: LeaseId, ttl: int) -> None:
        """Create or replace a lease that does not expire before its first renewal."""
        held = self._by_id[lease] = Lease(min(max(ttl, 1), MAX_TTL), HELD)
        self._table.put(row_key(lease), _encode(held))

    def release(self, now: ClusterTime) -> None:
        """Give all held leases a deadline."""
        for lease, stored in self._by_id.items():
            if stored.deadline == HELD:
                self.renew(lease, now)

    def get(self, lease: LeaseId) -> Lease | None:
        return self._by_id.get(lease)

    def begin_expiry(self, lease: LeaseId) -> None:
        """Keep a lease due forever, since some of its keys were deleted. Renewals answer that it doesn't exist."""
        stored = self._by_id[lease]
        stored.ttl = 0
        self._table.put(row_key(lease), _encode(stored))

    def remove(self, lease: LeaseId) -> None:
        """Remove the lease, whose keys were deleted before."""
        del self._by_id[lease]
        self._table.delete(row_key(lease))
        self.revoked += 1

    def is_due(self, lease: LeaseId, now: ClusterTime) -> bool:
        """True if the lease exists and its deadline has come."""
        stored = self._by_id.get(lease)
        return stored is not None and stored.deadline <= now

    def due(self, now: ClusterTime, limit: int, ending: Container[LeaseId] = ()) -> tuple[tuple[LeaseId, ...], bool]:
        """At most `limit` leases whose deadline has come, the earliest first; and True if there may be more.

        `ending`: leases to omit from now on.
        """
        heap, by_id = self._heap, self._by_id
        deadlines: dict[LeaseId, ClusterTime] = {}
        checks = MAX_HEAP_CHECKS
        while heap and heap[0][0] <= now and len(deadlines) < limit and checks:
            checks -= 1
            _, lease = heapq.heappop(heap)
            stored = by_id.get(lease)
            if stored is None or lease in deadlines or lease in ending:
                continue  # The lease was revoked; or it was granted again after that, and has two entries.
            if stored.deadline <= now:
                deadlines[lease] = stored.deadline
            else:
                heapq.heappush(heap, (stored.deadline, lease))
        more = bool(heap) and heap[0][0] <= now
        for lease, deadline in deadlines.items():
            heapq.heappush(heap, (deadline, lease))  # A lease is due until it is revoked.
        return tuple(sorted(deadlines, key=lambda lease: (deadlines[lease], lease))), more

    def by_deadline(self) -> tuple[LeaseId, ...]:
        """All leases, the one with the earliest deadline first."""
        return tuple(sorted(self._by_id, key=lambda lease: (self._by_id[lease].deadline, lease)))

    def _rebuild(self) -> None:
        self._heap = [(stored.deadline, lease) for lease, stored in self._by_id.items()]
        heapq.heapify(self._heap)
