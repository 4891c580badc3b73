"""Monitoring of disk space: a member raises etcd's alarm NOSPACE when its disk is full, and clears it later.

A full member raises none while the others can do without it: see `space_quorums`.

The alarm is an entry in the log. While it is raised, all members refuse requests that need more space, so that
deletions and compactions can still be written. Each member also keeps a reserve file without contents, in case another
program fills its disk. The file grows with the data, and writes wait for that. A member deletes it if it starts on a
full disk, or if the disk has no space to compact deleted data. It creates the file again when there is space.

Each node also reports its headroom to the planner. A data node does only that: its alarm would stop all writes.

On a volume below 1 GiB, all sizes here are smaller in proportion (`volume_scale`), and so are those of the log and of
the table's files.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.commands import Alarm, DatabaseStatus, ReadStatus, SetAlarm, Sweep
from ostraka.errors import OstrakaError, Overloaded
from ostraka.model.ids import SECOND, Duration, Instant, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.basics.health import DiskSpace
from ostraka.node.tasks.runner import Task, spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits, proposal, within
from ostraka.server.monitoring.needed_space import SLACK, WARNING_SHARE
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.space_quorums import SpaceQuorums
from ostraka.storage.disk import Post
from ostraka.storage.log.log_directory import log_directory
from ostraka.storage.log.retained import retained_files
from ostraka.storage.log.wal import NEW_SEGMENT
from ostraka.storage.table.table import STORE_DIRECTORY
from ostraka.system.files import free_bytes, volume_bytes
from ostraka.system.links import open_checked
from ostraka.system.whole_files import directory_size
from ostraka.text import escaping_logger

MIN_FREE_BYTES: Final = 96 << 20
"""Free bytes below which a disk counts as full: a flush of the table must still fit."""
RECOVERED_FREE_BYTES: Final = 128 << 20
"""Free bytes above which a full disk counts as recovered."""
RESERVE_BYTES: Final = 96 << 20
"""Maximum size of the reserve file in bytes. A starting member needs its space to flush the entries that it replays."""
RESERVE_STEP_BYTES: Final = 4 << 20
"""The reserve file begins with this size, and grows by multiples of it."""
RESERVE_PER_BYTE: Final = 6
"""Bytes of the reserve for each byte of log and table. The table counts with its rows that are only in memory.

A start copies the log's last segment, and writes these rows again. The log does not show their size, since a short
entry may copy a large value. Then a rewrite needs twice the size of the table. The rest is for deletions, and for the
writes since the reserve last grew."""
RESERVE_FILE: Final = "reserve"
FULL_SCALE_BYTES: Final = 1 << 30
"""Volume size in bytes below which the sizes above are reduced."""
CHECK_INTERVAL: Final[Duration] = SECOND  # Time between two regular checks.
MIN_CHECK_INTERVAL: Final[Duration] = SECOND // 50  # The same on small volumes, which fill sooner.
SETTLING_TIME: Final[Duration] = SECOND  # The time between two checks whether space has returned.
MIN_QUOTA_ALARM_TIME: Final[Duration] = 5 * SECOND
"""Minimum duration of an alarm for the quota, unless a client clears it.

The measured size falls whenever RocksDB merges overwritten rows. This could end the alarm before the refused client has
asked for its cause.
"""
MAX_OBSOLETE_RATIO: Final = 0.125  # With more obsolete bytes for each live one, a rewrite precedes the loss of backups.
MAX_REWRITE_WAIT: Final[Duration] = 60 * SECOND  # Steady updates may always leave that many.
_ZEROS: Final = bytes(1 << 20)
_CHECKS_PER_MIN_FREE: Final = 8  # Number of checks while entries of `MIN_FREE_BYTES` are applied.
_CHECKS_PER_QUOTA: Final = 16  # The same for the quota.
_ABORT_GAIN: Final = 0.25  # The part of `MIN_FREE_BYTES` that is worth the abort of a backup.
_CATCH_UP: Final = "catch up for quota"  # The key of a task.
_QUOTA_RECOVERY_RATIO: Final = 0.9  # Fraction of the quota below which a member has space again.
_FLUSHES_PER_QUOTA: Final = 16  # Unflushed data includes overwritten rows. So only this part of the quota may wait.

log = escaping_logger("ostraka.server")


class Reserves:
    """The reserve files of a member, one on each of its disks."""

    def __init__(self, directories: Iterable[Path] = (), run: Post = lambda job: None, post: Post = lambda job: None):
        """`run` runs jobs in their order on the disk's thread, and `post` runs one in the event loop."""
        self._directories: Final = tuple(directories)
        self._run: Final = run
        self._post: Final = post

    def exist(self) -> bool:
        return all((directory / RESERVE_FILE).exists() for directory in self._directories)

    def keep(self, replay_size: int) -> None:
        for directory in self._directories:
            self._run(partial(keep_reserve, directory, replay_size))

    def hold_until_done(self, hold: Callable[[], Callable[[], None]]) -> None:
        """Hold the log until the earlier calls have changed the files. See `DurableLog.hold`."""
        if self._directories:
            self._run(partial(self._end_hold, hold()))

    def _end_hold(self, end: Callable[[], None]) -> None:
        with suppress(RuntimeError):  # The event loop is closed.
            self._post(end)

    def release(self) -> None:
        for directory in self._directories:
            self._run(partial(release_reserve, directory))


