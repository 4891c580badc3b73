"""Reservations: transactions that had a conflict wait in order for their keys.

Each member learns all reservations from the log of the default group, or of a ledger. It grants the oldest one whose
keys no rival holds. So a younger one may pass a rival that waits for other keys, but only a few times. Reservations are
no replicated state, and a member may lose them: they only prevent conflicts, since each commit is validated.

In the default keyspace, a member also delays its clients' writes to keys that a holder reads. An earlier write can
still cause a conflict. Then the holder keeps the reservation for its next attempt.

Evidence: tests/server/services/kv/test_reservations.py. Reasons: docs/decisions/0027-transactions-in-one-group.md.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import accumulate
from typing import Final

from ostraka.database.commands import Add, Command, CommitTransaction, DeleteRange, Put, ReserveKeys, Txn
from ostraka.database.mvcc import OPEN_END
from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.basics.clock import Clock

RESERVATION_TIMEOUT: Final[Duration] = 2 * SECOND  # Maximum time to await a reservation, and again to hold it.
MAX_RESERVATIONS: Final = 256  # Additional transactions run without one.
MAX_PASSES: Final = 16  # Younger contenders that may go first. With none, most keys would be idle behind a few waiters.
MAX_RANGES: Final = 256  # Above this number of keys and ranges, neighbours are joined with all keys between them.
MAX_KEY_BYTES: Final = 256  # A longer key stands for all keys with the same beginning.

_AFTER_ALL_KEYS: Final = b"\xff" * (MAX_KEY_BYTES + 1)


class _Keys:
    """A set of keys of a bounded size. It may contain more keys than the given ranges."""

    def __init__(self, ranges: Iterable[tuple[bytes, bytes]]) -> None:
        """`ranges`: `key` and `range_end`, as in etcd's requests."""
        bounds = sorted((key[:MAX_KEY_BYTES], _end_of(key, range_end)) for key, range_end in ranges)
        step = len(bounds) // MAX_RANGES + 1
        ends = list(accumulate([end for _, end in bounds], max))
        self._starts: Final = [start for start, _ in bounds[::step]]
        self._ends: Final = [ends[min(at + step, len(ends)) - 1] for at in range(0, len(ends), step)]
        is_exact = step == 1 and all(end == start + b"\0" for start, end in bounds)
        self._single_keys: Final = set(self._starts) if is_exact else None

    def overlaps(self, other: _Keys) -> bool:
        if self._single_keys is not None and other._single_keys is not None:
            return not self._single_keys.isdisjoint(other._single_keys)
        for start, end in zip(self._starts, self._ends, strict=True):
            before = bisect_left(other._starts, end)
            if before and start < other._ends[before - 1]:
                return True
        return False


def _end_of(key: bytes, range_end: bytes) -> bytes:
    end = _AFTER_ALL_KEYS if range_end == OPEN_END else range_end or key + b"\0"
    return end if len(end) <= MAX_KEY_BYTES else end[:MAX_KEY_BYTES] + b"\0"


class _Reservation:
    def __init__(self, command: ReserveKeys) -> None:
        self.id: Final = command.id
        self.age: Final = command.first_revision, command.id
        self.reads = self.writes = _Keys(())
        self.contenders: Final[dict[_Reservation, None]] = {}  # One of two contenders writes what the other reads.
        self.is_held = False
        self.passes = 0  # The number of younger contenders that went first.
        self.deadline: Instant = 0
        self.waiting: list[Callable[[], None]] = []  # Called when it is granted, or when it ends.

    def blocks(self, contender: _Reservation) -> bool:
        return self.is_held or (self.passes >= MAX_PASSES and self.age < contender.age)


