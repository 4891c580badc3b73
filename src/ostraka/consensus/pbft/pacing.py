"""Pacing: the times at which a node makes its next batch, and the primary its next entry.

Follows:  Castro and Liskov, TOCS '02, §5.1 (batches).
Departs:  as in `consensus.batching`, the next round waits for the callers of the last one. It waits longer here, since
          the signatures and syncs of an entry cost as much as a hundred requests.
Evidence: tests/consensus/pbft/test_requests.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.consensus.batching import FULL_ENTRY_BYTES, MIN_CALLERS_TO_WAIT
from ostraka.model.ids import Duration, Instant

BUSY_LINGER_FACTOR: Final = 6
"""Under load, requests wait for the previous round for at most this multiple of `Settings.linger`."""
MAX_OPEN_ROUNDS: Final = 48
"""Rounds that begin in the time that slow disks need for one. More would fill the windows of batches and entries."""


class Pace:
    """Counts waiting requests, and decides when they begin a round: a batch, or an entry."""

    def __init__(self) -> None:
        self.count = 0  # Number of waiting requests.
        self.size = 0  # Bytes of waiting requests.
        self._callers = 0  # Requests in the last round, and those that arrived until it was executed.
        self._began: Instant = 0
        self._ended: Instant | None = 0  # None: a round is under way.

    def add(self, count: int, size: int) -> None:
        self.count += count
        self.size += size

    def begin_round(self, count: int, size: int, now: Instant) -> None:
        """Record that these waiting requests were sent."""
        self.add(-count, -size)
        self._callers, self._began, self._ended = count, now, None

    def end_rounds(self, now: Instant) -> None:
        """Record that all rounds are executed. Their callers have responses, and may send new requests."""
        if self._ended is None:
            self._ended = now
            self._callers += self.count

    def due(self, now: Instant, linger: Duration, disk_time: Duration = 0) -> Instant:
        """The time for the next round. The wait for callers is at most half as long as the last round took.

        `disk_time`: see `Replica.disk_time`.
        """
        if self.size >= FULL_ENTRY_BYTES:
            return now
        if self._ended is None:
            is_busy = self._callers + self.count >= MIN_CALLERS_TO_WAIT
            return self._began + max((BUSY_LINGER_FACTOR if is_busy else 1) * linger, disk_time // MAX_OPEN_ROUNDS)
        if self._callers < MIN_CALLERS_TO_WAIT or self.count >= self._callers - self._callers // 8:
            return now
        return self._ended + min((self._ended - self._began) // 2, BUSY_LINGER_FACTOR * linger)
