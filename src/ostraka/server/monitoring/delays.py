"""The delays of a node in the last seconds: of its event loop, and of the writes to its log.

Evidence: tests/server/monitoring/test_health.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from ostraka.api.monitoring import MAX_FSYNC_DURATION
from ostraka.model.ids import Duration, Instant

MIN_DELAY: Final = MAX_FSYNC_DURATION
"""The shortest delay that counts as a sickness, in the unit of `Delays`."""
DEGRADED_FACTOR: Final = 5
"""The factor from which a delay counts as much longer than another."""
BUSY_SHARE: Final = 1 / 6
"""The part of a core from which a late process counts as busy, not degraded.

Another node would be just as late with its work.
"""


class Reading(NamedTuple):
    """The delays during one tick."""

    at: Instant
    lasted: Duration
    loop: Duration  # The lateness of the tick's timer.
    is_busy: bool  # See `BUSY_SHARE`.
    disk: Duration  # See `DurableLog.delay`.


class Delays:
    """The recent readings. A delay counts only if it lasts, so that a single slow sync or turn changes nothing."""

    def __init__(self, unit: Duration) -> None:
        """`unit`: usually a second."""
        self._readings: Final[deque[Reading]] = deque()
        self._floor: Final = int(MIN_DELAY * unit)
        self._slow_time: Duration = 0  # The total time of the readings at or above the floor.
        # Each pair is a time, and the past in which a delay must have lasted for that time. If all nodes are equally
        # slow, each sees its own trouble later, and forgets it sooner, than it admits the same trouble to the others.
        self._proven: Final = 3 * unit // 2, 3 * unit
        self._admitted: Final = unit, 5 * unit

    def add(self, reading: Reading) -> None:
        self._readings.append(reading)
        self._count(reading, 1)
        while self._readings[0].at <= reading.at - self._admitted[1]:
            self._count(self._readings.popleft(), -1)

    def _count(self, reading: Reading, sign: int) -> None:
        if reading.loop >= self._floor or reading.disk >= self._floor:
            self._slow_time += sign * reading.lasted

    def is_suspect(self) -> bool:
        """True if a proven delay reaches `MIN_DELAY`. Each tick asks, so the usual answer must cost nearly nothing."""
        return self._slow_time >= self._proven[0] and max(self.of_disk(), self.of_process()) >= self._floor

    def of_process(self) -> Duration:
        """The proven delay of a loop that was paused, blocked, or without a processor."""
        return self._persistent(lambda reading: 0 if reading.is_busy else reading.loop, *self._proven)

    def of_disk(self) -> Duration:
        """The proven delay of the disk. A late loop also notices the end of a sync late, which proves nothing."""
        delay = self._persistent(lambda reading: reading.disk, *self._proven)
        return (
            delay
            if delay and delay > DEGRADED_FACTOR * self._persistent(lambda reading: reading.loop, *self._admitted)
            else 0
        )

    def admitted(self) -> Duration:
        """The delay with which other nodes compare theirs. It has any cause."""
        return self._persistent(lambda reading: max(reading.loop, reading.disk), *self._admitted)

    def _persistent(self, delay_of: Callable[[Reading], Duration], time: Duration, past: Duration) -> Duration:
        """The highest delay that was reached for this time, within this past."""
        recent = [
            (delay_of(reading), reading.lasted)
            for reading in self._readings
            if reading.at > self._readings[-1].at - past
        ]
        for delay, lasted in sorted(recent, reverse=True):
            time -= lasted
            if time <= 0:
                return delay
        return 0
