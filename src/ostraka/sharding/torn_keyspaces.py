"""Detection of a torn keyspace: its groups run on copies of disks from different moments, such as volume snapshots.

Each group is consistent in itself, so only a comparison with the ledger shows the loss. Counters are not enough for
this: a group that went back uses its timestamps and log indexes again. So the ledger and the data group each remember
their last common commit by its id, which is never used again, and the other one must know it.

A new commit would replace this evidence. So a group gets no steps before it has passed: see
`node.sharding.group_checks`.

The check reads the ledger, the group, and the ledger again, so lag raises no false alarm.

Evidence: tests/sharding/test_tears.py. Reasons and limits: docs/decisions/0041-groups-are-compared-with-the-ledger.md.
"""

from __future__ import annotations

from enum import Enum

from ostraka.model.ids import GroupId
from ostraka.sharding.commands import (
    Forgotten,
    Holding,
    Outcome,
    Progress,
    ReadLastCommit,
    ReadOutcomes,
    ReadProgress,
    Snapshot,
)
from ostraka.sharding.groups.holdings import LOCKABLE, MOVABLE
from ostraka.sharding.moves import held_parts
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.steps import RunQuery, Work, ask


class Tear(Enum):
    """The way in which a data group differs from its ledger."""

    AHEAD = "has changes that the ledger has lost"
    BEHIND = "has lost changes that the ledger has committed"


def find_tear(ledger: GroupId, group: GroupId) -> Work[Tear | None]:
    """Compare a data group with its ledger, while both may be in use. None: they have the same lineage.

    The group must have what the ledger knew before, and the ledger must afterwards know what the group had.
    """
    before: Snapshot = yield from ask(ledger, READ_CLOCK, is_current=True)
    committed, _ = yield from ask(ledger, ReadLastCommit(group))
    progress: Progress = yield RunQuery(group, ReadProgress(committed))
    after: Snapshot = yield from ask(ledger, READ_CLOCK, is_current=True)
    if progress.last_commit is not None:
        txn, timestamp = progress.last_commit
        [outcome] = yield from ask(ledger, ReadOutcomes((txn,)))
        if not (isinstance(outcome, Forgotten) or (isinstance(outcome, Outcome) and outcome.timestamp == timestamp)):
            return Tear.AHEAD
    if progress.held.newest > after.timestamp:
        return Tear.AHEAD
    if is_behind(group, progress, before):
        return Tear.BEHIND
    return _tear_in_moves(group, progress, before, after)


def is_behind(group: GroupId, progress: Progress, snapshot: Snapshot) -> bool:
    """True if a data group lacks a change that this snapshot relies on."""
    if group not in snapshot.needed:
        return False  # It is being added or removed.
    lacks_entry = progress.prepared is not None and progress.prepared < snapshot.needed[group]
    return lacks_entry or progress.lacks_commit or progress.held.floor < snapshot.forgotten


def _tear_in_moves(group: GroupId, progress: Progress, before: Snapshot, after: Snapshot) -> Tear | None:
    """Compare the group's ranges with the range map. A move changes both without a transaction."""
    unchanged = set(before.ranges)
    for owned in after.ranges:
        is_owner = owned.owners[-1][1] == group
        for _, part in held_parts(owned, progress.held):
            if part.epoch > owned.epoch:
                return Tear.AHEAD
            has_keys = part.holding in MOVABLE or part.holding == Holding.ARRIVING
            if owned in unchanged and (not has_keys if is_owner else part.holding in LOCKABLE):
                return Tear.AHEAD if part.epoch == owned.epoch else Tear.BEHIND
    return None
