"""Tests of the application invariants: valid and invalid examples for each check, and random correct histories."""

from __future__ import annotations

import random

import pytest

from ostraka.checkers.domain import CHECKS
from ostraka.checkers.history import FrozenMap, Operation, OperationError, Type


def op(f: str, value: object, call: int, answer: int | None = -1, kind: Type = Type.OK) -> Operation:
    """An operation. `value` is its argument if it changes something, and otherwise its result."""
    end = call + 1 if answer == -1 else answer
    known = Type.INFO if end is None else kind
    asks = f in ("add", "enqueue", "write", "transfer")
    return Operation(
        call, f, value if asks else None, None if asks or known is not Type.OK else value, call, end, known
    )


def accounts(**balances: float) -> FrozenMap:
    return FrozenMap(balances.items())


def reads(**values: object) -> tuple[tuple[str, str, object], ...]:
    return tuple(("r", key, value) for key, value in values.items())


VALID: dict[str, list[list[Operation]]] = {
    "bank": [
        [op("read", accounts(a=5, b=5), 0), op("read", accounts(a=0, b=10), 2)],
        [op("read", accounts(a=0.1, b=0.2), 0), op("read", accounts(a=0.3, b=0), 2)],
    ],
    "set-full": [
        [op("add", 1, 0), op("add", 2, 2, None), op("read", (1,), 4), op("read", (1, 2), 6)],
        [op("add", 1, 0, 9), op("read", (), 1, 2), op("read", (1,), 3, 4)],
        [op("add", 1, 0, kind=Type.FAIL), op("read", (), 2)],
    ],
    "counter-bounds": [
        [op("add", 2, 0), op("read", 2, 2), op("add", 3, 4, None), op("read", 2, 6), op("read", 5, 8)],
        [op("add", 1, 0, 5), op("read", 1, 1, 2), op("read", 0, 3, 4)],
    ],
    "total-queue": [
        [op("enqueue", 1, 0), op("enqueue", 2, 2, None), op("dequeue", 1, 4), op("dequeue", None, 6)],
        [op("enqueue", 1, 0), op("dequeue", None, 2, None)],
    ],
    "unique-ids": [[op("generate", 1, 0), op("generate", 2, 2)]],
    "long-fork": [[op("read", reads(x=1, y=None), 0), op("read", reads(x=1, y=1), 2), op("read", reads(x=1), 4)]],
    "causal-reverse": [[op("write", 1, 0), op("write", 2, 2), op("read", (1,), 4), op("read", (1, 2), 6)]],
}
INVALID: dict[str, list[tuple[list[Operation], str]]] = {
    "bank": [
        ([op("read", accounts(a=5, b=5), 0), op("read", accounts(a=5, b=6), 2)], "11 in all"),
        ([op("read", accounts(a=5, b=5), 0), op("read", accounts(a=-1, b=11), 2)], "negative"),
        ([op("read", None, 0)], "no balances"),
    ],
    "set-full": [
        ([op("add", 1, 0), op("read", (1,), 2), op("read", (), 4)], "lost"),
        ([op("add", 1, 0), op("read", (), 2), op("read", (1,), 4)], "stale"),
        ([op("add", 1, 0), op("read", (), 2)], "never read"),
        ([op("add", 1, 0, None), op("read", (1,), 2), op("read", (), 4)], "lost"),
        ([op("add", 1, 0, kind=Type.FAIL), op("read", (1,), 2)], "its add failed"),
        ([op("read", (7,), 2)], "7 was read, but never added"),
        ([op("add", 1, 0), op("read", (1, 1), 2)], "2 times"),
    ],
    "counter-bounds": [
        ([op("add", 2, 0), op("read", 1, 2)], "2 to 2"),
        ([op("read", 1, 0), op("add", 1, 2)], "0 to 0"),
        ([op("add", 1, 0, 5), op("read", 2, 1, 2)], "0 to 1"),
    ],
    "total-queue": [
        ([op("enqueue", 1, 0)], "lost"),
        ([op("enqueue", 1, 0), op("dequeue", 1, 2), op("dequeue", 1, 4)], "twice"),
        ([op("dequeue", 1, 2)], "never enqueued"),
        ([op("enqueue", 1, 0, kind=Type.FAIL), op("dequeue", 1, 2)], "never enqueued"),
    ],
    "unique-ids": [([op("generate", 1, 0), op("generate", 1, 2)], "given out twice")],
    "long-fork": [([op("read", reads(x=1, y=None), 0), op("read", reads(x=None, y=1), 2)], "the other one misses")],
    "causal-reverse": [([op("write", 1, 0), op("write", 2, 2), op("read", (2,), 4)], "2 was read without 1")],
}


def test_every_check_has_examples() -> None:
    assert VALID.keys() == INVALID.keys() == CHECKS.keys()


@pytest.mark.parametrize(("name", "history"), [(name, each) for name, all_ in VALID.items() for each in all_])
def test_a_valid_history_passes(name: str, history: list[Operation]) -> None:
    assert CHECKS[name](history) == []


@pytest.mark.parametrize(("name", "history", "why"), [(name, *each) for name, all_ in INVALID.items() for each in all_])
def test_a_violation_is_found(name: str, history: list[Operation], why: str) -> None:
    (failure,) = CHECKS[name](history)
    assert why in failure.what
    assert failure.culprits


def test_a_negative_amount_is_refused() -> None:
    with pytest.raises(ValueError, match="0 or more"):
        CHECKS["counter-bounds"]([op("add", -1, 0)])


def test_random_linearizable_histories_pass() -> None:
    """Each operation takes effect at one instant between its call and its answer. Some are never answered."""
    rng = random.Random("domain")
    for _ in range(50):
        elements: list[int] = []
        total = 0
        moments = sorted((rng.randrange(1000), number) for number in range(60))
        set_history, counter_history = [], []
        for effect, number in moments:
            call = effect - rng.randrange(50)
            answer = None if rng.randrange(8) == 0 else effect + rng.randrange(50)
            if rng.getrandbits(1):
                elements.append(number)
                total += number
                set_history.append(op("add", number, call, answer))
                counter_history.append(op("add", number, call, answer))
            else:
                set_history.append(op("read", tuple(elements), call, answer))
                counter_history.append(op("read", total, call, answer))
        assert CHECKS["set-full"](set_history) == []
        assert CHECKS["counter-bounds"](counter_history) == []


@pytest.mark.parametrize("name", ["set-full", "causal-reverse", "bank"])
def test_a_read_with_another_type_of_result_is_refused(name: str) -> None:
    with pytest.raises(OperationError, match="this one does not"):
        CHECKS[name]([op("read", "1,2", 0)])
