"""Writes many keys, in transactions that fit into a request."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

from ostraka.api import etcd
from ostraka.client import Client, Transaction
from ostraka.client.access import put_many
from ostraka.errors import LeaseExists, LeaseNotFound, TooLarge

BATCH_BYTES: Final = 256 << 10  # Maximum size of the pairs in one transaction, unless it has only one pair.
BATCH_KEYS: Final = 400  # Maximum number of keys in one transaction. Other clients wait while it is applied.
PAIR_OVERHEAD_BYTES: Final = 100  # Approximate size of a pair in a request, without its key and value.

Pair = tuple[bytes, bytes]
"""A key and its value."""


def put_all(
    client: Client, batches: Iterable[list[Pair]], check: Callable[[Transaction], None] | None = None
) -> Iterator[int]:
    """Put all pairs, and yield the number of keys after each write. `check` runs in the first transaction."""
    for batch in batches:
        try:
            with client.transaction() as t:
                if check is not None:
                    check(t)
                put_many(t, batch)
            yield len(batch)
        except TooLarge:  # A put is the shortest request, so it fits if the pair could be written at all.
            for key, value in batch:
                try:
                    client.put(key, value)
                except TooLarge as error:
                    raise TooLarge(f"the key {key!r:.200} needs a higher --max-request-bytes: {error}") from None
                yield 1
        check = None


def in_batches(pairs: Iterable[Pair]) -> Iterator[list[Pair]]:
    """Divide the pairs into batches, each for one request. A large pair has its own batch."""
    batch: list[Pair] = []
    size = 0
    for key, value in pairs:
        added = len(key) + len(value) + PAIR_OVERHEAD_BYTES
        if len(batch) == BATCH_KEYS or (batch and size + added > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append((key, value))
        size += added
    if batch:
        yield batch


def put_with_leases(client: Client, ttls: dict[int, int], pairs: Iterator[Any]) -> Iterator[int]:
    """Create leases, and put their keys one by one: locks and elections need their order.

    Yields after each call how many keys it has written.
    """
    for lease, ttl in ttls.items():
        with suppress(LeaseExists):
            client.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=lease, TTL=ttl))
        yield 0
    for pair in pairs:
        try:
            client.put(pair.key, pair.value, lease=pair.lease)
        except LeaseNotFound:  # It has expired already.
            yield 0
        else:
            yield 1
