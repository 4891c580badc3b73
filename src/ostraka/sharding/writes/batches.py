"""Batches: the small transactions that one node runs at the same time share one two-phase commit.

1. `LockBatch`: each group locks their keys, stores their writes as intents, and returns the pairs that they want.
2. The coordinator executes them on top of each other: see `tickets`.
3. `CommitBatch`: the ledger gives a timestamp to each one that changes a key.
4. `Resolve`: each group writes the versions.

The ledger's own keys are read without locks in step 1, and checked and written in step 3.

A batch has one id, one record of locks in each group, and one outcome. It never waits while it has locks: it skips
each transaction that a group refuses. Those that were refused at the same key form a batch that first waits for its
turn: see `queuing`. The others join the next batch, or take the general way.

Evidence: tests/sharding/test_batches.py. Reasons: docs/decisions/0063-two-ways-to-commit.md.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from ostraka.database.commands import LeaseId, Reply, Response
from ostraka.errors import NotExecuted, OutcomeUnknown, TimedOut
from ostraka.model.ids import MILLISECOND, Duration, GroupId, Instant
from ostraka.sharding.commands import (
    ABORTED,
    MAX_PART_KEYS,
    BatchCommitted,
    BatchLocked,
    BatchPart,
    CommitBatch,
    Decide,
    Leased,
    LockBatch,
    Outcome,
    OwnedRange,
    Resolve,
    Snapshot,
    Terms,
    Timestamp,
    TxnId,
    Write,
)
from ostraka.sharding.footprints import Claim
from ostraka.sharding.groups.execution import moved_to, revision_after
from ostraka.sharding.groups.lease_spans import spans_by_lease
from ostraka.sharding.groups.locks import range_of
from ostraka.sharding.groups.overlay import DELETED_KEY_BYTES
from ostraka.sharding.leases import in_session
from ostraka.sharding.queuing import QueuedAttempt, Queuing
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.recovery import HOLDER_TIMEOUT, propose, wait_for_holder
from ostraka.sharding.returning_callers import MAX_CALLER_WAIT, ReturningCallers
from ostraka.sharding.routing import owner_of
from ostraka.sharding.steps import Ask, Pause, Propose, Signal, Start, Wait, Work
from ostraka.sharding.tickets import Execution, Obstacle, Pairs, Ticket
from ostraka.sharding.writes.key_queues import UNORDERED_PAUSE, UNORDERED_WRITERS

MAX_BATCH_TICKETS: Final = 256
MAX_BATCH_BYTES: Final = 256 << 10
"""A batch with this many transactions, or bytes of keys and values, begins at once."""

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
    "the request may have been executed, since the group that decides it did not answer in time; read the data to find "
    "out"
)


class _Batch:
    def __init__(self, obstacle: Obstacle | None = None) -> None:
        self.obstacle: Final = obstacle  # None: it needs no turn.
        self.has_claim = False  # True once its places are chosen. They may lack keys of later tickets.
        self.turn: QueuedAttempt | None = None
        self.tickets: Final[list[Ticket]] = []
        self.size = 0
        self.keys: Final[set[bytes]] = set()  # The keys that its tickets may write.
        self.parts: Final[dict[GroupId, list[BatchPart]]] = {}
        self.own: tuple[BatchPart, ...] = ()  # The ledger's parts, if it gets no locks.
        self.skipped: Final[set[int]] = set()
        self.awaited: Final[set[GroupId]] = set()  # The groups that have not answered yet.
        self.replies: Final[dict[GroupId, BatchLocked]] = {}
        self.outcome: Outcome | None = Outcome(ABORTED)  # None: only the ledger knows it.
        self.due: Final = Signal()
        self.prepared: Final = Signal()
        self.decided: Final = Signal()
        self.left: Final = Signal()  # Later batches wait for it no more.
        self.ended: Final = Signal()

    @property
    def is_full(self) -> bool:
        return len(self.tickets) >= MAX_BATCH_TICKETS or self.size >= MAX_BATCH_BYTES


class Batches:
    """The batches of one coordinator."""

    def __init__(self, ledger: GroupId, queuing: Queuing, now: Callable[[], Instant]) -> None:
        self._ledger: Final = ledger
        self._queuing: Final = queuing
        self._now: Final = now
        self._next: _Batch | None = None  # The batch that takes new tickets.
        self._begun: Final[list[_Batch]] = []
        self._under_way = 0  # The number of their tickets.
        self._burst = 0  # See `_pause_without_queues`.
        self._last_keys: set[bytes] = set()
        self._silent: Final[set[GroupId]] = set()  # Groups whose answer is overdue. They must not delay other groups.
        self._decision_time: Duration = 0
        self._waiting: Final[dict[bytes, _Batch]] = {}  # The last batch that waits for each key.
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

        `permissions.permitted` sees only the first ticket. Further ones must have their version of users and roles.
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
            yield Start(self._run(batch) if batch.obstacle is None else self._run_in_turn(batch, batch.obstacle))
        elif batch is self._next and batch.is_full:
            self._next = None
            batch.due.give()
        if self._callers.count(len(tickets)) and not self._returned.happened:
            self._returned.give()
        try:
            yield Wait(batch.decided, 0, tickets[0])
        except TimedOut as error:
            batch.skipped.update(range(first, first + len(tickets)))
            raise error

    def _batch_for(self, ticket: Ticket) -> _Batch:
        obstacle, ticket.obstacle = ticket.obstacle, None
        if obstacle is None:
            self._next = self._next or _Batch()
            return self._next
        batch = self._waiting.get(obstacle.key)
        # A ticket may try once to share the turn of earlier ones. After that, it needs places for all its own keys.
        if batch is None or batch.is_full or (batch.has_claim and ticket.age is not None):
            batch = self._waiting[obstacle.key] = _Batch(obstacle)
        ticket.age = ticket.age or self._queuing.new_age(ticket.first_start)
        return batch

    def _run_in_turn(self, batch: _Batch, obstacle: Obstacle) -> Work[None]:
        try:
            yield Pause(0)
            age = min([each.age for each in batch.tickets if each.age is not None])
            if self._queuing.is_on():
                batch.has_claim = True
                batch.turn = yield from self._queuing.wait(_claim_of(batch.tickets), age)
            else:
                rank = age.first_start, self._queuing.new_txn(age.first_start)
                yield from wait_for_holder(self._ledger, obstacle.group, obstacle.busy, rank)
        except (NotExecuted, OutcomeUnknown):
            pass  # Some tickets may not need the group that has failed.
        finally:
            if self._waiting.get(obstacle.key) is batch:
                del self._waiting[obstacle.key]
        yield Start(self._run(batch))  # It gets a new time limit, since its last tickets have only just come.

    def _run(self, batch: _Batch) -> Work[None]:
        try:
            if batch.obstacle is None:
                yield from self._collect(batch)
            began = self._now()
            self._begun.append(batch)
            self._under_way += len(batch.tickets)
            snapshot: Snapshot = yield Ask(self._ledger, READ_CLOCK)
            txn = self._queuing.new_txn(snapshot.timestamp, batch.turn)
            yield from self._prepare(batch, txn, snapshot.ranges)
            execution = _execute(batch, txn.start)
            if execution.results:
                yield from self._decide(batch, txn, execution)
                if batch.obstacle is None:
                    yield from self._await_callers(batch, self._now() - began)
                if batch.parts and not self._queuing.is_on():
                    yield from self._pause_without_queues(batch, self._now() - began)
        except (NotExecuted, OutcomeUnknown):
            pass  # Each ticket tells whether it may have been executed.
        except Exception as unexpected:  # Not `finally`, which the garbage collector would run, too.
            self._end(batch)
            raise unexpected
        self._end(batch)

    def _end(self, batch: _Batch) -> None:
        # In this order, a group gets the `Resolve` first, and the commands of the next writers in the same entry.
        self._let_next_begin(batch)
        batch.ended.give()
        if batch.turn is not None:
            batch.turn.ended.give()
        batch.decided.give()

    def _pause_without_queues(self, batch: _Batch, duration: Duration) -> Work[None]:
        """Leave a batch's keys to other nodes, if it had to wait for them, or if this node keeps writing them.

        The pause outlasts the next node's batch. Otherwise the two fastest nodes would keep a key for themselves.
        """
        self._burst += not batch.keys.isdisjoint(self._last_keys)
        self._last_keys = batch.keys
        if batch.obstacle is not None or self._burst >= UNORDERED_WRITERS:
            self._burst = 0
            batch.ended.give()
            batch.decided.give()
            yield Pause(min(UNORDERED_PAUSE + 2 * duration, MAX_UNORDERED_PAUSE))

    def _let_next_begin(self, batch: _Batch) -> None:
        if batch in self._begun:
            self._begun.remove(batch)
            self._under_way -= len(batch.tickets)
        if self._next is not None and not self.is_busy:
            self._next.due.give()
        batch.left.give()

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
            yield Wait(self._returned, min(duration + 1, MAX_CALLER_WAIT))
            self._callers.end_wait()

    def _collect(self, batch: _Batch) -> Work[None]:
        """Take tickets while earlier batches are large or write the same keys, and then until the end of the turn."""
        try:
            if self.is_busy:
                yield Wait(batch.due, MAX_BATCH_WAIT)
            yield Pause(0)
            while (earlier := self._rival_of(batch)) is not None:
                yield Wait(earlier.left)
                yield Pause(0)
        finally:
            if self._next is batch:
                self._next = None

    def _rival_of(self, batch: _Batch) -> _Batch | None:
        for earlier in self._begun:
            if not earlier.keys.isdisjoint(batch.keys):
                return earlier
        return None

    def _prepare(self, batch: _Batch, txn: TxnId, ranges: Sequence[OwnedRange]) -> Work[None]:
        """Lock and read the keys. Skip the transactions that lack some of their locks."""
        ledger = self._ledger
        asked = self._divide(batch, txn.start, ranges)
        batch.awaited.update(batch.parts.keys() - self._silent)
        for group in sorted(batch.awaited):
            yield Start(self._hold_locks(batch, group, LockBatch(txn, tuple(batch.parts[group]))))
        if asked:
            batch.replies[ledger] = yield Ask(ledger, LockBatch(txn, tuple(asked)))
        if batch.awaited:
            yield Wait(batch.prepared, max(GROUP_TIMEOUT, 3 * self._decision_time))
        self._silent.update(batch.awaited)
        if batch.awaited and not batch.replies and not batch.own:  # Nothing could go on without these groups.
            self._let_next_begin(batch)
            yield Wait(batch.prepared)
        for group in batch.parts.keys() - batch.replies.keys():
            batch.skipped.update([part.place for part in batch.parts[group]])
        for group, reply in list(batch.replies.items()):
            batch.skipped.update(reply.refused)
            if reply.refused:
                _note_refusals(batch, group, reply)

    def _divide(self, batch: _Batch, start: Timestamp, ranges: Sequence[OwnedRange]) -> list[BatchPart]:
        """Make the parts for each group. Returns those that the ledger's replica must read or check without locks."""
        repeated = set[int]()
        for place, ticket in enumerate(batch.tickets):
            if ticket.first_start:
                repeated.add(place)
            ticket.first_start = ticket.first_start or start
            if self._waiting and batch.obstacle is None and (obstacle := self._known_obstacle(ticket)) is not None:
                ticket.wait_for(obstacle)
                batch.skipped.add(place)
            elif place not in batch.skipped:
                _add_parts(batch.parts, ranges, ticket, place)
        # Without locks or a turn, a transaction that reads could lose against other nodes for ever.
        own = batch.parts.get(self._ledger, [])
        if repeated and batch.turn is None and any(part.wanted and part.place in repeated for part in own):
            return []
        batch.own = tuple(batch.parts.pop(self._ledger, ()))
        return [_without_values(part) for part in own if part.wanted or part.place in repeated]

    def _hold_locks(self, batch: _Batch, group: GroupId, command: LockBatch) -> Work[None]:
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
            yield Wait(batch.ended)
            if batch.outcome is not None:
                yield from propose(group, Resolve(((command.txn, batch.outcome.for_groups),)), persistent=True)

    def _known_obstacle(self, ticket: Ticket) -> Obstacle | None:
        for key, _ in () if ticket.request else ticket.writes:
            if key in self._waiting:
                return self._waiting[key].obstacle
        return None

    def _decide(self, batch: _Batch, txn: TxnId, execution: Execution) -> Work[None]:
        results, count = execution.results, len(batch.tickets)
        tickets = {place: batch.tickets[place] for place in results}
        locked = tuple([(group, reply.index) for group, reply in batch.replies.items() if reply.index])
        command = CommitBatch(
            Decide(txn, locked),
            min([each.permissions for each in tickets.values()]),
            count,
            tuple([place for place in range(count) if place not in results]),
            tuple(execution.unchanged),
            tuple(execution.dependent),
            tuple(execution.unused),
            tuple([part for part in batch.own if part.place in results]),
            {place: each.request for place, each in tickets.items() if each.request and each.request.id},
            {
                place: in_session(Terms(), each.session, results[place])
                for place, each in tickets.items()
                if each.session
            },
            _places_by_lease(execution.leased),
            spans_by_lease([(key, value) for _, key, value in execution.leased]),
        )
        batch.outcome = None
        for ticket in tickets.values():
            ticket.is_in_doubt = True
        began = self._now()
        outcome = yield from self._outcome_of(command)
        batch.outcome, self._decision_time = outcome, self._now() - began
        skipped = set(outcome.skipped) if isinstance(outcome, BatchCommitted) else set()
        for place, ticket in tickets.items():
            ticket.is_in_doubt = False
            if isinstance(outcome, BatchCommitted) and place not in skipped:
                ticket.result = moved_to(results[place], revision_after(outcome, place))

    def _outcome_of(self, command: CommitBatch) -> Work[Outcome]:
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


