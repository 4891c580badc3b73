"""Tickets: small transactions in the form that `batches` need, as conditions and writes of single keys.

A ticket describes only the expected case of a request, such as the first branch of an etcd transaction. So its result
is known in advance, and the groups need not execute anything.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from ostraka.database.commands import Compare, DeleteDone, DeleteRange, Put, PutDone, Response, Txn, TxnDone
from ostraka.database.etcd_enums import CompareResult, CompareTarget
from ostraka.database.txn import txn_error
from ostraka.sharding.commands import ABORTED, MAX_PART_KEYS, KeyRange, Timestamp, Value, bytes_of, value_with
from ostraka.sharding.groups.execution import is_blind
from ostraka.sharding.groups.locks import is_one_key

MAX_TICKET_BYTES: Final = 64 << 10
"""Maximum size of the keys and values of a ticket. A larger transaction gains little from a batch."""


class Ticket:
    """A transaction that waits for its batch."""

    def __init__(
        self,
        values: dict[bytes, Value],
        compares: Sequence[Compare] = (),
        reads: Sequence[bytes] = (),
        request: tuple[bytes, Timestamp, Timestamp] = (b"", 0, 0),
    ) -> None:
        """`values`: those to write. `request`: the id, start and first start of an interactive transaction."""
        self.values = values
        self.compares = compares
        self.reads = reads
        self.request = request
        self.permissions = 0  # The version of users and roles: see `permissions.permitted`.
        self.timestamp: Timestamp = ABORTED  # The commit timestamp, once it is known.
        self.is_in_doubt = False  # True if the ledger was asked to commit it, and has not answered.
        self.size = sum(map(len, reads)) if reads else 0
        for key, value in values.items():
            self.size += len(key) + len(bytes_of(value))
        for compare in compares:
            self.size += len(compare.key) + len(compare.value)

    @property
    def is_small(self) -> bool:
        """True if it may join a batch."""
        keys = max(len(self.values), len(self.compares), len(self.reads))
        return self.size <= MAX_TICKET_BYTES and keys <= MAX_PART_KEYS


def ticket_of_command(command: Put | DeleteRange | Txn) -> Ticket | None:
    """The ticket for the case that all comparisons are true and all deleted keys exist. None: it has no ticket."""
    operations, compares = (command.success, [*command.compares]) if isinstance(command, Txn) else ((command,), [])
    if isinstance(command, Txn) and (txn_error(command) or any(each.range_end for each in compares)):
        return None
    values: dict[bytes, Value] = {}
    for each in operations:
        if isinstance(each, Put) and is_blind(each):
            values[each.key] = value_with(each.value, each.lease)
        elif isinstance(each, DeleteRange) and not (each.range_end or each.prev_kv):
            values[each.key] = None
            compares.append(Compare(each.key, b"", CompareTarget.VERSION, CompareResult.GREATER, 0))
    return Ticket(values, compares) if len(values) == len(operations) > 0 else None


def ticket_of_commit(
    reads: Iterable[KeyRange], values: dict[bytes, Value], request: tuple[bytes, Timestamp, Timestamp]
) -> Ticket | None:
    """The ticket of an interactive transaction. None: it has read a range."""
    return Ticket(values, (), [each.start for each in reads], request) if all(map(is_one_key, reads)) else None


def expected_response(command: object, revision: Timestamp) -> Response:
    """The result of a command whose ticket has committed."""
    if isinstance(command, Txn):
        return TxnDone(revision, True, tuple([expected_response(each, revision) for each in command.success]))
    return PutDone(revision) if isinstance(command, Put) else DeleteDone(revision, 1)
