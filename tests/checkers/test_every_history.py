"""Exhaustive tests: the checkers agree with the definitions on all histories of a few operations.

`make soak` tests larger histories, which take half an hour on one core. OSTRAKA_EVERY=3/20 tests only the third of
twenty equal parts.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import combinations, islice
from typing import TypeVar

import msgspec
import pytest
from tests.seeds import IS_SOAK

from ostraka.checkers import linearizability
from ostraka.checkers.history import Operation, Type, Value
from ostraka.checkers.isolation import Level, Verdict
from ostraka.checkers.lists import check_list_append
from ostraka.checkers.models import CasRegister, MultiRegister, Register
from ostraka.checkers.registers import check_registers
from ostraka.checkers.sessions import Guarantee, check_sequential, check_sessions

from .definitions import (
    Pairs,
    Single,
    Step,
    Transaction,
    allowed_by_adya,
    allowed_by_axioms,
    guarantees_by_definition,
    has_order,
    reads_of_others,
    serial_orders,
    snapshot_orders,
    version_orders,
)
from .every_history import (
    NEVER,
    Time,
    all_sessions,
    all_times,
    distinct_sessions,
    is_canonical,
    keyed_histories,
    real_time_order,
    session_order,
    timed_register_histories,
    transaction_histories,
)

pytestmark = pytest.mark.medium


PART, PARTS = map(int, f"{os.environ.get('OSTRAKA_EVERY', '1')}/1".split("/")[:2])
NONE: Pairs = frozenset()

T = TypeVar("T")


def selected(histories: Iterable[T]) -> Iterator[T]:
    """The part of the histories that OSTRAKA_EVERY selects."""
    return islice(histories, PART - 1, None, PARTS)


SERIAL = {"": Level.SERIALIZABLE, "session": Level.STRONG_SESSION_SERIALIZABLE, "time": Level.STRICT_SERIALIZABLE}
SNAPSHOT = {
    "": Level.SNAPSHOT_ISOLATION,
    "session": Level.STRONG_SESSION_SNAPSHOT_ISOLATION,
    "time": Level.STRONG_SNAPSHOT_ISOLATION,
}


def summary(held: Counter[tuple[str, bool]], count: int) -> str:
    """A line for the test report: the number of histories, and the number that fulfils each level."""
    levels = sorted({level for level, _ in held})
    return f"{count:,} histories; held by " + ", ".join(f"{level}: {held[level, True]:,}" for level in levels)


# Single reads and writes of registers.


@pytest.mark.parametrize("count", range(1, 7 if IS_SOAK else 5))
def test_linearizability(count: int, record_property: pytest.RecordProperty, monkeypatch: pytest.MonkeyPatch) -> None:
    held: Counter[tuple[str, bool]] = Counter()
    for history, times in selected(timed_register_histories(count)):
        expected = linearizable(history, times)
        operations = [to_timed_operation(n, history[n], times[n]) for n in range(count)]
        written = [value for f, _, value in history if f == "w"]
        with monkeypatch.context() as patch:
            patch.setattr(linearizability, "check_written_once", lambda *_: None)
            assert linearizability.check(operations, CasRegister()).holds == expected, "\n".join(map(str, operations))
        if len(set(written)) == len(written):  # Without repeated values, `check_written_once` judges the history.
            assert linearizability.check(operations, Register()).holds == expected, "\n".join(map(str, operations))
        held["linearizable", expected] += 1
    record_property("table", f"{count} operations: {summary(held, held.total())}")


def linearizable(history: Sequence[Single], times: Sequence[Time]) -> bool:
    """True if the history is linearizable by definition. An operation without an answer may never have happened."""
    everything, before = set(range(len(history))), real_time_order(times)
    unknown = [n for n, (_, answer) in enumerate(times) if answer == NEVER]
    return any(
        has_order(history, everything - set(never), before, everything)
        for size in range(len(unknown) + 1)
        for never in combinations(unknown, size)
    )


def to_timed_operation(process: int, single: Single, time: Time) -> Operation:
    f, _, value = single
    argument, result = (value, None) if f == "w" else (None, value)
    answer, kind = (None, Type.INFO) if time[1] == NEVER else (2 * time[1] + 1, Type.OK)
    return Operation(process, "write" if f == "w" else "read", argument, result, 2 * time[0], answer, kind)


@pytest.mark.parametrize("count", range(1, 7 if IS_SOAK else 5))
def test_session_guarantees_and_causal_and_sequential_consistency(
    count: int, record_property: pytest.RecordProperty
) -> None:
    held: Counter[tuple[str, bool]] = Counter()
    for history in selected(keyed_histories(count)):
        for sessions in distinct_sessions(count):
            if not is_canonical(history, sessions):
                continue
            order = session_order(sessions)
            expected_levels: dict[str, bool] = dict(guarantees_by_definition(history, order))
            expected_levels["sequential"] = has_order(history, range(count), order, range(count))
            operations = [as_read_or_write(history[n], place, n) for place, each in enumerate(sessions) for n in each]
            verdict = check_sessions(operations, keyed=True)
            verdicts: dict[str, bool | None] = {guarantee: verdict.holds(guarantee) for guarantee in Guarantee}
            for guarantee in Guarantee if count < 4 else ():
                alone = check_sessions(operations, keyed=True, only=guarantee)
                assert alone.holds(guarantee) == verdicts[guarantee], "\n".join([guarantee, *map(str, operations)])
            verdicts["sequential"] = check_sequential(list(map(as_transaction, operations)), MultiRegister()).holds
            assert verdicts == expected_levels, "\n".join(map(str, operations))
            held.update(expected_levels.items())
    record_property("table", f"{count} operations in sessions: {summary(held, held.total() // 8)}")


def as_read_or_write(single: Single, process: int, place: int) -> Operation:
    f, key, value = single
    if f == "w":
        return Operation(process, "write", (key, value), None, place, 100 + place)
    return Operation(process, "read", (key, None), (key, value), place, 100 + place)


def as_transaction(operation: Operation) -> Operation:
    f, key_and_value = ("w", operation.argument) if operation.f == "write" else ("r", operation.result)
    assert isinstance(key_and_value, tuple)
    steps = ((f, *key_and_value),)
    return Operation(operation.process, "txn", steps, steps, operation.called, operation.answered)


# Transactions.


Shape = tuple[int, int]
"""The number of transactions in a history, and the number of their steps in all."""

SHAPES: list[Shape] = [
    (count, steps) for steps in range(1, 7 if IS_SOAK else 5) for count in range(1, min(steps, 4) + 1)
]
ORDERED_SHAPES = [
    (count, steps) for count, steps in SHAPES if count > 1 and steps <= (5 + (count == 2) if IS_SOAK else 3)
]
"""Smaller shapes for tests with session order or real-time order, since there are many such orders."""


Schedule = tuple[str, Pairs, list[tuple[int, int, int]]]
"""The kind of order ("", "session" or "time"), its pairs, and the process, call and answer of each transaction."""

Case = tuple[dict[Level, bool], Pairs, list[Operation]]
"""The expected result for each level, the order of the schedule, and the operations."""


def schedules(count: int, ordered: bool) -> list[Schedule]:
    """All schedules with session order or real-time order, or else the one without any order."""
    if not ordered:
        return [("", NONE, [(n, n, 100 + n) for n in range(count)])]
    found: list[Schedule] = []
    for sessions in all_sessions(count):
        if len(sessions) < count:
            places = {n: (process, place) for process, each in enumerate(sessions) for place, n in enumerate(each)}
            slots = [(places[n][0], places[n][1], 100 + places[n][1]) for n in range(count)]
            found.append(("session", session_order(sessions), slots))
    for times in all_times(count):
        slots = [(n, 2 * call, 2 * answer + 1) for n, (call, answer) in enumerate(times)]
        found.append(("time", real_time_order(times), slots))
    return found


def to_operation(steps: Transaction, process: int, call: int, answer: int) -> Operation:
    arguments: Value = tuple([(f, key, None if f == "r" else value) for f, key, value in steps])
    return Operation(process, "txn", arguments, steps, call, answer)


def cases(history: Sequence[Transaction], all_schedules: Iterable[Schedule], always: str = "") -> Iterator[Case]:
    """The history with each schedule, and the expected results for serializability and snapshot isolation.

    If no order explains the history, it violates these levels with every schedule. So then only schedules without
    order are tried, and those of the kind `always`.
    """
    serial, snapshot = serial_orders(history), snapshot_orders(history)
    for kind, before, places in all_schedules:
        if kind not in ("", always) and not snapshot and not serial:
            continue
        expected_levels = {SERIAL[kind]: any(before <= order for order in serial)}
        expected_levels[SNAPSHOT[kind]] = any(before <= order for order in snapshot)
        operations = [to_operation(steps, *place) for steps, place in zip(history, places, strict=True)]
        yield expected_levels, before, sorted(operations, key=lambda each: each.called)


def check_verdict(verdict: Verdict, expected_levels: dict[Level, bool], operations: Sequence[Operation]) -> None:
    for level, expected in expected_levels.items():
        assert verdict.holds(level) == expected, f"{level}: {expected}\n" + "\n".join(
            [*map(str, operations), str(verdict)]
        )


@pytest.mark.parametrize("ordered", [False, True], ids=["without order", "with order"])
def test_transactions_on_lists(ordered: bool, record_property: pytest.RecordProperty) -> None:
    """Reads show any list of appended elements."""
    held: Counter[tuple[str, bool]] = Counter()
    count = 0
    for shape in ORDERED_SHAPES if ordered else SHAPES:
        all_schedules = schedules(shape[0], ordered)
        for history in selected(transaction_histories(*shape, "append")):
            versions = list(version_orders(history))
            by_graph = allowed_by_adya(history, versions)
            if not versions:
                del by_graph[Level.READ_UNCOMMITTED]  # Its reads may show anything, so they define no version order.
            for expected_levels, _, operations in cases(history, all_schedules):
                count += 1
                expected_levels |= by_graph
                check_verdict(check_list_append(operations), expected_levels, operations)
                held.update(expected_levels.items())
    record_property("table", f"lists: {summary(held, count)}")


def test_transactions_on_lists_with_an_aborted_one(record_property: pytest.RecordProperty) -> None:
    """A transaction that only appends was aborted. Its elements are no versions, and must not be read. (G1a)"""
    held: Counter[tuple[str, bool]] = Counter()
    count = 0
    for shape in SHAPES:
        for history in selected(transaction_histories(*shape, "append")):
            for aborted, appends in enumerate(history):
                if any(f == "r" for f, _, _ in appends):
                    continue
                others = [steps for n, steps in enumerate(history) if n != aborted]
                clean = [tuple([without(appends, step) for step in steps]) for steps in others]
                versions = list(version_orders(clean))
                expected_levels = allowed_by_adya(clean, versions)
                if clean != others:
                    expected_levels = {
                        level: level is Level.READ_UNCOMMITTED and expected_levels[level] for level in expected_levels
                    }
                shown = [without(appends, ("r", *each))[1:] for steps in others for each in reads_of_others(steps)]
                if not versions or shown != [each for steps in clean for each in reads_of_others(steps)]:
                    # The version order is not clear if the aborted element comes after the reader's own appends.
                    del expected_levels[Level.READ_UNCOMMITTED]
                operations = [to_operation(steps, n, n, 100 + n) for n, steps in enumerate(history)]
                operations[aborted] = msgspec.structs.replace(operations[aborted], type=Type.FAIL, result=None)
                count += 1
                check_verdict(check_list_append(operations), expected_levels, operations)
                held.update(expected_levels.items())
    record_property("table", f"lists, one transaction aborted: {summary(held, count)}")


def without(appends: Transaction, step: Step) -> Step:
    """The step without the elements of these appends."""
    f, key, value = step
    removed = [element for _, _, element in appends]
    return (f, key, tuple([each for each in value if each not in removed])) if isinstance(value, tuple) else step


@pytest.mark.parametrize("ordered", [False, True], ids=["without order", "with order"])
def test_transactions_on_registers(ordered: bool, record_property: pytest.RecordProperty) -> None:
    """Reads show nil or any value that was written to the key."""
    held: Counter[tuple[str, bool]] = Counter()
    count = 0
    for shape in ORDERED_SHAPES if ordered else SHAPES:
        all_schedules = schedules(shape[0], ordered)
        for history in selected(transaction_histories(*shape, "w")):
            for expected_levels, before, operations in cases(history, all_schedules, always="session"):
                count += 1
                if Level.STRICT_SERIALIZABLE not in expected_levels:
                    expected_levels |= allowed_by_axioms(history, before)
                check_verdict(check_registers(operations), expected_levels, operations)
                held.update(expected_levels.items())
    record_property("table", f"registers: {summary(held, count)}")
