"""All calls of the mix on more members than replicas, while the replicas move."""

import pytest

from ostraka.model.requests import Members
from ostraka.node.log_damage import has_quorum_without
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.replica_moves import ReplicaMoves

pytestmark = pytest.mark.slow


def test_moves_of_replicas_fail_hardly_any_call():
    world = World(1002, nodes=4, workload="mix", faults=[ReplicaMoves])
    world.run()
    counts = world.counts
    assert counts["an added replica"] and counts["watch: ok"]
    assert counts["put: ok"] > 10 * counts["put: OutcomeUnknown"]


def test_a_replica_that_is_leaving_can_recover_its_log():
    assert has_quorum_without(Members((1, 2, 4), outgoing=(3,)), 3), "as in Multi-Paxos"
    assert not has_quorum_without(Members((1, 2, 4), outgoing=(1, 3)), 3), "as in Raft"
