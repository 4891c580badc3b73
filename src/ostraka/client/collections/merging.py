"""A merge of ranges that each have the order of a selection, such as those of `one_of`.

A row's *position* in it has the values of its entry after the fixed ones, and then its key, which breaks ties.
"""

from __future__ import annotations

import asyncio
from bisect import insort
from collections.abc import AsyncIterator
from operator import attrgetter
from typing import Final, NamedTuple

from ostraka.client.collections.keys import NULL
from ostraka.client.collections.planner import Plan
from ostraka.client.connections.inline import to_loop
from ostraka.client.results import KeyValue
from ostraka.client.row_transaction import RowTransaction

MIN_PAGE_KEYS: Final = 25  # Keys that are read from a range at a time, even if its share of a page is less.
CONCURRENT_RANGES: Final = 32  # Ranges whose first keys are requested at the same time.


class _Head(NamedTuple):
    """The next pair of a range."""

    position: bytes
    pair: KeyValue
    scan: AsyncIterator[KeyValue]


def merge_position(plan: Plan, scanned_key: bytes, row_key: bytes) -> bytes:
    """The position of a scanned key. `row_key` has no prefix."""
    ranges = plan.ranges
    return b"".join(ranges.values_in(scanned_key)[ranges.fixed_count : len(ranges.fields)]) + row_key


async def merged(plan: Plan, t: RowTransaction, after: bytes | None, page: int) -> AsyncIterator[KeyValue]:
    """The pairs of all ranges after a position. The caller will probably take `page` of them."""
    ranges, reverse = plan.ranges, plan.query.reverse
    page = min(page, max(2 * page // len(ranges.starts), MIN_PAGE_KEYS))
    heads: list[_Head] = []

    async def advance(scan: AsyncIterator[KeyValue]) -> None:
        async for pair in scan:
            position = merge_position(plan, pair.key, pair.value if plan.index else pair.key.removeprefix(ranges.base))
            if after is None or (position < after if reverse else position > after):
                insort(heads, _Head(position, pair, scan), key=attrgetter("position"))
                return

    scans = []
    for start, (low, high) in zip(ranges.starts, ranges.intervals, strict=True):
        if after is not None and reverse:
            high = min(high, start + after)
        elif after is not None:
            low = max(low, _key_at(plan, start + after))
        if low < high:
            scans.append(t.scan(low, high, reverse=reverse, page=page))
    await to_loop()
    if scans:
        await advance(scans.pop())  # The first read chooses the revision for the others.
    for first in range(0, len(scans), CONCURRENT_RANGES):
        await asyncio.gather(*map(advance, scans[first : first + CONCURRENT_RANGES]))
    while heads:
        head = heads.pop(-1 if reverse else 0)
        yield head.pair
        await advance(head.scan)


def _key_at(plan: Plan, key: bytes) -> bytes:
    """A key that ends with a row's key, in its stored form. Rows and most unique entries lack that end."""
    values = plan.ranges.values_in(key)[: len(plan.ranges.fields)]
    is_unique = plan.index is None or (plan.index.unique and NULL not in values)
    return plan.ranges.base + b"".join(values) if is_unique else key
