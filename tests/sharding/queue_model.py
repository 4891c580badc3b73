"""A model of the wait queues, which shows that no request waits for ever. `protocol_model` shows safety.

    python -m tests.sharding.queue_model    # checks each world, and each broken rule

A queue only adds refusals, and `protocol_model` lets any lock command fail. So this model has no values or timestamps.
Each caller repeats its request for ever, and each key is in a group of its own. Ages are ranks, so the states are
finite. A caller starves if a cycle of states lacks its commit, although every caller takes steps or is blocked in it
(weak fairness). A deadlock is such a cycle with one state.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

LOCKING, RELEASING, ENQUEUING, WAITING, DEAD = range(5)
NONE: frozenset[str] = frozenset()


class Request(NamedTuple):
    reads: str = ""
    writes: str = ""
    is_instant: bool = False  # Its only key is in the ledger, so it commits without a lock.
    may_crash: bool = False

    @property
    def keys(self) -> frozenset[str]:
        return frozenset(self.reads + self.writes)


class Caller(NamedTuple):
    stage: int = LOCKING
    locks: frozenset[str] = NONE
    places: frozenset[str] = NONE
    cleared: frozenset[str] = NONE  # The groups in which it has seen its turn.
    changed: frozenset[str] = NONE  # The keys that others have written since it has read them.
    has_committed: bool = False


class State(NamedTuple):
    callers: tuple[Caller, ...]
    ages: tuple[int, ...] = ()  # The callers whose requests were refused, the oldest first.


WORLDS = {
    "hot": (Request(writes="a"),) * 3,
    "fence": (Request(reads="a"), Request(reads="a"), Request(writes="a")),
    "wide": (Request(writes="a"), Request(writes="b"), Request("ab", "ab")),
    "crossed": (Request("a", "b"), Request("b", "a")),
    "ledger": (Request("", "a", True), Request("a", "a", True), Request("", "ab")),
    "crash": (Request(writes="ab", may_crash=True), Request("a", "b")),
}
LARGE_WORLDS = {"ring": (Request("a", "ab"), Request("b", "bc"), Request("c", "ca", may_crash=True))}
MUTANTS = {
    "newcomers pass waiters": "hot",
    "readers pass waiters": "fence",
    "instant writes pass readers": "ledger",
    "a waiter has a place in only one group": "wide",
    "a waiter keeps its locks": "crossed",
    "waiters ignore their ages": "crossed",
    "the lowest node is the oldest": "hot",
    "places never expire": "crash",
}


class Model(NamedTuple):
    requests: tuple[Request, ...]
    broken: str = ""

    def is_blocked(self, state: State, me: int, key: str, is_instant: bool = False) -> bool:
        writes = key in self.requests[me].writes
        for other, (request, caller) in enumerate(zip(self.requests, state.callers, strict=True)):
            if other == me or not (writes or key in request.writes):
                continue
            if key in caller.locks:
                return True
            if is_instant and (not (writes and key in request.reads) or self.broken == "instant writes pass readers"):
                continue
            if key in caller.places and self.is_behind(state, me, other):
                return True
        return False

    def is_behind(self, state: State, me: int, other: int) -> bool:
        if self.broken == "readers pass waiters" and not self.requests[me].writes:
            return False
        if me not in state.ages:
            return self.broken != "newcomers pass waiters"
        if self.broken == "the lowest node is the oldest":
            return other < me
        return state.ages.index(other) < state.ages.index(me) or self.broken == "waiters ignore their ages"

    def steps(self, state: State, me: int) -> Iterator[State]:
        """The next states by a step of one caller, or of those who clean up after it."""
        caller, keys = state.callers[me], self.requests[me].keys
        wanted = frozenset(min(keys)) if self.broken == "a waiter has a place in only one group" else keys
        if caller.stage == LOCKING:
            yield from self.lock(state, me)
        elif caller.stage == ENQUEUING:
            for key in wanted - caller.places:
                places = caller.places | {key}
                yield changed(state, me, places=places, stage=WAITING if places == wanted else ENQUEUING)
        elif caller.stage == WAITING:
            key = min(wanted - caller.cleared)
            if not self.is_blocked(state, me, key):
                is_last = caller.cleared | {key} == wanted
                cleared = NONE if is_last else caller.cleared | {key}
                yield changed(state, me, cleared=cleared, stage=LOCKING if is_last else WAITING)
        else:
            yield from self.release(state, me)

    def lock(self, state: State, me: int) -> Iterator[State]:
        caller, request = state.callers[me], self.requests[me]
        if caller.locks == request.keys:
            yield self.commit(state, me)
        for key in request.keys - caller.locks:
            if key in caller.changed or self.is_blocked(state, me, key, request.is_instant):
                yield changed(state, me, stage=RELEASING, changed=NONE)
            elif request.is_instant:
                yield self.commit(state, me)
            else:
                yield changed(state, me, locks=caller.locks | {key})

    def commit(self, state: State, me: int) -> State:
        for other, caller in enumerate(state.callers):
            if caller.stage == LOCKING:
                outdated = set(self.requests[other].reads) & set(self.requests[me].writes)
                state = changed(state, other, changed=caller.changed | outdated)
        return changed(state, me, stage=RELEASING, changed=NONE, has_committed=True)

    def release(self, state: State, me: int) -> Iterator[State]:
        caller = state.callers[me]
        locks = NONE if self.broken == "a waiter keeps its locks" and not caller.has_committed else caller.locks
        places = NONE if self.broken == "places never expire" and caller.stage == DEAD else caller.places
        for key in locks:
            yield changed(state, me, locks=locks - {key})
        for key in places:
            yield changed(state, me, places=places - {key})
        if locks or places or caller.stage == DEAD:
            return
        if caller.has_committed:
            ages = tuple(each for each in state.ages if each != me)
            yield changed(state, me, stage=LOCKING, has_committed=False)._replace(ages=ages)
        else:
            ages = state.ages if me in state.ages else (*state.ages, me)
            yield changed(state, me, stage=ENQUEUING)._replace(ages=ages)


def changed(state: State, me: int, **fields) -> State:
    callers = state.callers
    return State((*callers[:me], callers[me]._replace(**fields), *callers[me + 1 :]), state.ages)


def explore(requests: tuple[Request, ...], broken: str = "") -> tuple[int, str]:
    """The number of states, and the description of a deadlock or starvation; "" if there is none."""
    model, everyone = Model(requests, broken), range(len(requests))
    states = [State((Caller(),) * len(requests))]
    numbers = {states[0]: 0}

    def number_of(state: State) -> int:
        if state not in numbers:
            numbers[state] = len(states)
            states.append(state)
        return numbers[state]

    moves = []  # For each state and caller, the next states. A crash is in no cycle, so it needs no edge.
    for state in states:
        moves.append([{number_of(each) for each in model.steps(state, me)} for me in everyone])
        for me in everyone:
            if requests[me].may_crash:
                number_of(changed(state, me, stage=DEAD, cleared=NONE, changed=NONE, has_committed=True))
    for victim in everyone:
        waits = {at for at, state in enumerate(states) if not state.callers[victim].has_committed}
        for cycle in _components({at: set().union(*moves[at]) & waits for at in waits}):
            if all(any(not moves[at][me] or moves[at][me] & cycle for at in cycle) for me in everyone):
                kind = "a deadlock" if len(cycle) == 1 else "starvation"
                return len(states), f"{kind} of caller {victim} in {states[min(cycle)]}"
    return len(states), ""


def _components(edges: dict[int, set[int]]) -> Iterator[set[int]]:
    """The strongly connected components, by Kosaraju's algorithm."""
    finished, seen, sources = [], set(), {at: [] for at in edges}
    stack = [(at, False) for at in edges]
    while stack:
        at, is_finished = stack.pop()
        if is_finished:
            finished.append(at)
        elif at not in seen:
            seen.add(at)
            stack.append((at, True))
            for target in edges[at]:
                sources[target].append(at)
                stack.append((target, False))
    for root in reversed(finished):
        component, reached = set(), [root]
        for at in reached:
            if at in seen:
                seen.remove(at)
                component.add(at)
                reached += sources[at]
        if component:
            yield component


if __name__ == "__main__":
    for name, world in (WORLDS | LARGE_WORLDS).items():
        count, wrong = explore(world)
        print(f"{name}: {count} states")
        assert not wrong, wrong
    for rule, name in MUTANTS.items():
        wrong = explore(WORLDS[name], rule)[1]
        print(f"{rule}: {wrong.partition(' in ')[0]}")
        assert wrong
