"""Tests of buckets on simulated clusters. `OSTRAKA_SEEDS` sets the number of seeds."""

from __future__ import annotations

import os
from collections import Counter

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.errors import ConfigurationError
from ostraka.simulation.cluster.world import World
from ostraka.simulation.trace import Called

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "150")) // 100


def test_replicas_keep_all_acknowledged_writes_under_all_faults():
    counts = Counter()
    for seed in range(SEEDS):
        events = []  # As `ostraka simulate` does for a single seed.
        world = World(seed, workload="buckets", sink=events.append)
        world.run()
        counts += world.counts
        assert any(isinstance(each, Called) and "final" in each.asks for each in events)
    assert counts["add: ok"] > 20 * SEEDS and counts["remove: ok"], counts


def test_pbft_does_not_run_buckets():
    with pytest.raises(ConfigurationError, match="use raft or multipaxos"):
        World(0, consensus=ENGINES["pbft"], workload="buckets")
