"""The comparison of one keyspace with its mirror during a switch, while its copier runs."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from itertools import zip_longest
from typing import Any, Final

from ostraka.api import etcd
from ostraka.errors import Compacted, NotExecuted, Refused
from ostraka.mirror.clusters import TXN
from ostraka.mirror.copier import Copier
from ostraka.mirror.losses import Losses

KEYS_PER_READ: Final = 100  # Changed keys that one transaction reads, unless a cluster refuses that.
FEW_KEYS: Final = 200  # Number of changed keys that may be left for the pause.
MAX_ROUNDS: Final = 10  # Maximum number of comparisons of changed keys before the pause.

_TIME_TO_LIVE: Final = "/etcdserverpb.Lease/LeaseTimeToLive"


class Comparison:
    """Compares a mirror with its source: `of_all`, then `of_recent`, then `of_stopped`. All raise OstrakaError."""

    def __init__(self, copier: Copier, force: bool) -> None:
        """`force`: see `Losses`."""
        self._copier: Final = copier
        self._source: Final = copier.source
        self._target: Final = copier.target
        self._losses: Final = Losses(copier, force)

    async def of_all(self) -> None:
        """Compare all keys, while the source accepts writes."""
        copier = self._copier
        await self._require_no_other_alarm()
        await self._losses.begin()
        await copier.catch_up()
        copier.report("comparing all keys, while the source accepts writes")
        copier.changed_keys = set()
        copier.report(f"{await self._compare_all():,} keys are equal")
        await copier.leases.copy(reads_all=True)

    async def of_recent(self) -> None:
        """Compare the keys that have changed since, until few are left for the pause."""
        copier = self._copier
        await copier.copy_users()
        for _ in range(MAX_ROUNDS):
            await copier.catch_up()
            if await self._compare_changed() <= FEW_KEYS:
                break
        await self._losses.check()

    async def of_stopped(self) -> int:
        """Copy and compare the last changes. Returns the final revision."""
        source, target = self._source, self._target
        revision = await self._copier.catch_up()
        await self._compare_changed()
        await self._losses.check()
        await self._copier.report_not_copied()
        leases = await source.lease_ids()
        while (ours := await target.lease_ids()) != leases:
            await self._require_no_keys(ours - leases)
            await self._copier.leases.copy()
        if not await self._require_no_other_alarm() or await source.read_revision() != revision:
            raise NotExecuted("the alarm that stops the source's writes was cleared meanwhile: repeat it")
        return revision

    async def _require_no_keys(self, ended: set[int]) -> None:
        """Raise Refused if one of these leases has a key. The source keeps it, but the mirror would delete it."""
        for lease in sorted(ended):
            reply = await self._target.read(_TIME_TO_LIVE, etcd.LeaseTimeToLiveRequest(ID=lease, keys=True))
            if reply.keys:
                raise Refused(
                    f"the key {reply.keys[0]!r} has a lease that the source has lost: delete the key there, or put it "
                    "again"
                )

    async def _require_no_other_alarm(self) -> bool:
        """Raise Refused if another alarm or fence stops the source. Returns True if this switch's own does."""
        alarms = await self._copier.stops()
        if alarms - {self._copier.alarm}:
            if self._copier.parent is not None:
                raise Refused(
                    "another switch has stopped its writes: once its clients have moved to that mirror, delete it in "
                    "both clusters"
                )
            raise Refused(
                "the source already has an alarm CORRUPT or a fence, so it is damaged, or was switched to another "
                "mirror: see `etcdctl alarm list` and `ostraka mirror status` there, with --keyspace for a sharded one"
            )
        return bool(alarms)

    async def _compare_all(self) -> int:
        """Compare all keys, and return their number."""
        count = 0
        async for start, end, page in self._target.pages():
            while True:
                try:
                    theirs = await self._source.range(start, range_end=end, revision=page.header.revision)
                    break
                except Compacted:
                    await self._copier.catch_up()
                    page = await self._target.range(start, range_end=end)
            _require_equal(theirs.kvs, page.kvs)
            self._losses.measure(page.kvs)
            count += len(page.kvs)
        return count

    async def _compare_changed(self) -> int:
        """Compare the keys that have changed since the last comparison began, and return their number."""
        keys, self._copier.changed_keys = sorted(self._copier.changed_keys or ()), set()
        done, size = 0, KEYS_PER_READ
        while done < len(keys):
            reads = [etcd.RangeRequest(key=key, revision=self._target.revision) for key in keys[done : done + size]]
            request = etcd.TxnRequest(success=[etcd.RequestOp(request_range=read) for read in reads])
            try:
                theirs, ours = await asyncio.gather(self._source.read(TXN, request), self._target.read(TXN, request))
            except Compacted:
                await self._copier.catch_up()
            except Refused:
                if not (size := size // 2):
                    raise
            else:
                for read, one, other in zip(reads, theirs.responses, ours.responses, strict=True):
                    _require_equal(one.response_range.kvs, other.response_range.kvs)
                    self._losses.measure(other.response_range.kvs, [read.key])
                done += len(reads)
        return len(keys)


def _require_equal(theirs: Iterable[Any], ours: Iterable[Any]) -> None:
    for one, other in zip_longest(theirs, ours):
        if one != other:
            key = min(pair.key for pair in (one, other) if pair is not None)
            raise Refused(f"the key {key!r} differs between the source and the mirror: start a new mirror")
