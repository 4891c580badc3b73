"""A replica's own writes: each gets the next number, and changes the replica's own row before it is sent."""

from __future__ import annotations

from typing import Final

from ostraka.buckets.messages import Origin, Row
from ostraka.buckets.placement import partition_of
from ostraka.buckets.replica import BucketReplica
from ostraka.buckets.requests import Change
from ostraka.buckets.sessions import dependencies
from ostraka.buckets.state.data import StoredDelta, changed_by
from ostraka.buckets.state.request_ids import place_of
from ostraka.buckets.values import Delta, change
from ostraka.buckets.values.write import RESTORE_FACTOR
from ostraka.errors import Refused
from ostraka.model.buckets import Bucket

_NUMBER_INTERVAL: Final = 1000  # Nanoseconds.


def change_own_row(
    replica: BucketReplica, bucket: Bucket, request: Change, wall_clock: int
) -> tuple[Origin, Delta, Row]:
    """Change the replica's own row, under a new number. Raises a subclass of NotExecuted if that is not possible."""
    data, partition = replica.data, partition_of(request.key)
    known, old = data.knowledge(bucket.number, partition), data.row(bucket.number, request.key)
    actor = known.actor or replica.disk
    # An older copy of the disk may lack writes that no owner has either, but clients and hints have their numbers.
    # Numbers that follow the time of day are above them.
    count = max(data.store.numbers.write, known.seen.get(actor, 0), wall_clock // _NUMBER_INTERVAL) + 1
    cell = None if old is None else old.cell
    time, factor = replica.hybrid_time(wall_clock), RESTORE_FACTOR if request.restores else 1
    delta = change(bucket.type, cell, request.operation, (actor, count), request.seen, time, factor)
    stored = StoredDelta(bucket.number, request.key, delta, dependencies(request.session))
    row = changed_by(old, delta, stored.after)
    assert row is not None, f"write {count} of {actor} does not follow from its own state"
    # A removal may let the row grow a little, by its context and its session.
    if not data.write(stored, row, 2 * RESTORE_FACTOR if delta.only_removes() else factor):
        raise Refused("the value is too large to grow further: divide it among several keys; nothing was done")
    data.store.numbers.write = count
    replica.recent_writes.add(bucket.number, request.key, replica.now)
    origin = Origin(actor, count, known.seen.get(actor, 0), request.request)
    known.add(actor, count, origin.previous)
    data.changed(bucket.number, partition)
    if request.request:
        replica.requests.remember(place_of(bucket.number, request.key, request.request), (actor, count), replica.now)
    return origin, delta, row
