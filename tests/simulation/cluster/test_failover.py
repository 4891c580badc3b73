"""Failover and needless elections in whole clusters, in virtual time."""

from __future__ import annotations

import pytest

from ostraka.consensus.multipaxos import MULTIPAXOS
from ostraka.consensus.raft import RAFT
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.fault_plan import CONNECTION_FAULTS, FIRST_SEED_WITH_CONNECTION_FAULTS
from ostraka.simulation.faults.faults import Crashes, LongAbsences
from ostraka.simulation.faults.link_faults import ClosedPorts
from tests.seeds import share

pytestmark = [
    pytest.mark.medium,
    pytest.mark.parametrize("engine", [RAFT, MULTIPAXOS], ids=lambda engine: engine.name),
]
NEEDLESS = "an election although the leader lives"


def start(engine, **options):
    """A cluster with the default timeouts and a leader."""
    world = World(1, consensus=engine, settings=Settings(), clients=1, calls=20, **options)
    world.start()
    assert world.run_until(lambda: world.epoch > 0, 5 * SECOND)
    return world


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 5])
def test_all_groups_of_a_dead_node_have_new_leaders_within_150_ms(engine, nodes):
    world = start(engine, nodes=nodes, faults=[ClosedPorts], workload="sharded")
    world.run_until(lambda: False, 4 * SECOND)
    groups = {node: list(world.members[node].host.groups.values()) for node in world.nodes}
    dead = max(groups, key=lambda node: sum(group.role == "leader" for group in groups[node]))
    assert len(groups.pop(dead)) > 2
    world.destroy(dead)
    left = [group for each in groups.values() for group in each]
    assert any(group.leader == dead for group in left)
    assert world.run_until(lambda: all(group.leader in groups for group in left), 150 * MILLISECOND)


@pytest.mark.slow
@pytest.mark.parametrize("fault", CONNECTION_FAULTS[2:])
def test_a_fault_of_connections_causes_no_needless_election(engine, fault):
    world = start(engine, nodes=3, faults=[])
    injector = fault(3, world.rng("the fault"))
    for _ in range(15):
        injector.inject(world)
        world.run_until(lambda: False, 400 * MILLISECOND)
    assert (world.counts["an election"], world.counts[NEEDLESS]) == (1, 0)


def test_the_replacement_of_a_living_leader_is_counted(engine):
    world = start(engine, nodes=3, faults=[])
    world.pause(next(filter(world.leads, world.nodes)), 5 * SECOND)
    assert world.run_until(lambda: world.counts[NEEDLESS] == 1, 5 * SECOND)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(FIRST_SEED_WITH_CONNECTION_FAULTS, FIRST_SEED_WITH_CONNECTION_FAULTS + share(3)))
@pytest.mark.parametrize("faults", [None, [*CONNECTION_FAULTS, Crashes, LongAbsences]], ids=["drawn", "crashes"])
def test_failovers_keep_all_guarantees(engine, seed, faults):
    world = World(seed, consensus=engine, nodes=3, faults=faults)
    assert any(isinstance(fault, CONNECTION_FAULTS) for fault in world.faults)
    world.run()
