"""A data group of a sharded keyspace: a state machine that holds keys, and the locks of transactions.

Rows, by their first byte:
    c d h  keys and their versions, as in `database.mvcc`; the revision is the commit timestamp
    p txn  a prepared transaction: `rows.PreparedTxn`
    t txn  a transaction that was resolved here, until the floor has passed it; so it can't be prepared again
    o key  the `HeldRange` that begins with this key
    z      `ShardState`
The versions of one key are written in the order of their revisions. Those of different keys are not: a transaction may
be resolved after a later one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from operator import attrgetter
from typing import Any, Final

import msgspec

from ostraka.database import compaction, error_messages, mvcc
from ostraka.database import txn as txns
from ostraka.database.commands import (
    Code,
    DeleteDone,
    DeleteRange,
    Failure,
    HistoryPage,
    KeyValue,
    Put,
    PutDone,
    Range,
    RangeDone,
    ReadHistory,
    Reply,
    Response,
    Txn,
    TxnDone,
)
from ostraka.database.digest import TrackedTable
from ostraka.database.etcd_enums import SortOrder, SortTarget
from ostraka.model.ids import GroupId
from ostraka.model.machine import Change, Table, TableView
from ostraka.sharding.commands import (
    ABORTED,
    UNDECIDED_REVISION,
    Adopt,
    BeginCopy,
    Busy,
    Changed,
    CompactHistory,
    Done,
    Drop,
    Execute,
    Executed,
    Floor,
    FoundAt,
    Freeze,
    Frozen,
    HasLocks,
    HeldRanges,
    Holding,
    KeyRange,
    ListHeldRanges,
    ListPrepared,
    Load,
    Loaded,
    NotMine,
    Prepare,
    Prepared,
    ReadAt,
    ReadVersions,
    Reserve,
    Reserved,
    Resolve,
    StillPrepared,
    Timestamp,
    TooLate,
    TxnId,
    Write,
    encode,
)
from ostraka.sharding.holdings import LOCKABLE, READABLE, Holdings
from ostraka.sharding.locks import Locks, contains, range_of
from ostraka.sharding.machine import AgingRows, GroupMachine, encode_txn
from ostraka.sharding.overlay import Overlay
from ostraka.sharding.range_copy import is_valid, load_versions, newest_rows, read_versions
from ostraka.sharding.rows import PreparedTxn, ShardState

MAX_ROWS_TO_READ = 2_000
"""Approximate maximum number of rows that one query reads, so that others don't wait long. A large row counts more."""

MAX_CHANGES_TO_SCAN = 10_000
"""Maximum number of rows that are read to find out if a range has changed. Above it, the range counts as changed."""

SWEEP_CHANGES_PER_ENTRY: Final = 40
"""Maximum number of changes that each log entry reads, to remove compacted versions."""
SWEEP_CHANGES_PER_COMMAND: Final = 200
"""Maximum number of changes that each `CompactHistory` reads, to remove compacted versions."""

NO_LEASES: Final = Failure(
    Code.UNIMPLEMENTED,
    "ostraka: a sharded keyspace has no leases; put the key without one, or use the default keyspace; nothing was done",
)
INVALID_COPY: Final = Failure(
    Code.INVALID_ARGUMENT, "ostraka: the copied versions don't belong to the range; nothing was done"
)


_sub: Final = attrgetter("sub")
_decode_state: Final[Callable[[bytes], ShardState]] = msgspec.msgpack.Decoder(ShardState).decode


