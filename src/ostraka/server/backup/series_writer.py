"""A member's part in the series of scheduled backups: it records each save, and looks for other writers.

The member that is first in line watches the location. A drill that is restored from the newest backup looks like
this cluster's successor until this cluster saves again, so it then saves at once.

Evidence: tests/server/tasks/test_scheduled_backups.py. Design: docs/decisions/0081.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final, Protocol

from msgspec.structs import replace

from ostraka.backup.complete.names import COMPLETE
from ostraka.backup.complete.schedule import BackupRecord
from ostraka.backup.complete.series import ForeignBackups, Writer, foreign_backups, next_save, with_earlier
from ostraka.backup.complete.survey import Survey
from ostraka.backup.keeping.coverage import Coverage
from ostraka.backup.keeping.retention import backups_of
from ostraka.backup.keeping.rules import Rule
from ostraka.database.cluster.backup_series import ReadSeries
from ostraka.database.commands import Done, Series, SetSeries, decode_reply
from ostraka.database.features import Feature
from ostraka.errors import NotExecuted, OstrakaError, TimedOut
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant, NodeId
from ostraka.model.paths import is_url
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import Pause, Wait, Waits, proposal, within
from ostraka.server.backup.foreign_backups import ForeignBackupFindings
from ostraka.server.basics.records import BackupState
from ostraka.server.rpc.member import Member

READ_RETRY_INTERVAL: Final[Duration] = 100 * MILLISECOND  # Time between two attempts to get a read index.
WATCH_INTERVAL: Final[Duration] = 2 * SECOND  # Time between two listings of a directory.
S3_WATCH_INTERVAL: Final[Duration] = 10 * SECOND  # Each listing costs money there.
SETTLING_TIME: Final[Duration] = 3 * S3_WATCH_INTERVAL  # The time for a twin to notice a writer, and to begin a save.
FILES_PER_INTERVAL: Final = 500  # These three times grow by their own length for each such number of files.
MAX_PROPOSALS: Final = 3  # Attempts to record a save. One may be lost in an election.
SURVEY_TIMEOUT: Final[Duration] = 120 * SECOND


class BackupSaver(Protocol):
    """The part of a platform that saves scheduled backups."""

    def record(self) -> BackupRecord: ...
    def writer(self) -> Writer: ...

    def survey(self, done: Callable[[Survey | NotExecuted], None]) -> None:
        """Read the location. If it hangs, `done` may never be called."""

    def save(
        self,
        time: float,
        heard: list[str],
        series: Series | None,
        is_settled: bool,
        midnights: int,
        done: Callable[[str, str], None],
    ) -> None:
        """See `BackupJob`. `done` gets the reason of a failure or "", and the description of a saved backup."""

    def steps(self) -> int:
        """A count that changes while the running save makes progress."""

    def abort(self, reason: str) -> None:
        """End the running save as a failure."""


class SeriesWriter:
    """This process as a writer of its cluster's series. `backup.complete.series` has the rules."""

    def __init__(self, member: Member, saver: BackupSaver, states: Mapping[NodeId, BackupState]) -> None:
        """`states`: the members' last reports, which the schedule keeps current."""
        self.record = saver.record()  # The schedule reads it again after each save.
        self._member: Final = member
        self._saver: Final = saver
        self._states: Final = states
        self.writer: Final = saver.writer()
        self._settles_at: Instant | None = None  # None before this process's first backup in a series.
        self.findings: Final = ForeignBackupFindings(member.host)
        self._next_look: Instant = 0
        self._slowdown = 1  # See `FILES_PER_INTERVAL`.
        self._hidden_by: list[str] = []  # The other branches, if the location has none of this cluster.
        self._answered: list[str] = []  # Their value at the last successful save.

    def stored(self) -> Series | None:
        """The record of the series; None until the cluster is upgraded."""
        group = self._member.group
        if not group.supports(Feature.BACKUP_SERIES):
            return None
        return self.record.series if group.byzantine else group.query(ReadSeries())

    def newest(self) -> str:
        """The name of the newest complete backup. Until the cluster is upgraded, it is this member's."""
        stored = self.stored()
        return self.record.newest if stored is None else stored.newest

    def heard(self) -> list[str]:
        return [state.newest for state in self._states.values()]

    def needs_backup(self) -> bool:
        """True if a restore would find no backup of this series, and another save can change that."""
        stored = self.stored()
        return stored is not None and (not stored.newest or self._hidden_by not in ([], self._answered))

    def has_last_backup(self) -> Waits[bool]:
        """True if the location still has this member's last complete backup, with its files. Raises OstrakaError."""
        survey = yield from self._survey()
        last = survey.manifests.get(self.record.series.newest + COMPLETE)
        return last is not None and survey.has_files(last)

    def shortfall(self) -> Waits[str]:
        """`Coverage.shortfall` by this member's memory, while another member saves. Raises OstrakaError."""
        survey = yield from self._survey()
        yield from self.catch_up()  # A stale record lacks the newest backups of the other members.
        series = self._past(survey)
        backups = backups_of(series, survey)
        newest = [*backups.values()][-1] if backups else None
        if newest is None or not newest.series or newest.series.member == self._member.id:
            return ""  # The other member has a directory of its own.
        return Coverage(series.id, backups, Rule(newest.series.keep, newest.period), self.record.seen).shortfall()

    def is_settled(self) -> bool:
        return self._settles_at is not None and self._member.host.clock.now() >= self._settles_at

    def begin(self, require_good_data: Callable[[], Waits[None]]) -> Waits[Series]:
        """Record the next save. `require_good_data` must call `catch_up`. Raises OstrakaError."""
        survey = yield from self._survey()  # First, so that the record includes all of this cluster's backups in it.
        for _ in range(MAX_PROPOSALS):
            yield from require_good_data()
            stored = self._past(survey)
            series = self._next_save(stored, survey)
            if (yield from self._store(stored.number, series)):
                self._report_foreign_backups(series, survey)
                return series
        raise NotExecuted("the cluster has not recorded the start of the backup: see `ostraka status`")

    def preview(self) -> Waits[tuple[Series, Survey]]:
        """The record that a save would get now, and the location. In a copy of a cluster, it owns no backup."""
        survey = yield from self._survey()
        yield from self.catch_up()
        return self._next_save(self._past(survey), survey), survey

    def finish(self, series: Series) -> Waits[None]:
        """Record that a save has made a complete backup. If this fails, the backup still belongs to the series."""
        self._answered = self._hidden_by
        self._settles_at = self._settles_at or self._member.host.clock.now() + self._slowdown * SETTLING_TIME
        yield from self._store(series.number, replace(series, newest=self.record.series.newest))

    def watch_if_due(self) -> None:
        host = self._member.host
        if self.stored() is not None and host.clock.now() >= self._next_look:
            spawn(host, self._watch(), key=self)

    def catch_up(self) -> Waits[None]:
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

    def _next_save(self, stored: Series, survey: Survey) -> Series:
        group, states = self._member.group, self._states
        inodes = {node: states[node].inode if node in states else 0 for node in group.meta.members.everyone()}
        return next_save(stored, self.writer._replace(is_private=group.byzantine), survey, inodes)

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

    def _watch(self) -> Waits[None]:
        """Look for the backups of other clusters. If the location fails, the next save reports that."""
        survey = yield from self._survey()
        if self._foreign_backups(self._past(survey), survey).manifests:
            yield from self.catch_up()  # A stale record lacks the newest backups of the other members.
        if (series := self._past(survey)).id:
            self._report_foreign_backups(series, survey)

    def _survey(self) -> Waits[Survey]:
        clock, location = self._member.host.clock, self.record.location
        self._next_look = clock.now() + self._slowdown * (S3_WATCH_INTERVAL if is_url(location) else WATCH_INTERVAL)
        try:
            survey: Survey = yield within(clock, SURVEY_TIMEOUT, Wait(self._saver.survey))
        except TimedOut:
            raise NotExecuted(f"{location} has not answered within {SURVEY_TIMEOUT // SECOND} s") from None
        self._slowdown = 1 + len(survey.names) // FILES_PER_INTERVAL
        return survey

    def _past(self, survey: Survey) -> Series:
        """The stored record, with the backups from before the upgrade that this member knows."""
        stored = self.stored() or Series()
        try:
            return with_earlier(stored, survey.without_series([*self.record.own, *stored.earlier], self.heard()))
        except OSError as error:
            raise NotExecuted(str(error)) from error

    def _foreign_backups(self, series: Series, survey: Survey) -> ForeignBackups:
        return foreign_backups(series, f"{self._member.cluster_id:x}", survey)

    def _report_foreign_backups(self, series: Series, survey: Survey) -> None:
        foreign = self._foreign_backups(series, survey)
        self.findings.update(foreign, series, self.record.location)
        if foreign.hide_own:
            self._hidden_by = foreign.branches
        else:
            self._hidden_by = self._answered = []
