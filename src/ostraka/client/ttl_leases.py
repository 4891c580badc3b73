"""The leases of keys that are put with a TTL. Repeated puts of the same keys share a lease.

The cluster ends such a lease soon after its last key, but not while this client may reuse it for the same TTL.

Follows:  Kubernetes' API server, which grants a lease for a little longer, and uses it for the puts of that extra time.
Departs:  different keys share no lease, since a program may revoke or renew the lease of one key.
Reasons:  docs/decisions/0007-leases.md.
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final, TypeVar
from weakref import WeakKeyDictionary

from ostraka.api import etcd
from ostraka.client import lease
from ostraka.client.connections.calls import Calls
from ostraka.client.connections.inline import to_loop
from ostraka.client.durations import Seconds
from ostraka.errors import LeaseNotFound
from ostraka.model.ids import SECOND

MAX_EXTRA_PERCENT: Final = 2  # The part of its TTL for which a key may live longer.
MAX_REMEMBERED_KEYS = 10_000  # Keys that one client remembers. It forgets the least recently put ones.
MAX_REMEMBERED_LEASES: Final = 32  # Leases that are remembered for one key. TTLs with a random part need several.
_TIME_TO_LIVE: Final = "/etcdserverpb.Lease/LeaseTimeToLive"

Result = TypeVar("Result")


class _KeyLeases:
    """The newest leases of one key, or of the keys that a transaction puts with one TTL."""

    def __init__(self) -> None:
        self._grants = 0
        # Ids and earliest ends, by `lease.clock` and by the wall clock. Only that one shows the pause of a snapshot.
        self.leases: Final[deque[tuple[int, float, int]]] = deque(maxlen=MAX_REMEMBERED_LEASES)

    def _extra(self, ttl: int) -> int:
        """The seconds for which the key may outlive its TTL. They begin at 0, so a key that is rarely put is exact."""
        return min(self._grants, int(ttl) * MAX_EXTRA_PERCENT // 100, lease.MAX_TTL - int(ttl))

    def find(self, ttl: int) -> int:
        """A lease that ends soon after this TTL, or 0."""
        end, wall_end = lease.clock() + ttl, time.time_ns() + ttl * SECOND
        for number, its_end, its_wall_end in self.leases:
            if end < its_end <= end + self._extra(ttl) and wall_end < its_wall_end:
                return number
        return 0

    async def grant(self, calls: Calls, ttl: int, timeout: Seconds | None) -> int:
        sent, seconds = lease.clock(), ttl + self._extra(ttl)
        wall_end = time.time_ns() + seconds * SECOND
        number = await lease.grant_unrenewed(calls, seconds, timeout, key_ttl=ttl)
        self._grants += 1
        self.leases.appendleft((number, sent + seconds, wall_end))
        return number


_by_client: Final[WeakKeyDictionary[Calls, OrderedDict[int, _KeyLeases]]] = WeakKeyDictionary()


def _leases_of(calls: Calls, keys: list[bytes]) -> _KeyLeases:
    cache, name = _by_client.setdefault(calls, OrderedDict()), hash(frozenset(keys))
    cache[name] = entry = cache.pop(name, None) or _KeyLeases()
    if len(cache) > MAX_REMEMBERED_KEYS:
        cache.popitem(last=False)
    return entry


async def write_with_ttls(
    calls: Calls,
    keys_by_ttl: Mapping[int, list[bytes]],
    write: Callable[[Mapping[int, int]], Awaitable[Result]],
    timeout: Seconds | None = None,
) -> Result:
    """Call `write` with a lease for each TTL."""
    if not keys_by_ttl:
        return await write({})
    await to_loop()
    leases_by_ttl = {ttl: _leases_of(calls, keys) for ttl, keys in keys_by_ttl.items()}

    async def grant(ttls: list[int]) -> dict[int, int]:
        granted = await asyncio.gather(*(leases_by_ttl[ttl].grant(calls, ttl, timeout) for ttl in ttls))
        return dict(zip(ttls, granted, strict=True))

    reused = {ttl: number for ttl, leases in leases_by_ttl.items() if (number := leases.find(ttl))}
    began = lease.clock()
    new = await grant([ttl for ttl in leases_by_ttl if ttl not in reused])
    if reused:
        try:
            return await write(new | reused)
        except LeaseNotFound:  # They may have ended, or somebody may have revoked them.
            for ttl in reused:
                leases_by_ttl[ttl].leases.clear()
        new |= await grant(list(reused))
    try:
        return await write(new)
    except LeaseNotFound:
        if lease.clock() >= began + min(new) or await _all_exist(calls, new.values(), timeout):
            raise  # The TTL is over, or the missing lease is one of the program's.
    # The write came so late that the cluster had stopped waiting for it. An ordinary lease waits for its whole TTL.
    return await write({ttl: await lease.grant_unrenewed(calls, ttl, timeout) for ttl in new})


async def _all_exist(calls: Calls, leases: Iterable[int], timeout: Seconds | None) -> bool:
    for number in leases:
        if await seconds_left(calls, number, timeout) is None:
            return False
    return True


async def seconds_left(calls: Calls, number: int, timeout: Seconds | None) -> int | None:
    """The time until the lease with this id ends, rounded up, and at least 1. None: it has ended."""
    reply = await calls.unary(_TIME_TO_LIVE, etcd.LeaseTimeToLiveRequest(ID=number), timeout, writes=False)
    return None if reply.TTL == -1 else max(1, min(int(reply.TTL) + 1, int(reply.grantedTTL)))
