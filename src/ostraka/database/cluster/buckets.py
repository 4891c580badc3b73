"""Buckets and their ring: the settings that all members agree on. The data of buckets is not in this table.

A row `zb` and the bucket's number holds its `Bucket`. The row `zr` holds the `Ring` and the last number that was used,
and the row `zs` the key that signs sessions.
Replies are stored and compared between members, so the text of an error must not change.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from ostraka.database import layout
from ostraka.database.cluster import nodes
from ostraka.database.cluster.members import address_of
from ostraka.database.cluster.names import BUCKET_ROWS, name_error
from ostraka.database.commands import (
    BucketConfigured,
    BucketCreated,
    BucketSettings,
    ChangeRing,
    Code,
    CreateBucket,
    CreateGrowingBucket,
    DeleteBucket,
    Done,
    Failure,
    KnownBuckets,
    MembershipStatus,
    Node,
    NodeState,
    SetSessionKey,
    UpdateBucket,
)
from ostraka.database.digest import TrackedTable
from ostraka.model import refusal_texts
from ostraka.model.buckets import Bucket, BucketBasics, EarlierSettings, Ring, RingMember, ValueType, WantedCopies
from ostraka.model.ids import Count, NodeId
from ostraka.model.machine import Table
from ostraka.model.placement import DEFAULT_REPLICAS

MAX_BUCKETS: Final = 1000
"""Maximum number of buckets in a cluster. Each member compares the replicas of each bucket with the other members."""
MAX_REPLICAS: Final = 16
"""Maximum number of replicas of a key."""


class _RingRow(msgspec.Struct, frozen=True, array_like=True):
    ring: Ring
    last_number: Count = 0  # The number of the bucket that was created last.


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Bucket).decode
_decode_ring: Final = msgspec.msgpack.Decoder(_RingRow).decode


def known(table: Table) -> KnownBuckets:
    """All buckets, in the order of their creation, the ring, and the key that signs sessions."""
    stored, key = _ring_row(table), table.get(layout.BUCKET_SESSION_KEY) or b""
    if stored is None:
        return KnownBuckets(session_key=key)
    return KnownBuckets(tuple([_decode(row) for _, row in table.scan(*BUCKET_ROWS)]), stored.ring, key)


def candidates(known: Iterable[Node], voters: Sequence[NodeId]) -> tuple[RingMember, ...]:
    """The nodes that should be in the ring, with their zones: voters and data nodes, one process of each machine."""
    able = [node for node in known if (node.id in voters if node.is_member else node.machine == node.id)]
    return tuple([RingMember(node.id, node.zone) for node in able if node.state is NodeState.ACTIVE])


def set_session_key(table: TrackedTable, command: SetSessionKey) -> Done:
    """Store the key that signs sessions, unless there is one."""
    if table.table.get(layout.BUCKET_SESSION_KEY) is None:
        table.put(layout.BUCKET_SESSION_KEY, command.key)
    return Done()


def create(table: TrackedTable, command: CreateBucket) -> BucketCreated | Failure:
    """Create a bucket. The first one also creates the ring, with all `candidates`."""
    if refused := _voters_error(table.table, command) or name_error(table.table, "bucket", command.name):
        return refused
    stored = _ring_for(table.table, command.voters)
    quorums = command.replicas, command.read, command.write, command.durable_write
    bucket = BucketBasics(command.name, stored.last_number + 1, command.value_type, *quorums, command.sloppy)
    return _quorum_error(command, len(stored.ring.members)) or _add(table, stored.ring, bucket) or BucketCreated(bucket)


def create_growing(table: TrackedTable, command: CreateGrowingBucket) -> BucketConfigured | Failure:
    """As `create`, since version 15."""
    if refused := _voters_error(table.table, command) or name_error(table.table, "bucket", command.name):
        return refused
    stored = _ring_for(table.table, command.voters)
    ring = stored.ring
    if refused := _replicas_error(command.settings.replicas or 1, len(ring.members)):
        return refused
    single = Bucket(command.name, stored.last_number + 1, command.value_type, 1, 1, 1, 1, even=True)
    settings = replace(command.settings, replicas=command.settings.replicas or DEFAULT_REPLICAS)
    bucket = _with_settings(single, settings, len(ring.members))
    if 0 < len(ring.before) < bucket.replicas:  # Otherwise, the earlier members could be too few for its quorums.
        bucket = replace(bucket, earlier=EarlierSettings(len(ring.before), 1, bucket.available, not bucket.available))
    return _settings_error(bucket, len(ring.members)) or _add(table, ring, bucket) or BucketConfigured(bucket)


def _ring_for(table: Table, voters: Sequence[NodeId]) -> _RingRow:
    """The ring for a new bucket."""
    return _ring_row(table) or _RingRow(Ring(1, candidates(nodes.known(table), voters)))


def _add(table: TrackedTable, ring: Ring, bucket: BucketBasics) -> Failure | None:
    if len(known(table.table).buckets) >= MAX_BUCKETS:
        return _refusal(
            f"a cluster has at most {MAX_BUCKETS} buckets: delete one first, or use key prefixes in one bucket",
            Code.RESOURCE_EXHAUSTED,
        )
    table.put(_key(bucket.number), _encode(bucket))
    table.put(layout.RING, _encode(_RingRow(ring, bucket.number)))
    return None


def update(table: TrackedTable, command: UpdateBucket, with_lowest: bool) -> BucketConfigured | Failure:
    """Change the settings of a bucket. The ring gets a new epoch, so replicas with other settings can't cooperate."""
    stored = _ring_row(table.table)
    old = next((bucket for bucket in known(table.table).buckets if bucket.name == command.name), None)
    if stored is None or old is None:
        return not_found(command.name)
    ring = stored.ring
    ttl = old.ttl if command.settings.ttl is None else command.settings.ttl
    new = _with_settings(old.with_ttl(ttl, command.wall_clock), command.settings, len(ring.members))
    if refused := _settings_error(new, len(ring.members)):
        return refused
    if new != old:
        new = replace(new, earlier=old.as_earlier(with_lowest))
        changing = replace(ring, epoch=ring.epoch + 1, before=ring.before or ring.members)
        table.put(_key(new.number), _encode(new))
        table.put(layout.RING, _encode(_RingRow(changing, stored.last_number)))
    return BucketConfigured(new)


