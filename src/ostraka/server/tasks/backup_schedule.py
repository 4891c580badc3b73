"""The schedule of regular backups: one member saves each, while its data is current.

The members with `--backup-dir` tell each other their `BackupState` in their reports. The one with the lowest id saves,
and after a failure it goes to the end of the line. This needs no agreement: at worst, two members save a backup each.
With PBFT each member saves its own, since a faulty one could claim backups that don't exist.

The member that is first in line also watches the location. A drill that is restored from the newest backup looks like
this cluster's successor until this cluster saves again, so it then saves at once.

Evidence: tests/server/tasks/test_regular_backups.py. Design: docs/decisions/0038 and 0081.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from msgspec.structs import replace

from ostraka.backup.whole.schedule import BackupRecord
from ostraka.backup.whole.series import Rivals, Writer, next_save, rivals_of, with_earlier
from ostraka.backup.whole.survey import Survey
from ostraka.database.cluster.backup_series import ReadSeries
from ostraka.database.commands import Done, Series, SetSeries, decode_reply
from ostraka.database.features import Feature
from ostraka.database.mirror.actions import Phase, ReadMirror
from ostraka.errors import NotExecuted, OstrakaError, StorageError, TimedOut
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant, NodeId
from ostraka.model.paths import is_url
from ostraka.node.host_core import Problem
from ostraka.node.tasks.runner import Task, spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits, proposal, within
from ostraka.server.monitoring.records import BackupState, trusted_details
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.backup_rivals import RivalFindings

CHECK_INTERVAL: Final[Duration] = 500 * MILLISECOND
START_DELAY: Duration = 3 * SECOND  # The time in which a starting member hears the reports of the others.
MAX_RETRY_INTERVAL: Final[Duration] = 600 * SECOND
"""Maximum time before a failed backup is repeated. The usual time is a tenth of the interval."""
READ_RETRY_INTERVAL: Final[Duration] = 100 * MILLISECOND  # Time between two attempts to get a read index.
USUAL_MIRROR_LAG: Final[Duration] = 60 * SECOND  # A mirror with this lag is current, even for a shorter interval.
WATCH_INTERVAL: Final[Duration] = 2 * SECOND  # Time between two listings of a directory.
S3_WATCH_INTERVAL: Final[Duration] = 10 * SECOND  # Each listing costs money there.
MAX_PROPOSALS: Final = 3  # Attempts to record a save. One may be lost in an election.
VERSION_TIMEOUT: Final[Duration] = 10 * SECOND
SURVEY_TIMEOUT: Final[Duration] = 120 * SECOND
SETTLING_TIME: Final[Duration] = 3 * S3_WATCH_INTERVAL  # The time for a twin to notice a writer, and to begin a save.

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
    def writer(self) -> Writer: ...

    def survey(self, done: Callable[[Survey | NotExecuted], None]) -> None:
        """Read the location. If it hangs, `done` may never be called."""

    def save(
        self, time: float, heard: list[str], series: Series | None, is_settled: bool, done: Callable[[str, str], None]
    ) -> None:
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
        self._writer: Final = saver.writer()
        self._settles_at: Instant | None = None  # None before this process's first backup in a series.
        self._findings: Final = RivalFindings(member.host)
        self._next_look: Instant = 0
        self._hidden_by: list[str] = []  # The other branches, if the location has none of this cluster.
        self._answered: list[str] = []  # Their value when the last successful save began.

    def start(self) -> None:
        """Take part in the schedule until the host stops."""
        self._record = record = self._saver.record()
        self._publish(BackupState(record.newest, record.saved_at))
        is_alone = len(self._member.group.meta.members.everyone()) == 1
        Task(self._member.host, self._check, every=CHECK_INTERVAL).start(MILLISECOND if is_alone else START_DELAY)

    def _publish(self, state: BackupState) -> None:
        self._member.records.backups = self._states[self._member.id] = replace(state, inode=self._writer.inode)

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
        if member.id != min(running, key=lambda node: (running[node].failed_at, node)):
            self._findings.clear()
            return
        mirror = member.query(ReadMirror())
        if mirror is None or mirror.restores or any(each.is_saving for each in running.values()):
            return
        stored = self._stored()
        is_urgent = stored is not None and (not stored.newest or self._hidden_by not in ([], self._answered))
        if (is_urgent or now >= saved_at + self._interval / SECOND) and now >= failed_at + pause / SECOND:
            self._mirror_epoch = mirror.epoch
            self._publish(replace(own, is_saving=True))
            spawn(host, self._save())
        elif stored is not None and host.clock.now() >= self._next_look:
            spawn(host, self._watch(), key=self)

    def _stored(self) -> Series | None:
        """The record of the series; None until the cluster is upgraded."""
        group = self._member.group
        if not group.supports(Feature.BACKUP_SERIES):
            return None
        return self._record.series if group.byzantine else group.query(ReadSeries())

    def _heard(self) -> list[str]:
        return [each.newest for each in self._states.values()]

    def _survey(self) -> Waits[Survey]:
        clock, location = self._member.host.clock, self._record.location
        self._next_look = clock.now() + (S3_WATCH_INTERVAL if is_url(location) else WATCH_INTERVAL)
        try:
            found: Survey = yield within(clock, SURVEY_TIMEOUT, Wait(self._saver.survey))
        except TimedOut:
            raise NotExecuted(f"{location} has not answered within {SURVEY_TIMEOUT // SECOND} s") from None
        return found

    def _past(self, found: Survey) -> Series:
        """The stored record, with the backups from before the upgrade that this member knows."""
        stored = self._stored() or Series()
        try:
            return with_earlier(stored, found.without_series([*self._record.own, *stored.earlier], self._heard()))
        except OSError as error:
            raise NotExecuted(str(error)) from error

    def _rivals(self, series: Series, found: Survey) -> Rivals:
        return rivals_of(series, f"{self._member.cluster_id:x}", found)

    def _watch(self) -> Waits[None]:
        """Look for the backups of other clusters. If the location fails, the next save reports that."""
        found = yield from self._survey()
        if self._rivals(self._past(found), found).manifests:
            yield from self._catch_up()  # A stale record lacks the newest backups of the other members.
        if (series := self._past(found)).id:
            self._report_rivals(series, found)

    def _report_rivals(self, series: Series, found: Survey) -> None:
        rivals = self._rivals(series, found)
        self._findings.update(rivals, series, self._record.location)
        if rivals.hide_own:
            self._hidden_by = rivals.branches
        else:
            self._hidden_by = self._answered = []

    def _unrestored(self) -> Problem | None:
        if not self._record.unrestored or self._member.group.query(ReadMirror()).epoch:
            return None
        return Problem(
            f"this cluster has begun empty, but had data before: its last backup is {self._record.unrestored}",
            "run `ostraka backup restore` before clients write, or else in a new cluster; to do without that data, "
            "keep its backups in another place",
        )

    def _catch_up(self) -> Waits[None]:
        """Wait until this member's data is current. Raises NotExecuted."""
        clock = self._member.host.clock
        deadline = clock.now() + self._member.request_timeout
        while clock.now() < deadline:
            with suppress(OstrakaError):  # An election may be under way.
                yield within(clock, deadline - clock.now(), Wait(self._member.group.read_index))
                yield Pause(0)  # Not while an entry is applied.
                return
            yield Pause(READ_RETRY_INTERVAL)
        raise NotExecuted("this member can't reach a majority, so its data may be stale")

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
        yield from self._catch_up()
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
        if self._stored() is None:
            yield from self._require_good_data()
            return None
        found = yield from self._survey()  # First, so that the record includes all of this cluster's backups in it.
        for _ in range(MAX_PROPOSALS):
            yield from self._require_good_data()
            stored = self._past(found)
            series = self._next_save(stored, found)
            if (yield from self._store(stored.number, series)):
                self._report_rivals(series, found)
                return series
        raise NotExecuted("the cluster has not recorded the start of the backup: see `ostraka status`")

    def _next_save(self, stored: Series, found: Survey) -> Series:
        group, states = self._member.group, self._states
        inodes = {node: states[node].inode if node in states else 0 for node in group.meta.members.everyone()}
        return next_save(stored, self._writer._replace(is_private=group.byzantine), found, inodes)

    def _store(self, expected: int, series: Series) -> Waits[bool]:
        """Replace the replicated record. False: another save came first, or the outcome is unknown."""
        if series.is_private:
            return True  # The process of the save stores it.
        member = self._member
        step = proposal(member.group, SetSeries(expected, series))
        try:
            reply = decode_reply((yield within(member.host.clock, member.request_timeout, step)))
        except OstrakaError:
            reply = None
        yield Pause(0)  # Not while an entry is applied.
        return isinstance(reply, Done)

    def _save(self) -> Waits[None]:
        clock = self._member.host.clock
        try:
            series = yield from self._begin()
        except StorageError:
            raise
        except OstrakaError as error:
            self._ended(f"{error}; the earlier backups stay, and `ostraka snapshot save` saves the data as it is", "")
            return
        hidden_by = self._hidden_by
        is_settled = series is None or (self._settles_at is not None and clock.now() >= self._settles_at)
        save = partial(self._saver.save, self._wall_clock() / SECOND, self._heard(), series, is_settled)
        failure, description = yield Wait(lambda done: save(lambda *result: done(result)))
        self._record = self._saver.record()
        if series is not None and not failure:
            self._answered = hidden_by
            self._settles_at = self._settles_at or clock.now() + SETTLING_TIME
            yield from self._store(series.number, replace(series, newest=self._record.series.newest))
        self._ended(failure, description)

    def _ended(self, failure: str, description: str) -> None:
        host, record = self._member.host, self._record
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
