"""Tests of session guarantees, causal and sequential consistency: examples, and a comparison with brute force."""

from __future__ import annotations

import cProfile
import itertools
import random
from collections import Counter
from functools import partial

import pytest

from ostraka.checkers.history import Operation, Type
from ostraka.checkers.linearizability import check
from ostraka.checkers.models import Independent, MultiRegister, Register, Together
from ostraka.checkers.sessions import Guarantee, check_sequential, check_sessions

from .databases import as_transactions
from .definitions import guarantees_by_definition, has_order

ALL = set(Guarantee)
RYW, MR, MW, WFR = list(Guarantee)[:4]
CC, CCV, CM = list(Guarantee)[4:]


def sessions(*texts: str) -> list[Operation]:
    """Sessions that all overlap. `wx1` writes 1 to x, `rx1` reads x as 1, and `rx` reads it as nil."""
    history = []
    for process, text in enumerate(texts):
        for place, word in enumerate(text.split(), 100 * process):
            value = (word[1], int(word[2:]) if word[2:] else None)
            if word[0] == "w":
                history.append(Operation(process, "write", value, None, place, 10_000 + place))
            else:
                history.append(Operation(process, "read", (word[1], None), value, place, 10_000 + place))
    return history


EXAMPLES: dict[str, tuple[tuple[str, ...], set[Guarantee]]] = {
    # The sessions, and the guarantees that they violate.
    "no operations": ((), set()),
    "a single session": (("wx1 rx1 wx2 rx2",), set()),
    "a read that misses a write of its own session": (("wx1 rx",), {RYW, CC, CCV, CM}),
    "a new value and then an old one": (("wx1", "rx1 rx"), {MR, CC, CCV, CM}),
    "two writes of a session, read in the wrong order": (("wx1 wy1", "ry1 rx"), {MW, CC, CCV, CM}),
    "a read that misses a write in its causal past": (("wx1", "rx1 wy1", "ry1 rx"), {WFR, CC, CCV, CM}),
    "concurrent writes that two sessions read in opposite orders": (("wx1", "wx2", "rx1 rx2", "rx2 rx1"), {CCV}),
    "causal memory without convergence (POPL'17, example c)": (("wx1 rx2", "wx2 rx1"), {CCV}),
    "convergence without causal memory (POPL'17, example b)": (("wz1 wx1 wy1", "wx2 rz ry1 rx2"), {CM}),
    "a value that was never written": (("rx1",), ALL),
    "a cycle in the causal order": (("rx1 wy1", "ry1 wx1"), {CC, CCV, CM}),
}


@pytest.mark.parametrize("example", EXAMPLES)
def test_violated_guarantees_are_found(example: str) -> None:
    texts, broken = EXAMPLES[example]
    verdict = check_sessions(sessions(*texts), keyed=True)
    assert {breach.guarantee for breach in verdict.breaches} == broken, str(verdict)


def test_a_violation_names_only_the_operations_that_show_it() -> None:
    verdict = check_sessions(sessions("wz7 rz7 wx1 wy1 rz7", "rz7 ry1 rz7 rx wz8"), keyed=True)
    (breach,) = [each for each in verdict.breaches if each.guarantee is MW]
    assert len(breach.culprits) == 4
    assert "a session that has read 1 does not show 1" in str(breach)


