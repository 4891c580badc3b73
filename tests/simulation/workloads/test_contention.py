"""Under lasting contention for sharded keys, each call ends within a few turns."""

from collections import Counter

import pytest

from ostraka.model.ids import MILLISECOND
from ostraka.sharding.groups.wait_queue import WaitQueue
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.workloads.contention import PATTERNS

pytestmark = pytest.mark.medium


def calls_of(pattern):
    """Run a pattern outside the ledger, with syncs of 5 ms and links of 1 ms."""
    world = World(1, nodes=3, workload="contention")
    workload = world.workload
    workload.pattern, workload.splits = PATTERNS[pattern], (b"a",)
    workload.sync_time, workload.link_time = 5 * MILLISECOND, MILLISECOND
    workload.draw_delay = lambda longest: longest
    world.run(0)
    return workload.calls


@pytest.mark.slow
@pytest.mark.parametrize("pattern", ["fence", "price", "six keys", "range"])
def test_a_writer_gets_its_turn_beside_many_callers(pattern):
    calls = calls_of(pattern)
    assert {each.kind for each in calls} == {each.__name__ for each in PATTERNS[pattern].callers}
    assert max(each.lasted for each in calls) < 300 * MILLISECOND


def test_three_nodes_commit_equal_shares_of_the_puts_of_one_key():
    counts = Counter(each.node for each in calls_of("one key"))
    assert len(counts) == 3 and min(counts.values()) > max(20, 0.75 * max(counts.values())), counts


@pytest.mark.slow
def test_the_judge_finds_a_starving_caller(monkeypatch):
    monkeypatch.setattr(WaitQueue, "refusal", lambda *_: None)
    with pytest.raises(SeedFailed, match="turns take"):
        calls_of("fence")
