"""The choice of the backups that stay: pure functions of their times.

Follows:  restic's `forget`, which keeps one snapshot of each hour and day.
Departs:  the first backup of each stays, not the last one. Chains begin there, so it needs the fewest files.
Evidence: tests/backup/test_retention_model.py. Design: docs/decisions/0082.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from ostraka.backup.whole.series_time import DAY, HOUR


class Point(NamedTuple):
    """A backup, as the rules see it. Lists of points begin with the oldest."""

    name: str
    time: int  # See `series_time`.
    is_whole: bool = True


class Rule(NamedTuple):
    """The settings of retention."""

    keep: int  # A number of backups. It counts only without a period.
    period: int = 0  # Seconds.


def kept(points: Sequence[Point], rule: Rule) -> set[Point]:
    """The points that stay if there is room. The whole ones are chosen by themselves, so no other replaces them."""
    whole = [each for each in points if each.is_whole]
    if rule.period:
        return _within(whole, rule.period) | _within(points, rule.period)
    first = points.index(whole[-rule.keep]) if len(whole) >= rule.keep else 0
    others = [each for each in points[first:] if not each.is_whole]
    return {*whole[-rule.keep :], *others[-rule.keep :]}


def _within(points: Sequence[Point], period: int) -> set[Point]:
    """All points of the last hour, one for each hour of the last day, and one for each day of the period.

    The newest point from before the period stays, too. Without it, a week would reach back only six days.
    """
    if not points:
        return set()
    now = points[-1].time
    chosen = [points[0]]
    for before, point in pairwise(points):
        slot = _slot_begun(before, point)
        age = now - point.time
        # Hourly points stay for 25 hours, so that one precedes each moment of the last day. With 24, a restore to
        # 23 hours and 50 minutes ago might have to go back to the first point of that day.
        if slot == DAY or (slot == HOUR and age < DAY + HOUR) or age <= HOUR:
            chosen.append(point)
    expired = sum(now - each.time >= period for each in chosen)
    return set(chosen[max(expired - 1, 0) :])


def _slot_begun(before: Point, point: Point) -> int:
    """`DAY` or `HOUR` if a point is the first of one; otherwise 0."""
    return next((length for length in (DAY, HOUR) if before.time // length != point.time // length), 0)


def eviction_order(points: Sequence[Point], rule: Rule) -> list[Point]:
    """The order in which points go if space is short.

    With a period: the minutes, then every second hour, every second of the rest, and so on, then the days in the same
    way. The oldest point goes last, since it alone covers the period. If the oldest of each kind went first, no later
    point would grow old enough to take its place.
    """
    whole = [each for each in points if each.is_whole]
    if not rule.period or not whole:
        return list(points)
    ranks: dict[Point, tuple[int, int]] = {}
    for before, point in pairwise(whole):
        slot = _slot_begun(before, point)
        number = point.time // slot if slot else 0
        ranks[point] = slot, number & -number  # The largest power of two that divides it.
    if points[-1].time - whole[0].time < 2 * (rule.period + DAY):  # With room for no successor, it would stay for ever.
        ranks[whole[0]] = DAY + 1, 0
    return sorted(points, key=lambda each: ranks.get(each, (0, 0)))
