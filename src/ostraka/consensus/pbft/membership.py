"""Configurations: the voters and learners from one index on, with their keys, quorums and views.

Follows:  Castro and Liskov, OSDI '99, §4 (the primary of a view), §4.1 (quorums).
Departs:  the paper's members never change. Here each configuration has its own range of views: see `reconfiguration`.
Evidence: tests/consensus/pbft/test_membership.py, tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from ostraka.consensus.pbft.messages import Certified, View
from ostraka.consensus.quorum import Quorum, byzantine, faulty, weak
from ostraka.model.effects import Why
from ostraka.model.ids import Index, NodeId
from ostraka.model.requests import Members, SnapshotMeta

VIEWS_PER_CONFIGURATION: Final = 1_000_000_000
"""Number of views that each configuration may use: the third configuration begins with view 2,000,000,000."""


@dataclass(slots=True, frozen=True)
class Configuration:
    """The members that decide the entries after `since`."""

    number: int  # Number of earlier configurations.
    since: Index
    members: Members
    quorum: Quorum = field(init=False)
    weak: Quorum = field(init=False)
    keys: dict[NodeId, bytes] = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "quorum", byzantine(self.members.voters))
        object.__setattr__(self, "weak", weak(self.members.voters))
        object.__setattr__(self, "keys", dict(self.members.keys))

    @property
    def first_view(self) -> View:
        return self.number * VIEWS_PER_CONFIGURATION

    def has(self, view: View) -> bool:
        """True if this view belongs to this configuration."""
        return view // VIEWS_PER_CONFIGURATION == self.number

    def primary(self, view: View) -> NodeId:
        """The primary of this view. (OSDI '99 §4: p = v mod |R|)"""
        voters = self.members.voters
        return voters[view % VIEWS_PER_CONFIGURATION % len(voters)] if voters else 0

    def after(self, meta: SnapshotMeta) -> Configuration:
        """The configuration after this state. It is a new configuration if the state names other members."""
        return self if meta.members == self.members else Configuration(self.number + 1, meta.index, meta.members)


def has_left(node: NodeId, states: Sequence[Certified]) -> bool:
    """True if one of these states names the node as a member, and the last one does not. No id ever returns."""
    is_member = [node in state.meta.members.everyone() for state in states]
    return any(is_member) and not is_member[-1]


# Checks of a requested configuration.


def same(one: Members, other: Members) -> bool:
    """True if both have the same voters and learners."""
    return all(
        sorted(ours) == sorted(theirs) for ours, theirs in ((one.voters, other.voters), (one.learners, other.learners))
    )


def with_keys(members: Members, known: Members) -> Members:
    """The same members, sorted. Each has its key from `known`, or else from `members`."""
    keys = {**dict(members.keys), **dict(known.keys)}
    there = {*members.voters, *members.learners}
    return Members(
        tuple(sorted(members.voters)),
        tuple(sorted(members.learners)),
        members.outgoing,
        tuple([(node, keys[node]) for node in sorted(there) if node in keys]),
    )


def rejection_reason(members: Members, now: Members) -> Why | None:
    """The reason why these members can't replace the current ones; None if they can.

    A new voter must be a learner in the current configuration, unless it is the only one, and takes the place of
    another. Then the rest is a quorum without it.
    """
    everyone = (*members.voters, *members.learners)
    if not members.voters or members.outgoing or len(set(everyone)) != len(everyone) or min(everyone) <= 0:
        return Why.NO_CONFIGURATION
    if [node for node, _ in members.keys] != sorted(everyone) or with_keys(members, now) != members:
        return Why.NO_KEY
    is_swap = len({*members.voters} - {*now.voters}) == len({*now.voters} - {*members.voters}) == 1
    is_swap = is_swap and faulty(len(now.voters)) > 0
    if not is_swap and not {*members.voters} <= {*now.voters, *now.learners}:
        return Why.BEHIND
    return None


def is_acceptable(members: Members, now: Members) -> bool:
    """True if these members can replace the current ones, and differ from them."""
    return rejection_reason(members, now) is None and not same(members, now)
