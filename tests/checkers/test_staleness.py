"""Tests of the checker for bounded staleness: known verdicts, and a literal implementation of the definition."""

from __future__ import annotations

import random
from functools import partial
from itertools import permutations, product

import pytest

from ostraka.checkers.history import Event, HistoryError, Operation, Type, operations
from ostraka.checkers.staleness import by_recorded_time, check_bounded
from ostraka.cli.commands.tools.check import check as command


def write(value, called, answered):
    return Operation(called, "write", value, None, called, answered, Type.OK if answered else Type.INFO)


def read(value, called, answered):
    return Operation(-called, "read", None, value, called, answered)


def earlier(limit, instant):
    return instant - limit


TWO_WRITES = [write("a", 0, 10), write("b", 20, 30)]


@pytest.mark.parametrize(
    ("value", "called", "holds"), [("a", 40, True), ("a", 41, False), ("b", 41, True), (None, 40, False)]
)
def test_a_read_may_be_ten_instants_old(value, called, holds):
    history = [*TWO_WRITES, read(value, called, called + 5)]
    verdict = check_bounded(history, partial(earlier, 10))
    assert verdict.holds is holds
    assert set(verdict.culprits) <= set(history), "the verdict shows the original calls"


def test_writes_may_not_be_late():
    """A read after the limit must not show the old value, and no later read may go back beyond it."""
    late = [*TWO_WRITES, read("b", 50, 51), read("a", 52, 53)]
    assert check_bounded(late, partial(earlier, 10)).holds is False
    assert check_bounded(late, partial(earlier, 30)).holds


def is_bounded(history, limit):
    """The definition: each write takes effect at one instant, and each read shows a state of the permitted time."""
    writes = [each for each in history if each.f == "write"]
    for order in permutations(writes):
        for instants in product(*(range(each.called, (each.answered or 12) + 1) for each in order)):
            if list(instants) != sorted(instants):
                continue
            # A state lasts from its own write to the next one, both included.
            states = [(None, 0, instants[0] if instants else 99)] + [
                (each.argument, instants[n], instants[n + 1] if n + 1 < len(instants) else 99)
                for n, each in enumerate(order)
            ]
            if all(
                any(
                    value == each.result and begin <= each.answered and end >= each.called - limit
                    for value, begin, end in states
                )
                for each in history
                if each.f == "read"
            ):
                return True
    return False


def test_the_verdicts_are_those_of_the_definition():
    rng, verdicts = random.Random(1), []
    for _ in range(600):
        history = []
        for value in "abc"[: rng.randint(1, 3)]:
            called = rng.randint(0, 8)
            history.append(write(value, called, called + rng.randint(1, 3)))
        for _ in range(rng.randint(1, 3)):
            called = rng.randint(0, 10)
            history.append(read(rng.choice([None, "a", "b", "c"][: len(history) + 1]), called, called + 1))
        limit = rng.randint(0, 4)
        expected = is_bounded(history, limit)
        verdicts.append(expected)
        assert check_bounded(history, partial(earlier, limit)).holds is expected, (limit, history)
    assert 100 < sum(verdicts) < 500


EVENTS = [
    Event(kind, process, f, value, time * 1_000_000)
    for kind, process, f, value, time in [
        (Type.INVOKE, 0, "write", 1, 0),
        (Type.OK, 0, "write", 1, 10),
        (Type.INVOKE, 1, "read", None, 100),
        (Type.OK, 1, "read", None, 101),
    ]
]


def test_recorded_times():
    history = operations(EVENTS)
    for limit, holds in ((89, False), (90, True), (200, True)):
        assert check_bounded(history, by_recorded_time(EVENTS, limit * 1_000_000)).holds is holds
    with pytest.raises(HistoryError, match="event 1: bounded staleness needs the time of each event"):
        by_recorded_time([EVENTS[0], Event(Type.OK, 0, "write", 1)], 1)


def test_the_command(tmp_path, capsys):
    path = tmp_path / "history.jsonl"
    path.write_text(
        "\n".join(
            f'{{"type": "{each.type}", "process": {each.process}, "f": "{each.f}", "value": {each.value or "null"}, '
            f'"time": {each.time}}}'
            for each in EVENTS
        )
    )
    arguments = [str(path), "--model", "register", "--level", "bounded", "--max-staleness"]
    assert command([*arguments, "90ms"]) == 0
    assert "no read is more than 90ms old" in capsys.readouterr().out
    assert command([*arguments, "50ms"]) == 1
    assert "some reads are more than 50ms old: " in capsys.readouterr().out
    for wrong in (arguments[:-1], [*arguments, "soon"], [str(path), "--model", "register", "--max-staleness", "1s"]):
        with pytest.raises(SystemExit):
            command(wrong)
