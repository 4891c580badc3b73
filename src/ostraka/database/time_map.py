"""The map from time to revision that each keyspace keeps, since command version 13. (docs/decisions/0055)

As in a round-robin database, each resolution has a fixed number of slots, and a slot keeps the last mark of its period.
The map therefore gets coarser with age, and needs no deletions. A row has the map's prefix, a resolution and a slot.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgspec

from ostraka.database.commands import TimeFound, encode
from ostraka.model.ids import SECOND, ClusterTime, NodeId
from ostraka.model.machine import Query, Table

RESOLUTIONS: Final = ((1, 600), (10, 720), (60, 1440), (600, 1008), (86_400, 400), (30 * 86_400, 120))
"""The seconds of a slot, and the number of slots."""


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
    """The last mark that is not after this time."""
    for mark in reversed(known):
        if mark.time <= time:
            return TimeFound(mark.revision, mark.time)
    return TimeFound(0, known[0].time if known else 0)
