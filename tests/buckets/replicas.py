"""Buckets of each kind on a simulated cluster, and the rows of their replicas."""

from __future__ import annotations

from ostraka.buckets.operations import ChangeSet
from ostraka.buckets.placement import partition_of
from ostraka.buckets.requests import Change, Changed
from ostraka.model.buckets import Bucket, ValueType

from .cluster import Cluster

SET, COUNTER, BOUNDED = ValueType.ADD_WINS_SET, ValueType.COUNTER, ValueType.BOUNDED_COUNTER


def bucket(kind: ValueType, read: int, write: int, durable: int, sloppy: bool = True, replicas: int = 3) -> Bucket:
    return Bucket("bucket", 1, kind, replicas, read, write, durable, sloppy)


def ready(members: int, *settings: Bucket) -> Cluster:
    """A cluster whose members know each other."""
    cluster = Cluster(1, members, *settings)
    cluster.run(2)
    return cluster


def owners(cluster: Cluster, key: bytes) -> tuple[int, ...]:
    replica = cluster.members[1].replica
    return replica.owners(cluster.buckets[0], partition_of(key)).now


def add(element: bytes, **fields) -> Change:
    return Change(1, b"key", ChangeSet((element,)), **fields)


def change(cluster, member, operation, key=b"key", **fields):
    done = cluster.ask(member, Change(1, key, operation, **fields))
    assert isinstance(done, Changed), done
    return done


def rows(cluster: Cluster, member: int) -> dict[bytes, bytes]:
    """The encoded rows of a member's bucket."""
    replica = cluster.members[member].replica
    return dict(replica.data.store.scan(b"c", b"d"))


def are_equal(cluster: Cluster) -> bool:
    first, *others = (rows(cluster, member) for member in cluster.members)
    return all(each == first for each in others)
