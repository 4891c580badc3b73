"""Reconfiguration: the leader carries out requested membership changes, step by step.

Follows:  van Renesse and Altinbuken, "Paxos Made Moderately Complex" (2015), §2.1 (reconfiguration); Ongaro's thesis
          §4.2.1, for learners that catch up before they vote.
Departs:  a new voter is a learner first. A leader that is not in the configuration in force transfers leadership.
Evidence: tests/stories/multipaxos/test_members.py, tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from ostraka.consensus.multipaxos import membership, proposals
from ostraka.consensus.multipaxos.messages import Slot
from ostraka.consensus.multipaxos.replica import Replica
from ostraka.consensus.multipaxos.roles import Leader
from ostraka.consensus.shared import leadership_transfer
from ostraka.consensus.shared.membership_change import (
    MAX_CATCH_UP_ROUNDS,
    accept_change,
    finish_change,
    gives_way,
    lags,
    normalized,
    silence_limit,
    well_formed,
)
from ostraka.consensus.shared.state import MembershipChange
from ostraka.model.effects import Why
from ostraka.model.requests import Entry, Kind, Members


def start_change(replica: Replica, role: Leader, change: MembershipChange, base: Members | None) -> Why | None:
    """Accept this change, or return the reason for its refusal. `proceed` carries it out."""
    if not well_formed(change.target):
        return Why.NO_CONFIGURATION
    if replica.transfer is not None:
        return Why.TRANSFERRING
    is_busy = role.change is not None and not gives_way(role.change, change, replica.schedule[-1][1])
    if is_busy or not proposals.is_settled(replica, role):  # A recovered value may be a configuration.
        return Why.CHANGING
    if base is not None and normalized(base) != membership.settled(newest_configuration(replica, role)):
        return Why.CHANGED
    promoted = sorted((set(change.target.voters) & set(replica.schedule[-1][1].learners)) - {replica.id})
    learners = [role.progress[node] for node in promoted]
    if any(
        lags(learner.chosen, replica.chosen, replica.now - learner.last_contact, replica.settings.election_timeout)
        for learner in learners
    ):
        return Why.BEHIND
    accept_change(replica, role, change)
    return None


def newest_configuration(replica: Replica, role: Leader) -> Members:
    """Return the configuration that this leader has proposed, or else the last chosen one.

    A change that is given up ends before the removal of its learners is chosen.
    """
    proposed = (proposal.value.members for proposal in role.open.values())
    return next((members for members in proposed if members is not None), replica.schedule[-1][1])


def is_known(replica: Replica, role: Leader, first: Slot) -> bool:
    """Return whether a quorum of the configuration from slot `first` on has durably recorded that it is in force.

    A member saves this record before it reports the slots before `first` as chosen. (`membership.come_into_force`,
    `Replica.send_now`)
    """
    known = {peer for peer, progress in role.progress.items() if progress.chosen + 1 >= first}
    if not replica.hard_state_save:
        known.add(replica.id)
    return membership.phase2(replica, first)(known)


def proceed(replica: Replica, role: Leader) -> None:
    """Take the next step once the last configuration is in force. A leader that is not in it transfers leadership."""
    change, (first, members) = role.change, replica.schedule[-1]
    if change is None and not members.outgoing and replica.id in members.voters:
        return
    if first > replica.chosen + 1 or not proposals.is_settled(replica, role) or replica.transfer is not None:
        return
    if role.next > replica.chosen + membership.ALPHA or any(
        proposal.value.members is not None for proposal in role.open.values()
    ):
        return
    if members.outgoing:
        if is_known(replica, role, first):
            append_configuration(replica, role, membership.settled(members))
    elif change is None:
        target = max(members.voters, key=lambda voter: role.progress[voter].chosen)
        leadership_transfer.begin(replica, role, target)
    elif normalized(members) == change.target:
        finish_change(replica, role, change)
        proceed(replica, role)
    else:
        advance(replica, role, change, members)


def advance(replica: Replica, role: Leader, change: MembershipChange, now: Members) -> None:
    """Add new voters as learners, wait until they have caught up, then make them voters. (Thesis §4.2.1)"""
    joining = sorted(set(change.target.voters) - set(now.voters))
    outsiders = tuple(node for node in joining if node not in now.learners)
    others = [role.progress[node] for node in joining if node in role.progress]
    silent = replica.now - silence_limit(change, replica.settings.election_timeout)
    if outsiders:
        change.added = outsiders
        change.has_proposed = True
        append_configuration(replica, role, Members(now.voters, tuple(sorted({*now.learners, *outsiders}))))
    elif change.caught_up(
        [progress.chosen for progress in others], replica.chosen, replica.now, replica.settings.election_timeout
    ):
        change.has_proposed = True
        outgoing = sorted(set(now.voters) - set(change.target.everyone()))
        append_configuration(replica, role, Members(change.target.voters, change.target.learners, tuple(outgoing)))
    elif change.rounds > MAX_CATCH_UP_ROUNDS or any(progress.last_contact <= silent for progress in others):
        finish_change(replica, role, change, Why.BEHIND)
        if change.added:
            back = Members(now.voters, tuple(node for node in now.learners if node not in change.added))
            append_configuration(replica, role, back)


def append_configuration(replica: Replica, role: Leader, members: Members) -> None:
    """Propose this configuration in the next slot."""
    value = Entry(role.next, role.ballot.round, proposals.stamp(replica, role), Kind.MEMBERS, (), members)
    proposals.propose(replica, role, value)
