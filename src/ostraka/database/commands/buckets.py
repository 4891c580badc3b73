"""Commands about buckets and their ring, and their replies."""

from __future__ import annotations

import msgspec

from ostraka.database.commands.base import Command, Reply, Unsigned
from ostraka.model.buckets import Bucket, BucketBasics, Ring, ValueType
from ostraka.model.ids import Count


class CreateBucket(Command, frozen=True, tag=51):
    """Create a bucket. The fields are those of `model.buckets.BucketBasics`. The first one also creates the ring.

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

    bucket: BucketBasics


class BucketSettings(msgspec.Struct, frozen=True, array_like=True):
    """Settings of `model.buckets.Bucket`. 0 and None leave a setting as it is, or at its default in a new bucket."""

    replicas: Unsigned = 0
    read: Unsigned = 0
    write: Unsigned = 0
    durable_write: Unsigned = 0
    sloppy: bool | None = None
    available: bool | None = None
    ttl: Count | None = None  # 0 removes the TTL.


class CreateGrowingBucket(Command, frozen=True, tag=210):
    """As `CreateBucket`, for a bucket with even shares, which gets missing replicas as the ring grows."""

    name: str
    value_type: ValueType
    settings: BucketSettings
    voters: tuple[Unsigned, ...]


class UpdateBucket(Command, frozen=True, tag=211):
    """Change settings of a bucket, and begin a handover. Errors: it doesn't exist; the settings are impossible."""

    name: str
    settings: BucketSettings
    wall_clock: Count  # The proposer's time of day.


class BucketConfigured(Reply, frozen=True, tag=210):
    """The result of a `CreateGrowingBucket` or an `UpdateBucket`."""

    bucket: Bucket


class DeleteBucket(Command, frozen=True, tag=52):
    """Delete a bucket with all its data. Error: the bucket doesn't exist."""

    name: str


class ChangeRing(Command, frozen=True, tag=53):
    """Replace the ring by the next one: its epoch must be that of the current ring plus 1.

    Errors: the ring was changed meanwhile; it would be empty, or too small for a bucket.
    """

    ring: Ring


class SetSessionKey(Command, frozen=True, tag=61):
    """Store the key with which members sign the sessions of buckets, unless there is one."""

    key: bytes
