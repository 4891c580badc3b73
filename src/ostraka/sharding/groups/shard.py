"""A data group of a sharded keyspace: a state machine that holds keys, and the locks of transactions.

`group_layout` declares its rows. A row `RESOLVED` is empty or `_WAS_ABORTED`, and stays until the floor has passed it.

The versions of one key are written in the order of their revisions. Those of different keys are not: a transaction may
be resolved after a later one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice
from operator import attrgetter
from typing import Any, Final

import msgspec

from ostraka.database import compaction, error_messages, layout, mvcc
from ostraka.database.commands import (
    Code,
    DeleteRange,
    Failure,
    KeyValue,
    Put,
    Range,
    ReadSweep,
    Reply,
)
from ostraka.database.commits import SHORT_RANGE_ROWS
from ostraka.database.digest import TrackedTable
from ostraka.database.ranges.indexes import RangeIndexes
from ostraka.database.ranges.page_cache import PageMemory
from ostraka.database.ranges.pages import PageReader, is_cacheable, needs_indexes
from ostraka.model.ids import GroupId, Index
from ostraka.model.machine import Change, Table, TableView
from ostraka.model.requests import Entry
from ostraka.sharding.commands import (
    ABORTED,
    HAD_TURN,
    MAX_PART_KEYS,
    Adopt,
    BatchCommitted,
    BatchLocked,
    BatchOutcome,
    BatchPart,
    BatchPrepared,
    BeginCopy,
    Busy,
    Changed,
    ChangePage,
    ChangesNothing,
    CloseHistory,
    CompactHistory,
    DeletedRange,
    Dequeue,
    Done,
    Drop,
    Enqueue,
    Enqueued,
    Floor,
    FoundAt,
    FoundBackwards,
    FoundKeys,
    FoundPacked,
    Freeze,
    Frozen,
    GroupLoad,
    HasLocks,
    HeldRanges,
    Holding,
    IsCrowded,
    KeyRange,
    Leased,
    Leave,
    ListHeldRanges,
    ListKeys,
    ListPrepared,
    Load,
    Loaded,
    LockBatch,
    LockedFirst,
    LockFirst,
    NarrowSweeps,
    NotMine,
    Prepare,
    Prepared,
    Progress,
    ReadAt,
    ReadChanges,
    ReadKeys,
    ReadLeaseKeys,
    ReadLoad,
    ReadOlderVersions,
    ReadProgress,
    ReadRemoval,
    ReadVersions,
    Reserve,
    Reserved,
    Resolve,
    StillPrepared,
    SweepCopies,
    Timestamp,
    TooLate,
    TxnId,
    Write,
    encode,
)
from ostraka.sharding.groups import deletions, group_layout, intents
from ostraka.sharding.groups.changes import read_changes, sample_keys
from ostraka.sharding.groups.earlier_commands import EarlierCommands
from ostraka.sharding.groups.holdings import LOCKABLE, MOVABLE, READABLE, Holdings
from ostraka.sharding.groups.leased_keys import leased_version, read_lease_keys
from ostraka.sharding.groups.locks import Locks, contains, is_one_key, merged, range_of
from ostraka.sharding.groups.machine import AgingRows, GroupMachine, encode_txn
from ostraka.sharding.groups.range_copy import (
    first_unswept,
    is_valid,
    load_versions,
    newest_rows,
    read_older_versions,
    read_versions,
)
from ostraka.sharding.groups.rows import PreparedTxn, ShardState
from ostraka.sharding.groups.wait_queue import WaitQueue

MAX_ROWS_TO_READ = 2_000
"""Approximate maximum number of rows that one query reads, so that others don't wait long. A large row counts more."""

MAX_CHANGES_TO_SCAN = 10_000
"""Maximum number of rows that are read to find out if a range has changed. Above it, the range counts as changed."""

SWEEP_CHANGES_PER_ENTRY: Final = 40
"""Maximum number of changes that each log entry reads, to remove compacted versions."""
SWEEP_CHANGES_PER_COMMAND: Final = 200
"""Maximum number of changes that each `CompactHistory` reads, to remove compacted versions."""

MAX_WANTED_BYTES: Final = 64 << 10
MAX_BATCH_WANTED_BYTES: Final = 4 << 20
"""Maximum size of the values that `LockBatch` returns for one part, and for all. It refuses parts that want more."""

INVALID_COPY: Final = Failure(
    Code.INVALID_ARGUMENT, "ostraka: the copied versions don't belong to the range; nothing was done"
)


_WAS_ABORTED: Final = b"a"
_REPLACED: Final = mvcc.UNREAD  # The previous pair in each `Change`. Watches read it from the history.
_revision: Final = attrgetter("revision")
_sub: Final = attrgetter("sub")
_decode_state: Final[Callable[[bytes], ShardState]] = msgspec.msgpack.Decoder(ShardState).decode


