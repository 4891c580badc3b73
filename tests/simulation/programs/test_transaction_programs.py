"""Transactions and collections keep their promises with each engine, while members and programs fail."""

from __future__ import annotations

from collections import Counter

import pytest

from ostraka.client.collections import steps
from ostraka.consensus.engines import ENGINES
from ostraka.model.ids import SECOND
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.fault_plan import PlannedFault
from ostraka.simulation.faults.faults import Crashes, Partitions, Pauses
from ostraka.simulation.faults.link_faults import DelayedRequests
from tests.seeds import until_seen

from .transaction_programs import Indexing, Inserting, Paying, Updating

pytestmark = pytest.mark.slow


FAULTS = [PlannedFault(fault, 1) for fault in (Partitions, Pauses, Crashes, DelayedRequests)]


@pytest.mark.parametrize(("engine", "nodes"), [("raft", 3), ("multipaxos", 3), ("pbft", 4)])
def test_each_payment_is_executed_once(engine, nodes):
    world = World(1, workload=Paying, consensus=ENGINES[engine], nodes=nodes, faults=FAULTS)
    world.run(4 * SECOND)
    assert len(world.workload.paid) > 10


@pytest.mark.parametrize(("engine", "nodes"), [("raft", 3), ("pbft", 4)])
def test_a_cluster_with_an_older_member_refuses_commits_with_a_known_outcome(engine, nodes):
    world = World(1, workload=Paying, consensus=ENGINES[engine], nodes=nodes, faults=[])
    world.members[world.nodes[0]].version = 11
    world.workload.client_faults = ()
    world.run(3 * SECOND)
    assert len(world.workload.refused) >= 3 and not world.workload.pairs(b"paid/")


def test_indexes_and_rows_agree(monkeypatch):
    monkeypatch.setattr(steps, "STEP_ROWS", 2)
    world = World(1, workload=Indexing, nodes=3, faults=FAULTS)
    world.run(6 * SECOND)
    assert {f"an index that is {state}" for state in ("building", "ready", "dropping")} <= world.counts.keys()


@pytest.mark.parametrize(("engine", "nodes"), [("raft", 3), ("pbft", 4)])
def test_inserts_and_deletions_of_selections_keep_the_indexes(monkeypatch, engine, nodes):
    monkeypatch.setattr(steps, "STEP_ROWS", 2)
    counts, wanted = Counter(), ("a deleted row", "an index that is building", "an index that is dropping")
    for seed in until_seen(range(1, 4), counts, wanted):
        world = World(seed, workload=Inserting, consensus=ENGINES[engine], nodes=nodes, faults=FAULTS)
        world.run(4 * SECOND)
        counts.update(world.counts)
    assert all(counts[each] for each in wanted)


@pytest.mark.parametrize(("engine", "nodes"), [("raft", 3), ("pbft", 4)])
def test_each_write_of_a_row_is_executed_once(engine, nodes):
    world = World(1, workload=Updating, consensus=ENGINES[engine], nodes=nodes, faults=FAULTS)
    world.run(3 * SECOND)
    assert world.counts["an update"]