class Shard(GroupMachine):
    """The state machine of a data group."""

    def __init__(
        self, table: Table, group: GroupId, ranges: Sequence[tuple[KeyRange, int]], compacted: Timestamp = 0
    ) -> None:
        """Load the state from this table. `ranges` with their epochs, `compacted`: those of an empty table."""
        self._first_compacted: Final = compacted
        self.group: Final = group
        self._first_ranges: Final = ranges
        self.commands = {
            Prepare: self._prepare,
            Execute: self._execute,
            Reserve: self._reserve,
            Resolve: self._resolve,
            Floor: self._raise_floor,
            CompactHistory: self._compact,
            BeginCopy: self._begin_copy,
            Freeze: self._freeze,
            Load: self._load_versions,
            Adopt: self._adopt,
            Drop: self._drop,
        }
        super().__init__(table)

    def _load(self) -> None:
        table = self._table
        row = table.get(b"z")
        self._state = ShardState(self._first_compacted, self._first_compacted) if row is None else _decode_state(row)
        self._saved_state = row
        self._holdings = Holdings(table, self._first_ranges if row is None else ())
        self._locks = Locks(table)
        self._resolved = AgingRows(table, b"t")
        newest = next(iter(table.scan(b"h", b"i", reverse=True)), None)
        self._newest: Timestamp = 0 if newest is None else mvcc.decode_pair(newest[1]).mod_revision

    def _save(self) -> None:
        self._changes.sort(key=lambda change: change.revision)  # Changes of one revision stay in the order of `sub`.
        self._resolved.delete_before(self._state.floor)
        self._sweep(SWEEP_CHANGES_PER_ENTRY)
        self._holdings.save()
        if (row := encode(self._state)) != self._saved_state:
            self._table.put(b"z", row)
            self._saved_state = row

    def answer(self, query: Any) -> Any:
        state = self._state
        match query:
            case ReadAt():
                return self._read_at(query.query, query.timestamp)
            case ReadVersions():
                return read_versions(self._table, query)
            case ListHeldRanges():
                is_sweeping = state.sweep_from is not None and not self._holdings.are_copied
                newest = max(self._newest, state.floor)  # Only versions below the floor are ever removed.
                return HeldRanges(self._holdings.all(), state.floor, state.compacted, is_sweeping, newest)
            case Prepare():
                return self._prepare_refusal(query)
            case HasLocks():
                return self._locks.get(query.txn) is not None
            case ListPrepared():
                return self._locks.holders()
            case ReadHistory():
                return self._history(query)
            case _:
                raise TypeError(f"not a query of a data group: {query!r}")

    def _read_at(self, query: Range, timestamp: Timestamp) -> FoundAt | NotMine | Failure:
        if mvcc.is_point_read(query) and (newest := self._unchanged_since(query.key, timestamp)):
            return newest
        rest = mvcc.next_page(self._table, query.key, query.range_end, MAX_ROWS_TO_READ) if query.range_end else b""
        if rest:
            query = msgspec.structs.replace(query, range_end=rest)
        keys = range_of(query.key, query.range_end)
        if refused := self._holdings.refusal([keys], READABLE):
            return refused
        limited = mvcc.is_limited_before_sorting(query)
        unsorted = msgspec.structs.replace(
            query,
            revision=timestamp,
            limit=query.limit + 1 if limited else 0,
            sort_order=SortOrder.NONE,
            sort_target=SortTarget.KEY,
            keys_only=query.keys_only and query.sort_target != SortTarget.VALUE,
        )
        found = mvcc.read(self._table, unsorted, max(self._newest, timestamp), self._state.compacted)
        if isinstance(found, Failure):
            return found
        return FoundAt(found.kvs, found.count, tuple(sorted(self._locks.writers(keys))), rest)

    def _unchanged_since(self, key: bytes, timestamp: Timestamp) -> FoundAt | None:
        """A fast path for the most frequent query: one key, whose newest version is not later than the timestamp."""
        if timestamp < self._state.compacted or self._holdings.at(key).holding not in READABLE:
            return None
        pair = mvcc.current(self._table, key)
        if pair is None or pair.mod_revision > timestamp:
            return None
        writer = self._locks.writer(key)
        return FoundAt((pair,), 1, () if writer is None else (writer,))

    def _history(self, query: ReadHistory) -> HistoryPage:
        """Changes in the order of revisions. Those of transactions that are not resolved yet are missing."""
        compacted = self._state.compacted or -1
        if query.first_revision < compacted:
            return HistoryPage([], query.first_revision - 1, compacted)
        pairs, upto = mvcc.read_history(self._table, query.first_revision, query.max_changes, query.max_bytes)
        changes = [Change(pair.mod_revision, pair.key, None, pair if pair.version else None) for pair in pairs]
        return HistoryPage(changes, UNDECIDED_REVISION if upto is None else upto, compacted)

    # ---- Locks and intents -------------------------------------------------------------------------------------------

    def _prepare(self, command: Prepare) -> Reply:
        if found := self.earlier_reply_or_refusal(command):
            return found
        return self._lock(command, command.reads, _in_order(command.writes), Prepared(self._index))

    def earlier_reply_or_refusal(self, command: Prepare) -> Reply | None:
        """The reply to a `Prepare` that gets no locks now; None if it gets them."""
        if known := self._earlier_reply(command.txn):
            return known
        if not all(write.key for write in command.writes):
            return error_messages.EMPTY_KEY
        return self._prepare_refusal(command)

    def write(self, writes: tuple[Write, ...], timestamp: Timestamp) -> None:
        """Write versions at this timestamp, for a transaction that commits in the present entry."""
        for write in _in_order(writes):
            self._write(write, timestamp)

    def _execute(self, command: Execute) -> Reply:
        """Execute a command on an overlay, which records its reads and writes. Then lock these, and keep the writes.

        The result is wrong if another transaction has locks on these keys. So the locks are checked before it is used.
        """
        if known := self._earlier_reply(command.txn):
            return known
        overlay = Overlay(self._table)
        response, writes = execute(overlay, command.command, command.txn.start, self._state.compacted)
        reads = tuple(overlay.reads)
        if reads:
            written = {range_of(write.key) for write in writes}
            reads = tuple([keys for keys in reads if keys not in written])
        if refused := self._not_lockable(reads, writes) or self._busy(reads, writes):
            return refused
        if isinstance(response, Failure):
            return response
        return self._lock(command, reads, writes, Executed(self._index, response))

    def _reserve(self, command: Reserve) -> Reply:
        """Lock ranges even if transactions are writing there. Otherwise, new writers could always come first."""
        if known := self._earlier_reply(command.txn):
            return known
        if refused := self._holdings.refusal([*command.reads, *map(range_of, command.writes)], LOCKABLE):
            return refused
        locks = self._locks
        writes = tuple([Write(key, b"", sub) for sub, key in enumerate(command.writes)])
        if (holder := locks.conflict((), writes)) is not None:
            return Busy(*locks.with_age(holder))
        writers = sorted({holder for keys in command.reads for holder in locks.writers(keys)})
        return self._lock(command, command.reads, writes, Reserved(tuple(map(locks.with_age, writers))))

    def _earlier_reply(self, txn: TxnId) -> Reply | None:
        """The reply to a repeated command, or to one that comes too late; None if the transaction is new."""
        if prepared := self._locks.get(txn):
            return prepared.reply
        if txn.start < self._state.floor or self._resolved.get(encode_txn(txn)) is not None:
            return TooLate()
        return None

    def _prepare_refusal(self, command: Prepare) -> Reply | None:
        """The reason why this transaction can't have its locks now, or None."""
        reads, writes, start = command.reads, command.writes, command.txn.start
        if refused := self._not_lockable(reads, writes):
            return refused
        for keys in reads:  # Checked before the locks: if something has changed, there is nothing to wait for.
            if changed_since(self._table, keys, start):
                return Changed(keys)
        return self._busy(reads, writes)

    def _not_lockable(self, reads: Sequence[KeyRange], writes: Sequence[Write]) -> NotMine | None:
        """The refusal if this group gives no locks on one of these keys, or None."""
        for write in writes:
            held = self._holdings.at(write.key)
            if held.holding not in LOCKABLE:
                return NotMine(range_of(write.key), held.epoch)
        return self._holdings.refusal(reads, LOCKABLE)

    def _busy(self, reads: Sequence[KeyRange], writes: Sequence[Write]) -> Busy | None:
        """The refusal if another transaction has a conflicting lock, or None."""
        holder = self._locks.conflict(reads, writes)
        if holder is None:
            return None
        prepared = self._locks.get(holder)
        assert prepared is not None, f"{holder} has locks"
        return Busy(holder, prepared.first_start)

    def _lock(
        self,
        command: Prepare | Execute | Reserve,
        reads: tuple[KeyRange, ...],
        writes: tuple[Write, ...],
        reply: Prepared | Executed | Reserved,
    ) -> Reply:
        self._locks.add(command.txn, PreparedTxn(command.first_start, reads, writes, reply))
        return reply

    def _resolve(self, command: Resolve) -> Reply:
        for txn, timestamp in command.outcomes:
            prepared = self._locks.remove(txn)
            if prepared is None:
                continue
            if timestamp != ABORTED:
                for write in prepared.writes:
                    self._write(write, timestamp)
            if txn.start >= self._state.floor:  # The floor refuses all others.
                self._resolved.add(encode_txn(txn), b"")
        return Done()

    def _write(self, write: Write, timestamp: Timestamp) -> None:
        """Turn an intent into a version. The deletion of a key that does not exist changes nothing."""
        key, value, sub = write
        if value is None:
            deleted = mvcc.delete_range(self._table, DeleteRange(key), timestamp, sub)
            assert not isinstance(deleted, Failure), f"deletion of {key!r}: {deleted}"
            self._changes += [Change(timestamp, key, old, None) for old in deleted]
        else:
            done = mvcc.put(self._table, Put(key, value), timestamp, sub)
            assert isinstance(done, tuple), f"put of {key!r}: {done}"
            old, new = done
            self._changes.append(Change(timestamp, key, old, new))
        self._newest = max(self._newest, timestamp)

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
        if type(done) is Done and command.timestamp > state.compacted:
            start = compaction.sweep_start(state.compacted)
            state.sweep_from = start if state.sweep_from is None else min(state.sweep_from, start)
            state.compacted = command.timestamp
        self._sweep(SWEEP_CHANGES_PER_COMMAND)
        return done

    def _sweep(self, max_changes: int) -> None:
        """Remove some compacted versions, but none while a range is copied.

        Otherwise a copy could have a key without its deletion, or a repeated `Load` could bring the key back.
        """
        state = self._state
        if state.sweep_from is not None and not self._holdings.are_copied:
            tracked = TrackedTable(self._table)
            state.sweep_from = compaction.sweep(tracked, state.sweep_from, state.compacted, max_changes)

    # ---- Moves of ranges ---------------------------------------------------------------------------------------------

    def _begin_copy(self, command: BeginCopy) -> Reply:
        if refused := self._holdings.outdated(command, READABLE):
            return refused
        held = self._holdings.at(command.range.start)
        if (held.holding, held.epoch) != (Holding.FROZEN, command.epoch):  # It was copied before, up to this point.
            self._holdings.hold(command, Holding.COPIED)
        return Done()

    def _freeze(self, command: Freeze) -> Reply:
        if refused := self._holdings.outdated(command, READABLE):
            return refused
        self._holdings.hold(command, Holding.OWNED if command.undo else Holding.FROZEN)
        return Frozen(self._locks.holders_in(command.range))

    def _load_versions(self, command: Load) -> Reply:
        if not is_valid(command):
            return INVALID_COPY
        if refused := self._holdings.arrival_error(command):
            return refused
        if self._holdings.at(command.range.start).holding != Holding.OWNED:
            self._holdings.hold(command, Holding.ARRIVING)
            load_versions(self._table, command)
            self._newest = max([self._newest, *[each.mod_revision for each in command.versions]])
        return Loaded(self._index)

    def _adopt(self, command: Adopt) -> Reply:
        if refused := self._holdings.arrival_error(command):
            return refused
        self._holdings.hold(command, Holding.OWNED)
        state = self._state
        state.floor = max(state.floor, command.floor)
        state.compacted = max(state.compacted, command.compacted)
        state.sweep_from = compaction.sweep_start(0)  # The new versions are anywhere in the history.
        return Done()

    def _drop(self, command: Drop) -> Reply:
        if refused := self._holdings.outdated(command, set(Holding) - set(LOCKABLE)):
            return refused
        self._holdings.hold(command, Holding.DROPPED)
        return Done()


