"""Lifetimes: the periods in which the writes of a key have renewed each other. `buckets.expiry` uses them.

With a TTL of 10, a write at 25 renews all that was written after 15, whether its coordinator has it or not. So it
covers the period (15, 25]. Periods that overlap form one lifetime. Times have the unit of the numbers of writes.
"""

from __future__ import annotations

from bisect import bisect_left

from ostraka.buckets.causality import Context
from ostraka.model.ids import Count

Lifetimes = tuple[tuple[Count, Count], ...]
"""Sorted periods that don't overlap. Each excludes its start, and includes its end."""


def united(first: Lifetimes, second: Lifetimes) -> Lifetimes:
    """The union of the periods."""
    merged: list[tuple[Count, Count]] = []
    for start, end in sorted(first + second):
        if merged and start < merged[-1][1]:
            merged[-1] = merged[-1][0], max(merged[-1][1], end)
        else:
            merged.append((start, end))
    return tuple(merged)


def unbroken(context: Context) -> Lifetimes:
    """The lifetimes of a key whose writes renew all earlier ones, as they do without a TTL."""
    return ((0, max(context.values())),) if context else ()


def start_of(lifetimes: Lifetimes, time: Count) -> Count:
    """The start of the last lifetime that begins before this time; 0: there is none."""
    index = bisect_left(lifetimes, (time,))
    return lifetimes[index - 1][0] if index else 0
