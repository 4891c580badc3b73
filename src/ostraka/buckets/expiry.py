"""Expiry of keys in buckets with a TTL. The numbers of writes follow the time of day, so rows need no timestamp.

Reads hide an expired row, and a change deletes its value first. The first owner deletes it when all owners have the
same row, and find it expired. So neither one wrong clock nor one outdated replica deletes a key in the background.
"""

from __future__ import annotations

from ostraka.buckets.causality import NUMBER_INTERVAL
from ostraka.buckets.contexts import joined
from ostraka.buckets.values import Cell
from ostraka.model.buckets import Bucket, ValueType


def first_write(cell: Cell) -> int:
    """The time of day of the earliest write that the cell still names."""
    numbers = [*cell.context.values(), *[number for _, (_, number), _ in cell.entries]]
    return min(numbers, default=0) * NUMBER_INTERVAL


def has_lapsed(bucket: Bucket, cell: Cell, hints: list[Cell]) -> bool:
    """True if the cell had expired before one of the hints was written, though the earlier hints have renewed it."""
    for hint in sorted(hints, key=first_write):
        if is_expired(bucket, cell, first_write(hint)):
            return True
        cell = Cell(joined(cell.context, hint.context), cell.entries)
    return False


def is_expired(bucket: Bucket, cell: Cell, wall_clock: int) -> bool:
    """True if the TTL has passed since the last write. A map with a bounded counter can't be deleted, so it stays."""
    if not bucket.has_expiry:
        return False
    last_write = max(cell.context.values(), default=0) * NUMBER_INTERVAL
    former = bucket.former_ttl
    by_present = bucket.ttl > 0 and wall_clock >= max(last_write, bucket.ttl_since) + bucket.ttl
    by_former = former is not None and min(wall_clock, former.until) >= max(last_write, former.since) + former.ttl
    if not (by_present or by_former):
        return False
    return not any(ValueType.BOUNDED_COUNTER.encode() in place[1::2] for place, _, _ in cell.entries)
