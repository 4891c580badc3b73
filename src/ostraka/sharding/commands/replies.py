"""The replies of the ledger, and then those of data groups."""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from ostraka.database.commands import (
    Failure,
    KeyValue,
    Reply,
    Response,
    TxnDone,
)
from ostraka.model.ids import ClusterTime, Index
from ostraka.sharding.commands.base import KeyRange, Sub, Timestamp, TxnId


class Done(Reply, frozen=True, tag=55):
    """The result of a command that returns no data."""


class Outcome(Reply, frozen=True, tag=50):
    """The outcome of a transaction, which never changes: its commit timestamp, or `ABORTED`."""

    timestamp: Timestamp

    @property
    def for_groups(self) -> GroupOutcome:
        """The outcome in the form that `Resolve` needs."""
        return self if isinstance(self, BatchOutcome | BatchCommitted) else self.timestamp


class BatchOutcome(Outcome, frozen=True, tag=56):
    """A batch has committed: each transaction at `timestamp` plus its position, unless this position is `skipped`."""

    skipped: tuple[int, ...]


class BatchCommitted(Outcome, frozen=True, tag=104):
    """The reply to `CommitBatch`. `timestamp`: that of its first change; `before` if it has none."""

    before: Timestamp  # The clock before the batch.
    skipped: tuple[int, ...]  # The positions of the transactions that were not executed, in their order.
    unchanged: tuple[int, ...]  # The positions of the other ones without a change, in their order.
    unused: tuple[Sub, ...]  # As in `CommitBatch`.


GroupOutcome = Timestamp | BatchOutcome | BatchCommitted


class Forgotten(Reply, frozen=True, tag=51):
    """The ledger has forgotten the outcomes of all transactions that are as old as this one."""


class ExecutedBefore(Reply, frozen=True, tag=52):
    """Another attempt has committed the same request at this timestamp."""

    timestamp: Timestamp


class Answered(Reply, frozen=True, tag=57):
    """The session has executed this request before, with this result."""

    result: Response | Failure


class EntryTime(Reply, frozen=True, tag=58):
    """The cluster time of the command's entry."""

    now: ClusterTime


class Swept(Reply, frozen=True, tag=53):
    """The new safe point: data groups may refuse transactions that began before it."""

    floor: Timestamp


class RangeChanged(Reply, frozen=True, tag=54):
    """A range's new epoch, and the timestamp from which the change holds."""

    epoch: int
    timestamp: Timestamp


class Prepared(Reply, frozen=True, tag=60):
    """The transaction has its locks. `index`: the entry that gave them, for `Decide`."""

    index: Index


class LockedFirst(Prepared, frozen=True, tag=71):
    """The reply to `LockFirst`. The transaction may commit only after its `rivals` have released their locks."""

    rivals: tuple[tuple[TxnId, Timestamp], ...]  # With the first start of each.
    changed: KeyRange | None  # A range that has changed since the transaction has read it.


class TooManyKeys(Reply, frozen=True, tag=72):
    """The command was not executed. Its deletions need `LockFirst`."""


class BatchPrepared(Reply, frozen=True, tag=70):
    """A batch has its locks, except for the parts at the `refused` positions. `index`: as in `Prepared`."""

    index: Index
    refused: tuple[int, ...]


class Executed(Reply, frozen=True, tag=61):
    """The result of an `Execute`, with `UNDECIDED_REVISION` in place of the revision of its changes.

    All replicas build and store it. So a large one is `OMITTED`.
    """

    index: Index
    response: Response


OMITTED: Final = TxnDone(0, False, ())


class Reserved(Reply, frozen=True, tag=69):
    """The reservation has its locks. `writers`: transactions that were writing in its ranges, and must end first."""

    writers: tuple[tuple[TxnId, Timestamp], ...]  # With the first start of each.


class Enqueued(Reply, frozen=True, tag=220):
    """The attempt has its place. `last_arrival`: the highest `Age.arrival` in the queue."""

    last_arrival: int


class Busy(Reply, frozen=True, tag=62):
    """Another transaction has a conflicting lock, or waits for one and comes first."""

    holder: TxnId
    first_start: Timestamp  # The holder's age: see `Prepare`.


class BatchLocked(Reply, frozen=True, tag=103):
    """A batch has its locks, except for the `refused` positions. `index`: as in `Prepared`; 0: no locks."""

    index: Index
    refused: tuple[int, ...]
    blocked: dict[int, tuple[bytes, Busy]]  # For the refused parts that have met a lock: its key and holder.
    pairs: tuple[KeyValue, ...]  # The wanted keys of the other parts that exist.


class Skip(IntEnum):
    """The reason why the ledger has skipped a transaction of a batch, unless that was a lock or a waiter."""

    OUTDATED = 0  # A wanted key has changed, or was written by a skipped transaction. The next batch reads it again.
    KEYS = 1  # Its keys are moving, or its reads or ranges have changed.
    LEASE = 2  # One of its leases has ended, or is full.
    REQUEST = 3  # Its request was executed before, or comes too late.


SkipReason = Skip | tuple[bytes, Busy]
"""The tuple has the key at which a transaction has met a lock or a waiter."""


class BatchExplained(Reply, frozen=True, tag=222):
    """The outcome of a batch, and the reason for each position that the ledger has skipped. Reasons are not stored."""

    outcome: BatchCommitted
    reasons: dict[int, SkipReason]


class Changed(Reply, frozen=True, tag=63):
    """This range was changed after the transaction had read it. So it must read again."""

    range: KeyRange


class NotMine(Reply, frozen=True, tag=64):
    """This group does not own one of the ranges, or the range is about to leave."""

    range: KeyRange
    epoch: int


class TooLate(Reply, frozen=True, tag=65):
    """The transaction was resolved here before, or began below the floor. It has no locks and will get none."""


class StillPrepared(Reply, frozen=True, tag=66):
    """The transactions that the command concerns, and that still have locks. Resolve them."""

    holders: tuple[TxnId, ...]


class Frozen(Reply, frozen=True, tag=67):
    """The transactions that still have locks on the frozen range. Resolve them before the last `Load`."""

    holders: tuple[TxnId, ...]


class Loaded(Reply, frozen=True, tag=68):
    """The versions are stored. `index`: the entry with the `Load`, for `EndMove`."""

    index: Index
