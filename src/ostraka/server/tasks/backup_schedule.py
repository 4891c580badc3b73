"""The schedule of regular backups: one member saves each, while its data is current.

The members with `--backup-dir` tell each other their `BackupState` in their reports. The one with the lowest id saves,
and after a failure it goes to the end of the line. This needs no agreement: at worst, two members save a backup each.
With PBFT each member saves its own, since a faulty one could claim backups that don't exist.

Evidence: tests/server/tasks/test_regular_backups.py. Design: docs/decisions/0038.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Final, Protocol

from msgspec.structs import replace

from ostraka.backup.whole.schedule import BackupRecord
from ostraka.database.mirror.actions import Phase, ReadMirror
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, SECOND, Duration, NodeId
from ostraka.node.host_core import Problem
from ostraka.node.tasks.runner import Task, spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits, within
from ostraka.server.monitoring.records import BackupState, trusted_details
from ostraka.server.rpc.member import Member

CHECK_INTERVAL: Final[Duration] = 500 * MILLISECOND
START_DELAY: Duration = 3 * SECOND  # The time in which a starting member hears the reports of the others.
MAX_RETRY_INTERVAL: Final[Duration] = 600 * SECOND
"""Maximum time before a failed backup is repeated. The usual time is a tenth of the interval."""
READ_RETRY_INTERVAL: Final[Duration] = 100 * MILLISECOND  # Time between two attempts to get a read index.
USUAL_MIRROR_LAG: Final[Duration] = 60 * SECOND  # A mirror with this lag is current, even for a shorter interval.

_FAILED: Final = Problem(
    "its regular backup fails", "read the reason in its log; until that is solved, run `ostraka backup save`"
)
_SHARES_DISK: Final = Problem(
    "its regular backups are on the disk of its data, so they would be lost with it",
    "give --backup-dir a shared directory, another disk or S3",
)

log = logging.getLogger("ostraka.server")


class BackupSaver(Protocol):
    """The part of a platform that saves regular backups."""

    def record(self) -> BackupRecord: ...

    def save(self, time: float, heard: list[str], done: Callable[[str, str], None]) -> None:
        """See `BackupJob`. `done` gets the reason of a failure or "", and the description of a saved backup."""


class BackupSchedule:
    """Decides when a member saves backups. It knows nothing of their contents."""

    def __init__(self, member: Member, interval: Duration, wall_clock: Callable[[], int], saver: BackupSaver) -> None:
        self._member: Final = member
        self._interval: Final = interval
        self._wall_clock: Final = wall_clock
        self._saver: Final = saver
        self._mirror_epoch = 0  # When the last backup began.
        self._states: Final[dict[NodeId, BackupState]] = {}  # The last one of each member, even if it has died.
        self._record = BackupRecord("")

    def start(self) -> None:
        """Take part in the schedule until the host stops."""
        self._record = record = self._saver.record()
        self._publish(BackupState(record.newest, record.saved_at))
        is_alone = len(self._member.group.meta.members.everyone()) == 1
        Task(self._member.host, self._check, every=CHECK_INTERVAL).start(MILLISECOND if is_alone else START_DELAY)

    def _publish(self, state: BackupState) -> None:
        self._member.records.backups = self._states[self._member.id] = state

    def _check(self) -> None:
        member, host, now = self._member, self._member.host, self._wall_clock() / SECOND
        reports = trusted_details(member.records.of, member.group)
        running = {node: each.backups for node, each in reports.items() if each.backups}
        own = running[member.id] = self._states[member.id]
        self._states.update(running)
        # A time in the future comes from a wrong clock, and must not delay backups.
        saved_at = max([each.saved_at for each in self._states.values() if each.saved_at <= now], default=0)
        failed_at = max([each.failed_at for each in running.values() if each.failed_at <= now], default=0)
        host.metrics.last_backup = saved_at
        if saved_at > own.failed_at:
            host.report("backup_failed", None)
        host.report("backup_disk", _SHARES_DISK if self._record.shares_disk and own.saved_at >= saved_at else None)
        host.report("unrestored", self._unrestored())
        pause = max(min(self._interval // 10, MAX_RETRY_INTERVAL), SECOND)
        is_due = now >= max(saved_at + self._interval / SECOND, failed_at + pause / SECOND)
        is_first = member.id == min(running, key=lambda node: (running[node].failed_at, node))
        if is_due and is_first and not any(each.is_saving for each in running.values()):
            mirror = member.query(ReadMirror())
            if mirror is not None and not mirror.restores:
                self._mirror_epoch = mirror.epoch
                self._publish(replace(own, is_saving=True))
                spawn(host, self._save())

    def _unrestored(self) -> Problem | None:
        if not self._record.unrestored or self._member.group.query(ReadMirror()).epoch:
            return None
        return Problem(
            f"this cluster has begun empty, but had data before: its last backup is {self._record.unrestored}",
            "run `ostraka backup restore` before clients write, or else in a new cluster; to do without that data, "
            "keep its backups in another place",
        )

    def _catch_up(self) -> Waits[str]:
        """Wait until this member's data is current. Returns the reason of a failure, or ""."""
        clock = self._member.host.clock
        deadline = clock.now() + self._member.request_timeout
        while clock.now() < deadline:
            with suppress(OstrakaError):  # An election may be under way.
                yield within(clock, deadline - clock.now(), Wait(self._member.group.read_index))
                return ""
            yield Pause(READ_RETRY_INTERVAL)
        return "this member can't reach a majority, so its data may be stale"

    def _await_mirror_lag(self) -> Waits[None]:
        """Give a new mirror time to report its first lag. A failure would delay its first backup by minutes."""
        for _ in range(USUAL_MIRROR_LAG // CHECK_INTERVAL):
            mirror = self._member.query(ReadMirror())
            if mirror is None or mirror.phase is not Phase.FOLLOWING or mirror.complete_at:
                return
            yield Pause(CHECK_INTERVAL)

    def _save(self) -> Waits[None]:
        """Begin a backup, unless it could be worse than the one that it would replace."""
        yield from self._await_mirror_lag()
        failure = yield from self._catch_up()
        yield Pause(0)  # Not while an entry is applied.
        mirror = self._member.group.query(ReadMirror())
        lag = self._wall_clock() - mirror.complete_at * MILLISECOND
        if self._member.fence.alarms:
            failure = "the alarm CORRUPT is active, so this member's data may be wrong or stale"
        elif mirror.phase is Phase.FOLLOWING and lag > max(self._interval, USUAL_MIRROR_LAG):
            failure = failure or "this mirror lags behind its source: see `ostraka mirror status`"
        if failure:
            advice = "the earlier backups stay, and `ostraka snapshot save` saves the data as it is"
            self._ended(f"{failure}; {advice}", "")
        else:
            self._saver.save(self._wall_clock() / SECOND, [each.newest for each in self._states.values()], self._ended)

    def _ended(self, failure: str, description: str) -> None:
        host, record = self._member.host, self._saver.record()
        self._record = record
        mirror = self._member.query(ReadMirror())
        if failure and mirror is not None and mirror.epoch != self._mirror_epoch:
            # A new cluster saves a backup at its start, and a restore has closed it meanwhile. It is saved after that.
            self._publish(replace(self._states[self._member.id], is_saving=False))
            return
        self._publish(BackupState(record.newest, record.saved_at, self._wall_clock() / SECOND if failure else 0))
        host.report("backup_failed", _FAILED if failure else None)
        if failure:
            host.metrics.backups_failed += 1
            log.error("the regular backup failed: %s", failure)
            text = "could not save a regular backup: its log has the reason"
        else:
            host.metrics.backups_saved += 1
            text = f"has saved the backup {description}"
        host.timeline.record("backup", f"{host.timeline.name(self._member.id)} {text}", bool(failure))
