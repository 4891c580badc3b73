"""Transactions over several groups are strictly serializable, in any order of steps and under all faults.

`OSTRAKA_SEEDS` sets the number of seeds; `make soak` raises it.
"""

from __future__ import annotations

from collections import Counter

import pytest

from .clients import Clients, check_order
from .small_commands import SmallCommands
from .sweeps import FORGETFUL, SEEDS
from .workloads import Bank, HotKey, ListAppend, LongFork, Phantoms, Registers, Scattered, Together, Workload, WriteSkew
from .worlds import Faults, World

pytestmark = pytest.mark.medium


MUST_SEE = ("crashes", "repeated commits", "Abort", "Floored", "Split", "Adopt")


def run(workload: type[Workload], seed: int, faults: Faults | None = None, crowd: int = 0) -> World:
    """Run a workload in a world, and check everything. `crowd`: additional clients, with one operation each."""
    world = World(seed, workload.splits, faults=faults, held=(3, 0, 1)[seed % 3])
    try:
        load = workload(world.rng)
        clients = Clients(world, load.choose, crowd + world.rng.randint(2, 5), crowd + world.rng.randint(5, 25))
        world.finish()
        check_order(world, clients.operations)
        load.judge(clients, world.state_at(world.clock()))
    except Exception as error:
        last = "\n".join(" ".join(map(str, each)) for each in world.trace[-60:])
        error.add_note(f"{workload.__name__}, seed {seed}, {world.faults}\n{last}")
        raise
    return world


def explore(workload: type[Workload], seeds: int = SEEDS, faults: Faults | None = None) -> None:
    """Run a workload with many seeds. Enough transactions must commit, and the faults must happen."""
    counts: Counter[str] = Counter()
    for seed in range(seeds):
        counts += run(workload, seed, faults).counts
    done = sum(count for what, count in counts.items() if what.endswith(": ok"))
    assert done > 5 * seeds, f"too little was committed: {counts}"
    for seed in range(seeds, 3 * seeds):  # A few seeds may lack a rare event by chance.
        if not all(counts[what] for what in MUST_SEE):
            counts += run(workload, seed, faults).counts
    assert all(counts[what] for what in MUST_SEE), f"too little happened: {counts}"


def test_two_writers_on_both_groups_and_a_reader():
    explore(Together)


def test_list_append():
    explore(ListAppend)


def test_registers():
    explore(Registers)


def test_the_accounts_of_a_bank_keep_their_total():
    explore(Bank)


def test_readers_see_writes_in_one_order():
    explore(LongFork)


def test_no_write_skew():
    explore(WriteSkew)


def test_no_phantoms():
    explore(Phantoms)


def test_a_contended_key():
    explore(HotKey)


def test_old_transactions_are_forgotten():
    explore(Registers, faults=FORGETFUL)


def test_queries_go_to_other_nodes():
    explore(ListAppend, faults=FORGETFUL._replace(remote=0.5, stalls=0.01))


@pytest.mark.slow
def test_batches_of_many_clients():
    counts = sum((run(Scattered, seed, crowd=30).counts for seed in range(SEEDS // 2)), Counter())
    assert counts["CommitBatchWithReasons"] > 2 * SEEDS, counts


@pytest.mark.slow
def test_commands_on_the_same_keys_have_the_results_and_revisions_of_one_table():
    counts: Counter[str] = Counter()
    for seed in range(SEEDS):
        world = World(seed)
        commands = SmallCommands(world, clients=24, calls=80)
        world.finish()
        commands.check()
        counts += world.counts
    assert all(counts[each] > SEEDS for each in ("changed", "unchanged", "dependent", "unused")), counts
