"""New entries of a leader's log: no-ops and batches of requests, stamped with cluster time.

Follows:  Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", §5.3, §8 (the no-op of a new
          leader); Ongaro's thesis §10.2.2 (batching).
Departs:  each entry carries cluster time, which advances with the leader's clock.
Evidence: tests/consensus/raft/test_replication.py, tests/consensus/test_batching.py.
"""

from __future__ import annotations

from ostraka.consensus.raft import delayed_followers
from ostraka.consensus.raft.replica import Replica
from ostraka.consensus.raft.roles import Leader
from ostraka.model.ids import Instant
from ostraka.model.requests import Entry, Kind


def append_noop(replica: Replica, role: Leader) -> None:
    """Append an entry without requests."""
    replica.append((Entry(replica.log.last.index + 1, replica.term, stamp(replica, role)),))


def stamp(replica: Replica, role: Leader) -> int:
    """Return cluster time: it continues from the last entry's stamp, and advances with the leader's clock."""
    return role.clock + replica.now - role.since


def next_entry_due(replica: Replica, role: Leader) -> Instant:
    """Return the time to append the waiting batches to the log: now, if leadership is being transferred."""
    if replica.transfer is not None:
        return replica.now
    last = replica.log.last.index
    return role.batches.due(
        replica.now, writing=last > max(replica.saved, replica.commit), under_way=last > replica.commit
    )


def append_batches(replica: Replica, role: Leader) -> None:
    """Append all waiting batches, in as few entries as their size allows. (Thesis §10.2.2)"""
    time = stamp(replica, role)
    entries: list[Entry] = []
    while role.batches.batches:
        index = replica.log.last.index + len(entries) + 1
        entry = Entry(index, replica.term, time, Kind.REQUESTS, role.batches.take(replica.now))
        entries.append(entry)
        role.entry_sizes.append((index, entry.size()))
        for batch in entry.batches:
            role.last_index_of[batch.origin] = index
            delayed_followers.on_client_of(replica, role, batch.origin)
    replica.append(entries)
    delayed_followers.on_new_entries(replica, role)