def _in_order(writes: tuple[Write, ...]) -> tuple[Write, ...]:
    """The writes in the order of `sub`."""
    return writes if len(writes) < 2 else tuple(sorted(writes, key=_sub))


def changed_since(table: TableView, keys: KeyRange, timestamp: Timestamp) -> bool:
    """True if a key of this range was changed after the timestamp, or if too many rows must be read to find out.

    It reads the range's newest versions and all changes since then at the same time, until one of them ends.
    """
    if keys.end == keys.start + b"\0":
        row = table.get(b"c" + keys.start) or table.get(b"d" + keys.start)
        return row is not None and mvcc.change_id_of(row) >= mvcc.encode_change_id(timestamp + 1, 0)
    newest = newest_rows(table, keys)
    changes = table.scan(b"h" + mvcc.encode_change_id(timestamp + 1, 0), b"i")
    read = 0
    for (_, row), (_, change) in islice(zip(newest, changes, strict=False), MAX_CHANGES_TO_SCAN):
        if mvcc.decode_pair(row).mod_revision > timestamp or contains(keys, mvcc.decode_pair(change).key):
            return True
        read += 1
    return read == MAX_CHANGES_TO_SCAN


def is_plain(command: Put) -> bool:
    """True for a put that has a key and no lease, and whose result does not depend on the key's earlier state."""
    keeps = command.ignore_value or command.ignore_lease
    return not (keeps or command.lease or command.prev_kv) and command.key != b""


