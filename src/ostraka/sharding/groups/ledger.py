"""The ledger of a sharded keyspace: a state machine that holds the clock, transactions' outcomes, and the range map.

The ledger's group runs a `LedgerShard`: a `Ledger` beside the `Shard` of the first data group.
`group_layout` declares their rows.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ostraka.database import layout, time_map
from ostraka.database.commands import (
    Code,
    DropReplies,
    Failure,
    LeaseRenewed,
    MarkBootClock,
    MarkClock,
    MarkTime,
    MirrorStep,
    Reply,
    ReserveKeys,
)
from ostraka.database.digest import TrackedTable
from ostraka.database.error_messages import AUTH_OLD_REVISION
from ostraka.database.lease import Leases
from ostraka.database.mirror.actions import FINISHED_FENCE
from ostraka.database.mirror.steps import SUPERSEDED
from ostraka.database.sessions import ReadSessions
from ostraka.model.ids import SECOND, ClusterTime, Duration, GroupId, Index
from ostraka.model.machine import Table
from ostraka.model.requests import Entry
from ostraka.sharding.commands import (
    ABORTED,
    CLOSED,
    Abort,
    AbortRequest,
    AddGroup,
    BatchCommitted,
    BatchExplained,
    BatchOutcome,
    BeginMove,
    BeginSession,
    BeginTimedSession,
    CommitBatch,
    CommitBatchWithReasons,
    CorrectLeaseSize,
    Decide,
    DecideBatch,
    DecideBatchWithSpans,
    DecideIfPermitted,
    DecideOnTerms,
    Done,
    DueLeases,
    EndMove,
    EntryTime,
    ExecutedBefore,
    ExpireLeases,
    FindTime,
    Floored,
    Forgotten,
    HoldHistory,
    IsCrowded,
    IsNewest,
    KeyRange,
    MarkTtlLease,
    Merge,
    MirrorCompacted,
    Outcome,
    OwnedRange,
    PauseCommits,
    PrepareAndDecide,
    RaiseClock,
    RangeChanged,
    ReadActionPart,
    ReadClock,
    ReadDueLeases,
    ReadLastCommit,
    ReadLeases,
    ReadMirrorProgress,
    ReadOutcomes,
    ReadRequest,
    ReadTtlLeases,
    RenewLeases,
    RequirePermissions,
    RetireGroup,
    Skip,
    SkipReason,
    Snapshot,
    Split,
    Sweep,
    Swept,
    Timestamp,
    TxnId,
    WithoutRevision,
    encode,
)
from ostraka.sharding.groups import group_layout
from ostraka.sharding.groups.earlier_commands import EarlierBatches
from ostraka.sharding.groups.execution import moved_to
from ostraka.sharding.groups.machine import AgingRows, GroupMachine, TableSection, encode_timestamp, encode_txn
from ostraka.sharding.groups.mirror import LedgerMirror
from ostraka.sharding.groups.range_map import RangeMap
from ostraka.sharding.groups.registry import Registry
from ostraka.sharding.groups.rows import DataGroup, LedgerState
from ostraka.sharding.groups.shard import Shard

TRANSACTION_TIME: Final[Duration] = 60 * SECOND
"""The time that each transaction may take. Some time after it, data groups refuse to prepare the transaction."""
REQUEST_TIME: Final[Duration] = 3600 * SECOND
"""The time after the start of its first attempt in which a client may repeat a request."""

GROUP_RETIRED: Final = Failure(Code.FAILED_PRECONDITION, "ostraka: the keyspace has given this group up")
UNKNOWN_GROUP: Final = Failure(
    Code.INVALID_ARGUMENT, "ostraka: this group is no data group of the keyspace; nothing was done"
)
RANGE_CHANGED: Final = Failure(
    Code.FAILED_PRECONDITION,
    "ostraka: the range has another epoch or is moving; read the range map and decide again; nothing was done",
)
DIFFERENT_OWNERS: Final = Failure(
    Code.FAILED_PRECONDITION,
    "ostraka: the ranges have different owners, or had until recently; move one of them, or try again in some minutes; "
    "nothing was done",
)
RECENT_OWNER: Final = Failure(
    Code.FAILED_PRECONDITION,
    "ostraka: the target owns the range, or has owned it until recently, and old snapshots still read it there; try "
    "again in some minutes; nothing was done",
)


_LEDGER_QUERIES: Final = (
    time_map.ReadTimeMarks,
    ReadClock,
    ReadLeases,
    ReadDueLeases,
    ReadTtlLeases,
    ReadSessions,
    IsNewest,
    ReadOutcomes,
    ReadRequest,
    ReadLastCommit,
    ReadMirrorProgress,
    ReadActionPart,
)

_decode_state: Final[Callable[[bytes], LedgerState]] = msgspec.msgpack.Decoder(LedgerState).decode
_decode_group: Final[Callable[[bytes], DataGroup]] = msgspec.msgpack.Decoder(DataGroup).decode
_decode_minutes: Final = msgspec.msgpack.Decoder(list[tuple[ClusterTime, Timestamp]]).decode
_decode_number: Final = msgspec.msgpack.Decoder(int).decode
_decode_outcome: Final = msgspec.msgpack.Decoder(int | BatchOutcome | BatchCommitted).decode
_decode_request: Final = msgspec.msgpack.Decoder(tuple[Timestamp, Timestamp]).decode


class Ledger(GroupMachine):
    """The state machine of a ledger."""

    def __init__(
        self,
        table: Table,
        groups: Sequence[GroupId],
        ranges: Sequence[OwnedRange],
        clock: Timestamp = 1,
        is_mirror: bool = False,
    ) -> None:
        """Load the state from this table. The other arguments are the state of an empty table."""
        self._is_mirror: Final = is_mirror
        self._first_clock: Final = clock
        self._first_groups: Final = groups
        self._first_ranges: Final = ranges
        self.commands = {
            Decide: self._decide,
            DecideOnTerms: self._decide,
            RenewLeases: self._renew_leases,
            ExpireLeases: self._expire_leases,
            MarkClock: self._mark_clock,
            MarkBootClock: self._mark_clock,
            CorrectLeaseSize: self._correct_lease_size,
            MarkTtlLease: self._mark_ttl_lease,
            BeginSession: self._begin_session,
            BeginTimedSession: self._begin_session,
            DropReplies: self._drop_replies,
            Abort: self._abort,
            AbortRequest: self._abort_request,
            WithoutRevision: self._without_revision,
            Sweep: self._sweep,
            Floored: self._floored,
            RaiseClock: self._raise_clock,
            MirrorStep: self._mirror_step,
            MirrorCompacted: self._mirror_compacted,
            MarkTime: self._mark_time,
            FindTime: self._find_time,
            RetireGroup: self._retire_group,
            AddGroup: self._add_group,
            Split: self._split,
            Merge: self._merge,
            BeginMove: self._begin_move,
            EndMove: self._end_move,
            RequirePermissions: self._require_permissions,
            DecideIfPermitted: self._decide_if_permitted,
        }
        super().__init__(table)

    def _load(self) -> None:
        table = self._table
        row = table.get(group_layout.LEDGER_STATE)
        minutes = table.get(group_layout.MINUTES)
        permissions = table.get(group_layout.PERMISSIONS)
        self._state = LedgerState(self._first_clock) if row is None else _decode_state(row)
        self._saved_state = row
        self._permissions = 0 if permissions is None else _decode_number(permissions)
        self._minutes = [] if minutes is None else _decode_minutes(minutes)
        group_rows = table.scan(*layout.span(group_layout.DATA_GROUPS))
        self._groups = {int.from_bytes(key[1:], "big"): _decode_group(row) for key, row in group_rows}
        self._changed_groups: set[GroupId] = set()
        if row is None:
            self._groups = {group: DataGroup(changed=0) for group in self._first_groups}
            self._changed_groups = set(self._groups)
        self._ranges = RangeMap(table, OwnedRange, self._first_ranges)
        self._snapshot: Snapshot | None = None  # The result of `ReadClock`, once it was asked after an entry.
        self._outcomes = AgingRows(table, group_layout.OUTCOMES)
        self._requests = AgingRows(table, group_layout.REQUESTS_BY_START)
        self._aborted_requests = AgingRows(table, group_layout.ABORTED_REQUESTS)
        leases = Leases(TrackedTable(table))
        self._registry = Registry(table, leases)
        self.earlier = EarlierBatches(self, self._state, self._registry)
        self._mirror = LedgerMirror(table, self._state, leases, self._registry, self._is_mirror)
        self._stop: Failure | None = self._mirror.stop()  # While it is set, only a copier advances the clock.

    def begin(self, entry: Entry) -> None:
        super().begin(entry)
        self._registry.begin(entry)

    def _save(self) -> None:
        self._registry.save()
        self._snapshot = None
        self._outcomes.delete_before(self._state.forgotten)
        self._aborted_requests.delete_before(self._state.forgotten)
        for key in self._requests.delete_before(self._state.expired):
            self._table.delete(group_layout.REQUESTS + key[8:])
        for group in sorted(self._changed_groups):
            self._table.put(group_layout.DATA_GROUPS + group.to_bytes(8, "big"), encode(self._groups[group]))
        self._changed_groups.clear()
        self._ranges.save()
        if (row := encode(self._state)) != self._saved_state:
            self._table.put(group_layout.LEDGER_STATE, row)
            self._saved_state = row

    def answer(self, query: Any) -> Any:
        match query:
            case ReadClock():
                if self._snapshot is None:
                    needed = {group: group_state.needed for group, group_state in self._groups.items()}
                    state, fences = self._state, self._mirror.fences
                    self._snapshot = Snapshot(
                        state.clock,
                        needed,
                        self._ranges.all(),
                        state.forgotten,
                        self._permissions,
                        is_finished=FINISHED_FENCE in fences,
                        is_fenced=bool(fences),
                    )
                return self._snapshot
            case IsNewest():
                return self._state.clock <= query.timestamp
            case IsCrowded():
                return self._outcomes.has_at_least(query.limit, query.start)
            case ReadOutcomes():
                return tuple([self._outcome(txn) for txn in query.txns])
            case ReadRequest():
                return self.executed(query.request) or (
                    Forgotten() if query.first_start < self._state.expired else None
                )
            case ReadLastCommit():
                group = self._groups.get(query.group) or DataGroup()
                return group.last_commit, group.changed
            case time_map.ReadTimeMarks():
                return time_map.marks(self._table, group_layout.TIME_MARKS)
            case ReadLeases():
                return self._registry.states(query.ids)
            case ReadDueLeases():
                return self._registry.due(query) if self._stop is None else DueLeases((), False, (), 0)
            case ReadTtlLeases():
                return self._registry.ttl_leases(query)
            case ReadSessions():
                return self._registry.sessions
            case ReadMirrorProgress():
                return self._mirror.progress()
            case ReadActionPart():
                return self._mirror.part(query.number)
            case _:
                raise TypeError(f"not a query of a ledger: {query!r}")

    def _mark_time(self, command: MarkTime) -> Reply:
        mark = time_map.TimeMark(command.revision, self._now, command.time)
        time_map.add(self._table.put, group_layout.TIME_MARKS, mark)
        return Done()

    def _find_time(self, command: FindTime) -> Reply:
        return time_map.find(time_map.marks(self._table, group_layout.TIME_MARKS), command.time)

    def _mirror_step(self, command: MirrorStep) -> Reply:
        reply = self._mirror.step(command, self._now)
        self._stop = self._mirror.stop()
        return reply

    def _mirror_compacted(self, command: MirrorCompacted) -> Reply:
        self._mirror.note_compacted(command.revision)
        return Done()

    # ---- Transactions ------------------------------------------------------------------------------------------------

    def _require_permissions(self, command: RequirePermissions) -> Reply:
        if command.version > self._permissions:
            self._permissions = command.version
            self._table.put(group_layout.PERMISSIONS, encode(command.version))
        return Done()

    def _decide_if_permitted(self, command: DecideIfPermitted) -> Reply:
        return self._decide(command.command, command.version)

    def _decide(self, command: Decide, permissions: int = 0) -> Reply:
        return self.earlier_reply_or_refusal(command, permissions) or self.commit(command)

    def earlier_reply_or_refusal(self, command: Decide, permissions: int) -> Reply | None:
        """The reply to a `Decide` that can't commit its transaction now; None if it can.

        `permissions`: the version of users and roles at which the transaction's permissions were checked.

        An executed request is recognised even if this attempt is too old. Otherwise its client would get the reply
        that nothing was done.
        """
        request = command.request
        outcome = self._outcome(command.txn)
        if isinstance(outcome, Outcome):
            return outcome
        if request and (executed := self.executed(request)):
            return executed
        if permissions < self._permissions:
            return AUTH_OLD_REVISION
        if outcome or (request and self.is_too_late(request, command.txn.start, command.first_start)):
            return Forgotten()
        if any(group not in self._groups for group, _ in command.prepared):
            return UNKNOWN_GROUP
        if refused := self._terms_refusal(command) if isinstance(command, DecideOnTerms) else self._stop:
            self._abort(Abort(command.txn))  # The terms may hold later, when the transaction has no locks any more.
            return refused
        return None

    def _terms_refusal(self, command: DecideOnTerms) -> Reply | None:
        copied = command.terms.copied
        if copied is not None:
            return None if self._mirror.state.is_next(copied.copier, copied.number) else SUPERSEDED
        return self._registry.refusal(command.terms, command.txn.start) or self._stop

    def is_too_late(self, request: bytes, start: Timestamp, first_start: Timestamp) -> bool:
        """True if a request's attempts with this start are too old, or were aborted."""
        if start < self._state.forgotten or first_start < self._state.expired:
            return True
        return self._aborted_requests.get(encode_timestamp(start) + request) is not None

    def commit(self, command: Decide, changes_own_keys: bool = False) -> Outcome:
        """Commit a transaction. The timestamp is assigned here, so it is later than all reads before this entry.

        A transaction that changes no key gets the current timestamp, as in etcd.
        """
        if isinstance(command, DecideOnTerms) and (copied := command.terms.copied) is not None:
            self._mirror.commit(copied, command.terms)
            self.record(command, Outcome(copied.first))
            return Outcome(copied.first)
        if changes_own_keys or not isinstance(command, DecideOnTerms) or command.terms.is_change:
            self._state.clock += 1
        outcome = Outcome(self._state.clock)
        self.record(command, outcome)
        if isinstance(command, DecideOnTerms):
            self._registry.commit(command.terms, outcome.timestamp)
        if command.request:
            self.remember(command.request, outcome.timestamp, command.first_start)
        return outcome

    def commit_batch(self, command: CommitBatch, shard: Shard) -> Reply:
        """Give the next timestamp to each transaction of a batch that changes a key. `shard` has the ledger's keys."""
        state, before = self._state, self._state.clock
        skipped, unchanged, dependent = set(command.skipped), set(command.unchanged), set(command.dependent)
        refused = _refusals_of_own_parts(command, shard)
        for lease, indexes, size in command.leases:
            if not self._registry.attach(lease, size, command.spans):
                refused.update(dict.fromkeys(indexes, Skip.LEASE))
        reasons: dict[int, SkipReason] = {}
        for index in range(command.count):
            if index in skipped:
                continue
            if index in refused:
                reasons[index] = refused[index]
            elif reasons and index in dependent:
                # The coordinator has executed each transaction on top of all earlier ones, also of those refused here.
                reasons[index] = Skip.OUTDATED
            elif not self._is_new(command, index):
                reasons[index] = Skip.REQUEST
            if index in reasons:
                skipped.add(index)
                continue
            if index not in unchanged:
                state.clock += 1
            if (terms := command.sessions.get(index)) is not None:
                if not (terms.result is None or isinstance(terms.result, Failure)):
                    terms = replace(terms, result=moved_to(terms.result, state.clock))
                self._registry.commit(terms, state.clock)
            if index in command.requests:
                request, _, first_start = command.requests[index]
                self.remember(request, state.clock, first_start)
        outcome = BatchCommitted(
            min(before + 1, state.clock),
            before,
            tuple(sorted(skipped)),
            tuple(sorted(unchanged - skipped)),
            command.unused,
        )
        shard.write_batch([write for part in command.own for write in part.writes], outcome)
        self.record(command.decide, outcome)
        return BatchExplained(outcome, reasons) if reasons and isinstance(command, CommitBatchWithReasons) else outcome

    def _is_new(self, command: CommitBatch, index: int) -> bool:
        """True unless the request of a transaction was executed before, or can't be executed any more."""
        if index in command.sessions:
            return self._registry.refusal(command.sessions[index], command.decide.txn.start) is None
        if index not in command.requests:
            return True
        request, start, first_start = command.requests[index]
        return self.executed(request) is None and not self.is_too_late(request, start, first_start)

    def record(self, command: Decide, outcome: Outcome) -> None:
        self._outcomes.add(encode_txn(command.txn), encode(outcome.for_groups))
        for group, index in command.prepared:
            self._need(group, index)
            self._groups[group].last_commit = command.txn

    def remember(self, request: bytes, timestamp: Timestamp, first_start: Timestamp) -> None:
        self._table.put(group_layout.REQUESTS + request, encode((timestamp, first_start)))
        self._requests.add(encode_timestamp(first_start) + request, b"")

    def _raise_clock(self, command: RaiseClock) -> Reply:
        if self._stop is not None:
            return self._stop
        self._state.clock = max(self._state.clock, command.timestamp)
        return Outcome(self._state.clock)

    def _need(self, group: GroupId, index: Index) -> None:
        """Replicas of this group must have applied the entry with this index before they answer later reads."""
        if index > self._groups[group].needed:
            self._groups[group].needed = index
        self._groups[group].changed = self._state.clock
        self._changed_groups.add(group)

    def _abort(self, command: Abort) -> Reply:
        outcome = self._outcome(command.txn)
        if outcome is None:
            outcome = Outcome(ABORTED)
            self._outcomes.add(encode_txn(command.txn), encode(ABORTED))
        return outcome

    def _abort_request(self, command: AbortRequest) -> Reply:
        if command.start >= self._state.forgotten:  # Older attempts are refused in any case.
            self._aborted_requests.add(encode_timestamp(command.start) + command.request, b"")
        return Done()

    def _outcome(self, txn: TxnId) -> Outcome | Forgotten | None:
        """The outcome of a transaction; None if it is undecided."""
        row = self._outcomes.get(encode_txn(txn))
        if row is not None:
            outcome = _decode_outcome(row)
            return outcome if isinstance(outcome, Outcome) else Outcome(outcome)
        return Forgotten() if txn.start < self._state.forgotten else None

    def executed(self, request: bytes) -> ExecutedBefore | None:
        row = self._table.peek(group_layout.REQUESTS + request)
        return None if row is None else ExecutedBefore(_decode_request(row)[0])

    # ---- Leases and sessions -----------------------------------------------------------------------------------------

    def _renew_leases(self, command: RenewLeases) -> Reply:
        if self._stop is not None and self._mirror.is_closed:
            return self._stop
        is_open = self._permissions != CLOSED and FINISHED_FENCE not in self._mirror.fences
        return LeaseRenewed(
            self._state.clock, tuple([self._registry.renew(lease) if is_open else 0 for lease in command.ids])
        )

    def _expire_leases(self, command: ExpireLeases, takes_revision: bool = True) -> Reply:
        if command.ids and self._stop is None:
            self._tick(takes_revision)
            self._registry.expire(command.ids, self._state.clock)
        return EntryTime(self._now)

    def _mark_clock(self, command: MarkClock) -> Reply:
        self._registry.mark_clock(command)
        return Done()

    def _correct_lease_size(self, command: CorrectLeaseSize) -> Reply:
        self._registry.correct_size(command)
        return Done()

    def _mark_ttl_lease(self, command: MarkTtlLease) -> Reply:
        self._registry.mark_ttl_lease(command)
        return Done()

    def _begin_session(self, command: BeginSession) -> Reply:
        return self._registry.begin_session(command.nonce, isinstance(command, BeginTimedSession))

    def _drop_replies(self, command: DropReplies) -> Reply:
        return self._registry.sessions.drop_replies(command)

    # ---- Clean-up ----------------------------------------------------------------------------------------------------

    def _without_revision(self, command: WithoutRevision) -> Reply:
        inner = command.command
        if isinstance(inner, ExpireLeases):
            return self._expire_leases(inner, False)
        if isinstance(inner, EndMove):
            self._table.put(group_layout.LAST_MOVE, encode(self._now))
            return self._end_move(inner, False)
        self._forget()  # No floor rises for a move in an idle keyspace.
        return self._sweep(inner, False)

    def _sweep(self, _: Sweep, takes_revision: bool = True) -> Reply:
        """Note the clock's value, and return that of a minute ago."""
        state, now, minutes = self._state, self._now, self._minutes
        self._tick(takes_revision)
        if not minutes or now - minutes[-1][0] >= 60 * SECOND:
            minutes.append((now, state.clock))
            while len(minutes) > 1 and now - minutes[1][0] >= REQUEST_TIME:
                del minutes[0]
            self._table.put(group_layout.MINUTES, encode(minutes))
        state.swept = max(state.swept, self._clock_before(TRANSACTION_TIME))
        state.expired = max(state.expired, self._clock_before(REQUEST_TIME))
        return Swept(state.swept)

    def _tick(self, takes_revision: bool) -> Timestamp:
        """The next timestamp, for a change without keys. If the clock stays, it reaches it with the next commit."""
        if self._stop is not None or not takes_revision:
            return self._state.clock + 1
        self._state.clock += 1
        return self._state.clock

    def _clock_before(self, duration: Duration) -> Timestamp:
        """The clock's value at the last recorded minute that is at least this long ago, or 0."""
        return max([clock for stamp, clock in self._minutes if self._now - stamp >= duration], default=0)

    def _floored(self, command: Floored) -> Reply:
        group = self._groups.get(command.group)
        if group is None:
            return UNKNOWN_GROUP
        if command.floor > group.floor:
            group.floor = command.floor
            self._changed_groups.add(command.group)
            self._forget()
        return Done()

    def _forget(self) -> None:
        """Forget the transactions below all floors, and the former owners that only they need."""
        self._state.forgotten = min(state.floor for state in self._groups.values())
        # A move without a revision holds from the next commit on. An idle keyspace must forget its source, too.
        moved = self._table.get(group_layout.LAST_MOVE)
        is_over = moved is not None and self._now - _decode_number(moved) >= TRANSACTION_TIME
        upto = self._state.forgotten + is_over
        for owned in self._ranges.all():
            if len(owned.owners) > 1 and owned.owners[1][0] <= upto:
                owners = [owner for owner in owned.owners if owner[0] > upto]
                before = owned.owners[-len(owners) - 1]
                self._ranges.replace(replace(owned, owners=((0, before[1]), *owners)))

    # ---- Range map ---------------------------------------------------------------------------------------------------

    def _retire_group(self, command: RetireGroup) -> Reply:
        if any(owned.names(command.group) for owned in self._ranges.all()):
            return RANGE_CHANGED
        self._groups.pop(command.group, None)
        self._changed_groups.discard(command.group)
        self._table.delete(group_layout.DATA_GROUPS + command.group.to_bytes(8, "big"))
        self._table.put(group_layout.RETIRED_GROUPS + command.group.to_bytes(8, "big"), b"")
        self._forget()
        return Done()

    def _add_group(self, command: AddGroup) -> Reply:
        if self._table.get(group_layout.RETIRED_GROUPS + command.group.to_bytes(8, "big")) is not None:
            return GROUP_RETIRED
        if command.group not in self._groups:
            if command.floor < self._state.forgotten:
                return Forgotten()
            self._groups[command.group] = DataGroup(0, command.floor, changed=0)
            self._changed_groups.add(command.group)
        return Done()

    def _split(self, command: Split) -> Reply:
        owned = self._ranges.at(command.key)
        if owned.start != command.key:
            if owned.moving_to:
                return RANGE_CHANGED
            self._ranges.replace(replace(owned, start=command.key))
        return RangeChanged(owned.epoch, self._state.clock)

    def _merge(self, command: Merge) -> Reply:
        owned = self._ranges.at(command.key)
        if owned.start == command.key != b"":
            before = self._ranges.overlapping(KeyRange(b"", command.key))[-1]
            if owned.moving_to or before.moving_to:
                return RANGE_CHANGED
            if owned.owners != before.owners:
                return DIFFERENT_OWNERS
            owned = replace(before, end=owned.end, epoch=max(before.epoch, owned.epoch))
            self._ranges.replace(owned)
        return RangeChanged(owned.epoch, self._state.clock)

    def _begin_move(self, command: BeginMove) -> Reply:
        """A move raises the epoch twice, or three times if it is cancelled. So old commands are always recognised."""
        owned = self._ranges.at(command.start)
        if command.to not in self._groups:
            return UNKNOWN_GROUP
        if (owned.start, owned.epoch, owned.moving_to) != (command.start, command.epoch + 1, command.to):
            if (owned.start, owned.epoch, owned.moving_to) != (command.start, command.epoch, 0):
                return RANGE_CHANGED
            if any(group == command.to for _, group in owned.owners):
                return RECENT_OWNER
            owned = replace(owned, epoch=owned.epoch + 1, moving_to=command.to)
            self._ranges.replace(owned)
        return RangeChanged(owned.epoch, self._state.clock)

    def _end_move(self, command: EndMove, takes_revision: bool = True) -> Reply:
        owned = self._ranges.at(command.start)
        epoch = command.epoch + (2 if command.cancel else 1)
        if (owned.start, owned.epoch, owned.moving_to) != (command.start, epoch, 0):
            if owned.start != command.start or owned.epoch != command.epoch or not owned.moving_to:
                return RANGE_CHANGED
            owners = owned.owners
            if not command.cancel:
                owners = (*owners, (self._tick(takes_revision), owned.moving_to))
                self._need(owned.moving_to, command.loaded)
            owned = replace(owned, epoch=epoch, owners=owners, moving_to=0)
            self._ranges.replace(owned)
        return RangeChanged(owned.epoch, owned.owners[-1][0])


