"""Execution of a put, a deletion or an etcd transaction on an overlay, before the ledger has assigned its revision."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from ostraka.database import error_messages
from ostraka.database import txn as txns
from ostraka.database.commands import (
    DeleteDone,
    DeleteRange,
    Failure,
    KeyValue,
    Operation,
    Put,
    PutDone,
    Range,
    RangeDone,
    Response,
    Txn,
    TxnDone,
)
from ostraka.database.results import ResultBudget
from ostraka.sharding.commands import UNDECIDED_REVISION, BatchCommitted, Timestamp, Write, value_with
from ostraka.sharding.groups.overlay import DELETION_TOO_LARGE, KEPT_VALUES_TOO_LARGE, Overlay, TooManyDeletions

LIMIT_ERRORS: Final = (
    error_messages.RESULTS_TOO_LARGE,
    error_messages.READS_TOO_MANY,
    DELETION_TOO_LARGE,
    KEPT_VALUES_TOO_LARGE,
)
"""The errors of commands that are too large."""


PROVISIONAL: Final = UNDECIDED_REVISION - (1 << 32)
"""The revision before a batch while its coordinator executes it. See `moved_to`."""


def is_blind(command: Put) -> bool:
    """True for a put that has a key, and whose result does not depend on the key's earlier state."""
    return not (command.ignore_value or command.ignore_lease or command.prev_kv) and command.key != b""


def is_plain(command: Put) -> bool:
    """True for a blind put without a lease."""
    return not command.lease and is_blind(command)


def plain_writes(command: Txn) -> tuple[Write, ...]:
    """The writes of a valid transaction that has only plain puts, and so needs no execution. Otherwise none."""
    puts = [operation for operation in command.success if isinstance(operation, Put) and is_plain(operation)]
    if command.compares or len(puts) < len(command.success) or txns.txn_error(command):
        return ()
    return tuple([Write(put.key, put.value, sub) for sub, put in enumerate(puts)])


def as_txn(command: Put | DeleteRange | Txn) -> Txn:
    """The command as a transaction. `response_to` turns its result into that of the command."""
    return command if isinstance(command, Txn) else Txn((), (command,))


def response_to(command: Put | DeleteRange | Txn, done: TxnDone) -> Response:
    """The result of a command that was executed `as_txn`."""
    return done if isinstance(command, Txn) else done.responses[0]


def execute(
    table: Overlay, command: Txn, start: Timestamp, compacted: Timestamp, budget: ResultBudget | None
) -> tuple[TxnDone | Failure, tuple[Write, ...]]:
    """Execute a transaction at UNDECIDED_REVISION. Returns its result and writes.

    `start`: a timestamp that the clock had when the command was received. Later ones are refused as future revisions.
    `budget`: see `txn.execute`. After `RESULTS_OMITTED`, the checks and the reads are incomplete.
    """
    if writes := plain_writes(command):
        return TxnDone(UNDECIDED_REVISION, True, (PutDone(UNDECIDED_REVISION),) * len(writes)), writes
    if invalid := txns.txn_error(command):
        return invalid.failure, ()
    try:
        done, changes = txns.execute(table, command, UNDECIDED_REVISION - 1, compacted, budget)
    except TooManyDeletions:
        return DELETION_TOO_LARGE, ()
    if isinstance(done, Failure):
        return done, ()
    executed = list(_executed_operations(command, done))
    if any(isinstance(operation, Range) and operation.revision > start for operation in executed):
        return error_messages.FUTURE_REVISION, ()
    kept = {operation.key for operation in executed if isinstance(operation, Put) and operation.ignore_value}
    if kept and not table.keep([len(change.new.value) for change in changes if change.new and change.key in kept]):
        return KEPT_VALUES_TOO_LARGE, ()
    return done, tuple(
        [
            Write(change.key, value_with(change.new.value, change.new.lease) if change.new else None, sub)
            for sub, change in enumerate(changes)
        ]
    )


