"""Quorums, as predicates over sets of member ids.

Follows:  Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", §5.2, §5.3, and §6 (joint).
Words:    a quorum is a set of members that can decide; any two quorums of one predicate share a member.
Departs:  members are counted, not their responses, so a duplicated one counts once.
Evidence: tests/consensus/test_quorum.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from operator import itemgetter
from typing import Final

from ostraka.model.faults import faulty as faulty
from ostraka.model.ids import NodeId
from ostraka.model.requests import Members

Quorum = Callable[[AbstractSet[NodeId]], bool]
"""A function that returns whether a set of members contains a quorum."""

_value: Final = itemgetter(1)


def majority(voters: Iterable[NodeId]) -> Quorum:
    """The quorum of more than half of the voters. Without voters there is no quorum."""
    voter_set = frozenset(voters)
    enough = len(voter_set) // 2 + 1
    return lambda ids: len(voter_set.intersection(ids)) >= enough


def at_least(count: int, voters: Iterable[NodeId]) -> Quorum:
    """The quorum of at least `count` voters. Without voters there is no quorum."""
    voter_set = frozenset(voters)
    return lambda ids: bool(voter_set) and len(voter_set.intersection(ids)) >= count


def phases(voters: Iterable[NodeId], phase2: int = 0) -> tuple[Quorum, Quorum]:
    """The quorums of Paxos' phases 1 and 2. Any two of them share a member. (Howard et al., "Flexible Paxos", 2016)

    `phase2`: the number of acceptances that choose a value; 0: a majority. With n voters, phase 1 needs n - phase2 + 1
    promises, and at least a majority. Raises ValueError if `phase2` is more than a majority, which has no advantage.
    """
    voter_set = frozenset(voters)
    most = len(voter_set) // 2 + 1
    if phase2 == 0 or not voter_set:
        return majority(voter_set), majority(voter_set)
    if not 0 < phase2 <= most:
        raise ValueError(f"a phase 2 quorum of {phase2} among {len(voter_set)} voters: from 1 to {most} makes sense")
    return at_least(max(most, len(voter_set) - phase2 + 1), voter_set), at_least(phase2, voter_set)


def both(first: Quorum, second: Quorum) -> Quorum:
    """The quorum that contains a quorum of each of the two configurations. (Raft §6, joint consensus)"""
    return lambda ids: first(ids) and second(ids)


def quorum_of(members: Members) -> Quorum:
    """The quorum of this configuration: a majority of its voters; if it is joint, also a majority of the old voters."""
    incoming = majority(members.voters)
    return both(incoming, majority(members.outgoing)) if members.outgoing else incoming


def reached(quorum: Quorum, values: Mapping[NodeId, int]) -> int:
    """The highest value that all members of a quorum have reached; 0: none.

    For match indexes, it is the last entry that may be committed (Raft, Figure 2: "a majority of matchIndex[i] ≥ N").
    For read rounds, it is the last round that a quorum has confirmed. For times of last contact, it is the latest time
    since which all members of some quorum have answered.
    """
    ids: set[NodeId] = set()
    for node, value in sorted(values.items(), key=_value, reverse=True):
        ids.add(node)
        if quorum(ids):
            return value
    return 0


def byzantine(voters: Iterable[NodeId]) -> Quorum:
    """The quorum of ⌈(n + f + 1) / 2⌉ voters, so that any two quorums share a correct voter.

    If n = 3f + 1, a quorum has 2f + 1 voters.
    """
    voter_set = frozenset(voters)
    count = len(voter_set)
    return at_least((count + faulty(count) + 2) // 2, voter_set)


def weak(voters: Iterable[NodeId]) -> Quorum:
    """The quorum of f + 1 voters, of which at least one is correct. (OSDI '99 §4.3, weak certificate)"""
    voter_set = frozenset(voters)
    return at_least(faulty(len(voter_set)) + 1, voter_set)
