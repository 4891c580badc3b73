"""The copier: it claims an epoch of the mirror, loads a snapshot if necessary, and follows the source.

Any error ends the epoch. The next one begins with the mirror's state alone, as after a crash.

A copier copies one keyspace. That of a default keyspace runs an additional one for each sharded keyspace of its source.

Evidence: tests/mirror/test_copier.py, test_keyspaces.py.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Collection, Coroutine, Iterable
from contextlib import aclosing, closing, suppress
from typing import Any, Final

from ostraka.api import etcd
from ostraka.backup.restoring.revisions import DEFAULT_BUMP
from ostraka.client.connections.outcomes import is_temporary
from ostraka.client.watch import ResponseStream
from ostraka.database.commands import KeyValue
from ostraka.database.mirror.actions import (
    CLOSED,
    EPOCH_BITS,
    OPEN,
    Append,
    Claim,
    ClaimSharded,
    CompactHistory,
    Loaded,
    Phase,
    ReportLag,
    ReportNotCopied,
)
from ostraka.database.mvcc import OPEN_END
from ostraka.errors import Compacted, Conflict, NoSpace, NotExecuted, NotSupported, OstrakaError, Refused, TooLarge
from ostraka.mirror import snapshots
from ostraka.mirror.clusters import FIRST_KEY, Source, Target
from ostraka.mirror.deletions import send_changes
from ostraka.mirror.leases import LeaseCopier
from ostraka.mirror.settings import SettingsCopier
from ostraka.transport import clocks

POLL_INTERVAL = 1.0  # Seconds between two reports of the lag, and at least between two reads of leases and users.
POLL_PAUSE_FACTOR: Final = 4  # After a slow poll, the pause is this multiple of its duration.
TAKEOVER_POLLS = 5  # Polls without a step of the current copier, after which a waiting one takes over.
RETRY_POLLS = 10  # Polls after which a standby tries again to copy a keyspace that was refused.
PROGRESS_INTERVAL: Final = 0.02  # Seconds between two requests for the progress of a watch that a switch waits for.
STALL_TIMEOUT: Final = 60.0  # Seconds without a missing change, after which the watch is created again.
COUNT_TIMEOUT: Final = 60.0  # Seconds in which a cluster must count all its keys.
KEY_PREFIX_BYTES: Final = 64 << 10  # The part of a very long key that fits into a read at any mirror.
MAX_LAG_SAMPLES: Final = 3600
RESTORE_GAP: Final = DEFAULT_BUMP // 2  # A source that is this many revisions ahead was raised by a restore.
EXPOSED_USERS: Final = "while a switch stops etcd 3.5, its clients can change users and roles, and so read all keys"
_ONLY_ROOT: Final = (3, True)  # The one auth version with a login below that of `--require-users`.
_PROGRESS: Final = etcd.WatchRequest(progress_request=etcd.WatchProgressRequest()).SerializeToString()

Work = Coroutine[Any, Any, None]


class Copier:
    """Copies a source into a mirror. All methods raise OstrakaError, and OSError for the file of a snapshot."""

    def __init__(
        self, source: Source, target: Target, report: Callable[[str], None], parent: Copier | None = None
    ) -> None:
        """`report`: gets lines for the operator. `parent`: the copier of the default keyspace, in a standby."""
        self.parent: Final = parent
        self.source: Final = source
        self.target: Final = target
        self.report: Final = report
        self.settings: Final = SettingsCopier(source, target, report)
        self.leases: Final = LeaseCopier(source, target)
        self.epoch = 0  # The last epoch that this copier has claimed.
        self.changed_keys: set[bytes] | None = None  # Collects the keys of copied changes, unless it is None.
        self.copied_keyspaces: set[int] = set()  # The source's ids of the sharded keyspaces that have a copier.
        self._uses_fence = False  # True if a switch stops the source with a fence, in place of an alarm.
        self._has_whole_roles = False  # False while the roles may be from an earlier release's copier.
        self._stream: ResponseStream | None = None
        self._copied = 0  # The revision up to which `changed_keys` is complete.
        self._is_appending = False  # True while the copier does not wait for the watch.
        self._not_copied: list[str] = []  # As last reported to the operator.
        self._has_copied: Final = asyncio.Event()
        self._copying_users: Final = asyncio.Lock()
        self._samples: Final[deque[tuple[int, int]]] = deque(maxlen=MAX_LAG_SAMPLES)  # The source's revision, and when.

    async def follow(self) -> None:
        """Follow the source until the mirror is opened. Wait while another copier works, or a cluster is down."""
        if not await self.prepare():  # At the start, an error more likely means a wrong endpoint.
            return
        while True:
            try:
                has_turn = self.parent is not None and not self.epoch  # The parent has waited for it.
                if not await self._wait_for_turn(0 if has_turn else TAKEOVER_POLLS):
                    return
                await self.claim()
                await self.copy_during(asyncio.Event().wait if self.target.keyspace else self._follow_keyspaces)
            except OstrakaError as error:
                if not (is_temporary(error) or isinstance(error, Conflict | Compacted | NoSpace)):
                    raise
                self.report(f"interrupted, and will try again: {error}")
                await clocks.sleep(POLL_INTERVAL)

    async def prepare(self) -> bool:
        """Check that the two sides fit, and create a missing keyspace. False: the mirror is open already."""
        source, target = self.source, self.target
        exists = await target.exists()
        if target.status.phase in OPEN:
            await self._require_stopped_source()
            return False
        await source.read_revision()
        await source.require_version()
        await (target if exists else target.in_keyspace("")).require_version()
        if (await source.read_status()).keyspace and not target.keyspace:
            raise Refused("only a sharded keyspace can mirror a sharded one: add --keyspace; nothing was done")
        if target.keyspace:
            if source.status.phase in CLOSED:
                raise Refused("the source is a mirror itself: copy its source, or open it first; nothing was done")
            self._uses_fence = not await source.is_etcd()  # etcd has no other keyspaces, so it is stopped as a whole.
            await self._check_users()
        if not exists:
            await self.settings.create_keyspace()
        return True

    async def _check_users(self) -> None:
        """Check the logins for a sharded keyspace's copy. Users belong to a cluster, so this copier omits them."""
        if self.parent is not None:
            if not self.target.status.epoch and self.parent.epoch:
                await self.parent.copy_users(needs_whole_roles=True)
        elif (await self.source.auth_version())[1]:
            if not (await self.target.auth_version())[1]:
                raise Refused(
                    "only the source requires a login, so anyone could read the copy: first run `ostraka auth enable` "
                    "at --endpoints; nothing was done"
                )
            self.report(
                f"warning: users and roles are not copied: grant permissions with --keyspace {self.target.keyspace}"
            )

    async def source_keyspaces(self) -> dict[str, int]:
        """The sharded keyspaces that belong into this mirror."""
        return {} if self.target.keyspace else await self.source.keyspaces()

    def child(self, name: str) -> Copier:
        """A copier of a sharded keyspace between the same clusters."""
        source, target = self.source.in_keyspace(name), self.target.in_keyspace(name)
        return Copier(source, target, lambda line: self.report(f"keyspace {name}: {line}"), self)

    async def _follow_keyspaces(self) -> None:
        """Keep a copier running for each sharded keyspace. The failure of one does not stop the others."""
        tasks: dict[str, asyncio.Task[None]] = {}
        tried: set[int] = set()  # After a failure, a keyspace counts as copied only when it follows again.
        try:
            while True:
                for name in [name for name, task in tasks.items() if task.done()]:
                    tasks.pop(name).result()
                for name, number in (await self.source_keyspaces()).items():
                    if name not in tasks:
                        self.copied_keyspaces |= {number} - tried
                        tried.add(number)
                        tasks[name] = asyncio.create_task(self._follow_keyspace(self.child(name), number))
                await self.report_not_copied()
                await clocks.sleep(POLL_INTERVAL)
        finally:
            await _cancel(tasks.values())

    async def _follow_keyspace(self, child: Copier, number: int) -> None:
        try:
            await child.follow()
        except OstrakaError as error:
            self.copied_keyspaces.discard(number)
            child.report(f"warning: it is not copied, and the standby keeps its last state: {error}")
        await clocks.sleep(RETRY_POLLS * POLL_INTERVAL)

    async def _require_stopped_source(self) -> None:
        """Raise Refused unless the open mirror has replaced this source. A source that is shut down can't be asked."""
        self.source.cluster = self.target.status.source
        try:
            await self.source.read_revision()
            await self._require_same_keyspace()
            is_stopped = await self.source.alarms() or self.source.status.fences
        except OstrakaError as error:
            if not is_temporary(error):
                raise Refused(f"the cluster at --endpoints accepts writes, and copies no source: {error}") from None
            self.report(f"the mirror is open already, and the source does not answer: {error}")
            return
        if not is_stopped:
            raise Refused("the mirror is open already, and it and the source both accept writes: shut one of them down")

    async def _require_same_keyspace(self) -> None:
        status = self.target.status
        if (await self.source.read_status()).keyspace_id != status.source_keyspace and status.epoch:
            if self.parent is not None and status.phase in CLOSED:
                raise Refused(
                    "the source has deleted it, and has a new one with its name: delete it at the standby, too"
                )
            raise Refused(
                "this is the mirror of another keyspace, or of an earlier one with this name: check --from-keyspace"
            )

    async def _wait_for_turn(self, polls: int) -> bool:
        """Wait until no other copier has made a step for this number of polls. False: the mirror is open."""
        last, silent = None, 0
        while (status := await self.target.read_status()).phase not in OPEN:
            silent = silent + 1 if last == (status.epoch, status.number) else 0
            if status.copier in (0, self.target.copier) or silent >= polls:
                return True
            if last is None:
                self.report("waiting until no other `ostraka mirror` command works on this mirror")
            last = status.epoch, status.number
            await clocks.sleep(POLL_INTERVAL)
        return False

    async def claim(self) -> None:
        """Claim the epoch after that of the last status, and undo the switches of earlier epochs."""
        source, target = self.source, self.target
        source.cluster = target.status.source or source.cluster
        try:
            await source.auth_version()
        except NotSupported as error:
            raise NotSupported(f"{error}: the source must be etcd 3.5 or later, or Ostraka") from None
        await self._require_same_keyspace()
        if source.cluster == target.cluster and not target.keyspace:
            raise Refused(
                "the source and the mirror have the same cluster id: check the endpoints, add --keyspace, or start the "
                "mirror with another --initial-cluster-token; nothing was done"
            )
        epoch = target.status.epoch + 1
        await self.begin_epoch(epoch)
        self.epoch = epoch
        if self._uses_fence:
            await self.resume_source(self.alarm - 1)  # This shows early if the source refuses fences, as PBFT does.
        await self._clear_old_alarms()

    async def begin_epoch(self, epoch: int) -> None:
        cluster, keyspace = self.source.cluster, self.source.status.keyspace_id
        await self.target.begin(
            ClaimSharded(cluster, epoch, False, keyspace) if self.target.keyspace else Claim(cluster, epoch)
        )

    @property
    def alarm(self) -> int:
        """The id of the fence, or the member id of the alarm, with which this epoch may stop the source."""
        return int(self.target.status.first_copier >> EPOCH_BITS << EPOCH_BITS) + self.epoch

    async def stop_source(self) -> None:
        """Raise the fence or the alarms of this epoch."""
        if self._uses_fence:
            await self.source.set_fence(self.alarm, True)
            return
        # In etcd 3.5, the first alarm of a kind replaces the rules of the other kind. So a put beyond the quota would
        # let deletions pass again, unless NOSPACE is raised already.
        if await self.source.is_etcd_3_5():
            await self.source.set_alarm(self.alarm, True, "NOSPACE")
        await self.source.set_alarm(self.alarm, True)

    async def resume_source(self, alarm: int) -> None:
        """Clear the fence or the alarms with this id. Their epoch must have ended."""
        if self._uses_fence:
            await self.source.set_fence(alarm, False)
            return
        for kind in ("NOSPACE", "CORRUPT"):
            await self.source.set_alarm(alarm, False, kind)

    async def stops(self, kind: str = "CORRUPT") -> set[int]:
        """The ids of the source's alarms of this kind, and of its fences, as far as they concern this copier."""
        alarms = await self.source.alarms(kind) if self.parent is None else set()
        return alarms.union((await self.source.read_status()).fences if self._uses_fence else ())

    async def _clear_old_alarms(self) -> None:
        alarms = await self.stops("NONE")
        for alarm in [alarm for alarm in sorted(alarms) if self.alarm - self.epoch < alarm < self.alarm]:
            await self.resume_source(alarm)
            self.report("a switch was not completed: the source accepts writes again")
            if await self.exposes_users():
                self.report(f"warning: {EXPOSED_USERS}: check its users and roles, since the mirror copies them")

    async def exposes_users(self) -> bool:
        """True if `EXPOSED_USERS` applies to the source."""
        _, requires_login = await self.source.auth_version()
        return requires_login and await self.source.is_etcd_3_5()

    async def not_copied(self) -> list[str]:
        """Descriptions of the data that a switch would stop, and leave behind."""
        return [] if self.target.keyspace else await self.source.not_copied(self.copied_keyspaces)

    async def report_not_copied(self) -> None:
        """Tell the operator and the mirror about the source's other data, if that has changed."""
        parts, status = await self.not_copied(), self.target.status
        if parts and parts != self._not_copied:
            self.report(f"warning: this data is not copied: {', '.join(parts)}")
        self._not_copied = parts
        if parts != status.not_copied:
            await self.target.send(ReportNotCopied(parts))

    async def copy_during(self, work: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        """Copy in the claimed epoch. Start `work` when the mirror is loaded, and end with it."""
        await until_first(self._copy(work), _poll(self._sample_source), self._report_lag())

    async def _copy(self, work: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        source, target = self.source, self.target
        loads = await self._needs_snapshot()
        await self.settings.copy_changes()  # Before the load, which may take hours.
        # The watch begins before the load. Otherwise a source that compacts during each load would never be reached.
        after = await source.read_revision() if loads else target.revision
        with closing(await source.watch(after)) as stream:
            if loads:
                self.report("loading a snapshot of the source")
                await snapshots.load(await snapshots.download(source), target)
                self._has_whole_roles = True
                if target.status.has_own_users:
                    self.report("only the mirror requires a login: add users with `ostraka init --add-user`")
            if target.revision < after:
                raise NotExecuted("the snapshot came from a member that lags behind")
            await self._copy_compaction()  # A full mirror needs it before it can accept changes.
            self._advance(target.revision)
            if self.parent is not None:
                self.parent.copied_keyspaces.add(source.status.keyspace_id)
            polls = (
                self.leases.copy,
                self.copy_users,
                self.settings.copy_changes,
                self._copy_compaction,
                self._clear_old_alarms,
                self._request_progress,
            )
            await until_first(work(), self._copy_changes(stream), self._detect_stall(), *map(_poll, polls))

    async def _needs_snapshot(self) -> bool:
        """True if the source lacks the next changes. Raises Refused if it had other keys at the mirror's revision."""
        source, target = self.source, self.target
        ahead = await source.read_revision() - target.revision
        # To the keys, a restore looks like deletions and a compaction. Copying it would destroy their last copy.
        has_nothing = target.status.phase == Phase.LOADING or (target.keyspace and not target.status.last_key)
        if ahead < 0 or (ahead >= RESTORE_GAP and not has_nothing):
            raise snapshots.other_history()
        if target.status.phase == Phase.LOADING or await source.is_compacted(target.revision):
            return True
        key = target.status.last_key or FIRST_KEY
        try:
            await self._require_same(key=key)
        except TooLarge:  # The mirror stores keys that are longer than its requests may be.
            await self._require_same(key=key[:KEY_PREFIX_BYTES], range_end=OPEN_END, limit=1)
        await self._require_same(range_end=OPEN_END, count_only=True)
        return False

    async def _require_same(self, **query: Any) -> None:
        """Raise Refused if the two sides answer a read at the mirror's revision differently."""
        theirs = await self.source.range(timeout=COUNT_TIMEOUT, revision=self.target.revision, **query)
        ours = await self.target.range(timeout=COUNT_TIMEOUT, revision=self.target.revision, **query)
        if theirs.kvs != ours.kvs or ("count_only" in query and theirs.count != ours.count):
            raise snapshots.other_history()

    async def _copy_changes(self, stream: ResponseStream) -> None:
        while True:
            self._stream = stream
            with closing(stream), suppress(TooLarge):
                async with aclosing(self.source.changes(stream, self._copied)) as changes:
                    async for pairs, progress in changes:
                        await self._without_watch(self._append(pairs))
                        if progress > self._copied:
                            await self.target.send(Loaded(progress, 0))
                            self._advance(progress)
            await self._without_watch(self._append_from_snapshot())
            stream = await self.source.watch(self._copied)

    async def _without_watch(self, work: Work) -> None:
        """Do work whose duration is no stall of the watch."""
        self._is_appending = True
        try:
            await work
        finally:
            self._is_appending = False

    async def _append_from_snapshot(self) -> None:
        """Copy the next changes from a snapshot. Unlike a load, this keeps the mirror ready for a failover."""
        self.report("the next changes are too large for a watch: reading them from a snapshot")
        snapshot = await snapshots.download(self.source)
        if snapshot.compact_revision > self._copied:
            raise NotExecuted("the source has compacted the next changes")
        await self._append(await snapshot.pairs_after(self._copied))

    async def _append(self, pairs: Iterable[KeyValue]) -> None:
        for batch in snapshots.batches(pairs, self.target):
            async with self.leases.copied_for(batch):
                await send_changes(self.target, Append(batch))
            if self.changed_keys is not None:
                self.changed_keys.update(pair.key for pair in batch)
            self._advance(batch[-1].mod_revision)

    def _advance(self, revision: int) -> None:
        self._copied = revision
        self._has_copied.set()

    async def _request_progress(self) -> None:
        """Ask a sharded source's watch for its revision. Only it can tell empty revisions from missing ones."""
        if self.source.keyspace and self._stream is not None and not self._is_appending:
            self._stream.call.send(_PROGRESS)

    async def catch_up(self) -> int:
        """Wait until the mirror has the source's current revision, and return that."""
        revision = await self.source.read_revision()
        while self._copied < revision:
            self._has_copied.clear()
            await self._request_progress()
            with suppress(TimeoutError):
                async with asyncio.timeout(PROGRESS_INTERVAL):
                    await self._has_copied.wait()
        return revision

    async def _detect_stall(self) -> None:
        while True:
            revision, copied = await self.source.read_revision(), self._copied
            await clocks.sleep(STALL_TIMEOUT)
            if self._copied == copied < revision and not self._is_appending:
                raise NotExecuted(f"the source's watch has not sent the revision {copied + 1}")

    async def copy_users(self, needs_whole_roles: bool = False) -> None:
        """Copy users and roles if they have changed. Only a snapshot has the hashes of passwords."""
        if self.target.keyspace or self.target.status.has_own_users:
            return
        async with self._copying_users:
            ours, theirs = await self.target.auth_version(), await self.source.auth_version()
            if theirs < ours and not theirs[1] and self.target.status.phase == Phase.LOADING:
                return  # The load decides if the mirror keeps its own users.
            if theirs < ours and theirs == _ONLY_ROOT:
                raise Refused("the source lacks the role root: run `etcdctl role add root`, and start a new mirror")
            if theirs < ours:
                raise snapshots.other_history()
            if theirs > ours or (needs_whole_roles and ours[0] > 1 and not self._has_whole_roles):
                self.report("users or roles have changed: reading them from a snapshot")
                await self.target.send((await snapshots.download(self.source)).whole_users())
                self._has_whole_roles = True

    async def _copy_compaction(self) -> None:
        """Find the source's compact revision by bisection, since no cheap call returns it."""
        compacted, readable = max(self.target.status.compact_revision, 1), self.target.revision
        if compacted < readable and await self.source.is_compacted(compacted):
            while compacted + 1 < readable:
                middle = (compacted + readable) // 2
                if await self.source.is_compacted(middle):
                    compacted = middle
                else:
                    readable = middle
            await self.target.send(CompactHistory(readable))

    async def _sample_source(self) -> None:
        now = time.time_ns() // 1_000_000
        try:
            self._samples.append((await self.source.read_revision(), now))
        except OstrakaError:
            if self.target.status.phase != Phase.LOADING:  # If the source is lost, only a whole load is of any use.
                raise

    async def _report_lag(self) -> None:
        target, samples = self.target, self._samples
        while True:
            await clocks.sleep(POLL_INTERVAL)
            newest = samples[-1][0] if samples else target.status.source_revision
            complete_at = target.status.complete_at
            while samples and samples[0][0] <= target.revision and target.status.phase != Phase.LOADING:
                _, complete_at = samples.popleft()
            await target.send(ReportLag(newest, complete_at))


async def _poll(work: Callable[[], Work]) -> None:
    while True:
        began = time.monotonic()
        await work()
        await clocks.sleep(max(POLL_INTERVAL, POLL_PAUSE_FACTOR * (time.monotonic() - began)))


async def until_first(*works: Work) -> None:
    """Run all until the first one ends, and raise its error."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        await next(iter(asyncio.as_completed(tasks)))
    finally:
        await _cancel(tasks)


async def _cancel(tasks: Collection[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
