"""Batches: the small transactions that one node runs at the same time share one two-phase commit.

A batch has one id, one record of locks in each group, and one outcome. Each of its transactions still has a timestamp
of its own. A batch never waits for a lock: it skips each transaction that a group refuses, for whatever reason. The
coordinator then runs that one alone.

Evidence: tests/sharding/test_batches.py. Reasons: docs/decisions/0031-small-transactions-commit-in-batches.md.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import asdict

from ostraka.database.commands import LeaseId
from ostraka.database.features import Feature
from ostraka.errors import NotExecuted, OutcomeUnknown, TimedOut
from ostraka.model.ids import MILLISECOND, Duration, GroupId, Instant
from ostraka.sharding.commands import (
    ABORTED,
    MAX_PART_KEYS,
    BatchOutcome,
    BatchPrepared,
    Decide,
    DecideBatch,
    DecideBatchWithSpans,
    Leased,
    Outcome,
    OwnedRange,
    Part,
    PrepareBatch,
    Resolve,
    Snapshot,
    Timestamp,
    TxnId,
    Write,
)
from ostraka.sharding.groups.lease_spans import spans_by_lease
from ostraka.sharding.groups.overlay import DELETED_KEY_BYTES
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.recovery import propose
from ostraka.sharding.returning_callers import MAX_CALLER_WAIT, ReturningCallers
from ostraka.sharding.routing import owner_of
from ostraka.sharding.steps import Ask, Pause, Propose, Signal, Start, Wait, Work
from ostraka.sharding.tickets import Ticket

MAX_BATCH_TICKETS: Final = 256
MAX_BATCH_BYTES: Final = 256 << 10
"""A batch with this many transactions, or bytes of keys and values, begins at once."""

MIN_TICKETS_TO_WAIT: Final = 8
"""The next batch waits for earlier ones only while they have at least this many transactions."""
MAX_BATCH_WAIT: Final[Duration] = 1000 * MILLISECOND
"""The maximum length of this wait. A shorter one would split the batches of an overloaded node, and slow it further."""

GROUP_TIMEOUT: Final[Duration] = 500 * MILLISECOND
"""The time after which a batch goes on without the groups that have not answered. It is below `HOLDER_TIMEOUT`."""

UNDECIDED: Final = (
    "the request may have been executed, since the group that decides it did not answer in time; read the data to find "
    "out"
)


class _Batch:
    def __init__(self) -> None:
        self.tickets: Final[list[Ticket]] = []
        self.size = 0
        self.parts: Final[dict[GroupId, list[Part]]] = {}
        self.skipped: Final[set[int]] = set()
        self.awaited: Final[set[GroupId]] = set()  # The groups that have not answered yet.
        self.replies: Final[dict[GroupId, BatchPrepared]] = {}
        self.outcome: Outcome | None = Outcome(ABORTED)  # None: only the ledger knows it.
        self.due: Final = Signal()
        self.prepared: Final = Signal()
        self.decided: Final = Signal()
        self.ended: Final = Signal()


class Batches:
    """The batches of one coordinator."""

    def __init__(
        self,
        ledger: GroupId,
        new_txn: Callable[[Timestamp], TxnId],
        now: Callable[[], Instant],
        knows: Callable[[Feature], bool],
    ) -> None:
        self._ledger: Final = ledger
        self._new_txn: Final = new_txn
        self._now: Final = now
        self._knows: Final = knows
        self._next: _Batch | None = None  # The batch that takes new tickets.
        self._under_way = 0  # The number of tickets in batches that have begun.
        self._silent: Final[set[GroupId]] = set()  # Groups whose answer is overdue. They must not delay other groups.
        self._callers: Final = ReturningCallers()
        self._returned = Signal()

    @property
    def is_busy(self) -> bool:
        """True if the next batch waits for earlier ones."""
        return self._under_way >= MIN_TICKETS_TO_WAIT

    def commit(self, ticket: Ticket | None) -> Work[Timestamp]:
        """Try to commit a transaction in the next batch. Returns its timestamp, or ABORTED if it was not executed.

        Raises OutcomeUnknown if it may have been executed.
        """
        if ticket is None or not ticket.is_small:
            return ABORTED
        try:
            yield from self.join([ticket])
        except TimedOut as error:
            if not ticket.is_in_doubt:
                raise error
        if ticket.is_in_doubt:
            raise OutcomeUnknown(UNDECIDED)
        return ticket.timestamp

    def join(self, tickets: list[Ticket]) -> Work[None]:
        """Add small tickets to the next batch, and wait for it. Then each tells its outcome, also after TimedOut.

        `permissions.permitted` sees only the first ticket. Further ones must have their version of users and roles.
        """
        batch = self._next or _Batch()
        first = len(batch.tickets)
        for ticket in tickets:
            batch.tickets.append(ticket)
            batch.size += ticket.size
        if first == 0:
            self._next = batch
            yield Start(self._run(batch))
        elif len(batch.tickets) >= MAX_BATCH_TICKETS or batch.size >= MAX_BATCH_BYTES:
            self._next = None
            batch.due.give()
        if self._callers.count(len(tickets)) and not self._returned.happened:
            self._returned.give()
        try:
            yield Wait(batch.decided, tickets[0])
        except TimedOut as error:
            batch.skipped.update(range(first, first + len(tickets)))
            raise error

    def _run(self, batch: _Batch) -> Work[None]:
        count = 0
        try:
            yield from self._collect(batch)
            count, began = len(batch.tickets), self._now()
            self._under_way += count
            snapshot: Snapshot = yield Ask(self._ledger, READ_CLOCK)
            txn = self._new_txn(snapshot.timestamp)
            yield from self._prepare(batch, txn, snapshot.ranges)
            if len(batch.skipped) < count:
                yield from self._decide(batch, txn)
                yield from self._await_callers(batch, self._now() - began)
        except (NotExecuted, OutcomeUnknown):
            pass  # Each ticket tells whether it may have been executed.
        except Exception as unexpected:  # Not `finally`, which the garbage collector would run, too.
            self._end(batch, count)
            raise unexpected
        self._end(batch, count)

    def _end(self, batch: _Batch, count: int) -> None:
        self._under_way -= count
        # In this order, a group gets the `Resolve` first, and the commands of the next writers in the same entry.
        if self._next is not None and not self.is_busy:
            self._next.due.give()
        batch.ended.give()
        batch.decided.give()

    def _await_callers(self, batch: _Batch, duration: Duration) -> Work[None]:
        """Answer the callers, and wait for most of their next requests, at most as long as the batch took.

        The locks stay meanwhile, so that their release needs no entry of its own. Callers that read first would wait
        for these locks.
        """
        callers = len([each for each in batch.tickets if not each.reads])
        if callers < MIN_TICKETS_TO_WAIT or self._under_way - len(batch.tickets) >= MIN_TICKETS_TO_WAIT:
            return
        if self._callers.begin_wait(callers):
            self._returned = Signal()
            batch.decided.give()
            yield from _wait(self._returned, min(duration, MAX_CALLER_WAIT))
            self._callers.end_wait()

    def _collect(self, batch: _Batch) -> Work[None]:
        """Take tickets until the earlier batches have ended, and then until the end of the turn."""
        try:
            if self.is_busy:
                yield from _wait(batch.due, MAX_BATCH_WAIT)
            yield Pause(0)
        finally:
            if self._next is batch:
                self._next = None

    def _prepare(self, batch: _Batch, txn: TxnId, ranges: Sequence[OwnedRange]) -> Work[None]:
        """Lock the keys in all groups but the ledger. Skip the transactions that lack some of their locks."""
        for place, ticket in enumerate(batch.tickets):
            _add_parts(batch.parts, ranges, ticket, place)
        others = sorted(batch.parts.keys() - {self._ledger})
        batch.awaited.update(set(others) - self._silent)
        for group in sorted(batch.awaited):
            yield Start(self._hold_locks(batch, group, PrepareBatch(txn, tuple(batch.parts[group]))))
        if batch.awaited:
            yield from _wait(batch.prepared, GROUP_TIMEOUT)
        self._silent.update(batch.awaited)
        for group in others:
            reply = batch.replies.get(group)
            batch.skipped.update([part.place for part in batch.parts[group]] if reply is None else reply.refused)

    def _hold_locks(self, batch: _Batch, group: GroupId, command: PrepareBatch) -> Work[None]:
        """Lock keys in one group, and release them when the batch has ended, which may be before the group answers."""
        try:
            reply = yield from propose(group, command)
            if isinstance(reply, BatchPrepared):
                batch.replies[group] = reply
        except NotExecuted:
            pass  # If it has locks after a timeout, `recovery` releases them.
        self._silent.discard(group)
        batch.awaited.discard(group)
        if not batch.awaited:
            batch.prepared.give()
        yield Wait(batch.ended)
        if group in batch.replies and batch.outcome is not None:
            yield from propose(group, Resolve(((command.txn, batch.outcome.for_groups),)), persistent=True)

    def _decide(self, batch: _Batch, txn: TxnId) -> Work[None]:
        tickets = {place: each for place, each in enumerate(batch.tickets) if place not in batch.skipped}
        command = DecideBatch(
            Decide(txn, tuple([(group, reply.index) for group, reply in batch.replies.items()])),
            min([each.permissions for each in tickets.values()]),
            len(batch.tickets),
            tuple(sorted(batch.skipped)),
            tuple(batch.parts.get(self._ledger, ())),
            {place: each.request for place, each in tickets.items() if each.request[0]},
            _places_by_lease(tickets),
        )
        if command.leases and self._knows(Feature.LEASE_SPANS):
            values = [pair for each in tickets.values() for pair in each.values.items()]
            command = DecideBatchWithSpans(**asdict(command), spans=spans_by_lease(values))
        batch.outcome = None
        for ticket in tickets.values():
            ticket.is_in_doubt = True
        outcome = yield from self._outcome_of(command)
        batch.outcome = outcome
        for place, ticket in tickets.items():
            ticket.is_in_doubt = False
            if isinstance(outcome, BatchOutcome) and place not in outcome.skipped:
                ticket.timestamp = outcome.timestamp + place

    def _outcome_of(self, command: DecideBatch) -> Work[Outcome]:
        """Let the ledger decide. Each refusal is final. Raises TimedOut or OutcomeUnknown if the outcome is unknown."""
        try:
            reply = yield Propose(self._ledger, command)
            return reply if isinstance(reply, Outcome) else Outcome(ABORTED)
        except OutcomeUnknown as error:
            doubt = error
        except TimedOut:
            raise
        except NotExecuted:
            return Outcome(ABORTED)
        reply = yield from propose(self._ledger, command, persistent=True)
        if not isinstance(reply, Outcome):
            raise doubt
        return reply


def _add_parts(parts: dict[GroupId, list[Part]], ranges: Sequence[OwnedRange], ticket: Ticket, place: int) -> None:
    """Add the part of a transaction for each group that owns some of its keys."""
    sub, start = place * MAX_PART_KEYS, ticket.request[1]
    for key, value in ticket.values.items():
        _part_in(parts, owner_of(ranges, key), place, start).writes.append(Write(key, value, sub))
        sub += 1
    for compare in ticket.compares:
        _part_in(parts, owner_of(ranges, compare.key), place, start).compares.append(compare)
    for key in ticket.reads:
        _part_in(parts, owner_of(ranges, key), place, start).reads.append(key)


def _part_in(parts: dict[GroupId, list[Part]], group: GroupId, place: int, start: Timestamp) -> Part:
    found = parts.setdefault(group, [])
    if not found or found[-1].place != place:
        found.append(Part(place, [], [], [], start))
    return found[-1]


def _places_by_lease(tickets: dict[int, Ticket]) -> tuple[tuple[LeaseId, tuple[int, ...], int], ...]:
    found: dict[LeaseId, list[int]] = {}
    sizes: dict[LeaseId, int] = {}
    for place, ticket in tickets.items():
        for key, value in ticket.values.items():
            if isinstance(value, Leased):
                found.setdefault(value.lease, []).append(place)
                sizes[value.lease] = sizes.get(value.lease, 0) + DELETED_KEY_BYTES + len(key)
    return tuple([(lease, tuple(places), sizes[lease]) for lease, places in found.items()])


def _wait(signal: Signal, timeout: Duration) -> Work[None]:
    """Wait for a signal, but not longer than this."""
    yield Start(_give_after(signal, timeout))
    yield Wait(signal)


def _give_after(signal: Signal, timeout: Duration) -> Work[None]:
    yield Pause(timeout)
    signal.give()