class Reservations:
    """The reservations as one member knows them."""

    def __init__(self, clock: Clock) -> None:
        self._clock: Final = clock
        self.by_id: Final[dict[bytes, _Reservation]] = {}
        self._unblocked: Final[dict[_Reservation, None]] = {}  # They are new, or a contender has ended.
        self._has_timer = False

    def applied(self, entry: Entry, outcome: Outcome) -> None:
        """Begin and end the reservations of a log entry."""
        for notice in outcome.notices:
            if isinstance(notice, ReserveKeys) and (notice.reads or notice.writes):
                self._reserve(notice)
            elif isinstance(notice, ReserveKeys) and notice.id in self.by_id:
                self._end(self.by_id[notice.id])
            elif isinstance(notice, CommitTransaction) and notice.reservation in self.by_id:
                self._end(self.by_id[notice.reservation])
        self._grant()

    def is_queued(self, reservation: bytes) -> bool:
        """True if the reservation with this id waits for its contenders."""
        return reservation in self.by_id and not self.by_id[reservation].is_held

    def when_granted(self, reservation: bytes, on_granted: Callable[[], None]) -> None:
        """Call `on_granted` when an applied reservation is granted, or has ended."""
        if self.is_queued(reservation):
            self.by_id[reservation].waiting.append(on_granted)
        else:
            on_granted()

    def when_free(self, command: Command | None, propose: Callable[[], None]) -> None:
        """Call `propose` when the current holders of the command's written keys have ended.

        It does not wait for later holders, so that it can't starve. A holder never waits, so there is no deadlock.
        """
        own = self.by_id.get(command.reservation) if isinstance(command, CommitTransaction) else None
        if own is not None and own.is_held:
            propose()
        else:
            keys = _Keys(_written_ranges(command))
            self._after(
                [holder for holder in self.by_id.values() if holder.is_held and keys.overlaps(holder.reads)], propose
            )

    def _after(self, holders: list[_Reservation], propose: Callable[[], None]) -> None:
        while holders:
            if (holder := holders.pop()).is_held:
                holder.waiting.append(partial(self._after, holders, propose))
                return
        propose()

    def _reserve(self, command: ReserveKeys) -> None:
        """Add a reservation. A repeated one changes its keys, and keeps its position and deadline."""
        new = self.by_id.get(command.id)
        if new is None:
            if len(self.by_id) >= MAX_RESERVATIONS:
                return
            new = self.by_id[command.id] = _Reservation(command)
            new.deadline = self._clock.now() + RESERVATION_TIMEOUT
            self._set_timer()
        new.reads, new.writes = _Keys(command.reads), _Keys((key, b"") for key in command.writes)
        for other in self.by_id.values():
            if other is not new and (new.writes.overlaps(other.reads) or other.writes.overlaps(new.reads)):
                new.contenders[other] = other.contenders[new] = None
        self._unblocked[new] = None

    def _grant(self) -> None:
        for reservation in sorted(self._unblocked, key=lambda waiter: waiter.age):
            if not reservation.is_held and not any(other.blocks(reservation) for other in reservation.contenders):
                reservation.is_held, reservation.deadline = True, self._clock.now() + RESERVATION_TIMEOUT
                for contender in reservation.contenders:
                    contender.passes += contender.age < reservation.age
                self._wake(reservation)
        self._unblocked.clear()

    def _end(self, reservation: _Reservation) -> None:
        del self.by_id[reservation.id]
        reservation.is_held = False
        self._wake(reservation)
        for contender in reservation.contenders:
            del contender.contenders[reservation]
        self._unblocked.pop(reservation, None)
        self._unblocked.update(reservation.contenders)

    def _wake(self, reservation: _Reservation) -> None:
        for callback in reservation.waiting:
            self._clock.call_soon(callback)  # Not while an entry is applied.
        reservation.waiting = []

    def _set_timer(self) -> None:
        if self.by_id and not self._has_timer:
            self._has_timer = True
            self._clock.call_at(min(reservation.deadline for reservation in self.by_id.values()), self._expire)

    def _expire(self) -> None:
        self._has_timer = False
        for reservation in list(self.by_id.values()):
            if reservation.deadline <= self._clock.now():
                self._end(reservation)
        self._grant()
        self._set_timer()


def _written_ranges(command: Command | Add | None) -> Iterator[tuple[bytes, bytes]]:
    if isinstance(command, Put | Add):
        yield command.key, b""
    elif isinstance(command, DeleteRange):
        yield command.key, command.range_end
    elif isinstance(command, Txn | CommitTransaction):
        for operation in command.success + command.failure if isinstance(command, Txn) else command.writes:
            yield from _written_ranges(operation)
