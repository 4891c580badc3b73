"""Attempts of transactions: two-phase commit with a ledger.

A transaction first locks its keys in all groups that own them. Then the ledger commits the transaction, and assigns its
timestamp. After that, the client gets its answer, and the groups turn the writes into versions. If the ledger also has
keys, it does these steps for them at once. Small transactions that run at the same time share the steps: see `batches`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, TypeVar

from msgspec.structs import replace

from ostraka.database.commands import (
    Reply,
)
from ostraka.database.features import Feature
from ostraka.errors import (
    NotExecuted,
    OutcomeUnknown,
    TimedOut,
)
from ostraka.model.ids import GroupId, Index, Instant, NodeId
from ostraka.sharding.commands import (
    ABORTED,
    RESERVER,
    Abort,
    Busy,
    Changed,
    ChangesNothing,
    Decide,
    DecideOnTerms,
    Forgotten,
    Leased,
    LockedFirst,
    LockFirst,
    NotMine,
    Outcome,
    Prepare,
    PrepareAndDecide,
    Prepared,
    ReadOutcomes,
    Resolve,
    Snapshot,
    Terms,
    Timestamp,
    TooLate,
    TxnId,
    Write,
)
from ostraka.sharding.footprints import Footprint, lock_commands
from ostraka.sharding.groups import overlay
from ostraka.sharding.read_memory import Share
from ostraka.sharding.reads import MAX_MOVE_PAUSE, MOVE_PAUSE
from ostraka.sharding.recovery import propose, resolve, wait_for_holder
from ostraka.sharding.steps import Applied, Ask, Pause, Propose, Start, Together, Work
from ostraka.sharding.tickets import Ticket
from ostraka.sharding.writes.batches import UNDECIDED, Batches
from ostraka.sharding.writes.key_queues import KeyQueues

T = TypeVar("T")

WRITE_MEMORY_FACTOR: Final = 8
"""The factor by which writes count towards the memory of requests, since each step makes copies of them."""

CAUTIOUS_ATTEMPTS: Final = 16
"""After a refused attempt, this number of attempts first ask the local replicas if they would be refused, too."""


_Commands = Sequence[tuple[GroupId, Prepare]]

Reevaluate = Callable[[], Work[Terms | None]]
"""Evaluates a transaction again while it has its locks. Returns its new terms; None if it needs other locks now."""


class Retries:
    """The knowledge from a request's earlier attempts on the general way."""

    def __init__(self) -> None:
        self.refusal: Reply | None = None  # That of the last attempt. None: this one is the first.
        self.conflict: bytes | None = None  # The start of the last range that was changed during an attempt.
        self.first_start: Timestamp = 0


