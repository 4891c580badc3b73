"""Tests of isolation levels on registers: examples of anomalies, and random histories compared with brute force."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from ostraka.checkers.history import Operation, Type
from ostraka.checkers.isolation import Level
from ostraka.checkers.registers import check_registers
from ostraka.checkers.search import orders

from .definitions import allowed_by_axioms, holds_by_definition, known_steps, possible_outcomes, required_order

DEFINED_LEVELS = [level for level in Level if "snapshot" in level or "serializable" in level]

Step = tuple[str, str, object]


def txn(text: str, called: int, process: int, kind: Type = Type.OK) -> Operation:
    """A transaction. `wx1` writes 1 to x, `rx1` reads x as 1, and `rx` reads it as nil."""
    steps = tuple((each[0], each[1], int(each[2:]) if each[2:] else None) for each in text.split())
    arguments = tuple((f, key, None if f == "r" else value) for f, key, value in steps)
    answered = None if kind is Type.INFO else called + 1
    return Operation(process, "txn", arguments, steps if kind is Type.OK else None, called, answered, kind)


def sessions(*texts: str) -> list[Operation]:
    """Sessions that all overlap. Each text is a session, with `|` between its transactions."""
    return [
        with_times(txn(text, place, process), place, 1000 + place)
        for process, session in enumerate(texts)
        for place, text in enumerate(session.split("|"), 10 * process)
    ]


def with_times(operation: Operation, called: int, answered: int) -> Operation:
    return Operation(operation.process, operation.f, operation.argument, operation.result, called, answered)


EXAMPLES: dict[str, tuple[list[Operation], str, tuple[Level, ...]]] = {
    "serial transactions": (
        [txn("wx1", 0, 1), txn("rx1 wx2", 2, 2), txn("rx2", 4, 1)],
        "",
        (Level.STRICT_SERIALIZABLE,),
    ),
    "aborted read": ([txn("wx1", 0, 1, Type.FAIL), txn("rx1", 2, 2)], "G1a", ()),
    "intermediate read": (sessions("wx1 wx2", "rx1"), "G1b", ()),
    "a read of a value that was never written": (sessions("rx1"), "unwritten-value", ()),
    "a transaction that misses its own write": (sessions("wx1 rx"), "internal", ()),
    "a transaction that reads a new value and then an old one": (
        sessions("wx1|wx2", "rx2 rx1", "rx1 rx2"),
        "read-committed",
        (),
    ),
    "fractured read": (sessions("wx1 wy1|wx2 wy2", "rx1 ry2"), "read-atomic", (Level.READ_COMMITTED,)),
    "a read that misses a write in its causal past": (
        sessions("wx1|wx2", "rx2 wy1", "ry1 rx1"),
        "causal",
        (Level.READ_ATOMIC, Level.SERIALIZABLE),
    ),
    "lost update": (sessions("rx wx1", "rx wx2"), "snapshot-isolation", (Level.CAUSAL,)),
    "long fork": (sessions("wx1", "wy1", "rx1 ry", "rx ry1"), "snapshot-isolation", (Level.CAUSAL,)),
    "write skew": (sessions("rx wy1", "ry wx1"), "serializable", (Level.STRONG_SNAPSHOT_ISOLATION,)),
    "a stale read": (
        [txn("wx1", 0, 1), txn("rx", 2, 2)],
        "strong-snapshot-isolation",
        (Level.STRONG_SESSION_SERIALIZABLE,),
    ),
}


@pytest.mark.parametrize("example", EXAMPLES)
def test_the_anomaly_and_the_strongest_levels_are_found(example: str) -> None:
    history, anomaly_name, strongest = EXAMPLES[example]
    verdict = check_registers(history)
    names = [anomaly.name for anomaly in verdict.anomalies]
    if anomaly_name:
        assert anomaly_name in names, names
    assert verdict.strongest() == strongest, str(verdict)


def test_each_edge_of_a_cycle_is_explained() -> None:
    verdict = check_registers(sessions("wx1|wx2", "rx2 wy1", "ry1 rx1"))
    (story,) = [anomaly.story for anomaly in verdict.anomalies if anomaly.name == "causal"]
    assert "T20 saw T1, which wrote x, and read x from T0" in "\n".join(story)


@pytest.mark.parametrize("example", ["lost update", "long fork", "write skew", "a stale read"])
def test_a_violation_that_takes_a_search_is_explained_as_a_cycle(example: str) -> None:
    (anomaly,) = check_registers(EXAMPLES[example][0]).anomalies
    assert len(anomaly.edges) == len(anomaly.story) == len(anomaly.culprits)


def test_a_violation_names_only_the_transactions_that_show_it() -> None:
    history = sessions("rx wx1", "rx wx2", "wz1|rz1|wz2", "rz2")
    (anomaly,) = [each for each in check_registers(history).anomalies if each.name == "snapshot-isolation"]
    assert {each.called for each in anomaly.culprits} == {0, 10}


@pytest.mark.parametrize(
    ("history", "why"),
    [
        (sessions("wx1", "wx1"), "once"),
        ([Operation(1, "txn", (("w", "x", None),), (("w", "x", None),), 0, 1)], "never nil"),
        ([Operation(1, "txn", (("append", "x", 1),), None, 0, None, Type.INFO)], "can only write"),
    ],
)
def test_an_invalid_history_is_refused(history: list[Operation], why: str) -> None:
    with pytest.raises(ValueError, match=why):
        check_registers(history)


NEEDS_SEARCH = sessions("wx1", "wx2", "rx1 wx3")
"""A history in which the most likely order of writes (1, 2, 3) is impossible, because the last transaction reads 1."""


def test_levels_that_need_the_solver_are_unknown_without_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(orders, "Solver", None)
    verdict = check_registers(NEEDS_SEARCH)
    assert verdict.holds(Level.CAUSAL) is True
    assert verdict.holds(Level.SNAPSHOT_ISOLATION) is None
    assert "unknown: " in str(verdict)


def test_a_level_is_unknown_if_the_search_reaches_a_limit() -> None:
    assert check_registers(NEEDS_SEARCH).holds(Level.SNAPSHOT_ISOLATION) is True
    assert check_registers(NEEDS_SEARCH, max_rounds=0).holds(Level.SNAPSHOT_ISOLATION) is None
    assert check_registers(NEEDS_SEARCH, go_on=lambda: False).holds(Level.SNAPSHOT_ISOLATION) is None


def test_a_violation_is_reported_even_if_the_deadline_passes_before_it_is_explained() -> None:
    reports: list[str] = []
    level = Level.SNAPSHOT_ISOLATION
    history = EXAMPLES["lost update"][0]
    verdict = check_registers(history, level=level, found=lambda: reports.append("broken"), go_on=lambda: not reports)
    assert reports == ["broken"]
    assert verdict.holds(level) is False
    later = check_registers(history, go_on=lambda: False, known=verdict.broken[level])
    assert later.holds(level) is False
    assert later.holds(Level.CAUSAL) is None


# Random histories, some with unknown outcomes.


def random_history(rng: random.Random) -> list[Operation]:
    """Up to four transactions in three sessions. Each read shows one of the last two values of its key."""
    values: dict[str, list[object]] = {"x": [None], "y": [None]}
    written = 0
    history = []
    busy_until: dict[int, int] = {}
    for _ in range(2 + rng.randrange(3)):
        steps: list[Step] = []
        for _ in range(1 + rng.randrange(3)):
            key = rng.choice("xy")
            if rng.getrandbits(1):
                written += 1
                values[key].append(written)
                steps.append(("w", key, written))
            else:
                steps.append(("r", key, rng.choice(values[key][-2:])))
        call = rng.randrange(8)
        answer = None if rng.randrange(6) == 0 else call + rng.randrange(4)
        process = rng.randrange(3)
        if busy_until.get(process, -1) >= call:
            process = 10 + len(history)
        busy_until[process] = 1000 if answer is None else answer
        arguments = tuple((f, key, None if f == "r" else value) for f, key, value in steps)
        kind = Type.INFO if answer is None else Type.OK
        history.append(
            Operation(process, "txn", arguments, tuple(steps) if kind is Type.OK else None, call, answer, kind)
        )
    return sorted(history, key=lambda each: each.called)


@pytest.mark.slow
def test_random_histories_are_judged_as_by_the_definitions() -> None:
    rng = random.Random("registers")
    held: Counter[tuple[Level, bool]] = Counter()
    for _ in range(600):
        history = random_history(rng)
        verdict = check_registers(history)
        truths = {level: holds_by_definition(level, history) for level in DEFINED_LEVELS}
        by_axioms = [
            allowed_by_axioms(
                list(map(known_steps, outcome)), required_order(Level.STRONG_SESSION_SERIALIZABLE, outcome)
            )
            for outcome in possible_outcomes(history)
        ]
        truths |= {level: any(each[level] for each in by_axioms) for level in by_axioms[0]}
        for level, truth in truths.items():
            assert verdict.holds(level) == truth, "\n".join([f"{level}: {truth}", *map(str, history), str(verdict)])
            alone = check_registers(history, level=level)
            assert alone.holds(level) == truth, "\n".join([f"{level}: {truth}", *map(str, history), str(alone)])
            held[level, truth] += 1
    assert len(held) == 18
    assert min(held.values()) > 15, held


# Long histories that are correct by construction.


def random_serial_history(rng: random.Random, count: int, clients: int, keys: int) -> list[Operation]:
    """A strict serializable history: each transaction takes effect at one instant between its call and its answer."""
    plans = []
    for client in range(clients):
        now = rng.randrange(50)
        for _ in range(count // clients):
            call = now + 1 + rng.randrange(20)
            effect = call + rng.randrange(50)
            now = effect + rng.randrange(50)
            plans.append((effect, client, call, now))
    state: dict[int, object] = {}
    history = []
    for number, (_, client, call, answer) in enumerate(sorted(plans)):
        steps: list[tuple[str, int, object]] = []
        for _ in range(1 + rng.randrange(4)):
            key = rng.randrange(keys)
            if rng.getrandbits(1):
                state[key] = number * 10 + len(steps)
                steps.append(("w", key, state[key]))
            else:
                steps.append(("r", key, state.get(key)))
        arguments = tuple((f, key, None if f == "r" else value) for f, key, value in steps)
        history.append(Operation(client, "txn", arguments, tuple(steps), call, answer))
    return sorted(history, key=lambda each: each.called)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_a_long_strict_serializable_history_passes(seed: int) -> None:
    verdict = check_registers(random_serial_history(random.Random(seed), 1000, 8, 20))
    assert verdict.strongest() == (Level.STRICT_SERIALIZABLE,), verdict
