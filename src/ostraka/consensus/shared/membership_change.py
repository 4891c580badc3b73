"""Membership changes in Raft and Multi-Paxos: requests from clients to the leader, and rules for new voters.

Follows:  Ongaro's thesis §4.2.1 (catching up new servers), whose argument holds for any log.
Departs:  a learner that is promoted by command must be in sync already, as in etcd. While its promotion waits for the
          last entries, other changes go first.
Evidence: tests/consensus/raft/test_membership.py, tests/stories/multipaxos/test_members.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.consensus.pending_requests import refusal_reason
from ostraka.consensus.shared.forwarding import leader_for
from ostraka.consensus.shared.messages import ForwardChange, Numbered
from ostraka.consensus.shared.replica import BaseReplica
from ostraka.consensus.shared.state import (
    Leadership,
    MembershipChange,
)
from ostraka.model.effects import Done, Rejected, Why
from ostraka.model.events import ChangeMembers
from ostraka.model.ids import Duration, Index, NodeId
from ostraka.model.requests import Members

MAX_CATCH_UP_ROUNDS: Final = 10
"""A new voter is rejected as too slow if it has not caught up after this many rounds. (Thesis §4.2.1)"""

IN_SYNC_RATIO: Final = 9, 10
"""A learner needs at least this fraction (9/10) of the log before a command can promote it. (etcd)"""

SILENCE_TIMEOUTS: Final = 10
"""Time without a message after which a new voter that was no learner is rejected, in election timeouts."""


def lags(reached: Index, end: Index, silence: Duration, timeout: Duration) -> bool:
    """Return whether a learner is too far behind, or silent for too long, to be promoted by command."""
    numerator, denominator = IN_SYNC_RATIO
    return silence >= timeout or reached * denominator < end * numerator


def silence_limit(change: MembershipChange, timeout: Duration) -> Duration:
    """Return the silence of a new voter that ends a change. Only one that the change has added needs time to start."""
    return SILENCE_TIMEOUTS * timeout if change.added else timeout


def gives_way(pending: MembershipChange, change: MembershipChange, members: Members) -> bool:
    """Return whether `pending` is a promotion that has had no effect yet, and `change` may replace it.

    Its learner may have just failed. A change with new voters replaces none, or two could displace each other for ever.
    """
    return not pending.has_proposed and _adds_voters(pending, members) and not _adds_voters(change, members)


def _adds_voters(change: MembershipChange, members: Members) -> bool:
    return not set(change.target.voters) <= set(members.voters)


def normalized(members: Members) -> Members:
    """Return the configuration with its members sorted, so that equal configurations are equal values."""
    voters, learners, outgoing = (
        tuple(sorted(set(ids))) for ids in (members.voters, members.learners, members.outgoing)
    )
    return Members(voters, learners, outgoing)


def well_formed(members: Members) -> bool:
    """Return whether a request has at least one voter, names each member once, and names no outgoing voters."""
    everyone = (*members.voters, *members.learners)
    return bool(members.voters) and not members.outgoing and len(set(everyone)) == len(everyone) and min(everyone) > 0


# These handlers run at the replica whose client requests a change.


def on_change_members(replica: BaseReplica, event: ChangeMembers) -> None:
    """Start the change if this replica leads; otherwise forward it to the leader."""
    pending = replica.pending
    why = refusal_reason(replica)
    if why is None:
        if replica.leading is not None:
            why = replica.start_change(MembershipChange(event.members, event.token), event.base)
        elif not pending.leader:
            why = Why.NO_LEADER
        else:
            replica.forward_change(pending.add_change(event.token, replica.now), event)
    if why is not None:
        pending.effects.append(Rejected((event.token,), why, pending.leader))


def on_members_changed(replica: BaseReplica, sender: NodeId, message: Numbered) -> None:
    """Report success to the client of a forwarded change."""
    if message.life != replica.pending.life or not replica.pending.change_done(message.number):
        replica.discard(sender, "an answer to an unknown membership change")


# These handlers run at the leader.


def on_forward_change(replica: BaseReplica, sender: NodeId, request: ForwardChange) -> None:
    """Start a forwarded change, or refuse it."""
    if leader_for(replica, sender, request) is not None:
        why = replica.start_change(MembershipChange(request.members, forwarded=(sender, request)), request.base)
        if why is not None:
            replica.answer(sender, request, why)


def accept_change(replica: BaseReplica, leader: Leadership, change: MembershipChange) -> None:
    """Make this the leader's change. The client of a promotion that `gives_way` may try again."""
    if leader.change is not None:
        finish_change(replica, leader, leader.change, Why.CHANGING)
    change.target = normalized(change.target)
    leader.change = change


def finish_change(replica: BaseReplica, leader: Leadership, change: MembershipChange, why: Why | None = None) -> None:
    """End the change, and answer its client. `why`: the reason for a failure; None: the change succeeded."""
    leader.change = None
    if change.forwarded is not None:
        replica.answer(*change.forwarded, why)
    else:
        token, pending = (change.token,), replica.pending
        pending.effects.append(Done(token) if why is None else Rejected(token, why, pending.leader))
