"""Wake-up timer of a process, which also detects stalls.

A stalled process receives no messages, although others send them. So the timer always fires soon, and a late one shows
how long the stall was: long work, or no CPU for this process.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.node.basics.clock import Clock, Timer


class WakeupTimer:
    """Calls `ring` at the deadline, or earlier."""

    def __init__(self, clock: Clock, ring: Callable[[], None]) -> None:
        self.max_interval: Duration = SECOND  # The timer fires at least this often. A shorter delay counts as no stall.
        self._clock: Final = clock
        self._ring: Final = ring
        self._at: Instant | None = None
        self._timer: Timer | None = None

    def set(self, deadline: Instant | None, now: Instant) -> None:
        """Fire at this deadline at the latest. None: no deadline."""
        if deadline is None:
            return
        deadline = min(deadline, now + self.max_interval)
        if self._at is None or deadline < self._at:
            self.cancel()
            self._at, self._timer = deadline, self._clock.call_at(deadline, self._fire)

    def stalled_for(self, now: Instant) -> Duration:
        """Duration of a stall that has just ended, otherwise 0. Each stall is reported once."""
        if self._at is None or now < self._at + self.max_interval:
            return 0
        late = now - self._at
        self.cancel()
        return late

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._at = self._timer = None

    def _fire(self) -> None:
        self._timer = None
        self._ring()
