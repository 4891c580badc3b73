"""The commands that only releases up to 0.4.0 propose.

Stored logs have such commands, and so has an old directory's log until its version rises. Their effects must never
change.

Evidence: the stored log `earlier_sharded_commands` of tests/releases/logs.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from typing import Any, Final, Protocol

from ostraka.database import error_messages, mvcc
from ostraka.database.commands import (
    Command,
    Failure,
    Put,
    PutDone,
    Reply,
    Response,
)
from ostraka.database.results import ResultBudget
from ostraka.database.txn import holds
from ostraka.model.ids import Index
from ostraka.model.machine import Table
from ostraka.sharding.commands import (
    MAX_PART_KEYS,
    OMITTED,
    UNDECIDED_REVISION,
    BatchOutcome,
    BatchPrepared,
    Busy,
    Decide,
    DecideBatch,
    DecideBatchWithSpans,
    Execute,
    Executed,
    ExecutedBefore,
    ExecuteIfSmall,
    ExecuteWithinLimits,
    KeyRange,
    NotMine,
    Outcome,
    Part,
    PrepareBatch,
    Timestamp,
    TooManyKeys,
    TxnId,
    Write,
)
from ostraka.sharding.groups import deletions
from ostraka.sharding.groups.execution import (
    as_txn,
    execute,
    is_plain,
    response_to,
    with_revision,
    without_results,
)
from ostraka.sharding.groups.locks import Locks, is_one_key, range_of
from ostraka.sharding.groups.overlay import Overlay
from ostraka.sharding.groups.registry import Registry
from ostraka.sharding.groups.rows import LedgerState, PreparedTxn, ShardState

MAX_ENTRY_DELETED_BYTES = 16 << 20
"""Size of the keys that the commands of one entry try to delete, above which later `ExecuteWithinLimits` fail.

It also limits the prepared writes of a group, since one `Resolve` may turn all of them into versions.
"""
SMALL_DELETION_BYTES: Final = 64 << 10
"""Commands that delete or keep fewer bytes never fail because of the prepared writes of other transactions."""


class _Shard(Protocol):
    """The methods of `shard.Shard` that these commands share with the current ones."""

    def earlier_reply(self, txn: TxnId) -> Reply | None: ...
    def is_lockable(self, key: bytes) -> bool: ...
    def are_unchanged(self, keys: list[bytes], start: Timestamp) -> bool: ...
    def not_lockable(self, reads: Sequence[KeyRange], writes: Sequence[Write]) -> NotMine | None: ...
    def busy(self, reads: Sequence[KeyRange], writes: Sequence[Write]) -> Busy | None: ...
    def write_version(self, write: Write, timestamp: Timestamp, sub: int) -> None: ...


class EarlierCommands:
    """Executes the commands of earlier releases in one data group."""

    def __init__(self, shard: _Shard, table: Table, locks: Locks, state: ShardState) -> None:
        self._shard: Final = shard
        self._table: Final = table
        self._locks: Final = locks
        self._state: Final = state
        self.commands: Final[dict[type[Command], Callable[[Any], Reply]]] = {
            PrepareBatch: self._prepare_batch,
            Execute: self._execute,
            ExecuteWithinLimits: self._execute,
            ExecuteIfSmall: self._execute,
        }

    def begin(self, index: Index) -> None:
        """Prepare for the commands of an entry."""
        self._index = index
        # The entry's limits for results: for `Execute` at False, and for `ExecuteWithinLimits` at True.
        self._budgets: dict[bool, ResultBudget] = {}
        self._deleted_bytes, self._rows_to_try = 0, deletions.ROWS_PER_ENTRY

    def _prepare_batch(self, command: PrepareBatch) -> Reply:
        """Lock the keys of many transactions as those of one. It counts as the oldest, since it waits for no lock."""
        if earlier := self._shard.earlier_reply(command.txn):
            return earlier
        reads: list[bytes] = []
        writes: dict[bytes, Write] = {}
        refused: list[int] = []
        for part in command.parts:
            if not self.accepts(part, writes):
                refused.append(part.place)
                continue
            reads += part.reads
            for compare in part.compares:
                reads.append(compare.key)
            for write in part.writes:
                writes[write.key] = write
        reply = BatchPrepared(self._index, tuple(refused))
        shared = tuple([range_of(key) for key in reads if key not in writes])
        self._locks.add(command.txn, PreparedTxn(0, shared, tuple(writes.values()), reply))
        self._state.prepared = self._index
        return reply

    def accepts(self, part: Part, written: Container[bytes]) -> bool:
        """True if a part of a batch passes the checks of a `Prepare`. `written`: the intents of earlier parts.

        It may write what earlier parts have read, because it commits after them.
        """
        for write in part.writes:
            if not (self._may_read(write.key, written) and self._locks.is_free(write.key)):
                return False
        for compare in part.compares:
            if not (self._may_read(compare.key, written) and holds(compare, mvcc.current(self._table, compare.key))):
                return False
        return all(self._may_read(key, written) for key in part.reads) and self._shard.are_unchanged(
            part.reads, part.start
        )

    def _may_read(self, key: bytes, written: Container[bytes]) -> bool:
        """True if a part of a batch can get a shared lock on this key."""
        if key in written or self._locks.writer(key) is not None or self._locks.is_in_deleted_range(key):
            return False
        return self._shard.is_lockable(key)

    def write_parts(self, writes: Sequence[Write], first: Timestamp, skipped: Container[int]) -> None:
        """Write the versions of a batch's transactions, whose timestamps begin with `first`."""
        for write in writes:
            index = write.sub // MAX_PART_KEYS
            if index not in skipped:
                self._shard.write_version(write, first + index, write.sub % MAX_PART_KEYS)

    def _execute(self, command: Execute) -> Reply:
        """Execute a command on an overlay, which records its reads and writes. Then lock these, and keep the writes.

        The result is wrong if another transaction has locks on these keys. So the locks are checked before it is used.
        """
        if earlier := self._shard.earlier_reply(command.txn):
            return earlier
        asked = command.command
        if isinstance(command, ExecuteIfSmall):
            limit = max(self._rows_to_try, deletions.MIN_ROWS)
            cost = deletions.deletion_cost(self._table, asked, limit)
            self._rows_to_try -= cost
            if cost > limit:
                return TooManyKeys()
        response: Response | Failure
        reads: tuple[KeyRange, ...] = ()
        writes: tuple[Write, ...]
        if isinstance(asked, Put) and is_plain(asked):  # The frequent case needs no execution.
            response, writes = PutDone(UNDECIDED_REVISION), (Write(asked.key, asked.value, 0),)
        else:
            response, reads, writes = self._try(command)
        if refused := self._shard.not_lockable(reads, writes) or self._shard.busy(reads, writes):
            return refused
        if isinstance(response, Failure):
            return response
        reply = Executed(self._index, response)
        self._locks.add(command.txn, PreparedTxn(command.first_start, reads, writes, reply))
        self._state.prepared = self._index
        return reply

    def _try(self, command: Execute) -> tuple[Response | Failure, tuple[KeyRange, ...], tuple[Write, ...]]:
        """The result of a command on the newest versions, the other keys that it reads, and its writes.

        A plain `Execute` has no limits, since its release executed it in any case. Only its result may be omitted.
        """
        strict, start, compacted = isinstance(command, ExecuteWithinLimits), command.txn.start, self._state.compacted
        if strict and self._deleted_bytes > MAX_ENTRY_DELETED_BYTES:
            return error_messages.TOO_MANY_REQUESTS, (), ()
        if strict not in self._budgets:
            self._budgets[strict] = ResultBudget(strict)
            self._budgets[strict].awaited = False  # The result is part of the state, so all replicas decide alike.
        txn, overlay = as_txn(command.command), Overlay(self._table, strict)
        done, writes = execute(overlay, txn, start, compacted, self._budgets[strict])
        is_omitted = done == error_messages.RESULTS_OMITTED
        if is_omitted:
            overlay = Overlay(self._table, strict)
            done, writes = execute(overlay, without_results(txn), start, compacted, None)
        size = overlay.deleted_bytes + overlay.kept_bytes
        self._deleted_bytes += size
        is_large = strict and size > SMALL_DELETION_BYTES and not isinstance(done, Failure)
        if is_large and self._locks.intent_bytes() > MAX_ENTRY_DELETED_BYTES:
            return error_messages.TOO_MANY_REQUESTS, (), ()
        written = {write.key for write in writes}
        reads = tuple([keys for keys in overlay.reads if not (is_one_key(keys) and keys.start in written)])
        if isinstance(done, Failure):
            return done, reads, writes
        response = OMITTED if is_omitted else with_revision(response_to(command.command, done), UNDECIDED_REVISION)
        return response, reads, writes