class Attempts:
    """The attempts of one coordinator."""

    def __init__(
        self, ledger: GroupId, node: NodeId, life: int, version: Callable[[], int], now: Callable[[], Instant]
    ) -> None:
        self._ledger: Final = ledger
        self._node: Final = node
        self._life: Final = life
        self._number = 0
        self._version: Final = version
        self._known_version = 0
        self.queues: Final = KeyQueues()
        self.batches: Final = Batches(ledger, self.new_txn, now)
        self._cautious = 0  # The number of the next attempts that ask first: see `CAUTIOUS_ATTEMPTS`.
        self.ending_reservations: Final[dict[bytes, Resolve]] = {}  # The ledger's, by the request that commits.
        self._ended: Final[dict[GroupId, list[tuple[TxnId, Timestamp]]]] = {}  # Outcomes to be sent after this turn.

    def knows(self, feature: Feature) -> bool:
        """True if all nodes know the feature."""
        if not feature.is_in(self._known_version):
            self._known_version = self._version()
        return feature.is_in(self._known_version)

    def _note_refusal(self) -> None:
        """Let the next attempts ask before they lock."""
        self._cautious = CAUTIOUS_ATTEMPTS

    def end_reservation(self, request: bytes) -> Work[None]:
        """Release the locks of a request's reservation in the ledger, unless that was done: see `reservations`."""
        if request in self.ending_reservations:
            yield Start(propose(self._ledger, self.ending_reservations.pop(request)))

    def new_txn(self, start: Timestamp) -> TxnId:
        self._number += 1
        return TxnId(start, self._node, self._life, self._number)

    def repeat(self, ticket: Ticket | None, attempt: Callable[[Retries], Work[Reply]]) -> Work[Reply]:
        """Try batches while the ticket allows it, and then the general way. Returns the first reply that is final."""
        retries, pause = Retries(), MOVE_PAUSE
        while True:
            if ticket is not None and ticket.attempts_left > 0 and self.knows(Feature.SHARDED_COMMITS):
                if (done := (yield from self.batches.commit(ticket))) is not None:
                    return done
                self._note_refusal()
                continue
            reply = retries.refusal = yield from attempt(retries)
            if isinstance(reply, Changed):
                retries.conflict = reply.range.start
            elif isinstance(reply, NotMine):
                yield Pause(pause)
                pause = min(2 * pause, MAX_MOVE_PAUSE)
            elif not (isinstance(reply, Busy | TooLate | Forgotten) or reply == Outcome(ABORTED)):
                return reply

    def run_on_terms(
        self, snapshot: Snapshot, first_start: Timestamp, footprint: Footprint, terms: Terms
    ) -> Work[Reply]:
        return self.run(self.new_txn(snapshot.timestamp), first_start, snapshot, footprint, terms)

    def run(
        self,
        txn: TxnId,
        first_start: Timestamp,
        snapshot: Snapshot,
        footprint: Footprint,
        terms: Terms,
        request: bytes = b"",
        reevaluate: Reevaluate | None = None,
    ) -> Work[Reply]:
        """Run one attempt of a transaction: lock its keys in all groups at the same time, then let the ledger decide.

        Returns the commit's `Outcome`, or the reply that is the reason why it was not executed.
        """
        commands = lock_commands(footprint, snapshot, txn, first_start)
        if commands and isinstance(commands[0][1], LockFirst):
            return self._lock_first(txn, first_start, commands, terms, request, reevaluate)
        return self._prepare(txn, first_start, commands, terms, request)

    def _prepare(
        self, txn: TxnId, first_start: Timestamp, commands: _Commands, terms: Terms, request: bytes
    ) -> Work[Reply]:
        """Commit a transaction whose reads the groups check."""
        if self._cautious:
            expected = yield from self._expected_refusal(commands)
            if expected is not None:
                return expected
        # The ledger gets its `Prepare` together with the `Decide`, after all other groups.
        own = next((command for group, command in commands if group == self._ledger), None)
        locked = yield from self._lock_all(txn, first_start, [each for each in commands if each[0] != self._ledger])
        if isinstance(locked, Reply):
            return locked
        if self.knows(Feature.SHARDED_COMMITS) and not any(_has_puts(command) for _, command in commands):
            terms = replace(terms, is_change=not (yield from self._changes_nothing(txn, locked)))
        decide = _decision(txn, _entries(locked), request, first_start, terms)
        if own is None:
            return (yield from self._decide(decide))
        yield from self.end_reservation(request)
        decided = yield from self._decide(decide, own=own)
        if isinstance(decided, Busy):
            yield from wait_for_holder(self._ledger, self._ledger, decided, (first_start, txn))
        return decided

    def _changes_nothing(self, txn: TxnId, locked: dict[GroupId, Prepared]) -> Work[bool]:
        """True if none of the keys exists that a transaction deletes in these groups. Its locks keep this so."""
        try:
            for group, reply in locked.items():
                yield Applied(group, reply.index)
                if not (yield Ask(group, ChangesNothing(txn))):
                    return False
            return True
        except NotExecuted as error:
            failure = error
        yield from self._end(txn, ABORTED, _entries(locked))
        raise failure

    def _lock_first(
        self,
        txn: TxnId,
        first_start: Timestamp,
        commands: _Commands,
        terms: Terms,
        request: bytes,
        reevaluate: Reevaluate | None,
    ) -> Work[Reply]:
        """Lock the keys, wait for earlier holders, and commit. If the reads are outdated by then, repeat them first."""
        yield from self.end_reservation(request)
        locked = yield from self._lock_all(txn, first_start, commands)
        if isinstance(locked, Reply):
            return locked
        replies = {group: reply for group, reply in locked.items() if isinstance(reply, LockedFirst)}
        changed = [reply.changed for reply in replies.values() if reply.changed is not None]
        confirmed: Terms | None = terms
        failure: NotExecuted | None = None
        try:
            for group, reply in replies.items():
                yield from self._wait_for_rivals(group, reply, (first_start, txn))
            if changed or any(command.reads and replies[group].rivals for group, command in commands):
                confirmed = None if reevaluate is None else (yield from reevaluate())
        except NotExecuted as error:
            confirmed, failure = None, error
        if confirmed is None:
            yield from self._end(txn, ABORTED, _entries(locked))
            if failure is not None:
                raise failure
            return Changed(changed[0]) if changed else Outcome(ABORTED)
        return (yield from self._decide(_decision(txn, _entries(locked), request, first_start, confirmed)))

    def _wait_for_rivals(self, group: GroupId, reply: LockedFirst, age: tuple[Timestamp, TxnId]) -> Work[None]:
        for holder, first_start in reply.rivals:
            yield Applied(group, reply.index)  # A replica that lags may not have the rival's locks yet.
            yield from wait_for_holder(self._ledger, group, Busy(holder, first_start), age)

    def _lock_all(
        self, txn: TxnId, first_start: Timestamp, commands: _Commands
    ) -> Work[dict[GroupId, Prepared] | Reply]:
        """Lock keys in all these groups, or in none. Returns their replies, or one refusal."""
        refusals: list[Reply] = []
        replies: list[Reply | Exception]
        if len(commands) == 1:  # Without locks in other groups, waiting for a lock can't cause a deadlock.
            replies = [(yield from self._lock(txn, first_start, *commands[0]))]
        elif commands:
            replies = yield Together(tuple([self._lock(txn, first_start, *each, refusals) for each in commands]))
        else:
            replies = []
        locked = {
            group: reply for (group, _), reply in zip(commands, replies, strict=True) if isinstance(reply, Prepared)
        }
        if len(locked) == len(commands):
            return locked
        self._note_refusal()
        yield from self._end(txn, ABORTED, _entries(locked))
        blocked: tuple[GroupId, Busy] | None = None
        for (group, _), reply in zip(commands, replies, strict=True):
            if isinstance(reply, Exception):
                raise reply
            if isinstance(reply, Busy):
                blocked = group, reply
            elif not isinstance(reply, Prepared):
                return reply
        assert blocked is not None, f"{txn} was refused without a reason"
        yield from wait_for_holder(self._ledger, *blocked, (first_start, txn))
        return blocked[1]

    def _expected_refusal(self, commands: _Commands) -> Work[Reply | None]:
        """Ask the groups without locks if they would refuse an attempt, so that it blocks no other one."""
        self._cautious -= 1
        for group, command in commands:
            reply = yield Ask(group, command)
            if isinstance(reply, Changed | Busy):
                self._note_refusal()
            if isinstance(reply, Changed):
                return reply
            if isinstance(reply, Busy) and reply.holder.node != RESERVER:  # Its own reservation is about to end.
                yield from wait_for_holder(self._ledger, group, reply, None)
                return reply
        return None

    def _lock(
        self,
        txn: TxnId,
        first_start: Timestamp,
        group: GroupId,
        command: Prepare,
        refusals: list[Reply] | None = None,
    ) -> Work[Reply]:
        """Execute a command that locks keys. While another transaction has a conflicting lock, wait.

        `refusals`: the refusals by all groups of the transaction, if it has several. It may have locks in the other
        groups. So it returns `Busy` instead of waiting if the holder is older, or if another group has refused it.
        """
        try:
            while True:
                reply = yield from propose(group, command)
                if not isinstance(reply, Busy):
                    break
                if refusals is not None and (refusals or (first_start, txn) > (reply.first_start, reply.holder)):
                    break
                yield from wait_for_holder(self._ledger, group, reply, (first_start, txn))
                [outcome] = yield Ask(self._ledger, ReadOutcomes((txn,)))
                if outcome is not None:  # An older transaction has aborted this one meanwhile.
                    reply = outcome
                    break
        except TimedOut as error:
            failure = error
        else:
            if refusals is not None and not isinstance(reply, Prepared):
                refusals.append(reply)
            return reply
        yield from self._end(txn, ABORTED, ((group, 0),))
        raise failure

    def _decide(self, command: Decide, own: Prepare | None = None) -> Work[Reply]:
        """Let the ledger commit a transaction, and release its locks. Returns the ledger's reply.

        `own`: the transaction's part in the ledger's own ranges, which can be refused. Raises OutcomeUnknown if the
        transaction may have been committed.
        """
        proposal = command if own is None else PrepareAndDecide(own, command)
        doubt: OutcomeUnknown | None = None  # The error of an attempt without a reply.
        try:
            try:
                reply: Reply = yield Propose(self._ledger, proposal)
            except OutcomeUnknown as error:
                doubt = error
            if doubt is not None:
                reply = yield from propose(self._ledger, proposal, persistent=True)
                if isinstance(reply, Forgotten) and not command.request:
                    raise doubt
            if isinstance(proposal, PrepareAndDecide) and isinstance(reply, Busy | NotMine):
                reply = yield from self._retry_or_abort(proposal, reply, doubt is None)
        except NotExecuted as error:
            failure = error
        else:
            timestamp = reply.timestamp if isinstance(reply, Outcome) else ABORTED
            yield from self._end(command.txn, timestamp, command.prepared)
            return reply
        if isinstance(failure, TimedOut):
            yield Start(self._settle(command))
            raise OutcomeUnknown(UNDECIDED)
        yield from self._end(command.txn, ABORTED, command.prepared)
        raise failure

    def _retry_or_abort(self, command: PrepareAndDecide, reply: Reply, is_sure: bool) -> Work[Reply]:
        """Repeat a command that met locks in the ledger's own ranges. If it can't succeed, abort the transaction.

        A transaction with locks in other groups does not wait for an older transaction: see `_lock`. `is_sure`: each
        attempt had a reply, so none can still commit the transaction.
        """
        txn, age = command.decide.txn, (command.prepare.first_start, command.decide.txn)
        while isinstance(reply, Busy) and not (command.decide.prepared and age > (reply.first_start, reply.holder)):
            try:
                yield from wait_for_holder(self._ledger, self._ledger, reply, age)
            except NotExecuted as error:
                raise (NotExecuted if is_sure else TimedOut)(str(error)) from None
            try:
                if is_sure:
                    reply = yield Propose(self._ledger, command)
            except OutcomeUnknown:
                is_sure = False
            if not is_sure:  # A refusal of this proposal says nothing about the earlier one.
                reply = yield from propose(self._ledger, command, persistent=True)
        if isinstance(reply, Busy | NotMine):  # A late repetition of the command must not commit it.
            outcome = yield from propose(self._ledger, Abort(txn), persistent=True)
            if isinstance(outcome, Outcome) and outcome.timestamp != ABORTED:
                return outcome
        return reply

    def _settle(self, command: Decide) -> Work[None]:
        """Abort a transaction, unless it has committed, and release its locks."""
        outcome = yield from propose(self._ledger, Abort(command.txn), persistent=True)
        if isinstance(outcome, Outcome):
            yield from self._end(command.txn, outcome.timestamp, command.prepared)

    def _end(self, txn: TxnId, timestamp: Timestamp, prepared: Iterable[tuple[GroupId, Index]]) -> Work[None]:
        """Tell the groups a transaction's outcome, without waiting for them.

        An attempt that was never proposed to the ledger can end as `ABORTED` without asking it. No other node can
        commit this attempt.
        """
        for group, _ in prepared:
            if group in self._ended:
                self._ended[group].append((txn, timestamp))
            else:
                self._ended[group] = [(txn, timestamp)]
                yield Start(self._resolve(group))

    def _resolve(self, group: GroupId) -> Work[None]:
        """Tell a group the outcomes of all transactions that end in this turn, in one command."""
        try:
            yield Pause(0)
        finally:
            outcomes = self._ended.pop(group)
        yield from resolve(group, Resolve(tuple(outcomes)), persistent=True)


def with_room_for(writes: Sequence[Write], work: Work[T], share: Share) -> Work[T]:
    """Run a work that commits these writes. Raises Overloaded if other requests use the memory that they need."""
    share.add(WRITE_MEMORY_FACTOR * sum([overlay.intent_size(write) for write in writes]))
    return (yield from work)


def _has_puts(command: Prepare) -> bool:
    return any((value.value if isinstance(value, Leased) else value) is not None for _, value, _ in command.writes)


def _entries(locked: dict[GroupId, Prepared]) -> tuple[tuple[GroupId, Index], ...]:
    return tuple([(group, reply.index) for group, reply in locked.items()])


def _decision(
    txn: TxnId, locked: tuple[tuple[GroupId, Index], ...], request: bytes, first_start: Timestamp, terms: Terms
) -> Decide:
    """The command that commits a transaction. Without terms, members of all releases know it."""
    if terms == Terms():
        return Decide(txn, locked, request, first_start)
    return DecideOnTerms(txn, locked, request, first_start, terms)
