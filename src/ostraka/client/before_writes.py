"""The waits of a write before it is sent in a session. If one fails, the write is certainly not executed."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from ostraka.client.connections.calls import Calls
from ostraka.client.connections.inline import loop_time
from ostraka.client.connections.outcomes import is_temporary
from ostraka.client.connections.shared_member import describe_process
from ostraka.errors import NotExecuted, Unavailable

NO_RESPONSE: Final = "no member has answered in time"
BEHIND_OTHERS: Final = "earlier writes of this client have not ended in time"


def not_sent(calls: Calls, reason: str) -> Unavailable:
    advice = describe_process(calls.endpoints.each[0].name) or "; see `ostraka status`"
    return Unavailable(f"the write was not sent: {reason}{advice}")


def seconds_until(calls: Calls, deadline: float) -> float:
    """Raises NotExecuted if none are left."""
    seconds = deadline - loop_time()
    if seconds <= 0:
        raise not_sent(calls, NO_RESPONSE)
    return seconds


async def wait_until(calls: Calls, deadline: float, wait: Callable[[], Awaitable[object]], reason: str) -> None:
    """Raises NotExecuted at the deadline."""
    try:
        async with asyncio.timeout_at(deadline):
            await wait()
    except TimeoutError:
        raise not_sent(calls, reason) from None


@dataclass(slots=True)
class _Run:
    deadline: float
    ended: asyncio.Event
    error: NotExecuted | None = None  # Only an error that each waiting write would get, too.


class SharedStep:
    """A request that concurrent writes need, such as a registration. One of them makes it, and the others wait."""

    def __init__(self, calls: Calls) -> None:
        self._calls: Final = calls
        self._pending: _Run | None = None

    async def run_or_wait(self, step: Callable[[float], Awaitable[None]], deadline: float) -> None:
        """Run the step with this deadline, or wait for a pending run, which may fail. Raises NotExecuted."""
        if (run := self._pending) is None:
            await self._run(step, deadline)
            return
        # A lock would let one waiter pass in each turn of the loop, so each write of a burst would need a sync.
        if run.deadline <= deadline:
            await run.ended.wait()  # It ends in time, so the writes of a burst need no timers.
        else:
            await wait_until(self._calls, deadline, run.ended.wait, NO_RESPONSE)
        if run.error is not None:
            raise type(run.error)(str(run.error))

    async def _run(self, step: Callable[[float], Awaitable[None]], deadline: float) -> None:
        self._pending = run = _Run(deadline, asyncio.Event())
        try:
            await step(deadline)
        except NotExecuted as error:
            if not is_temporary(error) or (loop_time() < deadline and not self._is_connected()):
                run.error = type(error)(str(error))  # Without the traceback, which refers to `run`.
            raise
        finally:
            self._pending = None
            run.ended.set()

    def _is_connected(self) -> bool:
        return any(endpoint.connected for endpoint in self._calls.endpoints.each)
