"""Linearizable reads without a log entry: the ReadIndex protocol, in rounds.

Follows:  Ongaro's thesis §6.4 (processing read-only queries more efficiently).
Departs:  rounds are numbered by the engine, not by the client, so an old acknowledgement can't confirm a new read. One
          round is in progress at a time; reads that arrive meanwhile share the next one. The leader's own reads are
          handled like those of its followers. A response is valid for all earlier reads of the same node. In a group of
          three, a follower's read request needs no round: like the response to a heartbeat, it confirms the leader.
Evidence: tests/consensus/raft/test_reads.py, tests/consensus/test_engine_contract.py.

A round is one exchange of heartbeats that confirms the leader.
"""

from __future__ import annotations

from collections.abc import Mapping

from ostraka.consensus.pending_requests import refusal_reason
from ostraka.consensus.quorum import reached
from ostraka.consensus.raft import delayed_followers, leader_lease, new_entries, replication
from ostraka.consensus.raft.messages import ReadIndexRequest, ReadIndexResponse
from ostraka.consensus.raft.replica import Replica
from ostraka.consensus.raft.roles import Follower, Leader
from ostraka.model.ids import Index, NodeId


def ask(replica: Replica, number: int) -> None:
    """Ask the leader for a read index. `number`: the number of the last read that needs it."""
    if isinstance(replica.role, Leader):
        replica.role.waiting_reads[replica.id] = (replica.incarnation, number)
    else:
        replica.send_now((replica.leader,), ReadIndexRequest(replica.term, replica.incarnation, number))


def on_read_index_request(replica: Replica, sender: NodeId, request: ReadIndexRequest) -> None:
    """Answer at once if the request itself confirms this leader; otherwise add the request to the next round.

    A node that sends a request in the leader's term had not voted in a later term before. So if that node and the
    leader form a quorum, no later leader existed at that time. The node's reads had arrived before, so a round would
    prove nothing more. A repeated request does no harm.
    """
    if not isinstance(replica.role, Leader):
        replica.discard(sender, "a read request, but this replica does not lead")
        return
    delayed_followers.on_client_of(replica, replica.role, sender)
    if (
        request.term == replica.term
        and replica.commit >= replica.role.first
        and not replica.settings.lease  # With leases a round is needed, because it renews the lease.
        and replica.quorum({replica.id, sender})
    ):
        replica.send_now((sender,), ReadIndexResponse(replica.term, request.life, request.number, replica.commit))
        return
    incarnation, number = replica.role.waiting_reads.get(sender, (request.life, 0))
    replica.role.waiting_reads[sender] = (
        request.life,
        max(number, request.number) if incarnation == request.life else request.number,
    )


def confirm(replica: Replica, role: Leader) -> None:
    """Answer the reads of a round that a quorum has confirmed, and start the next round. (Thesis §6.4, steps 1 to 4)

    The read index is taken when the round starts: after its reads arrived, and before its heartbeats are sent. Under a
    lease no round is needed, since no other leader can have committed anything.
    """
    if role.waiting_reads and leader_lease.holds(replica, role, replica.now):
        for requests in (role.confirming_reads, role.waiting_reads):
            reply(replica, requests, replica.commit)
            requests.clear()
        if leader_lease.needs_renewal(replica, role):
            new_entries.append_noop(replica, role)
    while True:
        if role.confirming_reads:
            rounds = {peer: progress.round for peer, progress in role.progress.items()}
            rounds[replica.id] = role.round
            if reached(replica.quorum, rounds) < role.round:
                return
            asking, role.confirming_reads = role.confirming_reads, {}
            reply(replica, asking, role.read_index)
        if not role.waiting_reads or replica.commit < role.first:
            return  # The commit index is reliable once the leader's no-op is committed. (Step 1)
        role.round += 1
        role.read_index = replica.commit
        role.confirming_reads, role.waiting_reads = role.waiting_reads, {}
        role.heartbeat_due = True
        if leader_lease.needs_renewal(replica, role):
            new_entries.append_noop(replica, role)


def lone_read_index(replica: Replica) -> Index | None:
    """The read index of a leader that is the only member: its commit index. None: a read must ask as usual.

    A round would give the same result without a message, since this replica alone is the quorum of `confirm`. As there,
    the latest configuration in the log counts, and the leader's no-op must be committed. (Thesis §6.4, step 1)
    """
    role = replica.role
    if replica.peers or not isinstance(role, Leader) or refusal_reason(replica) is not None:
        return None
    return replica.commit if replica.commit >= role.first else None


def reply(replica: Replica, requests: Mapping[NodeId, tuple[int, int]], index: Index) -> None:
    """Answer these reads with this read index."""
    for node, (incarnation, number) in requests.items():
        if node == replica.id:
            replica.pending.reads_answered(number, index)
        else:
            replica.send_now((node,), ReadIndexResponse(replica.term, incarnation, number, index))


def on_read_index_response(replica: Replica, sender: NodeId, message: ReadIndexResponse) -> None:
    """Complete the reads that the response covers, and learn the commit index from it.

    The response stays valid even if that leader has been replaced: it still led after the request was sent.
    """
    role = replica.role
    if message.term == replica.term and isinstance(role, Follower) and role.leader == sender:
        replication.learn_commit(replica, role, message.index)
    if message.life != replica.incarnation or not replica.pending.reads_answered(message.number, message.index):
        replica.discard(sender, "an answer to no pending read")
