"""Raft, readable beside its paper.

Follows:  Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (extended version, 2014), and
          Ongaro's thesis, "Consensus: Bridging Theory and Practice" (2014).

Read in this order: messages, roles, log, replica (the state), new_entries, election (§5.2), replication (§5.3, §5.4),
reads (thesis §6.4), leader_lease, log_compaction (§7), log_cache, membership (§6), leadership_transfer, restore,
log_recovery, deferral, delayed_followers, and engine, which handles events in `step`. The invariants of Figure 3 are in
invariants. Clients' requests (§8) are in `consensus.pending_requests` and `consensus.shared.forwarding`.
"""

from __future__ import annotations

from ostraka.consensus.raft.deferral import can_wait
from ostraka.consensus.raft.messages import RaftMessage, RaftRecord
from ostraka.consensus.raft.restore import restore
from ostraka.model.engine import Consensus

RAFT = Consensus(
    name="raft", message=RaftMessage, record=RaftRecord, restore=restore, can_recover_log=True, can_wait=can_wait
)
"""The entry points that a node uses to run Raft."""
