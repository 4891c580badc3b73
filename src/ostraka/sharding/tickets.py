"""Tickets: small transactions of single keys and `small_ranges`, which commit in `batches`.

`ticket_of` chooses the way of each write: without a ticket, it takes the general one.

A group gets the writes of both branches, and returns the pairs that the choice and the results depend on. Then the
coordinator executes the tickets on top of each other. So the replicas execute nothing, and store no results.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from ostraka.database.commands import (
    Compare,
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
from ostraka.model.requesters import Committer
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
from ostraka.sharding.groups.locks import contains, is_one_key
from ostraka.sharding.routing import keys_of

MAX_TICKET_BYTES: Final = 64 << 10
"""Maximum size of the keys and values of a ticket. A larger transaction gains little from a batch."""

BATCH_ATTEMPTS: Final = 3
"""The number of batches that a command tries before it runs alone. Those in which it meets a lock don't count."""

_REVISIONS: Final = (int(CompareTarget.CREATE), int(CompareTarget.MOD))
_VALUE: Final = int(CompareTarget.VALUE)

Pairs = dict[bytes, KeyValue | None]
"""The keys that the tickets of a batch want. None: the key does not exist."""

Listing = dict[KeyRange, list[bytes]]
"""Each range of a transaction, with all keys that it may have, in their order."""


class CommitId(NamedTuple):
    """The identity of an interactive transaction's commit: see `Coordinator.commit`."""

    id: bytes
    start: Timestamp
    first_start: Timestamp


