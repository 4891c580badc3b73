"""Multi-Paxos, readable beside its papers. Slots are chosen in any order, and one promise covers the whole log.

Follows:  Lamport, "Paxos Made Simple" (2001); van Renesse and Altinbuken, "Paxos Made Moderately Complex" (2015, PMMC);
          Chandra, Griesemer and Redstone, "Paxos Made Live" (2007).

Read in this order: messages, log, roles, replica (the state), membership (α), proposals, election (phase 1),
replication (phase 2), reads, leader_lease, log_compaction, reconfiguration, leadership_transfer, restore, log_recovery,
deferral, and engine, which handles events in `step`. The invariants are in invariants.
"""

from __future__ import annotations

from ostraka.consensus.multipaxos.deferral import can_wait
from ostraka.consensus.multipaxos.messages import MultiPaxosMessage, MultiPaxosRecord
from ostraka.consensus.multipaxos.restore import restore
from ostraka.model.engine import Consensus

MULTIPAXOS = Consensus(
    name="multipaxos",
    message=MultiPaxosMessage,
    record=MultiPaxosRecord,
    restore=restore,
    can_recover_log=True,
    can_wait=can_wait,
)
"""The entry points that a node uses to run Multi-Paxos."""
