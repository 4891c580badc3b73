"""Linearizable reads without a slot of their own: a quorum confirms the leader's ballot, in rounds.

Follows:  Ongaro's thesis §6.4 (processing read-only queries more efficiently). Its argument holds here, since every
          phase 1 quorum has a common member with the quorum that confirms the leader.
Departs:  the leader needs no chosen value of its own, but must know all values chosen under lower ballots. Rounds are
          numbered by the engine, not by the client, so an old answer can't confirm a new read. One round is in progress
          at a time; reads that arrive meanwhile share the next one.
Evidence: tests/consensus/multipaxos/test_reads.py, tests/consensus/test_engine_contract.py.

A round is one exchange of heartbeats that confirms the leader.
"""

from __future__ import annotations

from collections.abc import Mapping

from ostraka.consensus.multipaxos import leader_lease, membership, proposals
from ostraka.consensus.multipaxos.messages import ReadIndexRequest, ReadIndexResponse, Slot
from ostraka.consensus.multipaxos.replica import Replica
from ostraka.consensus.multipaxos.roles import Leader
from ostraka.consensus.quorum import reached
from ostraka.model.ids import NodeId


def ask(replica: Replica, number: int) -> None:
    """Ask the leader for a read index. `number`: the number of the last read that needs it."""
    if isinstance(replica.role, Leader):
        replica.role.waiting_reads[replica.id] = (replica.incarnation, number)
    else:
        replica.send_now((replica.leader,), ReadIndexRequest(replica.promised, replica.incarnation, number))


def on_read_index_request(replica: Replica, sender: NodeId, message: ReadIndexRequest) -> None:
    """Add the request to the next round. A repeated request does no harm."""
    if not isinstance(replica.role, Leader):
        replica.discard(sender, "a read request, but this replica does not lead")
        return
    incarnation, number = replica.role.waiting_reads.get(sender, (message.life, 0))
    replica.role.waiting_reads[sender] = (
        message.life,
        max(number, message.number) if incarnation == message.life else message.number,
    )


def confirm(replica: Replica, role: Leader) -> None:
    """Answer the reads of a round that a quorum has confirmed, and start the next round. (Thesis §6.4, steps 1 to 4)

    The read index is taken when the round starts: after its reads arrived, and before its heartbeats are sent. The
    quorum is of the configuration that decides the first slot after the chosen prefix: no value can be chosen there
    under a higher ballot without a promise by a member of this quorum. Under a lease no round is needed.
    """
    if role.waiting_reads and leader_lease.holds(replica, role, replica.now):
        for requests in (role.confirming_reads, role.waiting_reads):
            reply(replica, role, requests, replica.chosen)
            requests.clear()
        if leader_lease.needs_renewal(replica, role):
            proposals.propose(replica, role, proposals.no_op(replica, role))
    if role.confirming_reads and _have_voters_changed(replica, role):
        # The voters of this round may have left, and would never confirm it. So its reads join a new round.
        role.waiting_reads, role.confirming_reads = role.confirming_reads | role.waiting_reads, {}
    while True:
        if role.confirming_reads:
            rounds = {peer: progress.round for peer, progress in role.progress.items()}
            rounds[replica.id] = role.round
            if reached(membership.phase2(replica, role.read_index + 1), rounds) < role.round:
                return
            asking, role.confirming_reads = role.confirming_reads, {}
            reply(replica, role, asking, role.read_index)
        if not role.waiting_reads or not proposals.is_settled(replica, role):
            return
        role.round += 1
        role.read_index = replica.chosen
        role.confirming_reads, role.waiting_reads = role.waiting_reads, {}
        role.heartbeat_due = True
        if leader_lease.needs_renewal(replica, role):
            proposals.propose(replica, role, proposals.no_op(replica, role))


def _have_voters_changed(replica: Replica, role: Leader) -> bool:
    """Return whether other voters decide the next slot than at the start of the round."""
    return membership.voters_at(replica, role.read_index + 1) != membership.voters_at(replica, replica.chosen + 1)


def reply(replica: Replica, role: Leader, requests: Mapping[NodeId, tuple[int, int]], index: Slot) -> None:
    """Answer these reads with this read index."""
    for node, (incarnation, number) in requests.items():
        if node == replica.id:
            replica.pending.reads_answered(number, index)
        else:
            replica.send_now((node,), ReadIndexResponse(role.ballot, incarnation, number, index))


def on_read_index_response(replica: Replica, sender: NodeId, message: ReadIndexResponse) -> None:
    """Complete the reads that the response covers.

    The response stays valid even if that leader has been replaced: it still led after the request was sent.
    """
    if message.life != replica.incarnation or not replica.pending.reads_answered(message.number, message.index):
        replica.discard(sender, "an answer to no pending read")
