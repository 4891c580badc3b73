"""Batches: the small transactions that one node runs at the same time share one two-phase commit.

1. `LockBatch`: each group locks their keys, stores their writes as intents, and returns the pairs that they want.
2. The coordinator executes them on top of each other: see `tickets`.
3. `CommitBatch`: the ledger gives a timestamp to each one that changes a key.
4. `Resolve`: each group writes the versions.

The ledger's own keys are read without locks in step 1, and checked and written in step 3.

A batch has one id, one record of locks in each group, and one outcome. It never waits while it has locks: it skips
each transaction that a group refuses. Those that have met a lock or a waiter form a batch that first waits for its
turn: see `waiting_batches`. The others join the next batch, or take the general way.

After three batches, not counting those that met a lock or a waiter, a write takes the general way. An interactive
transaction tries only one batch. Before command version 16, the ledger gives no reasons for its refusals.

Evidence: tests/sharding/test_batches.py. Reasons: docs/decisions/0063-two-ways-to-commit.md.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from ostraka.database.commands import LeaseId, Reply, Response, Txn
from ostraka.database.features import Feature
from ostraka.errors import NotExecuted, OutcomeUnknown, TimedOut
from ostraka.model.ids import MILLISECOND, Duration, GroupId, Instant
from ostraka.model.requesters import NOT_SENT, has_left
from ostraka.sharding.commands import (
    ABORTED,
    MAX_PART_KEYS,
    BatchCommitted,
    BatchExplained,
    BatchLocked,
    BatchPart,
    CommitBatch,
    CommitBatchWithReasons,
    Decide,
    Leased,
    LockBatch,
    Outcome,
    OwnedRange,
    Resolve,
    Skip,
    SkipReason,
    Snapshot,
    Terms,
    Timestamp,
    TxnId,
    Write,
)
from ostraka.sharding.groups.execution import moved_to, revision_after
from ostraka.sharding.groups.lease_spans import spans_by_lease
from ostraka.sharding.groups.overlay import DELETED_KEY_BYTES
from ostraka.sharding.leases import in_session
from ostraka.sharding.queuing import Queuing
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.recovery import HOLDER_TIMEOUT, propose
from ostraka.sharding.returning_callers import MAX_CALLER_WAIT, ReturningCallers
from ostraka.sharding.routing import owner_of, subranges_of
from ostraka.sharding.steps import PauseWork, Propose, RunQuery, Signal, Start, WaitForSignal, Work
from ostraka.sharding.tickets import Blocker, Execution, Pairs, Ticket
from ostraka.sharding.writes.batch import Batch
from ostraka.sharding.writes.key_queues import UNORDERED_PAUSE, UNORDERED_WRITERS
from ostraka.sharding.writes.waiting_batches import WaitingBatches

MIN_TICKETS_TO_WAIT: Final = 8
"""The next batch waits for earlier ones only while they have at least this many transactions."""
MAX_BATCH_WAIT: Final[Duration] = 1000 * MILLISECOND
"""The maximum length of this wait. A shorter one would split the batches of an overloaded node, and slow it further."""

GROUP_TIMEOUT: Final[Duration] = 500 * MILLISECOND
"""The time after which a batch goes on without the groups that have not answered, unless the ledger is slow, too."""
assert GROUP_TIMEOUT < HOLDER_TIMEOUT

MAX_UNORDERED_PAUSE: Final[Duration] = 50 * MILLISECOND
"""Before command version 15, the longest time for which a batch leaves its keys to other nodes."""

UNDECIDED: Final = (
    "the request may have been executed, since the group that decides it did not answer in time; repeat it only if it "
    "is idempotent"
)


class Batches:
    """The batches of one coordinator."""

    def __init__(
        self, ledger: GroupId, queuing: Queuing, knows: Callable[[Feature], bool], now: Callable[[], Instant]
    ) -> None:
        self._ledger: Final = ledger
        self._queuing: Final = queuing
        self._knows: Final = knows
        self._now: Final = now
        self._next: Batch | None = None  # The batch that takes new tickets.
        self._begun: Final[list[Batch]] = []
        self._under_way = 0  # The number of their tickets.
        self._burst = 0  # See `_pause_without_queues`.
        self._last_keys: set[bytes] = set()
        self._silent: Final[set[GroupId]] = set()  # Groups whose answer is overdue. They must not delay other groups.
        self._decision_time: Duration = 0
        self._waiting: Final = WaitingBatches(ledger, queuing)
        self._callers: Final = ReturningCallers()
        self._returned = Signal()

    @property
    def is_busy(self) -> bool:
        """True if the next batch waits for earlier ones."""
        return self._under_way >= MIN_TICKETS_TO_WAIT

    def commit(self, ticket: Ticket) -> Work[Response | None]:
        """Try to commit a transaction in the next batch. Returns its result; None if it was not executed.

        Raises OutcomeUnknown if it may have been executed.
        """
        if has_left(ticket.committer, self._now()):
            raise NotExecuted(NOT_SENT)
        try:
            yield from self.join([ticket])
        except TimedOut as error:
            if not (ticket.is_in_doubt or ticket.result is not None):
                raise error
        if ticket.is_in_doubt:
            raise OutcomeUnknown(UNDECIDED)
        return ticket.result

    def join(self, tickets: list[Ticket]) -> Work[None]:
        """Add tickets to the next batch, and wait for it. Then each tells its outcome, also after TimedOut.

        `permissions.permitted` sees only the first ticket. Later ones must have their version of users and roles.
        """
        batch = self._batch_for(tickets[0])
        first, keys = len(batch.tickets), batch.keys
        for ticket in tickets:
            ticket.attempts_left -= 1
            batch.tickets.append(ticket)
            batch.size += ticket.size
            for key, _ in ticket.writes:
                keys.add(key)
        if first == 0:
            yield Start(self._run(batch) if batch.blocker is None else self._run_in_turn(batch, batch.blocker))
        elif batch is self._next and batch.is_full:
            self._next = None
            batch.due.give()
        if self._callers.count(len(tickets)) and not self._returned.happened:
            self._returned.give()
        try:
            yield WaitForSignal(batch.decided, 0, tickets[0])
        except TimedOut as error:
            batch.skipped.update(range(first, first + len(tickets)))
            raise error

    def _batch_for(self, ticket: Ticket) -> Batch:
        blocker, ticket.blocker = ticket.blocker, None
        if blocker is None:
            self._next = self._next or Batch()
            return self._next
        return self._waiting.batch_for(ticket, blocker)

    def _run_in_turn(self, batch: Batch, blocker: Blocker) -> Work[None]:
        yield from self._waiting.wait(batch, blocker, self._decision_time)
        yield Start(self._run(batch))  # It gets a new time limit, since its last tickets have only just come.

    def _run(self, batch: Batch) -> Work[None]:
        try:
            if batch.blocker is None:
                yield from self._collect(batch)
            began = self._now()
            self._begun.append(batch)
            self._under_way += len(batch.tickets)
            snapshot: Snapshot = yield RunQuery(self._ledger, READ_CLOCK)
            txn = self._queuing.new_txn(snapshot.timestamp, batch.turn)
            yield from self._prepare(batch, txn, snapshot.ranges)
            execution = _execute(batch, txn.start, self._now())
            if execution.results:
                yield from self._decide(batch, txn, execution)
                if batch.blocker is None:
                    yield from self._await_callers(batch, self._now() - began)
                if batch.parts and not self._queuing.is_on():
                    yield from self._pause_without_queues(batch, self._now() - began)
        except (NotExecuted, OutcomeUnknown):
            pass  # Each ticket tells whether it may have been executed.
        except Exception as unexpected:  # Not `finally`, which the garbage collector would run, too.
            self._end(batch)
            raise unexpected
        self._end(batch)

    def _end(self, batch: Batch) -> None:
        # In this order, a group gets the `Resolve` first, and the commands of the next writers in the same entry.
        self._let_next_begin(batch)
        batch.ended.give()
        if batch.turn is not None:
            batch.turn.ended.give()
        batch.decided.give()

    def _pause_without_queues(self, batch: Batch, duration: Duration) -> Work[None]:
        """Leave a batch's keys to other nodes, if it had to wait for them, or if this node keeps writing them.

        The pause outlasts the next node's batch. Otherwise the two fastest nodes would keep a key for themselves.
        """
        self._burst += not batch.keys.isdisjoint(self._last_keys)
        self._last_keys = batch.keys
        if batch.blocker is not None or self._burst >= UNORDERED_WRITERS:
            self._burst = 0
            batch.ended.give()
            batch.decided.give()
            yield PauseWork(min(UNORDERED_PAUSE + 2 * duration, MAX_UNORDERED_PAUSE))

    def _let_next_begin(self, batch: Batch) -> None:
        if batch in self._begun:
            self._begun.remove(batch)
            self._under_way -= len(batch.tickets)
        if self._next is not None and not self.is_busy:
            self._next.due.give()
        batch.left.give()

    def _await_callers(self, batch: Batch, duration: Duration) -> Work[None]:
        """Answer the callers, and wait for most of their next requests, at most as long as the batch took.

        The locks stay meanwhile, so that their release needs no entry of its own. Callers that read first would wait
        for these locks.
        """
        callers = len([ticket for ticket in batch.tickets if not ticket.reads])
        if callers < MIN_TICKETS_TO_WAIT or self._under_way - len(batch.tickets) >= MIN_TICKETS_TO_WAIT:
            return
        if self._callers.begin_wait(callers):
            self._returned = Signal()
            batch.decided.give()
            yield WaitForSignal(self._returned, min(duration + 1, MAX_CALLER_WAIT))
            self._callers.end_wait()

    def _collect(self, batch: Batch) -> Work[None]:
        """Take tickets while earlier batches are large or write the same keys, and then until the end of the turn."""
        try:
            if self.is_busy:
                yield WaitForSignal(batch.due, MAX_BATCH_WAIT)
            yield PauseWork(0)
            while (earlier := self._conflicting_batch(batch)) is not None:
                yield WaitForSignal(earlier.left)
                yield PauseWork(0)
        finally:
            if self._next is batch:
                self._next = None

    def _conflicting_batch(self, batch: Batch) -> Batch | None:
        for earlier in self._begun:
            if not earlier.keys.isdisjoint(batch.keys):
                return earlier
        return None

    def _prepare(self, batch: Batch, txn: TxnId, ranges: Sequence[OwnedRange]) -> Work[None]:
        """Lock and read the keys. Skip the transactions that lack some of their locks."""
        ledger = self._ledger
        asked = self._divide(batch, txn.start, ranges)
        batch.awaited.update(batch.parts.keys() - self._silent)
        for group in sorted(batch.awaited):
            yield Start(self._hold_locks(batch, group, LockBatch(txn, tuple(batch.parts[group]))))
        if asked:
            batch.replies[ledger] = yield RunQuery(ledger, LockBatch(txn, tuple(asked)))
        if batch.awaited:
            yield WaitForSignal(batch.prepared, max(GROUP_TIMEOUT, 3 * self._decision_time))
        self._silent.update(batch.awaited)
        if batch.awaited and not batch.replies and not batch.own:  # Nothing could go on without these groups.
            self._let_next_begin(batch)
            yield WaitForSignal(batch.prepared)
        for group in batch.parts.keys() - batch.replies.keys():
            for part in batch.parts[group]:
                batch.skipped.add(part.place)
                if group in self._silent:
                    _note_silence(batch.tickets[part.place], group)
        for group, reply in list(batch.replies.items()):
            batch.skipped.update(reply.refused)
            for index in reply.refused:
                _note_refusal(batch.tickets[index], group, reply.blocked.get(index, Skip.KEYS))

    def _divide(self, batch: Batch, start: Timestamp, ranges: Sequence[OwnedRange]) -> list[BatchPart]:
        """Make the parts for each group. Returns those that the ledger's replica must read or check without locks."""
        repeated = set[int]()
        for index, ticket in enumerate(batch.tickets):
            if ticket.first_start:
                repeated.add(index)
            ticket.first_start = ticket.first_start or start
            if batch.blocker is None and (blocker := self._known_blocker(ticket, ranges)) is not None:
                ticket.wait_for(blocker)
                batch.skipped.add(index)
            elif index not in batch.skipped:
                _add_parts(batch.parts, ranges, ticket, index)
        # Without locks or a turn, a transaction that reads could lose against other nodes for ever.
        own = batch.parts.get(self._ledger, [])
        if repeated and batch.turn is None and any(part.wanted and part.place in repeated for part in own):
            return []
        batch.own = tuple(batch.parts.pop(self._ledger, ()))
        return [_without_values(part) for part in own if part.wanted or part.place in repeated]

    def _hold_locks(self, batch: Batch, group: GroupId, command: LockBatch) -> Work[None]:
        """Lock keys in one group, and release them when the batch has ended, which may be before the group answers."""
        try:
            reply: Reply | None = yield from propose(group, command)
        except NotExecuted:
            reply = None  # If it has locks after a timeout, `recovery` releases them.
        if isinstance(reply, BatchLocked):
            batch.replies[group] = reply
        self._silent.discard(group)
        batch.awaited.discard(group)
        if not batch.awaited:
            batch.prepared.give()
        if isinstance(reply, BatchLocked) and reply.index:
            yield WaitForSignal(batch.ended)
            if batch.outcome is not None:
                yield from propose(group, Resolve(((command.txn, batch.outcome.for_groups),)), persistent=True)

    def _known_blocker(self, ticket: Ticket, ranges: Sequence[OwnedRange]) -> Blocker | None:
        """Spare a refusal if this node waits for a written key. But a blind write in the ledger passes most waiters."""
        if ticket.request or self._silent:  # `_prepare` must find the tickets that need a silent group.
            return None
        for key, _ in ticket.writes:
            blocker = self._waiting.blocker_of(key)
            if blocker is not None and (ticket.wanted or owner_of(ranges, key) != self._ledger):
                return blocker
        return None

    def _decide(self, batch: Batch, txn: TxnId, execution: Execution) -> Work[None]:
        results, count = execution.results, len(batch.tickets)
        tickets = {index: batch.tickets[index] for index in results}
        locked = tuple([(group, reply.index) for group, reply in batch.replies.items() if reply.index])
        kind = CommitBatchWithReasons if self._knows(Feature.SKIP_REASONS) else CommitBatch
        command = kind(
            Decide(txn, locked),
            min([batched.permissions for batched in tickets.values()]),
            count,
            tuple([index for index in range(count) if index not in results]),
            tuple(execution.unchanged),
            tuple(execution.dependent),
            tuple(execution.unused),
            tuple([part for part in batch.own if part.place in results]),
            {index: batched.request for index, batched in tickets.items() if batched.request and batched.request.id},
            {
                index: in_session(Terms(), batched.session, results[index])
                for index, batched in tickets.items()
                if batched.session
            },
            _indexes_by_lease(execution.leased),
            spans_by_lease([(key, value) for _, key, value in execution.leased]),
        )
        batch.outcome = None
        for ticket in tickets.values():
            ticket.is_in_doubt = True
            if ticket.committer is not None:
                ticket.committer.is_held = False
        began = self._now()
        outcome = yield from self._outcome_of(batch, command)
        if isinstance(outcome, BatchExplained):
            for position, reason in outcome.reasons.items():
                _note_refusal(tickets[position], self._ledger, reason)
            outcome = outcome.outcome
        batch.outcome, self._decision_time = outcome, self._now() - began
        skipped = set(outcome.skipped) if isinstance(outcome, BatchCommitted) else set()
        for position, ticket in tickets.items():
            ticket.is_in_doubt = False
            if isinstance(outcome, BatchCommitted) and position not in skipped:
                ticket.result = moved_to(results[position], revision_after(outcome, position))
            elif ticket.committer is not None:
                ticket.committer.is_held = True

    def _outcome_of(self, batch: Batch, command: CommitBatch) -> Work[Outcome | BatchExplained]:
        """Let the ledger decide. Each refusal is final. Raises TimedOut or OutcomeUnknown if the outcome is unknown."""
        try:
            reply: Reply = yield Propose(self._ledger, command, requester=batch)
            return reply if isinstance(reply, (Outcome, BatchExplained)) else Outcome(ABORTED)
        except OutcomeUnknown as error:
            doubt = error
        except TimedOut:
            raise
        except NotExecuted:
            return Outcome(ABORTED)
        reply = yield from propose(self._ledger, command, persistent=True)
        if not isinstance(reply, (Outcome, BatchExplained)):
            raise doubt
        return reply