def _note_refusals(batch: _Batch, group: GroupId, reply: BatchLocked) -> None:
    """Let the commands that have met a lock or a waiter wait for its key. All others take the general way."""
    for place in reply.refused:
        ticket = batch.tickets[place]
        if place not in reply.blocked or ticket.request:
            ticket.attempts_left = 0
        else:
            key, busy = reply.blocked[place]
            ticket.wait_for(Obstacle(key, group, busy))


def _claim_of(tickets: list[Ticket]) -> Claim:
    reads = {key for ticket in tickets for key in ticket.wanted}
    writes = {key for ticket in tickets for key, _ in ticket.writes}
    return Claim([range_of(key) for key in sorted(reads)], [range_of(key) for key in sorted(writes)])


def _without_values(part: BatchPart) -> BatchPart:
    return replace(part, writes=[Write(key, None, sub) for key, _, sub in part.writes])


def _execute(batch: _Batch, start: Timestamp) -> Execution:
    """Execute the tickets that have all their locks."""
    pairs: Pairs = {key: None for ticket in batch.tickets for key in ticket.wanted}
    for reply in batch.replies.values():
        for pair in reply.pairs:
            pairs[pair.key] = pair
    execution = Execution(pairs, start)
    for place, ticket in enumerate(batch.tickets):
        if place not in batch.skipped:
            execution.add(place, ticket)
    return execution


