"""The clock of a group's leases: cluster time, plus the downtime that programs have counted. Since command version 17.

The row `zl` has that downtime, and a reading of the machine's clocks with its cluster time. At the next opening, more
time has passed than cluster time shows, and the difference is the new downtime. One command counts it and replaces the
reading, so it counts once. The replies of sessions expire by it, too. History and tokens stay with cluster time.

Within one boot, the uptime measures it, since nobody can set that clock. Only the wall clock reaches across boots.

The stored cluster time is from before the reading, so a delayed command can only extend leases. If another leader
grants or renews without a reading, as in a cluster, that discards the reading, and the next opening counts nothing. A
downtime above a year is subtracted from all deadlines, so that none overflows after a clock has jumped by decades.

Design:   docs/decisions/0095-downtime-counts-for-a-directory.md.
Evidence: tests/database/test_lease_clock.py, tests/embed/test_downtime.py.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import astuple

from ostraka.database import layout
from ostraka.database.commands import MarkBootClock, MarkClock, encode
from ostraka.database.digest import TrackedTable
from ostraka.model.ids import ClusterTime, Duration, Epoch
from ostraka.model.machine import TableView


class ClockReading(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The clocks that the leader of `epoch` has read no earlier than at the cluster time `stamp`."""

    epoch: Epoch
    stamp: ClusterTime
    time: int  # The wall clock, without its steps back during this boot.
    setback: Duration = 0  # The wall clock has gone back by this much across boots, and is not corrected yet.
    boot: bytes = b""  # Empty in a reading of version 17.
    uptime: int = 0


_decode: Final = msgspec.msgpack.Decoder(tuple[Duration, ClockReading | None]).decode


def stored_reading(table: TableView, prefix: bytes) -> ClockReading | None:
    """The last reading in a group's table. `prefix`: that of the section with the leases."""
    row = table.get(prefix + layout.LEASE_CLOCK)
    return None if row is None else _decode(row)[1]


class LeaseClock:
    """The row `zl`, in memory and in the table."""

    def __init__(self, table: TrackedTable) -> None:
        self._table: Final = table
        row = table.get(layout.LEASE_CLOCK)
        self.downtime, self._reading = (0, None) if row is None else _decode(row)
        self.epoch: Epoch = 0  # The epoch of the current entry.

    def time(self, now: ClusterTime) -> ClusterTime:
        """The time with which deadlines are compared."""
        return now + self.downtime

    def note_deadline(self) -> None:
        """Discard an earlier leader's reading. The downtime after it may have ended before this grant or renewal."""
        if self._reading is not None and self._reading.epoch != self.epoch:
            self._reading = None
            self._save()

    def mark(self, command: MarkClock, now: ClusterTime) -> None:
        """Replace the reading, and count the downtime since the last one if the command asks for that."""
        boot, uptime = (command.boot, command.uptime) if isinstance(command, MarkBootClock) else (b"", 0)
        last, time, setback = self._reading, command.time, 0
        if last is not None:
            # `now` is after the new reading, and `last.stamp` before the old one. So the downtime is never too large.
            ran = now - last.stamp
            if boot and boot == last.boot and uptime >= last.uptime:
                passed = uptime - last.uptime
                downtime = passed - ran
                time = max(time, last.time + passed)
                setback = last.setback - _correction(time - last.time - passed, last.setback)
            else:
                step = time - last.time - ran
                correction = _correction(step, last.setback)
                setback = last.setback + max(-step, 0) - correction
                # A clock that was behind may have missed the earlier downtime, too. So all of its step is in doubt.
                # The stored logs of version 17 count the rest.
                downtime = 0 if correction and boot else step - correction
            if command.counts_downtime:
                self.downtime += max(downtime, 0)
        self._reading = ClockReading(self.epoch, command.stamp, time, setback, boot, uptime)
        self._save()

    def take_downtime(self) -> Duration:
        """Set the clock back to cluster time. The caller subtracts the result from all deadlines."""
        downtime = self.downtime
        self.downtime = 0
        self._save()
        return downtime

    def _save(self) -> None:
        reading = self._reading
        # A reading of version 17 has only four fields, since its members must have the same row.
        fields = reading if reading is None or reading.boot else astuple(reading)[:4]
        self._table.put(layout.LEASE_CLOCK, encode((self.downtime, fields)))


def _correction(step: Duration, setback: Duration) -> Duration:
    """The part of a setback that this step of the wall clock undoes.

    A step of less than half of it is none: the clock may have been ahead before, and then never returns there.
    """
    return min(step, setback) if 2 * step > setback else 0
