"""Retirement: a keyspace gives up groups that its cluster no longer has nodes for. It needs command version 13.

1. The group's ranges move to other groups, with their history.
2. The group drops its copies once the new owners have adopted them, and no transaction can still read there.
3. The ledger forgets the group, unless a range names it again, and never takes it back.
4. The catalog removes the group, and so its replicas.

Until step 3, nothing is stored about a retirement. It simply stops if nodes return.

Evidence: tests/node/placement/test_shrinking.py.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from ostraka.model.ids import GroupId
from ostraka.sharding.commands import BeginMove, HeldRanges, Holding, ListHeldRanges, OwnedRange, RetireGroup, Snapshot
from ostraka.sharding.reads import READ_CLOCK
from ostraka.sharding.recovery import propose
from ostraka.sharding.steps import RunQuery, Work, ask


def retire(ledger: GroupId, surplus: Sequence[GroupId]) -> Work[None]:
    """Take the next of the steps 1 to 3 for these groups."""
    snapshot: Snapshot = yield RunQuery(ledger, READ_CLOCK)
    if move := _next_move(snapshot.ranges, [group for group in snapshot.needed if group not in surplus]):
        yield from propose(ledger, move)
    for group in surplus:
        if group in snapshot.needed and not any(owned.names(group) for owned in snapshot.ranges):
            held: HeldRanges = yield from ask(group, ListHeldRanges(), is_current=True)
            if all(part.holding in (Holding.NOTHING, Holding.DROPPED) for part in held.ranges):
                yield from propose(ledger, RetireGroup(group))


def _next_move(ranges: Sequence[OwnedRange], kept: Sequence[GroupId]) -> BeginMove | None:
    """A move to the kept group with the fewest ranges. A range can't return to a recent owner."""
    if any(owned.moving_to for owned in ranges):
        return None
    counts = Counter(owned.owners[-1][1] for owned in ranges)
    for owned in ranges:
        if owned.owners[-1][1] not in kept and (targets := [group for group in kept if not owned.names(group)]):
            return BeginMove(owned.start, owned.epoch, min(targets, key=counts.__getitem__))
    return None
