"""The node's clock and its callbacks, on an asyncio loop.

Each turn of the node leads to more work: replies are sent, and then the log is synced. One callback of the loop does
all of it, since each callback has a cost. This requires a loop that writes to sockets at once. uvloop before 0.23 wrote
only after the callback, so the other members would have waited for our disk.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from ostraka.model.ids import MILLISECOND, Instant
from ostraka.system.clocks import boot_time_ns
from ostraka.transport import clocks

now: Callable[[], Instant] = boot_time_ns or clocks.monotonic_ns
"""The only clock of a server process, for node and clients, since instants of two clocks can't be compared.

On Linux and macOS it also counts the time while the machine sleeps, so that no leader lease lasts longer.
"""


class LoopClock:
    """The node's `Clock` on an asyncio loop. An exception ends the turn; its other callbacks run in the next one."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop: Final = loop
        self.now: Final[Callable[[], Instant]] = now
        self._soon: Final[deque[Callable[[], None]]] = deque()
        self._last: Final[deque[Callable[[], None]]] = deque()
        self._is_due = False  # True if `_turn` will be called, or is running.

    def call_at(self, when: Instant, callback: Callable[[], None]) -> asyncio.TimerHandle:
        # Loops count in milliseconds: rounded down, a timer would ring before its time.
        milliseconds = -(-(when - self.now()) // MILLISECOND)
        return self._loop.call_later(max(milliseconds, 0) / 1000, callback)

    def call_soon(self, callback: Callable[[], None]) -> None:
        self._soon.append(callback)
        self._schedule_turn()

    def call_last(self, callback: Callable[[], None]) -> None:
        """Call `callback` once at the end of this turn, after the callbacks of `call_soon`.

        If a callback at the end of a turn calls this, it means the end of the next turn.
        """
        self._last.append(callback)
        self._schedule_turn()

    def _schedule_turn(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._turn)

    def _turn(self) -> None:
        try:
            for waiting in (self._soon, self._last):
                for _ in range(len(waiting)):
                    waiting.popleft()()
        finally:
            self._is_due = False
            if self._soon or self._last:
                self._schedule_turn()
