"""Tests of membership changes and leadership transfers under load, with many faults at maximum strength.

Mutants show that the simulator finds bugs in them. `OSTRAKA_SEEDS` sets the number of seeds; `make soak` raises it.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable

import pytest

from ostraka.consensus.pbft import PBFT
from ostraka.consensus.raft import membership
from ostraka.server.tasks import member_lifecycle
from ostraka.simulation.cluster import network
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.faults import (
    Crashes,
    CrashesInside,
    Delays,
    Fault,
    LeadershipTransfers,
    LongAbsences,
    Losses,
    MemberChanges,
    Partitions,
    Pauses,
    PowerCuts,
    Relapses,
    TornWrites,
)
from tests.seeds import long_search, until_enough, until_seen
from tests.simulation.mutations import rewrite

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "150")) // 15
FAULTS: tuple[type[Fault], ...] = (
    MemberChanges,
    LeadershipTransfers,
    Crashes,
    CrashesInside,
    Partitions,
    Losses,
    Delays,
    Pauses,
    PowerCuts,
    TornWrites,
)
MUST_SEE = {
    "a member added": 1.5,  # Each value is the minimum average count for one run.
    "a member removed": 1.5,
    "a learner promoted": 1,
    "a removed member that ended": 1.5,
    "a leadership transfer": 0.3,
    "a joint configuration": 0.1,
    "a leader removed": 0.1,
    "a member replaced in one change": 0.1,
}
Patch = pytest.MonkeyPatch


def test_members_come_and_go_and_nothing_acknowledged_is_lost(record_property: Callable[[str, object], None]) -> None:
    counts: Counter[str] = Counter()

    def is_enough() -> bool:
        return all(counts[what] >= (seed + 1) * least for what, least in MUST_SEE.items())

    for seed in until_enough(range(SEEDS), is_enough):
        world = World(seed, faults=FAULTS if seed % 2 else (MemberChanges, LeadershipTransfers, Crashes, Relapses))
        world.run()
        counts += world.counts
    seen = ", ".join(f"{counts[what]} × {what}" for what in MUST_SEE)
    record_property("table", f"{seed + 1} simulated clusters with membership changes saw {seen}")
    assert is_enough(), f"too few events: {seen}"


def test_membership_changes_with_pbft() -> None:
    """With PBFT, each change is requested from more members than may be faulty."""
    counts: Counter[str] = Counter()
    wanted = "a member added", "a member removed", "a learner promoted"
    for seed in until_seen(range(SEEDS // 16) if SEEDS > 100 else range(0, 4, 3), counts, wanted):
        world = World(seed, consensus=PBFT, nodes=4, faults=(MemberChanges, Crashes))
        world.run()
        counts += world.counts
    assert all(counts[what] for what in wanted), counts


def changes_two_voters_in_one_step(patch: Patch) -> None:
    patch.setattr(membership, "next_step", lambda now, target: target)


def expels_remaining_members(patch: Patch) -> None:
    rewrite(
        patch,
        member_lifecycle,
        "was_removed",
        "address.status is MembershipStatus.REMOVED",
        "address.status is not MembershipStatus.REMOVED",
    )
    patch.setattr("ostraka.simulation.cluster.member.was_removed", member_lifecycle.was_removed)


def does_not_notify_removed_members(patch: Patch) -> None:
    patch.setattr("ostraka.simulation.cluster.member.was_removed", lambda host, group, node: False)


def accepts_only_known_members(patch: Patch) -> None:
    """A mutant: members refuse others that they do not know.

    A member that was down for long does not know the present members.
    """
    patch.setattr(network.Endpoint, "admits", lambda self, other: other.node in self.peers)


MUTANTS: dict[Callable[[Patch], None], tuple[int, tuple[type[Fault], ...]]] = {
    changes_two_voters_in_one_step: (40, (MemberChanges, LeadershipTransfers, Crashes)),
    expels_remaining_members: (5, (MemberChanges,)),
    does_not_notify_removed_members: (20, (MemberChanges,)),
    accepts_only_known_members: (80, (MemberChanges, Crashes, LongAbsences, Partitions)),
}


@long_search
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.__name__)
def test_a_mutant_is_found(mutant: Callable[[Patch], None], monkeypatch: Patch) -> None:
    mutant(monkeypatch)
    most, kinds = MUTANTS[mutant]
    for seed in range(most):
        try:
            World(seed, faults=kinds).run()
        except SeedFailed:
            return
    raise AssertionError(f"not found in {most} seeds")
