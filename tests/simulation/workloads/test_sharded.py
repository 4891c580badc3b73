"""Tests of transactions in sharded keyspaces on simulated clusters. `OSTRAKA_SEEDS` sets the number of seeds."""

from __future__ import annotations

import os
from collections import Counter
from types import SimpleNamespace

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.errors import ConfigurationError
from ostraka.model.ids import SECOND
from ostraka.simulation.cluster.recoverability import Damage, DamageLimits
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.faults import Crashes, Partitions, PowerCuts
from ostraka.simulation.workloads.sharded_histories import DeletedKeyspaces, ShardedLists
from tests.seeds import until_enough, with_long_searches

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "150")) // 30


@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
def test_transactions_are_strictly_serializable_under_all_faults(engine):
    counts = Counter()

    def is_enough():
        return sum(counts[f"{f}: ok"] for f in ("txn", "transfer", "book")) > 3 * SEEDS and counts["a conflict"]

    for seed in until_enough(range(SEEDS), is_enough):
        world = World(seed, consensus=ENGINES[engine], workload="sharded")
        world.run()
        counts += world.counts
    assert is_enough(), counts


@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
def test_no_permission_is_used_after_its_end_was_acknowledged(engine):
    """Nodes that are cut off don't know the newest users and roles, and still get requests."""
    counts = Counter()

    def is_enough():
        return counts["txn: ok"] and counts["a change of users"] > 3

    for seed in until_enough(range(5), is_enough):
        world = World(seed, nodes=3, consensus=ENGINES[engine], workload=ShardedLists, faults=[Partitions, Crashes])
        world.run(3 * SECOND)
        counts += world.counts
    assert is_enough(), counts


@pytest.mark.parametrize("engine", with_long_searches(["raft", "multipaxos"], "multipaxos"))
def test_keyspaces_are_deleted_under_faults(engine):
    """Each member deletes the groups with their logs and states, wherever it crashes."""
    kinds = [Partitions, Crashes, PowerCuts]
    world = World(1, nodes=3, consensus=ENGINES[engine], workload=DeletedKeyspaces, faults=kinds)
    world.run(8 * SECOND)
    assert world.counts["a deleted keyspace"] and world.counts["txn: ok"], world.counts


@pytest.mark.parametrize("engine", with_long_searches(["raft", "multipaxos"], "raft"))
def test_the_keys_of_a_lease_vanish_together_under_faults(engine):
    counts = Counter()
    for seed in range(max(SEEDS // 5, 2)):
        faults = None if seed > 1 else [Partitions, Crashes]
        world = World(seed, nodes=3, consensus=ENGINES[engine], workload="sharded-leases", faults=faults)
        world.run(3 * SECOND)
        counts += world.counts
    assert counts["revoke: ok"] and counts["session: ok"] and counts["an expired lease"], counts


def test_a_damaged_member_counts_until_all_its_groups_have_recovered():
    """If the logs of a majority were damaged, a new group could never elect a leader."""
    limits = DamageLimits(3)
    limits.record(1, Damage.LOG)
    limits.began(1)
    default, shard = SimpleNamespace(log_damage=""), SimpleNamespace(log_damage="damaged")
    assert not limits.check_recovered(1, [default, shard]) and not limits.allows(2, Damage.LOG)
    shard.log_damage = ""
    assert limits.check_recovered(1, [default, shard]) and limits.allows(2, Damage.LOG)


def test_pbft_has_no_sharded_keyspaces():
    with pytest.raises(ConfigurationError, match="use raft or multipaxos"):
        World(0, consensus=ENGINES["pbft"], workload="sharded")
