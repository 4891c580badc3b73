"""Counts the midnights since the newest backup. Each one lets a save replace an old daily backup for space.

Dates alone would not do: a clock that jumps, or members whose dates differ, would replace a week within minutes. Series
time would not do either, since it stands still while saves fail. So a running member counts by its own `Clock`.

A start counts as one midnight. The count never exceeds the difference between the dates of the save and of the newest
backup, or each restart would cost a day. An empty file `replaced-…` marks each replacement until a save is complete, so
that retries cost no further day.

Evidence: tests/backup/test_space_promises.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.backup.complete.series_time import DAY
from ostraka.model.ids import SECOND, Instant


class MidnightCounter:
    """The midnights (UTC) that one process has seen since the newest backup began."""

    def __init__(self, now: Callable[[], Instant], wall_clock: int) -> None:
        """`wall_clock`: the current time of day, in the unit of `now`."""
        self._now: Final = now
        self._offset: Final = wall_clock - now()
        self._newest: str | None = None
        self._saved_on = self.today() - 1  # Downtime looks like a jump of the clock, so it counts as one day.

    def today(self) -> int:
        return (self._now() + self._offset) // (DAY * SECOND)

    def note(self, newest: str, day: int) -> None:
        """Learn the name of the newest backup. If it is news, it counts as saved on this day."""
        if self._newest not in (None, newest):
            self._saved_on = day
        self._newest = newest

    def count(self) -> int:
        return self.today() - self._saved_on
