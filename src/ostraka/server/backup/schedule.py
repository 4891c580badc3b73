"""The schedule of scheduled backups: one member saves each, while its data is current.

The members with `--backup-dir` tell each other their `BackupState` in their reports. The one with the lowest id saves,
and after a failure it goes to the end of the line. This needs no agreement: at worst, two members save a backup each.
A member whose save hangs leaves the line, but keeps trying until another one has saved: it may only seem to hang.
With PBFT each member saves its own, since a faulty one could claim backups that don't exist.

With a period, the member skips the backups of an unchanged cluster, and reports its last one as current instead.

Evidence: tests/server/tasks/test_scheduled_backups.py. Design: docs/decisions/0038.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from ostraka.api.finding_kinds import FindingKind
from ostraka.backup.complete.schedule import LACKS_SPACE, PROGRESS_INTERVAL
from ostraka.backup.complete.series_time import DAY, IDLE_INTERVAL
from ostraka.database.commands import Series
from ostraka.database.features import Feature
from ostraka.database.mirror.actions import Phase, ReadMirror
from ostraka.errors import NotExecuted, OstrakaError, StorageError
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant, NodeId
from ostraka.node.host_core import Problem
from ostraka.node.tasks.runner import Task, spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits
from ostraka.server.backup.changes import ChangeDetector
from ostraka.server.backup.midnights import MidnightCounter
from ostraka.server.backup.series_writer import BackupSaver, SeriesWriter
from ostraka.server.basics.config import FULL_BACKUP_INTERVAL, BackupSettings
from ostraka.server.basics.records import BackupState, trusted_details
from ostraka.server.monitoring.checks import BACKUP_OVERDUE
from ostraka.server.rpc.member import Member
from ostraka.text import escaping_logger

CHECK_INTERVAL: Final[Duration] = 500 * MILLISECOND
START_DELAY: Duration = 3 * SECOND  # The time in which a starting member hears the reports of the others.
MAX_RETRY_INTERVAL: Final[Duration] = 600 * SECOND
"""Maximum time before a failed backup is repeated. The usual time is a tenth of the interval."""
INCREMENTAL_RETRY_INTERVAL: Final[Duration] = 20 * SECOND
"""The least such time for incremental backups, or a third of their interval. An incomplete one counts as failed."""
USUAL_MIRROR_LAG: Final[Duration] = 60 * SECOND  # A mirror with this lag is current, even for a shorter interval.
VERSION_TIMEOUT: Final[Duration] = 10 * SECOND
MIN_STALL_TIME: Duration = 90 * SECOND
"""The least time without progress after which a save counts as hung. The usual time is half the interval."""
assert MIN_STALL_TIME > 2 * PROGRESS_INTERVAL * SECOND, "a late report of progress is no stall"
REVIEW_INTERVAL: Final[Duration] = 600 * SECOND  # Time between two checks of the backups by a former saver.

_FAILED: Final = Problem(
    FindingKind.BACKUP_FAILED,
    "its scheduled backup fails",
    "read the reason in its log; until that is solved, run `ostraka backup save`; without a quorum, "
    "`ostraka snapshot save --stale --keyspace default` still saves that keyspace",
)
_SHARES_DISK: Final = Problem(
    FindingKind.BACKUP_DISK,
    "its scheduled backups are on the disk of its data, so they would be lost with it",
    "give --backup-dir a shared directory, another disk or S3",
)
_DAMAGE_ADVICE: Final = (
    "find out what changes the files in --backup-dir, and put this one back if you have a copy; newer backups don't "
    "need it"
)
_SPACE_ADVICE: Final = (
    "give --backup-dir more room, and let only the members change its files; or ask for fewer backups, with "
    "--backup-interval, and --backup-retention or --backup-keep. This finding ends when the missing backups "
    "would have expired"
)
_MAKE_SPACE: Final = "enlarge the volume of --backup-dir, or delete other files on it; its log has the details"
_ALLOW_DELETIONS: Final = "allow the members' deletions in --backup-dir, which otherwise grows without limit"

log = escaping_logger("ostraka.server")


def failure_problem(failure: str, age: float) -> Problem:
    """The finding for a failed save. `age`: the seconds since the last complete backup of any member."""
    missing = sum(map(int, LACKS_SPACE.findall(failure)))
    if not missing:
        return _FAILED
    result = "there is no backup of the last day" if age > DAY else "the newest one grows old"
    return Problem(
        FindingKind.BACKUP_FAILED,
        f"its scheduled backup lacks at least {missing} MiB of space, so {result}",
        _MAKE_SPACE,
    )


class BackupSchedule:
    """Decides when a member saves backups. It knows nothing of their contents."""

    def __init__(
        self, member: Member, settings: BackupSettings, wall_clock: Callable[[], int], saver: BackupSaver
    ) -> None:
        self._member: Final = member
        self._settings: Final = settings
        self._next_event: Instant = 0
        self._wall_clock: Final = wall_clock
        self._saver: Final = saver
        self._mirror_epoch = 0  # When the last backup began.
        self._states: Final[dict[NodeId, BackupState]] = {}  # The last one of each member, even if it has died.
        self.series: Final = SeriesWriter(member, saver, self._states)
        self._changes: Final = ChangeDetector(member)
        self._midnights: Final = MidnightCounter(member.host.clock.now, wall_clock())
        self._next_review: Instant = 0
        self._reviewed_shortfall = ""
        self._saves = 0  # The number of saves that the saver has ended.
        self._may_skip_until: Instant = 0  # 0 unless this member's last attempt has saved a complete backup.

    @property
    def _interval(self) -> Duration:
        return self._settings.in_effect(self._member.group.supports(Feature.BACKUP_SERIES)).interval

    def start(self) -> None:
        """Take part in the schedule until the host stops."""
        record = self.series.record
        self._publish(BackupState(record.newest, record.saved_at))
        is_alone = len(self._member.group.meta.members.everyone()) == 1
        Task(self._member.host, self._check, every=CHECK_INTERVAL).start(MILLISECOND if is_alone else START_DELAY)

    def _publish(self, state: BackupState) -> None:
        state = replace(state, inode=self.series.writer.inode, revisions=self.series.record.revisions)
        self._member.records.backups = self._states[self._member.id] = state

    def _check(self) -> None:
        member, host, now = self._member, self._member.host, self._wall_clock() / SECOND
        reports = trusted_details(member.records.of, member.group)
        running = {node: report.backups for node, report in reports.items() if report.backups}
        own = running[member.id] = self._states[member.id]
        self._states.update(running)
        if not own.is_saving:
            self._midnights.note(self.series.newest(), self._midnights.today())
        # A time in the future comes from a wrong clock, and must not delay backups.
        saved_at = max([state.saved_at for state in self._states.values() if state.saved_at <= now], default=0)
        failed_at = max([state.failed_at for state in running.values() if state.failed_at <= now], default=0)
        if not saved_at < host.metrics.last_backup <= now:  # A restarted member forgets its skipped backups.
            host.metrics.last_backup = saved_at
        if saved_at > own.failed_at:
            host.report("backup_failed", None)
        host.report(
            "backup_disk", _SHARES_DISK if self.series.record.shares_disk and own.saved_at >= saved_at else None
        )
        damage = self.series.record.damage if own.saved_at >= saved_at else ""
        host.report("backup_damaged", Problem(FindingKind.BACKUP_DAMAGED, damage, _DAMAGE_ADVICE) if damage else None)
        self._report_retention(is_last_saver=own.saved_at >= saved_at)
        host.report("unrestored", self._unrestored())
        if member.id != min(running, key=lambda node: (running[node].failed_at, node)):
            self.series.findings.clear()
            return
        mirror = member.query(ReadMirror())
        if mirror is None or mirror.restores or any(state.is_saving for state in running.values()):
            return
        is_due = self.series.needs_backup() or now >= saved_at + self._interval / SECOND
        if is_due and now >= failed_at + self._retry_interval() / SECOND:
            self._mirror_epoch = mirror.epoch
            self._publish(replace(own, is_saving=True))
            spawn(host, self._save())
        else:
            self.series.watch_if_due()

    def _retry_interval(self) -> Duration:
        least = min(self._interval // 3, INCREMENTAL_RETRY_INTERVAL) if self._settings.is_incremental else 0
        return max(min(self._interval // 10, MAX_RETRY_INTERVAL), least, SECOND)

    def _report_retention(self, is_last_saver: bool) -> None:
        host, record = self._member.host, self.series.record
        if is_last_saver:
            self._next_review = 0
            self._reviewed_shortfall = ""
        elif record.seen and host.clock.now() >= self._next_review:
            self._next_review = host.clock.now() + REVIEW_INTERVAL
            spawn(host, self._review(), key="review of backups")
        shortfall = record.shortfall if is_last_saver else self._reviewed_shortfall
        problem = Problem(FindingKind.BACKUP_RETENTION, shortfall, _SPACE_ADVICE) if shortfall else None
        if is_last_saver and record.undeleted:
            problem = Problem(
                FindingKind.BACKUP_RETENTION, f"old backups can't be deleted: {record.undeleted}", _ALLOW_DELETIONS
            )
        host.report("backup_retention", problem)

    def _review(self) -> Waits[None]:
        """Look for lost backups. The member that has taken over may never have seen them."""
        self._reviewed_shortfall = yield from self.series.shortfall()

    def _unrestored(self) -> Problem | None:
        if not self.series.record.unrestored or self._member.group.query(ReadMirror()).epoch:
            return None
        return Problem(
            FindingKind.UNRESTORED,
            f"this cluster has begun empty, but had data before: its last backup is {self.series.record.unrestored}",
            "run `ostraka backup restore` before clients write, or else in a new cluster; to do without that data, "
            "keep its backups in another place",
        )

    def _await_version(self) -> Waits[None]:
        """Give a new cluster time to agree on its command version, so that its first backup begins its series."""
        for _ in range(VERSION_TIMEOUT // CHECK_INTERVAL):
            if self._member.group.supports(Feature.USERS):  # The first feature of any agreed version.
                return
            yield Pause(CHECK_INTERVAL)

    def _await_mirror_lag(self) -> Waits[None]:
        """Give a new mirror time to report its first lag. A failure would delay its first backup by minutes."""
        for _ in range(USUAL_MIRROR_LAG // CHECK_INTERVAL):
            mirror = self._member.query(ReadMirror())
            if mirror is None or mirror.phase is not Phase.FOLLOWING or mirror.complete_at:
                return
            yield Pause(CHECK_INTERVAL)

    def _require_good_data(self) -> Waits[None]:
        """Raise NotExecuted if a backup could be worse than the one that it would replace."""
        yield from self.series.catch_up()
        mirror = self._member.group.query(ReadMirror())
        lag = self._wall_clock() - mirror.complete_at * MILLISECOND
        if self._member.fence.alarms:
            raise NotExecuted("the alarm CORRUPT is active, so this member's data may be wrong or stale")
        if mirror.phase is Phase.FOLLOWING and lag > max(self._interval, USUAL_MIRROR_LAG):
            raise NotExecuted("this mirror lags behind its source: see `ostraka mirror status`")

    def _begin(self) -> Waits[Series | None]:
        """Record the next save, if the cluster has a series. Raises OstrakaError."""
        yield from self._await_version()
        yield from self._await_mirror_lag()
        if self.series.stored() is None:
            yield from self._require_good_data()
            return None
        return (yield from self.series.begin(self._require_good_data))

    def _may_skip(self) -> Waits[bool]:
        """True if another backup would equal this member's last one. Raises OstrakaError."""
        if self._member.host.clock.now() >= self._may_skip_until or self.series.needs_backup():
            return False
        yield from self._require_good_data()
        return (yield from self._changes.is_unchanged()) and (yield from self.series.has_last_backup())

    def _save(self) -> Waits[None]:
        began, day = self._wall_clock() / SECOND, self._midnights.today()
        try:
            if (yield from self._may_skip()):
                self._publish(BackupState(self.series.record.newest, began))
                return
            series = yield from self._begin()
            if self._settings.period:
                yield from self._changes.mark()
        except StorageError:
            raise
        except OstrakaError as error:
            by_hand = "`ostraka snapshot save --stale --keyspace default` saves the data as it is"
            self._ended(f"{error}; the earlier backups stay, and {by_hand}", "")
            return
        is_settled = series is None or self.series.is_settled()
        now, midnights = self._wall_clock() / SECOND, self._midnights.count()
        save = partial(self._saver.save, now, self.series.heard(), series, is_settled, midnights)
        spawn(self._member.host, self._watch_progress(self._saves))
        saved: tuple[str, str] = yield Wait(lambda done: save(lambda *result: done(result)))
        self._saves += 1
        failure, description = saved
        self.series.record = self._saver.record()
        if series is not None and not failure:
            yield from self.series.finish(series)
        self._midnights.note(self.series.newest(), day)  # A save that spans midnight belongs to the day before.
        self._ended(failure, description)

    def _watch_progress(self, earlier_saves: int) -> Waits[None]:
        """Let the other members save while the backup is overdue, and the running save makes no progress."""
        member, host = self._member, self._member.host
        steps, advanced_at = None, host.clock.now()
        while True:
            yield Pause(CHECK_INTERVAL)
            if self._saves != earlier_saves:
                return
            if steps != self._saver.steps():
                steps, advanced_at = self._saver.steps(), host.clock.now()
            if host.clock.now() - advanced_at < max(self._interval // 2, MIN_STALL_TIME):
                member.records.backups = self._states[member.id]
            elif BACKUP_OVERDUE in host.problems:
                member.records.backups = None  # The others then see a member without `--backup-dir`.
            elif member.records.backups is None:
                # Not earlier: where all saves are that slow, none would ever end.
                self._saver.abort("it has made no progress, and another member has saved a backup meanwhile")
                return

    def _ended(self, failure: str, description: str) -> None:
        host, record = self._member.host, self.series.record
        self._may_skip_until = 0
        # Only a save ends a finding about the files.
        if self._settings.period and not (failure or record.damage or record.undeleted):
            self._may_skip_until = host.clock.now() + IDLE_INTERVAL * SECOND - self._interval
        mirror = self._member.query(ReadMirror())
        if failure and mirror is not None and mirror.epoch != self._mirror_epoch:
            # A new cluster saves a backup at its start, and a restore has closed it meanwhile. It is saved after that.
            self._publish(replace(self._states[self._member.id], is_saving=False))
            return
        is_news = bool(failure) != bool(self._states[self._member.id].failed_at)
        self._publish(BackupState(record.newest, record.saved_at, self._wall_clock() / SECOND if failure else 0))
        age = self._wall_clock() / SECOND - host.metrics.last_backup
        host.report("backup_failed", failure_problem(failure, age) if failure else None)
        if failure:
            host.metrics.backups_failed += 1
            log.error("the scheduled backup failed: %s", failure)
            text = "could not save a scheduled backup: its log has the reason"
        else:
            host.metrics.backups_saved += 1
            text = f"has saved the backup {description}"
        if is_news or not self._settings.is_incremental or host.clock.now() >= self._next_event:
            # An event each minute would push all others out of the list.
            self._next_event = host.clock.now() + FULL_BACKUP_INTERVAL
            host.timeline.record("backup", f"{host.timeline.name(self._member.id)} {text}", bool(failure))
        else:
            log.info("%s %s", host.timeline.name(self._member.id), text)
