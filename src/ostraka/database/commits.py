"""Commits of interactive transactions: the reads are validated, and the writes become one of etcd's transactions.

Follows:  Kung and Robinson, TODS '81, "On Optimistic Methods for Concurrency Control", §4 "Serial Validation".
Departs:  no write sets of earlier transactions are kept. Each key has the revision of its last change, even if it was
          deleted, until a compaction.
Evidence: tests/database/test_commits.py. Reasons: docs/decisions/0027-transactions-in-one-group.md.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from ostraka.database import error_messages, layout, mvcc
from ostraka.database.commands import Add, CommitTransaction, DeleteRange, Failure, Put, Range, Txn
from ostraka.database.results import Cost
from ostraka.model.decimal_text import add_to_text
from ostraka.model.machine import TableView

SHORT_RANGE_ROWS: Final = 32
"""Ranges with fewer rows are checked without the history, whose rows may be large."""

# Compiled code reads a constant of its own module much faster than an imported name.
_Add: Final = Add


def validate(
    table: TableView, commit: CommitTransaction, revision: int, oldest: int, uses_history: bool
) -> Txn | Failure:
    """The transaction that executes a commit's writes, or the reason to refuse it.

    `revision`: the store's. `oldest`: before this revision, a compaction or a restore may have removed changes.
    `uses_history`: the history is complete, and the entry is no older than `Feature.HISTORY_VALIDATION`.
    Before it, all rows of a long range count against the limit.
    """
    if commit.revision > revision:
        return error_messages.FUTURE_REVISION
    if commit.reads and commit.revision < oldest:
        return error_messages.SNAPSHOT_COMPACTED
    cost = Cost()
    for key, range_end in commit.reads:
        rows = mvcc.last_changes(table, key, range_end)
        if range_end and uses_history:
            rows = _until_proven(rows, table, Range(key, range_end), commit.revision)
        for row in rows:
            if mvcc.revision_of(row) > commit.revision:
                return error_messages.conflict(mvcc.decode_pair(row).key)
            if not cost.count_row(row):
                return error_messages.READS_TOO_MANY
    operations: list[Put | DeleteRange] = []
    for write in commit.writes:
        operation = _put_of_sum(table, write) if isinstance(write, _Add) else write
        if isinstance(operation, Failure):
            return operation
        operations.append(operation)
    return Txn((), tuple(operations))


def _until_proven(rows: Iterator[bytes], table: TableView, keys: Range, revision: int) -> Iterator[bytes]:
    """The rows of a range, until the history has shown that none has changed after the revision.

    A range with few keys may have very many deleted ones. The history may be long, too, so both are read in turn.
    """
    yield from islice(rows, SHORT_RANGE_ROWS)
    start, stop = mvcc.current_row_bounds(keys.key, keys.range_end)
    changes, credit = mvcc.history(table, revision + 1), 0
    for row in rows:
        yield row
        credit += mvcc.BYTES_PER_ROW_COST
        if credit > 0:
            change = next(changes, None)
            if change is None:
                return
            if start <= layout.CURRENT + change.key < stop:
                break
            credit -= mvcc.BYTES_PER_ROW_COST + len(change.key) + len(change.value)
    yield from rows


def needs_space(commit: CommitTransaction) -> bool:
    """True unless the commit only deletes."""
    return any(type(write) is not DeleteRange for write in commit.writes)


def _put_of_sum(table: TableView, add: Add) -> Put | Failure:
    old = mvcc.current(table, add.key)
    total = add_to_text(b"0" if old is None else old.value, add.amount)
    if total is None:
        return error_messages.not_a_number(add.key)
    return Put(add.key, total, 0 if old is None else old.lease)