class DiskSpaceMonitor:
    """Watches the disk space and the quota of one member."""

    def __init__(
        self,
        member: Member,
        free: Callable[[], int],
        reserves: Reserves,
        scale: float = 1.0,
    ) -> None:
        """`free`: the free bytes of the disk, without those that compactions need.

        `scale`: the volume's `volume_scale`.
        """
        self.min_free: Final = int(MIN_FREE_BYTES * scale)
        self._recovered_free: Final = int(RECOVERED_FREE_BYTES * scale)
        self._reserve: Final = int(RESERVE_BYTES * scale)
        self._task: Final = Task(member.host, self._check, every=CHECK_INTERVAL if scale == 1 else MIN_CHECK_INTERVAL)
        self._member: Final = member
        self._free: Final = free
        self._reserves: Final = reserves
        self._quorums: Final = SpaceQuorums(member)
        self.report_space: Callable[[DiskSpace], None] = lambda space: None  # Called after each check.
        self.on_checked: Final[list[Callable[[bool], None]]] = []  # Called with True if this node is full.
        self._applied_bytes = 0  # Bytes of the entries that were applied since the last check.
        self._must_return_space = False  # True from the time when space was low until the files are compacted.
        self._compacted = 0  # The last compaction of the history that the files' compaction includes.
        self._rewrites = 0  # The running compactions of the files.
        self._rewrites_since: Instant = 0
        self._can_rewrite = True  # False if the disk had no space for the last one.
        self._removals = 0  # See `OpenKeyspace.removals`.
        self._refused = 0, 0  # The size of the request that did not fit into the quota, and the size of the data then.
        self._held_until: Instant = 0  # Until then, the data counts with at least that size.
        self._has_caught_up = False  # True if `_catch_up` has ended since the data exceeded the quota.
        self._has_proposed = False  # True if the last proposal raised the alarm. A lagging state does not show it.
        self._was_raised = False  # True if this member's alarm was raised at the last check, or since.

    def start(self) -> None:
        """Start the regular checks. They stop when the host stops."""
        self._member.served.observe_replicas(lambda _, group: group.observers.append(self._applied))
        self._member.group.notice_observers.append(self._note_cleared_alarms)
        self._member.host.headroom = self._headroom_in_files
        self._member.host.free_disk_bytes = lambda: self._free() - self._recovered_free
        self._member.host.disk_margin = self._recovered_free
        self._member.host.log.on_growth = self._grow_reserve
        self._member.host.flusher.on_growth = self._grow_reserve
        self._member.space.on_quota_reached.append(self._check_request)
        self._task.start()

    def is_sweeping(self) -> bool:
        """True while any keyspace still has compacted rows."""
        return compaction_state(self._member)[1]

    def compactions(self) -> int:
        """A number that changes whenever a history is compacted."""
        return compaction_state(self._member)[0]

    def is_returning_space(self) -> bool:
        """True while compacted history is being removed in a hurry, from the table or from its files."""
        is_due = self._must_return_space and self._can_rewrite and self.compactions() != self._compacted
        is_delayed = self._member.host.store.held_space().delays_compaction
        return self._rewrites > 0 or is_due or is_delayed or _CATCH_UP in self._member.host.task_keys

    def rewriting_time(self) -> Duration:
        """The time for which compactions of the files have been running, or waiting for a backup."""
        return self._member.host.clock.now() - self._rewrites_since if self._rewrites else 0

    def return_space(self) -> None:
        """Free the space of compacted history as fast as possible."""
        self._must_return_space = True

    def await_space(self) -> Waits[None]:
        """Wait until compacted history has left the files. That includes the history which a backup still holds."""
        self.return_space()
        while self.is_returning_space():
            yield Pause(SETTLING_TIME)

    def free_obsolete_rows(self) -> Waits[None]:
        """Rewrite the files if that frees a noticeable part of them. Wait for it, unless the disk is full."""
        member, clock = self._member, self._member.host.clock
        deadline = clock.now() + MAX_REWRITE_WAIT
        if member.space.state_size() > (1 + MAX_OBSOLETE_RATIO) * member.space.live_size():
            self.return_space()
            while self.is_returning_space() and self.headroom() and clock.now() < deadline:
                yield Pause(MIN_CHECK_INTERVAL)

    def headroom_beyond_puts(self) -> int:
        """The free bytes beyond the margin that puts need. Negative if puts are refused, or may soon be."""
        return self._free_after_backups() - self._member.space.free_for_puts

    def headroom(self) -> int:
        """The bytes by which the data can grow. Retained segments count as free, since they are deleted meanwhile."""
        return max(self._free_after_backups() + self._member.host.log.wal.retained_size() - self.min_free, 0)

    def missing_on_disk(self) -> int:
        """The bytes of files that must go before a full node accepts puts again."""
        return max(self._free_for_recovery() - self._free_after_backups(), 0)

    def missing_in_quota(self) -> int:
        """The same for the quota, without compression."""
        member = self._member
        if not member.space.quota:
            return 0
        needed, used_then = self._refused
        target = member.space.quota * _QUOTA_RECOVERY_RATIO
        # The refused request is forgotten once the data has shrunk: see `_measure_quota`.
        target = max(target - needed, min(target, used_then * _QUOTA_RECOVERY_RATIO))
        return max(member.space.size_in_use() - int(target), 0)

    def _free_after_backups(self) -> int:
        return self._free() + self._member.store_readers.lent()

    def _free_for_recovery(self) -> int:
        """Puts must not use the space of a reserve that was released."""
        return self._recovered_free + (0 if self._reserves.exist() else self._reserve)

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        """Check also after a number of bytes, because a fast client could fill the disk between two regular checks."""
        size, limit = entry.size(), self.min_free // _CHECKS_PER_MIN_FREE
        # Other members admit writes, too, and `ignore_value` repeats a whole value.
        if quota := self._member.space.quota:
            size = max(size, sum([len(change.new.value) for change in outcome.changes if change.new is not None]))
            limit = min(limit, quota // _CHECKS_PER_QUOTA)
        self._applied_bytes += size
        if self._applied_bytes > limit:
            self._applied_bytes = 0
            self._task.wake()

    def _note_cleared_alarms(self, entry: Entry, outcome: Outcome) -> None:
        """Accept puts at once when a client clears NOSPACE at any member. The next check finds members still full."""
        cleared = [notice.kind for notice in outcome.notices if isinstance(notice, SetAlarm) and not notice.raised]
        if AlarmKind.NOSPACE in cleared:
            self._member.space.note_disk(self._member.space.disk_headroom, ())

    def _check_request(self, size: int) -> None:
        """Measure the data, since a request of this size may not fit. If it doesn't, raise the alarm, as etcd does."""
        used = self._member.space.measure_quota()
        if used + size > self._member.space.quota:
            self._note_full_quota(size, used)
            self._task.start()

    def _note_full_quota(self, size: int, used: int) -> None:
        self._refused, self._held_until = (size, used), self._member.host.clock.now() + MIN_QUOTA_ALARM_TIME

    def _check(self) -> None:
        """Update the alarm and the reserve."""
        member = self._member
        overview: DatabaseStatus = member.group.query(ReadStatus())
        full = tuple([node for kind, node in overview.alarms if kind == AlarmKind.NOSPACE])
        member.store_readers.check(self._free(), member.space.free_for_puts, int(self.min_free * _ABORT_GAIN))
        headroom = self.headroom()
        keyspaces = member.keyspaces
        # A data node raises no alarm, and only reports its lack of space.
        is_raised = member.id in overview.full_members if keyspaces.is_member else self._was_raised
        if self._was_raised and not is_raised:  # A client may have cleared it.
            self._refused = 0, 0
        self._was_raised = is_raised
        health = member.host.health
        disk_reason = self._why_disk_is_full(is_raised or health.is_full_and_dispensable)
        self.report_space(DiskSpace.FULL if disk_reason else self._space_left(headroom))
        health.is_full_and_dispensable = bool(disk_reason) and self._quorums.is_dispensable(is_raised)
        # The reason to refuse puts.
        reason = ("" if health.is_full_and_dispensable else disk_reason) or self._why_quota_is_full(is_raised)
        is_full = bool(disk_reason or reason)
        member.space.free_for_puts = self._free_for_recovery() if is_full else self._recovered_free
        member.host.store.free_held_space(is_full)
        # The planner moves data away from a node with little headroom, but stops puts only for one without any.
        keyspaces.placer.reports.space = partial(self._space, 0 if reason else 1 if is_full else headroom)
        if member.space.quota:
            keyspaces.placer.reports.counted_size = member.host.store.uncompressed_size
        if not keyspaces.is_member:
            is_raised = self._was_raised = bool(reason)
        # This member refuses puts at once. The others do so when they have applied the alarm.
        if not overview.puts_refused:
            full = (member.id,) if reason and not is_raised else ()
        member.space.note_disk(headroom, full)
        is_low = self._free() < self._recovered_free + self._reserve
        self._must_return_space = self._must_return_space or is_full or is_low
        self._note_removals()
        is_urgent = self._must_return_space or (overview.full_members and member.group.role == "leader")
        if is_urgent and overview.is_sweeping:
            spawn(member.host, self._sweep(), key="sweep for space")
        if self._must_return_space or self._is_mostly_dead():
            compacted, is_sweeping = compaction_state(self._member)
            if compacted != self._compacted and not is_sweeping:
                spawn(member.host, self._return_space(compacted))
        for checked in self.on_checked:
            checked(is_full)
        self._keep_reserve()
        if member.group.snapshots.guard.lacks_space:
            if is_raised or self._has_proposed:
                spawn(member.host, self._withdraw_alarm(member.id), key="space alarm")
        elif bool(reason) != is_raised:
            spawn(member.host, self._change_alarm(reason), key="space alarm")
        for node in overview.full_members if member.group.role == "leader" else ():
            if self._quorums.is_down_and_dispensable(node) and not self.missing_in_quota():
                spawn(member.host, self._withdraw_alarm(node), key=("space alarm", node))

    def _space_left(self, headroom: int) -> DiskSpace:
        """LOW if the data would soon fill this disk, too. Then a full node must not count on this one."""
        slack = 1 if self._member.host.health.disk_space is DiskSpace.AMPLE else SLACK
        is_low = headroom < slack * WARNING_SHARE * self._member.space.state_size()
        return DiskSpace.LOW if is_low else DiskSpace.AMPLE

    def _keep_reserve(self) -> None:
        """Let the reserve follow the data while puts are accepted. A missing one needs space for its maximum size."""
        if self._free() >= (self.min_free if self._reserves.exist() else self._recovered_free + self._reserve):
            self._reserves.keep(self._member.host.store.replay_size())

    def _grow_reserve(self) -> None:
        """Let writes wait for the reserve, since they could outrun its thread. That is rare: see `next_growth`."""
        self._keep_reserve()
        self._reserves.hold_until_done(self._member.host.log.hold)

    def _is_mostly_dead(self) -> bool:
        """True if a rewrite would free more than it writes. RocksDB alone keeps deleted rows while no writes come."""
        size = self._member.space.state_size()
        return size > 2 * self.min_free and size > 2 * self._member.space.live_size()

    def _note_removals(self) -> None:
        """The removed copy of a range keeps its space until the files are compacted, as compacted history does."""
        member = self._member
        before, self._removals = self._removals, sum([keyspace.removals() for keyspace in member.keyspaces.open()])
        if self._removals > before:
            self._compacted = -1
            if member.space.quota and member.space.size_in_use() > member.space.quota // 2:
                self.return_space()

    def _change_alarm(self, reason: str) -> Waits[None]:
        log.warning("%s", reason or "enough members have space again: this one withdraws its alarm")
        self._has_proposed = bool(reason)
        yield proposal(self._member.group, Alarm(self._member.id, bool(reason)))
        self._task.wake()

    def _withdraw_alarm(self, node: NodeId) -> Waits[None]:
        """A member that is down or can't catch up stores no puts, so they need not stop.

        One that can't catch up never sees the result of its own proposal, and repeats it.
        """
        yield proposal(self._member.group, Alarm(node, False))

    def _space(self, headroom: int) -> tuple[int, int]:
        """The size of this node's data, and its headroom."""
        quota = self._member.space.quota
        size = self._member.space.capacity_in_use()
        return size, min(headroom, max(quota - size, 0)) if quota else headroom

    def _headroom_in_files(self) -> int:
        """This node's headroom, as bytes of files. They are compressed, and a quota counts the uncompressed data."""
        member = self._member
        size, free_bytes = self._space(member.space.disk_headroom)
        return free_bytes * member.space.live_size() // size if member.space.quota and size else free_bytes

    def _sweep(self) -> Waits[None]:
        """Remove all compacted rows of the history now, without the pauses of `sweeper`."""
        while self._member.group.query(ReadStatus()).is_sweeping:
            yield proposal(self._member.group, Sweep())
        self._task.wake()

    def _return_space(self, compacted: int) -> Waits[None]:
        """Compact the table's files after the history was compacted. RocksDB alone would do it much later.

        If there is too little space, the reserve is released, and the next check tries again.
        """
        before, self._compacted, self._must_return_space = self._compacted, compacted, False
        if not self._rewrites:
            self._rewrites_since = self._member.host.clock.now()
        self._rewrites += 1
        try:
            yield Wait(self._member.host.flusher.compact)
        except Overloaded:
            self._can_rewrite = False
            self._compacted, self._must_return_space = before, True
            if self._free() < self._recovered_free:
                self._reserves.release()
        else:
            self._can_rewrite = True
            self._task.wake()
        finally:
            self._rewrites -= 1

    def _why_disk_is_full(self, was_full: bool) -> str:
        """The reason why the disk has no space, or "". `was_full`: there was none before."""
        # Lent space returns in a moment, since its backups were just aborted. Until then, flushes must still fit.
        free = min(self._free_after_backups(), self._free() + self.min_free // 2)
        needed = self._free_for_recovery() if was_full else self.min_free
        if free >= needed:
            return ""
        recovered = max(self._recovered_free, needed) >> 20
        return f"the disk has {max(free, 0) >> 20} MiB left: puts are refused until it has {recovered} MiB"

    def _why_quota_is_full(self, was_full: bool) -> str:
        """The same for the quota."""
        quota = self._member.space.quota
        used = self._measure_quota() if quota else 0
        requested = self._refused[0]
        if used + requested > quota * (_QUOTA_RECOVERY_RATIO if was_full else 1):
            if not was_full and self._may_count_old_data():
                spawn(self._member.host, self._catch_up(), key=_CATCH_UP)
                return ""
            if not was_full:
                self._note_full_quota(requested, used)
            request = f", a request needs {requested} more" if requested else ""
            return (
                f"the data takes {used} bytes{request}, and --quota-backend-bytes is {quota}: puts are refused until "
                "keys are deleted, the history is compacted, and members are defragmented"
            )
        self._has_caught_up = False
        return ""

    def _may_count_old_data(self) -> bool:
        """A follower that replays the log passes through sizes that the cluster has left behind."""
        member = self._member
        is_follower = member.keyspaces.is_member and member.group.role != "leader"
        return is_follower and not self._has_caught_up and not self._refused[0]

    def _catch_up(self) -> Waits[None]:
        """Apply all that is committed, and free the space of the history that was compacted up to then."""
        member = self._member
        yield Wait(member.group.read_index)  # The alarm needs this group's quorum anyway.
        for group in [group for group in member.host.groups.values() if group.leader and group is not member.group]:
            with suppress(OstrakaError):
                yield within(member.host.clock, member.request_timeout, Wait(group.read_index))
        before = self._compacted
        while self._can_rewrite and self._compacted == before != self.compactions():  # Until a rewrite begins.
            self.return_space()
            self._task.wake()
            yield Pause(MIN_CHECK_INTERVAL)
        while self._rewrites:
            yield Pause(MIN_CHECK_INTERVAL)
        self._has_caught_up = True
        self._task.wake()

    def _measure_quota(self) -> int:
        """Update the headroom in the quota. Returns the size of the data."""
        member, host = self._member, self._member.host
        used = member.space.measure_quota()
        if host.clock.now() < self._held_until:
            used = max(used, self._refused[1])
        elif used < self._refused[1] * _QUOTA_RECOVERY_RATIO:  # Space was freed.
            self._refused = 0, 0
        if host.store.unflushed_size() > member.space.quota // _FLUSHES_PER_QUOTA:
            spawn(host, Wait(host.flusher.flush), key="flush for quota")
        return used


def volume_scale(directory: Path) -> float:
    """The factor for all sizes on the volume of this directory: 1 from `FULL_SCALE_BYTES` on, and less below."""
    return min(1.0, volume_bytes(directory) / FULL_SCALE_BYTES)


def _max_reserve_bytes(directory: Path) -> int:
    return int(RESERVE_BYTES * volume_scale(directory))


def _reserve_bytes(directory: Path, replay_size: int = 0) -> int:
    """The size of the reserve for the current data. See `Store.replay_size`. Raises OSError."""
    size = 0
    for segment in log_directory(directory).glob("wal-*"):
        size += _file_bytes(segment)
    with suppress(FileNotFoundError):  # A directory of `--wal-dir` has no table.
        size += directory_size(directory / STORE_DIRECTORY) + replay_size
    steps = RESERVE_PER_BYTE * size // RESERVE_STEP_BYTES + 1
    return min(steps * RESERVE_STEP_BYTES, _max_reserve_bytes(directory))


def _file_bytes(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def keep_reserve(directory: Path, replay_size: int = 0) -> None:
    """Create the reserve file, or let it grow with the data. After a failure, the next check tries again."""
    path = directory / RESERVE_FILE
    with suppress(OSError):
        before = _file_bytes(path)
        if before < _max_reserve_bytes(directory) and before < (size := _reserve_bytes(directory, replay_size)):
            _extend_reserve(path, before, size)


def _extend_reserve(path: Path, before: int, size: int) -> None:
    """Raises OSError, and then leaves the file as it was."""
    with open(path, "r+b" if before else "wb", buffering=0, opener=open_checked) as file:
        try:
            if hasattr(os, "posix_fallocate"):
                os.posix_fallocate(file.fileno(), 0, size)
            else:
                file.seek(before)
                for offset in range(before, size, len(_ZEROS)):
                    file.write(_ZEROS[: size - offset])
        except OSError:
            file.truncate(before)
            if not before:
                path.unlink()
            raise


def release_reserve(directory: Path) -> None:
    """Delete the reserve file, so that its space can be used."""
    with contextlib.suppress(OSError):
        (directory / RESERVE_FILE).unlink()


def release_reserve_if_full(directory: Path) -> None:
    """Delete the retained segments and the reserve file if the disk is full. A member calls this when it starts."""
    for retained in sorted(retained_files(directory)):
        if free_bytes(directory) < _max_reserve_bytes(directory):
            retained.unlink()
    path = directory / RESERVE_FILE
    if path.exists() and free_bytes(directory) < _max_reserve_bytes(directory):
        free = free_bytes(directory) >> 20
        log.warning("the disk of %s has %d MiB left: the reserve file is deleted", directory, free)
        path.unlink()


def wait_for_space(directory: Path, sleep: Callable[[float], None] = time.sleep) -> None:
    """Wait until there is enough space to start.

    The space of the reserve file counts as free, and so does that of the log's spare file and retained segments,
    because a starting member deletes them.
    """
    paths = [directory / RESERVE_FILE, directory / NEW_SEGMENT, *retained_files(directory)]
    # The data may have outgrown the reserve a moment ago. If a start fails with it, the file is gone at the next call.
    needed = min(_reserve_bytes(directory), _file_bytes(directory / RESERVE_FILE) or RESERVE_BYTES)
    logged = False
    while free_bytes(directory) + sum(map(_file_bytes, paths)) < needed:
        if not logged:
            log.critical(
                "this member waits until the disk of %s has %d MiB free: delete other files there, or enlarge the disk",
                directory,
                needed >> 20,
            )
            logged = True
        sleep(1.0)


def compaction_state(member: Member) -> tuple[int, bool]:
    """A number that changes whenever a history is compacted, and whether compacted rows are still there."""
    overview = member.group.query(ReadStatus())
    others = [keyspace.compaction() for keyspace in member.keyspaces.open()]
    return (
        max(overview.compact_revision, 0) + sum(revision for revision, _ in others),
        overview.is_sweeping or any(is_sweeping for _, is_sweeping in others),
    )
