"""Writes many keys, in transactions that fit into a request."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final

from ostraka.api import etcd
from ostraka.client import Client, Transaction
from ostraka.errors import LeaseExists, LeaseNotFound, TooLarge

BATCH_BYTES: Final = 256 << 10  # Maximum size of the pairs in one transaction, unless it has only one pair.
BATCH_KEYS: Final = 400  # Maximum number of keys in one transaction. Other clients wait while it is applied.
PAIR_OVERHEAD_BYTES: Final = 100  # Approximate size of a pair in a request, without its key and value.


def put_all(client: Client, pairs: Iterator[Any], check: Callable[[Transaction], None] | None = None) -> Iterator[int]:
    """Put all pairs, and yield the number of keys after each write. `check` runs in the first transaction."""
    for some in _batches(pairs):
        try:
            with client.transaction() as t:
                if check is not None:
                    check(t)
                for pair in some:
                    t.put(pair.key, pair.value)
            yield len(some)
        except TooLarge:  # A put is the shortest request, so it fits if the pair could be written at all.
            for pair in some:
                try:
                    client.put(pair.key, pair.value)
                except TooLarge as error:
                    raise TooLarge(f"the key {pair.key!r:.200} needs a higher --max-request-bytes: {error}") from None
                yield 1
        check = None


def _batches(pairs: Iterator[Any]) -> Iterator[list[Any]]:
    """Divide the pairs into batches, each for one request. A large pair has its own batch."""
    batch: list[Any] = []
    size = 0
    for pair in pairs:
        added = len(pair.key) + len(pair.value) + PAIR_OVERHEAD_BYTES
        if len(batch) == BATCH_KEYS or (batch and size + added > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(pair)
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
