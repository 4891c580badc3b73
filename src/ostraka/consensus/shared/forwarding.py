"""Forwarding: a follower sends the requests of its clients to the leader, which accepts each of them at most once.

Follows:  Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", §8 (client interaction); van
          Renesse and Altinbuken, "Paxos Made Moderately Complex" (2015), §2.1 (replicas and their requests); Ongaro's
          thesis §6.3 (a request is executed once), without a session.
Departs:  clients send requests to any member. A batch is forwarded only once, and only the leader of one epoch may
          accept it. An epoch is a term in Raft, and a ballot in Multi-Paxos.
Evidence: tests/consensus/raft/test_forwarding.py, tests/consensus/multipaxos/test_forwarding.py,
          tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from ostraka.consensus.pending_requests import SeenNumbers
from ostraka.consensus.shared.messages import Forward, ForwardChange, ForwardRefused
from ostraka.consensus.shared.replica import BaseReplica
from ostraka.consensus.shared.state import (
    Leadership,
)
from ostraka.model.effects import Why
from ostraka.model.ids import NodeId
from ostraka.model.requests import Batch


def on_forward(replica: BaseReplica, sender: NodeId, forward: Forward) -> None:
    """Accept a forwarded batch, or refuse it."""
    leader = leader_for(replica, sender, forward)
    if leader is None:
        return
    if replica.transfer is not None:
        replica.answer(sender, forward, Why.TRANSFERRING)
    elif not leader.batches.add(Batch(sender, forward.life, forward.number, forward.requests)):
        replica.answer(sender, forward, Why.OVERLOADED)


def leader_for(replica: BaseReplica, sender: NodeId, request: Forward | ForwardChange) -> Leadership | None:
    """Return this replica's role if it leads the epoch of the request. Otherwise discard or refuse the request."""
    seen = replica.forwards.epochs.get(request.epoch)
    if seen is None:
        replica.discard(sender, "forwarded to the leader of another epoch")
    elif not seen.setdefault((sender, request.life), SeenNumbers()).first_time(request.number):
        replica.discard(sender, "forwarded twice")
    elif request.epoch != replica.forwards.current:
        replica.answer(sender, request, Why.NO_LEADER if replica.transfer is None else Why.TRANSFERRING)
    else:
        return replica.leading
    return None


def on_forward_refused(replica: BaseReplica, sender: NodeId, refusal: ForwardRefused) -> None:
    """Reject a request that the leader has refused. The request will never be executed."""
    if refusal.life != replica.incarnation or not replica.pending.refused(refusal.number, refusal.why, replica.now):
        replica.discard(sender, "a refusal that nobody waits for")
