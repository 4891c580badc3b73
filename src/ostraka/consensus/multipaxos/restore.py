"""Rebuilding a replica at a restart, from its saved records and the state machine's durable state.

Follows:  Lamport, "Paxos Made Simple" (2001), §2.5; Chandra et al., "Paxos Made Live" (2007), §5.1, §5.5.
Departs:  the end of the chosen prefix is recorded with the promise, and whenever a configuration comes into force.
          Slots that were chosen after that are learnt again.
Evidence: tests/consensus/multipaxos/test_restore.py,
          tests/consensus/test_engine_contract.py.

The same code runs at the first start and after a crash at any instruction. `applied` describes the state machine's
durable state. If accepted values or the state machine's table were lost, `recovering_log` is set, and the replica
recovers its log (see `log_recovery`).

The result is correct for these reasons:

1. *No needed value is missing.* Records are deleted only below a slot that the state machine had made durable, so all
   values accepted after the applied slot are among the records.
2. *The last record of a slot counts.* It was saved later than the others, and its ballot is not lower.
3. *Chosen values stay chosen.* A value that was learnt as chosen is recorded as accepted, so a new leader finds it, and
   can propose no other one.
4. *The promise is high enough.* It is at least the highest ballot under which a leader's value was accepted, since both
   are saved together.
5. *The configurations are recent enough.* They are recorded before a new configuration is delivered, and before a
   snapshot is installed, so they are never older than the applied state.
6. *The chosen prefix is complete.* The values in it were saved before its end was recorded, or together with that
   record. Removed slots are in the applied state.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from ostraka.consensus.multipaxos import membership
from ostraka.consensus.multipaxos.engine import MultiPaxosEngine
from ostraka.consensus.multipaxos.log import Log
from ostraka.consensus.multipaxos.messages import NONE, HardState, Installed, PValue, Slot, Voted
from ostraka.consensus.shared import log_recovery
from ostraka.errors import Corruption, MissingEntries
from ostraka.model.effects import Record
from ostraka.model.engine import Settings, Sign
from ostraka.model.ids import Instant, NodeId, Rng
from ostraka.model.requests import SnapshotMeta


def restore(
    own_id: NodeId,
    settings: Settings,
    dice: Rng,
    sign: Sign,
    records: Sequence[Record],
    applied: SnapshotMeta,
    now: Instant,
    recovering_log: bool = False,
) -> MultiPaxosEngine:
    """Rebuild a replica from its saved records. Raises `MissingEntries` if the log lacks needed slots."""
    hard, pvalues = replay(records)
    recovering_log = recovering_log or hard.recovering_log
    base = applied.index
    while base in pvalues:
        base -= 1
    log = Log(base)
    for slot in sorted(pvalues):
        if slot > base:
            log.put(pvalues[slot])
    chosen = 0 if recovering_log else hard.chosen
    for slot in range(applied.index + 1, chosen + 1):
        if slot not in pvalues:
            raise MissingEntries(
                f"the state ends at {applied.index}, and the log lacks slot {slot}, though all up to {chosen} "
                "was chosen: the entries between are missing"
            )
    hard = HardState(hard.promised, hard.schedule or ((0, applied.members),), chosen, hard.lease)
    replica = MultiPaxosEngine(own_id, settings, dice, applied, hard, log, now)
    membership.take_effect(replica)
    if recovering_log:
        log_recovery.begin(replica)
    replica.reset_election_timer()
    replica.connected = {own_id} if replica.decides else None
    if replica.campaign_at is not None and membership.promised_by_enough(replica, {own_id}):
        replica.campaign_at = now  # This replica alone is a quorum, so it need not wait for another leader.
    return replica


def replay(records: Sequence[Record]) -> tuple[HardState, dict[Slot, PValue]]:
    """Return the hard state (without a schedule if none was ever recorded), and the accepted value of each slot."""
    hard = HardState(NONE, (), 0)
    pvalues: dict[Slot, PValue] = {}
    for record in records:
        match record:
            case HardState():
                chosen = max(hard.chosen, record.chosen)
                hard = msgspec.structs.replace(record, chosen=chosen)
            case Voted(pvalue=pvalue):
                pvalues[pvalue.value.index] = pvalue
            case Installed(slot=slot):
                pvalues = {later: pvalue for later, pvalue in pvalues.items() if later > slot}
                hard = msgspec.structs.replace(hard, chosen=max(hard.chosen, slot))
            case _:
                raise Corruption(
                    f"a record that is not Multi-Paxos': {type(record).__name__}; was another engine used here?"
                )
    return hard, pvalues
