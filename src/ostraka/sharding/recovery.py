"""Proposing commands until their outcome is known, and removing the locks of transactions that make no progress.

Follows:  wound-wait (Rosenkrantz, Stearns and Lewis, 1978): an older transaction aborts a younger one that blocks it.
Departs:  each holder gets a short time first, since most locks are released within a few milliseconds. A younger
          transaction waits for an older one, but only for a second: then its coordinator has probably crashed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from ostraka.database.commands import Command, Reply
from ostraka.database.features import Feature
from ostraka.errors import NotExecuted, OutcomeUnknown, TimedOut
from ostraka.model.ids import MILLISECOND, SECOND, Duration, GroupId, NodeId
from ostraka.sharding.commands import (
    Abort,
    Busy,
    EndMove,
    ExpireLeases,
    Forgotten,
    ListPrepared,
    Outcome,
    ReadOutcomes,
    ReadRemoval,
    Resolve,
    StillPrepared,
    Sweep,
    Timestamp,
    TxnId,
    WithoutRevision,
)
from ostraka.sharding.steps import GroupReadIndex, PauseWork, Propose, Released, RunQuery, Together, Work, ask

HOLDER_GRACE: Final[Duration] = 5 * MILLISECOND
"""The time that a waiting transaction gives the holder of a lock in any case, since most locks are released soon."""

RESOLVE_TIMEOUT: Final[Duration] = 50 * MILLISECOND
"""The time that the coordinator of a decided transaction has to release its locks. After it, waiting ones do so."""

REMOVAL_TIMEOUT: Final[Duration] = 250 * MILLISECOND
"""The time without a step of a large deletion after which a waiting request continues it."""

HOLDER_TIMEOUT: Final[Duration] = SECOND
"""The time after which any node may abort a transaction that blocks others."""

RETRY_PAUSE: Final[Duration] = 10 * MILLISECOND
"""The pause before a refused command is proposed again."""


def propose(group: GroupId, command: Command, persistent: bool = False, is_long: bool = False) -> Work[Reply]:
    """Propose a command until its reply is known. This is safe, since each command is idempotent.

    `persistent`: repeat the command even if it was refused. Raises TimedOut if it may have been executed, and another
    NotExecuted if it never was.
    """
    while True:
        try:
            reply: Reply = yield Propose(group, command, is_long)
            return reply
        except OutcomeUnknown:
            persistent = True
            continue
        except TimedOut:
            raise
        except NotExecuted:
            if not persistent:
                raise
        # Within `except`, compiled code would raise that error again if the work is closed.
        yield PauseWork(RETRY_PAUSE)


def without_revision(command: Sweep | ExpireLeases | EndMove, knows: Callable[[Feature], bool]) -> Command:
    """A command that changes no key, in the form that takes no revision if all nodes know it."""
    return WithoutRevision(command) if knows(Feature.SHARDED_COMMITS) else command


def resolve(group: GroupId, command: Resolve, persistent: bool = False) -> Work[None]:
    """Release the locks of decided transactions. A large deletion needs many entries, with other commands between.

    `persistent`: the caller is their coordinator. Any other one takes over only a deletion that stands still.
    Otherwise, each node with a waiting request would add its own steps, and delay all other requests by them.
    """
    reply = yield from propose(group, command, persistent)
    if isinstance(reply, StillPrepared) and not persistent:
        yield from _wait_while_removed(group, reply.holders[0])
    while isinstance(reply, StillPrepared):
        yield PauseWork(0)
        reply = yield from propose(group, command, persistent, is_long=True)


def _wait_while_removed(group: GroupId, holder: TxnId) -> Work[None]:
    """Wait until a large deletion ends, or makes no progress."""
    rest = yield from ask(group, ReadRemoval(holder))
    while not (yield Released(group, holder, REMOVAL_TIMEOUT)):
        before, rest = rest, (yield from ask(group, ReadRemoval(holder)))
        if rest == before:
            return


def wait_for_holder(ledger: GroupId, group: GroupId, busy: Busy, age: tuple[Timestamp, TxnId] | None) -> Work[None]:
    """Wait until the lock that blocks a transaction is released, and abort its holder if that is allowed.

    `age`: the first start and the id of the transaction that waits. The smaller one is older. None: it has no locks
    itself, so it can wait like a younger one.
    """
    holder = busy.holder
    if (yield Released(group, holder, HOLDER_GRACE)):
        return
    [outcome] = yield from ask(ledger, ReadOutcomes((holder,)))
    if outcome is not None:
        timeout = RESOLVE_TIMEOUT
    elif age is not None and age < (busy.first_start, holder):
        timeout = 0
    else:
        timeout = HOLDER_TIMEOUT
    if timeout and (yield Released(group, holder, timeout - HOLDER_GRACE)):
        return
    yield from recover(ledger, group, (holder,))


def recover(ledger: GroupId, group: GroupId, holders: Sequence[TxnId]) -> Work[None]:
    """Release the locks of transactions in a group. Those without an outcome are aborted."""
    if not holders:
        return
    outcomes = list((yield RunQuery(ledger, ReadOutcomes(tuple(holders)))))
    undecided = [index for index, outcome in enumerate(outcomes) if outcome is None]
    works = tuple([propose(ledger, Abort(holders[index])) for index in undecided])
    aborts: list[Reply | Exception] = yield Together(works)
    for position, reply in zip(undecided, aborts, strict=True):
        outcomes[position] = reply
    decided = [
        (holder, outcome.for_groups)
        for holder, outcome in zip(holders, outcomes, strict=True)
        if isinstance(outcome, Outcome)
    ]
    if decided:
        yield from resolve(group, Resolve(tuple(decided)))
    if any(isinstance(outcome, Forgotten) for outcome in outcomes):
        yield GroupReadIndex(group)  # They were resolved long ago, and only a lagging replica still shows their locks.
    for outcome in outcomes:
        if isinstance(outcome, Exception):
            raise outcome


def recover_old(ledger: GroupId, group: GroupId, holders: Sequence[TxnId]) -> Work[None]:
    """Wait until these transactions release their locks in a group. After a second, release them."""
    if holders:
        yield Together(tuple([_wait_for_release(group, holder) for holder in holders]))
        prepared = set((yield RunQuery(group, ListPrepared())))
        yield from recover(ledger, group, [holder for holder in holders if holder in prepared])


def recover_abandoned(ledger: GroupId, group: GroupId, coordinator: NodeId) -> Work[None]:
    """Release the locks of a coordinator that has probably failed. If it lives, it repeats the aborted attempts."""
    yield GroupReadIndex(group)  # If it led this group, only the next leader may commit its last locks.
    holders: tuple[TxnId, ...] = yield RunQuery(group, ListPrepared())
    yield from recover(ledger, group, [holder for holder in holders if holder.node == coordinator])


def _wait_for_release(group: GroupId, holder: TxnId) -> Work[None]:
    yield Released(group, holder, HOLDER_TIMEOUT)
