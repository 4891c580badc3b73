"""The queue in which the writes of a burst wait, before they get a session.

A member accepts a limited number of calls from a connection, so further ones must wait anyway. Here they hold few
objects, and a burst of any size needs only a few sessions.

A write's timeout does not run while it waits and the writes before it succeed. So a burst need not fit into a single
timeout. This delay is at most one further timeout, which bounds the queue of a program that writes too fast.

Evidence: tests/client/test_session_pool.py.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from ostraka.client.connections.inline import loop_time

MAX_RUNNING_WRITES: Final = 1_000  # As many as a member accepts from one connection.


class WriteQueue:
    """Lets writes with the same timeout take turns.

    A waiting write needs no timer: the deadlines of the writes before it are not later than its own.
    `asyncio.Semaphore` would take quadratic time, since many writes end in the same turn of the loop.
    """

    def __init__(self, timeout: float) -> None:
        self._timeout: Final = timeout
        self._free = MAX_RUNNING_WRITES  # It is 0 while a write waits.
        self._waiting: Final[deque[asyncio.Future[None]]] = deque()  # Some may be cancelled.
        self._last_success = float("-inf")

    async def acquire(self) -> float:
        """Wait for a turn. Returns the seconds that are left for the write, which may be negative."""
        if self._free:
            self._free -= 1
            return self._timeout
        loop = asyncio.get_running_loop()
        arrived = loop.time()
        turn: asyncio.Future[None] = loop.create_future()
        self._waiting.append(turn)
        try:
            await turn
        except asyncio.CancelledError:
            if not turn.cancelled():  # The write was cancelled after it had got its turn.
                self.release(succeeded=False)
            raise
        began = min(max(arrived, self._last_success), arrived + self._timeout)
        return began + self._timeout - loop.time()

    def release(self, succeeded: bool) -> None:
        """End a write's turn, and pass it to the write that has waited longest."""
        if succeeded:
            self._last_success = loop_time()
        while self._waiting:
            turn = self._waiting.popleft()
            if not turn.cancelled():
                turn.set_result(None)
                return
        self._free += 1
