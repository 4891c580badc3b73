"""Leadership transfer in Raft: the leader waits for the target to catch up, then tells it to campaign.

Follows:  Ongaro's thesis §3.10 (leadership transfer extension).
Departs:  the leader also waits until all of its log is committed, so that no caller loses its response. It repeats
          TimeoutNow once per heartbeat interval.
          Members may have priorities: a leader transfers leadership to a voter of a higher priority that has caught up.
          Elections ignore priorities, so they cost no time when a leader is lost.
Evidence: tests/consensus/raft/test_leadership_transfer.py, tests/stories/raft/leadership_transfer.story,
          tests/stories/raft/test_leadership_transfer.py, tests/consensus/test_engine_contract.py.

Reads need no special rule. The leader answers a read only after a quorum has confirmed a later round in the leader's
term. If the target was elected before, a quorum has left that term and confirms no round. The leader gives up its lease
before it sends TimeoutNow (see leader_lease.py).
"""

from __future__ import annotations

from ostraka.consensus.raft import election, leader_lease
from ostraka.consensus.raft.messages import PriorityClaim, TimeoutNow
from ostraka.consensus.raft.replica import Replica
from ostraka.consensus.raft.roles import Follower, Leader
from ostraka.consensus.shared.state import Transfer
from ostraka.model.ids import NodeId


def claim_priority(replica: Replica, role: Follower) -> None:
    """Tell the leader this replica's priority, once per election timeout."""
    if replica.settings.priority and replica.now >= role.priority_claim_at and replica.campaign_at is not None:
        role.priority_claim_at = replica.now + replica.settings.election_timeout
        replica.send_now((role.leader,), PriorityClaim(replica.term, replica.settings.priority))


def caught_up(replica: Replica, role: Leader) -> list[NodeId]:
    """Return the voters that have answered recently and hold all committed entries."""
    if replica.commit < role.first:
        return []
    recent = replica.now - 2 * replica.settings.heartbeat
    return [
        node
        for node, progress in role.progress.items()
        if node in replica.members.voters and progress.match >= replica.commit and progress.last_contact >= recent
    ]


def proceed(replica: Replica, role: Leader, transfer: Transfer) -> None:
    """Send TimeoutNow once the target has the leader's whole log, and all is committed. (Thesis §3.10, steps 2, 3)"""
    if replica.now < transfer.repeat_at:
        return
    last = replica.log.last.index
    if role.progress[transfer.target].match == last == replica.commit:
        transfer.repeat_at = replica.settings.next_heartbeat(replica.now)
        replica.send_now((transfer.target,), leader_lease.give_up(replica, role))


def on_timeout_now(replica: Replica, sender: NodeId, message: TimeoutNow) -> None:
    """Start an election at once. The other voters may vote although a leader is active. (Thesis §3.10)"""
    if (
        message.term != replica.term
        or not isinstance(replica.role, Follower)
        or replica.leader != sender
        or replica.campaign_at is None
    ):
        replica.discard(sender, "told to campaign by one who does not lead")
        return
    replica.leases.given_up = message.last
    replica.pending.expect_transfer(replica.now)
    election.campaign(replica, handed_over=True)
