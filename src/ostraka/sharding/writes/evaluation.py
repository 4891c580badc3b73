"""Evaluation of commands on a snapshot, for commands whose keys belong to several groups.

The result is correct at the snapshot's timestamp. `Prepare` checks that the keys that the command has read do not
change before the commit.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from ostraka.database import results
from ostraka.database.commands import (
    Compare,
    DeleteRange,
    Failure,
    LeaseId,
    Operation,
    Put,
    Range,
    RangeDone,
    Response,
    Txn,
    TxnDone,
)
from ostraka.database.error_messages import LEASE_NOT_FOUND, RESULTS_TOO_LARGE
from ostraka.database.etcd_enums import CompareTarget
from ostraka.database.lease import row_key
from ostraka.database.mvcc import OPEN_END, append_change, put_error
from ostraka.database.results import ResultBudget
from ostraka.model.ids import GroupId
from ostraka.sharding.commands import UNDECIDED_REVISION, KeyRange, ListHeldRanges, Snapshot, Timestamp, Write
from ostraka.sharding.groups.execution import as_txn, execute, is_blind, response_to
from ostraka.sharding.groups.locks import merged, overlap
from ostraka.sharding.groups.overlay import DELETION_TOO_LARGE, Overlay
from ostraka.sharding.read_memory import Share
from ostraka.sharding.reads import RANGE_TOO_LARGE, read_snapshot
from ostraka.sharding.routing import keys_of, parts_of
from ostraka.sharding.steps import Ask, Work

Evaluated = tuple[Response | Failure, Sequence[Write], Sequence[KeyRange]]
"""The command's result, its writes, and the keys that it has read."""


class Evaluation:
    """The execution of one command on the keys as they were at a snapshot's timestamp. Nothing is changed.

    It loads only the keys that the writes depend on. Reads that can't see the command's writes go to the groups.
    """

    def __init__(self, ledger: GroupId, snapshot: Snapshot, command: Put | DeleteRange | Txn, share: Share) -> None:
        self._ledger: Final = ledger
        self._snapshot: Final = snapshot
        self._command: Final = command
        self._share: Final = share
        self._parts: Final = list(parts_of(command))
        self._written: list[KeyRange] = []
        if any(isinstance(part, Range) for part in self._parts):
            self._written = merged([keys_of(part) for part in self._parts if isinstance(part, Put | DeleteRange)])

    def run(self, leases: Sequence[LeaseId] = ()) -> Work[Evaluated]:
        """`leases`: those of the command that exist."""
        if isinstance(self._command, Put) and self._command.lease and not leases:
            return put_error(self._command) or LEASE_NOT_FOUND, (), ()  # In a `Txn`, etcd looks for the key first.
        reading = [part for part in self._parts if not (isinstance(part, Put) and is_blind(part))]
        needed = [part for part in reading if not (isinstance(part, Range) and self._is_independent(part))]
        loaded = Overlay(_NoRows(), is_limited=False)
        for lease in leases:
            loaded.put(row_key(lease), b"")
        for keys_only in (False, True):
            for start, end in merged([keys_of(part) for part in needed if _needs_values(part) != keys_only]):
                query = Range(start, b"" if end == start + b"\0" else end or OPEN_END, keys_only=keys_only)
                found = yield from self._read(query)
                if isinstance(found, Failure):
                    is_deletion = keys_only and any(isinstance(part, DeleteRange) for part in needed)
                    return DELETION_TOO_LARGE if is_deletion and found is RESULTS_TOO_LARGE else found, (), ()
                for pair in found.kvs:
                    if loaded.get(b"c" + pair.key) is None:
                        append_change(loaded, pair, 0)
        txn, table, budget = as_txn(self._command), Overlay(loaded), ResultBudget()
        compacted = 0
        if any(isinstance(part, Range) and part.revision for part in reading):
            compacted = (yield Ask(self._ledger, ListHeldRanges())).compacted or -1
            txn = _with_future_revisions(txn, self._snapshot.timestamp)
        done, writes = execute(table, txn, self._snapshot.timestamp, compacted, budget)
        if isinstance(done, TxnDone):
            self._share.add(max(budget.result_bytes - self._share.used, 0))  # They replace what was loaded.
            done = yield from self._with_independent_reads(txn, done)
        if isinstance(done, Failure):
            return done, (), ()
        read = set(map(keys_of, reading))  # A blind put does not depend on its key.
        return response_to(self._command, done), writes, [keys for keys in table.reads if keys in read]

    def _is_independent(self, query: Range) -> bool:
        """True if no write of the command can change the answer."""
        keys, written = keys_of(query), self._written
        place = bisect_left(written, keys)
        return query.revision > 0 or not any(overlap(keys, each) for each in written[max(place - 1, 0) : place + 1])

    def _read(self, query: Range) -> Work[RangeDone | Failure]:
        at = query.revision if query.revision > 0 else self._snapshot.timestamp
        found = yield from read_snapshot(self._ledger, self._snapshot, query, at, self._share, results.MAX_RESULT_BYTES)
        return RESULTS_TOO_LARGE if found is RANGE_TOO_LARGE else found

    def _with_independent_reads(self, command: Txn, done: TxnDone) -> Work[TxnDone | Failure]:
        """Answer the reads whose keys were not loaded."""
        responses: list[Response] = []
        for operation, response in zip(
            command.success if done.succeeded else command.failure, done.responses, strict=True
        ):
            found: Response | Failure = response
            if isinstance(operation, Range) and self._is_independent(operation):
                found = yield from self._read(operation)
                if isinstance(found, RangeDone):
                    found = replace(found, revision=response.revision)
            elif isinstance(operation, Txn) and isinstance(response, TxnDone):
                found = yield from self._with_independent_reads(operation, response)
            if isinstance(found, Failure):
                return found
            responses.append(found)
        return TxnDone(done.revision, done.succeeded, tuple(responses))


def _with_future_revisions(command: Txn, now: Timestamp) -> Txn:
    """Replace revisions after `now` by one that `execute` refuses. So the first invalid read decides the error."""

    def marked(operation: Operation | None) -> Operation | None:
        if isinstance(operation, Range) and operation.revision > now:
            return replace(operation, revision=UNDECIDED_REVISION)
        return _with_future_revisions(operation, now) if isinstance(operation, Txn) else operation

    return Txn(command.compares, tuple(map(marked, command.success)), tuple(map(marked, command.failure)))


def _needs_values(part: Compare | Put | Range | DeleteRange) -> bool:
    if isinstance(part, Compare):
        return part.target == CompareTarget.VALUE
    return part.prev_kv if isinstance(part, DeleteRange) else True


class _NoRows:
    """An empty `model.machine.TableView`."""

    def get(self, key: bytes) -> None:
        return None

    def scan(self, start: bytes, stop: bytes | None, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return iter(())
