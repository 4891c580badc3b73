"""PBFT with a traitor that attacks the whole node, and with damaged disks."""

from __future__ import annotations

import pytest

from ostraka.consensus.pbft import PBFT
from ostraka.model.ids import SECOND
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.data_loss import BitRot, LostDisks, RottenTables
from ostraka.simulation.faults.faulty_nodes import NODE_ATTACKS

pytestmark = pytest.mark.slow


def test_a_faulty_node_stops_no_member_and_ends_no_lease():
    world = World(1, consensus=PBFT, nodes=4, workload="locks", faults=NODE_ATTACKS)
    world.run(SECOND)
    assert all(world.counts[each.name] for each in NODE_ATTACKS) and world.counts["a lease expired"]


def test_a_damaged_member_heals_without_contradicting_itself():
    for seed in range(10):  # Until a run has the case.
        world = World(seed, consensus=PBFT, nodes=4, workload="locks", faults=[BitRot, RottenTables, LostDisks])
        world.run()
        if world.counts["damage repaired"]:
            break
    assert world.counts["damage repaired"]


def test_verifying_clients_get_true_answers_beside_a_faulty_node():
    world = World(1, consensus=PBFT, nodes=4, workload="verifying", faults=NODE_ATTACKS)
    world.run(3 * SECOND)
    assert world.counts["a verified answer"]
