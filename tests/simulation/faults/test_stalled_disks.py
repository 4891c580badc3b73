"""Tests of a leader whose disk stalls: it must step down, and the other members must serve clients without it.

The others can serve even before the leader steps down, because a quorum without the leader can commit entries that are
not on the leader's disk (thesis §10.2.1). But requests that clients send to the leader itself would wait forever.
"""

from __future__ import annotations

import pytest

from ostraka.consensus.shared import disk_stall
from ostraka.model.ids import MILLISECOND, Instant
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.faults import Fault

pytestmark = pytest.mark.slow


# Time within which the others must serve: five times the maximum election timeout. The leader steps down after two.
SERVE_TIMEOUT = 1000 * MILLISECOND


class StalledLeaderDisk(Fault):
    """The leader's disk stalls until the faults end. The other members must serve clients long before that."""

    name = "the leader's disk stalls"

    def begin(self, world: World) -> None:
        world.at(500 * MILLISECOND, lambda: self.run(world))

    def run(self, world: World) -> None:
        self.leader = next((node for node in world.nodes if world.leads(node)), world.nodes[0])
        world.members[self.leader].disk.stall()
        world.workload.served.clear()
        world.at(world.now + SERVE_TIMEOUT, lambda: self.check_service(world, world.now))

    def check_service(self, world: World, since: Instant) -> None:
        served = {node: count for node, count in world.workload.served.items() if node != self.leader}
        assert not world.leads(self.leader), f"n{self.leader} still leads"
        assert len(served) == 2, f"while the disk of n{self.leader} was stalled, only {served} served clients"

    def end(self, world: World) -> None:
        world.members[self.leader].disk.resume()


def run(seed: int) -> World:
    world = World(seed, nodes=3, faults=[StalledLeaderDisk])
    world.run(500 * MILLISECOND + SERVE_TIMEOUT + 1)
    return world


def test_the_other_members_serve() -> None:
    for seed in range(4):
        assert run(seed).counts["an election under load"] > 0


def test_a_leader_that_does_not_step_down_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_stall, "DISK_STALL_TIMEOUTS", 1000)
    with pytest.raises(SeedFailed, match="still leads"):
        run(0)
