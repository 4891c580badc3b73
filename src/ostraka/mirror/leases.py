"""Copies a source's leases into a mirror.

A watch names only the id of a key's lease, so the copier reads its TTL later. If the mirror lags, that lease may have
ended, and its TTL is lost. The key must not expire early if the source is lost, too, before its next change is copied.
So the lease gets the TTL that the key now has at the source. If the source has deleted the key, as it does with a
released lock, the lease gets none, and ends a second after a failover.

Evidence: tests/mirror/test_ttls.py.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from typing import Final, TypeVar

from ostraka.api import etcd
from ostraka.database.commands import KeyValue
from ostraka.database.lease import MAX_TTL
from ostraka.mirror.clusters import Side, Source, Target
from ostraka.mirror.snapshots import send_leases

MAX_PARALLEL_CALLS: Final = 200

Item = TypeVar("Item")


class LeaseCopier:
    """All methods raise OstrakaError."""

    def __init__(self, source: Source, target: Target) -> None:
        self._source: Final = source
        self._target: Final = target
        # So that an older TTL never replaces a newer one, and no lease is removed just before its keys arrive.
        self._lock: Final = asyncio.Lock()

    async def copy(self, reads_all: bool = False) -> None:
        """Copy new leases, and remove ended ones. `reads_all`: also read the TTLs of known leases."""
        ours = await self._target.lease_ids()  # First, or a lease that is copied meanwhile would seem to have ended.
        theirs = await self._source.lease_ids()
        async with self._lock:
            ttls = await _granted_ttls(self._source, theirs if reads_all else theirs - ours, at_least=0)
            await send_leases(self._target, [*ttls.items()], sorted(ours - theirs))

    @asynccontextmanager
    async def copied_for(self, pairs: list[KeyValue]) -> AsyncIterator[None]:
        """Copy the leases of these changes, which the block then sends."""
        leased = [pair for pair in pairs if pair.lease]
        if not leased:
            yield
            return
        async with self._lock:
            # Known leases are read, too: a client may have granted the same id again, with another TTL.
            ttls = await _granted_ttls(self._source, {pair.lease for pair in leased})
            ttls |= await self._ttls_of_ended([pair for pair in leased if pair.lease not in ttls])
            await send_leases(self._target, [*ttls.items()], [])
            yield

    async def _ttls_of_ended(self, pairs: list[KeyValue]) -> dict[int, int]:
        """The TTLs that the ended leases of these changes need: the longest among the keys of each."""
        keys = {(pair.key, pair.create_revision) for pair in pairs}
        current = await _read_each(sorted(keys), lambda key: self._current_ttl(*key))
        needed: dict[int, int] = defaultdict(int)
        for pair in pairs:
            if ttl := current[pair.key, pair.create_revision]:
                needed[pair.lease] = max(needed[pair.lease], ttl)
        known = await _granted_ttls(self._target, needed)  # An earlier batch may have had other keys of a lease.
        return {lease: ttl for lease, ttl in needed.items() if ttl > known.get(lease, 0)}

    async def _current_ttl(self, key: bytes, create_revision: int) -> int:
        """The TTL of a key at the source. 0: it was deleted, or is about to be."""
        ended = None
        while True:
            found = (await self._source.range(key)).kvs
            if not found or found[0].create_revision != create_revision or found[0].lease == ended:
                return 0
            lease = found[0].lease
            ttl = await _granted_ttl(self._source, lease) if lease else MAX_TTL
            if ttl > 0:
                return ttl
            ended = lease  # The key may have got another one between the two reads.


async def _granted_ttl(side: Side, lease: int) -> int:
    """0: its keys are being deleted. -1: it is gone."""
    reply = await side.read("/etcdserverpb.Lease/LeaseTimeToLive", etcd.LeaseTimeToLiveRequest(ID=lease))
    return int(reply.grantedTTL or min(reply.TTL, 0))


async def _granted_ttls(side: Side, leases: Iterable[int], at_least: int = 1) -> dict[int, int]:
    """The TTLs of those leases that have not ended."""
    ttls = await _read_each(sorted(leases), lambda lease: _granted_ttl(side, lease))
    return {lease: ttl for lease, ttl in ttls.items() if ttl >= at_least}


async def _read_each(items: list[Item], read: Callable[[Item], Awaitable[int]]) -> dict[Item, int]:
    results: list[int] = []
    for start in range(0, len(items), MAX_PARALLEL_CALLS):
        results += await asyncio.gather(*map(read, items[start : start + MAX_PARALLEL_CALLS]))
    return dict(zip(items, results, strict=True))