def execute(
    table: Table, command: Put | DeleteRange | Txn, start: Timestamp, compacted: Timestamp
) -> tuple[Response | Failure, tuple[Write, ...]]:
    """Execute a command at UNDECIDED_REVISION. Returns its result and writes.

    `start`: a timestamp that the clock had when the command was received. Later ones are refused as future revisions.
    """
    changes: list[Change] = []
    done: Response | Failure
    match command:
        case Put(key, value) if is_plain(command):
            return PutDone(UNDECIDED_REVISION), (Write(key, value, 0),)  # The frequent case needs no execution.
        case Put():
            put = mvcc.put(table, command, UNDECIDED_REVISION, 0)
            if isinstance(put, Failure):
                return _without_leases(put), ()
            done = PutDone(UNDECIDED_REVISION, put[0] if command.prev_kv else None)
            changes = [Change(UNDECIDED_REVISION, command.key, *put)]
        case DeleteRange():
            deleted = mvcc.delete_range(table, command, UNDECIDED_REVISION, 0)
            if isinstance(deleted, Failure):
                return deleted, ()
            done = DeleteDone(UNDECIDED_REVISION, len(deleted), tuple(deleted) if command.prev_kv else ())
            changes = [Change(UNDECIDED_REVISION, old.key, old, None) for old in deleted]
        case Txn():
            if invalid := txns.txn_error(command):
                return invalid.failure, ()
            result, changes = txns.execute(table, command, UNDECIDED_REVISION - 1, compacted)
            if isinstance(result, Failure):
                return _without_leases(result), ()
            if any(revision > start for revision in _requested_revisions(command, result)):
                return error_messages.FUTURE_REVISION, ()
            done = with_revision(result, UNDECIDED_REVISION)
    return done, tuple([Write(each.key, each.new.value if each.new else None, sub) for sub, each in enumerate(changes)])