class _Ledger(Protocol):
    """The methods of `ledger.Ledger` that these commands share with the current ones."""

    def executed(self, request: bytes) -> ExecutedBefore | None: ...
    def is_too_late(self, request: bytes, start: Timestamp, first_start: Timestamp) -> bool: ...
    def remember(self, request: bytes, timestamp: Timestamp, first_start: Timestamp) -> None: ...
    def record(self, command: Decide, outcome: Outcome) -> None: ...


class EarlierBatches:
    """`DecideBatch` in one ledger."""

    def __init__(self, ledger: _Ledger, state: LedgerState, registry: Registry) -> None:
        self._ledger: Final = ledger
        self._state: Final = state
        self._registry: Final = registry

    def decide(self, command: DecideBatch, keys: EarlierCommands) -> Outcome:
        """Commit a batch. `keys` has the ledger's own keys."""
        ledger, first, skipped = self._ledger, self._state.clock + 1, set(command.skipped)
        spans = command.spans if isinstance(command, DecideBatchWithSpans) else None
        for lease, indexes, size in command.leases:
            if not self._registry.attach(lease, size, spans):
                skipped.update(indexes)
        own = {part.place: part for part in command.own}
        for index in sorted({*own, *command.requests} - skipped):
            part, (request, start, first_start) = own.get(index), command.requests.get(index, (b"", 0, 0))
            is_refused = request != b"" and (
                ledger.executed(request) is not None or ledger.is_too_late(request, start, first_start)
            )
            if is_refused or (part is not None and not keys.accepts(part, ())):
                skipped.add(index)
                continue
            if part is not None:
                keys.write_parts(part.writes, first, ())
            if request:
                ledger.remember(request, first + index, first_start)
        self._state.clock += command.count
        outcome = BatchOutcome(first, tuple(sorted(skipped)))
        ledger.record(command.decide, outcome)
        return outcome
