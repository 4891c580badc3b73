"""A member prunes the scheduled backups on its disk if history or puts need their space, or a shortage persists.

Pruning only at a save would come too late: the next one may be an hour away, or the job of another member.

A *series* is the scheduled backups of one cluster, and a *survey* is a listing of the backups in a location.
`for_history` is the additional free space, in bytes, that would avoid an early compaction. The alarms of the member's
`fence` are the CORRUPT alarms.

The member first rewrites its files if more than a ninth of them is obsolete. It needs a majority, since only the
current record of the series says which backups are its own. It deletes none during the alarm CORRUPT, since the newest
backup may then have wrong data. Pruning takes no lock: it keeps the backup that a running save continues.

Evidence: tests/clusters/test_shared_space.py, tests/backup/test_pruning.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, Protocol

from ostraka.backup.complete.schedule import SeenBackups
from ostraka.backup.complete.survey import Survey
from ostraka.database.commands import Series
from ostraka.errors import NotExecuted
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.node.tasks.runner import Task
from ostraka.node.tasks.steps import Pause, Wait, Waits, within
from ostraka.server.backup.series_writer import SeriesWriter
from ostraka.server.monitoring.needed_space import needed_space
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.disk_space import DiskSpaceMonitor
from ostraka.server.tasks.recent_files import GRACE_PERIOD, RecentFiles
from ostraka.server.tasks.short_history import REPORT_INTERVAL

RETRY_INTERVAL: Final[Duration] = 5 * SECOND  # The pause after an attempt that has deleted nothing.
COMPARISON_TIMEOUT: Final[Duration] = 2 * SECOND  # A mount that hangs is not the member's disk.
PRUNING_TIMEOUT: Final[Duration] = 120 * SECOND
POLL_INTERVAL: Final[Duration] = 20 * MILLISECOND


class Pruned(NamedTuple):
    deleted: int  # The number of backups.
    shortfall: str  # See `Coverage.shortfall`.
    seen: SeenBackups  # See `Coverage.seen`.


OnPruned = Callable[[Pruned | NotExecuted], None]


class BackupPruner(Protocol):
    """The part of a platform that deletes backups for space. If the location hangs, `done` may never be called."""

    def compare_space(self, done: Callable[[bool | NotExecuted], None]) -> None:
        """Find out whether the location reports the same free space as the member's disk."""

    def prune(self, needed: int, series: Series, survey: Survey, seen: SeenBackups | None, done: OnPruned) -> None:
        """Delete backups until the member has this many free bytes beyond the margin that puts need."""


class BackupPruning:
    """Decides when a member prunes backups. `backup.keeping.space` decides how many go."""

    def __init__(self, member: Member, disk: DiskSpaceMonitor, series: SeriesWriter, pruner: BackupPruner) -> None:
        self._member: Final = member
        self._disk: Final = disk
        self._series: Final = series
        self._pruner: Final = pruner
        self._task: Final = Task(member.host, self._attempt)
        self._retry_at: Instant = 0
        self._next_report: Instant = 0
        self._had_space_at: Instant = member.host.clock.now()
        self._was_full = False
        self._recent_files: Final = RecentFiles(member)
        self._history_bytes = 0  # The aim of the running attempt.
        self._ignored_files = self._recent_files  # The files for which it frees no space.

    def check(self, is_full: bool) -> None:
        """Called after each check of the disk."""
        now, headroom = self._member.host.clock.now(), self._disk.headroom_beyond_puts()
        may_retry = now >= self._retry_at or (is_full and not self._was_full)
        self._was_full = is_full
        self._recent_files.measure(headroom)
        if headroom >= needed_space(self._member):
            self._had_space_at = now
            return
        self._member.space.live_size()  # A call starts the count of obsolete rows, whose result an attempt will need.
        if (headroom < 0 or now - self._had_space_at >= GRACE_PERIOD) and may_retry and not self._task.is_running:
            self._history_bytes, self._ignored_files = 0, self._recent_files
            self._task.start()

    def prune_now(self, for_history: int, ignored_files: RecentFiles) -> Waits[None]:
        """Return once the backups have freed as much space as they can. An earlier attempt may have aimed at less."""
        yield from self._await_end()
        if self._disk.headroom_beyond_puts() + ignored_files.size < needed_space(self._member, for_history):
            self._history_bytes, self._ignored_files = for_history, ignored_files
            self._task.start()
            yield from self._await_end()

    def _await_end(self) -> Waits[None]:
        while self._task.is_running:
            yield Pause(POLL_INTERVAL)

    def _attempt(self) -> Waits[None]:
        deleted = 0
        try:
            deleted = yield from self._prune()
        finally:  # The pause counts from the end, or slow attempts would leave `_await_end` no gap.
            self._retry_at = 0 if deleted else self._member.host.clock.now() + RETRY_INTERVAL

    def _prune(self) -> Waits[int]:
        """Returns the number of deleted backups."""
        clock = self._member.host.clock
        if self._series.stored() is None:  # Until the cluster is upgraded, only a save knows its backups.
            return 0
        if not (yield within(clock, COMPARISON_TIMEOUT, Wait(self._pruner.compare_space))):
            return 0
        yield from self._disk.free_obsolete_rows()
        series, survey = yield from self._series.preview()
        if self._member.fence.alarms:  # The newest backup may have the wrong data, and puts fail anyway.
            return 0
        needed = needed_space(self._member, self._history_bytes, after_rewrite=True) - self._ignored_files.size
        prune = partial(self._pruner.prune, max(needed, 0), series, survey, self._series.record.seen)
        pruned: Pruned = yield within(clock, PRUNING_TIMEOUT, Wait(prune))
        if pruned.deleted:
            record = self._series.record
            record.shortfall, record.seen = pruned.shortfall, pruned.seen  # With `seen`, the schedule reviews them.
            self._report(pruned.deleted)
        return pruned.deleted

    def _report(self, count: int) -> None:
        host = self._member.host
        if host.clock.now() >= self._next_report:
            self._next_report = host.clock.now() + REPORT_INTERVAL
            what = f"{host.timeline.name(self._member.id)} needs room for its data, and has deleted {count} backups"
            host.timeline.record("backup", f"{what}. To keep more, give --backup-dir another disk", warning=True)
