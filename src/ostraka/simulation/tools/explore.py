"""An explicit-state model checker: it visits every reachable state of a specification, by breadth-first search.

A simulation samples long runs of a large cluster. The model checker visits all runs of a small one, so it finds every
violation within the limits, and a shortest trace to it.

Follows:  Yu, Manolios and Lamport, "Model Checking TLA+ Specifications" (1999); Ip and Dill, "Better Verification
          Through Symmetry" (1996).
Departs:  it keeps whole states instead of fingerprints, so it misses no state because of a hash collision.
Evidence: tests/simulation/tools/test_explore.py finds the same number of distinct states as TLC.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from itertools import permutations
from typing import Final, Protocol, TypeVar

import msgspec

from ostraka.checkers.history import show

S = TypeVar("S", bound=Hashable)


class Specification(Protocol[S]):
    """A specification: a set of initial states, and the actions that lead from one state to the next."""

    def initial(self) -> Iterable[S]: ...

    def actions(self, state: S) -> Iterable[tuple[object, S]]:
        """All possible actions in this state. Each has a label and the next state, which may equal this one."""


Predicate = Callable[[S], bool]


class Violation(msgspec.Struct, frozen=True):
    """A state that violates an invariant, with a shortest trace to it."""

    invariant: str
    trace: tuple[str, ...]  # The labels of the actions that lead to the state.
    state: object

    def __str__(self) -> str:
        steps = "\n".join(f"  {number}. {label}" for number, label in enumerate(self.trace, 1))
        return f"{self.invariant} does not hold after {len(self.trace)} steps:\n{steps}\n  {self.state}"


class Explored(msgspec.Struct, frozen=True):
    """The result of an exploration. It is complete if every reachable state was visited."""

    states: int  # Count of distinct states. With symmetry, all equivalent states count as one.
    generated: int  # Count of all generated states, including states that were visited before.
    depth: int  # Maximum number of steps from an initial state.
    complete: bool
    violation: Violation | None = None
    deadlocks: int = 0  # Count of states that no action changes.

    def __str__(self) -> str:
        states = f"{self.states:,} distinct states, {self.depth} steps deep"
        if self.violation is not None:
            return f"{states}: {self.violation}"
        return states + ("" if self.complete else ", and more that were not visited")


def explore(
    specification: Specification[S],
    invariants: Mapping[str, Predicate[S]],
    alike: Callable[[S], S] = lambda state: state,
    most_states: int = 1_000_000,
    go_on: Callable[[], bool] = lambda: True,
) -> Explored:
    """Visit every reachable state once, by breadth-first search.

    `alike` maps a state to the representative of all equivalent ones (see `symmetric`). The search stops at the first
    violation. It stops incomplete after `most_states` states, or when `go_on` returns False.
    """
    predecessors: dict[S, S | None] = {}
    generated = depth = deadlocks = 0

    def violated(state: S) -> Violation | None:
        name = next((name for name, holds in invariants.items() if not holds(state)), None)
        return None if name is None else Violation(name, *_trace_to(state, predecessors, specification, alike))

    frontier: list[S] = []
    for state in specification.initial():
        generated += 1
        state = alike(state)
        if state not in predecessors:
            predecessors[state] = None
            frontier.append(state)
            if (violation := violated(state)) is not None:
                return Explored(len(predecessors), generated, 0, False, violation)
    while frontier:
        next_frontier: list[S] = []
        for state in frontier:
            if len(predecessors) > most_states or not go_on():
                return Explored(len(predecessors), generated, depth, False, None, deadlocks)
            deadlocked = True
            for _, next_state in specification.actions(state):
                generated += 1
                next_state = alike(next_state)
                deadlocked = deadlocked and next_state == state
                if next_state not in predecessors:
                    predecessors[next_state] = state
                    if (violation := violated(next_state)) is not None:
                        return Explored(len(predecessors), generated, depth + 1, False, violation, deadlocks)
                    next_frontier.append(next_state)
            deadlocks += deadlocked
        frontier = next_frontier
        depth += bool(frontier)
    return Explored(len(predecessors), generated, depth, True, None, deadlocks)


def _trace_to(
    goal: S, predecessors: Mapping[S, S | None], specification: Specification[S], alike: Callable[[S], S]
) -> tuple[tuple[str, ...], S]:
    """Find a trace to this state, or to an equivalent one. Returns the labels of the actions, and the final state.

    The search has kept only the representatives of equivalent states, so the trace is built again from an initial
    state.
    """
    path = [goal]
    while (previous := predecessors[path[-1]]) is not None:
        path.append(previous)
    path.reverse()
    labels = []
    state = next(initial for initial in specification.initial() if alike(initial) == path[0])
    for representative in path[1:]:
        label, state = next(
            (label, next_state)
            for label, next_state in specification.actions(state)
            if alike(next_state) == representative
        )
        labels.append(str(label))
    return tuple(labels), state


def symmetric(names: Sequence[Hashable], renamed: Callable[[S, Mapping[Hashable, Hashable]], S]) -> Callable[[S], S]:
    """Create an `alike` function for `explore`: states that differ only by the names of members count as one.

    `renamed` returns the state with each of `names` replaced. This is correct only if the specification never compares
    names. Multi-Paxos compares them in ballots.
    """
    renamings: Final = [dict(zip(names, order, strict=True)) for order in permutations(names)]
    return lambda state: min((renamed(state, order) for order in renamings), key=show)