class Blocker(NamedTuple):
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
        self.listing: Listing | None = None  # None: it has no ranges. All listed keys are wanted.
        self.needs_values = False
        self.size = 0
        self.reads: list[bytes] = []  # An interactive transaction has read these keys at its start.
        self.request: CommitId | None = None  # Only such a transaction has one.
        self.permissions = 0  # The version of users and roles: see `permissions.permitted`.
        self.result: Response | None = None  # None: it was not executed, unless it `is_in_doubt`.
        self.is_in_doubt = False  # True if the ledger was asked to commit it, and has not answered.
        self.committer: Committer | None = None
        self.attempts_left = BATCH_ATTEMPTS
        self.needs_general_way = False
        self.first_start: Timestamp = 0  # The start of its first batch.
        self.blocker: Blocker | None = None  # Its next batch must wait for this key.
        self.silent_group: GroupId | None = None  # Its next attempt must wait for this group.
        self.age: Age | None = None  # None: it has never waited.
        self.is_overdue = False  # See `waiting_batches`.

    @property
    def may_join(self) -> bool:
        """True if it may try another batch."""
        return self.attempts_left > 0 and not self.needs_general_way

    def wait_for(self, blocker: Blocker) -> None:
        """Try again in a batch that waits for its turn. The current attempt does not count, but earlier ones do."""
        if self.blocker is None:
            self.attempts_left += 1
        self.blocker = blocker

    def keys_in(self, part: Compare | DeleteRange | Range) -> list[bytes]:
        """The single keys for which a comparison or an operation stands."""
        if not part.range_end:
            return [part.key]
        assert self.listing is not None, "a ticket with ranges has their keys"
        return self.listing[keys_of(part)]

    def add(self, operation: Put | DeleteRange | Range) -> None:
        """Note what an operation reads and writes."""
        if isinstance(operation, Put):
            self.size += len(operation.key) + len(operation.value)
            self.writes.append((operation.key, value_with(operation.value, operation.lease)))
            if operation.prev_kv:
                self.wanted.append(operation.key)
        else:
            self.want(operation)
        if isinstance(operation, DeleteRange):
            self.writes.extend([(key, None) for key in self.keys_in(operation)])
        if isinstance(operation, Range) or operation.prev_kv:
            self.needs_values = True

    def want(self, part: Compare | DeleteRange | Range) -> None:
        if part.range_end:
            self.size += len(part.key) + len(part.range_end)
        for key in self.keys_in(part):
            self.wanted.append(key)
            self.size += len(key)

    @property
    def is_small(self) -> bool:
        keys = max(len(self.writes), len(self.wanted) // 2, len(self.reads))
        return self.size <= MAX_TICKET_BYTES and keys <= MAX_PART_KEYS


def ticket_of(
    command: Put | DeleteRange | Txn,
    session: SessionRequest | None = None,
    reads: Sequence[KeyRange] = (),
    listing: Listing | None = None,
) -> Ticket | None:
    """The ticket of a small command that may write, and names only single keys. Its second branch may do anything.

    `reads`: those of an interactive transaction, whose writes are the command. `listing`: with it, the comparisons
    and the first branch may also name ranges.
    """
    ticket = Ticket(command, session)
    ticket.listing = listing
    for keys in reads:
        if not is_one_key(keys):
            return None
        ticket.reads.append(keys.start)
        ticket.size += len(keys.start)
    if not isinstance(command, Txn):
        is_added = _add_branch(ticket, (command,))
    elif (
        len(command.success) > 2 * MAX_PART_KEYS
        or txn_error(command)
        or is_read_only(command)
        or (listing is None and any(comparison.range_end for comparison in command.compares))
    ):
        return None
    else:
        is_added = _add_branch(ticket, command.success, are_ranges_listed=listing is not None)
    if not is_added:
        return None
    ticket.first_branch = len(ticket.writes)
    if isinstance(command, Txn) and command.compares:
        ticket.has_second_branch = _add_branch(ticket, command.failure)
        for compare in command.compares:
            ticket.want(compare)
            ticket.needs_values |= compare.target == _VALUE
            ticket.size += len(compare.value)
    return ticket if ticket.is_small else None


def _add_branch(ticket: Ticket, operations: Sequence[Operation | None], are_ranges_listed: bool = False) -> bool:
    """Add all these operations, or none."""
    simple: list[Put | DeleteRange | Range] = []
    for requested in operations:
        if isinstance(requested, Put):
            is_simple = not (requested.ignore_value or requested.ignore_lease)
        elif isinstance(requested, DeleteRange):
            is_simple = are_ranges_listed or not requested.range_end
        elif isinstance(requested, Range):
            of_one_key = replace(requested, range_end=b"") if are_ranges_listed and not requested.limit else requested
            is_simple = is_point_read(of_one_key) and not requested.revision
        else:
            return False
        if not (is_simple and requested.key):
            return False
        simple.append(requested)
    for operation in simple:
        ticket.add(operation)
    return True


class Execution:
    """The tickets of a batch, executed on top of each other at `PROVISIONAL` revisions. See `CommitBatch`."""

    def __init__(self, pairs: Pairs, start: Timestamp) -> None:
        """`start`: a timestamp before the batch's commit."""
        self.results: Final[dict[int, Response]] = {}  # By position. The other tickets are skipped.
        self.unchanged: Final[list[int]] = []
        self.dependent: Final[list[int]] = []
        self.unused: Final[list[int]] = []
        self.leased: Final[list[tuple[int, bytes, Leased]]] = []  # Each executed put with a lease, and its position.
        self._pairs: Final = pairs
        self._start: Final = start
        self._written: Final[set[bytes]] = set()
        self._revision = PROVISIONAL

    def add(self, index: int, ticket: Ticket) -> None:
        """Execute the next ticket, if that is possible."""
        command, written, before = ticket.command, self._written, self._revision
        if ticket.reads and not written.isdisjoint(ticket.reads):
            return
        if ticket.listing is not None and self._has_unlisted_write(ticket.listing):
            ticket.needs_general_way = True
            return
        is_dependent = bool(ticket.wanted) and not written.isdisjoint(ticket.wanted)
        first, stop = 0, ticket.first_branch
        if not isinstance(command, Txn):
            self.results[index] = self._execute(ticket, command, before, index)
        else:
            # The true revisions of earlier tickets are only known to be above the start.
            if is_dependent and any(
                compare.target in _REVISIONS and compare.number > self._start for compare in command.compares
            ):
                return
            succeeded = all(self._holds(ticket, compare) for compare in command.compares)
            if not (succeeded or ticket.has_second_branch):
                ticket.needs_general_way = True
                return
            responses = [
                self._execute(ticket, operation, before, index)
                for operation in (command.success if succeeded else command.failure)
            ]
            self.results[index] = TxnDone(self._revision, succeeded, tuple(responses))
            if not succeeded:
                first, stop = stop, len(ticket.writes)
        if is_dependent:
            self.dependent.append(index)
        if self._revision == before:
            self.unchanged.append(index)
        elif stop - first < len(ticket.writes):
            self.unused.extend(
                [index * MAX_PART_KEYS + at for at in range(len(ticket.writes)) if not first <= at < stop]
            )

    def _has_unlisted_write(self, listing: Listing) -> bool:
        """True if an earlier ticket has created a key in one of these ranges. The groups' check could not see it."""
        written = sorted(self._written)
        for keys, listed in listing.items():
            first = bisect_left(written, keys.start)
            if any(contains(keys, key) and key not in listed for key in written[first : first + len(listed) + 1]):
                return True
        return False

    def _found(self, ticket: Ticket, part: Compare | DeleteRange | Range) -> tuple[KeyValue, ...]:
        pairs = [self._pairs[key] for key in ticket.keys_in(part)]
        return tuple([pair for pair in pairs if pair is not None])

    def _holds(self, ticket: Ticket, compare: Compare) -> bool:
        pairs = self._found(ticket, compare)
        return all(holds(compare, pair) for pair in pairs) if pairs else holds(compare, None)

    def _execute(self, ticket: Ticket, operation: Operation | None, before: Timestamp, index: int) -> Response:
        if isinstance(operation, Put):
            return self._put(operation, before, index)
        assert isinstance(operation, (DeleteRange, Range)), "a ticket has only these operations"
        pairs = self._found(ticket, operation)
        if isinstance(operation, Range):
            return RangeDone(self._revision, pairs, False, len(pairs))
        for pair in pairs:
            self._revision = before + 1
            self._written.add(pair.key)
            self._pairs[pair.key] = None
        return DeleteDone(self._revision, len(pairs), pairs if operation.prev_kv else ())

    def _put(self, operation: Put, before: Timestamp, index: int) -> PutDone:
        key = operation.key
        old = self._pairs.get(key)
        revision = self._revision = before + 1
        self._written.add(key)
        if operation.lease:
            self.leased.append((index, key, Leased(None, operation.lease)))
        if key in self._pairs:
            created, version = (revision, 0) if old is None else (old.create_revision, old.version)
            self._pairs[key] = KeyValue(key, created, revision, version + 1, operation.value, operation.lease)
        return PutDone(revision, old if operation.prev_kv else None)
