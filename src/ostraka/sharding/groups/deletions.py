"""The removal of the keys in a transaction's deleted ranges, a part with each `Resolve`.

The ranges stay locked until their last key is removed. Readers, watches, backups and moves wait for the locks of any
committed transaction, so none of them sees a part of a deletion.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ostraka.database import mvcc
from ostraka.database.commands import DeleteRange, Operation, Txn
from ostraka.database.lease import attached_keys
from ostraka.model.machine import TableView
from ostraka.sharding.commands import DeletedRange
from ostraka.sharding.groups.locks import contains

ROWS_PER_ENTRY = 400
"""Rows that the deletions of ranges read in one log entry. A large row counts as several."""
MIN_ROWS: Final = 10
"""Rows that a command may delete at once even if earlier ones have used up the entry's limit."""


def current_rows(table: TableView, deleted: DeletedRange) -> Iterator[bytes]:
    """The current rows or stubs of the keys that a deletion concerns, in their order."""
    table = mvcc.without_values(table)
    if deleted.lease:
        return _leased_rows(table, deleted)
    return mvcc.current_rows(table, deleted.keys.start, deleted.keys.end or mvcc.OPEN_END)


def _leased_rows(table: TableView, deleted: DeletedRange) -> Iterator[bytes]:
    for key in attached_keys(table, deleted.lease, deleted.keys.start):
        if not contains(deleted.keys, key):
            return
        yield from mvcc.current_rows(table, key, b"")


def deletion_cost(table: TableView, command: Operation | None, limit: int) -> int:
    """The rows in the ranges that a command may delete. Counting ends above the limit."""
    cost = 0
    if isinstance(command, Txn):
        for operation in command.success + command.failure:
            cost += deletion_cost(table, operation, limit - cost)
    elif isinstance(command, DeleteRange) and command.range_end:
        for row in mvcc.current_rows(mvcc.without_values(table), command.key, command.range_end):
            cost += mvcc.row_cost(row)
            if cost > limit:
                break
    return cost
