"""Buckets and their ring: the settings that all members agree on. The data of buckets is not in this table.

A row `zb` and the bucket's number holds its `Bucket`. The row `zr` holds the `Ring` and the last number that was used,
and the row `zs` the key that signs sessions.
Replies are stored and compared between members, so the text of an error must not change.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from ostraka.database.cluster import nodes
from ostraka.database.cluster.members import MembershipStatus, address_of
from ostraka.database.cluster.names import BUCKET_ROWS, name_error
from ostraka.database.commands import (
    BucketCreated,
    ChangeRing,
    Code,
    CreateBucket,
    DeleteBucket,
    Done,
    Failure,
    KnownBuckets,
    Node,
    NodeState,
    SetSessionKey,
)
from ostraka.database.digest import TrackedTable
from ostraka.model.buckets import Bucket, Ring, RingMember
from ostraka.model.ids import Count, NodeId
from ostraka.model.machine import Table

MAX_BUCKETS: Final = 1000
"""Maximum number of buckets in a cluster. Each member compares the replicas of each bucket with the other members."""
MAX_REPLICAS: Final = 16
"""Maximum number of replicas of a key."""

_RING: Final = b"zr"
SESSION_KEY: Final = b"zs"


class _RingRow(msgspec.Struct, frozen=True, array_like=True):
    ring: Ring
    last_number: Count = 0  # The number of the bucket that was created last.


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Bucket).decode
_decode_ring: Final = msgspec.msgpack.Decoder(_RingRow).decode


def known(table: Table) -> KnownBuckets:
    """All buckets, in the order of their creation, the ring, and the key that signs sessions."""
    stored, key = _ring_row(table), table.get(SESSION_KEY) or b""
    if stored is None:
        return KnownBuckets(session_key=key)
    return KnownBuckets(tuple([_decode(each) for _, each in table.scan(*BUCKET_ROWS)]), stored.ring, key)


def candidates(known: Iterable[Node], voters: Sequence[NodeId]) -> tuple[RingMember, ...]:
    """The nodes that should be in the ring, with their zones: voters and data nodes, one process of each machine."""
    able = [each for each in known if (each.id in voters if each.is_member else each.machine == each.id)]
    return tuple([RingMember(each.id, each.zone) for each in able if each.state is NodeState.ACTIVE])


def set_session_key(table: TrackedTable, command: SetSessionKey) -> Done:
    """Store the key that signs sessions, unless there is one."""
    if table.table.get(SESSION_KEY) is None:
        table.put(SESSION_KEY, command.key)
    return Done()


def create(table: TrackedTable, command: CreateBucket) -> BucketCreated | Failure:
    """Create a bucket. The first one also creates the ring, with all `candidates`."""
    if refused := _voters_error(table.table, command) or name_error(table.table, "bucket", command.name):
        return refused
    first = _RingRow(Ring(1, candidates(nodes.known(table.table), command.voters)))
    stored = _ring_row(table.table) or first
    if refused := _quorum_error(command, len(stored.ring.members)):
        return refused
    if len(known(table.table).buckets) >= MAX_BUCKETS:
        return _refusal(
            f"a cluster has at most {MAX_BUCKETS} buckets: delete one first, or use key prefixes in one bucket",
            Code.RESOURCE_EXHAUSTED,
        )
    number = stored.last_number + 1
    quorums = command.replicas, command.read, command.write, command.durable_write
    bucket = Bucket(command.name, number, command.value_type, *quorums, command.sloppy)
    table.put(_key(number), _encode(bucket))
    table.put(_RING, _encode(msgspec.structs.replace(stored, last_number=number)))
    return BucketCreated(bucket)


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
    ids = [each.member for each in command.ring.members]
    if not ids or len({*ids}) < len(ids):
        return _refusal("a ring has at least one member, and each one only once")
    if checks_size and (reason := size_error(known(table.table).buckets, stored.ring, command.ring)):
        return _refusal(reason, Code.FAILED_PRECONDITION)
    table.put(_RING, _encode(_RingRow(command.ring, stored.last_number)))
    return Done()


def change_ring_of_active_nodes(table: TrackedTable, command: ChangeRing) -> Done | Failure:
    """Change the ring, since version 13.

    A draining node can't join, since its removal may have been checked already.
    """
    stored = _ring_row(table.table)
    for member in sorted(command.ring.holders - stored.ring.holders) if stored is not None else ():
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
    for bucket in buckets:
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
        f"there is no bucket {name[:80]!r}: create it with `ostraka bucket create`, or see `ostraka bucket list`",
        Code.NOT_FOUND,
    )


def _ring_row(table: Table) -> _RingRow | None:
    row = table.get(_RING)
    return None if row is None else _decode_ring(row)


def _key(number: Count) -> bytes:
    return BUCKET_ROWS[0] + number.to_bytes(8, "big")


def _voters_error(table: Table, command: CreateBucket) -> Failure | None:
    addresses = [address_of(table, voter) for voter in command.voters]
    if not addresses or any(each is None or each.status is not MembershipStatus.MEMBER for each in addresses):
        return _refusal("the members of the cluster have just changed: try again", Code.UNAVAILABLE)
    return None


def _quorum_error(command: CreateBucket, members: int) -> Failure | None:
    replicas = command.replicas
    if not 1 <= replicas <= MAX_REPLICAS:
        return _refusal(f"a bucket can't have {replicas} replicas: give 1 to {MAX_REPLICAS}")
    if replicas > members:
        return _refusal(
            f"the bucket would have {replicas} replicas, and its ring has {members} members: use at most {members} "
            "replicas, or add members first",
            Code.FAILED_PRECONDITION,
        )
    reason = quorum_error(replicas, command.read, command.write, command.durable_write)
    return _refusal(reason) if reason else None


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
