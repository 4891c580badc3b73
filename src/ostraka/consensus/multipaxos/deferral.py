"""Deferral: events that can wait for the next call of `step`, because they change nothing by themselves.

Follows:  Ongaro's thesis §10.2 (fewer and larger steps cost less), whose argument holds for any log.
Departs:  the papers handle each message at once. `consensus.raft.deferral` explains why this code does not.
Evidence: tests/consensus/test_deferral.py: a replica that handles such an event alone does nothing.
"""

from __future__ import annotations

from typing import cast

from ostraka.consensus.multipaxos import membership, proposals
from ostraka.consensus.multipaxos.messages import Accepted
from ostraka.consensus.multipaxos.replica import Replica
from ostraka.consensus.multipaxos.roles import Follower, Leader
from ostraka.model.events import Event, Receive, Saved


def can_wait(replica: Replica, event: Event) -> bool:
    """Return whether the event can wait for the next call of `step`. (`Consensus.can_wait`)"""
    role, states = replica.role, replica.states
    if (
        replica.delivered < replica.chosen
        or replica.recovery is not None
        or states.installing is not None
        or states.forget
    ):
        return False
    if type(role) is Leader:
        if type(event) is Saved:
            return not role.batches.batches and not chooses(replica, role)
        return type(event) is Receive and type(event.message) is Accepted and is_late(replica, role, event)
    return type(role) is Follower and type(event) is Saved


def chooses(replica: Replica, role: Leader) -> bool:
    """Return whether this replica's own acceptance completes the quorum for the next value."""
    proposal = role.open.get(replica.chosen + 1)
    return proposal is not None and membership.phase2(replica, replica.chosen + 1)({*proposal.accepted, replica.id})


def is_late(replica: Replica, role: Leader, event: Receive) -> bool:
    """Return whether this response changes nothing: it is about chosen slots, and no request or read is in progress."""
    response, progress = cast(Accepted, event.message), role.progress.get(event.sender)
    busy = (
        role.open or role.waiting_reads or role.confirming_reads or role.priorities or role.change or replica.transfer
    )
    return (
        progress is not None
        and not busy
        and response.ballot == role.ballot
        and response.round <= role.round
        and response.last < role.next
        and not response.life
        and len(replica.schedule) == 1
        and proposals.is_settled(replica, role)
    )
