"""Tests of members that are all busy for a long time: they must not start elections, even if one takes longer.

This happens when one request deletes very many keys, because each member executes it without a pause.
"""

from __future__ import annotations

import pytest

from ostraka.consensus.multipaxos import MULTIPAXOS
from ostraka.consensus.pbft import PBFT
from ostraka.consensus.raft import RAFT
from ostraka.model.engine import Consensus
from ostraka.model.ids import MILLISECOND, roll
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.faults import Fault
from tests.seeds import until_enough

pytestmark = pytest.mark.slow


WORK_START = 1500 * MILLISECOND
WORK_DURATION = 1000 * MILLISECOND  # Duration of the work: several election timeouts, which are at most 200 ms here.


class LongWork(Fault):
    name = "all members are busy for a long time"

    def begin(self, world: World) -> None:
        world.at(WORK_START, lambda: self.work(world))

    def work(self, world: World) -> None:
        """Pause all members for the same time, except one random member that is paused for longer.

        With PBFT all are paused for the same time, because PBFT replaces a slow primary by design.
        """
        self.epoch = world.epoch
        assert self.epoch > 0 or world.consensus is PBFT, "there is no leader yet"
        slowest = world.nodes[roll(self._rng, len(world.nodes))]
        for node in world.nodes:
            group = world.members[node].group
            assert group is not None
            extra = group.engine.settings.election_timeout if node == slowest else 0  # type: ignore[attr-defined]
            world.pause(node, WORK_DURATION + (0 if world.consensus is PBFT else 3 * extra))
        world.at(world.now + WORK_DURATION + 1000 * MILLISECOND, lambda: self.check_leader(world))

    def check_leader(self, world: World) -> None:
        assert world.epoch == self.epoch, "there was an election, although no member had crashed"


@pytest.mark.parametrize("consensus", [RAFT, MULTIPAXOS, PBFT], ids=lambda each: each.name)
def test_busy_members_start_no_election(consensus: Consensus) -> None:
    for seed in until_enough(range(2)):
        nodes = 4 if consensus is PBFT else 3
        world = World(seed, consensus=consensus, nodes=nodes, clients=2, faults=[LongWork])
        world.run(WORK_START + WORK_DURATION + 1000 * MILLISECOND + 1)
        assert world.counts["a pause"] == len(world.nodes)
