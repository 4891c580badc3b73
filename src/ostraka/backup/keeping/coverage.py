"""The comparison of the backups that a series has with those that it should have.

A location can't tell what it has lost. So each saving member remembers the backups that it has seen, for as long as the
rules would keep them. It does not matter why one is missing: for lack of space, or because somebody has deleted it.

With `--backup-retention`, the next manifest also records how far back the lost backups reached, so each member that
saves later reports that gap. Only the members that have saved or pruned backups know of other losses.

Evidence: tests/backup/test_retention_model.py, tests/backup/test_keeping.py.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise
from math import ceil

from msgspec.structs import replace

from ostraka.backup.complete.manifest import Manifest, Part, ScheduleState
from ostraka.backup.complete.names import date_of
from ostraka.backup.complete.schedule import SeenBackups
from ostraka.backup.complete.series_time import DAY, HOUR, times_of
from ostraka.backup.keeping.rules import Point, Rule, kept


class Coverage:
    """The complete backups of a series at one time."""

    def __init__(self, series: str, backups: Mapping[str, Manifest], rule: Rule, seen: SeenBackups | None) -> None:
        """`backups`: those that the series has now, the oldest first. `seen`: the result of an earlier `seen`."""
        times = times_of(list(backups.values()))
        self._series = series
        self._rule = rule
        self._schedule_state = [*backups.values()][-1].upkeep if backups else None
        self._points = [Point(name, time) for name, time in zip(backups, times, strict=True)]
        self._present = [point for point in self._points if not backups[point.name].missing]
        self._full_size = sum(map(_full_size, backups[self._present[-1].name].parts)) if self._present else 0
        self._lost: list[Point] = []
        if seen and seen.series == series and bool(seen.period) == bool(rule.period):
            gone = [Point(name, time) for name, time in seen.times.items() if name not in backups]
            if times:  # In an emptied location, series time begins again, and may be earlier than before.
                gone = [point._replace(time=min(point.time, times[-1] - 1)) for point in gone]
            # If the settings have changed since then, another member may rightly have deleted by the lower ones.
            lower = Rule(min(seen.keep, rule.keep), min(seen.period, rule.period))
            owed = kept(self._with(gone), lower)
            self._lost = [point for point in gone if point in owed]

    def _with(self, lost: list[Point]) -> list[Point]:
        return sorted([*lost, *self._present], key=lambda point: point.time)

    def seen(self) -> SeenBackups:
        """The backups to remember: the existing ones, and the lost ones that the rule would still keep."""
        times = {point.name: point.time for point in self._with(self._lost)}
        return SeenBackups(self._series, self._rule.keep, self._rule.period, times)

    def with_losses(self, schedule_state: ScheduleState) -> ScheduleState:
        """Record in the next manifest how far the lost backups reached back, so that any later saver knows it."""
        if not (self._lost and schedule_state.period):
            return schedule_state
        # They are older than this backup, even if the clock has gone back.
        oldest = min([schedule_state.time - 1, *[point.time for point in self._lost]])
        return replace(schedule_state, owed_since=min(schedule_state.owed_since, oldest))

    def shortfall(self) -> str:
        """A text for users if the backups cover less than they once did, and than the settings ask for."""
        return "; ".join(filter(None, [self._lost_yesterday(), self._lost_span()]))

    def _lost_yesterday(self) -> str:
        """A text if all backups of the last day before the newest one's are lost."""
        dates = [date_of(point.name) for point in self._present]
        earlier = [date for point in self._with(self._lost) if dates and (date := date_of(point.name)) < dates[-1]]
        if not earlier or max(earlier) in dates:
            return ""
        return f"no backup of the day before is left, which takes {ceil(self._full_size / (1 << 20))} MiB more"

    def _lost_span(self) -> str:
        rule, present = self._rule, self._present
        if not present:
            return ""
        # Numbers are compared, not names: the next backup of the same hour can stand in for a lost one.
        count, owed = len(kept(present, rule)), len(kept(self._with(self._lost), rule))
        if not rule.period:
            return f"only {count} of {owed} backups are left" if count < owed else ""
        # The manifests record the beginning, too, for a member that has never saved.
        oldest, now = self._points[0].time, self._points[-1].time
        owed_since = min(
            [self._schedule_state.owed_since if self._schedule_state else oldest, *[point.time for point in self._lost]]
        )
        if oldest > max(owed_since, now - rule.period):
            return f"the backups reach back only {shown(now - oldest)} of {shown(rule.period)}"
        if count < owed:
            gap = max([after.time - before.time for before, after in pairwise(present)], default=0)
            return f"the backups are thinned from {owed} to {count}, which are up to {shown(gap)} apart"
        return ""


def _full_size(part: Part) -> int:
    return part.chain.full_size if part.chain else part.size


def shown(seconds: int) -> str:
    """A duration for users."""
    if seconds >= 2 * DAY:
        return f"{seconds // DAY} days"
    return f"{seconds // HOUR} hours" if seconds >= 2 * HOUR else f"{seconds // 60} min"
