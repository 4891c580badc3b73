"""Retries with backoff after load shedding: an overloaded cluster has refused the call.

Nothing was executed, so even a write can be sent again.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from ostraka.client.connections.inline import loop_time
from ostraka.errors import NotExecuted, Overloaded
from ostraka.transport import clocks

FIRST_PAUSE: Final = 0.02  # Seconds.
MAX_PAUSE: Final = 1.0  # Seconds.

T = TypeVar("T")


async def retry_overloaded(attempt: Callable[[float], Awaitable[T]], timeout: float) -> T:
    """Repeat an attempt with backoff while it raises Overloaded. It gets the seconds that are left of the timeout."""
    deadline = loop_time() + timeout
    left = timeout
    pause = FIRST_PAUSE
    refusal: Overloaded | None = None
    while True:
        try:
            return await attempt(left)
        except Overloaded as error:
            refusal = error
        except NotExecuted as error:
            if refusal is not None and type(error) is NotExecuted:
                raise refusal from error  # A read has run out of time, and the refusal has the reason.
            raise

        # The last tenth of the time gets no new attempt. A write that times out would have an unknown outcome.
        seconds = pause * random.uniform(0.5, 1.0)
        if loop_time() + seconds >= deadline - timeout / 10:
            raise refusal
        await clocks.sleep(seconds)
        pause = min(2 * pause, MAX_PAUSE, timeout / 10)
        left = deadline - loop_time()
        if left <= 0:  # The event loop was blocked.
            raise refusal
