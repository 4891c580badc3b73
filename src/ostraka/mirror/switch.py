"""The switch: compares both sides, stops the source's writes, and opens the mirror.

The source's alarm is cleared only when this epoch can no longer open the mirror. So the two never both accept writes.

Evidence: tests/mirror/test_copier.py, test_losses.py.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable
from itertools import zip_longest
from typing import Any, Final

from ostraka.api import etcd
from ostraka.api.monitoring import Health
from ostraka.database.mirror.actions import OPEN, Claim, Switch
from ostraka.errors import Compacted, NotExecuted, NotSupported, OstrakaError, OutcomeUnknown, Refused
from ostraka.mirror.clusters import TXN
from ostraka.mirror.copier import Copier
from ostraka.mirror.losses import Losses

KEYS_PER_READ: Final = 100  # Changed keys that one transaction reads, unless a cluster refuses that.
FEW_KEYS: Final = 200  # Number of changed keys that may be left for the pause.
MAX_ROUNDS: Final = 10  # Maximum number of comparisons of changed keys before the pause.
NODES_INTERVAL: Final = 0.02  # Seconds between two reads of the source's nodes.

_TIME_TO_LIVE: Final = "/etcdserverpb.Lease/LeaseTimeToLive"


class Switchover:
    """One attempt to switch."""

    def __init__(self, copier: Copier, max_pause: float, force: bool = False) -> None:
        """`max_pause`: seconds without writes after which the switch is undone. `force`: see `Losses`."""
        self._copier: Final = copier
        self._source: Final = copier.source
        self._target: Final = copier.target
        self._max_pause: Final = max_pause
        self._losses: Final = Losses(copier, force)
        self._awaited: list[str] = []  # The names of the source's nodes for which the switch waits.
        self._stopped_at: float | None = None  # When the alarm was sent.

    async def run(self) -> None:
        """Switch, unless the mirror is open. Raises NotExecuted, or OutcomeUnknown if the source may stay stopped."""
        copier = self._copier
        if (await self._target.read_status()).phase in OPEN:
            await copier.require_stopped_source()
            return
        try:
            await copier.claim()
            await copier.copy_during(self._switch)
        except BaseException as error:
            if self._stopped_at is None or await self._undo():
                if isinstance(error, OstrakaError):
                    # It says nothing about the source, which another switch may have stopped.
                    raise NotExecuted(f"this switch was not made: {error}") from None
                raise
        assert self._stopped_at is not None, "the mirror is opened only after the alarm"
        copier.report(f"writes were stopped for {time.monotonic() - self._stopped_at:.2f} s")

    async def _switch(self) -> None:
        copier = self._copier
        await self._require_no_other_alarm()
        await copier.warn_of_unprotected_users("Let only trusted clients reach it, and shut it down after the switch")
        await self._losses.begin()
        await copier.catch_up()
        copier.report("comparing all keys, while the source accepts writes")
        copier.changed_keys = set()
        copier.report(f"{await self._compare_all():,} keys are equal")
        await copier.copy_leases(reads_all=True)
        await copier.copy_users()
        for _ in range(MAX_ROUNDS):
            await copier.catch_up()
            if await self._compare_changed() <= FEW_KEYS:
                break
        await self._losses.check()
        try:
            async with asyncio.timeout(self._max_pause):
                await self._wait_for_nodes(lambda health: health.max_request_bytes > 0)
            users = await self._target.auth_version()
            copier.report("stopping the source's writes")
            self._stopped_at = time.monotonic()
            async with asyncio.timeout(self._max_pause):
                await copier.stop_source()
                await self._wait_for_nodes(lambda health: f"{copier.alarm:x}" in health.fenced_by)
                await self._target.send(Switch(await self._compare_stopped(users)))
        except TimeoutError:
            if self._awaited:
                raise _unfenced(self._awaited) from None
            raise NotExecuted(
                f"it needs more than {self._max_pause:g} s without writes: repeat it under less load, or raise "
                "--max-pause"
            ) from None

    async def _wait_for_nodes(self, is_ready: Callable[[Health], bool]) -> None:
        """Wait for all nodes of the source, if it has data that they can write without the default group."""
        while await self._source.keyspaces_and_buckets():
            try:
                nodes = await self._source.nodes()
            except NotSupported:
                raise _unfenced(["all"]) from None
            self._awaited = [each.name for each in nodes if each.health is None or not is_ready(each.health)]
            if not self._awaited:
                return
            await asyncio.sleep(NODES_INTERVAL)

    async def _compare_stopped(self, users: tuple[int, bool]) -> int:
        """Copy and compare the last changes. Returns the final revision. `users`: the auth version before the alarm."""
        source, target = self._source, self._target
        revision = await self._copier.catch_up()
        await self._compare_changed()
        await self._losses.check()
        await self._copier.report_not_copied()
        leases = await source.lease_ids()
        while (ours := await target.lease_ids()) != leases:
            await self._require_no_keys(ours - leases)
            await self._copier.copy_leases()
        if await source.auth_version() != users:  # The mirror may have the change, but anyone may have made it.
            raise NotExecuted("users or roles were changed meanwhile: check them, and repeat it")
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
        """Returns True if this switch's own alarm is raised."""
        alarms = await self._source.alarms()
        if alarms - {self._copier.alarm}:
            raise Refused(
                "the source already has an alarm CORRUPT, so it is damaged, or was switched to another mirror: see "
                "`etcdctl alarm list`"
            )
        return bool(alarms)

    async def _undo(self) -> bool:
        """Let the source accept writes again. False: the mirror was opened after all."""
        copier, target = self._copier, self._target
        try:
            status = await target.read_status()
            if status.phase not in OPEN and status.epoch == copier.epoch:
                await target.begin(Claim(status.source, status.epoch + 1))  # A `Switch` may still be on its way.
            if status.phase in OPEN:
                return False
            await copier.resume_source(copier.alarm)
        except OstrakaError as error:
            raise OutcomeUnknown(
                f"the switch was interrupted, and the source may still refuse writes: {error}. When both clusters "
                "answer, repeat the switch, or let `ostraka mirror follow` undo it. If the mirror is lost, shut it "
                "down, and run `etcdctl alarm disarm` on the source"
            ) from None
        return True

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
            request = etcd.TxnRequest(success=[etcd.RequestOp(request_range=each) for each in reads])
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


def _unfenced(nodes: list[str]) -> NotExecuted:
    return NotExecuted(
        f"these nodes of the source might go on writing to sharded keyspaces or buckets: {', '.join(nodes)}. Start "
        "them with this version of Ostraka, or remove them from their cluster. If they are only slow, raise --max-pause"
    )


def _require_equal(theirs: Iterable[Any], ours: Iterable[Any]) -> None:
    for one, other in zip_longest(theirs, ours):
        if one != other:
            key = min(each.key for each in (one, other) if each is not None)
            raise Refused(f"the key {key!r} differs between the source and the mirror: start a new mirror")
