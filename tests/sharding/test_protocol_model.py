"""The model of the transaction protocol. `make soak` visits all its worlds."""

import pytest

from tests.sharding import queue_model
from tests.sharding.protocol_model import MUTANTS, WORLDS, explore

pytestmark = pytest.mark.medium


def test_transactions_are_strictly_serializable_in_every_run_of_a_small_world():
    states, wrong, way = explore(WORLDS["skew+"])
    assert states > 800 and not wrong, way


@pytest.mark.parametrize(("broken", "world"), [each for each in MUTANTS if each[1] in ("skew+", "own+")])
def test_the_model_notices_each_broken_rule_of_a_ledger_with_keys(broken, world):
    assert explore(WORLDS[world], broken)[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("broken", "world"), [each for each in MUTANTS if each[1] in ("rivals", "lease", "stacked", "stacked+")]
)
def test_the_model_notices_broken_rules_of_batches_and_leases(broken, world):
    assert explore(WORLDS[world], broken)[1]


@pytest.mark.parametrize("world", ["hot", "fence", "crossed", "crash"])
def test_wait_queues_have_no_deadlock_and_no_starvation(world):
    states, wrong = queue_model.explore(queue_model.WORLDS[world])
    assert states > 1000 and not wrong, wrong


@pytest.mark.parametrize(
    ("broken", "kind"), [("readers pass waiters", "starvation"), ("a waiter keeps its locks", "a deadlock")]
)
def test_the_model_notices_broken_rules_of_wait_queues(broken, kind):
    assert queue_model.explore(queue_model.WORLDS[queue_model.MUTANTS[broken]], broken)[1].startswith(kind)
