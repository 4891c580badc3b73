"""Tests of reads at each consistency level, in simulated clusters under all faults.

The reads of each level must pass its checker. `tests/node/test_leveled_reads.py` shows that each level is weaker than
the one before. `OSTRAKA_SEEDS` sets the number of seeds; `make soak` raises it.
"""

from __future__ import annotations

import os
from collections import Counter

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.model.consistency import Consistency
from ostraka.simulation.cluster.world import World
from tests.seeds import until_seen

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "300"))


@pytest.mark.parametrize(("engine", "share"), [("raft", 50), ("multipaxos", 150), ("pbft", 300)])
def test_each_level_passes_its_checker(engine: str, share: int) -> None:
    counts: Counter[str] = Counter()
    wanted = [f"{level}: ok" for level in Consistency]
    for seed in until_seen(range(100, 100 + SEEDS // share), counts, wanted):
        world = World(seed, consensus=ENGINES[engine], workload="levels")
        world.run()
        counts += world.counts
    assert all(counts[what] for what in wanted), counts