def _with_settings(bucket: Bucket, settings: BucketSettings, members: int) -> Bucket:
    old = bucket.wanted or _presumably_wanted(bucket)
    wanted = WantedCopies(
        min(settings.replicas, members) or bucket.replicas,
        settings.replicas or old.replicas,
        settings.read or old.read,
        settings.write or old.write,
        settings.durable_write or old.durable_write,
    )
    return replace(
        bucket,
        wanted=wanted,
        sloppy=bucket.sloppy if settings.sloppy is None else settings.sloppy,
        available=bucket.available if settings.available is None else settings.available,
        ttl=bucket.ttl if settings.ttl is None else settings.ttl,
    ).fitted(members)


def _presumably_wanted(bucket: Bucket) -> WantedCopies:
    """Older buckets don't record which quorums were given. Those that have their default values follow N."""
    majority = bucket.replicas // 2 + 1
    return WantedCopies(
        bucket.replicas,
        read=0 if bucket.read == majority else bucket.read,
        write=0 if bucket.write == majority else bucket.write,
        durable_write=0 if bucket.durable_write == bucket.write else bucket.durable_write,
    )


def _settings_error(bucket: Bucket, members: int) -> Failure | None:
    if bucket.wanted_replicas > MAX_REPLICAS:
        return _refusal(f"a bucket can't have {bucket.wanted_replicas} replicas: give 1 to {MAX_REPLICAS}")
    if members < (needed := max(bucket.read, bucket.write)) <= max(bucket.replicas, bucket.wanted_replicas):
        return _refusal(
            f"the bucket would need {needed} members for its quorums, and its ring has {members}: add members first, "
            "or use lower quorums",
            Code.FAILED_PRECONDITION,
        )
    if reason := quorum_error(bucket.replicas, bucket.read, bucket.write, bucket.durable_write):
        return _refusal(reason)
    if bucket.type is ValueType.BOUNDED_COUNTER and (bucket.available or bucket.ttl):
        return _refusal(
            "bounded counters can't be --available or have a --ttl, since only their owners hold the rights to "
            "subtract, and may use them at any time: use the type counter"
        )
    if bucket.available and not bucket.sloppy:
        return _refusal("a bucket can't be both --strict and --available: choose one")
    return None


def delete(table: TrackedTable, command: DeleteBucket) -> Done | Failure:
    """Delete a bucket. Each member then deletes its data."""
    for bucket in known(table.table).buckets:
        if bucket.name == command.name:
            table.delete(_key(bucket.number))
            return Done()
    return not_found(command.name)


def change_ring(table: TrackedTable, command: ChangeRing, checks_size: bool = True) -> Done | Failure:
    """Replace the ring, unless another change came first."""
    stored = _ring_row(table.table)
    if stored is None:
        return _refusal("there are no buckets, so there is no ring: create a bucket first", Code.FAILED_PRECONDITION)
    if command.ring.epoch != stored.ring.epoch + 1:
        return _refusal(
            "the ring was changed meanwhile: read it again, and repeat the change", Code.FAILED_PRECONDITION
        )
    ids = [member.member for member in command.ring.members]
    if not ids or len({*ids}) < len(ids):
        return _refusal("a ring has at least one member, and each one only once")
    if checks_size and (reason := size_error(known(table.table).buckets, stored.ring, command.ring)):
        return _refusal(reason, Code.FAILED_PRECONDITION)
    table.put(layout.RING, _encode(_RingRow(command.ring, stored.last_number)))
    _fit_buckets(table, command.ring)
    return Done()


