"""The lock of a run. If it is free, one request takes it and reads the record, and the last write releases it.

It has the keys of an `AsyncLock`, so both exclude each other. If another key is in the way, it queues as one.

A lease holds one lock at a time. It serves the client's next run only if a reply has shown that its key is gone, and no
request can add that key again. In every other case it is revoked, or expires. So no fault leaves a lock on a living
lease, and the loss of a lease concerns only one run.

Departs:  nothing watches the key. The owner notices its deletion at the next write, and each attempt begins with one.
Reasons:  docs/decisions/0045-a-run-records-its-steps.md.
Evidence: tests/client/recipes/test_saga_lock.py, tests/releases/test_saga_locks.py.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final
from weakref import WeakKeyDictionary

from ostraka.client import AsyncClient, AsyncElection, AsyncLock, CreateRevision, Get, KeyValue, Put, RangeResult, Txn
from ostraka.client import lease as leases
from ostraka.client.connections import forks
from ostraka.client.connections.calls import Calls
from ostraka.client.durations import Seconds
from ostraka.client.layers import calls_of
from ostraka.client.locks import Taken, this_process
from ostraka.errors import LeaseNotFound, OstrakaError, OutcomeUnknown
from ostraka.transport import clocks

MAX_REUSE_TIME: Final = 2.5  # Seconds after its grant in which a lease may get another lock.


class Busy(Exception):
    """Another process holds the lock of a run. If workers waited instead, all would wait for the same runs."""


class _Lease(leases.AsyncLease):
    """A lease that may serve one lock after another, for a short time."""

    reusable_until = 0.0

    @property
    def is_reusable(self) -> bool:
        return leases.clock() < self.reusable_until and not self.lost.is_set()

    async def end(self) -> None:
        """Revoke it. If that fails, it expires."""
        with contextlib.suppress(OstrakaError, TimeoutError):
            async with asyncio.timeout(leases.REVOKE_TIMEOUT):
                await self.revoke(leases.REVOKE_TIMEOUT)


_spare_leases: Final[WeakKeyDictionary[Calls, dict[Seconds, list[_Lease]]]] = WeakKeyDictionary()
"""The leases without a key, by their client and TTL."""


class RunLock:
    """The lock of one run. Call `release` after each `acquire`, even after one that has failed."""

    def __init__(self, client: AsyncClient, name: str, ttl: Seconds) -> None:
        self.name: Final = name.encode()
        self.key = b""
        self.token = 0  # The fencing token of the last time that it was held.
        self.is_held = False  # True from its acquisition to its release. It may be lost meanwhile.
        self.lease: _Lease | None = None
        self.lost = leases.not_entered()
        self._client: Final = client
        self._calls: Final = calls_of(client)
        self._ttl: Final = ttl

    async def acquire(self, record: str, may_wait: bool) -> KeyValue | None:
        """Take the lock, and return the pair with the key `record`. Raises Busy unless it `may_wait`."""
        forks.reset_if_forked()
        if spare := next((lease for lease in self._spares if lease.is_reusable), None):
            self._spares.remove(spare)
            self.lease = spare
            with contextlib.suppress(LeaseNotFound):  # Another client has revoked it.
                return await self._take(spare, record, may_wait)
            await spare.end()
        self.lease = lease = _Lease(self._calls, self._ttl)
        reuse_time = min(MAX_REUSE_TIME, lease.ttl / 4)  # So a spare lease needs no renewal, and is far from its end.
        lease.reusable_until = leases.clock() + reuse_time
        await lease.__aenter__()
        self._calls.in_background(self._end_reuse(lease, self._spares, reuse_time))
        return await self._take(lease, record, may_wait)

    async def _take(self, lease: _Lease, record: str, may_wait: bool) -> KeyValue | None:
        self.key, self.lost = b"%b/%x" % (self.name, lease.id), lease.lost
        is_free = CreateRevision(prefix=self.name + b"/") == 0
        txn = Txn().when(is_free).then(Get(record), Put(self.key, this_process(), lease.id))
        with contextlib.suppress(OutcomeUnknown):  # The queue finds the key, if this request has added it.
            done = await self._client.commit(txn)
            if done.succeeded:
                self.token, self.is_held = done.revision, True
                listing = done.responses[0]
                assert isinstance(listing, RangeResult), "the server answers each operation with its own kind"
                return next(iter(listing.kvs), None)
            if not may_wait and await self.is_taken():  # Otherwise it was just released, or the key is of a longer id.
                self.note_released()
                raise Busy
        lease.reusable_until = 0.0  # A request without a reply may add the key at any later time.
        queued = AsyncLock(self._calls, self.name, self._ttl, lease)
        try:
            await queued.wait_until_owner(None if may_wait else 0)
        except Taken:
            raise Busy from None
        self.token, self.is_held = queued.token, True
        return await self._client.get(record)

    async def is_taken(self) -> bool:
        """True if any process holds the lock. This only reads."""
        return await AsyncElection(self._calls, self.name, self._ttl, None).leader() is not None  # The same keys.

    def note_released(self) -> None:
        """Call this if a reply has shown that the key is gone."""
        self.is_held = False
        if self.lease is not None and self.lease.is_reusable:
            self._spares.append(self.lease)
            self.lease = None

    async def release(self) -> None:
        """End the lease, unless it has become a spare one."""
        lease, self.lease = self.lease, None
        self.is_held = False
        if lease is not None:
            await lease.end()

    @property
    def _spares(self) -> list[_Lease]:
        return _spare_leases.setdefault(self._calls, {}).setdefault(self._ttl, [])

    @staticmethod
    async def _end_reuse(lease: _Lease, spares: list[_Lease], seconds: float) -> None:
        try:
            await clocks.sleep(seconds)
        finally:  # If the client closes, the lease expires.
            lease.reusable_until = 0.0
            if is_spare := lease in spares:
                spares.remove(lease)
        if is_spare:
            await lease.end()