class Shard(GroupMachine):
    """The state machine of a data group."""

    def __init__(
        self,
        table: Table,
        group: GroupId,
        ranges: Sequence[tuple[KeyRange, int]],
        compacted: Timestamp = 0,
        page_memory: PageMemory | None = None,
    ) -> None:
        """Load the state from this table. `ranges` with their epochs, `compacted`: those of an empty table."""
        self._page_memory: Final = page_memory or PageMemory()
        self._first_compacted: Final = compacted
        self.group: Final = group
        self._first_ranges: Final = ranges
        self.commands = {
            Prepare: self._prepare,
            LockFirst: self._lock_first,
            LockBatch: self._lock_batch,
            Reserve: self._reserve,
            Resolve: self._resolve,
            Enqueue: self._enqueue,
            Dequeue: self._dequeue,
            Floor: self._raise_floor,
            CompactHistory: self._compact,
            CloseHistory: self._compact,
            SweepCopies: self._sweep_copies,
            NarrowSweeps: self._sweep_copies,
            BeginCopy: self._begin_copy,
            Freeze: self._freeze,
            Load: self._load_versions,
            Adopt: self._adopt,
            Leave: self._leave,
            Drop: self._drop,
        }
        super().__init__(table)

    def _load(self) -> None:
        table = self._table
        row = table.get(group_layout.SHARD_STATE)
        first = ShardState(self._first_compacted, self._first_compacted, prepared=0)
        self._state = first if row is None else _decode_state(row)
        self._saved_state = row
        self._holdings = Holdings(table, self._first_ranges if row is None else ())
        self._locks = Locks(table)
        self._queue = WaitQueue(table)
        self.earlier = EarlierCommands(self, table, self._locks, self._state)
        self.commands.update(self.earlier.commands)
        self._indexes: RangeIndexes | None = None  # None until a read needs them.
        self._resolved = AgingRows(table, group_layout.RESOLVED)
        newest = next(iter(table.scan(layout.HISTORY, layout.HISTORY_END, reverse=True)), None)
        self._newest: Timestamp = 0 if newest is None else mvcc.decode_pair(newest[1]).mod_revision

    def begin(self, entry: Entry) -> None:
        super().begin(entry)
        self.earlier.begin(entry.index)
        if self._queue.ages:
            self._queue.expire(entry.stamp)
        self._rows_to_remove = deletions.ROWS_PER_ENTRY
        if self._state.prepared is None:
            self._state.prepared = entry.index - 1

    def _save(self) -> None:
        self._changes.sort(key=_revision)  # Changes of one revision stay in the order of `sub`.
        if self._indexes is not None:
            self._indexes.note_changes(self._changes)
        self._resolved.delete_before(self._state.floor)
        self._sweep(SWEEP_CHANGES_PER_ENTRY)
        self._holdings.save()
        if (row := encode(self._state)) != self._saved_state:
            self._table.put(group_layout.SHARD_STATE, row)
            self._saved_state = row

    def answer(self, query: Any) -> Any:
        state = self._state
        match query:
            case ReadAt():
                return self._read_at(query)
            case ReadKeys():
                return self._read_keys(query)
            case ListKeys():
                existing = self._first_keys(query.range, query.limit)
                return sorted({*existing, *self._locks.keys_with_intents(query.range)})[: query.limit]
            case ReadChanges():
                return self._holdings.refusal(query.ranges, READABLE) or self._change_page(query)
            case ReadLoad():
                return GroupLoad(sample_keys(self._table, self._newest, query.stored))
            case ReadVersions():
                return read_versions(self._table, query)
            case ReadOlderVersions():
                return (
                    None if self._holdings.refusal(query.ranges, READABLE) else read_older_versions(self._table, query)
                )
            case ListHeldRanges():
                is_sweeping = self._next_to_sweep() is not None or self._holdings.is_removing
                newest = max(self._newest, state.floor)  # Only versions below the floor are ever removed.
                return HeldRanges(
                    self._holdings.all(), state.floor, state.compacted, is_sweeping, newest, state.retained
                )
            case ReadSweep():
                return compaction.unswept(self._next_to_sweep(), state.removable)
            case ReadProgress():
                lacks_commit = query.committed is not None and not self._may_have_committed(query.committed)
                return Progress(self.answer(ListHeldRanges()), state.prepared, state.last_commit, lacks_commit)
            case Prepare():
                return self._prepare_refusal(query)
            case LockBatch():
                return self._check_batch(query, is_instant=True)
            case Enqueue():
                return self._queue.predecessor(query) or self._holder_against(query)
            case ChangesNothing():
                prepared = self._locks.get(query.txn)
                return prepared is not None and not (prepared.deletions or self.would_change(prepared.writes))
            case IsCrowded():
                return self._resolved.has_at_least(query.limit, query.start)
            case ReadLeaseKeys():
                return None if self._holdings.refusal(query.ranges, READABLE) else read_lease_keys(self._table, query)
            case HasLocks():
                return self._locks.get(query.txn) is not None or query.txn in self._queue.ages
            case ReadRemoval():
                prepared = self._locks.get(query.txn)
                return () if prepared is None or prepared.reads or prepared.writes else prepared.deletions
            case ListPrepared():
                return self._locks.holders()
            case _:
                raise TypeError(f"not a query of a data group: {query!r}")

    def _may_have_committed(self, txn: TxnId) -> bool:
        """True if this transaction has locks, was resolved as committed, or is too old to tell."""
        if txn.start < self._state.floor or self._locks.get(txn) is not None:
            return True
        return self._resolved.get(encode_txn(txn)) == b""

    def _read_keys(self, query: ReadKeys) -> FoundKeys:
        results: FoundKeys = []
        bytes_left, needed = mvcc.MAX_POINT_READ_BYTES, query.needed
        for key, timestamp in zip(query.keys, query.timestamps, strict=True):
            pairs: tuple[KeyValue, ...] | None = None
            if bytes_left > 0 and not self._may_lack_version(key, needed):
                result = self._unchanged_since(key, timestamp, False) or self._read_at(ReadAt(Range(key), timestamp))
                if isinstance(result, FoundAt):
                    pairs = result.kvs
                    bytes_left -= len(pairs[0].value) if pairs else 0
            results.append(pairs)
        return results

    def _may_lack_version(self, key: bytes, needed: Index) -> bool:
        """True if the key has an intent that may be committed in a snapshot that needs this entry."""
        if self._locks.is_in_deleted_range(key):
            return True
        writer = self._locks.writer(key)
        prepared = None if writer is None else self._locks.get(writer)
        return prepared is not None and not isinstance(prepared.reply, Reserved) and prepared.reply.index <= needed

    def _change_page(self, query: ReadChanges) -> ChangePage:
        state = self._state
        changes, upto, rest = read_changes(self._table, query, state.removable if query.is_live else state.compacted)
        newest = max(self._newest, state.floor)
        return ChangePage(changes, upto, state.compacted, newest, bool(self._locks.holders()), rest)

    def _read_at(self, request: ReadAt) -> FoundAt | NotMine | Failure:
        query, timestamp = request.query, request.timestamp
        is_simple = not (query.range_end or query.count_only or query.sort_target or mvcc.is_filtered(query))
        if (
            is_simple
            and not request.outcomes
            and (newest := self._unchanged_since(query.key, timestamp, query.keys_only))
        ):
            return newest
        keys = range_of(query.key, query.range_end)
        if refused := self._holdings.refusal([keys], READABLE) or mvcc.range_error(query):
            return refused
        if timestamp < self._state.compacted:
            return error_messages.COMPACTED
        is_cached = not request.backwards and is_cacheable(query, request.packs, self._page_memory)
        if is_cached or needs_indexes(query, timestamp, self._newest):
            self._indexes = self._indexes or RangeIndexes(self._newest)
            self._indexes.note_compaction(self._state.compacted)
        most = request.max_rows if 0 < request.max_rows < MAX_ROWS_TO_READ else MAX_ROWS_TO_READ
        max_rows = most if request.packs else most // 2 + 1  # Decoded keys take longer.
        reader = PageReader(self._table, self._newest, self._indexes, max_rows)
        shown: set[TxnId] = set()
        if request.outcomes:
            reader = self._with_intents(reader, request, keys, shown)
        if is_cached:  # The cache has only versions. The locks below are looked up for each read.
            page = reader.read_cached(query, timestamp, self._page_memory)
        else:
            page = reader.read(query, timestamp, request.backwards, request.packs, request.item_depth)
        if page.bound:
            keys = KeyRange(page.bound, keys.end) if request.backwards else KeyRange(keys.start, page.bound)
        holders = tuple(sorted(self._locks.writers(keys) - shown))
        if page.packed:
            return FoundPacked((), page.count, holders, page.bound, page.packed)
        return (FoundBackwards if request.backwards else FoundAt)(tuple(page.pairs), page.count, holders, page.bound)

    def _with_intents(self, reader: PageReader, query: ReadAt, keys: KeyRange, shown: set[TxnId]) -> PageReader:
        """A reader that shows committed intents as versions, if the range is small. Adds their holders to `shown`."""
        most, at = intents.MAX_KEYS_WITH_INTENTS, query.timestamp
        stored = reader.read(Range(query.query.key, query.query.range_end, limit=most), at, False, False)
        if stored.bound or stored.count > most:
            return reader
        writes: list[tuple[Write, Timestamp]] = []
        for txn, outcome in query.outcomes:
            prepared = self._locks.get(txn)
            if prepared is not None and not prepared.deletions and not isinstance(outcome, BatchOutcome):
                inside = [write for write in prepared.writes if contains(keys, write.key)]
                if len(writes) + len(inside) <= intents.MAX_INTENTS:
                    writes += intents.executed_writes(inside, outcome)
                    shown.add(txn)
        return PageReader(intents.table_with(stored.pairs, writes, at), at)

    def _unchanged_since(self, key: bytes, timestamp: Timestamp, keys_only: bool) -> FoundAt | None:
        """A fast path for the most frequent query: one key, whose newest version is not later than the timestamp."""
        if timestamp < self._state.compacted or self._holdings.at(key).holding not in READABLE:
            return None
        pair = mvcc.current(self._table, key)
        if pair is None or pair.mod_revision > timestamp or self._locks.is_in_deleted_range(key):
            return None
        if keys_only:
            pair = msgspec.structs.replace(pair, value=b"")
        writer = self._locks.writer(key)
        return FoundAt((pair,), 1, () if writer is None else (writer,))

    # ---- Locks and intents -------------------------------------------------------------------------------------------

    def _prepare(self, command: Prepare) -> Reply:
        if reply := self.earlier_reply_or_refusal(command):
            return reply
        return self._lock(command, command.reads, _in_order(command.writes), Prepared(self._index))

    def earlier_reply_or_refusal(self, command: Prepare, is_instant: bool = False) -> Reply | None:
        """The reply to a `Prepare` that gets no locks now, or None. `is_instant`: see `WaitQueue.refusal`."""
        if reply := self.earlier_reply(command.txn):
            return reply
        if not all(write.key for write in command.writes):
            return error_messages.EMPTY_KEY
        return self._prepare_refusal(command, is_instant)

    def _lock_first(self, command: LockFirst) -> Reply:
        locks, reads, writes = self._locks, command.reads, _in_order(command.writes)
        deleted = [deletion.keys for deletion in command.deletions]
        refused = self.earlier_reply(command.txn) or self.not_lockable([*reads, *deleted], writes)
        if blocker := refused or self.busy((), writes) or self._waiter_before(command, writes, deleted):
            return blocker
        if not all(write.key for write in writes):
            return error_messages.EMPTY_KEY
        contenders = sorted(locks.holders_in(deleted).union(*map(locks.writers, reads)))
        changed = next((keys for keys in reads if changed_since(self._table, keys, command.txn.start)), None)
        reply = LockedFirst(self._index, tuple(map(locks.with_age, contenders)), changed)
        return self._lock(command, reads, writes, reply, command.deletions)

    def write(self, writes: tuple[Write, ...], timestamp: Timestamp) -> None:
        """Write the versions of a transaction that has committed at this timestamp."""
        for write in _in_order(writes):
            self.write_version(write, timestamp, write.sub)

    def would_change(self, writes: Sequence[Write]) -> bool:
        """True unless these writes only delete keys that don't exist, or that have left their lease."""
        for key, value, _ in writes:
            if isinstance(value, bytes):
                return True
            old = mvcc.current(self._table, key)
            if (old if value is None else leased_version(key, old, value, 0)) is not None:
                return True
        return False

    def _lock_batch(self, command: LockBatch) -> Reply:
        """Lock the keys of many transactions as those of one. It counts as the oldest, since it waits for no lock."""
        earlier = self.earlier_reply(command.txn)
        if isinstance(earlier, BatchPrepared):  # The locks have kept the pairs unchanged, so they were not stored.
            locked = [part for part in command.parts if part.place not in earlier.refused]
            return BatchLocked(earlier.index, earlier.refused, {}, self._wanted_pairs(locked))
        if earlier is not None:
            return earlier
        checked = self._check_batch(command)
        if len(checked.refused) == len(command.parts):
            return checked
        refused = set(checked.refused)
        reads: dict[bytes, None] = {}
        ranges: list[KeyRange] = []
        writes: list[Write] = []
        for part in command.parts:
            if part.place not in refused:
                writes += part.writes
                ranges += part.ranges
                if part.wanted or part.reads:
                    reads.update(dict.fromkeys(part.wanted + part.reads))
        for write in writes if reads else ():
            reads.pop(write.key, None)
        reply = BatchPrepared(self._index, checked.refused)
        self._locks.add(command.txn, PreparedTxn(0, (*map(range_of, reads), *ranges), tuple(writes), reply))
        self._state.prepared = self._index
        return BatchLocked(self._index, checked.refused, checked.blocked, checked.pairs)

    def _check_batch(self, command: LockBatch, is_instant: bool = False) -> BatchLocked:
        """The reply to a new `LockBatch`, without its locks."""
        wanting: list[BatchPart] = []
        refused: list[int] = []
        blocked: dict[int, tuple[bytes, Busy]] = {}
        bytes_left = MAX_BATCH_WANTED_BYTES
        for part in command.parts:
            size = sum([len(pair.value) for pair in self._wanted_pairs([part])]) if part.needs_values else 0
            if size > min(bytes_left, MAX_WANTED_BYTES) or not self.may_lock(part, command.txn, is_instant):
                refused.append(part.place)
                lock = self.blocker_of(part, command.txn, is_instant)
                if lock is not None:
                    blocked[part.place] = lock
            elif part.wanted:
                wanting.append(part)
                bytes_left -= size
        return BatchLocked(0, tuple(refused), blocked, self._wanted_pairs(wanting))

    def may_lock(self, part: BatchPart, txn: TxnId, is_instant: bool) -> bool:
        """True if a part of a batch passes the checks of a `Prepare`. Other parts of the batch don't count."""
        for write in part.writes:
            if not (self.is_lockable(write.key) and self._locks.is_free(write.key)):
                return False
        for key in part.wanted + part.reads:
            if not self.is_lockable(key) or self._locks.writer(key) or self._locks.is_in_deleted_range(key):
                return False
        if self._queue.ages and self._waiter_against(part, txn, is_instant) is not None:
            return False
        for keys in part.ranges:
            if self._holdings.refusal([keys], LOCKABLE) or self._locks.writers(keys):
                return False
            if not set(self._first_keys(keys, len(part.wanted) + 1)).issubset(part.wanted):
                return False
        return self.are_unchanged(part.reads, part.start)

    def blocker_of(self, part: BatchPart, txn: TxnId, is_instant: bool) -> tuple[bytes, Busy] | None:
        """A key at which a part meets a lock or a waiter, and this contender."""
        return self._lock_against(part) or self._waiter_against(part, txn, is_instant)

    def _first_keys(self, keys: KeyRange, limit: int) -> list[bytes]:
        return [mvcc.key_of(row) for row in islice(deletions.current_rows(self._table, DeletedRange(keys)), limit)]

    def are_unchanged(self, keys: list[bytes], start: Timestamp) -> bool:
        """True if these keys have no later version. Below the floor, a compaction may have removed a deletion."""
        if not keys:
            return True
        return start >= self._state.floor and not any(_key_changed_since(self._table, key, start) for key in keys)

    def is_lockable(self, key: bytes) -> bool:
        return key != b"" and self._holdings.at(key).holding in LOCKABLE

    def _lock_against(self, part: BatchPart) -> tuple[bytes, Busy] | None:
        for write in part.writes:
            if (busy := self.busy((), (write,))) is not None:
                return write.key, busy
        for keys in [*map(range_of, part.wanted), *part.ranges]:
            if (busy := self.busy((keys,), ())) is not None:
                return keys.start, busy
        return None

    def _wanted_pairs(self, parts: list[BatchPart]) -> tuple[KeyValue, ...]:
        needs_value: dict[bytes, bool] = {}
        for part in parts:
            for key in part.wanted:
                needs_value[key] = part.needs_values or needs_value.get(key, False)
        pairs: list[KeyValue] = []
        for key, is_whole in needs_value.items():
            if (pair := mvcc.current(self._table, key)) is not None:
                pairs.append(pair if is_whole else msgspec.structs.replace(pair, value=b""))
        return tuple(pairs)

    def write_batch(self, writes: Sequence[Write], outcome: BatchCommitted) -> None:
        """Write the versions of those branches of a batch that were executed."""
        for write, timestamp in intents.executed_writes(writes, outcome):
            self.write_version(write, timestamp, write.sub % MAX_PART_KEYS)

    def _reserve(self, command: Reserve) -> Reply:
        """Lock ranges even if transactions are writing there. Otherwise, new writers could always come first."""
        if reply := self.earlier_reply(command.txn):
            return reply
        if refused := self._holdings.refusal([*command.reads, *map(range_of, command.writes)], LOCKABLE):
            return refused
        locks = self._locks
        writes = tuple([Write(key, b"", sub) for sub, key in enumerate(command.writes)])
        if (holder := locks.conflict((), writes)) is not None:
            return Busy(*locks.with_age(holder))
        if (busy := self._waiter_before(command, writes, ())) is not None:
            return busy
        writers = sorted({holder for keys in merged(command.reads) for holder in locks.writers(keys)})
        return self._lock(command, command.reads, writes, Reserved(tuple(map(locks.with_age, writers))))

    def earlier_reply(self, txn: TxnId) -> Reply | None:
        """The reply to a repeated command, or to one that comes too late; None if the transaction is new."""
        if prepared := self._locks.get(txn):
            return prepared.reply
        if txn.start < self._state.floor or self._resolved.get(encode_txn(txn)) is not None:
            return TooLate()
        return None

    def _prepare_refusal(self, command: Prepare, is_instant: bool = False) -> Reply | None:
        """The reason why this transaction can't have its locks now, or None."""
        reads, writes, start = command.reads, command.writes, command.txn.start
        if refused := self.not_lockable(reads, writes):
            return refused
        for keys in reads:  # Checked before the locks: if something has changed, there is nothing to wait for.
            if changed_since(self._table, keys, start):
                return Changed(keys)
        return self.busy(reads, writes) or self._waiter_before(command, writes, (), is_instant)

    def not_lockable(self, reads: Sequence[KeyRange], writes: Sequence[Write]) -> NotMine | None:
        """The refusal if this group gives no locks on one of these keys, or None."""
        for write in writes:
            held = self._holdings.at(write.key)
            if held.holding not in LOCKABLE:
                return NotMine(range_of(write.key), held.epoch)
        return self._holdings.refusal(reads, LOCKABLE)

    def busy(self, reads: Sequence[KeyRange], writes: Sequence[Write]) -> Busy | None:
        """The refusal if another transaction has a conflicting lock, or None."""
        holder = self._locks.conflict(reads, writes)
        if holder is None:
            return None
        prepared = self._locks.get(holder)
        assert prepared is not None, f"{holder} has locks"
        return Busy(holder, prepared.first_start)

    def _lock(
        self,
        command: Prepare | Reserve,
        reads: tuple[KeyRange, ...],
        writes: tuple[Write, ...],
        reply: Prepared | Reserved,
        deleted: tuple[DeletedRange, ...] = (),
    ) -> Reply:
        self._locks.add(command.txn, PreparedTxn(command.first_start, reads, writes, reply, deleted))
        self._state.prepared = self._index
        return reply

    def _resolve(self, command: Resolve) -> Reply:
        unfinished = []
        for txn, outcome in command.outcomes:
            prepared = self._locks.remove(txn)
            if prepared is None:
                continue
            if isinstance(outcome, BatchCommitted):
                self.write_batch(prepared.writes, outcome)
            elif isinstance(outcome, BatchOutcome):
                self.earlier.write_parts(prepared.writes, outcome.timestamp, set(outcome.skipped))
            elif outcome != ABORTED:
                self.write(prepared.writes, outcome)
                if prepared.deletions and (rest := self._remove_keys(prepared.deletions, outcome)):
                    self._locks.add(txn, PreparedTxn(prepared.first_start, (), (), prepared.reply, rest))
                    unfinished.append(txn)
            timestamp = outcome if isinstance(outcome, int) else outcome.timestamp
            last = self._state.last_commit
            if timestamp > (ABORTED if last is None else last[1]):
                self._state.last_commit = txn, timestamp
            if txn.start >= self._state.floor:  # The floor refuses all others.
                self._resolved.add(encode_txn(txn), _WAS_ABORTED if timestamp == ABORTED else b"")
        return StillPrepared(tuple(unfinished)) if unfinished else Done()

    def _remove_keys(self, ranges: tuple[DeletedRange, ...], timestamp: Timestamp) -> tuple[DeletedRange, ...]:
        """Delete the first keys of these ranges, up to the limit of the entry. Returns the rest."""
        self._newest = max(self._newest, timestamp)
        for index, deleted in enumerate(ranges):
            rows, rest, sub = [], b"", deleted.sub
            for row in deletions.current_rows(self._table, deleted):
                if self._rows_to_remove <= 0:
                    rest = mvcc.key_of(row)
                    break
                self._rows_to_remove -= mvcc.row_cost(row)
                if mvcc.revision_of(row) != timestamp:
                    rows.append(row)
            for key in mvcc.delete_rows(self._table, rows, timestamp, sub):
                self._changes.append(Change(timestamp, key, _REPLACED, None, sub))
                sub += 1
            if rest:
                return DeletedRange(KeyRange(rest, deleted.keys.end), deleted.lease, sub), *ranges[index + 1 :]
        return ()

    def write_version(self, write: Write, timestamp: Timestamp, sub: int) -> None:
        """Turn an intent into a version. The deletion of a key that does not exist changes nothing."""
        key, value, _ = write
        if value is None:
            deleted = mvcc.delete_range(self._table, DeleteRange(key), timestamp, sub)
            assert not isinstance(deleted, Failure), f"deletion of {key!r}: {deleted}"
            self._changes += [Change(timestamp, key, _REPLACED, None, sub) for _ in deleted]
        elif isinstance(value, Leased):
            before = mvcc.current(self._table, key)
            if (pair := leased_version(key, before, value, timestamp)) is not None:
                mvcc.append_change(self._table, pair, sub)
                timestamp, after = pair.mod_revision, pair if pair.version else None
                if before or after:  # A copied history may begin with a deletion.
                    self._changes.append(Change(timestamp, key, before and _REPLACED, after, sub))
        else:
            done = mvcc.put(self._table, Put(key, value), timestamp, sub)
            assert isinstance(done, tuple), f"put of {key!r}: {done}"
            old, new = done
            self._changes.append(Change(timestamp, key, old and _REPLACED, new, sub))
        self._newest = max(self._newest, timestamp)

    # ---- The wait queue ----------------------------------------------------------------------------------------------

    def _enqueue(self, command: Enqueue) -> Reply:
        self._queue.add(command, self._now)
        return Enqueued(max([age.arrival for age in self._queue.ages.values()]))

    def _dequeue(self, command: Dequeue) -> Reply:
        self._queue.remove(command.waiter)
        return Done()

    def _holder_against(self, entry: Enqueue) -> Busy | None:
        ranges = [keys for keys in entry.writes if not is_one_key(keys)]
        if ranges and (holders := self._locks.holders_in(ranges)):
            return Busy(*self._locks.with_age(min(holders)))
        return self.busy(entry.reads, [Write(keys.start, None, 0) for keys in entry.writes])

    def _waiter_before(
        self, command: Prepare | Reserve, writes: Sequence[Write], deleted: Sequence[KeyRange], is_instant: bool = False
    ) -> Busy | None:
        if not self._queue.ages or command.first_start == HAD_TURN:
            return None
        written = [range_of(write.key) for write in writes]
        return self._queue.refusal(command.txn, command.reads, [*written, *deleted], is_instant)

    def _waiter_against(self, part: BatchPart, txn: TxnId, is_instant: bool) -> tuple[bytes, Busy] | None:
        for write in part.writes:
            if (busy := self._queue.refusal(txn, (), (range_of(write.key),), is_instant)) is not None:
                return write.key, busy
        for keys in [*map(range_of, part.wanted + part.reads), *part.ranges]:
            if (busy := self._queue.refusal(txn, (keys,), (), is_instant)) is not None:
                return keys.start, busy
        return None

    # ---- Clean-up ----------------------------------------------------------------------------------------------------

    def _raise_floor(self, command: Floor) -> Reply:
        holders = tuple([txn for txn in self._locks.holders() if txn.start < command.floor])
        if holders:
            return StillPrepared(holders)
        self._state.floor = max(self._state.floor, command.floor)
        return Done()

    def _compact(self, command: CompactHistory) -> Reply:
        """Compact the history, after the floor was raised.

        Otherwise a late `Resolve` could write a version into the part of the history that was already cleaned up.
        """
        state = self._state
        done = self._raise_floor(Floor(command.timestamp))
        if type(done) is Done and isinstance(command, CloseHistory):
            state.compact(command.timestamp, 0)
        elif type(done) is Done and command.timestamp > state.removable:
            state.sweep_back_to(compaction.sweep_start(state.removable))
            state.compact(command.timestamp, command.timestamp)
        self._sweep(SWEEP_CHANGES_PER_COMMAND)
        return done

    def _sweep(self, max_changes: int) -> None:
        """Remove some compacted versions. While a range is copied, the deletions stay, and are swept again afterwards.

        Otherwise a copy could have a key without its deletion, or a repeated `Load` could bring the key back.
        """
        state, are_copied = self._state, self._holdings.are_copied
        if state.kept_from is not None and not are_copied:
            state.sweep_back_to(state.kept_from)
            state.kept_from = None
        if (start := self._next_to_sweep()) is not None:
            if are_copied:
                state.kept_from = min(state.kept_from or start, start)
            tracked = TrackedTable(self._table)
            state.sweep_from = compaction.sweep(tracked, start, state.removable, max_changes, are_copied)

    def _next_to_sweep(self) -> bytes | None:
        """The change id at which the sweep continues. None if the sweep is complete, or waits for a copy.

        It waits only until the group gets `SweepCopies`, which command version 13 lacks.
        """
        return None if self._holdings.are_copied and not self._state.sweeps_copies else self._state.sweep_from

    # ---- Moves of ranges ---------------------------------------------------------------------------------------------

    def _sweep_copies(self, command: SweepCopies) -> Reply:
        if self._holdings.are_copied and not self._state.sweeps_copies:
            self._state.sweep_back_to(compaction.sweep_start(0))  # Versions may have arrived behind the sweep.
        self._state.sweeps_copies = True
        self._state.has_narrow_sweeps |= isinstance(command, NarrowSweeps)
        return Done()

    def _begin_copy(self, command: BeginCopy) -> Reply:
        if refused := self._holdings.outdated(command, MOVABLE):
            return refused
        held = self._holdings.at(command.range.start)
        if (held.holding, held.epoch) != (Holding.FROZEN, command.epoch):  # It was copied before, up to this point.
            self._holdings.hold(command, Holding.COPIED)
        return Done()

    def _freeze(self, command: Freeze) -> Reply:
        if refused := self._holdings.outdated(command, MOVABLE):
            return refused
        self._holdings.hold(command, Holding.OWNED if command.undo else Holding.FROZEN)
        return Frozen(tuple(sorted(self._locks.holders_in([command.range]))))

    def _load_versions(self, command: Load) -> Reply:
        if not is_valid(command):
            return INVALID_COPY
        if refused := self._holdings.arrival_error(command):
            return refused
        if self._holdings.at(command.range.start).holding != Holding.OWNED:
            self._holdings.hold(command, Holding.ARRIVING)
            state, swept = self._state, b""
            if state.sweeps_copies:
                swept = compaction.sweep_start(state.removable)
                if not state.has_narrow_sweeps:
                    state.kept_from = compaction.sweep_start(0)
                elif (first := first_unswept(command, state.removable)) is not None:
                    state.kept_from = min(state.kept_from or first, first)
            load_versions(self._table, command, min(state.sweep_from or swept, swept))
            self._newest = max([self._newest, *[version.mod_revision for version in command.versions]])
        self._state.prepared = self._index
        return Loaded(self._index)

    def _adopt(self, command: Adopt) -> Reply:
        if refused := self._holdings.arrival_error(command):
            return refused
        self._holdings.hold(command, Holding.OWNED)
        self._indexes = None  # They lack the versions that were loaded or removed while the range was not readable.
        state = self._state
        state.floor = max(state.floor, command.floor)
        # The new versions are anywhere in the history. With narrow sweeps, `kept_from` covers the compacted ones.
        state.sweep_back_to(compaction.sweep_start(state.removable if state.has_narrow_sweeps else 0))
        state.compact(command.compacted, command.compacted)
        return Done()

    def _leave(self, command: Leave) -> Reply:
        if refused := self._holdings.outdated(command, (Holding.FROZEN, Holding.LEFT)):
            return refused
        self._holdings.hold(command, Holding.LEFT)
        return Done()

    def _drop(self, command: Drop) -> Reply:
        if refused := self._holdings.outdated(command, set(Holding) - set(LOCKABLE)):
            return refused
        self._holdings.hold(command, Holding.DROPPED)
        return Done()


