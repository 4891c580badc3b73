"""Commands, queries and replies of a sharded keyspace's groups: one ledger, and data groups.

The ledger holds the clock, the outcome of every transaction, and the range map. A data group holds keys. A transaction
prepares its reads and writes in each data group that it touches (`Prepare`), then the ledger decides it and gives it
its timestamp (`Decide`), and then the data groups turn its writes into versions (`Resolve`). If the ledger is also a
data group, it does all three steps for its own keys at once (`PrepareAndDecide`).

As in `database.commands`, a command is the payload of a `Request`, and a msgpack array that begins with an integer tag.
Tags and the order of fields never change. Each command is idempotent: after `OutcomeUnknown`, propose it again.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import Annotated, Final, NamedTuple

import msgspec

from ostraka.database.commands import (
    Command,
    Compare,
    CompareStates,
    DeleteRange,
    Failure,
    KeyValue,
    LeaseGrant,
    LeaseId,
    LeaseRenewed,
    MarkTime,
    MirrorStep,
    Put,
    Range,
    Reply,
    ReportHash,
    ReportHashOfCopy,
    ReserveKeys,
    Response,
    SessionBegun,
    TimeFound,
    Txn,
    TxnDone,
    Unsigned,
)
from ostraka.database.mirror.actions import MirrorState
from ostraka.model.ids import ClusterTime, Count, Duration, GroupId, Index

Timestamp = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
"""A value of the ledger's clock. The clock counts changes, and is no time of day. Clients see it as a revision."""

Sub = Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)]
"""The number of a change among all changes of its transaction."""

ABORTED: Final[Timestamp] = 0
"""The commit timestamp of an aborted transaction."""

MAX_RAISED_CLOCK: Final = 1 << 61
"""The highest revision to which a keyspace can be raised."""

UNDECIDED_REVISION: Final = (1 << 62) - 1
"""The revision in replies to an `Execute`, until the ledger has assigned the true one. See `with_revision`."""
assert UNDECIDED_REVISION - MAX_RAISED_CLOCK > 1 << 60, "a raised clock must never reach it"

CLOSED: Final = 1 << 62
"""The version of users and roles that the ledger requires once its keyspace is being deleted. No member has it."""


class TxnId(NamedTuple):
    """The id of one attempt of a transaction. Ids sort by their start, so the older transaction comes first."""

    start: Timestamp  # The timestamp at which the attempt reads.
    node: Unsigned  # The coordinator that runs the attempt.
    life: Count  # A new random number at each start of the node, below 2^63.
    number: Count  # Counts the attempts of this life.


RESERVER: Final = 0
"""The node in the ids of reservations. No node has this id, so no such transaction is ever committed."""


class KeyRange(NamedTuple):
    """The keys from `start` up to `end`, without `end`. An empty `end` means no end. One key k is (k, k + b"\\0")."""

    start: bytes
    end: bytes


ALL_KEYS: Final = (KeyRange(b"", b""),)

Spans = tuple[KeyRange, ...]
"""Ranges that contain all keys of a lease, in their order: see `groups.lease_spans`."""


