"""Rebuilding a replica at a restart, from its saved records and the state machine's durable state.

Follows:  Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", Figure 2 (persistent state), §7.
Departs:  the paper restores a snapshot and a log; here the state machine's own durable state is the snapshot.
Evidence: tests/consensus/raft/test_restore.py, tests/consensus/test_engine_contract.py.

The same code runs at the first start and after a crash at any instruction. `applied` describes the state machine's
durable state. Old records are deleted together with their segment of the write-ahead log.

The following proves that the result of `recover` is correct. Let A be `applied.position`, and let the records be a part
of all saved records, without gaps.

1. *No needed entry is missing.* Records are deleted only below an index that the state machine had made durable
   (`Compact` follows `flushed`), so every durable entry after A is among the records.
2. *The state is never ahead of the log.* An entry is applied only once it is saved here, so A was in the log before it
   was in the state, unless the state came from a snapshot.
3. *Segments were deleted.* Then the predecessor of the first entry has an unknown epoch. By 1 this predecessor isn't
   after A. If it is at A, its epoch is known. If it is before A, the first entry is dropped, and serves as the base.
   A `Logged` record whose index doesn't continue the entries read so far also shows that segments were deleted. The
   entries read so far are then older, and are dropped.
4. *A snapshot was installed.* The state durably becomes A before the record `Installed` is saved. After a crash in
   between, the old log is read. If it holds A (index and epoch), it agrees with the state up to A, and the entries
   after A continue it (Log Matching). If it ends before A, or has another epoch there, none of its entries is known to
   continue A, and all are dropped. That breaks no promise: entries that this replica acknowledged up to A are in the
   state; entries after A came from leaders with another entry at A, so they can't have been committed.
5. *The drop of 4 must survive* when entries after A follow in the same stream. So the first save after the restart
   begins with `Installed(A)`: a later replay then doesn't treat the old entries up to A as predecessors of the new.
6. *The log was damaged.* If `recovering_log` is set, the records may be any part of the saved ones without gaps, or
   none.
   After them comes the second copy of the hard state, which is as new as any promise. Entries that can't be joined to A
   are dropped, and the replica recovers its log (see `log_recovery`).
7. *Term.* The term of an entry is saved with the entry or before it; the term of a snapshot's state may not be. A
   replica never voted in a term that it hadn't saved, so it is free to vote in the highest epoch that it finds.
8. *The state was lost.* Before `Installed` is durable, the old log looks whole, and the replica goes back to it. That
   breaks no promise: all messages wait for this record, and the snapshot's entries were committed without it.
"""

from __future__ import annotations

from collections.abc import Sequence

from ostraka.consensus.raft.engine import RaftEngine
from ostraka.consensus.raft.log import Log
from ostraka.consensus.raft.messages import HardState, Installed, Logged, Term
from ostraka.consensus.shared import log_recovery
from ostraka.errors import Corruption, MissingEntries
from ostraka.model.effects import Record
from ostraka.model.engine import Settings, Sign
from ostraka.model.ids import ORIGIN, Instant, NodeId, Position, Rng
from ostraka.model.requests import Entry, SnapshotMeta


def restore(
    own_id: NodeId,
    settings: Settings,
    dice: Rng,
    sign: Sign,
    records: Sequence[Record],
    applied: SnapshotMeta,
    now: Instant,
    recovering_log: bool = False,
) -> RaftEngine:
    """Rebuild a replica from its saved records. Raises `Corruption` if records and state can't belong together."""
    term, voted_for, base, entries = replay(records)
    try:
        log, dropped = recover(base, entries, applied)
    except MissingEntries:
        if not (recovering_log or was_recovering_log(records)):
            raise
        log, dropped = Log(applied.position, applied.stamp), True
    replica = RaftEngine(own_id, settings, dice, applied, log, now)
    replica.term = max(term, log.last.epoch)
    replica.voted_for = voted_for if replica.term == term else None
    replica.leases.longest = next((record.lease for record in reversed(records) if isinstance(record, HardState)), 0)
    if dropped:
        replica.save(Installed(applied.position))
        replica.hold_messages()
    for entry in log.entries(applied.index + 1, log.last.index):
        if entry.members is not None:
            replica.configurations.append((entry.index, entry.members))
    log.evict(log.last.index, settings.max_held)  # The whole log is durable, so every entry may be evicted.
    if recovering_log or was_recovering_log(records):
        log_recovery.begin(replica)
    replica.use_latest_configuration()
    replica.reset_election_timer()
    replica.connected = {own_id}
    if replica.campaign_at is not None and replica.quorum({own_id}):
        replica.campaign_at = now  # This replica alone is a quorum, so it need not wait for another leader.
    return replica


def was_recovering_log(records: Sequence[Record]) -> bool:
    """Return whether the process stopped before this replica had recovered its log."""
    states = [record for record in records if isinstance(record, HardState)]
    return bool(states) and states[-1].recovering_log


def replay(records: Sequence[Record]) -> tuple[Term, NodeId | None, Position | None, list[Entry]]:
    """Return term, vote, the position before the first entry (None: unknown), and the entries."""
    term: Term = 0
    voted_for: NodeId | None = None
    base: Position | None = None if records else ORIGIN
    entries: list[Entry] = []
    for record in records:
        match record:
            case HardState():
                term, voted_for = record.term, record.voted_for
            case Logged(entry=entry):
                offset = entry.index - entries[0].index if entries else 0
                if entries and 0 <= offset <= len(entries):
                    del entries[offset:]
                elif entries or base is None or entry.index != base.index + 1:
                    base, entries = None, []
                    if entry.index == 1:
                        base = ORIGIN
                entries.append(entry)
            case Installed(position=position):
                offset = position.index - entries[0].index if entries else -1
                if not (0 <= offset < len(entries) and entries[offset].epoch == position.epoch):
                    base, entries = position, []
            case _:
                raise Corruption(f"a record that is not Raft's: {type(record).__name__}; was another engine used here?")
    return term, voted_for, base, entries


def recover(base: Position | None, entries: list[Entry], applied: SnapshotMeta) -> tuple[Log, bool]:
    """Return the log that continues the applied state, and whether it replaces the saved one."""
    before = entries[0].index - 1 if entries else base.index if base is not None else 0
    if applied.index < before:
        raise MissingEntries(
            f"the log begins at index {before + 1}, but the state ends at {applied.index}: "
            "the entries between are missing"
        )
    if not entries:
        return Log(applied.position, applied.stamp), applied.index > before
    at = applied.index - before  # The number of entries up to the applied one.
    if at == 0:
        return Log(applied.position, applied.stamp, entries), False
    if at > len(entries) or entries[at - 1].epoch != applied.epoch:
        return Log(applied.position, applied.stamp), True
    if base is None:
        return Log(entries[0].position, entries[0].stamp, entries[1:]), False
    return Log(base, 0, entries), False
