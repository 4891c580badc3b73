"""All orders of events between the planner, the catalog and two leaders of a group: see `reconfiguration`.

The group has one voter. The planner moves it to a new replica, or cancels that. Consensus is one atomic step, which
only the newest leader can take. The voter must never be a deleted replica.
"""

from typing import NamedTuple

import pytest

pytestmark = pytest.mark.medium


MAX_VERSION = 5
RULES = {"read the catalog", "do not forward", "confirm the leadership", "compare the version"}


class Leader(NamedTuple):
    voter: int  # The configuration that it knows.
    version: int = 0  # The version of the catalog that it knows.
    step: str = "read"


class State(NamedTuple):
    targets: tuple = (0,)  # The wanted voter in each version of the catalog.
    replicas: frozenset = frozenset({0})  # Without the deleted ones.
    leaders: tuple = (Leader(0),)  # Only the last one has a quorum.
    ends: frozenset = frozenset()  # The versions of `EndPlacement` commands on their way.
    forwarded: frozenset = frozenset()  # The targets of forwarded changes on their way.

    def with_leader(self, place, **changes):
        leaders = list(self.leaders)
        leaders[place] = leaders[place]._replace(**changes)
        return self._replace(leaders=tuple(leaders))


def successors(state, rules):
    version = len(state.targets) - 1
    if version < MAX_VERSION:
        for target in {*state.replicas, version + 1} - {state.targets[-1]} if version < 3 else ():
            yield state._replace(targets=(*state.targets, target), replicas=state.replicas | {target})
        if version in state.ends or (state.ends and "compare the version" not in rules):
            yield state._replace(targets=(*state.targets, state.targets[-1]), replicas=frozenset(state.targets[-1:]))
    if len(state.leaders) < 2:
        for known in range(version + 1):
            yield state._replace(leaders=(*state.leaders, Leader(state.leaders[-1].voter, known)))
    for target in state.forwarded:
        yield state.with_leader(-1, voter=target)
    for place in range(len(state.leaders)):
        yield from steps_of_leader(state, place, rules)


def steps_of_leader(state, place, rules):
    leader, has_quorum = state.leaders[place], place == len(state.leaders) - 1
    target = state.targets[leader.version]
    yield state.with_leader(place, version=len(state.targets) - 1, step="change")
    if leader.step == "change" or "read the catalog" not in rules:
        if has_quorum or leader.voter == target:
            yield state.with_leader(place, voter=target, step="confirm")
        elif "do not forward" not in rules:
            yield state._replace(forwarded=state.forwarded | {target})
    if leader.step == "confirm" and (has_quorum or "confirm the leadership" not in rules):
        yield state._replace(ends=frozenset({max({leader.version, *state.ends})}))


def loses_the_group(rules):
    states, seen = [State()], set()
    for state in states:
        if state.leaders[-1].voter not in state.replicas:
            return True
        new = set(successors(state, rules)) - seen
        seen |= new
        states += new
    assert any(0 not in each.replicas for each in seen), "a move was completed"
    return False


def test_the_voter_is_never_deleted():
    assert not loses_the_group(RULES)


@pytest.mark.parametrize("rule", sorted(RULES))
def test_each_rule_is_necessary(rule):
    assert loses_the_group(RULES - {rule})
