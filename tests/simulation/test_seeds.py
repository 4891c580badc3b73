"""Tests of whole simulated clusters with many seeds. Each run has faults at first, and must then recover.

`OSTRAKA_SEEDS` sets the number of seeds; `make soak` raises it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.simulation.cluster.world import World
from ostraka.simulation.judges.judge import ENGINE_JUDGES
from ostraka.simulation.tools.shrink import from_file
from ostraka.simulation.tools.sweep import run
from tests.seeds import until_seen, with_long_searches
from tests.simulation.sweeps import SEEDS

KEPT = Path(__file__).parent / "kept"
SLOW = (
    "lost_disk_that_returns_slow",
    "removed_member_that_avoids_its_successor",
    "requests_for_an_old_snapshot",
    "requests_repeated_too_often",
    "snapshot_sources_that_have_ended",
    "snapshot_that_no_member_has",
)
"""Kept scenarios that take long. In most, seven members of PBFT change their view for a long time."""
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


@pytest.mark.parametrize("name", with_long_searches(sorted(file.stem for file in KEPT.glob("*.yaml")), *SLOW))
def test_a_scenario_that_failed_once_passes(name: str) -> None:
    """Run scenarios that once failed because of a bug or a mutant. `ostraka simulate --shrink` has created them."""
    result = run(from_file(KEPT / f"{name}.yaml"))
    assert result.holds, result.report


OTHER_ENGINES = [name for name in ENGINE_JUDGES if name != "raft"]
OTHERS_MUST_SEE = (
    "entries loaded from a retained segment",
    "a snapshot install",
    "an election under load",
    "a read across a change of leader",
    "a value proposed again",
)


@pytest.mark.parametrize("workload", ["registers", "locks", "watches", "transactions"])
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
