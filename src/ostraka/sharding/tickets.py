"""Tickets: small transactions of single keys, which commit in `batches`.

`ticket_of` chooses the way of each write: without a ticket, it takes the general one.

A group gets the writes of both branches, and returns the pairs that the choice and the results depend on. Then the
coordinator executes the tickets on top of each other. So the replicas execute nothing, and store no results.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from ostraka.database.commands import (
    DeleteDone,
    DeleteRange,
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
from ostraka.database.etcd_enums import CompareTarget
from ostraka.database.mvcc import is_point_read
from ostraka.database.txn import holds, is_read_only, txn_error
from ostraka.model.ids import GroupId
from ostraka.sharding.commands import (
    MAX_PART_KEYS,
    Age,
    Busy,
    KeyRange,
    Leased,
    SessionRequest,
    Timestamp,
    Value,
    value_with,
)
from ostraka.sharding.groups.execution import PROVISIONAL
from ostraka.sharding.groups.locks import is_one_key

MAX_TICKET_BYTES: Final = 64 << 10
"""Maximum size of the keys and values of a ticket. A larger transaction gains little from a batch."""

BATCH_ATTEMPTS: Final = 3
"""The number of batches that a command tries before it runs alone. Those in which it meets a lock don't count."""

_REVISIONS: Final = (int(CompareTarget.CREATE), int(CompareTarget.MOD))
_VALUE: Final = int(CompareTarget.VALUE)

Pairs = dict[bytes, KeyValue | None]
"""The keys that the tickets of a batch want. None: the key does not exist."""


class CommitId(NamedTuple):
    """The identity of an interactive transaction's commit: see `Coordinator.commit`."""

    id: bytes
    start: Timestamp
    first_start: Timestamp


class Obstacle(NamedTuple):
    """The key at which a group has refused a ticket."""

    key: bytes
    group: GroupId
    busy: Busy


