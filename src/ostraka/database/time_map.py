"""The map from time to revision that each keyspace keeps, since command version 13. (docs/decisions/0055)

As in a round-robin database, each resolution has a fixed number of slots, and a slot keeps the last mark of its period.
The map therefore gets coarser with age, and needs no deletions. A row has the map's prefix, a resolution and a slot.

If a leader's clock is set back, its marks would make a time select a later state. So for up to an hour they are
corrected or ignored. After that, the clock counts as right. Marks of a clock that was ahead are ignored once it is
corrected.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec

from ostraka.database.commands import TimeFound, encode
from ostraka.model.ids import SECOND, ClusterTime, Duration, NodeId
from ostraka.model.machine import Query, Table

RESOLUTIONS: Final = ((1, 600), (10, 720), (60, 1440), (600, 1008), (86_400, 400), (30 * 86_400, 120))
"""The seconds of a slot, and the number of slots."""

MAX_TIME_BEHIND: Final[Duration] = 3600 * SECOND
"""Cluster time after which a clock that was set back counts as right. The former one may have been years ahead."""

MAX_MARK_DELAY: Final[Duration] = 2 * SECOND
"""The time between a mark's two clock readings that is no sign of a wrong clock."""

DRIFT_DIVISOR: Final = 1000
"""The rates of two right clocks differ by at most one part in this number."""


class TimeMark(NamedTuple):
    """A revision that a keyspace had at some moment."""

    revision: int
    stamp: ClusterTime  # For ages: unlike a wall clock, it never jumps.
    time: int  # For people: nanoseconds since 1970.


class ReadTimeMarks(msgspec.Struct, Query[list[TimeMark]], frozen=True, gc=False):
    """A query for all marks. `reader`: the member that asks."""

    reader: NodeId


_decode: Final = msgspec.msgpack.Decoder(TimeMark).decode


def add(put: Callable[[bytes, bytes], None], prefix: bytes, mark: TimeMark) -> None:
    for level, (seconds, slots) in enumerate(RESOLUTIONS):
        slot = mark.time // (seconds * SECOND) % slots
        put(prefix + bytes([level]) + slot.to_bytes(2, "big"), encode(mark))


def marks(table: Table, prefix: bytes) -> list[TimeMark]:
    """All marks, the oldest first."""
    return sorted({_decode(row) for _, row in table.scan(prefix, prefix + b"\xff")})


def find(known: Sequence[TimeMark], time: int) -> TimeFound:
    """The last mark that is not after this time, except those of wrong clocks."""
    trusted = _in_order_of_time(known)
    for mark in reversed(trusted):
        if mark.time <= time:
            return TimeFound(mark.revision, mark.time)
    return TimeFound(0, trusted[0].time if trusted else 0)


def _in_order_of_time(known: Sequence[TimeMark]) -> list[TimeMark]:
    """The marks, without the contradictions of wrong clocks.

    If a mark is too early for those before it, its clock is behind, or theirs was ahead. In doubt it counts as behind.
    Otherwise a time would select a later state, which may have the mistake that the user wants to undo.
    """
    trusted = list(known[:1])
    behind_since: ClusterTime | None = None
    for mark in known[1:]:
        last = trusted[-1]
        elapsed = mark.stamp - last.stamp  # Cluster time may lack a pause, but it never jumps ahead.
        earliest = last.time + elapsed - elapsed // DRIFT_DIVISOR
        if mark.time < max(last.time, earliest - MAX_MARK_DELAY):
            behind_since = mark.stamp if behind_since is None else behind_since
            kept = bisect_right(trusted, mark.time, key=attrgetter("time"))
            is_corrected = kept > 0 and _has_same_clock(trusted[kept - 1], mark, earliest - mark.time)
            if not is_corrected and mark.stamp - behind_since < MAX_TIME_BEHIND:
                if mark.time > last.time:
                    trusted.append(mark._replace(time=earliest))
                continue
            del trusted[kept:]
        trusted.append(mark)
        behind_since = None
    return trusted


def _has_same_clock(first: TimeMark, second: TimeMark, jump: Duration) -> bool:
    """True if cluster time confirms the time between these marks, much more exactly than the size of a jump."""
    return abs((second.time - first.time) - (second.stamp - first.stamp)) < jump // 10
