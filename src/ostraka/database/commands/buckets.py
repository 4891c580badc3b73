"""Commands about buckets and their ring, and their replies."""

from __future__ import annotations

from ostraka.database.commands.base import Command, Reply, Unsigned
from ostraka.model.buckets import Bucket, Ring, ValueType


class CreateBucket(Command, frozen=True, tag=51):
    """Create a bucket. The fields are those of `model.buckets.Bucket`. The first bucket also creates the ring.

    Errors: the name is taken or invalid; a quorum is larger than the number of replicas, or that is larger than the
    ring; there would be too many buckets; one of `voters` is no longer a member.
    """

    name: str
    value_type: ValueType
    replicas: Unsigned
    read: Unsigned
    write: Unsigned
    durable_write: Unsigned
    sloppy: bool
    voters: tuple[Unsigned, ...]  # The cluster's voters, as the proposer knows them.


class BucketCreated(Reply, frozen=True, tag=51):
    """The result of a `CreateBucket`."""

    bucket: Bucket


class DeleteBucket(Command, frozen=True, tag=52):
    """Delete a bucket with all its data. Error: the bucket doesn't exist."""

    name: str


class ChangeRing(Command, frozen=True, tag=53):
    """Replace the ring by the next one: its epoch must be that of the present ring plus 1.

    Errors: the ring was changed meanwhile; it would be empty, or too small for a bucket.
    """

    ring: Ring


class SetSessionKey(Command, frozen=True, tag=61):
    """Store the key with which members sign the sessions of buckets, unless there is one."""

    key: bytes
