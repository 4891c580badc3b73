"""Leases: keys that are deleted when their owner stops sending keep-alives.

Follows:  Gray and Cheriton, SOSP '89, "Leases: An Efficient Fault-Tolerant Mechanism for Distributed File Cache
          Consistency"; etcd's Lease service for requests and replies.
Departs:  etcd's leader keeps renewals in memory, and a new leader must estimate them. Here a renewal is a command (one
          command has many renewals), and the deadline is replicated state, so a new leader changes no deadline. The
          time is that of the log entry, so the log alone decides whether a lease is due, even if a command comes late.
Evidence: tests/database/test_lease.py, tests/simulation/workloads/test_locks.py;
          docs/decisions/0007-leases.md has the argument.

A lease's deadline is a time of the `lease_clock`; arguments named `now` are cluster time. A renewal moves the deadline
to one TTL from now. A lease is due from its deadline until it is revoked.

A *TTL lease* is one that a client has granted for the `ttl` of its keys. It also has an *early end*, while it may have
no key: from its grant until its first put, and after a key has left it. If it then has no key, it ends. So an early end
never deletes a key. A renewal makes it an ordinary lease, since a program has taken it over.

Rows: `l` and the lease's id hold a `Lease`; `k`, the id and a key mean that the key is attached to the lease. The `k`
rows can be rebuilt from the history, so the digest leaves them out.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Container, Iterator
from typing import Final

import msgspec

from ostraka.database import error_messages, layout
from ostraka.database.commands import Failure, LeaseId, MarkClock
from ostraka.database.digest import TrackedTable
from ostraka.database.lease_clock import LeaseClock
from ostraka.model.ids import SECOND, ClusterTime, Duration
from ostraka.model.machine import Query, Table, TableView

MAX_TTL: Final = 9_000_000_000
"""The longest TTL in seconds, as in etcd."""

MAX_DOWNTIME: Final[Duration] = 365 * 86_400 * SECOND
"""Downtime above which all deadlines are rewritten. A clock that jumps by decades could make them overflow."""
assert MAX_TTL * SECOND + MAX_DOWNTIME < 1 << 63, "deadlines are 64 bits of nanoseconds"

HELD: Final[ClusterTime] = (1 << 63) - 1
"""The deadline of a lease that a mirror has copied. Its owner may still renew it at the source."""

FIRST_KEY_WAIT: Final[Duration] = 600 * SECOND
"""The time for which a TTL lease waits for its first key. The put may stand behind a burst of others."""
NEXT_KEY_WAIT: Final[Duration] = 30 * SECOND
"""The time for which a TTL lease outlives its last key. Backups and mirrors read a lease later than its keys."""

MAX_HEAP_CHECKS = 1000
"""Maximum number of heap entries that one search for due leases reads, at a microsecond each."""

_encode_fields: Final = msgspec.msgpack.Encoder().encode


class Lease(msgspec.Struct, array_like=True, gc=False):
    """A lease, as it is stored in the row `l`."""

    ttl: int  # Seconds.
    deadline: ClusterTime
    key_ttl: int = 0  # Seconds; 0 for an ordinary lease. See `TtlLeaseGrant`.
    early: Duration = 0  # The time from its early end to its deadline; 0: it has no early end.

    def may_get_early_end(self) -> bool:
        return self.key_ttl * SECOND > NEXT_KEY_WAIT and self.deadline != HELD and not self.early

    def wait_for_key(self, time: ClusterTime, wait: Duration) -> None:
        """Set the early end. The wait begins at this time, or once the client no longer reuses the lease."""
        self.early = max(min(self.deadline - time, self.key_ttl * SECOND) - wait, 0)


decode: Final[Callable[[bytes], Lease]] = msgspec.msgpack.Decoder(Lease).decode


def encode(stored: Lease) -> bytes:
    """The row of a lease. An ordinary one has only two fields, so that an old log gives its original rows."""
    return _encode_fields(stored if stored.key_ttl else (stored.ttl, stored.deadline))


class CountLeases(msgspec.Struct, Query["LeaseCounts"], frozen=True, gc=False):
    """Read the numbers of leases and of their operations."""


class LeaseCounts(msgspec.Struct, frozen=True, gc=False):
    """The number of leases, and of operations on this member since it last loaded the state."""

    leases: int
    granted: int
    renewed: int
    revoked: int


def row_key(lease: LeaseId) -> bytes:
    return layout.LEASES + lease.to_bytes(8, "big", signed=True)


def _attachment_prefix(lease: LeaseId) -> bytes:
    return layout.LEASE_KEYS + lease.to_bytes(8, "big", signed=True)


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


def attachments(table: TableView, after: tuple[LeaseId, bytes] | None) -> Iterator[tuple[LeaseId, bytes]]:
    """The keys of all leases, each with its lease. `after`: the last result of an earlier call."""
    start, end = layout.span(layout.LEASE_KEYS)
    if after is not None:
        start = _attachment_prefix(after[0]) + after[1] + b"\0"
    for row, _ in table.scan(start, end):
        yield int.from_bytes(row[1:9], "big", signed=True), row[9:]


def next_attached_key(table: Table, lease: LeaseId, key: bytes) -> bytes | None:
    """The first key from this one on that is attached to this lease, or None."""
    return next(attached_keys(table, lease, key), None)


def has_keys(table: Table, lease: LeaseId) -> bool:
    return next_attached_key(table, lease, b"") is not None


def _attachments_end(start: bytes) -> bytes:
    if start[1:] < b"\xff" * 8:
        return layout.LEASE_KEYS + (int.from_bytes(start[1:], "big") + 1).to_bytes(9, "big")[1:]
    return layout.end(layout.LEASE_KEYS)


# ---- Leases ----------------------------------------------------------------------------------------------------------


class Leases:
    """All leases, in memory and in the table. The cost of loading them depends on their number, not on that of keys."""

    def __init__(self, table: TrackedTable) -> None:
        self._table = table
        self.clock: Final = LeaseClock(table)
        self._by_id: dict[LeaseId, Lease] = {
            int.from_bytes(key[1:], "big", signed=True): decode(row)
            for key, row in table.scan(*layout.span(layout.LEASES))
        }
        self.granted = self.renewed = self.revoked = 0  # Operations by this instance, for metrics.
        # Deadlines, possibly outdated: a renewal does not update its entry, so readers compare it with the lease.
        self._heap: list[tuple[ClusterTime, LeaseId]] = []
        self._early_heap: list[tuple[ClusterTime, LeaseId]] = []  # Early ends, likewise.
        self.ttl_leases = sum(1 for stored in self._by_id.values() if stored.key_ttl)  # Their number.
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
        granted = self._by_id[lease] = Lease(ttl, self._deadline(ttl, now))
        self._table.put(row_key(lease), encode(granted))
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
        self._set_key_ttl(stored, 0)
        return self._restart(lease, stored, now)

    def _restart(self, lease: LeaseId, stored: Lease, now: ClusterTime) -> int:
        deadline = self._deadline(stored.ttl, now)
        if stored.deadline == HELD:
            heapq.heappush(self._heap, (deadline, lease))
        stored.deadline = deadline
        self._table.put(row_key(lease), encode(stored))
        self.renewed += 1
        return stored.ttl

    def _deadline(self, ttl: int, now: ClusterTime) -> ClusterTime:
        self.clock.note_deadline()
        return self.clock.time(now) + ttl * SECOND

    def mark_clock(self, command: MarkClock, now: ClusterTime) -> None:
        """Store a reading of the clocks. The cost rarely depends on the number of leases: see `MAX_DOWNTIME`."""
        self.clock.mark(command, now)
        if self.clock.downtime > MAX_DOWNTIME:
            downtime = self.clock.take_downtime()
            for lease, stored in self._by_id.items():
                if stored.deadline != HELD:
                    stored.deadline = max(stored.deadline - downtime, 0)
                    self._table.put(row_key(lease), encode(stored))
            self._rebuild()

    def hold(self, lease: LeaseId, ttl: int) -> None:
        """Create or replace a lease that does not expire before its first renewal."""
        if (replaced := self._by_id.get(lease)) is not None:
            self._set_key_ttl(replaced, 0)
        held = self._by_id[lease] = Lease(min(max(ttl, 1), MAX_TTL), HELD)
        self._table.put(row_key(lease), encode(held))

    def release(self, now: ClusterTime, has_keys: Callable[[LeaseId], bool]) -> None:
        """Give all held leases a deadline."""
        for lease, stored in self._by_id.items():
            if stored.deadline == HELD:
                self._restart(lease, stored, now)
                if stored.key_ttl and not has_keys(lease):
                    self.note_key_left(lease, now)

    def get(self, lease: LeaseId) -> Lease | None:
        return self._by_id.get(lease)

    def begin_expiry(self, lease: LeaseId) -> None:
        """Keep a lease due forever, since some of its keys were deleted. Renewals answer that it doesn't exist."""
        stored = self._by_id[lease]
        stored.ttl = 0
        self._set_key_ttl(stored, 0)
        self._table.put(row_key(lease), encode(stored))

    def remove(self, lease: LeaseId) -> None:
        """Remove the lease, whose keys were deleted before."""
        self._set_key_ttl(self._by_id.pop(lease), 0)
        self._table.delete(row_key(lease))
        self.revoked += 1

    def is_due(self, lease: LeaseId, now: ClusterTime) -> bool:
        """True if the lease exists and its deadline has come."""
        stored = self._by_id.get(lease)
        return stored is not None and stored.deadline <= self.clock.time(now)

    def due(self, now: ClusterTime, limit: int, ending: Container[LeaseId] = ()) -> tuple[tuple[LeaseId, ...], bool]:
        """At most `limit` leases whose deadline or early end has come; and True if there may be more.

        Deadlines come first, so that a lock does not wait for the leases of a large deletion.
        `ending`: leases to omit from now on.
        """
        expired, more = self._first_of(self._heap, _deadline_of, now, limit, ending)
        unused, more_unused = self.unused(now, limit - len(expired), ending)
        return tuple(dict.fromkeys(expired + unused)), more or more_unused

    def unused(self, now: ClusterTime, limit: int, ending: Container[LeaseId] = ()) -> tuple[tuple[LeaseId, ...], bool]:
        """As `due`, but only the leases whose early end has come."""
        return self._first_of(self._early_heap, _early_end_of, now, limit, ending)

    def _first_of(
        self,
        heap: list[tuple[ClusterTime, LeaseId]],
        end_of: Callable[[Lease], ClusterTime | None],
        now: ClusterTime,
        limit: int,
        ending: Container[LeaseId],
    ) -> tuple[tuple[LeaseId, ...], bool]:
        """The leases of a heap whose end has come, the earliest first."""
        now = self.clock.time(now)
        ends: dict[LeaseId, ClusterTime] = {}
        checks = MAX_HEAP_CHECKS
        while heap and heap[0][0] <= now and len(ends) < limit and checks:
            checks -= 1
            _, lease = heapq.heappop(heap)
            stored = self._by_id.get(lease)
            if stored is None or lease in ends or lease in ending:
                continue  # The lease was revoked; or it was granted again after that, and has two entries.
            if (end := end_of(stored)) is None:
                continue
            if end <= now:
                ends[lease] = end
            else:
                heapq.heappush(heap, (end, lease))
        more = bool(heap) and heap[0][0] <= now
        for lease, end in ends.items():
            heapq.heappush(heap, (end, lease))  # A lease is due until it is revoked.
        return tuple(sorted(ends, key=lambda lease: (ends[lease], lease))), more

    def by_deadline(self) -> tuple[LeaseId, ...]:
        """All leases, the one with the earliest deadline first."""
        return tuple(sorted(self._by_id, key=lambda lease: (self._by_id[lease].deadline, lease)))

    def _rebuild(self) -> None:
        self._heap = [(stored.deadline, lease) for lease, stored in self._by_id.items()]
        heapq.heapify(self._heap)
        self._rebuild_early()

    # ---- TTL leases --------------------------------------------------------------------------------------------------

    def mark(self, lease: LeaseId, key_ttl: int, now: ClusterTime) -> None:
        """Make a lease that was just granted or restored a TTL lease."""
        stored = self._by_id.get(lease)
        if stored is not None:
            self._set_key_ttl(stored, min(key_ttl, stored.ttl))
            if stored.deadline != HELD:
                self._wait_for_key(lease, stored, now, FIRST_KEY_WAIT)
            self._table.put(row_key(lease), encode(stored))

    def note_used(self, lease: LeaseId) -> None:
        """Cancel the early end of a lease, since it has a key."""
        stored = self._by_id.get(lease)
        if stored is not None and stored.early:
            stored.early = 0
            self._table.put(row_key(lease), encode(stored))

    def note_key_left(self, lease: LeaseId, now: ClusterTime) -> None:
        """Give a TTL lease an early end, since it may have lost its last key."""
        stored = self._by_id.get(lease)
        if stored is not None and stored.key_ttl and stored.deadline != HELD:
            before = stored.early
            self._wait_for_key(lease, stored, now, NEXT_KEY_WAIT)
            if stored.early != before:
                self._table.put(row_key(lease), encode(stored))

    def confirm_unused(self, lease: LeaseId, now: ClusterTime, has_keys: Callable[[LeaseId], bool]) -> bool:
        """True if a lease's early end has come, and it has no key. If it has one, the early end is cancelled."""
        stored = self._by_id.get(lease)
        end = None if stored is None else _early_end_of(stored)
        if end is None or end > self.clock.time(now):
            return False
        if has_keys(lease):
            self.note_used(lease)
            return False
        return True

    def _set_key_ttl(self, stored: Lease, key_ttl: int) -> None:
        self.ttl_leases += bool(key_ttl) - bool(stored.key_ttl)
        stored.key_ttl = key_ttl
        stored.early = 0

    def _wait_for_key(self, lease: LeaseId, stored: Lease, now: ClusterTime, wait: Duration) -> None:
        stored.wait_for_key(self.clock.time(now), wait)
        if len(self._early_heap) > 2 * len(self._by_id) + 100:
            self._rebuild_early()  # Most entries are outdated. Only a leader reads the heap, and so shortens it.
        elif stored.early:
            heapq.heappush(self._early_heap, (stored.deadline - stored.early, lease))

    def _rebuild_early(self) -> None:
        by_id = self._by_id
        self._early_heap = [(stored.deadline - stored.early, lease) for lease, stored in by_id.items() if stored.early]
        heapq.heapify(self._early_heap)


def _deadline_of(stored: Lease) -> ClusterTime:
    return stored.deadline


def _early_end_of(stored: Lease) -> ClusterTime | None:
    return stored.deadline - stored.early if stored.early else None