def _refusals_of_own_parts(command: CommitBatch, shard: Shard) -> dict[int, SkipReason]:
    """Check the ledger's keys, which a batch has read without locks."""
    txn = command.decide.txn
    refused: dict[int, SkipReason] = {}
    for part in command.own:
        if not shard.may_lock(part, txn, is_instant=True):
            refused[part.place] = shard.blocker_of(part, txn, is_instant=True) or Skip.KEYS
        elif not shard.are_unchanged(part.wanted, txn.start):
            refused[part.place] = Skip.OUTDATED
    return refused


class LedgerShard(GroupMachine):
    """The state machine of a ledger that is also the first data group.

    So one command can commit a transaction and write its versions, and needs no locks. The rows of the ledger begin
    with `l`. The others are those of a `Shard`.
    """

    def __init__(self, table: Table, ledger: Callable[[Table], Ledger], shard: Callable[[Table], Shard]) -> None:
        """Load the state from this table. `ledger`, `shard`: functions that make the two state machines."""
        self._make_ledger: Final = ledger
        self._make_shard: Final = shard
        super().__init__(table)

    def _load(self) -> None:
        self._ledger = self._make_ledger(TableSection(self._table, group_layout.LEDGER))
        self._shard = self._make_shard(self._table)
        self.commands = {
            **self._ledger.commands,
            **self._shard.commands,
            PrepareAndDecide: self._prepare_and_decide,
            CommitBatch: self._commit_batch,
            CommitBatchWithReasons: self._commit_batch,
            DecideBatch: self._decide_batch,
            DecideBatchWithSpans: self._decide_batch,
            ReserveKeys: self._notify,
            PauseCommits: self._notify,
            HoldHistory: self._notify,
        }

    def begin(self, entry: Entry) -> None:
        self._ledger.begin(entry)
        self._shard.begin(entry)

    def _save(self) -> None:
        self._ledger.save()
        self._changes = self._shard.save()

    def answer(self, query: Any) -> Any:
        if type(query) in _LEDGER_QUERIES:
            return self._ledger.answer(query)
        if type(query) is IsCrowded and self._ledger.answer(query):
            return True
        return self._shard.answer(query)

    def _prepare_and_decide(self, command: PrepareAndDecide) -> Reply:
        """Commit a transaction, and write its versions at once.

        If the command is repeated, the ledger knows the outcome. So the data group need not remember the transaction.
        """
        ledger, shard, own = self._ledger, self._shard, command.prepare
        reply = ledger.earlier_reply_or_refusal(command.decide, command.permissions)
        reply = reply or shard.earlier_reply_or_refusal(own, is_instant=True)
        if reply is not None:
            return reply
        outcome = ledger.commit(command.decide, shard.would_change(own.writes))
        shard.write(own.writes, outcome.timestamp)
        return outcome

    def _commit_batch(self, command: CommitBatch) -> Reply:
        reply = self._ledger.earlier_reply_or_refusal(command.decide, command.permissions)
        return reply or self._ledger.commit_batch(command, self._shard)

    def _decide_batch(self, command: DecideBatch) -> Reply:
        reply = self._ledger.earlier_reply_or_refusal(command.decide, command.permissions)
        return reply or self._ledger.earlier.decide(command, self._shard.earlier)
