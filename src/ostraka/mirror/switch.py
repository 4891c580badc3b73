"""The switch: compares both sides, stops the source's writes, and opens the mirror.

The source's alarm is cleared only when this epoch can no longer open the mirror. So the two never both accept writes.

A standby opens its default keyspace first, when all keyspaces are stopped and equal. From then on, the source's alarm
stays, and stops all its keyspaces. So an interrupted switch is undone as a whole, or can only be completed.

Evidence: tests/mirror/test_copier.py, test_keyspaces.py, test_losses.py.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from ostraka.api.monitoring import Health
from ostraka.database.mirror.actions import CLOSED, OPEN, Switch
from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown
from ostraka.mirror.comparison import Comparison
from ostraka.mirror.copier import Copier, until_first
from ostraka.transport import clocks

T = TypeVar("T")

NODES_INTERVAL: Final = 0.02  # Seconds between two reads of the source's nodes.


class Switchover:
    """One attempt to switch."""

    def __init__(self, copier: Copier, max_pause: float, force: bool = False) -> None:
        """`max_pause`: seconds without writes after which the switch is undone. `force`: see `Losses`."""
        self._copier: Final = copier
        self._source: Final = copier.source
        self._target: Final = copier.target
        self._max_pause: Final = max_pause
        self._force: Final = force
        self._claimed: Final[list[Copier]] = []  # The copiers of the keyspaces to open, the default one first.
        self._stopped: Final[list[Copier]] = []  # The first of them, which may have stopped their sources.
        self._awaited: list[str] = []  # The names of the source's nodes for which the switch waits.
        self._stopped_at: float | None = None  # When the alarm was sent.

    async def run(self) -> None:
        """Switch, unless the mirror is open. Raises NotExecuted, or OutcomeUnknown if the source may stay stopped."""
        copier = self._copier
        is_closed = await copier.prepare()
        if not is_closed and not await self._unopened():
            return
        try:
            if is_closed:
                await self._claim(copier)
                await copier.copy_during(self._switch_all)
            else:
                await self._switch_all()
        except BaseException as error:
            if self._stopped_at is None or await self._undo(error):
                if isinstance(error, OstrakaError):
                    # It says nothing about the source, which another switch may have stopped.
                    raise NotExecuted(f"this switch was not made: {error}") from None
                raise
        if self._stopped_at is not None:
            copier.report(f"writes were stopped for {time.monotonic() - self._stopped_at:.2f} s")

    async def _unopened(self) -> list[str]:
        """The keyspaces that an interrupted switch has left closed."""
        mirrors, errors = await self._target.standby_keyspaces()
        return [*errors, *[mirror.keyspace for mirror in mirrors if mirror.status.phase in CLOSED]]

    async def _claim(self, copier: Copier) -> None:
        await copier.claim()
        self._claimed.append(copier)

    async def _switch_all(self) -> None:
        """Start the copiers of a standby's sharded keyspaces, and switch."""
        keyspaces = await self._copier.source_keyspaces()
        self._copier.copied_keyspaces = set(keyspaces.values())
        for name in keyspaces if self._claimed else sorted(keyspaces.keys() & await self._unopened()):
            child = self._copier.child(name)
            if await _named(child, child.prepare()):
                await _named(child, self._claim(child))
        children = [
            _named(copier, copier.copy_during(asyncio.Event().wait)) for copier in self._claimed if copier.parent
        ]
        if self._claimed:
            await until_first(self._switch(), *children)

    async def _switch(self) -> None:
        copier, claimed = self._copier, self._claimed
        stops_cluster = copier in claimed and not self._target.keyspace
        comparisons = {mirror: Comparison(mirror, self._force) for mirror in claimed}
        for compare in (Comparison.of_all, Comparison.of_recent):
            for mirror in claimed:
                await _named(mirror, compare(comparisons[mirror]))
                await _named(mirror, mirror.settings.copy_changes())
        try:
            async with asyncio.timeout(self._max_pause):
                if stops_cluster:  # A node that is down fails the switch before it costs a pause.
                    await self._wait_for_nodes(lambda health: True)
            users = await (self._source if self._target.status.has_own_users else self._target).auth_version()
            copier.report("stopping the source's writes")
            self._stopped_at = time.monotonic()
            async with asyncio.timeout(self._max_pause):
                for mirror in claimed:
                    self._stopped.append(mirror)
                    await mirror.stop_source()
                    # Wait before the switch, since a fence at a silent node could not be cleared.
                    if stops_cluster and mirror is copier:
                        await self._wait_for_nodes(lambda health: f"{copier.alarm:x}" in health.fenced_by)
                switches = [
                    (mirror.target, Switch(await _named(mirror, comparisons[mirror].of_stopped())))
                    for mirror in claimed
                ]
                if stops_cluster:
                    await self._check_cluster(users)
                for target, switch in switches[:1]:
                    await target.send(switch)
            for target, switch in switches[1:]:  # There is no way back, so no time limit either.
                await target.send(switch)
        except TimeoutError:
            if self._awaited:
                raise NotExecuted(
                    "these nodes of the source might go on writing to sharded keyspaces or buckets: "
                    f"{', '.join(self._awaited)}. Start them, or remove them from their cluster. If they are only "
                    "slow, raise --max-pause"
                ) from None
            raise NotExecuted(
                f"it needs more than {self._max_pause:g} s without writes: repeat it under less load, or raise "
                "--max-pause"
            ) from None

    async def _wait_for_nodes(self, is_ready: Callable[[Health], bool]) -> None:
        """Wait for all nodes of the source, if it has data that they can write without the default group."""
        while await self._source.keyspaces() or await self._source.buckets():
            nodes = await self._source.nodes()
            self._awaited = [node.name for node in nodes if node.health is None or not is_ready(node.health)]
            if not self._awaited:
                return
            await clocks.sleep(NODES_INTERVAL)

    async def _check_cluster(self, users: tuple[int, bool]) -> None:
        """`users`: the auth version before the alarm."""
        if await self._source.auth_version() != users:  # The mirror may have the change, but anyone may have made it.
            raise NotExecuted("users or roles were changed meanwhile: check them, and repeat it")
        fences = (await self._source.read_status()).fences  # A default keyspace that has moved out stays stopped.
        for fence in sorted({*fences} ^ {*self._target.status.fences}):
            await self._target.set_fence(fence, fence in fences)

    async def _resume(self, copier: Copier) -> None:
        status = await copier.target.read_status()
        if status.phase not in OPEN and self._target.status.phase not in OPEN:
            if status.epoch == copier.epoch:
                await copier.begin_epoch(status.epoch + 1)  # A `Switch` may still be on its way.
            await copier.resume_source(copier.alarm)

    async def _undo(self, cause: BaseException) -> bool:
        """Let the source accept writes again. False: the mirror was opened after all."""
        try:
            first, *others = self._stopped
            await self._resume(first)
            for failure in await asyncio.gather(*map(self._resume, others), return_exceptions=True):
                if failure is not None:
                    raise failure
        except OstrakaError as error:
            raise OutcomeUnknown(
                f"the switch was interrupted, and the source may still refuse writes: {error}. When both clusters "
                "answer, repeat the switch, or let `ostraka mirror follow` undo it. If the mirror is lost, shut it "
                "down, and run `etcdctl alarm disarm` or `ostraka mirror unfence` on the source"
            ) from None
        closed = [copier.target.keyspace for copier in self._claimed if copier.target.status.phase not in OPEN]
        if closed and self._target.status.phase in OPEN:
            raise OutcomeUnknown(
                f"the source is stopped for good, but {', '.join(closed)} may still be closed: repeat the switch. "
                f"It was interrupted by: {cause!r}"
            ) from None
        return bool(closed)


async def _named(copier: Copier, work: Awaitable[T]) -> T:
    """Do the work of a copier. In a standby, its errors name the keyspace."""
    try:
        return await work
    except OstrakaError as error:
        if copier.parent is None:
            raise
        raise NotExecuted(f"keyspace {copier.target.keyspace}: {error}") from None
