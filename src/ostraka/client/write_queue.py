"""The queue in which the writes of a burst wait, before they get a session.

A member accepts a limited number of calls from a connection, so further ones must wait anyway. Here they hold few
objects, and a burst of any size needs only a few sessions.

The client's timeout does not run while a write waits and those before it succeed. So a burst need not fit into a
single timeout. This delay is at most one further timeout, which bounds the queue of a program that writes too fast.
A write's own timeout is never delayed.

Evidence: tests/client/test_session_pool.py.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from ostraka.client.connections.inline import loop_time

MAX_RUNNING_WRITES: Final = 1_000  # As many as a member accepts from one connection.

_Turn = asyncio.Future[bool]
"""True: the write may run. False: its time is up."""


class WriteQueue:
    """Lets writes take turns, in the order of their arrival.

    `asyncio.Semaphore` would take quadratic time, since many writes end in the same turn of the loop.
    """

    def __init__(self, timeout: float) -> None:
        self._timeout: Final = timeout
        self._free = MAX_RUNNING_WRITES
        self._waiting: Final[deque[_Turn]] = deque()  # Some may be cancelled or expired.
        self._suspended = 0  # The number of writes in `acquire`. Some may have got their turn, and not yet continued.
        self._pauses = 0
        self._last_success = float("-inf")
        self._last_own_deadline = float("-inf")  # The latest one among the writes with their own timeout.

    async def acquire(self, timeout: float | None) -> float:
        """Wait for a turn. Returns the seconds that are left for the write. Raises TimeoutError."""
        if timeout is not None:
            self._last_own_deadline = max(self._last_own_deadline, loop_time() + timeout)
        if self._free and not self._suspended:
            self._free -= 1
            return self._timeout if timeout is None else timeout
        loop = asyncio.get_running_loop()
        arrived = loop.time()
        turn: _Turn = loop.create_future()
        self._waiting.append(turn)
        if self._free:
            loop.call_soon(self._give_turns)
        # Most writes need no timer, since the deadlines of the writes before them are not later than their own.
        if timeout is not None or self._last_own_deadline > arrived + self._timeout:
            self._expire(turn, arrived, timeout, now=arrived)
        self._suspended += 1
        try:
            has_turn = await turn
        except asyncio.CancelledError:
            if not turn.cancelled() and turn.result():  # The write was cancelled after it had got its turn.
                self.release(succeeded=False)
            raise
        finally:
            self._suspended -= 1
        if has_turn:
            if (seconds := self._deadline(arrived, timeout) - loop.time()) > 0:
                return seconds
            self.release(succeeded=False)
        raise TimeoutError

    def release(self, succeeded: bool) -> None:
        """End a write's turn, and pass it to the write that has waited longest."""
        if succeeded:
            self._last_success = loop_time()
        self._free += 1
        if self._waiting:
            self._give_turns()

    def pause(self) -> None:
        """Let no waiting write pass a write that has its turn, until that one calls `resume`."""
        self._pauses += 1

    def resume(self) -> None:
        self._pauses -= 1
        self._give_turns()

    def _give_turns(self) -> None:
        while self._free and self._waiting and not self._pauses:
            turn = self._waiting.popleft()
            if not turn.done():
                self._free -= 1
                turn.set_result(True)

    def _deadline(self, arrived: float, timeout: float | None) -> float:
        if timeout is not None:
            return arrived + timeout
        began = min(max(arrived, self._last_success), arrived + self._timeout)
        return began + self._timeout

    def _expire(self, turn: _Turn, arrived: float, timeout: float | None, now: float) -> None:
        """End the wait for a turn at the write's deadline, which may move meanwhile."""
        if turn.done():
            return
        deadline = self._deadline(arrived, timeout)
        if deadline <= now:
            turn.set_result(False)
        else:
            timer = turn.get_loop().call_at(deadline, self._expire, turn, arrived, timeout, deadline)
            turn.add_done_callback(lambda _: timer.cancel())
