"""PBFT: consensus that stays correct if up to f of 3f + 1 members send wrong or contradictory messages.

The code is written to be read beside its papers.

Follows:  Castro and Liskov, "Practical Byzantine Fault Tolerance" (OSDI '99), and "Practical Byzantine Fault Tolerance
          and Proactive Recovery" (TOCS '02).

Read in this order: messages, membership, certificates, log, roles, state, replica, requests, agreement (the three
phases), execution, proposals, view_change, checkpoint, retransmission, reconfiguration, restore, and engine, which
handles events in `step`. The safety properties are in invariants.
"""

from __future__ import annotations

from ostraka.consensus.pbft.engine import can_wait
from ostraka.consensus.pbft.messages import PbftMessage, PbftRecord
from ostraka.consensus.pbft.restore import restore
from ostraka.model.engine import Consensus

PBFT = Consensus(
    name="pbft",
    message=PbftMessage,
    record=PbftRecord,
    restore=restore,
    signs=True,
    can_wait=can_wait,
    can_recover_log=True,
)
"""The entry points that a node uses to run PBFT."""
