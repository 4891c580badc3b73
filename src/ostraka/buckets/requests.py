"""Requests for buckets, and their replies. Clients' services create them, and members forward them to each other.

`read`, `write` and `durable_write` replace the bucket's quorums for one request; 0: the bucket's own. `min_owners`
owners must take part, even with sloppy quorums. A reply's `owners` says how many did; None: it is from an older member.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from ostraka import errors
from ostraka.buckets.causality import Context, Seen
from ostraka.buckets.operations import AnyOperation
from ostraka.buckets.values import Value
from ostraka.model.buckets import Bucket, Ring, ValueType
from ostraka.model.effects import Effect
from ostraka.model.events import Event
from ostraka.model.ids import Count, Duration, NodeId, Token


class Session(msgspec.Struct, frozen=True, array_like=True):
    """The writes that a client has seen: for each partition, a context. The client sends it with its next request.

    So the client reads its own writes, and never an older state than before. Its writes contain the session. So another
    session that reads them also sees the writes that they depend on.
    """

    seen: tuple[tuple[Count, int, Context], ...] = ()  # (bucket, partition, context), sorted. See `sessions`.


class Get(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Read a value. Reply: `Found`."""

    bucket: Count
    key: bytes
    read: int = 0
    session: Session | None = None  # None: the request belongs to no session.
    min_owners: int = 0


class Change(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Change a value. Reply: `Changed`."""

    bucket: Count
    key: bytes
    operation: AnyOperation
    seen: Seen | None = None  # The field `seen` of the last reply for this key; None: the client has not read it.
    write: int = 0
    durable_write: int = 0
    session: Session | None = None
    request: bytes = b""  # A random id. A retry with the same id is counted once. Empty: never retry the request.
    age: Duration = 0  # The time since the first attempt with this id; 0: this is the first one.
    observed: Seen | None = None  # In the place of `seen`: the change overrides these writes, and may override more.
    restores: bool = False  # The value is from a backup. It may exceed the limits by `values.write.RESTORE_FACTOR`.
    omits_value: bool = False  # The reply has no value. So the cost does not depend on the value's size.
    min_owners: int = 0
    may_be_retry: bool = False  # The client does not tell retries by their `age`: see `serving.retries`.


class Scan(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Read the values of one partition, in the order of their positions (`placement.position_of`). Reply: `Scanned`.

    To read the whole bucket, scan its partitions from 0 to `placement.PARTITIONS` - 1.
    """

    bucket: Count
    partition: int
    after: bytes | None = None  # Begin after this key; None: at the beginning.
    limit: int = 1000  # The maximum number of keys to look at, deleted ones included: from 1 to 1000.
    read: int = 0
    waits: bool = False  # Wait also for all other owners that can be reached.
    session: Session | None = None
    min_owners: int = 0


class Announce(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Tell all members that the default group has deleted this bucket. Reply: an empty `Scanned`."""

    bucket: Count


BucketRequest = Get | Change | Scan


def quorum_sizes(bucket: Bucket, request: Change) -> tuple[int, int]:
    """W and durable W of a request."""
    write = request.write or bucket.write
    durable_write = request.durable_write or min(bucket.durable_write, write)
    return max(write, request.min_owners), max(durable_write, request.min_owners)


class Found(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The reply to `Get`."""

    value: Any  # `values.Value`; None: the key does not exist.
    seen: Seen  # Send it with the next change of this key, to replace or delete what was read.
    session: Session
    owners: int | None = None


class Changed(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The reply to `Change`: the requested numbers of replicas have the write."""

    value: Any  # The value after the write, as its coordinator sees it.
    seen: Seen  # Send it with the next change of this key. It contains this write, but no concurrent ones.
    session: Session
    owners: int | None = None


class Scanned(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The reply to `Scan`."""

    rows: tuple[tuple[bytes, Any, Seen], ...]  # Keys that exist, with their values.
    next: bytes | None  # Continue with this as `after`; None: the partition has no more keys.
    session: Session | None = None  # None: the request had none.
    owners: int | None = None


class Failed(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """An error, as members send it to each other. `error` restores the exception."""

    kind: str  # The name of a class in `ostraka.errors`.
    message: str


BucketReply = Found | Changed | Scanned


def received(reply: BucketReply) -> BucketReply:
    """A reply that was decoded: its values get the types that `values.value` gives them."""
    if isinstance(reply, Scanned):
        return msgspec.structs.replace(reply, rows=tuple((key, _typed(value), seen) for key, value, seen in reply.rows))
    return msgspec.structs.replace(reply, value=_typed(reply.value))


def _typed(value: Any) -> Value:
    if isinstance(value, dict):
        return {(name, ValueType(kind)): _typed(field) for (name, kind), field in value.items()}
    plain: Value = tuple(value) if isinstance(value, list) else value
    return plain


_BY_NAME: Final = {
    name: kind
    for name, kind in vars(errors).items()
    if isinstance(kind, type) and issubclass(kind, errors.OstrakaError) and kind is not errors.EventsLost
}


def failed(error: errors.OstrakaError) -> Failed:
    """The message for an error. An error of a subclass without its own entry in `ostraka.errors` becomes its base."""
    kind = next(base.__name__ for base in type(error).__mro__ if _BY_NAME.get(base.__name__) is base)
    return Failed(kind, str(error))


def error(failure: Failed) -> errors.OstrakaError:
    """The exception for a received error. If its kind is unknown, the request may have been executed."""
    return _BY_NAME.get(failure.kind, errors.OutcomeUnknown)(failure.message)


class ClientRequest(Event, frozen=True, gc=False):
    """A request of this member's own client. The token is answered exactly once, in `ClientReply`."""

    token: Token
    request: BucketRequest | Announce
    wall_clock: int  # The time of day in nanoseconds since 1970.


class Configure(Event, frozen=True, gc=False):
    """The newest state of the default group that this member knows: ring, buckets, and members of the cluster.

    Pass it after a start, and after each change. `members` lacks the dropped ones. Nobody waits for the data of a
    member that is not in it.
    """

    ring: Ring
    buckets: tuple[Bucket, ...]
    members: tuple[NodeId, ...]
    stores_deltas: bool = True  # False while this member may return to a version that does not know `DELTA` rows.
    is_upgraded: bool = True  # False while a member may not know the messages of command version 15.
    records_lifetimes: bool = True  # False while a member may not know `Row.lifetimes`.


class DataLost(Event, frozen=True, gc=False):
    """Another member has shown that this member's disk is an older copy."""


class Stopping(Event, frozen=True, gc=False):
    """This member is about to stop in order. The others should forward no more changes to it."""


class ClientReply(Effect, frozen=True, gc=False):
    """The reply to `ClientRequest`. `NotExecuted` and `OutcomeUnknown` say if a failed write is on some replica."""

    token: Token
    reply: BucketReply | errors.OstrakaError


class BucketStatus(msgspec.Struct, frozen=True):
    """The status of a bucket replica, for metrics and `ostraka doctor`."""

    epoch: Count  # The epoch of the ring that it uses; 0: it knows no ring.
    handed_over: bool  # All owners have their data, so `Ring.before` can be emptied.
    hints: int  # Writes that are kept for other members.
    hint_bytes: int
    siblings: int  # The largest number of siblings that a recent read has found.
    tombstones: int  # Deleted keys whose owners have not all confirmed the deletion.
    repair_lag: int  # Nanoseconds since the oldest complete comparison of a partition with all its owners.
    unreachable: tuple[NodeId, ...]  # The members of the ring that it can't reach.
