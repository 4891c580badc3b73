"""Random runs under all faults. `OSTRAKA_SEEDS` sets the number of seeds; `make soak` raises it.

Each run checks: no acknowledged write is lost while fewer than durable W disks are lost; no deleted element returns;
retries count once; a bounded counter never falls below zero; sessions keep their guarantees; and all replicas are equal
30 seconds after the faults stop.
"""

from __future__ import annotations

import os
from collections import Counter

import pytest

from ostraka.buckets.serving import pruning

from .worlds import ALL_FAULTS, World

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "50")) // 10
MUST_SEE = ("crash", "partition", "ring change", "Change: Changed", "Get: Found")


@pytest.mark.parametrize("available", [False, True])
def test_random_faults(available):
    counts: Counter[str] = Counter()
    for seed in range(SEEDS):
        world = World(seed, seconds=15, available=available)
        try:
            world.run()
        except Exception as error:
            error.add_note("\n".join([f"seed {seed}: {world.sets}", *world.cluster.trace]))
            raise
        counts += world.cluster.counts
    assert all(counts[what] for what in MUST_SEE), f"too little happened: {counts}"


def test_random_faults_while_all_dependencies_are_pruned(monkeypatch):
    """Crashes are rarer here, since an owner gives no receipts for some seconds after its start."""
    monkeypatch.setattr(pruning, "MAX_DEPENDENCIES", 0)
    has_pruned = False
    for seed in range(SEEDS):
        print("seed", seed)
        world = World(seed, ALL_FAULTS._replace(crash=0.01, older_disk=0.05))
        world.run()
        has_pruned |= any(each.replica.receipts for each in world.cluster.members.values())
    assert has_pruned
