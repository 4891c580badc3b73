"""The commands with which a data group locks the keys of a transaction, and releases them."""

from __future__ import annotations

from ostraka.database.commands import (
    Command,
    DeleteRange,
    Put,
    Txn,
)
from ostraka.model.machine import Query
from ostraka.sharding.commands.base import Age, BatchPart, DeletedRange, KeyRange, Part, Timestamp, TxnId, Write
from ostraka.sharding.commands.replies import BatchLocked, Busy, Changed, GroupOutcome, NotMine


class Prepare(Command, Query[Busy | Changed | NotMine | None], frozen=True, tag=20):
    """Lock the keys that a transaction has read and will write in this group, and store its writes as intents.

    An intent is a write without a timestamp: `Resolve` turns it into a version, or deletes it.

    Checks, in this order: this group does not know the transaction; the transaction did not begin below the floor; this
    group owns all keys; no key in `reads` has changed since the start; no other transaction has a conflicting lock.
    Reply: `Prepared`, `Busy`, `Changed`, `NotMine`, or `TooLate`. Repeated, it gets the same `Prepared`.

    As a query, it only answers whether it would be refused now: `Busy`, `Changed`, `NotMine` or None.
    """

    txn: TxnId
    first_start: Timestamp  # The start of the request's first attempt: its age.
    reads: tuple[KeyRange, ...]
    writes: tuple[Write, ...]


class LockFirst(Prepare, frozen=True, tag=33):
    """A `Prepare` that leaves the check of its reads to the coordinator. Since command version 13.

    It locks `reads` even if they have changed. It locks them and `deletions` even if other transactions have locks
    there, since a busy range may never be free. Reply: `LockedFirst`, `Busy`, `NotMine`, or `TooLate`.
    """

    deletions: tuple[DeletedRange, ...] = ()  # In their order. They don't overlap.


class PrepareBatch(Command, frozen=True, tag=32):
    """Check each part of a batch like a `Prepare`, and lock the keys of those that pass. Since command version 12.

    Reply: `BatchPrepared` or `TooLate`. Repeated, it gets the same `BatchPrepared`.
    """

    txn: TxnId
    parts: tuple[Part, ...]  # In the order of their positions.


class LockBatch(Command, Query[BatchLocked], frozen=True, tag=102):
    """Lock the keys of each part that passes the checks of a `Prepare`, and read them. Since command version 14.

    Parts may share keys. Reply: `BatchLocked` or `TooLate`. As a query, it checks and reads the parts for
    `CommitBatch.own`.
    """

    txn: TxnId
    parts: tuple[BatchPart, ...]  # In the order of their positions.


class Execute(Command, frozen=True, tag=21):
    """Execute a put, a deletion or an etcd transaction on the newest versions, and keep its writes as intents.

    All keys that it reads and writes are locked. The checks are those of `Prepare`, without the one for changes. Reply:
    `Executed`, or as for `Prepare`. A command that fails locks nothing, and its reply is the `Failure`.
    """

    txn: TxnId
    first_start: Timestamp
    command: Put | DeleteRange | Txn


class ExecuteWithinLimits(Execute, frozen=True, tag=31):
    """An `Execute` that fails if it exceeds a limit: see `execution.LIMIT_ERRORS`. Since command version 12."""


class ExecuteIfSmall(ExecuteWithinLimits, frozen=True, tag=34):
    """An `ExecuteWithinLimits` whose reply is `TooManyKeys` if its deletions would take long.

    Since command version 13.
    """


class Reserve(Command, frozen=True, tag=30):
    """Lock ranges and keys for a transaction that has not read them yet: see `reservations`.

    `reads` are locked even if other transactions are writing there. The reply names these transactions. `writes` are
    locked as by `Prepare`. Reply: `Reserved`, `Busy`, `NotMine`, or `TooLate`. Repeated, it gets the same `Reserved`.
    """

    txn: TxnId
    first_start: Timestamp
    reads: tuple[KeyRange, ...]
    writes: tuple[bytes, ...]


class Enqueue(Command, Query[Busy | None], frozen=True, tag=220):
    """Give an attempt a place in the group's wait queue, or renew it. Reply: `Enqueued`. Since command version 15.

    As a query, it names a waiter or holder that is still in the way.
    """

    waiter: TxnId  # See `waiter_of`.
    age: Age
    reads: tuple[KeyRange, ...]  # In their order. They don't overlap.
    writes: tuple[KeyRange, ...]  # The same.


class Dequeue(Command, frozen=True, tag=221):
    """End a place in the wait queue. Reply: `Done`. Since command version 15."""

    waiter: TxnId


class Resolve(Command, frozen=True, tag=22):
    """Turn the intents of these transactions into versions at their timestamps, and release their locks.

    The timestamp `ABORTED` deletes the intents. Transactions that are not prepared here are skipped. Reply: `Done`;
    or `StillPrepared` while a `DeletedRange` has keys left. Then repeat the command.
    """

    outcomes: tuple[tuple[TxnId, GroupOutcome], ...]  # See `Outcome.for_groups`.
