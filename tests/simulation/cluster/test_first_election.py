"""Tests of the first election after a restart, in virtual time."""

from __future__ import annotations

import pytest

from ostraka.consensus.multipaxos import MULTIPAXOS
from ostraka.consensus.raft import RAFT
from ostraka.model.engine import Consensus, Settings
from ostraka.model.ids import MILLISECOND, SECOND, NodeId
from ostraka.simulation.cluster.world import World

SETTINGS = Settings(heartbeat=300 * MILLISECOND)
pytestmark = [
    pytest.mark.slow,
    pytest.mark.parametrize("engine", [RAFT, MULTIPAXOS], ids=lambda engine: engine.name),
    pytest.mark.parametrize("nodes", [3, 5]),
]


def leader(world: World) -> NodeId | None:
    return next((node for node in world.nodes if world.leads(node)), None)


def start(engine: Consensus, nodes: int) -> World:
    """A cluster with a leader, without faults and nearly without load."""
    world = World(1, consensus=engine, nodes=nodes, faults=(), settings=SETTINGS, clients=1, calls=1)
    world.start()
    assert world.run_until(lambda: leader(world) is not None, 5 * SECOND)
    return world


def test_a_cluster_whose_members_were_all_killed_has_a_leader_before_an_election_timeout(engine, nodes):
    world = start(engine, nodes)
    for _ in range(5):
        for node in world.nodes:
            world.crash(node)
        assert leader(world) is None
        assert world.run_until(lambda: leader(world) is not None, SETTINGS.election_timeout // 2)


def test_restarted_followers_do_not_disturb_a_living_leader(engine, nodes):
    world = start(engine, nodes)
    first, epoch = leader(world), world.epoch
    for _ in range(5):
        for node in world.nodes:
            if node != first:
                world.crash(node)
        world.run_until(lambda: False, SETTINGS.election_timeout // 2)
        assert (leader(world), world.epoch) == (first, epoch)
