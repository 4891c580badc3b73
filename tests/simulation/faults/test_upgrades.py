"""Tests of rolling upgrades, in which members have two different versions. Mutants show that the checks find bugs."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.database.execution.context import Context
from ostraka.model.ids import SECOND
from ostraka.server.tasks import member_lifecycle
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.faults import Crashes, Losses, MemberChanges, Partitions
from ostraka.simulation.faults.upgrades import Upgrades
from tests.seeds import until_seen
from tests.simulation.mutations import rewrite

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "80")) // 20
Patch = pytest.MonkeyPatch


def test_members_are_upgraded_one_by_one(record_property: Callable[[str, object], None]) -> None:
    counts: Counter[str] = Counter()
    for seed in range(SEEDS):
        engine = ENGINES["multipaxos" if seed % 3 == 0 else "raft"]
        world = World(
            seed, consensus=engine, clients=2, faults=(Upgrades, (Crashes, Partitions, Losses, MemberChanges)[seed % 4])
        )
        world.run(3 * SECOND)
        counts += world.counts
    must_see = ("a member with another version", "a command of the next version", "an old version that ended")
    seen = ", ".join(f"{counts[what]} × {what}" for what in must_see)
    record_property("table", f"{SEEDS} simulated clusters that were upgraded saw {seen}")
    assert (
        counts["a member with another version"] >= 2 * SEEDS and counts["a command of the next version"] >= SEEDS // 5
    )


def test_a_command_unknown_to_some_members_is_found(monkeypatch: Patch) -> None:
    """A mutant: the leader uses the version of the newest member, and older members do not notice this."""
    rewrite(monkeypatch, member_lifecycle, "MemberLifecycle._common_version", "return min(", "return max(")
    monkeypatch.setattr(Context, "require_supported", lambda self, version: None)
    for seed in range(20):
        try:
            World(seed, clients=2, faults=(Upgrades,)).run()
        except SeedFailed:
            return
    raise AssertionError("not found in 20 seeds")


def test_an_old_member_ends_if_the_cluster_is_newer(monkeypatch: Patch) -> None:
    rewrite(monkeypatch, member_lifecycle, "MemberLifecycle._common_version", "return min(", "return max(")
    counts: Counter[str] = Counter()
    for seed in until_seen(range(4), counts, ["an old version that ended"]):
        world = World(seed, clients=2, faults=(Upgrades,))
        world.run()
        counts += world.counts
    assert counts["an old version that ended"]
