"""The simulated stages pass each correct Raft, and explain each usual mistake in its own stage."""

import pytest

from ostraka.labs.raft.grader.observed import MAX_TRACED_BYTES, Checks, ObservedCluster, Posted
from ostraka.labs.raft.grader.stages import commit
from tests.labs.raft.variants import BY_HINT, CORRECT, MUTANTS, SOLUTIONS, UNFINISHED, engine_with, failure_in
from tests.seeds import IS_SOAK, with_long_searches

STAGES = range(1, 6)
CLASSIC = {
    "ignores the previous term",
    "truncates without a conflict",
    "commits beyond the message",
    "votes for any log",
    "commits an old term by counting",
    "does not save its vote",
    "saves entries after the reply",
    "reads at once",
}
# Each of these has a neighbour in CI that the same run and the same check catch.
NEIGHBOURS = {
    *(f"commits an old term with {entries} entries in a message" for entries in (1, 3, 64, 100)),
    *(f"commits an old term with {size} bytes in a message" for size in (500, 4096)),
    "commits an old term with pipelining and 100 entries in a message",
    "checks the term of its last entry",
    "commits an old term at its election",
    "counts a heartbeat of an earlier term",
    "answers all reads with the first",
}
PAIRS = [(name, solution) for name in MUTANTS for solution in SOLUTIONS]
LONG_PAIRS = [
    (name, solution)
    for name, solution in PAIRS
    if name in NEIGHBOURS or (solution != BY_HINT and name not in CLASSIC and not MUTANTS[name].harmless_in)
]
CORRECT_IN_CI = {
    *SOLUTIONS,
    "with one entry for each heartbeat",
    "with heartbeats that have no entries",
    "with Figure 2's words for a follower's commit",
    "with a leader that saves only when it commits",
    "with what the obligations allow",
}


@pytest.mark.slow
@pytest.mark.parametrize("pair", with_long_searches(PAIRS, *LONG_PAIRS), ids=", in the one that ".join)
def test_a_mistake_is_explained_in_its_stage(pair):
    name, solution = pair
    stage, explanation, changes, harmless_in = MUTANTS[name]
    failure = failure_in(stage, engine_with(SOLUTIONS[solution] | changes))
    if solution == harmless_in:
        assert failure == ""
    else:
        assert explanation in failure


@pytest.mark.slow
@pytest.mark.parametrize("stage", UNFINISHED)
def test_a_stage_needs_no_rule_of_a_later_one(stage):
    engine = engine_with(UNFINISHED[stage])
    assert failure_in(stage - 1, engine) == ""
    assert failure_in(stage, engine) != ""


def test_the_trace_keeps_no_large_message():
    cluster = ObservedCluster(engine_with({}), 0, 3, Checks.SAVES)
    cluster.heal()
    cluster.padding = MAX_TRACED_BYTES
    commit(cluster)
    traced = [cluster.encode(event.message) for event in cluster.events if isinstance(event, Posted)]
    assert max(map(len, traced)) < MAX_TRACED_BYTES and any(b"a list of 1" in message for message in traced)


@pytest.mark.slow
@pytest.mark.parametrize("name", with_long_searches(MUTANTS, *MUTANTS.keys() - CLASSIC))
def test_a_mistake_passes_the_stages_before_its_own(name):
    engine = engine_with(MUTANTS[name].changes)
    assert not any(failure_in(stage, engine) for stage in range(1, MUTANTS[name].stage))


@pytest.mark.slow
@pytest.mark.parametrize("first_seed", range(0, 100, 10) if IS_SOAK else [0])
@pytest.mark.parametrize("name", with_long_searches(CORRECT, *CORRECT.keys() - CORRECT_IN_CI))
def test_a_correct_raft_passes(name, first_seed):
    engine = engine_with(CORRECT[name])
    assert [failure_in(stage, engine, first_seed) for stage in STAGES] == [""] * len(STAGES)
