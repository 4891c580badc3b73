"""Proposals: the primary chooses the next entry, and proposes it at the right time.

Follows:  Castro and Liskov, OSDI '99, §4.2 (pre-prepare), §4.3 (water marks); TOCS '02, §5.1 (batches).
Departs:  the primary also fills the log up to a checkpoint that a lagging member needs.
Evidence: tests/consensus/pbft/test_agreement.py, tests/consensus/pbft/test_checkpoint.py.
"""

from __future__ import annotations

from ostraka.consensus.pbft import agreement, checkpoint, reconfiguration
from ostraka.consensus.pbft.replica import Replica
from ostraka.consensus.pbft.roles import Primary
from ostraka.model.ids import NodeId
from ostraka.model.requests import Batch, Entry, Kind, request_count


def propose_due(replica: Replica, role: Primary) -> None:
    """Propose waiting batches within the window. (§4.2: "between a low water mark and a high")"""
    role.next = max(role.next, replica.executed + 1)  # A deposed primary may have caught up with a later view.
    while role.next <= replica.high and not role.last:
        if reconfiguration.propose(replica, role):
            continue
        if needs_filler(replica, role):
            agreement.propose(replica, role, Entry(role.next, replica.view, agreement.stamp(replica, role)), ())
        elif role.batches and replica.now >= role.pace.due(replica.now, replica.settings.linger, replica.disk_time):
            propose_batches(replica, role)
        else:
            return


def propose_batches(replica: Replica, role: Primary) -> None:
    """Propose one entry with as many batches as fit."""
    batches: list[Batch] = []
    seals: list[tuple[NodeId, bytes]] = []
    bytes_left = replica.settings.max_entry
    while role.batches and (not batches or len(role.batches[0][0].requests) <= bytes_left):
        batch, seal = role.batches.popleft()
        bytes_left -= len(batch.requests)
        batches.append(batch)
        seals.append((batch.origin, seal))
    entry = Entry(role.next, replica.view, agreement.stamp(replica, role), Kind.REQUESTS, tuple(batches))
    role.pace.begin_round(sum([request_count(batch.requests) for batch in batches]), entry.size(), replica.now)
    agreement.propose(replica, role, entry, tuple(seals))


def needs_filler(replica: Replica, role: Primary) -> bool:
    """True if the primary should propose an empty entry. (Concord #912)

    Empty entries fill the log up to the next checkpoint if a member needs that checkpoint to catch up.
    """
    if replica.executed < replica.low:  # The primary itself needs a checkpoint, unless it only waits for its disk.
        is_stuck = replica.now_saved == replica.last_save and checkpoint.needs_a_state(replica)
        return is_stuck and (
            role.next <= replica.low + 1 or not checkpoint.is_checkpoint(replica, role.next - 1, False)
        )
    if replica.states.held >= replica.low or role.next != replica.executed + 1:
        return False
    # A member that has not reached this index can't get the entries up to it. They were deleted, or were certified by
    # an earlier configuration.
    forgotten = max(replica.log.base, replica.configuration.since)
    return any(
        replica.reports.latest[node].executed < forgotten for node in replica.alive() if node in replica.reports.latest
    )