def _note_refusal(ticket: Ticket, group: GroupId, reason: SkipReason) -> None:
    """Choose a ticket's next attempt. Only the general way reports errors and conflicts, and follows a move."""
    if isinstance(reason, tuple) and not ticket.request:
        key, busy = reason
        ticket.wait_for(Blocker(key, group, busy))
    elif reason != Skip.OUTDATED:
        ticket.needs_general_way = True


def _note_silence(ticket: Ticket, group: GroupId) -> None:
    """Take a ticket out of the batches. They would skip a slow group again, and share the wait for a dead one."""
    ticket.needs_general_way = True
    # A false comparison or a conflict can end a transaction without this group.
    if not (ticket.request or (isinstance(ticket.command, Txn) and ticket.command.compares)):
        ticket.silent_group = group


def _without_values(part: BatchPart) -> BatchPart:
    return replace(part, writes=[Write(key, None, sub) for key, _, sub in part.writes])


def _execute(batch: Batch, start: Timestamp, now: Instant) -> Execution:
    """Execute the tickets that have all their locks, and whose callers still wait."""
    pairs: Pairs = {key: None for ticket in batch.tickets for key in ticket.wanted}
    for reply in batch.replies.values():
        for pair in reply.pairs:
            pairs[pair.key] = pair
    execution = Execution(pairs, start)
    for index, ticket in enumerate(batch.tickets):
        if index not in batch.skipped and not has_left(ticket.committer, now):
            execution.add(index, ticket)
    return execution