def without_results(command: Txn) -> Txn:
    """A transaction that reads and writes the same keys, and has the same errors, but returns no keys."""

    def reduced(operation: Operation | None) -> Operation | None:
        if isinstance(operation, Txn):
            return without_results(operation)
        if isinstance(operation, Range):
            return replace(operation, count_only=True)
        return None if operation is None else replace(operation, prev_kv=False)

    return Txn(command.compares, tuple(map(reduced, command.success)), tuple(map(reduced, command.failure)))


def _executed_operations(command: Txn, done: TxnDone) -> Iterator[Operation | None]:
    """The operations of the executed branches, with those of nested transactions."""
    for operation, response in zip(command.success if done.succeeded else command.failure, done.responses, strict=True):
        if isinstance(operation, Txn) and isinstance(response, TxnDone):
            yield from _executed_operations(operation, response)
        else:
            yield operation


def has_changes(response: Response) -> bool:
    """True if the command with this result has written something."""
    if isinstance(response, TxnDone):
        return any(map(has_changes, response.responses))
    return isinstance(response, PutDone) or (isinstance(response, DeleteDone) and response.deleted > 0)


def revision_after(outcome: BatchCommitted, index: int) -> Timestamp:
    """The keyspace's revision after a transaction of a batch. Only changes count."""
    return outcome.before + index + 1 - bisect_right(outcome.skipped, index) - bisect_right(outcome.unchanged, index)


def moved_to(response: Response, revision: Timestamp) -> Response:
    """The result of a transaction of a batch, with true revisions in place of `PROVISIONAL` ones."""
    return _shifted(response, revision - response.revision)


def _shifted(response: Response, shift: int) -> Response:
    revision = response.revision + shift
    if isinstance(response, PutDone):
        return PutDone(revision, response.previous and _shifted_pair(response.previous, shift))
    if isinstance(response, TxnDone):
        return TxnDone(revision, response.succeeded, tuple([_shifted(inner, shift) for inner in response.responses]))
    if isinstance(response, RangeDone):
        return RangeDone(revision, tuple([_shifted_pair(pair, shift) for pair in response.kvs]), False, response.count)
    return DeleteDone(revision, response.deleted, tuple([_shifted_pair(pair, shift) for pair in response.previous]))


def _shifted_pair(pair: KeyValue, shift: int) -> KeyValue:
    if pair.mod_revision < PROVISIONAL:
        return pair
    created = pair.create_revision + (shift if pair.create_revision >= PROVISIONAL else 0)
    return KeyValue(pair.key, created, pair.mod_revision + shift, pair.version, pair.value, pair.lease)


def committed_at(response: Response, revision: int) -> Response:
    """The result for the client. As in etcd, operations before the first change have the revision before."""
    if not (isinstance(response, TxnDone) and has_changes(response)):
        return with_revision(response, revision)
    first = next(index for index, inner in enumerate(response.responses) if has_changes(inner))
    before = [with_revision(inner, revision - 1) for inner in response.responses[:first]]
    after = [with_revision(inner, revision) for inner in response.responses[first + 1 :]]
    return TxnDone(revision, response.succeeded, (*before, committed_at(response.responses[first], revision), *after))


def with_revision(response: Response, revision: int) -> Response:
    """The reply to an executed command, with this revision in place of UNDECIDED_REVISION.

    UNDECIDED_REVISION - 1 is replaced, too: operations of a `Txn` before its first change report it.
    """

    if isinstance(response, PutDone) and response.previous is None and response.revision == UNDECIDED_REVISION:
        return PutDone(revision)

    if response.revision < UNDECIDED_REVISION - 1 and isinstance(response, TxnDone):
        return response

    def decided(number: int) -> int:
        return revision if number >= UNDECIDED_REVISION - 1 else number

    def decided_pairs(pairs: Iterable[KeyValue]) -> tuple[KeyValue, ...]:
        return tuple(
            [
                KeyValue(
                    pair.key,
                    decided(pair.create_revision),
                    decided(pair.mod_revision),
                    pair.version,
                    pair.value,
                    pair.lease,
                )
                if pair.mod_revision >= UNDECIDED_REVISION - 1
                else pair
                for pair in pairs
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
            responses = tuple([with_revision(inner, revision) for inner in response.responses])
            return TxnDone(decided(response.revision), response.succeeded, responses)