@pytest.mark.parametrize(
    ("operation", "why"),
    [
        (Operation(1, "cas", (1, 2), None, 0, 1), "reads and writes"),
        (Operation(1, "write", None, None, 0, 1), "never nil"),
    ],
)
def test_an_invalid_history_is_refused(operation: Operation, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        check_sessions([operation])
    with pytest.raises(ValueError, match="key value"):
        check_sessions([Operation(1, "write", 3, None, 0, 1)], keyed=True)


# Random histories.


def random_sessions(rng: random.Random) -> list[Operation]:
    texts = ["", "", ""]
    values = {"x": [""], "y": [""]}
    written = 0
    for _ in range(3 + rng.randrange(4)):
        key = rng.choice("xxy")
        process = rng.randrange(3)
        if rng.getrandbits(1):
            written += 1
            values[key].append(str(written))
            texts[process] += f"w{key}{written} "
        else:
            texts[process] += f"r{key}{rng.choice(values[key])} "
    return sessions(*texts)


@pytest.mark.medium
def test_random_histories_are_judged_as_by_the_definitions() -> None:
    rng = random.Random("sessions")
    held: Counter[tuple[str, bool]] = Counter()
    for _ in range(400):
        history = random_sessions(rng)
        singles = [
            (each.f[0], *(each.argument if each.f == "write" else each.result))  # type: ignore[misc]
            for each in history
        ]
        pairs = itertools.combinations(range(len(history)), 2)
        order = frozenset((a, b) for a, b in pairs if history[a].process == history[b].process)
        expected: dict[str, bool] = dict(guarantees_by_definition(singles, order))
        expected["sequential"] = has_order(singles, range(len(singles)), order, range(len(singles)))
        verdict = check_sessions(history, keyed=True)
        found: dict[str, bool | None] = {guarantee: verdict.holds(guarantee) for guarantee in Guarantee}
        found["sequential"] = check_sequential(as_transactions(history), MultiRegister()).holds
        assert found == expected, "\n".join([*map(str, history), str(verdict)])
        held.update(expected.items())
    assert (
        min(held[level, expectation] for level in ("sequential", CC, CCV, CM) for expectation in (True, False)) > 20
    ), held


def test_sequential_consistency_ignores_real_time_and_needs_all_keys_together() -> None:
    history = [Operation(1, "write", 1, None, 0, 1), Operation(2, "read", None, None, 2, 3)]
    assert check_sequential(history, Register()).holds
    assert check(history).holds is False
    two_keys = sessions("wx1 ry", "wy1 rx")
    with pytest.raises(ValueError, match="several objects"):
        check_sequential(two_keys, Independent(Register()))
    verdict = check_sequential(as_transactions(two_keys), MultiRegister())
    assert verdict.holds is False, "each key alone is sequentially consistent, but both together are not"
    assert len(verdict.culprits) == 4
    verdict = check_sequential(two_keys, Together(Register()))
    assert len(verdict.culprits) == 4


def test_a_write_with_unknown_outcome_may_or_may_not_have_happened() -> None:
    write = Operation(1, "write", 1, None, 0, None, Type.INFO)
    for value in (1, None):
        assert check_sequential([write, Operation(2, "read", None, value, 1, 2)], Register()).holds


def test_the_verdict_is_unknown_if_the_search_reaches_its_limit() -> None:
    history = as_transactions(sessions("wx1 wx2 wx3 wx4", "wx5 wx6 wx7 wx8", "rx1 rx5 rx4"))
    assert check_sequential(history, MultiRegister(), most_configurations=5).holds is None


@pytest.mark.parametrize("guarantee", Guarantee)
def test_the_steps_of_a_check_grow_with_the_history_and_no_faster(guarantee: Guarantee) -> None:
    def calls(count: int) -> int:
        rng = random.Random(1)
        history, value = [], None
        for number in range(count):
            if rng.random() < 0.5:
                value = number
                history.append(Operation(rng.randrange(4), "write", value, None, 2 * number, 2 * number + 1))
            else:
                history.append(Operation(rng.randrange(4), "read", None, value, 2 * number, 2 * number + 1))
        with cProfile.Profile() as profile:
            assert check_sessions(history, only=guarantee).holds(guarantee)
        return sum(function.callcount for function in profile.getstats())

    assert calls(800) < 5 * calls(200)


def test_guarantees_are_unknown_after_the_deadline() -> None:
    history = sessions("wx1 rx1 rx", "wx2")
    everything = check_sessions(history, keyed=True)
    for steps in range(100):  # The first deadline that leaves time for a result.
        until_deadline = check_sessions(history, keyed=True, go_on=partial(next, itertools.repeat(True, steps), False))
        if until_deadline.breaches:
            break
        assert set(until_deadline.unknown) == ALL
    assert everything.holds(Guarantee.READ_YOUR_WRITES) is until_deadline.holds(Guarantee.READ_YOUR_WRITES) is False
    assert until_deadline.holds(Guarantee.CAUSAL) is None
    assert "unknown: " in str(until_deadline)