def _add_parts(parts: dict[GroupId, list[BatchPart]], ranges: Sequence[OwnedRange], ticket: Ticket, index: int) -> None:
    """Add the part of a transaction for each group that owns some of its keys."""
    sub = index * MAX_PART_KEYS
    for key, value in ticket.writes:
        _part_in(parts, owner_of(ranges, key), index, ticket).writes.append(Write(key, value, sub))
        sub += 1
    for key in dict.fromkeys(ticket.wanted) if ticket.wanted else ():
        _part_in(parts, owner_of(ranges, key), index, ticket).wanted.append(key)
    for key in ticket.reads:
        _part_in(parts, owner_of(ranges, key), index, ticket).reads.append(key)
    if ticket.listing is not None:
        for keys in ticket.listing:
            for group, subrange in subranges_of(ranges, keys):
                part = _part_in(parts, group, index, ticket)
                parts[group][-1] = replace(part, ranges=(*part.ranges, subrange))


def _part_in(parts: dict[GroupId, list[BatchPart]], group: GroupId, index: int, ticket: Ticket) -> BatchPart:
    own_parts = parts.setdefault(group, [])
    if not own_parts or own_parts[-1].place != index:
        own_parts.append(
            BatchPart(index, [], [], ticket.needs_values, [], ticket.request.start if ticket.request else 0)
        )
    return own_parts[-1]


def _indexes_by_lease(leased: list[tuple[int, bytes, Leased]]) -> tuple[tuple[LeaseId, tuple[int, ...], int], ...]:
    by_lease: dict[LeaseId, list[int]] = {}
    sizes: dict[LeaseId, int] = {}
    for index, key, value in leased:
        by_lease.setdefault(value.lease, []).append(index)
        sizes[value.lease] = sizes.get(value.lease, 0) + DELETED_KEY_BYTES + len(key)
    return tuple([(lease, tuple(indexes), sizes[lease]) for lease, indexes in by_lease.items()])
