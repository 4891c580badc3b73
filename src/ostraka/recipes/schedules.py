"""The due times of a periodic job. These are pure rules; `periodic` stores and follows them.

Evidence: tests/client/recipes/test_periodic.py.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import msgspec
from cronsim import CronSim, CronSimError
from msgspec.structs import replace

from ostraka.recipes.base import MAX_DELAY

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
MIN_INTERVAL: Final = timedelta(milliseconds=1)
_SECOND: Final = timedelta(seconds=1)
_NAMED_EXPRESSIONS: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class Schedule(msgspec.Struct, frozen=True, omit_defaults=True):
    """An interval, or a cron expression with its time zone. Raises ValueError."""

    every: timedelta | None = None
    cron: str = ""
    zone: str = "UTC"

    def __post_init__(self) -> None:
        if (self.every is None) == (not self.cron):
            raise ValueError('give a periodic job one schedule: either every=SECONDS, or cron="0 3 * * *"')
        if self.every is not None and self.zone != "UTC":
            raise ValueError("an interval has no time zone: omit zone, or use cron")
        try:
            self.first_after(EPOCH)
        except (CronSimError, StopIteration) as error:
            raise ValueError(
                f'{self.cron!r} is no cron expression like "0 3 * * *": {str(error) or "it is never due"}'
            ) from None
        except (ZoneInfoNotFoundError, OSError):
            raise ValueError(f'{self.zone!r} is no time zone like "Europe/Berlin"') from None

    def first_after(self, moment: datetime) -> datetime:
        """The first due time after this one, in UTC."""
        if self.every is not None:
            return moment - (moment - EPOCH) % self.every + self.every
        expression = _NAMED_EXPRESSIONS.get(self.cron.strip().lower(), self.cron)
        if len(expression.split()) != 6:
            return self._minute_after(expression, moment)
        # The library has Debian's rules for summer time only for five fields, so the seconds are found separately.
        seconds, minutes = expression.split(maxsplit=1)
        first = next(CronSim(f"{seconds} * * * * *", moment.astimezone(UTC)))
        minute = self._minute_after(minutes, first.replace(second=0) - _SECOND)
        return max(first, next(CronSim(f"{seconds} * * * * *", minute - _SECOND)))

    def _minute_after(self, expression: str, moment: datetime) -> datetime:
        # Within one zone, Python compares times by their faces, which repeat when summer time ends.
        times = (candidate.astimezone(UTC) for candidate in CronSim(expression, moment.astimezone(ZoneInfo(self.zone))))
        return next(candidate for candidate in times if candidate > moment)

    def last_between(self, first: datetime, end: datetime) -> datetime:
        """The last due time up to `end`, by bisection. `first`: a due time that is not after `end`."""
        while self.first_after(first) <= end:
            middle = first + (end - first) // 2
            if (following := self.first_after(middle)) <= end:
                first = following
            else:
                end = middle
        return first


def interval_of(seconds: float) -> timedelta:
    """The interval of a schedule. Raises ValueError."""
    if not MIN_INTERVAL.total_seconds() <= seconds <= MAX_DELAY:
        raise ValueError(
            f"an interval is from {MIN_INTERVAL.total_seconds()} to {MAX_DELAY:,} seconds, not {seconds!r}"
        )
    return timedelta(seconds=seconds)


class Period(msgspec.Struct, frozen=True, omit_defaults=True):
    """The due times of one schedule that have no run yet."""

    schedule: Schedule
    after: datetime
    until: datetime | None = None  # The time at which another schedule has replaced this one.

    @property
    def first(self) -> datetime:
        return self.schedule.first_after(self.after)


class DueTimes(msgspec.Struct, frozen=True):
    """All due times that have no run yet. A replaced schedule stays until its missed times have run."""

    periods: tuple[Period, ...] = ()  # The last one has the current schedule.

    @property
    def first(self) -> datetime:
        return self.periods[0].first

    def with_schedule(self, schedule: Schedule, now: datetime) -> DueTimes:
        """The due times if this schedule applies from now on."""
        if not self.periods:
            return DueTimes((Period(schedule, now),))
        *earlier, current = self.periods
        if current.schedule == schedule:
            return self
        now = max(now, current.after)  # Otherwise a slow clock would repeat a time that has run.
        return _without_empty([*earlier, replace(current, until=now), Period(schedule, now)])

    def last_until(self, now: datetime) -> datetime:
        """The last due time up to now. The first one must not be later."""
        period = [period for period in self.periods if period.first <= now][-1]
        return period.schedule.last_between(period.first, min(now, period.until or now))

    def after(self, due: datetime) -> DueTimes:
        """The due times after this one."""
        return _without_empty([replace(period, after=max(period.after, due)) for period in self.periods])


def _without_empty(periods: list[Period]) -> DueTimes:
    return DueTimes(tuple(period for period in periods if period.until is None or period.first <= period.until))
