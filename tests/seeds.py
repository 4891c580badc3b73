"""The cases and seeds that a test leaves to `make soak`.

Its part `repetitions` sets `OSTRAKA_SEEDS`, and runs all tests. So no list has to name the tests that use this module.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator

import pytest

IS_SOAK = "OSTRAKA_SEEDS" in os.environ

long_search = pytest.mark.skipif(not IS_SOAK, reason="part of `make soak`: it takes long")


def with_long_searches(cases: Iterable[object], *long: object) -> list[object]:
    """The cases of a test, of which only `make soak` runs the long ones."""
    assert set(long) <= set(cases)
    return [pytest.param(each, marks=long_search) if each in long else each for each in cases]


def with_engines(cases: Collection[object], multipaxos: object) -> list[object]:
    """Pairs of engine and case, for a rule above the engines. Multi-Paxos runs one case, and all in `make soak`."""
    assert multipaxos in cases
    return [
        pytest.param(engine, case, marks=() if engine == "raft" or case == multipaxos else long_search)
        for engine in ("raft", "multipaxos")
        for case in cases
    ]


def share(count: int) -> int:
    """The number of seeds or random examples to run: all in `make soak`, otherwise a third."""
    return count if IS_SOAK else -(-count // 3)


def until_enough(seeds: range, is_enough: Callable[[], bool] = lambda: True) -> Iterator[int]:
    """The seeds to run. CI runs the first third, and further ones until enough has happened."""
    for done, seed in enumerate(seeds):
        if done >= share(len(seeds)) and is_enough():
            return
        yield seed


def until_seen(seeds: range, counts: Counter[str], wanted: Collection[str] = (), times: int = 1) -> Iterator[int]:
    """As `until_enough`, until `counts` has each wanted event this many times."""
    return until_enough(seeds, lambda: all(counts[what] >= times for what in wanted))
