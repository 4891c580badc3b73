"""Transactions on a placed keyspace, while nodes join, drain and die, and zones are lost."""

import pytest

from ostraka.consensus.multipaxos import MULTIPAXOS
from ostraka.consensus.raft import RAFT
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.node_changes import NodeChanges, _data_survives

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("consensus", [RAFT, MULTIPAXOS], ids=lambda consensus: consensus.name)
def test_all_replicas_are_restored_and_all_movement_ends(consensus):
    sizes = {"nodes": 3, "data_nodes": 3, "zones": 3, "clients": 1, "calls": 30}
    world = World(10_012, consensus=consensus, workload="sharded", faults=[NodeChanges], **sizes)
    world.run()
    assert world.counts["a zone lost for good"] and world.counts["a member added"] and world.counts["an added replica"]


def test_without_zones_no_two_nodes_die_that_could_found_a_group():
    world = World(1, workload="sharded", nodes=3, data_nodes=1, calls=1, faults=[])
    world.start()
    world.workload.set_up()
    empty = [world.add_data_node(), world.add_data_node()]
    world.wait_until(world.data_nodes.are_registered, "nodes have joined")
    assert _data_survives(world, world.members[1].group, set(world.all_nodes) - {empty[0]})
    assert not _data_survives(world, world.members[1].group, set(world.all_nodes) - set(empty))