def _add_parts(parts: dict[GroupId, list[BatchPart]], ranges: Sequence[OwnedRange], ticket: Ticket, place: int) -> None:
    """Add the part of a transaction for each group that owns some of its keys."""
    sub = place * MAX_PART_KEYS
    for key, value in ticket.writes:
        _part_in(parts, owner_of(ranges, key), place, ticket).writes.append(Write(key, value, sub))
        sub += 1
    for key in dict.fromkeys(ticket.wanted) if ticket.wanted else ():
        _part_in(parts, owner_of(ranges, key), place, ticket).wanted.append(key)
    for key in ticket.reads:
        _part_in(parts, owner_of(ranges, key), place, ticket).reads.append(key)


def _part_in(parts: dict[GroupId, list[BatchPart]], group: GroupId, place: int, ticket: Ticket) -> BatchPart:
    found = parts.setdefault(group, [])
    if not found or found[-1].place != place:
        found.append(BatchPart(place, [], [], ticket.needs_values, [], ticket.request.start if ticket.request else 0))
    return found[-1]


def _places_by_lease(leased: list[tuple[int, bytes, Leased]]) -> tuple[tuple[LeaseId, tuple[int, ...], int], ...]:
    found: dict[LeaseId, list[int]] = {}
    sizes: dict[LeaseId, int] = {}
    for place, key, value in leased:
        found.setdefault(value.lease, []).append(place)
        sizes[value.lease] = sizes.get(value.lease, 0) + DELETED_KEY_BYTES + len(key)
    return tuple([(lease, tuple(places), sizes[lease]) for lease, places in found.items()])