def _in_order(writes: tuple[Write, ...]) -> tuple[Write, ...]:
    """The writes in the order of `sub`."""
    return writes if len(writes) < 2 else tuple(sorted(writes, key=_sub))


def _key_changed_since(table: TableView, key: bytes, timestamp: Timestamp) -> bool:
    row = table.get(layout.CURRENT + key) or table.get(layout.DELETED + key)
    return row is not None and mvcc.revision_of(row) > timestamp


def changed_since(table: TableView, keys: KeyRange, timestamp: Timestamp) -> bool:
    """True if a key of this range was changed after the timestamp, or if too many rows must be read to find out.

    It reads the range's newest versions and all changes since then at the same time, until one of them ends.
    """
    if is_one_key(keys):
        return _key_changed_since(table, keys.start, timestamp)
    later = mvcc.encode_change_id(timestamp + 1, 0)
    is_new = [mvcc.change_id_of(row) >= later for _, row in islice(newest_rows(table, keys), SHORT_RANGE_ROWS)]
    if len(is_new) < min(SHORT_RANGE_ROWS, MAX_CHANGES_TO_SCAN):
        return any(is_new)
    newest = newest_rows(table, keys)
    changes = table.scan(layout.HISTORY + later, layout.HISTORY_END)
    read = 0
    for (_, row), (_, change) in islice(zip(newest, changes, strict=False), MAX_CHANGES_TO_SCAN):
        if mvcc.decode_pair(row).mod_revision > timestamp or contains(keys, mvcc.decode_pair(change).key):
            return True
        read += 1
    return read == MAX_CHANGES_TO_SCAN
