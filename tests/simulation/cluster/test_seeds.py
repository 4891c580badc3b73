"""Tests of whole simulated clusters with many seeds. Each run has faults at first, and must then recover.

`OSTRAKA_SEEDS` sets the number of seeds; `make soak` raises it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from ostraka.consensus.engines import ENGINES
from ostraka.simulation.cluster.world import World
from ostraka.simulation.oracles.oracle import ENGINE_ORACLES
from tests.seeds import until_seen, with_long_searches
from tests.simulation.sweeps import SEEDS

pytestmark = pytest.mark.slow


CHUNK = max(150, SEEDS // 40)
MUST_SEE = (
    "a conflict truncation",
    "a last copy on the leader",
    "a member with an empty disk that ended",
    "a snapshot install",
    "a torn tail cut",
    "a cache with unwritten data of a failed sync",
    "an election under load",
    "damage repaired",
    "a damaged chunk",
    "a chunk before the last one",
    "a read across a change of leader",
    "entries loaded from the log",
    "entries loaded from a retained segment",
    "a member added",
    "a member removed",
    "a learner promoted",
)


@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_nothing_acknowledged_is_lost(first: int, record_property: Callable[[str, object], None]) -> None:
    """Run the workload `Registers` with many seeds. Enough notable events must happen."""
    end = min(first + CHUNK, SEEDS)
    counts: Counter[str] = Counter()
    for seed in until_seen(range(first, end), counts, MUST_SEE):
        world = World(seed)
        world.run()
        counts += world.counts
    seen = ", ".join(f"{counts[what]} × {what}" for what in MUST_SEE)
    record_property("table", f"simulated clusters {first} to {seed} saw {seen}; {counts['answered']} answers")
    assert end - first < CHUNK or all(counts[what] for what in MUST_SEE), f"too little happened: {seen}; {counts}"


OTHER_ENGINES = [name for name in ENGINE_ORACLES if name != "raft"]
OTHERS_MUST_SEE = (
    "a snapshot install",
    "an election under load",
    "a read across a change of leader",
    "a value proposed again",
)


@pytest.mark.parametrize(
    "workload", with_long_searches(["registers", "transactions", "locks", "watches"], "locks", "watches")
)
@pytest.mark.parametrize("engine", OTHER_ENGINES)
def test_other_engines_lose_nothing(engine: str, workload: str) -> None:
    """Run the other engines with the same faults and workloads as Raft."""
    few = 25 if engine != "pbft" and workload != "watches" else 10 if workload == "registers" else 5
    seeds = max(few, SEEDS // 10 if SEEDS > 300 else 0)
    counts: Counter[str] = Counter()
    wanted = OTHERS_MUST_SEE if workload == "registers" else ()
    for seed in until_seen(range(seeds), counts, wanted):
        world = World(seed, consensus=ENGINES[engine], workload=workload)
        world.run()
        counts += world.counts
    assert all(counts[what] for what in wanted), f"too little happened: {counts}"


@pytest.mark.parametrize("engine", OTHER_ENGINES)
def test_other_engines_catch_up_from_retained_segments(engine: str) -> None:
    """Only a third of the seeds retain their log, so the few runs above may never read it."""
    for seed in range(30):
        world = World(seed, consensus=ENGINES[engine])
        world.config.flush_policy = replace(world.config.flush_policy, log_per_snapshot=100.0, segment_size=1000)
        world.run()
        if world.counts["entries loaded from a retained segment"]:
            return
    pytest.fail("no run has read a retained segment")
