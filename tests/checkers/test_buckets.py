"""The checks of buckets find each kind of violation, and accept what replicas may do while they differ."""

from __future__ import annotations

import pytest

from ostraka.checkers.buckets import check_counters, check_sets
from ostraka.checkers.history import Operation, Type


def history(*operations):
    """Operations as (process, function, argument, result or type), one after another."""
    found = []
    for at, (process, f, argument, *rest) in enumerate(operations):
        outcome = rest[0] if rest else None
        kind = outcome if isinstance(outcome, Type) else Type.OK
        end = None if kind is Type.INFO else 2 * at + 1
        found.append(
            Operation(process, f, argument, None if rest and kind is not Type.OK else outcome, 2 * at, end, kind)
        )
    return found


SET_VIOLATIONS = {
    "was acknowledged, and is lost": [("a", "add", ("k", 1)), ("b", "final", "k", ())],
    "was removed, and has returned": [
        ("a", "add", ("k", 1)),
        ("a", "remove", ("k", (1,))),
        ("b", "final", "k", (1,)),
    ],
    "has returned": [
        ("b", "add", ("k", 1), Type.INFO),
        ("a", "read", "k", (1,)),
        ("a", "remove", ("k", (1,))),
        ("b", "final", "k", (1,)),
    ],
    "is back": [
        ("b", "add", ("k", 1), Type.INFO),
        ("a", "read", "k", (1,)),
        ("a", "remove", ("k", (1,))),
        ("a", "read", "k", (1,)),
    ],
    "never added": [("b", "read", "k", (1,))],
    "its addition was refused": [("a", "add", ("k", 1), Type.FAIL), ("b", "read", "k", (1,))],
    "read your writes does not hold": [("a", "add", ("k", 1)), ("a", "read", "k", ())],
    "monotonic reads does not hold": [("b", "add", ("k", 1)), ("a", "read", "k", (1,)), ("a", "read", "k", ())],
    "monotonic reads do not hold": [
        ("a", "add", ("k", 1)),
        ("a", "remove", ("k", (1,))),
        ("a", "read", "k", (1,)),
    ],
    "writes follow reads": [
        ("b", "add", ("k", 1)),
        ("c", "read", "k", (1,)),
        ("c", "add", ("other", 2)),
        ("a", "read", "other", (2,)),
        ("a", "read", "k", ()),
    ],
}


@pytest.mark.parametrize("violation", SET_VIOLATIONS)
def test_violations_of_sets_are_found(violation):
    found = list(check_sets(history(*SET_VIOLATIONS[violation]), sessions=("a", "c")))
    assert len(found) == 1 and violation in found[0].what


def test_differing_replicas_are_no_violation():
    """Without a session, a read may be old. An addition without an answer may happen late, or never."""
    calls = [
        ("b", "add", ("k", 1)),
        ("b", "read", "k", ()),
        ("c", "add", ("k", 2), Type.INFO),
        ("c", "add", ("k", 3), Type.INFO),
        ("a", "read", "k", (1,)),
        ("d", "remove", ("k", (1,)), Type.INFO),
        ("a", "read", "k", ()),
        ("a", "read", "k", (2,)),
        ("b", "final", "k", (2,)),
    ]
    assert not list(check_sets(history(*calls), sessions=("a",)))


def test_counters_have_all_acknowledged_amounts():
    calls = [
        ("a", "add", ("k", 5)),
        ("a", "add", ("k", 100), Type.FAIL),
        ("b", "add", ("k", 2), Type.INFO),
        ("c", "add", ("k", -1), Type.INFO),
        ("d", "add", ("other", 50)),
    ]
    for value in range(10):
        found = list(check_counters(history(*calls, ("e", "final", "k", value))))
        assert bool(found) == (value not in (4, 5, 6, 7)), found
    assert "only 4 to 7" in found[0].what


def test_a_bounded_counter_is_never_negative():
    calls = history(("a", "read", "k", -1))
    assert not list(check_counters(calls))
    assert [each.what for each in check_counters(calls, bounded=True)] == ["a bounded counter is -1"]
