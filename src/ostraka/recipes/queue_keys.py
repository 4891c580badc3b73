"""The keys of a queue, and the search for its next item.

An item's name is a time in nanoseconds, and a random number. After failures, a dot and their number follow. So the
value is always the user's own, and workers in Go and of older releases can take the item.
See docs/reference/recipes.md.
"""

from __future__ import annotations

import secrets
from collections.abc import Container
from functools import partial
from typing import Final

from ostraka.client import AsyncClient, Get, KeyValue
from ostraka.client.connections.calls import UNCOUNTED, Calls
from ostraka.client.kv import RANGE
from ostraka.client.layers import calls_of
from ostraka.client.locks import (
    LEASE_ID,
    is_key_of,
)
from ostraka.client.operations import prefix_end
from ostraka.client.results import RangeResult, range_result
from ostraka.model import key_layouts
from ostraka.model.queue_items import COUNT_ITEMS, ITEM_NAME
from ostraka.recipes.base import seconds_until, time_after


class QueueKeys:
    """The prefixes of a queue's keys. Go's workers take every key that begins with the queue's name."""

    def __init__(self, queue: bytes) -> None:
        self.ready: Final = queue + b"/"
        own = key_layouts.QUEUE_STATE + queue
        self.delayed: Final = own + key_layouts.DELAYED_ITEMS
        self.taken: Final = own + key_layouts.TAKEN_ITEMS
        self.claims: Final = own + b"/claims/"
        self.failed: Final = own + key_layouts.FAILED_ITEMS
        self.errors: Final = own + b"/errors/"
        self.workers: Final = own + b"/workers"
        self.waiting: Final = own + b"/waiting"
        self.taking: Final = own + b"/taking/"
        self.schedule: Final = own + key_layouts.SCHEDULE  # The due times, if the items are runs of a periodic job.
        self._traces: Final = own + b"/traces/"

    def new(self, delay: float = 0.0, failures: int = 0, former: bytes = b"") -> bytes:
        """A key at the end of the queue, or for the end of this delay in seconds. `former`: the item's last key."""
        name = b"%d-%s" % (time_after(delay), _random_part(former) or secrets.token_hex(4).encode())
        return (self.delayed if delay else self.ready) + with_failures(name, failures)

    def claim(self, item: bytes) -> bytes:
        """The key that exists while a worker has an item that is too large to move."""
        return self.claims + name_of(item)

    def trace(self, item: bytes) -> bytes:
        """The key with the span that has added an item. The item's value is the user's, so it has no space for that."""
        return self._traces + _random_part(item)

    def is_due(self, key: bytes) -> bool:
        """True for the key of an item that is ready, or whose delay has ended."""
        return is_item(self.ready, key) or (is_item(self.delayed, key) and not seconds_until(time_of(key)))

    def holder(self, key: bytes) -> bytes | None:
        """The worker that has this taken item. None: the key belongs to a queue with a longer name."""
        worker = key.removeprefix(self.taken).partition(b"/")[0]
        return worker if LEASE_ID.fullmatch(worker) else None


def is_item(prefix: bytes, key: bytes) -> bool:
    """True if a key consists of this prefix and the name of an item."""
    return is_key_of(prefix, key, ITEM_NAME)


def name_of(key: bytes) -> bytes:
    """The name of the item with this key."""
    return key.rpartition(b"/")[2]


def _random_part(key: bytes) -> bytes:
    """The part of an item's name that stays when it moves. Empty for the items of Go."""
    return name_of(key).partition(b".")[0].partition(b"-")[2]


def time_of(key: bytes) -> int:
    """The time in the name of the item with this key."""
    return int(name_of(key).partition(b".")[0].partition(b"-")[0])


def failures_of(key: bytes) -> int:
    """The number of failed attempts of the item with this key."""
    return int(name_of(key).partition(b".")[2] or 0)


def with_failures(name: bytes, failures: int) -> bytes:
    """The name of an item with this number of failures."""
    return name.partition(b".")[0] + (b".%d" % failures if failures else b"")


async def read_uncounted(calls: Calls, query: Get) -> RangeResult:
    """Read the first keys of a range. A count of the others would make a long queue slow."""
    return range_result(await calls.unary(RANGE, query.message(), writes=False, metadata=UNCOUNTED))


async def count_items(client: AsyncClient, prefix: bytes, revision: int) -> int:
    """The number of items with this prefix. For etcd, it reads all their keys."""
    start, end = prefix + b"0", prefix + b":"  # ":" follows the digits.
    query = Get(start, end, revision=revision, count_only=True).message()
    response = await calls_of(client).unary(RANGE, query, writes=False, metadata=((COUNT_ITEMS, "1"),))
    if response.more or not response.count:
        return int(response.count)
    return sum([is_item(prefix, pair.key) async for pair in client.scan(start, end, revision=revision, keys_only=True)])


class ItemSearch:
    """A search for the items that can be taken now, in their order. Other keys may have the same prefixes."""

    def __init__(self, calls: Calls, keys: QueueKeys, skipped: Container[bytes]) -> None:
        self.revision = 0  # The revision of the first read. Later changes may have been missed.
        self.next_due: int | None = None  # The time at which the next delay ends.
        self.has_more = False  # True if more keys follow the last item that was read.
        self._read: Final = partial(read_uncounted, calls)
        self._delayed: Final = keys.delayed
        self._skipped: Final = skipped
        self._starts: Final = {prefix: prefix + b"0" for prefix in (keys.delayed, keys.ready)}  # Unfinished ranges.

    async def next(self) -> KeyValue | None:
        """The next item; None after the last one."""
        firsts = {}
        for prefix in list(self._starts):
            if (pair := await self._first(prefix)) is not None:
                firsts[prefix] = pair
            else:
                del self._starts[prefix]
        if not firsts:
            return None
        prefix = min(firsts, key=lambda prefix: name_of(firsts[prefix].key))
        self._starts[prefix] = firsts[prefix].key + b"\0"
        return firsts[prefix]

    async def _first(self, prefix: bytes) -> KeyValue | None:
        while True:
            listing = await self._read(Get(self._starts[prefix], prefix + b":", limit=1))  # ":" follows the digits.
            self.revision = self.revision or listing.revision
            if not listing.kvs:
                return None
            [pair] = listing.kvs
            if is_item(prefix, pair.key) and pair.key not in self._skipped:
                if prefix == self._delayed and seconds_until(due := time_of(pair.key)):
                    self.next_due = due
                    return None
                self.has_more = listing.more
                return pair
            name, slash, _ = pair.key.removeprefix(prefix).partition(b"/")
            self._starts[prefix] = prefix_end(prefix + name + slash) if slash else pair.key + b"\0"
