"""Tests of isolation levels on lists: an example of each anomaly, and random histories compared with brute force."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from ostraka.checkers.history import Operation, Type
from ostraka.checkers.isolation import DIRECTLY_IMPLIED, Level
from ostraka.checkers.lists import check_list_append

from .definitions import holds_by_definition

DEFINED_LEVELS = [level for level in Level if "snapshot" in level or "serializable" in level]

Step = tuple[str, str, object]


def txn(
    text: str, called: int, answered: int | None = -1, process: int | None = None, kind: Type = Type.OK
) -> Operation:
    """A transaction. `ax1` appends 1 to x, `rx12` reads x as [1 2], and `rx` reads it as empty."""
    steps = tuple(
        ("append", each[1], int(each[2:])) if each[0] == "a" else ("r", each[1], tuple(map(int, each[2:])))
        for each in text.split()
    )
    end = called + 1 if answered == -1 else answered
    arguments = tuple((f, key, None if f == "r" else value) for f, key, value in steps)
    known = Type.INFO if end is None else kind
    return Operation(
        called if process is None else process,
        "txn",
        arguments,
        steps if known is Type.OK else None,
        called,
        end,
        known,
    )


def concurrent(*texts: str) -> list[Operation]:
    """Transactions that all overlap, each by its own process."""
    return [txn(text, number, 1000 + number) for number, text in enumerate(texts)]


EXAMPLES: dict[str, tuple[list[Operation], str, tuple[Level, ...]]] = {
    # The history; an anomaly that must be found; the strongest levels that hold.
    "serial transactions": ([txn("ax1", 0), txn("rx1 ax2", 2), txn("rx12", 4)], "", (Level.STRICT_SERIALIZABLE,)),
    "no transactions": ([], "", (Level.STRICT_SERIALIZABLE,)),
    "dirty write": (concurrent("ax1 ay1", "ax2 ay2", "rx12 ry21"), "G0", ()),
    "aborted read": (
        [txn("ax1", 0, kind=Type.FAIL), txn("rx1", 2)],
        "G1a",
        (Level.READ_UNCOMMITTED,),
    ),
    "intermediate read": (concurrent("ax1 ax2", "rx1", "rx12"), "G1b", (Level.READ_UNCOMMITTED,)),
    "circular information flow": (concurrent("ax1 ry1", "ay1 rx1"), "G1c", (Level.READ_UNCOMMITTED,)),
    "dirty update: an append after an aborted one": (
        [txn("ax1", 0, 100, kind=Type.FAIL), txn("ax2", 1, 101), txn("rx12", 2, 102)],
        "dirty-update",
        (Level.READ_UNCOMMITTED,),
    ),
    "reads in different orders": (
        concurrent("ax1", "ax2", "rx12", "rx21"),
        "incompatible-order",
        (Level.READ_UNCOMMITTED,),
    ),
    "a read with a repeated element": (concurrent("ax1", "rx11"), "duplicate-elements", ()),
    "a read of an element that was never appended": (concurrent("ax1", "rx7"), "unwritten-element", ()),
    "read skew": (concurrent("ax1 ay1", "rx1 ry"), "G-single", (Level.READ_COMMITTED,)),
    "lost update": (concurrent("rx ax1", "rx ax2", "rx12"), "lost-update", (Level.READ_COMMITTED,)),
    "write skew": (concurrent("rx ay1", "ry ax1"), "G2-item", (Level.STRONG_SNAPSHOT_ISOLATION,)),
    "long fork": (concurrent("ax1", "ay1", "rx1 ry", "rx ry1"), "G-nonadjacent", (Level.CONSISTENT_VIEW,)),
    "a transaction that misses its own append": (concurrent("ax1 rx"), "internal", (Level.REPEATABLE_READ,)),
    "dirty write, shown by a read that contradicts its own transaction": (
        concurrent("ax1 ax2 ax4", "ax3 rx1234"),
        "G0",
        (),
    ),
    "dirty write, together with a read in another order": (
        concurrent("ax1 ay1", "ax2 ay2", "rx2", "rx12 ry21"),
        "G0",
        (),
    ),
    "an aborted append between two appends of another transaction": (
        [txn("ax1 ax3", 0, 100), txn("ax2", 1, 101, kind=Type.FAIL), txn("rx123", 2, 102)],
        "G1a",
        (Level.READ_UNCOMMITTED,),
    ),
    "a read of an aborted append, and later appends by the reader": (
        [txn("ax1", 0, 100), txn("ax2", 1, 101, kind=Type.FAIL), txn("rx412 ax4 ax5", 2, 102)],
        "G0",
        (),
    ),
    "non-repeatable read": (concurrent("ax1", "rx rx1"), "G-single", (Level.READ_COMMITTED,)),
    "a stale read in the same session": (
        [txn("ax1", 0, process=1), txn("rx", 2, process=1)],
        "G-single-process",
        (Level.SERIALIZABLE,),
    ),
    "a stale read": ([txn("ax1", 0), txn("rx", 2)], "G-single-realtime", (Level.STRONG_SESSION_SERIALIZABLE,)),
    "a read append with unknown outcome": (
        [txn("ax1", 0, None), txn("rx", 1), txn("rx1", 3)],
        "",
        (Level.STRICT_SERIALIZABLE,),
    ),
    "an unread append with unknown outcome": ([txn("ax1", 0, None), txn("rx", 1)], "", (Level.STRICT_SERIALIZABLE,)),
    "an unread append, which comes last in the version order": (
        [txn("ax1", 0, 1), txn("rx", 2, 9), txn("ax2", 3, 4), txn("rx1 ry", 5, 6), txn("ay1", 7, 8)],
        "",
        (Level.STRONG_SESSION_SERIALIZABLE,),
    ),
}


@pytest.mark.parametrize("example", EXAMPLES)
def test_the_anomaly_and_the_strongest_levels_are_found(example: str) -> None:
    history, anomaly_name, strongest = EXAMPLES[example]
    verdict = check_list_append(history)
    names = [anomaly.name for anomaly in verdict.anomalies]
    if anomaly_name:
        assert anomaly_name in names, names
    assert verdict.strongest() == strongest, str(verdict)
    for level in verdict.judged:
        assert check_list_append(history, level=level).holds(level) == verdict.holds(level), level


def test_levels_are_unknown_after_the_deadline() -> None:
    verdict = check_list_append(concurrent("rx ay1", "ry ax1"), go_on=lambda: False)
    assert verdict.holds(Level.SERIALIZABLE) is None


def test_each_edge_of_a_cycle_is_explained() -> None:
    verdict = check_list_append(concurrent("rx ay1", "ry ax1"))
    (anomaly,) = verdict.anomalies
    assert anomaly.name == "G2-item"
    assert set(anomaly.story) == {
        "T0 < T1, since T0 read x before T1 appended 1, its first element",
        "T1 < T0, since T1 read y before T0 appended 1, its first element",
    }
    assert "violated: repeatable-read, by G2-item" in str(verdict)


@pytest.mark.parametrize(
    ("history", "why"),
    [
        (concurrent("ax1", "ax1"), "twice"),
        (concurrent("ax1 ax1"), "twice"),
        ([Operation(1, "read", None, 3, 0, 1)], "must be transactions"),
        ([Operation(1, "txn", (("w", "x", 1),), (("w", "x", 1),), 0, 1)], "can only append"),
        ([Operation(1, "txn", (("r", "x", None),), (("r", "x", 3),), 0, 1)], "must return a list"),
        ([Operation(1, "txn", (("r", "x"),), (("r", "x"),), 0, 1)], "f key value"),
    ],
)
def test_an_invalid_history_is_refused(history: list[Operation], why: str) -> None:
    with pytest.raises(ValueError, match=why):
        check_list_append(history)


# Random histories, some with unknown outcomes.


def random_history(rng: random.Random) -> list[Operation]:
    """Up to four transactions of appends and reads. Some reads are stale."""
    count = 2 + rng.randrange(3)
    state: dict[str, tuple[int, ...]] = {"x": (), "y": ()}
    earlier_states: list[dict[str, tuple[int, ...]]] = [dict(state)]
    history = []
    element = 0
    busy_until: dict[int, int] = {}
    for _ in range(count):
        view = {key: rng.choice([state, rng.choice(earlier_states)])[key] for key in "xy"}
        steps: list[Step] = []
        for _ in range(1 + rng.randrange(3)):
            key = rng.choice("xy")
            if rng.getrandbits(1):
                element += 1
                view[key] = (*view[key], element)
                state[key] = (*state[key], element)
                steps.append(("append", key, element))
            else:
                steps.append(("r", key, view[key]))
        earlier_states.append(dict(state))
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
    rng = random.Random("list-append")
    held: Counter[tuple[Level, bool]] = Counter()
    for _ in range(600):
        history = random_history(rng)
        verdict = check_list_append(history)
        for level in DEFINED_LEVELS:
            truth = holds_by_definition(level, history)
            assert verdict.holds(level) == truth, "\n".join([f"{level}: {truth}", *map(str, history), str(verdict)])
            held[level, truth] += 1
        for level in verdict.judged:
            alone = check_list_append(history, level=level)
            assert alone.holds(level) == verdict.holds(level), "\n".join([level, *map(str, history), str(alone)])
    assert len(held) == 2 * len(DEFINED_LEVELS)
    assert min(held.values()) > 15, held


def test_a_violated_level_violates_all_levels_that_imply_it() -> None:
    rng = random.Random("order of levels")
    for _ in range(300):
        verdict = check_list_append(random_history(rng))
        for level in verdict.judged:
            for weaker in DIRECTLY_IMPLIED[level]:
                if weaker in verdict.judged and verdict.holds(weaker) is False:
                    assert verdict.holds(level) is False


# Long histories that are correct by construction.


def random_serial_history(rng: random.Random, count: int, clients: int) -> list[Operation]:
    """A strict serializable history: each transaction takes effect at one instant between its call and its answer."""
    plans = []
    for client in range(clients):
        now = rng.randrange(50)
        for _ in range(count // clients):
            call = now + 1 + rng.randrange(20)
            effect = call + rng.randrange(50)
            now = effect + rng.randrange(50)
            plans.append((effect, client, call, now))
    state: dict[int, tuple[int, ...]] = {}
    history = []
    for number, (_, client, call, answer) in enumerate(sorted(plans)):
        steps: list[tuple[str, int, object]] = []
        for _ in range(1 + rng.randrange(4)):
            key = number // 200 * 5 + rng.randrange(5)
            if rng.getrandbits(1):
                state[key] = (*state.get(key, ()), number * 10 + len(steps))
                steps.append(("append", key, number * 10 + len(steps)))
            else:
                steps.append(("r", key, state.get(key, ())))
        arguments = tuple((f, key, None if f == "r" else value) for f, key, value in steps)
        history.append(Operation(client, "txn", arguments, tuple(steps), call, answer))
    return sorted(history, key=lambda each: each.called)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(5))
def test_a_long_strict_serializable_history_passes(seed: int) -> None:
    verdict = check_list_append(random_serial_history(random.Random(seed), 2000, 10))
    assert verdict.strongest() == (Level.STRICT_SERIALIZABLE,), verdict


def test_one_stale_read_in_a_long_history_is_found() -> None:
    history = random_serial_history(random.Random(9), 2000, 10)
    place, steps = next(
        (i, each.result)
        for i, each in enumerate(history)
        if i > 1000 and any(f == "r" and len(value) > 3 for f, _, value in each.result)  # type: ignore[union-attr]
    )
    stale = tuple((f, key, value[:-2] if f == "r" and len(value) > 3 else value) for f, key, value in steps)  # type: ignore[union-attr]
    wrong = history[place]
    history[place] = Operation(wrong.process, "txn", wrong.argument, stale, wrong.called, wrong.answered)
    verdict = check_list_append(history)
    assert verdict.holds(Level.STRICT_SERIALIZABLE) is False
    assert any(wrong.called in {each.called for each in anomaly.culprits} for anomaly in verdict.anomalies)