class Leased(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A value with a lease. `value` None: delete the key only if it has this lease. Since command version 12."""

    value: bytes | None
    lease: LeaseId
    copied: tuple[int, int, int] | None = None  # In a mirror: the source's create revision, mod revision and version.


Value = bytes | Leased | None
"""The value that a transaction writes to a key."""


def value_with(value: bytes, lease: LeaseId) -> Value:
    """The value of a put. `lease` 0: it has none."""
    return Leased(value, lease) if lease else value


def bytes_of(value: Value) -> bytes:
    """A value without its lease; empty for a deletion."""
    return (value.value if isinstance(value, Leased) else value) or b""


class Write(NamedTuple):
    """A write of one key. `value` None: delete the key."""

    key: bytes
    value: Value
    sub: Sub  # The number of this change among all changes of the transaction, in all groups.


class DeletedRange(NamedTuple):
    """A deletion of all keys in a range, except those that its transaction writes. Since command version 13."""

    keys: KeyRange
    lease: LeaseId = 0  # Delete only the keys of this lease; 0: all.
    sub: Sub = 0  # As in `Write`, for the first key. The others follow it.


MAX_PART_KEYS: Final = 16
"""Maximum number of keys that a transaction of a batch writes."""


class Part(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The `BatchPart` of earlier releases."""

    place: Sub  # The number of the transaction in its batch, from 0.
    writes: list[Write]  # Each `sub` is increased by `place` * MAX_PART_KEYS.
    compares: list[Compare]  # Comparisons of single keys, which must be true.
    reads: list[bytes]  # These keys must be unchanged since `start`.
    start: Timestamp


class BatchPart(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The share of one group in one transaction of a batch: see `batches`."""

    place: Sub  # The number of the transaction in its batch, from 0.
    writes: list[Write]  # The writes of both branches. Each `sub` is increased by `place` * MAX_PART_KEYS.
    wanted: list[bytes]  # The coordinator needs the pairs of these keys.
    needs_values: bool
    reads: list[bytes]  # These keys must be unchanged since `start`.
    start: Timestamp


# ---- Commands of the ledger ------------------------------------------------------------------------------------------


class Decide(Command, frozen=True, tag=1):
    """Commit a transaction that is prepared in all its groups, and assign its timestamp.

    Reply: `Outcome`; `Forgotten` if it is too old, or after `AbortRequest`; `ExecutedBefore` if another attempt has
    committed this request.
    """

    txn: TxnId
    prepared: tuple[tuple[GroupId, Index], ...]  # Each group, and the index of the entry with its `Prepare`.
    request: bytes = b""  # The client's id for this request, the same in all attempts; empty: it has none.
    first_start: Timestamp = 0  # The start of the request's first attempt.


class SessionRequest(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A request of a session: see `database.sessions`. `user`: its caller, while authentication is enabled."""

    client: Count
    number: Count
    acked: Count
    user: str = ""


class CopiedChanges(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The step of a copier that a transaction carries out: see `mirroring`. Since command version 13."""

    copier: Unsigned
    number: Unsigned
    first: Timestamp  # The revision of its first change, which becomes its commit timestamp.
    last: Timestamp
    last_key: bytes  # The key of its last put, if it has one.
    snapshot_compacted: Timestamp | None  # The compact revision of their snapshot. None: they come from a watch.


class Terms(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The conditions and effects of a transaction in the ledger's leases and sessions: see `leases`."""

    attached: tuple[LeaseId, ...] = ()  # These leases get keys. They must exist, and must not be ending.
    grant: LeaseGrant | None = None
    revoked: tuple[LeaseId, ...] = ()  # These begin to end. They have the conditions of `attached`.
    emptied: tuple[LeaseId, ...] = ()  # These lose all keys, and are removed. They must be ending since the start.
    session: SessionRequest | None = None  # This request must be new.
    result: Response | Failure | None = None  # The session stores this as its reply, with the commit timestamp.
    sizes: tuple[tuple[LeaseId, int], ...] = ()  # The size of the keys that each lease gets. It must have room.
    spans: dict[LeaseId, Spans] | None = None  # The spans of these keys. None below command version 13.
    copied: CopiedChanges | None = None  # This step must be the next one. Then the leases in `sizes` need no room.
    is_change: bool = True  # False: no other group than the ledger gets a version. Since command version 14.


class DecideOnTerms(Decide, frozen=True, tag=15):
    """A `Decide` that aborts the transaction unless its terms hold. Since command version 12.

    Then the reply is a `Failure` or `Answered`.
    """

    terms: Terms = Terms()


class RenewLeases(Command, frozen=True, tag=16):
    """Renew these leases, unless they are ending. Reply: `LeaseRenewed`. Since command version 12."""

    ids: tuple[LeaseId, ...]


class ExpireLeases(Command, frozen=True, tag=17):
    """Begin the end of those leases whose deadline has come. Reply: `EntryTime`. Since command version 12."""

    ids: tuple[LeaseId, ...] = ()


class LeaseSize(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The ledger's estimate of a lease's keys: they have at most `added` - `removed` bytes."""

    since: Index = 0  # The entry with its first put. It differs for a later lease with the same id.
    added: int = 0  # All puts count, since the ledger can't know which keys are new.
    removed: int = 0


class CorrectLeaseSize(Command, frozen=True, tag=19):
    """Raise `LeaseSize.removed` to this value. Reply: `Done`. Since command version 12."""

    lease: LeaseId
    since: Index
    removed: int


class BeginSession(Command, frozen=True, tag=18):
    """As `database.commands.RegisterSession`. Repeated, it begins another session. Since command version 12."""

    nonce: Unsigned


class DecideBatch(Command, frozen=True, tag=13):
    """Commit a batch, and assign a timestamp to each of its `count` transactions. Since command version 12.

    The ledger also skips each transaction that it would refuse alone. Reply: `BatchOutcome`, or as for `Decide`.
    """

    decide: Decide
    permissions: Unsigned  # The same as `DecideIfPermitted.version`.
    count: Sub
    skipped: tuple[int, ...]  # The places of the transactions that are not prepared in all their groups.
    own: tuple[Part, ...]  # The parts in the ledger's own ranges, as in `PrepareAndDecide`.
    requests: dict[int, tuple[bytes, Timestamp, Timestamp]]  # By place: request id, start and first start.
    leases: tuple[tuple[LeaseId, tuple[int, ...], int], ...] = ()  # Each with the places and the size of its puts.


class DecideBatchWithSpans(DecideBatch, frozen=True, tag=35):
    """A `DecideBatch` with the `Terms.spans` of its leases. Since command version 13."""

    spans: dict[LeaseId, Spans] | None = None


class CommitBatch(Command, frozen=True, tag=101):
    """Commit the `count` transactions of a batch in their order. Since command version 14.

    The ledger skips each one that it would refuse alone. Reply: `BatchCommitted`, or as for `Decide`.
    """

    decide: Decide
    permissions: Unsigned  # The same as `DecideIfPermitted.version`.
    count: Sub
    skipped: tuple[int, ...]  # The places of the transactions that the coordinator has not executed.
    unchanged: tuple[int, ...]  # The places of those that change no key.
    dependent: tuple[int, ...]  # The places of those that have read a write of an earlier one.
    unused: tuple[Sub, ...]  # The writes of the branches that were not taken.
    own: tuple[BatchPart, ...]  # The ledger's parts without locks. Wanted keys must be unchanged since the batch began.
    requests: dict[int, tuple[bytes, Timestamp, Timestamp]]  # By place: request id, start and first start.
    sessions: dict[int, Terms]  # By place: the request of a session, and its result.
    leases: tuple[tuple[LeaseId, tuple[int, ...], int], ...]  # Each with the places and the size of its puts.
    spans: dict[LeaseId, Spans]  # As in `Terms`.


class AddGroup(Command, frozen=True, tag=14):
    """Add a data group without ranges, which has this floor. Since command version 12.

    Reply: `Done`; `Forgotten` if the floor is lower than that of all other groups; `GROUP_RETIRED`.
    """

    group: GroupId
    floor: Timestamp


class RetireGroup(Command, frozen=True, tag=162):
    """Forget a data group for good, unless a range names it: see `retirement`. Since command version 13."""

    group: GroupId


class Abort(Command, frozen=True, tag=2):
    """Abort a transaction, unless it has an outcome. Any node may propose this. Reply: `Outcome` or `Forgotten`."""

    txn: TxnId


class AbortRequest(Command, frozen=True, tag=12):
    """Commit no more attempts of a client's request that have this start. Reply: `Done`. Since command version 12."""

    request: bytes
    start: Timestamp


class Sweep(Command, frozen=True, tag=3):
    """Advance the clock by one, and propose a new safe point: the clock's value a minute ago. Reply: `Swept`."""


class Floored(Command, frozen=True, tag=4):
    """Record that a data group refuses transactions that began before `floor`, and has no locks of them.

    The ledger forgets the outcomes of transactions that began before the lowest floor of all groups. Reply: `Done`.
    """

    group: GroupId
    floor: Timestamp


class Split(Command, frozen=True, tag=5):
    """Split the range that contains this key in two: the second one begins with the key. Reply: `RangeChanged`.

    Error: the range is moving.
    """

    key: bytes


class Merge(Command, frozen=True, tag=6):
    """Merge the range that begins with this key into the one before it, if one group owns both. Reply as for `Split`.

    Errors: the ranges have different owners, or had them until recently; one of the ranges is moving.
    """

    key: bytes


class BeginMove(Command, frozen=True, tag=7):
    """Record that the range that begins with `start` is moving to another group. Reply: `RangeChanged`.

    Errors: the range has changed; the target has owned it until recently, so old snapshots still read it there.
    """

    start: bytes
    epoch: int  # The range's epoch: an outdated one is refused.
    to: GroupId


class EndMove(Command, frozen=True, tag=8):
    """End a move: from the reply's timestamp on, the target owns the range. `cancel`: the source keeps it instead.

    Reply: `RangeChanged`. Its epoch is the one for `Drop`, and for `Freeze` with `undo`. Error: the move was ended
    before, with another value of `cancel`.
    """

    start: bytes
    epoch: int
    cancel: bool = False
    loaded: Index = 0  # A `Load` of this move. Replicas of the target answer reads once they have executed it.


class WithoutRevision(Command, frozen=True, tag=100):
    """Execute a command, but don't advance the clock for it. Since command version 14."""

    command: Sweep | ExpireLeases | EndMove


class RaiseClock(Command, frozen=True, tag=90):
    """Set the clock to this timestamp, if that is later. Reply: `Outcome` with the clock. Since version 12."""

    timestamp: Timestamp


class MirrorCompacted(Command, frozen=True, tag=181):
    """Record that all groups of a mirror are compacted at this revision. Reply: `Done`. Since command version 13."""

    revision: Timestamp


class RequirePermissions(Command, frozen=True, tag=9):
    """Refuse all transactions whose permissions were checked at an older version of users and roles.

    Reply: `Done`. `version`: see `database.access.auth.AuthState.version`.
    """

    version: Unsigned


class DecideIfPermitted(Command, frozen=True, tag=10):
    """Execute a `Decide`, unless its permissions were checked at an older version than required.

    Reply: as for `Decide`. Error: the version is too old. A plain `Decide` has version 0.
    """

    version: Unsigned
    command: Decide | DecideOnTerms


# `PrepareAndDecide`, another command of the ledger, is defined after `Prepare`, because it contains one.

# ---- Commands of a data group ----------------------------------------------------------------------------------------


class Prepare(Command, frozen=True, tag=20):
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
    parts: tuple[Part, ...]  # In the order of their places.


class LockBatch(Command, frozen=True, tag=102):
    """Lock the keys of each part that passes the checks of a `Prepare`, and read them. Since command version 14.

    Parts may share keys. Reply: `BatchLocked` or `TooLate`. As a query, it locks nothing.
    """

    txn: TxnId
    parts: tuple[BatchPart, ...]  # In the order of their places.


class PrepareAndDecide(Command, frozen=True, tag=11):
    """Check a transaction's part in a ledger that is also a data group, commit the transaction, and write its versions.

    Its other groups have prepared it before. The effect is that of `Prepare`, `Decide` and `Resolve` together. Reply:
    that of `Decide`, or a refusal of `Prepare`. After a refusal, nothing has changed.
    """

    prepare: Prepare
    decide: Decide | DecideOnTerms
    permissions: Unsigned = 0  # The same as `DecideIfPermitted.version`.


class Execute(Command, frozen=True, tag=21):
    """Execute a put, a deletion or an etcd transaction on the newest versions, and keep its writes as intents.

    All keys that it reads and writes are locked. The checks are those of `Prepare`, without the one for changes. Reply:
    `Executed`, or as for `Prepare`. A command that fails locks nothing, and its reply is the `Failure`.

    As a query, it is executed on the local versions without any locks or intents. Answer: `Tried`, or
    a `Failure`, also if it exceeds a limit.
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


class Resolve(Command, frozen=True, tag=22):
    """Turn the intents of these transactions into versions at their timestamps, and release their locks.

    The timestamp `ABORTED` deletes the intents. Transactions that are not prepared here are skipped. Reply: `Done`;
    or `StillPrepared` while a `DeletedRange` has keys left. Then repeat the command.
    """

    outcomes: tuple[tuple[TxnId, GroupOutcome], ...]  # See `Outcome.for_groups`.


class Floor(Command, frozen=True, tag=23):
    """Refuse all transactions that began before this timestamp, and forget those that are resolved.

    Reply: `Done`; or `StillPrepared`, if such a transaction has locks. Then the floor stays as it is.
    """

    floor: Timestamp


class CompactHistory(Command, frozen=True, tag=24):
    """Refuse reads below this timestamp, and remove the versions that only such reads need, step by step.

    It raises the floor first, and its replies are those of `Floor`. Repeated, it continues the removal.
    """

    timestamp: Timestamp


class CloseHistory(CompactHistory, frozen=True, tag=40):
    """A `CompactHistory` that leaves the removal to a later one: see `ReadChanges.is_live`. Since version 12."""


class BeginCopy(Command, frozen=True, tag=29):
    """Restrict the removal of versions, since a range is about to be copied. Reply: `Done` or `NotMine`."""

    range: KeyRange
    epoch: int


class SweepCopies(Command, frozen=True, tag=108):
    """From now on, remove compacted versions, except deletions, while a range is copied. Since command version 14."""


class RequestComparison(Command, frozen=True, tag=43):
    """Ask the group's leader to begin a corruption check. It changes no state. Since command version 13."""

    after_compaction: bool  # Only if the group was compacted since the last check.


class Freeze(Command, frozen=True, tag=25):
    """Refuse new locks on a range that is about to leave. Reads are still answered. `undo`: accept locks again.

    Repeat it until the range has no locks. Reply: `Frozen`, or `NotMine` with the range's epoch if this one is
    outdated.
    """

    range: KeyRange
    epoch: int
    undo: bool = False


class Load(Command, frozen=True, tag=26):
    """Store copied versions of a range that is about to arrive, in the order of each key's versions.

    Versions that were loaded before are skipped. No effect once the range was adopted. Reply: `Loaded`, or `NotMine` if
    the epoch is outdated. Error: an earlier copy of the range is still being removed; repeat the command later.
    """

    range: KeyRange
    epoch: int
    versions: tuple[KeyValue, ...]  # As in `mvcc.append_change`: version 0 means a deletion.
    subs: tuple[Sub, ...]  # The `sub` of each version.


class Adopt(Command, frozen=True, tag=27):
    """Become the owner of a range whose versions were all loaded. `floor` and `compacted`: the former owner's limits.

    Reply: `Done`, or as for `Load`. Repeated, it has no effect.
    """

    range: KeyRange
    epoch: int
    floor: Timestamp
    compacted: Timestamp


class Leave(Command, frozen=True, tag=107):
    """Tell the source of a frozen range that the target has adopted it. Since command version 14.

    `epoch`: that of the `Freeze`. Reply: `Done`, or `NotMine` if the range is not frozen, or has a higher epoch.
    """

    range: KeyRange
    epoch: int


class Drop(Command, frozen=True, tag=28):
    """Delete the versions of a range that has left, or whose arrival was cancelled, step by step.

    The range map must not list this group as an owner of the range, since snapshots may read the versions until then.
    Reply: `Done`, or `NotMine` if this group owns the range or the epoch is outdated.
    """

    range: KeyRange
    epoch: int


# ---- Replies ---------------------------------------------------------------------------------------------------------


class Outcome(Reply, frozen=True, tag=50):
    """The outcome of a transaction, which never changes: its commit timestamp, or `ABORTED`."""

    timestamp: Timestamp

    @property
    def for_groups(self) -> GroupOutcome:
        """The outcome in the form that `Resolve` needs."""
        return self if isinstance(self, BatchOutcome | BatchCommitted) else self.timestamp


class BatchOutcome(Outcome, frozen=True, tag=56):
    """A batch has committed: each transaction at `timestamp` plus its place, unless this place is `skipped`."""

    skipped: tuple[int, ...]


class BatchCommitted(Outcome, frozen=True, tag=104):
    """The reply to `CommitBatch`. `timestamp`: that of its first change; `before` if it has none."""

    before: Timestamp  # The clock before the batch.
    skipped: tuple[int, ...]  # The places of the transactions that were not executed, in their order.
    unchanged: tuple[int, ...]  # The places of the other ones without a change, in their order.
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


class Done(Reply, frozen=True, tag=55):
    """The result of a command that returns no data."""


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
    """A batch has its locks, except for the parts at the `refused` places. `index`: as in `Prepared`."""

    index: Index
    refused: tuple[int, ...]


class Executed(Reply, frozen=True, tag=61):
    """The result of an `Execute`, with `UNDECIDED_REVISION` in place of the revision of its changes.

    All replicas build and store it. So a large one is `OMITTED`, and the coordinator asks its own replica for it.
    """

    index: Index
    response: Response


OMITTED: Final = TxnDone(0, False, ())


class Tried(Reply, frozen=True, tag=79):
    """The answer to `Execute` as a query: its result, and the size of that."""

    response: Response
    size: int


class Reserved(Reply, frozen=True, tag=69):
    """The reservation has its locks. `writers`: transactions that were writing in its ranges, and must end first."""

    writers: tuple[tuple[TxnId, Timestamp], ...]  # With the first start of each.


class Busy(Reply, frozen=True, tag=62):
    """Another transaction has a conflicting lock."""

    holder: TxnId
    first_start: Timestamp  # The holder's age: see `Prepare`.


class BatchLocked(Reply, frozen=True, tag=103):
    """A batch has its locks, except for the parts at the `refused` places. `index`: as in `Prepared`; 0: no locks."""

    index: Index
    refused: tuple[int, ...]
    blocked: dict[int, tuple[bytes, Busy]]  # For the refused parts that have met a lock: its key and holder.
    pairs: tuple[KeyValue, ...]  # The wanted keys of the other parts that exist.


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


# ---- Queries, which are never replicated -----------------------------------------------------------------------------


class OwnedRange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A range of the range map. `owners`: (timestamp, group) of each ownership, the newest last."""

    start: bytes
    end: bytes
    epoch: int
    owners: tuple[tuple[Timestamp, GroupId], ...]
    moving_to: GroupId = 0  # 0: the range is not moving.

    def names(self, group: GroupId) -> bool:
        """True for the range's present, recent and next owners."""
        return group == self.moving_to or any(group == owner for _, owner in self.owners)


class Holding(IntEnum):
    """The state of a key range in a data group."""

    NOTHING = 0
    OWNED = 1
    FROZEN = 2  # It is about to leave, or has left: the group answers reads, and gives no locks.
    ARRIVING = 3  # Its versions are being loaded.
    DROPPED = 4  # Its versions are being removed.
    COPIED = 5  # It is owned, and its versions are being copied to another group.
    LEFT = 6  # As `FROZEN`, but no copy reads it any more. Since command version 14.


class HeldRange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key range, and its state in a data group. `epoch`: the one of the last command about this range.

    The epoch never decreases, so late repetitions of older commands are recognised.
    """

    start: bytes
    end: bytes
    epoch: int = 0
    holding: Holding = Holding.NOTHING


class ReadClock(msgspec.Struct, frozen=True, gc=False):
    """Read the ledger's clock and range map, from one applied state. Answer: `Snapshot`."""


class Snapshot(msgspec.Struct, frozen=True, gc=False):
    """The answer to `ReadClock`: all that is needed to read at this timestamp, or to begin a transaction."""

    timestamp: Timestamp
    needed: dict[GroupId, Index]  # A replica must have applied each group's entry before it may answer reads.
    ranges: tuple[OwnedRange, ...]  # All ranges in their order. They cover all keys.
    forgotten: Timestamp = 0  # Outcomes of transactions that began earlier are forgotten.
    permissions: int = 0  # The oldest version of users and roles at which permissions may be checked.
    is_finished: bool = False  # True if a mirror has replaced the keyspace: see `FINISHED_FENCE`.


class KnownSnapshot(Snapshot, frozen=True):
    """The snapshot of a weak read: see `reads`. `wait`: the time for each step that needs a majority."""

    wait: Duration = 0


class ReadOutcomes(msgspec.Struct, frozen=True, gc=False):
    """Look up these transactions in the ledger. Answer: for each its `Outcome`, `Forgotten`, or None if undecided."""

    txns: tuple[TxnId, ...]


class ReadRequest(msgspec.Struct, frozen=True, gc=False):
    """Look up in the ledger whether a client's request was executed. The fields are those of `Decide`.

    Answer: `ExecutedBefore`; None if it was not; `Forgotten` if it is too old to know.
    """

    request: bytes
    first_start: Timestamp


class ReadMirrorProgress(msgspec.Struct, frozen=True, gc=False):
    """Read the ledger's state as a mirror, and as a source. Answer: `MirrorProgress`. Since command version 13."""


class MirrorProgress(msgspec.Struct, frozen=True):
    """The answer to `ReadMirrorProgress`. mirror.proto explains the fields."""

    state: MirrorState
    revision: Timestamp
    fences: list[int]
    source_keyspace: int
    compact_revision: Timestamp
    must_compact: bool  # True if some groups may not have this compaction yet.
    loaded: Timestamp  # The revision at the end of the last load. Earlier ones may lack keys.


class ReadActionPart(msgspec.Struct, frozen=True, gc=False):
    """Read the part of an incomplete action that a copier's step has stored. Answer: its bytes, or None."""

    number: int


class ReadLeases(msgspec.Struct, frozen=True, gc=False):
    """Look up these leases in the ledger; None: all, by deadline. Answer: the `LeaseState` of each by its id."""

    ids: tuple[LeaseId, ...] | None


class LeaseState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A lease. `ending`: the timestamp since which it gets no more keys or renewals; 0: it is alive."""

    ttl: int
    deadline: ClusterTime
    ending: Timestamp
    size: LeaseSize = LeaseSize()  # It is omitted in the list of all leases.
    spans: Spans = ALL_KEYS  # They are omitted there, too.


class ReadDueLeases(msgspec.Struct, frozen=True, gc=False):
    """List up to `limit` alive leases that are due at this time, and as many ending ones. Answer: `DueLeases`."""

    now: ClusterTime
    limit: int


class DueLeases(msgspec.Struct, frozen=True, gc=False):
    """The answer to `ReadDueLeases`. `more`: others may be due. `total`: the number of all leases."""

    due: tuple[LeaseId, ...]
    more: bool
    ending: tuple[LeaseId, ...]
    total: int


class ReadLeaseKeys(msgspec.Struct, frozen=True, gc=False):
    """List the keys of these leases in these ranges of a data group, up to the first that exceeds `max_bytes`.

    Answer: a list of (key, lease); None if this group lacks a part of the ranges.
    """

    leases: tuple[LeaseId, ...]
    ranges: tuple[KeyRange, ...]
    max_bytes: int


class ReadAt(msgspec.Struct, frozen=True, gc=False):
    """Read a range as it was at a timestamp, in one data group.

    Answer: `FoundAt`; `NotMine` if this group does not have all keys of the range; or a `Failure`. `query.revision` is
    not used.
    """

    query: Range
    timestamp: Timestamp
    backwards: bool = False  # Begin with the last key. Nodes before version 13 ignore it.
    packs: bool = False  # Answer with `FoundPacked`. They ignore this, too.
    item_depth: int = 0  # See `key_counts.is_counted`. It needs version 13.
    outcomes: tuple[tuple[TxnId, GroupOutcome], ...] = ()  # Show these commits' intents, too. A replica may ignore it.


class FoundAt(Reply, frozen=True, tag=77):
    """The answer to `ReadAt`, which is final unless one of the `holders` committed at or before the timestamp."""

    kvs: tuple[KeyValue, ...]  # At least those that can be within the limit, and one more.
    count: int  # The number of all keys in the part of the range that was read.
    holders: tuple[TxnId, ...]  # Transactions with intents in this part.
    next: bytes = b""  # The key at which the unread part of the range begins; empty: all of it was read.


class FoundBackwards(FoundAt, frozen=True, tag=99):
    """The answer to a `ReadAt` backwards: the unread part ends at `next`. Older nodes would refuse a further field."""


class FoundPacked(FoundAt, frozen=True, tag=98):
    """The answer to a `ReadAt` that packs. It has no `kvs`."""

    packed: bytes = b""  # See `database.ranges.pages.Page`.


class ReadKeys(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Read single keys, each at a timestamp that is not later than a snapshot's. Answer: `FoundKeys`."""

    keys: list[bytes]
    timestamps: list[Timestamp]
    needed: Index  # The entry that the snapshot needs. Transactions with later locks have not committed in it.


FoundKeys = list[tuple[KeyValue, ...] | None]
"""For each key, a tuple with its pair if it exists. None: this key needs a `ReadAt`."""


class ReadChanges(msgspec.Struct, frozen=True, gc=False):
    """Read the changes of ranges from `first` to `last`. Answer: `ChangePage` or `NotMine`.

    All transactions that committed at or before `last` must be resolved here.
    """

    ranges: tuple[KeyRange, ...]  # In their order.
    first: Timestamp
    last: Timestamp
    with_previous: bool
    max_bytes: int
    is_live: bool = False  # They are for running watches, which also get compacted changes that are retained.
    rest: tuple[Sub, int] = (0, 0)  # Continue the first revision: see `ChangePage.rest`.


class ChangePage(Reply, frozen=True, tag=78):
    """The answer to `ReadChanges`. It is empty if the first revision is compacted."""

    changes: list[tuple[KeyValue, KeyValue | None, Sub]]  # Each version with the previous one. Version 0: a deletion.
    upto: Timestamp  # The changes are complete up to this revision.
    compacted: Timestamp
    newest: Timestamp  # As in `HeldRanges`.
    has_locks: bool
    # The page ends within the revision after `upto`: the next change, and the size of the earlier previous values.
    rest: tuple[Sub, int] | None = None


class ReadLoad(msgspec.Struct, frozen=True, gc=False):
    """Read samples of a data group's keys, among them up to this number of stored ones. Answer: `GroupLoad`."""

    stored: int


class GroupLoad(msgspec.Struct, frozen=True, gc=False):
    """The answer to `ReadLoad`. The state machine knows only `stored`; its node adds the rest."""

    stored: list[bytes]
    size: int = 0  # Approximate bytes of the group's data.
    written: list[tuple[bytes, int]] = []  # Keys written since the last query, and the bytes that each stands for.
    read: list[tuple[bytes, int]] = []  # The same for the reads at this replica.
    room: int | None = None  # The bytes that this replica's node can still take. None: unknown.


class ReadSize(msgspec.Struct, frozen=True, gc=False):
    """Ask a replica's node for the approximate bytes of its data. Since command version 13."""


class IsNewest(msgspec.Struct, frozen=True, gc=False):
    """Look up whether the ledger's clock has not passed this timestamp. Answer: True or False."""

    timestamp: Timestamp


class IsQueued(msgspec.Struct, frozen=True, gc=False):
    """Look up whether a reservation without locks waits for its rivals. Answer of a ledger's replica: True or False."""

    reservation: bytes


class ReadVersions(msgspec.Struct, frozen=True, gc=False):
    """Read versions of a range for `Load`, in the order of revisions, up to about `max_bytes`. Answer: `VersionPage`.

    All transactions that committed at or before `upto` must be resolved here. If the range is frozen and has no locks,
    this is true for any timestamp.
    """

    range: KeyRange
    upto: Timestamp
    max_bytes: int
    position: bytes = b""  # `VersionPage.position` of the previous page; empty: begin with the first version.


class ReadOlderVersions(msgspec.Struct, frozen=True, gc=False):
    """Read the versions before a change id, the newest first. Answer: `VersionPage`; None if a range is missing."""

    ranges: tuple[KeyRange, ...]  # In their order.
    position: bytes
    max_bytes: int


class VersionPage(msgspec.Struct, frozen=True, gc=False):
    """Versions of a range, and their `subs`: see `Load`."""

    versions: tuple[KeyValue, ...]
    subs: tuple[int, ...]
    position: bytes  # The position at which the next page begins.
    more: bool  # More versions up to `upto` may follow.


class FindTime(Command, frozen=True, tag=161):
    """Look a time up in the ledger's `time_map`. Reply: `TimeFound`. Since command version 13."""

    time: int


class PauseCommits(Command, frozen=True, tag=170):
    """Ask the ledger's replicas to delay their proposals: see `backup_holds`. Since command version 13."""

    id: int
    duration: int  # Nanoseconds; 0: the pause ends.


class HoldHistory(Command, frozen=True, tag=171):
    """Ask the ledger's replicas to keep the versions of a timestamp for a while, even if it is compacted.

    Since version 13.
    """

    id: int
    timestamp: Timestamp  # 0: the hold ends.


class ListHeldRanges(msgspec.Struct, frozen=True, gc=False):
    """Read the states of all key ranges in a data group. Answer: `HeldRanges`."""


class HeldRanges(msgspec.Struct, frozen=True, gc=False):
    """All key ranges in their order, and the limits of the group."""

    ranges: tuple[HeldRange, ...]
    floor: Timestamp
    compacted: Timestamp
    is_sweeping: bool = False  # True while compacted versions, or those of a moved range, are being removed.
    newest: Timestamp = 0  # The group has written no later version, counting removed ones.
    retained: int = 0  # As in `rows.ShardState`.


class ReadLastCommit(msgspec.Struct, frozen=True, gc=False):
    """Read `last_commit` and `changed` of the ledger's `rows.DataGroup`, as a pair. Since command version 13."""

    group: GroupId


class ReadProgress(msgspec.Struct, frozen=True, gc=False):
    """Read what `tears` compares with the ledger, after a read index. Answer: `Progress`. Since command version 13."""

    committed: TxnId | None  # A transaction in this data group that the ledger has committed.


class Progress(msgspec.Struct, frozen=True, gc=False):
    """The answer to `ReadProgress`. `prepared`, `last_commit`: as in `rows.ShardState`."""

    held: HeldRanges
    prepared: Index | None
    last_commit: tuple[TxnId, Timestamp] | None
    lacks_commit: bool  # The group has never prepared the transaction, or has aborted it.


class ListPrepared(msgspec.Struct, frozen=True, gc=False):
    """List the transactions with locks in a data group, the oldest first. Answer: a tuple of `TxnId`."""


class ReadRemoval(msgspec.Struct, frozen=True, gc=False):
    """Read a transaction's remaining `DeletedRange`s; none while it has other locks. Since command version 13."""

    txn: TxnId


class HasLocks(msgspec.Struct, frozen=True, gc=False):
    """Look up whether a transaction has locks in a data group. Answer: True or False."""

    txn: TxnId


class ChangesNothing(msgspec.Struct, frozen=True, gc=False):
    """Look up whether a transaction has locks in a group, and its commit would write no version. Since version 14."""

    txn: TxnId


class IsCrowded(msgspec.Struct, frozen=True, gc=False):
    """Look up whether a group remembers `limit` transactions that began at this timestamp. Since command version 14."""

    start: Timestamp
    limit: int


encode: Final = msgspec.msgpack.Encoder().encode
"""Encodes a command or reply."""

_PermissionCommand = RequirePermissions | DecideIfPermitted
_RangeCommand = AddGroup | RetireGroup | Split | Merge | BeginMove | EndMove
_RegistryCommand = DecideOnTerms | RenewLeases | ExpireLeases | CorrectLeaseSize | DecideBatchWithSpans | BeginSession
_DecisionCommand = _RegistryCommand | Decide | DecideBatch | CommitBatch | PrepareAndDecide | Abort | AbortRequest
_ClockCommand = RaiseClock | MirrorStep | MirrorCompacted | MarkTime | FindTime | PauseCommits | HoldHistory
_LedgerCommand = (
    _DecisionCommand | WithoutRevision | Sweep | Floored | _ClockCommand | _RangeCommand | _PermissionCommand
)
_EarlierCommand = PrepareBatch | Execute | ExecuteIfSmall | ExecuteWithinLimits
_LockCommand = _EarlierCommand | Prepare | LockFirst | LockBatch | Reserve | ReserveKeys
_MoveCommand = SweepCopies | BeginCopy | Freeze | Load | Adopt | Leave | Drop
_DataCommand = _LockCommand | Resolve | Floor | CompactHistory | CloseHistory | _MoveCommand
_CheckCommand = RequestComparison | CompareStates | ReportHash | ReportHashOfCopy
_RegistryReply = Answered | EntryTime | LeaseRenewed | SessionBegun
_Outcome = Outcome | BatchOutcome | BatchCommitted
_LedgerReply = _RegistryReply | _Outcome | Forgotten | ExecutedBefore | Swept | RangeChanged | TimeFound
_LockReply = Prepared | LockedFirst | TooManyKeys | BatchPrepared | BatchLocked | Executed | Reserved
_DataReply = _LockReply | Busy | Changed | NotMine | TooLate | StillPrepared | Frozen | Loaded

decode_command: Final[Callable[[bytes], Command]] = msgspec.msgpack.Decoder(
    _LedgerCommand | _DataCommand | _CheckCommand
).decode
"""Decodes a command of the ledger or of a data group. Raises as `database.commands.decode_command` does."""

decode_reply: Final[Callable[[bytes], Reply]] = msgspec.msgpack.Decoder(
    _LedgerReply | _DataReply | Done | Failure
).decode
"""Decodes a reply."""
