"""Membership changes: configurations take effect as soon as they are in the log, and change step by step.

Follows:  Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", §6 (joint consensus); Ongaro's
          thesis §4.1 (one server at a time), §4.2.1 (catching up), §4.2.2 (a leader that is removed), §4.3; and
          Ongaro's correction "bug in single-server membership changes" (raft-dev, 2015): no configuration changes
          before an entry of the current term is committed.
Departs:  the leader chooses the method: a change of one voter is a single step, any other change uses a joint
          configuration. A new voter is first added as a learner (the paper's non-voting member), in a configuration of
          its own. A change is refused if the members are no longer those that its client saw, so that two concurrent
          changes can't undo one another. A learner can be promoted by command only when it is up to date. A removed
          leader transfers leadership before it leaves.
Evidence: tests/consensus/raft/test_membership.py, tests/stories/raft/test_members.py, tests/stories/raft/members.story,
          tests/consensus/test_engine_contract.py, invariants.OneChangeAtATime.

`Members.outgoing` is C-old of a joint configuration.
"""

from __future__ import annotations

from ostraka.consensus.raft import new_entries
from ostraka.consensus.raft.replica import Replica
from ostraka.consensus.raft.roles import Leader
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
from ostraka.model.effects import MembersActive, Why
from ostraka.model.ids import NodeId
from ostraka.model.requests import Entry, Kind, Members

# These functions have no side effects. `Replica.use_latest_configuration` lets a configuration take effect.


def next_step(now: Members, target: Members) -> Members:
    """Return the next configuration on the way to `target`: `target` itself, or a joint one. (Thesis §4.1; Raft §6)

    If two configurations differ by one voter, any majority of one shares a member with any majority of the other, so
    one step is safe. Any other change needs both majorities until the joint configuration is committed.
    """
    if len(set(now.voters) ^ set(target.voters)) <= 1:
        return target
    return Members(target.voters, target.learners, outgoing=now.voters)


def known_members(replica: Replica) -> tuple[NodeId, ...]:
    """Return all members of the last committed configuration and of all later ones: any of these may take effect.

    If a removal is rolled back, the removed member may lead again. So connections to it are kept until the removal is
    committed.
    """
    return tuple(sorted({node for _, members in replica.configurations for node in members.everyone()}))


# These functions run on every replica.


def forget_replaced(replica: Replica) -> None:
    """Drop configurations whose successor is committed: they can't take effect again."""
    if replica.configurations[1][0] <= replica.commit:
        while len(replica.configurations) > 1 and replica.configurations[1][0] <= replica.commit:
            del replica.configurations[0]
        replica.use_latest_configuration()
        replica.effects.append(MembersActive(replica.members, replica.configurations[-1][0]))


def reject_as_nonmember(replica: Replica) -> None:
    """Reject waiting requests if this node is not a member, because the members would not answer it.

    A removed leader rejects its requests only after it has transferred leadership.
    """
    if not isinstance(replica.role, Leader):
        replica.pending.reject_unsent(Why.NOT_A_MEMBER)


# These functions run on the leader.


def start_change(replica: Replica, role: Leader, change: MembershipChange, base: Members | None) -> Why | None:
    """Accept a change, or return the reason for refusing it. `proceed` carries it out."""
    if not well_formed(change.target):
        return Why.NO_CONFIGURATION
    if replica.transfer is not None:
        return Why.TRANSFERRING
    is_busy = role.change is not None and not gives_way(role.change, change, replica.members)
    if is_busy or replica.members.outgoing:
        return Why.CHANGING
    if base is not None and normalized(base) != normalized(replica.members):
        return Why.CHANGED
    promoted = sorted((set(change.target.voters) & set(replica.members.learners)) - {replica.id})
    timeout, last = replica.settings.election_timeout, replica.log.last.index
    learners = [role.progress[node] for node in promoted]
    if any(lags(learner.match, last, replica.now - learner.last_contact, timeout) for learner in learners):
        return Why.BEHIND
    accept_change(replica, role, change)
    return None


def proceed(replica: Replica, role: Leader) -> None:
    """Take the next step of a membership change once the last step is committed. (§6)

    An entry of the leader's term must be committed, too. (Correction of 2015) A leader that is not in the new
    configuration (C-new) transfers leadership once C-new is committed. (§6; thesis §4.2.2)
    """
    change, (index, members) = role.change, replica.configurations[-1]
    if change is None and not members.outgoing and replica.id in members.voters:
        return
    if replica.commit < max(index, role.first) or replica.transfer is not None:
        return
    if members.outgoing:
        append_configuration(replica, role, Members(members.voters, members.learners))
    elif change is None:
        target = max(members.voters, key=lambda voter: role.progress[voter].match)
        leadership_transfer.begin(replica, role, target)
    elif normalized(members) == change.target:
        finish_change(replica, role, change)
        proceed(replica, role)
    else:
        advance(replica, role, change, normalized(members))


def advance(replica: Replica, role: Leader, change: MembershipChange, now: Members) -> None:
    """Add new voters as learners, wait until they have caught up, then make them voters. (Thesis §4.2.1)"""
    joining = sorted(set(change.target.voters) - set(now.voters))
    added = tuple(node for node in joining if node not in now.learners)
    others = [role.progress[node] for node in joining if node in role.progress]
    silent = replica.now - silence_limit(change, replica.settings.election_timeout)
    if added:
        change.added = added
        change.has_proposed = True
        append_configuration(replica, role, Members(now.voters, tuple(sorted({*now.learners, *added}))))
    elif change.caught_up(
        [progress.match for progress in others], replica.log.last.index, replica.now, replica.settings.election_timeout
    ):
        change.has_proposed = True
        append_configuration(replica, role, next_step(now, change.target))
    elif change.rounds > MAX_CATCH_UP_ROUNDS or any(progress.last_contact <= silent for progress in others):
        finish_change(replica, role, change, Why.BEHIND)
        if change.added:
            append_configuration(
                replica, role, Members(now.voters, tuple(node for node in now.learners if node not in change.added))
            )


def append_configuration(replica: Replica, role: Leader, members: Members) -> None:
    """Append this configuration; it takes effect at once. (§6)"""
    replica.append(
        (Entry(replica.log.last.index + 1, replica.term, new_entries.stamp(replica, role), Kind.MEMBERS, (), members),)
    )