def _without_leases(failure: Failure) -> Failure:
    return NO_LEASES if failure == error_messages.LEASE_NOT_FOUND else failure


def _requested_revisions(command: Txn, done: TxnDone) -> Iterator[int]:
    """The revisions at which the executed branches have read."""
    for operation, response in zip(command.success if done.succeeded else command.failure, done.responses, strict=True):
        if isinstance(operation, Range):
            yield operation.revision
        elif isinstance(operation, Txn) and isinstance(response, TxnDone):
            yield from _requested_revisions(operation, response)


def with_revision(response: Response, revision: int) -> Response:
    """The reply to an executed command, with the commit timestamp in place of UNDECIDED_REVISION.

    UNDECIDED_REVISION - 1 is replaced, too: operations of a `Txn` before its first change report it.
    """

    def decided(number: int) -> int:
        return revision if number >= UNDECIDED_REVISION - 1 else number

    def decided_pairs(pairs: Iterable[KeyValue]) -> tuple[KeyValue, ...]:
        return tuple(
            [
                KeyValue(
                    each.key,
                    decided(each.create_revision),
                    decided(each.mod_revision),
                    each.version,
                    each.value,
                    each.lease,
                )
                for each in pairs
            ]
        )

    match response:
        case PutDone():
            previous = decided_pairs([response.previous])[0] if response.previous else None
            return PutDone(decided(response.revision), previous)
        case RangeDone():
            return RangeDone(decided(response.revision), decided_pairs(response.kvs), response.more, response.count)
        case DeleteDone():
            return DeleteDone(decided(response.revision), response.deleted, decided_pairs(response.previous))
        case TxnDone():
            responses = tuple([with_revision(each, revision) for each in response.responses])
            return TxnDone(decided(response.revision), response.succeeded, responses)
