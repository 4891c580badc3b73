"""The queue in which the writes of a burst wait, before they get a number in a session.

Waiting writes hold few objects here, and a burst of any size needs only a few sessions.

This file has the rule for their timeouts: while a write waits, each response to a write before it restarts its timeout.
So a burst need not fit into a single timeout, and it ends one timeout after the cluster has stopped answering.
A *firm* timeout is never restarted.

Evidence: tests/client/test_session_pool.py, tests/client/test_bursts.py.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from ostraka.client.connections import forks
from ostraka.client.connections.calls import last_start
from ostraka.client.connections.inline import loop_time

MAX_RUNNING_WRITES: Final = 1_000  # As many as a member accepts from one connection.

_Turn = asyncio.Future[bool]
"""True: the write may run. False: its time is up."""


class WriteQueue:
    """Lets writes take turns, in the order of their arrival.

    `asyncio.Semaphore` would take quadratic time, since many writes end in the same turn of the loop.
    """

    def __init__(self, max_running: int) -> None:
        self._max_running: Final = max_running
        self._after_fork()
        forks.register(self)

    def _after_fork(self) -> None:
        self._free = self._max_running
        self._waiting: deque[_Turn] = deque()  # Some may be cancelled or expired.
        self._suspended = 0  # The number of writes in `acquire`. Some may have got their turn, and not yet continued.
        self._pauses = 0
        self._last_response = float("-inf")
        self._longest_timeout = 0.0  # Among the writes since the queue was last idle.

    def deadline(self, arrived: float, timeout: float, is_firm: bool) -> float:
        """The current deadline of a write that has not been sent."""
        return (arrived if is_firm else max(arrived, self._last_response)) + timeout

    async def acquire(self, arrived: float, timeout: float, is_firm: bool = False) -> None:
        """Wait for a turn. Raises TimeoutError."""
        if timeout > self._longest_timeout or (self._free == self._max_running and not self._suspended):
            self._longest_timeout = timeout
        if self._free and not self._suspended:
            self._free -= 1
            return
        loop = asyncio.get_running_loop()
        turn: _Turn = loop.create_future()
        self._waiting.append(turn)
        if self._free:
            loop.call_soon(self._give_turns)
        # Most writes need no timer, since the deadlines of the writes before them are not later than their own.
        if is_firm or timeout < self._longest_timeout:
            self._expire(turn, arrived, timeout, is_firm, now=arrived)
        self._suspended += 1
        try:
            has_turn = await turn
        except asyncio.CancelledError:
            if not turn.cancelled() and turn.result():  # The write was cancelled after it had got its turn.
                self.release(was_answered=False)
            raise
        finally:
            self._suspended -= 1
        if has_turn:
            # If the writes before it have timed out, it has only moments left. Sending it would hide its outcome.
            after_silence = last_start(self.deadline(arrived, timeout, is_firm=False), timeout)
            if loop.time() < min(after_silence, self.deadline(arrived, timeout, is_firm)):
                return
            self.release(was_answered=False)
        raise TimeoutError

    def release(self, was_answered: bool) -> None:
        """End a write's turn, and pass it to the write that has waited longest."""
        if was_answered:
            self._last_response = loop_time()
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

    def _expire(self, turn: _Turn, arrived: float, timeout: float, is_firm: bool, now: float) -> None:
        """End the wait for a turn at the write's deadline, which may move meanwhile."""
        if turn.done():
            return
        deadline = self.deadline(arrived, timeout, is_firm)
        if deadline <= now:
            turn.set_result(False)
        else:
            timer = turn.get_loop().call_at(deadline, self._expire, turn, arrived, timeout, is_firm, deadline)
            turn.add_done_callback(lambda _: timer.cancel())
