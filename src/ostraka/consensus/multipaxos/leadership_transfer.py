"""Leadership transfer in Multi-Paxos: the leader waits for the target to catch up, then tells it to prepare.

Follows:  Ongaro's thesis §3.10 (leadership transfer extension), with Paxos' phase 1 in place of the vote.
Departs:  the leader waits until all its proposals are chosen and the target knows them, so that no client loses its
          answer. It repeats TakeOver once per heartbeat interval.
Evidence: tests/consensus/multipaxos/test_leadership_transfer.py, tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from ostraka.consensus.multipaxos import election, leader_lease, proposals
from ostraka.consensus.multipaxos.messages import PriorityClaim, TakeOver
from ostraka.consensus.multipaxos.replica import Replica
from ostraka.consensus.multipaxos.roles import Follower, Leader
from ostraka.consensus.shared.state import Transfer
from ostraka.model.ids import NodeId


def claim_priority(replica: Replica, role: Follower) -> None:
    """Tell the leader this replica's priority, once per election timeout."""
    if replica.now >= role.priority_claim_at and replica.decides:
        role.priority_claim_at = replica.now + replica.settings.election_timeout
        replica.send_now((role.leader,), PriorityClaim(replica.promised, replica.settings.priority))


def caught_up(replica: Replica, role: Leader) -> list[NodeId]:
    """Return the voters that have answered recently and know all chosen values."""
    if not proposals.is_settled(replica, role):
        return []
    recent = replica.now - 2 * replica.settings.heartbeat
    return [
        node
        for node, progress in role.progress.items()
        if node in replica.schedule[-1][1].voters
        and progress.chosen >= replica.chosen
        and progress.last_contact >= recent
    ]


def proceed(replica: Replica, role: Leader, transfer: Transfer) -> None:
    """Send TakeOver once all proposals are chosen, and the target knows it. (Thesis §3.10, steps 2 and 3)

    After that the leader uses no lease: a quorum must confirm it before each read. So the target need not wait.
    """
    if replica.now < transfer.repeat_at or not leader_lease.may_count(replica, role):
        return
    progress = role.progress.get(transfer.target)
    if progress is None or role.batches.batches or role.open:
        return
    if progress.chosen < replica.chosen:
        role.heartbeat_due = role.heartbeat_due or progress.chosen_sent < replica.chosen
    else:
        transfer.repeat_at = replica.settings.next_heartbeat(replica.now)
        role.leased = None
        replica.send_now((transfer.target,), TakeOver(role.ballot, replica.chosen))


def on_take_over(replica: Replica, sender: NodeId, message: TakeOver) -> None:
    """Prepare a ballot at once. The other acceptors may promise it although a leader is active. (Thesis §3.10)"""
    if message.ballot != replica.promised or not isinstance(replica.role, Follower) or replica.leader != sender:
        replica.discard(sender, "a TakeOver that is not from the present leader")
    elif not replica.decides or replica.recovery is not None:
        replica.discard(sender, "a TakeOver, but this replica is no voter, or recovers its log")
    else:
        replica.leases.given_up = (message.ballot, message.chosen)
        replica.pending.expect_transfer(replica.now)
        election.prepare(replica, handed_over=True)