def _fit_buckets(table: TrackedTable, ring: Ring) -> None:
    """Adapt the replicas of all buckets to a new ring. The rows of buckets from earlier versions stay as they are."""
    for old in known(table.table).buckets:
        new = old.fitted(len(ring.members))
        if not ring.before:
            new = replace(new, earlier=None)
        elif new != old:
            new = replace(new, earlier=old.as_earlier())
        if new != old:
            table.put(_key(new.number), _encode(new))


def change_ring_of_active_nodes(table: TrackedTable, command: ChangeRing) -> Done | Failure:
    """Change the ring, since version 13.

    A draining node can't join, since its removal may have been checked already.
    """
    stored = _ring_row(table.table)
    for member in sorted(command.ring.holders - stored.ring.holders) if stored is not None else ():
        if member < 0:
            return _refusal(f"{member} is not the id of a node: see `ostraka nodes`")
        node = nodes.find(table.table, member)
        if node is not None and node.state is not NodeState.ACTIVE:
            return _refusal(
                f"node {member:x} is leaving the cluster: to keep it, run `ostraka node drain {member:x} --cancel`",
                Code.FAILED_PRECONDITION,
            )
    # A handover waits for a lost member, and lets no other one join. So a drop must be possible at any size.
    return change_ring(table, command, checks_size=stored is None or not stored.ring.before)


def size_error(buckets: tuple[Bucket, ...], before: Ring, after: Ring) -> str:
    """The reason why a ring with fewer members is too small for the buckets, or ""."""
    size = len(after.members)
    for bucket in [bucket.fitted(size) for bucket in buckets]:
        needed = max(bucket.read, bucket.write)
        if size < needed <= len(before.members):
            return (
                f"the bucket {bucket.name!r} needs {needed} members for its quorums, and the ring would have {size}: "
                "add another member first, or delete the bucket"
            )
    return ""


def not_found(name: str) -> Failure:
    """The error for a bucket that does not exist."""
    return _refusal(
        f"{refusal_texts.NO_BUCKET} {name[:80]!r}: create it with `ostraka bucket create`, or see "
        "`ostraka bucket list`",
        Code.NOT_FOUND,
    )


def _ring_row(table: Table) -> _RingRow | None:
    row = table.get(layout.RING)
    return None if row is None else _decode_ring(row)


def _key(number: Count) -> bytes:
    return BUCKET_ROWS[0] + number.to_bytes(8, "big")


def _voters_error(table: Table, command: CreateBucket | CreateGrowingBucket) -> Failure | None:
    addresses = [address_of(table, voter) for voter in command.voters]
    if not addresses or any(address is None or address.status is not MembershipStatus.MEMBER for address in addresses):
        return _refusal("the members of the cluster have just changed: try again", Code.UNAVAILABLE)
    return None


def _quorum_error(command: CreateBucket, members: int) -> Failure | None:
    reason = quorum_error(command.replicas, command.read, command.write, command.durable_write)
    return _replicas_error(command.replicas, members) or (_refusal(reason) if reason else None)


def _replicas_error(replicas: int, members: int) -> Failure | None:
    if not 1 <= replicas <= MAX_REPLICAS:
        return _refusal(f"a bucket can't have {replicas} replicas: give 1 to {MAX_REPLICAS}")
    if replicas > members:
        return _refusal(
            f"the bucket would have {replicas} replicas, and its ring has {members} members: use at most {members} "
            "replicas, or add members first",
            Code.FAILED_PRECONDITION,
        )
    return None


def quorum_error(replicas: int, read: int, write: int, durable_write: int) -> str:
    """The reason why these quorums are impossible for a bucket with this number of replicas, or ""."""
    for name, quorum in (("read", read), ("write", write)):
        if not 1 <= quorum <= replicas:
            return f"the {name} quorum is {quorum}, and the bucket has {replicas} replicas: give 1 to {replicas}"
    if not 1 <= durable_write <= write:
        return (
            f"the durable write quorum is {durable_write}, and the write quorum is {write}: give 1 to {write}, since "
            "durable replicas are part of the write quorum"
        )
    return ""


def _refusal(reason: str, code: Code = Code.INVALID_ARGUMENT) -> Failure:
    return Failure(code, f"ostraka: {reason}; nothing was done")
