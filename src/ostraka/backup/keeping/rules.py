"""The choice of the backups that stay: pure functions of their times.

Times are in *series time*: the wall clock of a cluster's scheduled backups, made monotonic and without long jumps.

Follows:  restic's `forget`, which keeps one snapshot of each hour and day.
Departs:  the first backup of each stays, not the last one. Chains begin there, so it needs the fewest files.
Evidence: tests/backup/test_retention_model.py. Design: docs/decisions/0082.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from ostraka.backup.complete.series_time import DAY, HOUR

HOURLY_SPAN: Final = 4 * DAY  # Seconds. A mistake on Friday may be noticed only after a long weekend.
PROTECTED_SHARE: Final = 0.2  # The part of a volume in which daily backups are protected.


class Point(NamedTuple):
    """A backup, as the rules see it. Lists of points begin with the oldest."""

    name: str
    time: int  # See `series_time`.
    is_complete: bool = True
    date: int = 0  # The calendar day in UTC, as an ordinal.


class Rule(NamedTuple):
    """The settings of retention."""

    keep: int  # A number of backups. It counts only without a period.
    period: int = 0  # Seconds.


def kept(points: Sequence[Point], rule: Rule) -> set[Point]:
    """The points that stay if there is space. The complete ones are chosen separately, so no other replaces them."""
    complete = [point for point in points if point.is_complete]
    if rule.period:
        return _within(complete, rule.period) | _within(points, rule.period)
    first = points.index(complete[-rule.keep]) if len(complete) >= rule.keep else 0
    others = [point for point in points[first:] if not point.is_complete]
    return {*complete[-rule.keep :], *others[-rule.keep :]}


def _within(points: Sequence[Point], period: int) -> set[Point]:
    """All points of the last hour, one for each hour of the last four days, and one for each day of the period."""
    if not points:
        return set()
    now = points[-1].time
    slots = {points[0]: DAY} | {point: _slot_begun(before, point) for before, point in pairwise(points)}
    frequent = [point for point in points if slots[point] or now - point.time <= HOUR]
    chosen = _covering(frequent, now - min(period, HOURLY_SPAN))
    if period > DAY:
        chosen += _covering([point for point in points if slots[point] == DAY], now - period)
    return set(chosen)


def _covering(points: list[Point], since: int) -> list[Point]:
    """The points after this time, and the last one before it. Without that, a week would reach back only six days."""
    expired = sum(point.time <= since for point in points)
    return points[max(expired - 1, 0) :]


def _slot_begun(before: Point, point: Point) -> int:
    """`DAY` or `HOUR` if a point is the first of one; otherwise 0."""
    return next((length for length in (DAY, HOUR) if before.time // length != point.time // length), 0)


def protected(sizes: Mapping[Point, Mapping[str, int]], rule: Rule, volume: int) -> set[Point]:
    """The points that no shortage deletes: the first of each day, as far as those fit into their part of the volume.

    `sizes`: for each point that can be restored, the bytes that it needs from the start of each chain or plain file.

    Free space is no input. A runaway writer takes any amount of it, and these backups are needed to undo its writes.
    """
    points = list(sizes)
    daily = points[:1]
    for before, point in pairwise(points):
        # `kept` follows series time. On a machine that is often off, one of its days spans several calendar days.
        if _slot_begun(before, point) == DAY or point.date != before.date:
            daily.append(point)
    chosen: set[Point] = set()
    used: dict[str, int] = {}
    # Yesterday's and today's come first. Without today's, a runaway before midnight would be in the next yesterday's.
    for point in [*_firsts_of_dates(points)[-2:], *reversed(eviction_order(daily, rule))]:
        with_point = used | {name: max(size, used.get(name, 0)) for name, size in sizes[point].items()}
        if sum(with_point.values()) <= PROTECTED_SHARE * volume:  # After one that is too large, others may still fit.
            chosen.add(point)
            used = with_point
    return chosen


def eviction_order(points: Sequence[Point], rule: Rule) -> list[Point]:
    """The order in which points go if space is short.

    With a period: the hours before the last day, the minutes, the other hours, and the days. Of the hours and days,
    every second one goes, then every second of the rest, and so on. The oldest point goes last, since it alone covers
    the period. If the oldest of each kind went first, no later point would grow old enough to take its place.

    With any rule, only yesterday's first point goes even later.

    Incomplete points go before all others, or the retries of a save that does not fit would replace complete ones.
    """
    complete = [point for point in points if point.is_complete]
    ranks = _ranks_by_age(complete, points[-1].time, rule.period) if rule.period and complete else {}
    for yesterday in _firsts_of_dates(complete)[-2:-1]:
        ranks[yesterday] = DAY + 2, 0
    return sorted(points, key=lambda point: (point.is_complete, ranks.get(point, (0, 0))))


def _firsts_of_dates(points: list[Point]) -> list[Point]:
    return points[:1] + [point for before, point in pairwise(points) if point.date != before.date]


def _ranks_by_age(complete: list[Point], now: int, period: int) -> dict[Point, tuple[int, int]]:
    """The points with the lowest rank go first."""
    ranks = {complete[0]: (0, 0)}
    for before, point in pairwise(complete):
        slot = _slot_begun(before, point)
        number = point.time // slot if slot else 0
        is_old_hour = slot == HOUR and now - point.time >= DAY + HOUR
        ranks[point] = -1 if is_old_hour else slot, number & -number  # The largest power of two that divides it.
    if now - complete[0].time < 2 * (period + DAY):  # With space for no successor, it would stay for ever.
        ranks[complete[0]] = DAY + 1, 0
    return ranks
