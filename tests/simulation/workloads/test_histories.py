"""Tests of the workloads that record histories. Correct clusters pass the checkers, and mutants fail.

For the mutants, the judge does not compare the replies with the reference model. So only the histories can show the
bugs.
"""

from __future__ import annotations

from collections import Counter

import pytest

from ostraka.database import txn
from ostraka.node.group import Group
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.faults import Crashes, Partitions
from ostraka.simulation.oracles.replay import Replay
from ostraka.simulation.workloads.histories import HISTORIES
from tests.seeds import until_enough

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("workload", HISTORIES)
def test_the_history_passes_its_checker(workload: str) -> None:
    counts: Counter[str] = Counter()

    def is_enough() -> bool:
        done = [count for what, count in counts.items() if what.endswith(": ok")]
        return len(done) == (1 if workload == "list-append" else 2) and min(done) > 50

    for seed in until_enough(range(14), is_enough):
        world = World(seed, workload=workload)
        world.run()
        counts += world.counts
    assert is_enough(), counts


def reads_the_local_state(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Group, "read_index", lambda group, ready: ready(None))


def ignores_compares(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(txn, "_is_true", lambda table, compare, cost: True)


BUGS = {
    "bank": ignores_compares,
    "queue": ignores_compares,
    "set": reads_the_local_state,
    "counter": reads_the_local_state,
    "list-append": reads_the_local_state,
}


@pytest.mark.parametrize("workload", HISTORIES)
def test_the_checker_finds_a_mutant(workload: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Replay, "entry", lambda replay, entry, outcome: outcome)
    monkeypatch.setattr(Replay, "read", lambda *_: None)
    monkeypatch.setattr("ostraka.simulation.oracles.oracle.is_same_outcome", lambda *_: True)
    monkeypatch.setattr("ostraka.simulation.oracles.oracle.Oracle.compare_tables", lambda judge: None)
    BUGS[workload](monkeypatch)
    with pytest.raises(SeedFailed, match=r"failures: |lost|the total is|not strictly"):
        for seed in range(10):
            World(seed, nodes=3, workload=workload, faults=[Partitions, Crashes]).run()
