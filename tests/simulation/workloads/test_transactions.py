"""Tests of transactions in simulated clusters: under all faults, their results must equal those of the reference model.

Mutants show that the checks find bugs even if all nodes have the same wrong result. `OSTRAKA_SEEDS` sets the number of
seeds; `make soak` raises it.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable

import pytest

from ostraka.database import mvcc, txn
from ostraka.database.execution import keys
from ostraka.database.ranges import listing
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.faults import Fault, Partitions
from tests.seeds import until_seen, with_long_searches
from tests.simulation.mutations import executes_a_retry_again, reads_without_a_quorum, rewrite

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "150")) // 3
CHUNK = max(50, SEEDS // 20)
MUST_SEE = (
    "TxnDone",
    "PutDone",
    "DeleteDone",
    "RangeDone",
    "CompactDone",
    "etcdserver: key not found",
    "etcdserver: duplicate key given in txn request",
    "etcdserver: mvcc: required revision has been compacted",
    "etcdserver: mvcc: required revision is a future revision",
    "a retry under the same number",
    "a read across a change of leader",
    "a snapshot install",
)
Patch = pytest.MonkeyPatch
Kinds = tuple[type[Fault], ...] | None


@pytest.mark.parametrize("first", range(0, SEEDS, CHUNK))
def test_transactions_equal_the_reference_model(first: int, record_property: Callable[[str, object], None]) -> None:
    """Run the workload `Transactions` with many seeds. Enough notable events must happen."""
    end = min(first + CHUNK, SEEDS)
    counts: Counter[str] = Counter()
    for seed in until_seen(range(first, end), counts, MUST_SEE):
        world = World(seed, workload="transactions")
        world.run()
        counts += world.counts
    seen = ", ".join(f"{counts[what]} × {what}" for what in MUST_SEE)
    record_property("table", f"simulated clusters {first} to {seed} with transactions saw {seen}")
    assert end - first < CHUNK or all(counts[what] for what in MUST_SEE), f"too little happened: {seen}; {counts}"


# ---- Mutants ---------------------------------------------------------------------------------------------------------


def compares_one_key_of_a_range(patch: Patch) -> None:
    rewrite(patch, txn, "_is_true", "is_empty = False", "return True")


def treats_a_missing_value_as_unequal(patch: Patch) -> None:
    rewrite(patch, txn, "_is_true", "compare.target != _VALUE and ", "")


def compares_after_earlier_operations(patch: Patch) -> None:
    """A mutant: the compares of a nested transaction see the effects of earlier operations."""
    rewrite(
        patch,
        txn,
        "_Execution.run",
        "self.run(next(nested)",
        "self.run(_choose_branch(self._table, operation, Cost())",
    )


def uses_a_revision_without_a_change(patch: Patch) -> None:
    rewrite(patch, keys, "execute_txn", "if changes:", "if True:")


def reports_more_without_more_keys(patch: Patch) -> None:
    rewrite(patch, listing, "Listing._has_more", "< self.found", "<= self.found")


def reads_compacted_revisions(patch: Patch) -> None:
    rewrite(patch, mvcc, "revision_error", "requested < compact_revision", "requested < 0")


def recreates_a_key_with_its_old_version(patch: Patch) -> None:
    rewrite(patch, mvcc, "put", "revision, revision, 1, value", "revision, revision, 2, value")


def reports_a_wrong_change(patch: Patch) -> None:
    rewrite(patch, txn, "_Execution._put", "operation.key, mvcc", "b'k', mvcc")


MUTANTS: dict[Callable[[Patch], None], tuple[int, Kinds]] = {
    compares_one_key_of_a_range: (20, None),
    treats_a_missing_value_as_unequal: (20, None),
    compares_after_earlier_operations: (20, ()),
    uses_a_revision_without_a_change: (10, None),
    reports_more_without_more_keys: (10, None),
    reads_compacted_revisions: (10, None),
    recreates_a_key_with_its_old_version: (5, None),
    reports_a_wrong_change: (5, None),
    executes_a_retry_again: (20, None),
    reads_without_a_quorum: (50, (Partitions,)),
}
CASES = with_long_searches(MUTANTS, reads_without_a_quorum)


@pytest.mark.parametrize("mutant", CASES, ids=lambda mutant: mutant.__name__)
def test_a_mutant_is_found(mutant: Callable[[Patch], None], monkeypatch: Patch) -> None:
    mutant(monkeypatch)
    most, kinds = MUTANTS[mutant]
    for seed in range(most):
        try:
            World(seed, faults=kinds, workload="transactions").run()
        except SeedFailed:
            return
    raise AssertionError(f"not found in {most} seeds")
