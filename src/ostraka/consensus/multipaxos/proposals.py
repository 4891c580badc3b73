"""Proposals: phase 2a for the next slot.

A leader is *settled* once its recovery of earlier ballots' values is complete. `role.clock` is no running clock, but
the cluster time at which the leadership began.

Follows:  Lamport, "Paxos Made Simple" (2001), §2.2 phase 2; van Renesse and Altinbuken, "Paxos Made Moderately Complex"
          (2015), §2.4 (`Commander`).
Departs:  each value carries cluster time, which advances with the leader's clock.
Evidence: tests/consensus/multipaxos/test_replication.py.
"""

from __future__ import annotations

from ostraka.consensus.multipaxos import membership
from ostraka.consensus.multipaxos.messages import PValue
from ostraka.consensus.multipaxos.replica import Replica
from ostraka.consensus.multipaxos.roles import Leader, Proposal
from ostraka.model.ids import Instant
from ostraka.model.requests import Entry


def is_settled(replica: Replica, role: Leader) -> bool:
    """Return whether the leader knows every value that may have been chosen under lower ballots."""
    return replica.chosen >= max(role.learn_upto, role.recovered_upto) and membership.promised_by_enough(
        replica, role.promised
    )


def no_op(replica: Replica, role: Leader) -> Entry:
    return Entry(role.next, role.ballot.round, stamp(replica, role))


def stamp(replica: Replica, role: Leader) -> int:
    """Return cluster time: it continues from the last value's stamp, and advances with the leader's clock."""
    return role.clock + replica.now - role.since


def propose(replica: Replica, role: Leader, value: Entry, size: int = 0) -> None:
    """Begin phase 2 of the next slot: accept the value here, and send it before `step` returns. (PMS §2.2)

    `size`: the value's bytes in `BatchQueue.undecided`.
    """
    assert value.index == role.next
    role.open[role.next] = Proposal(value, size, replica.now)
    role.unsent = role.unsent or role.next
    for batch in value.batches:
        role.callers[batch.origin] = role.next
    replica.accept(PValue(role.ballot, value))
    role.next += 1


def value_due(replica: Replica, role: Leader) -> Instant:
    """Return the time to propose the waiting batches: now, if leadership is being transferred."""
    if replica.transfer is not None:
        return replica.now
    under_way = bool(role.open)
    if under_way and role.batches.proposed >= role.window.size:
        return replica.now + replica.settings.heartbeat  # Or sooner, when a value is chosen.
    return role.batches.due(replica.now, writing=under_way and role.next - 1 in replica.unsaved, under_way=under_way)
