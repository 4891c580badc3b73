"""Simulated clusters with data nodes. `DataNodes` checks their catalogs and their requests."""

from __future__ import annotations

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.database import commands as c
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults import data_loss, faults, link_faults


@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
def test_data_nodes_follow_the_catalog_under_faults(engine):
    kinds = [faults.Duplicates, faults.Delays, link_faults.Replays, faults.CrashesInside, data_loss.RottenTables]
    world = World(1, consensus=ENGINES[engine], workload="permissions", nodes=3, data_nodes=2, zones=3, faults=kinds)
    world.run()
    assert world.counts["a request of a data node"]
    assert [each.zone for each in world.members[101].group.query(c.ListNodes())] == ["z2", "z3", "z1", "z3", "z1"]


def test_links_are_made_on_demand_and_a_removed_node_stops():
    world = World(1, nodes=3, data_nodes=1, calls=1, faults=[])
    world.start()
    one, other = world.members[101], world.members[world.add_data_node()]
    assert world.run_until(lambda: world.data_nodes.has_joined(102) and world.data_nodes.are_current(), 5 * SECOND)
    assert not world.run_until(lambda: 102 in one.host.connected, SECOND // 10)
    one.post(lambda: one.host.links.need(102))
    assert world.run_until(lambda: 102 in one.host.connected and 101 in other.host.connected, SECOND // 10)
    removal = Request(c.encode(c.SetNodeState(102, c.NodeState.REMOVED)))
    one.post(lambda: one.group.propose(removal, lambda reply, error: None))
    assert world.run_until(lambda: world.data_nodes.ids == [101] and 102 not in one.host.connected, SECOND)