class Ticket:
    """A transaction, from its first batch to its last."""

    def __init__(self, command: Put | DeleteRange | Txn, session: SessionRequest | None = None) -> None:
        self.command = command
        self.session = session
        self.writes: list[tuple[bytes, Value]] = []  # The first branch's writes, then the second's.
        self.first_branch = 0  # The number of writes of the first branch.
        self.has_second_branch = True  # False: only the general way can execute it.
        self.wanted: list[bytes] = []  # The keys whose pairs it depends on.
        self.needs_values = False
        self.size = 0
        self.reads: list[bytes] = []  # An interactive transaction has read these keys at its start.
        self.request: CommitId | None = None  # Only such a transaction has one.
        self.permissions = 0  # The version of users and roles: see `permissions.permitted`.
        self.result: Response | None = None  # None: it was not executed, unless it `is_in_doubt`.
        self.is_in_doubt = False  # True if the ledger was asked to commit it, and has not answered.
        self.attempts_left = BATCH_ATTEMPTS
        self.first_start: Timestamp = 0  # The start of its first batch.
        self.obstacle: Obstacle | None = None  # Its next batch must wait for this key.
        self.age: Age | None = None  # None: it has never waited.

    def wait_for(self, obstacle: Obstacle) -> None:
        """Try again in a batch that waits for its turn."""
        self.obstacle = obstacle
        self.attempts_left = BATCH_ATTEMPTS

    def add(self, operation: Put | DeleteRange | Range) -> None:
        """Note what an operation reads and writes."""
        self.size += len(operation.key)
        if isinstance(operation, Put):
            self.size += len(operation.value)
            self.writes.append((operation.key, value_with(operation.value, operation.lease)))
        elif isinstance(operation, DeleteRange):
            self.writes.append((operation.key, None))
        if isinstance(operation, Range) or operation.prev_kv:
            self.needs_values = True
        elif isinstance(operation, Put):
            return
        self.wanted.append(operation.key)

    @property
    def is_small(self) -> bool:
        keys = max(len(self.writes), len(self.wanted) // 2, len(self.reads))
        return self.size <= MAX_TICKET_BYTES and keys <= MAX_PART_KEYS


def ticket_of(
    command: Put | DeleteRange | Txn, session: SessionRequest | None = None, reads: Sequence[KeyRange] = ()
) -> Ticket | None:
    """The ticket of a small command that may write, and names only single keys. Its second branch may do anything.

    `reads`: those of an interactive transaction, whose writes are the command.
    """
    ticket = Ticket(command, session)
    for keys in reads:
        if not is_one_key(keys):
            return None
        ticket.reads.append(keys.start)
        ticket.size += len(keys.start)
    if not isinstance(command, Txn):
        is_added = _add_branch(ticket, (command,))
    elif len(command.success) > 2 * MAX_PART_KEYS or txn_error(command) or is_read_only(command):
        return None
    else:
        is_added = not any(each.range_end for each in command.compares) and _add_branch(ticket, command.success)
    if not is_added:
        return None
    ticket.first_branch = len(ticket.writes)
    if isinstance(command, Txn) and command.compares:
        ticket.has_second_branch = _add_branch(ticket, command.failure)
        for compare in command.compares:
            ticket.wanted.append(compare.key)
            ticket.needs_values |= compare.target == _VALUE
            ticket.size += len(compare.key) + len(compare.value)
    return ticket if ticket.is_small else None


def _add_branch(ticket: Ticket, operations: Sequence[Operation | None]) -> bool:
    """Add all these operations, or none."""
    simple: list[Put | DeleteRange | Range] = []
    for each in operations:
        if isinstance(each, Put):
            is_simple = not (each.ignore_value or each.ignore_lease)
        elif isinstance(each, DeleteRange):
            is_simple = not each.range_end
        elif isinstance(each, Range):
            is_simple = is_point_read(each) and not each.revision
        else:
            return False
        if not (is_simple and each.key):
            return False
        simple.append(each)
    for operation in simple:
        ticket.add(operation)
    return True


class Execution:
    """The tickets of a batch, executed on top of each other at `PROVISIONAL` revisions. See `CommitBatch`."""

    def __init__(self, pairs: Pairs, start: Timestamp) -> None:
        """`start`: a timestamp before the batch's commit."""
        self.results: Final[dict[int, Response]] = {}  # By place. The other tickets are skipped.
        self.unchanged: Final[list[int]] = []
        self.dependent: Final[list[int]] = []
        self.unused: Final[list[int]] = []
        self.leased: Final[list[tuple[int, bytes, Leased]]] = []  # Each executed put with a lease, and its place.
        self._pairs: Final = pairs
        self._start: Final = start
        self._written: Final[set[bytes]] = set()
        self._revision = PROVISIONAL

    def add(self, place: int, ticket: Ticket) -> None:
        """Execute the next ticket, if that is possible."""
        command, written, before = ticket.command, self._written, self._revision
        if ticket.reads and not written.isdisjoint(ticket.reads):
            return
        is_dependent = bool(ticket.wanted) and not written.isdisjoint(ticket.wanted)
        first, stop = 0, ticket.first_branch
        if not isinstance(command, Txn):
            self.results[place] = self._execute(command, before, place)
        else:
            # The true revisions of earlier tickets are only known to be above the start.
            if is_dependent and any(
                each.target in _REVISIONS and each.number > self._start for each in command.compares
            ):
                return
            succeeded = all(holds(each, self._pairs[each.key]) for each in command.compares)
            if not (succeeded or ticket.has_second_branch):
                ticket.attempts_left = 0
                return
            responses = [
                self._execute(each, before, place) for each in (command.success if succeeded else command.failure)
            ]
            self.results[place] = TxnDone(self._revision, succeeded, tuple(responses))
            if not succeeded:
                first, stop = stop, len(ticket.writes)
        if is_dependent:
            self.dependent.append(place)
        if self._revision == before:
            self.unchanged.append(place)
        elif stop - first < len(ticket.writes):
            self.unused.extend(
                [place * MAX_PART_KEYS + at for at in range(len(ticket.writes)) if not first <= at < stop]
            )

    def _execute(self, operation: Operation | None, before: Timestamp, place: int) -> Response:
        assert isinstance(operation, (Put, DeleteRange, Range)), "a ticket has only these operations"
        key = operation.key
        old = self._pairs.get(key)
        found = () if old is None else (old,)
        if isinstance(operation, Range):
            return RangeDone(self._revision, found, False, len(found))
        if isinstance(operation, DeleteRange) and old is None:
            return DeleteDone(self._revision, 0)
        revision = self._revision = before + 1
        self._written.add(key)
        if isinstance(operation, DeleteRange):
            self._pairs[key] = None
            return DeleteDone(revision, 1, found if operation.prev_kv else ())
        if operation.lease:
            self.leased.append((place, key, Leased(None, operation.lease)))
        if key in self._pairs:
            created, version = (revision, 0) if old is None else (old.create_revision, old.version)
            self._pairs[key] = KeyValue(key, created, revision, version + 1, operation.value, operation.lease)
        return PutDone(revision, old if operation.prev_kv else None)
