"""Expiry of keys in buckets with a TTL. The numbers of writes follow the time of day, so rows need no timestamp.

Reads hide an expired row, and a change deletes its value first. The first owner deletes it when all owners have the
same row, and find it expired. So neither one wrong clock nor one outdated replica deletes a key in the background.
"""

from __future__ import annotations

from ostraka.buckets.causality import NUMBER_INTERVAL
from ostraka.buckets.values import Cell
from ostraka.model.buckets import Bucket, ValueType


def first_write(cell: Cell) -> int:
    """The time of day of the earliest write that the cell still names."""
    numbers = [*cell.context.values(), *[number for _, (_, number), _ in cell.entries]]
    return min(numbers, default=0) * NUMBER_INTERVAL


def is_expired(bucket: Bucket, cell: Cell, wall_clock: int) -> bool:
    """True if the TTL has passed since the last write. A map with a bounded counter can't be deleted, so it stays."""
    if not bucket.ttl:
        return False
    last_write = max(cell.context.values(), default=0) * NUMBER_INTERVAL
    if wall_clock < max(last_write, bucket.ttl_since) + bucket.ttl:
        return False
    return not any(ValueType.BOUNDED_COUNTER.encode() in place[1::2] for place, _, _ in cell.entries)
