"""Detection of a primary that delays requests, but never for a whole timeout.

Follows:  Clement, Wong, Alvisi, Dahlin and Marchetti, "Making Byzantine Fault Tolerant Systems Tolerate Byzantine
          Faults" (Aardvark, NSDI '09): a primary must keep up with its predecessors, and the demand rises until it
          fails.
Words:    the delay is the age of the oldest batch that a backup waits for, in heartbeats. Heartbeats are counted, so a
          stall of the backup itself adds only one.
Departs:  Aardvark compares throughputs, which fall whenever clients pause. Here delays are compared. The demand stops
          rising at half a heartbeat, so a fast cluster keeps its primary. So does a cluster whose disks are all slow:
          a backup doesn't blame the primary for as much time as its own disk needs.
Evidence: tests/consensus/pbft/test_slow_primary.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final

from ostraka.consensus.pbft.roles import BatchId
from ostraka.model.ids import Duration, Instant, SaveToken

PERIOD: Final = 50
"""Number of heartbeats with waiting batches in one period.

Their median delay is judged, so one pause deposes no primary.
"""
TOLERATED_DELAY: Final = 0.5
"""A delay that is always good enough."""
TIGHTENING: Final = 0.98
"""The factor by which the allowed delay shrinks in each period."""
SAVES_PER_REQUEST: Final = 4
"""A request waits for two saves with votes, and perhaps for a checkpoint. One more allows for other members' disks."""


class SaveTimes:
    """A replica's measurement of its own disk."""

    def __init__(self) -> None:
        self._pending: Final[deque[tuple[SaveToken, Instant]]] = deque()  # With the times at which they were issued.
        self._longest: Duration = 0  # The longest recent save. It counts for as long as a request would take with it.
        self._longest_until: Instant = 0

    def issued(self, token: SaveToken, now: Instant) -> None:
        self._pending.append((token, now))

    def saved(self, token: SaveToken, now: Instant) -> None:
        while self._pending and self._pending[0][0] <= token:
            took = now - self._pending.popleft()[1]
            if took >= self._longest or now >= self._longest_until:
                self._longest, self._longest_until = took, now + SAVES_PER_REQUEST * took

    def request_time(self, now: Instant) -> Duration:
        """The time for the saves of one request, at the current speed."""
        longest = self._longest if now < self._longest_until else 0
        return SAVES_PER_REQUEST * (max(longest, now - self._pending[0][1]) if self._pending else longest)


class Delays:
    """A backup's measurement of its primary."""

    def __init__(self) -> None:
        self.is_slow = False
        self.withholds = False  # True while one batch waits far too long, behind others that keep the timer busy.
        self.shared = 0  # The last own batch that was sent to all members, so that they measure it, too.
        self._allowed = TOLERATED_DELAY
        self._ages: dict[BatchId, int] = {}
        self._samples: Final = deque([0.0] * PERIOD, maxlen=PERIOD)  # The latest delays in this view.
        self._count = 0  # The number of samples in this period.
        self._last = 0.0  # The median delay of the last period.
        self._earlier: list[float] = []  # The median delays at the ends of the last views.

    def begin_view(self, faulty: int) -> None:
        """Allow twice the delay of the best of the last f + 1 primaries. One of them was correct.

        The old primary's delay is at least the median of the latest samples, even if their period has not ended.
        Each backup's period ends at a different time, so other backups may replace a slow primary just before this
        backup finds it slow. Without the latest samples, this backup would remember that primary as fast, and would
        demand a speed that none of the next primaries can reach.
        """
        self._last = max(self._last, self._median())
        self._earlier = [*self._earlier, self._last][-faulty - 1 :]
        self._allowed = 2 * min(self._earlier) if len(self._earlier) > faulty else 0.0
        self.is_slow, self.withholds, self._ages, self._count = False, False, {}, 0
        self._samples.extend([0.0] * PERIOD)

    def measure(self, waiting: Iterable[tuple[BatchId, int]], timeout: int, excused: int = 0) -> None:
        """Count a heartbeat. Each batch comes with the factor by which its size may lengthen its delay.

        `timeout`: the view timeout in heartbeats. `excused`: the heartbeats that disks explain.
        """
        factors = dict(waiting)
        self._ages = {key: self._ages.get(key, -1) + 1 for key in factors}
        delay = max([max(age - excused, 0) / factors[key] for key, age in self._ages.items()], default=0.0)
        self.withholds = delay > 2 * timeout + self._allowed
        if factors:
            self._samples.append(delay)
            self._count += 1
        if self.withholds:
            self._last = delay
        if self._count == PERIOD:
            self._last, self._count = self._median(), 0
            self.is_slow = self._last > max(self._allowed, TOLERATED_DELAY)
            self._allowed *= TIGHTENING

    def _median(self) -> float:
        return sorted(self._samples)[PERIOD // 2]
