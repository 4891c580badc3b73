"""Expiry in buckets with a TTL: a pure function of the row, the bucket's settings and the time.

The numbers of writes follow the time of day, so each entry belongs to one of the row's `values.lifetimes`. Reads hide
the entries of lifetimes that have ended. Writes keep them, since another replica may have a renewal that closes the
gap. Only `background.tombstones` removes them, once all owners have the same row.

A context includes hidden entries, so a client's removal or assignment overrides them, too. A write leaves at most 32
lifetimes in a row: it joins the oldest ones. So a late renewal that bridges all later gaps also keeps the values before
them. A member that has missed a longer TTL records too short a period. Reads close the gap before it, unless that
member has gone on writing until the longer TTL has passed, too. A row without lifetimes has a single one, from 0 to its
last write.

Design:   docs/decisions/0086-rows-record-their-lifetimes.md.
Evidence: tests/buckets/test_expiry_laws.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.buckets.causality import NUMBER_INTERVAL
from ostraka.buckets.messages import Row
from ostraka.buckets.operations import AnyOperation, Expire
from ostraka.buckets.values import Cell, counters, is_deleted
from ostraka.buckets.values.lifetimes import Lifetimes, start_of, unbroken, united
from ostraka.model.buckets import Bucket, ValueType
from ostraka.model.ids import Count

MAX_LIFETIMES: Final = 32
"""Above this number, a write joins the oldest lifetimes. They only pile up while an owner is away."""

_BOUNDED: Final = ValueType.BOUNDED_COUNTER.encode()


def lifetimes_of(row: Row) -> Lifetimes:
    return row.lifetimes or unbroken(row.cell.context)


def live_cell(bucket: Bucket, row: Row, wall_clock: int) -> Cell:
    """The row's cell as clients see it: as if its expired entries had been removed.

    Most expired entries are just left out, but a counter's are not. Each has the total of all that its actor has ever
    added. If an actor adds 5, the key expires, and it adds 1, its new entry says 6, and clients must see 1. So the
    expired total becomes a mark that subtracts 5, as after a removal. Existing marks stay for the same reason.
    """
    if not row.cell.entries:
        return row.cell
    cutoff = _cutoff(bucket, row, wall_clock)
    oldest_lifetime = lifetimes_of(row)[0]
    if cutoff < _end_of(oldest_lifetime):  # The writes of a lifetime expire together, so none has expired yet.
        return row.cell

    entries = []
    for entry in row.cell.entries:
        _path, dot, _content = entry
        _actor, written_at = dot
        if written_at > cutoff or counters.is_mark(entry):
            entries.append(entry)
        elif counters.is_total(entry):
            entries.append((counters.mark_for(entry), dot, None))
    return Cell(row.cell.context, tuple(sorted(entries)))


def lifetimes_after(bucket: Bucket, row: Row, operation: AnyOperation, number: Count, wall_clock: int) -> Lifetimes:
    """The row's lifetimes after the write with this number, which renews all that has not expired."""
    before = lifetimes_of(row)
    if isinstance(operation, Expire):  # It renews nothing, and the gaps before it no longer hide anything.
        return united(before, ((0, operation.until + 1),))
    end = max(number, _end_of(before[-1])) if before else number
    after = united(before, ((_cutoff(bucket, row, wall_clock), end),))
    if len(after) > MAX_LIFETIMES:
        oldest_start, _end = after[0]
        return united(after, ((oldest_start, _end_of(after[-MAX_LIFETIMES])),))
    return after


def next_removal(row: Row) -> Expire:
    """The next step in freeing a row's space: it removes the earlier lifetimes, or else the only one.

    It depends on no clock. So all owners that confirm a row with `has_garbage` mean the same entries.
    """
    lifetimes = lifetimes_of(row)
    start, end = lifetimes[-1]
    return Expire(start if len(lifetimes) > 1 else end)


def has_garbage(bucket: Bucket, row: Row, wall_clock: int) -> bool:
    """True if all that `next_removal` would remove is expired or deleted."""
    if len(row.lifetimes) > 1:
        return _end_of(row.lifetimes[-2]) <= _cutoff(bucket, row, wall_clock)
    return is_deleted(live_cell(bucket, row, wall_clock))


def _end_of(lifetime: tuple[Count, Count]) -> Count:
    _start, end = lifetime
    return end


def _cutoff(bucket: Bucket, row: Row, wall_clock: int) -> Count:
    """The time up to which the row's writes have expired."""
    lifetimes = lifetimes_of(row)
    horizon = _horizon(bucket, _time_for(lifetimes, wall_clock))
    cutoff = horizon
    ttl_changed = 0 if bucket.former_ttl is None else bucket.former_ttl.until
    for start, end in reversed(lifetimes):
        if end <= horizon:
            break
        cutoff = min(cutoff, start)
        # Its writers may have missed a longer TTL. Then they have renewed more than they have recorded.
        horizon = min(horizon, _horizon(bucket, max(end * NUMBER_INTERVAL, ttl_changed)))
    if bucket.type is ValueType.MAP and lifetimes and _end_of(lifetimes[0]) <= cutoff:
        # A bounded counter can't be removed, so its lifetime never ends.
        endless = [start_of(lifetimes, dot[1]) for path, dot, _ in row.cell.entries if _BOUNDED in path[1::2]]
        return min([cutoff, *endless])
    return cutoff


def _time_for(lifetimes: Lifetimes, wall_clock: int) -> int:
    """The time of day, or that of a later write: a slow clock must not undo an expiry that a writer has seen.

    But a lifetime that has not even begun is from a clock that is far ahead, and must not end the others.
    """
    now = wall_clock // NUMBER_INTERVAL
    ends = [end for start, end in lifetimes if start < now]
    return max([now, *ends]) * NUMBER_INTERVAL


def _horizon(bucket: Bucket, wall_clock: int) -> Count:
    """The number up to which writes have expired at this time of day, unless they were renewed."""
    horizon = 0
    if bucket.ttl and wall_clock >= bucket.ttl_since + bucket.ttl:
        horizon = wall_clock - bucket.ttl
    former = bucket.former_ttl
    if former is not None and wall_clock >= former.since + former.ttl:
        horizon = max(horizon, min(wall_clock, former.until) - former.ttl)
    return horizon // NUMBER_INTERVAL
