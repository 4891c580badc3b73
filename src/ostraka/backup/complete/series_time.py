"""Series time: the clock by which backups age, in seconds. Each scheduled backup records it.

It begins as the time of day, and follows it. But from one backup to the next, it never goes back, and advances by only
a few hours more than usual. Otherwise the first save after a long outage, or one with a wrong clock, would find all
other backups expired.

Evidence: tests/backup/test_retention_model.py.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate
from typing import Final

from ostraka.backup.complete.manifest import Manifest, ScheduleState

HOUR: Final = 3600
DAY: Final = 24 * HOUR
IDLE_INTERVAL: Final = HOUR
"""The time between two backups of an unchanged cluster that has a period. They check the files, and expire old ones."""


def times_of(backups: Sequence[Manifest]) -> list[int]:
    """The time of each of these backups, which are in the order of their series.

    Those of earlier releases record none. They may have been pruned, so a gap of a day between them is no jump.
    """
    times: list[int] = []
    for index, backup in enumerate(backups):
        if backup.upkeep:
            times.append(backup.upkeep.time)
        elif index:
            times.append(times[-1] + _step(backups[index - 1], _clock(backup), DAY))
        else:
            times.append(_clock(backup))
    return list(accumulate(reversed(times), min))[::-1]


def next_schedule_state(backups: Sequence[Manifest], clock: int, period: int) -> ScheduleState:
    """The times of the backup that follows these. `clock`: the time of day."""
    time = owed_since = clock
    if backups:
        times, last = times_of(backups), backups[-1]
        time = times[-1] + _step(last, clock, IDLE_INTERVAL)
        owed_since = max(last.upkeep.owed_since if last.upkeep and last.period else times[0], time - period)
    return ScheduleState(time, skipped=clock - time, period=period, owed_since=owed_since if period else 0)


def _step(before: Manifest, clock: int, usual: int) -> int:
    """The time that counts between a backup and the next one."""
    elapsed = clock - _clock(before)
    if elapsed < 0:
        return before.past.interval
    duration = min(int((before.ended - before.began).total_seconds()), DAY // 2)
    return min(elapsed, 2 * max(usual, before.past.interval, duration))


def _clock(backup: Manifest) -> int:
    return backup.upkeep.clock if backup.upkeep else int(backup.began.timestamp())
