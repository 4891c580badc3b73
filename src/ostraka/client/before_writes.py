"""The waits of a write before it is sent in a session. If one fails, the write is certainly not executed."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from ostraka.client.connections.calls import Calls, last_start
from ostraka.client.connections.inline import loop_time
from ostraka.client.connections.outcomes import is_retryable, is_temporary
from ostraka.client.connections.shared_member import describe_process
from ostraka.errors import NotExecuted, OutcomeUnknown, Unavailable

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
    """A request that concurrent writes need, such as a registration. One of them makes it, and the others wait.

    It may be executed any number of times.
    """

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
            await self._until_known(step, deadline)
        except NotExecuted as error:
            if not is_temporary(error) or (loop_time() < deadline and not self._is_connected()):
                run.error = type(error)(str(error))  # Without the traceback, which refers to `run`.
            raise
        finally:
            self._pending = None
            run.ended.set()

    async def _until_known(self, step: Callable[[float], Awaitable[None]], deadline: float) -> None:
        """Run the step until its outcome is known. Raises NotExecuted.

        After a lost reply, a call reports a refusal as an unknown outcome, even long before its deadline. But a refusal
        can be the answer that the step needs, such as "this number is used". A new call gets it.
        """
        last_retry = last_start(deadline, deadline - loop_time())
        while True:
            try:
                return await step(deadline)
            except OutcomeUnknown as error:
                if not is_retryable(error) or loop_time() >= last_retry:
                    raise not_sent(self._calls, NO_RESPONSE) from error

    def _is_connected(self) -> bool:
        return any(endpoint.connected for endpoint in self._calls.endpoints.each)
