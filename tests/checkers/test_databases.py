"""Tests with simulated databases. Their histories pass at the database's own level; tables show which levels fail."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable

import pytest
from tests.seeds import IS_SOAK

from ostraka.checkers import linearizability
from ostraka.checkers.isolation import Level, implied
from ostraka.checkers.lists import check_list_append
from ostraka.checkers.models import Independent, MultiRegister, Register
from ostraka.checkers.registers import check_registers
from ostraka.checkers.sessions import Guarantee, check_sequential, check_sessions

from .databases import (
    History,
    as_reads_and_writes,
    as_transactions,
    committed_history,
    guarantee_history,
    weakly_consistent_history,
    with_clock_errors,
    with_shuffled_slots,
)

pytestmark = pytest.mark.slow


HISTORIES = {"append": 2000 if IS_SOAK else 40, "w": 1000 if IS_SOAK else 15}
TRANSACTIONS = 16

MakeHistory = Callable[[random.Random, str], History]


def committing_database(level: str, *changes: Callable[[random.Random, History], History]) -> MakeHistory:
    """A database with a single order of commits, whose histories are changed afterwards."""

    def make_history(rng: random.Random, write: str) -> History:
        history = committed_history(rng, TRANSACTIONS, write, level)
        for change in changes:
            history = change(rng, history)
        return history

    return make_history


DATABASES: dict[Level, MakeHistory] = {
    Level.READ_COMMITTED: committing_database("read committed"),
    Level.READ_ATOMIC: lambda rng, write: weakly_consistent_history(rng, TRANSACTIONS, transitive=False),
    Level.CAUSAL: lambda rng, write: weakly_consistent_history(rng, TRANSACTIONS, transitive=True),
    Level.SNAPSHOT_ISOLATION: committing_database("snapshot", with_shuffled_slots),
    Level.STRONG_SESSION_SNAPSHOT_ISOLATION: committing_database("snapshot", with_clock_errors),
    Level.STRONG_SNAPSHOT_ISOLATION: committing_database("snapshot"),
    Level.SERIALIZABLE: committing_database("serial", with_shuffled_slots),
    Level.STRONG_SESSION_SERIALIZABLE: committing_database("serial", with_clock_errors),
    Level.STRICT_SERIALIZABLE: committing_database("serial"),
}
CHECKS = {"append": check_list_append, "w": check_registers}


@pytest.mark.parametrize("write", CHECKS)
@pytest.mark.parametrize("level", DATABASES)
def test_histories_of_transactions_pass(level: Level, write: str, record_property: pytest.RecordProperty) -> None:
    if write == "append" and level in (Level.READ_ATOMIC, Level.CAUSAL):
        pytest.skip("histories of lists say nothing about these levels")
    rng = random.Random(f"{level} {write}")
    broken: Counter[Level] = Counter()
    for _ in range(HISTORIES[write]):
        history = DATABASES[level](rng, write)
        verdict = CHECKS[write](history)
        for each in {level, *implied(level)}:
            assert verdict.holds(each) is not False, "\n".join([*map(str, history), str(verdict)])
        assert verdict.holds(level), "\n".join([*map(str, history), str(verdict)])
        broken.update(verdict.broken.keys())
    shares = ", ".join(f"{each} {broken[each] / HISTORIES[write]:.0%}" for each in Level if each in broken)
    record_property("table", f"{level} ({write}), {HISTORIES[write]} histories break: {shares or 'nothing'}")


# Databases for single reads and writes.


def serial_reads_and_writes(rng: random.Random) -> History:
    return as_reads_and_writes(committed_history(rng, 3 * TRANSACTIONS, "w", "serial", max_steps=1))


READ_WRITE_DATABASES: dict[str, tuple[Callable[[random.Random], History], set[str]]] = {
    # The database, and the levels and guarantees that it may violate.
    "linearizable": (serial_reads_and_writes, set()),
    "sequential": (lambda rng: with_clock_errors(rng, serial_reads_and_writes(rng)), {"linearizable"}),
    **{
        guarantee: (
            lambda rng, guarantee=guarantee: guarantee_history(rng, 3 * TRANSACTIONS, guarantee),  # type: ignore[misc]
            {"linearizable", "sequential", *Guarantee} - {guarantee, *also},
        )
        for guarantee, also in [
            *[(each, set[Guarantee]()) for each in list(Guarantee)[:4]],
            (Guarantee.CAUSAL_CONVERGENCE, set(Guarantee) - {Guarantee.CAUSAL_MEMORY}),
        ]
    },
}


@pytest.mark.parametrize("name", READ_WRITE_DATABASES)
def test_histories_of_reads_and_writes_pass(name: str, record_property: pytest.RecordProperty) -> None:
    make_history, may_violate = READ_WRITE_DATABASES[name]
    rng = random.Random(name)
    count = 2000 if IS_SOAK else 50
    broken: Counter[str] = Counter()
    for _ in range(count):
        history = make_history(rng)
        sessions = check_sessions(history, keyed=True)
        holds: dict[str, bool | None] = {guarantee: sessions.holds(guarantee) for guarantee in Guarantee}
        holds["linearizable"] = linearizability.check(history, Independent(Register())).holds
        if "sequential" not in may_violate:
            holds["sequential"] = check_sequential(as_transactions(history), MultiRegister()).holds
        assert all(holds[each] for each in holds.keys() - may_violate), "\n".join(map(str, history))
        broken.update(each for each, held in holds.items() if not held)
    shares = ", ".join(f"{each} {broken[each] / count:.0%}" for each in broken)
    record_property("table", f"{name}, {count} histories break: {shares or 'nothing'}")
