"""Queuing: the coordinator's side of the groups' wait queues, which `groups.wait_queue` describes.

A refused request releases its locks, and takes a place in each of its groups. Once no holder and no older waiter is in
its way, it makes an ordinary attempt. Only an older request can make that one fail, so the oldest always commits.

Before command version 15, a writer waits for the holder, but may abort a younger one (wound-wait). A command whose
reads have changed uses `LockFirst`. Nodes pause between their writers of a busy key. Some writers can starve.

Reasons: docs/decisions/0071-locks-have-a-queue.md.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.database.commands import Reply
from ostraka.database.features import Feature
from ostraka.errors import NotExecuted
from ostraka.model.ids import Duration, GroupId, NodeId
from ostraka.sharding.commands import (
    RESERVER,
    Age,
    Busy,
    Dequeue,
    Enqueue,
    Enqueued,
    Snapshot,
    Timestamp,
    TxnId,
    waiter_of,
)
from ostraka.sharding.footprints import Claim, enqueue_commands
from ostraka.sharding.groups.wait_queue import ENTRY_LIFETIME
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.recovery import propose, wait_for_holder
from ostraka.sharding.steps import Released, RunQuery, Signal, Start, WaitForSignal, Work, all_of

RENEWAL_INTERVAL: Final[Duration] = ENTRY_LIFETIME // 4
"""The time after which a waiter renews its places. These entries also let the places of dead waiters expire."""


class QueuedAttempt:
    """The places of one attempt."""

    def __init__(self, txn: TxnId) -> None:
        self.waiter: Final = waiter_of(txn)
        self.placed: Final = Signal()
        self.reached: Final = Signal()
        self.ended: Final = Signal()  # Give it after the attempt.


class Retries:
    """The knowledge from a request's earlier attempts on the general way."""

    def __init__(self, first_start: Timestamp = 0) -> None:
        self.first_start = first_start
        self.refusal: Reply | None = None  # That of the last attempt. None: this one is the first.
        self.conflict: bytes | None = None  # The start of the last range that was changed during an attempt.
        self.age: Age | None = None  # Once it has one, each attempt waits for its turn.
        self.turn: QueuedAttempt | None = None  # That of the current attempt.

    def end_turn(self) -> None:
        turn, self.turn = self.turn, None
        if turn is not None:
            turn.ended.give()


class Queuing:
    """The ids, ages and turns of one coordinator's attempts."""

    def __init__(self, ledger: GroupId, node: NodeId, incarnation: int, knows: Callable[[Feature], bool]) -> None:
        self._ledger: Final = ledger
        self._node: Final = node
        self._incarnation: Final = incarnation
        self._knows: Final = knows
        self._attempts = 0
        self._arrivals = 0  # A Lamport clock: see `Age`.

    def is_on(self) -> bool:
        """False until all nodes are upgraded. Then requests wait only for holders, and in no order."""
        return self._knows(Feature.WAIT_QUEUES)

    def new_txn(self, start: Timestamp, turn: QueuedAttempt | None = None) -> TxnId:
        """The id of a new attempt. A turn serves only one."""
        if turn is not None:
            return TxnId(start, self._node, self._incarnation, turn.waiter.number)
        self._attempts += 1
        return TxnId(start, self._node, self._incarnation, self._attempts)

    def new_age(self, first_start: Timestamp) -> Age:
        self._arrivals += 1
        return Age(first_start, self._arrivals)

    def wait(self, claim: Claim, age: Age, txn: TxnId | None = None, limit: Duration = 0) -> Work[QueuedAttempt]:
        """Wait for a turn, which the caller must end. `txn`: the id of the attempt, if it has one already.

        `limit`: if it is set, return after this time, even if some keys are not free yet.
        """
        snapshot: Snapshot = yield RunQuery(self._ledger, READ_CLOCK)
        turn = QueuedAttempt(txn or self.new_txn(0))
        entries = enqueue_commands(claim, snapshot, turn.waiter, age)
        yield Start(self._renew_entries(turn, entries))
        try:
            if limit:
                yield Start(self._await_turn(turn, entries))
                yield WaitForSignal(turn.reached, limit)
            else:
                yield from self._await_turn(turn, entries)
        except Exception as error:  # Not `finally`, which the garbage collector would run, too.
            turn.ended.give()
            raise error
        return turn

    def _await_turn(self, turn: QueuedAttempt, entries: list[tuple[GroupId, Enqueue]]) -> Work[None]:
        yield WaitForSignal(turn.placed, ENTRY_LIFETIME)
        for group, entry in entries:
            yield from self._wait_in(group, entry, turn)
        turn.reached.give()

    def _wait_in(self, group: GroupId, entry: Enqueue, turn: QueuedAttempt) -> Work[None]:
        while not turn.ended.happened:
            busy: Busy | None = yield RunQuery(group, entry)
            if busy is None:
                return
            if busy.holder == waiter_of(busy.holder):
                yield Released(group, busy.holder, ENTRY_LIFETIME)
                continue
            # Other holders end soon, but a reservation lasts as long as its client likes.
            may_abort = busy.holder.node == RESERVER and entry.age.first_start < busy.first_start
            age = (entry.age.first_start, entry.waiter) if may_abort else None
            yield from wait_for_holder(self._ledger, group, busy, age)

    def _renew_entries(self, turn: QueuedAttempt, entries: list[tuple[GroupId, Enqueue]]) -> Work[None]:
        """Renew all places together. So a request that needs a silent group soon stops blocking the other groups."""
        try:
            while not turn.ended.happened:
                replies = yield from all_of([propose(group, entry, persistent=True) for group, entry in entries])
                for reply in replies:
                    if isinstance(reply, Enqueued):
                        self._arrivals = max(self._arrivals, reply.last_arrival)
                turn.placed.give()
                yield WaitForSignal(turn.ended, RENEWAL_INTERVAL)
        except NotExecuted:
            pass
        for group, _ in entries:
            yield Start(propose(group, Dequeue(turn.waiter), persistent=True))
