"""Restoring a replica from its durable records, at the first start and after any crash.

Follows:  Castro and Liskov, TOCS '02, §4.1 (what a replica keeps across a restart).
Words:    `applied` describes the state machine's durable state.
Departs:  the papers have a recovery protocol. Here a replica's votes are durable before they are sent, so a restarted
          replica is like a slow one.
Evidence: tests/consensus/pbft/test_restore.py, tests/consensus/test_engine_contract.py.

A restored replica never contradicts its earlier votes, because each vote was sent after its records were durable.
Records are deleted only below a stable checkpoint that is also in the durable state. So the records still contain all
prepared entries with their certificates, and the replica accepts no second proposal for an index in the same view.

Only proposals may have been sent before they were durable. So after a restart, a replica is never the primary of a view
that it knew before. It requests the next view instead.
"""

from __future__ import annotations

from collections.abc import Sequence

from ostraka.consensus.pbft import checkpoint, log_recovery, view_change
from ostraka.consensus.pbft.certificates import Kind, digest_of, statement
from ostraka.consensus.pbft.engine import PbftEngine
from ostraka.consensus.pbft.log import Log, Slot
from ostraka.consensus.pbft.messages import (
    Accepted,
    Certified,
    Checkpoint,
    Checkpointed,
    Commit,
    Committed,
    HardState,
    Kept,
    Prepare,
    Prepared,
    Stable,
)
from ostraka.consensus.pbft.replica import Replica
from ostraka.consensus.pbft.requests import INCARNATION_STEP_BITS
from ostraka.consensus.pbft.roles import Primary
from ostraka.errors import Corruption
from ostraka.model.effects import Record, TakeSnapshot
from ostraka.model.engine import Settings, Sign
from ostraka.model.ids import Index, Instant, NodeId, Rng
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
) -> PbftEngine:
    """Restore a replica. Raises `Corruption` if the records don't fit the state."""
    state = next((record for record in reversed(records) if isinstance(record, HardState)), None)
    is_first_start = state is None
    if state is None:
        stable = Stable(applied.index, digest_of(applied), ())
        state = HardState(0, True, None, 0, (Certified(applied, stable),), stable)
    # Two starts from the same copy of a disk must not share an incarnation: their batches would have the same numbers.
    incarnation = state.life + 1 + (0 if is_first_start else dice.getrandbits(INCARNATION_STEP_BITS))
    state = HardState(state.view, state.active, state.change, incarnation, state.states, state.stable)
    log, own = replay(records, min(applied.index, state.stable.index))
    replica = PbftEngine(own_id, settings, sign, applied, state, log, now)
    replica.states.own = own
    if recovering_log:
        log_recovery.begin(replica)
    replica.save_state()
    if is_first_start and replica.leader == own_id:
        replica.role = Primary(replica.executed + 1, now, replica.last_stamp)
    resume(replica, applied)
    return replica


def replay(records: Sequence[Record], since: Index) -> tuple[Log, dict[Index, SnapshotMeta]]:
    """Rebuild the log and this replica's checkpoints from its records. The log begins at `since` or earlier."""
    marks = [record.mark() for record in records if record.mark()]
    log = Log(min([since, *[mark - 1 for mark in marks]]))
    own: dict[Index, SnapshotMeta] = {}
    for record in records:
        match record:
            case HardState():
                pass
            case Kept(entry=entry):
                log.put(log.slot(entry.index), digest_of(entry), entry)
            case Accepted():
                log.slot(record.index).accepted = record
            case Prepared():
                log.slot(record.index).prepared = record
            case Committed():
                log.slot(record.index).committed = record
            case Checkpointed(meta=meta):
                own[meta.index] = meta
            case _:
                raise Corruption(f"a record that is not PBFT's: {type(record).__name__}; was another engine used here?")
    return log, own


def resume(replica: Replica, applied: SnapshotMeta) -> None:
    """Continue after a restart, with the same votes as before. A former primary requests the next view."""
    configuration = replica.configuration
    for index, slot in list(replica.log.after(configuration.since)):
        if slot.accepted is not None and not configuration.has(slot.accepted.view):
            slot.accepted = None
        if slot.prepared is not None and not configuration.has(slot.prepared.view):
            slot.prepared = None
        if slot.committed is not None and not configuration.has(slot.committed.view):
            slot.committed = None
        if replica.votes and index > replica.low:
            remember_votes(replica, slot)
    for index, meta in replica.states.own.items():
        if replica.votes and index > replica.low:
            digest = digest_of(meta)
            signed = statement(Kind.CHECKPOINT, configuration.first_view, index, digest)
            vote = Checkpoint(index, digest, replica.sign(signed))
            replica.states.votes[index] = {replica.id: vote}
    others = applied.index == configuration.since or applied.members != configuration.members
    if checkpoint.is_checkpoint(replica, applied.index, others):
        replica.awaited_checkpoint = applied.index
        replica.effects.append(TakeSnapshot(applied.index, exactly=True))
    replica.become(replica.role)
    if replica.change is not None:
        replica.changes[replica.id] = replica.change
        view_change.open_view_if_ready(replica)
    elif replica.leader == replica.id and not isinstance(replica.role, Primary):
        view_change.request_view(replica, replica.view + 1)


def remember_votes(replica: Replica, slot: Slot) -> None:
    """Recreate this replica's votes on this index. Their signatures are the same as before the crash."""
    accepted, prepared = slot.accepted, slot.prepared
    if (
        accepted is not None
        and accepted.view == replica.view
        and accepted.digest in slot.entries
        and replica.leader != replica.id
    ):
        vote = accepted.view, accepted.index, accepted.digest
        slot.prepares[replica.id] = Prepare(*vote, replica.sign(statement(Kind.PREPARE, *vote)))
    if prepared is not None:
        vote = prepared.view, prepared.index, prepared.digest
        slot.commits[replica.id] = Commit(*vote, replica.sign(statement(Kind.COMMIT, *vote)))
