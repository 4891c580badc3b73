"""Tests of the time limit for recovery after the faults have ended. A member may exceed it only under a high load."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from ostraka.model.effects import RoleChanged
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND, NodeId, Rng
from ostraka.node.group import Group
from ostraka.simulation.cluster import world as module
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.faults import Fault
from ostraka.simulation.workloads.registers import Registers

pytestmark = pytest.mark.slow


class IsolatedMember(Fault):
    name = "n3 receives no frames"

    def begin(self, world: World) -> None:
        world.network.cut([(1, 3), (2, 3), (3, 1), (3, 2)])

    def end(self, world: World) -> None:
        world.network.heal()


class PermanentlyIsolatedMember(IsolatedMember):
    def end(self, world: World) -> None: ...


def high_load(world: World, rng: Rng) -> Registers:
    return Registers(world, world.rng("workload"), clients=12, keys=4, size=100, pause=2 * MILLISECOND)


@pytest.fixture(autouse=True)
def slow_replication(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replicate one entry at a time to each follower, and shorten the time limit."""
    draw = module.draw_settings

    def drawn(rng: Rng, rng_for: Callable[[str], Rng], acceptors: int) -> Settings:
        settings = draw(rng, rng_for, acceptors)
        return msgspec.structs.replace(
            settings, max_entry=1, max_append=1, max_in_flight=1, tail=10**6, compact_every=10**6, linger=0
        )

    monkeypatch.setattr(module, "draw_settings", drawn)
    monkeypatch.setattr("ostraka.simulation.cluster.base.RECOVERY_TIMEOUT", SECOND // 2)


def test_a_member_may_be_late_under_a_high_load() -> None:
    world = World(3, nodes=3, faults=(IsolatedMember,), workload=high_load)
    world.run(6 * SECOND)
    assert world.counts["a delay: the load is too high to catch up"] == 1


def test_a_member_without_progress_is_a_failure() -> None:
    with pytest.raises(SeedFailed, match="not all nodes have served a client"):
        World(3, nodes=3, faults=(PermanentlyIsolatedMember,), workload=high_load).run(SECOND)


@pytest.mark.parametrize("told", [0, 1])
def test_a_member_that_names_a_wrong_leader_is_a_failure(monkeypatch: pytest.MonkeyPatch, told: NodeId) -> None:
    """A member that serves clients must also name the right leader. No leader, or another one, is a failure."""
    change = Group._change_role

    def misled(group: Group, effect: RoleChanged) -> None:
        wrong = msgspec.structs.replace(effect, leader=told)
        change(group, wrong if group.engine.status().id == 3 else effect)

    monkeypatch.setattr(Group, "_change_role", misled)
    with pytest.raises(SeedFailed, match="not all nodes know the leader"):
        World(3, nodes=3, faults=(), workload=high_load).run(SECOND)
