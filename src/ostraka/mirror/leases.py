"""Copies a source's leases into a mirror.

A watch names only the id of a key's lease, so the copier reads its TTL later. If the mirror lags, that lease may have
ended. That matters if the source is lost, too, before the key's next change is copied:

- A TTL lease has ended only because its key was replaced. It gets the TTL that its id tells, so no key expires early.
- Any other lease was revoked or has expired, as that of a released lock. It ends a second after the failover.

Evidence: tests/mirror/test_ttls.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from ostraka.api import etcd
from ostraka.api.ttl_leases import ttl_in_id
from ostraka.database.commands import KeyValue
from ostraka.mirror.clusters import Source, Target
from ostraka.mirror.snapshots import send_leases

MAX_PARALLEL_CALLS: Final = 200
_TIME_TO_LIVE: Final = "/etcdserverpb.Lease/LeaseTimeToLive"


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
            ttls = await self._granted_ttls(theirs if reads_all else theirs - ours)
            await send_leases(self._target, [*ttls.items()], sorted(ours - theirs))

    @asynccontextmanager
    async def copied_for(self, pairs: list[KeyValue]) -> AsyncIterator[None]:
        """Copy the leases of these changes, which the block then sends."""
        leases = {pair.lease for pair in pairs if pair.lease}
        if not leases:
            yield
            return
        async with self._lock:
            ttls = {lease: ttl for lease in sorted(leases) if (ttl := ttl_in_id(lease))}
            # Known leases are read, too: a client may have granted the same id again, with another TTL.
            ttls |= await self._granted_ttls(leases)
            await send_leases(self._target, [*ttls.items()], [])
            yield

    async def _granted_ttls(self, leases: set[int]) -> dict[int, int]:
        """The TTLs of those leases that the source still has."""
        requests = [etcd.LeaseTimeToLiveRequest(ID=lease) for lease in sorted(leases)]
        ttls: dict[int, int] = {}
        for start in range(0, len(requests), MAX_PARALLEL_CALLS):
            part = requests[start : start + MAX_PARALLEL_CALLS]
            replies = await asyncio.gather(*[self._source.read(_TIME_TO_LIVE, request) for request in part])
            ttls |= {reply.ID: reply.grantedTTL for reply in replies if reply.grantedTTL or reply.TTL != -1}
        return ttls
