"""Clean-up of a keyspace: old locks are released, and old transactions are forgotten.

The ledger keeps the outcome of each transaction as long as a data group may need it. So all data groups first refuse
transactions that began before a safe point. After that, the ledger forgets the outcomes of these transactions.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from ostraka.database.commands import CompactDone, Failure
from ostraka.database.compaction import IDLE_SWEEPS
from ostraka.database.features import Feature
from ostraka.database.mvcc import revision_error
from ostraka.errors import NotExecuted, OutcomeUnknown
from ostraka.model.ids import GroupId
from ostraka.sharding.commands import (
    CloseHistory,
    CompactHistory,
    Floor,
    Floored,
    HeldRanges,
    IsCrowded,
    ListHeldRanges,
    ListPrepared,
    Snapshot,
    StillPrepared,
    Sweep,
    Swept,
    Timestamp,
    TxnId,
    WithoutRevision,
)
from ostraka.sharding.reads import READ_CLOCK, fresh_snapshot
from ostraka.sharding.recovery import propose, recover_old
from ostraka.sharding.steps import RunQuery, Together, Work, all_of, ask

SWEEPS_PER_ROUND: Final = 20
"""Maximum number of entries in one round that remove compacted versions of a group. Each write removes some, too."""

RETAINING_ROUNDS = 5
"""Number of rounds for which compacted changes stay, since watching nodes may not have read them yet."""

MAX_IDLE_RECORDS = 50_000
"""Number of transactions without a change after which the clock skips a revision, so that they can be forgotten."""
ROUNDS_PER_COUNT: Final = 60
"""Number of rounds without a change between two counts of these transactions."""


class Cleanup:
    """The clean-up of one keyspace. Any node can run it at any time; one at a time is enough."""

    def __init__(self, ledger: GroupId, knows: Callable[[Feature], bool]) -> None:
        self._ledger: Final = ledger
        self._knows: Final = knows
        self._swept: Timestamp = 0  # The clock after the last sweep. A higher one shows new transactions.
        self._newest: Timestamp = 0  # The clock after the last transaction.
        self._idle_rounds = 0
        self._compacted: Final[dict[GroupId, deque[Timestamp]]] = {}  # The limit of each group in the last rounds.

    def run(self, kept: Timestamp = 0, share: int = 1) -> Work[None]:
        """Run one round. An idle keyspace writes nothing, once all of its transactions are forgotten.

        `kept`: a timestamp whose versions stay for a backup. `share`: a factor for the number of sweeps.
        """
        snapshot: Snapshot = yield RunQuery(self._ledger, READ_CLOCK)
        yield Together(tuple([self._release_old_locks(group) for group in snapshot.needed]))
        yield Together(tuple([self._remove_compacted(group, kept, share) for group in snapshot.needed]))
        snapshot = yield RunQuery(self._ledger, READ_CLOCK)
        if snapshot.timestamp != self._swept:
            self._newest, self._idle_rounds = snapshot.timestamp, 0
        self._idle_rounds += 1
        if self._knows(Feature.SHARDED_COMMITS) and (yield from self._is_crowded(snapshot)):
            yield from propose(self._ledger, Sweep())
        takes_revision = not self._knows(Feature.SHARDED_COMMITS)
        has_moved = any(len(owned.owners) > 1 for owned in snapshot.ranges)
        if snapshot.forgotten >= self._newest + takes_revision and not has_moved:
            self._swept = snapshot.timestamp
            return
        self._swept = snapshot.timestamp + takes_revision
        reply = yield from propose(self._ledger, Sweep() if takes_revision else WithoutRevision(Sweep()))
        if isinstance(reply, Swept) and reply.floor > snapshot.forgotten:
            yield Together(tuple([self._raise_floor(group, reply.floor) for group in snapshot.needed]))

    def _is_crowded(self, snapshot: Snapshot) -> Work[bool]:
        """True if too many transactions began at the current timestamp. Only older ones can be forgotten."""
        if self._idle_rounds % ROUNDS_PER_COUNT:
            return False
        query = IsCrowded(snapshot.timestamp, MAX_IDLE_RECORDS)
        results: list[bool | Exception] = yield Together(tuple([ask(group, query) for group in snapshot.needed]))
        return True in results

    def _release_old_locks(self, group: GroupId) -> Work[None]:
        """Release the locks of transactions that make no progress, since their coordinators have probably crashed."""
        holders: tuple[TxnId, ...] = yield RunQuery(group, ListPrepared())
        yield from recover_old(self._ledger, group, holders)

    def _raise_floor(self, group: GroupId, floor: Timestamp) -> Work[None]:
        """Make a group refuse transactions that began before this timestamp, and tell the ledger."""
        reply = yield from propose(group, Floor(floor))
        if isinstance(reply, StillPrepared):  # The next round tries again, after their locks are released.
            return
        yield from propose(self._ledger, Floored(group, floor))

    def _remove_compacted(self, group: GroupId, kept: Timestamp, share: int) -> Work[None]:
        """Remove compacted versions, also without writes: on a full disk, this must make space for writes."""
        held: HeldRanges = yield RunQuery(group, ListHeldRanges())
        recent = self._compacted.setdefault(group, deque([0] * RETAINING_ROUNDS))
        recent.append(held.compacted)
        due = min(recent.popleft(), kept or held.compacted)
        if due > held.compacted - held.retained:
            yield from propose(group, CompactHistory(due))
            held = yield RunQuery(group, ListHeldRanges())
        together = 1
        for _ in range(SWEEPS_PER_ROUND * share):
            if not held.is_sweeping:
                break
            sweep, newest = CompactHistory(held.compacted - held.retained), held.newest
            yield from all_of([propose(group, sweep) for _ in range(together)])
            held = yield RunQuery(group, ListHeldRanges())
            together = IDLE_SWEEPS if held.newest == newest else min(share, IDLE_SWEEPS)


def compact(ledger: GroupId, revision: int, may_delay: bool) -> Work[CompactDone | Failure]:
    """Compact the history below a revision in all groups: see `Coordinator.compact`."""
    snapshot = yield from fresh_snapshot(ledger)
    owners = sorted({owned.owners[-1][1] for owned in snapshot.ranges})  # A new group may never have been compacted.
    held: list[HeldRanges] = yield from all_of([ask(group, ListHeldRanges()) for group in owners])
    compacted = min([limits.compacted for limits in held])  # An earlier call may have reached only some of them.
    if refused := revision_error(revision, snapshot.timestamp, compacted + 1 if compacted else 0):
        return refused
    command = CloseHistory(revision) if may_delay else CompactHistory(revision)
    try:
        yield from all_of([_compact_group(ledger, group, command) for group in snapshot.needed])
    except NotExecuted as error:
        raise OutcomeUnknown("the history may be compacted in only some groups: repeat the compaction") from error
    return CompactDone(snapshot.timestamp)


def _compact_group(ledger: GroupId, group: GroupId, command: CompactHistory) -> Work[None]:
    """Compact the history of one group.

    Transactions that began before the revision must end first, because they may still write into this history.
    """
    while isinstance(reply := (yield from propose(group, command)), StillPrepared):
        yield from recover_old(ledger, group, reply.holders)
