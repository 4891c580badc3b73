"""An event loop with virtual time. Time passes only while all tasks wait, and then without delay.

Tests that wait for timeouts end at once, and a stalled machine misses no deadline. Clients and servers must run in this
loop: it does not wait for other processes.
"""

from __future__ import annotations

import asyncio
import selectors
from collections.abc import Coroutine
from typing import Any

import pytest

from ostraka.client import lease
from ostraka.client.bft import gateway, maintenance, trusted_members
from ostraka.client.connections import calls, channel
from ostraka.model.ids import SECOND
from ostraka.transport import resolver

DELIVERY_TIME = 0.001  # Real seconds in which the kernel surely delivers the data that was sent.
MAX_SHORT_WAIT = 0.01  # Virtual seconds. A longer wait gives the kernel that time.
PASS_TIME = 2e-4  # Virtual seconds that each pass of the loop takes.


class VirtualLoop(asyncio.SelectorEventLoop):
    """The event loop. `now`: its time in seconds, which tests may advance."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.threads = 0  # While functions run in threads, time passes as usual.
        super().__init__(Selector(self))

    def time(self) -> float:
        return self.now

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> asyncio.Future[Any]:
        future = super().run_in_executor(executor, func, *args)
        self.threads += 1
        future.add_done_callback(self._count_end)
        return future

    def _count_end(self, _: object) -> None:
        self.threads -= 1


class Selector(selectors.DefaultSelector):
    """The selector of the loop: instead of waiting, it advances the time."""

    def __init__(self, loop: VirtualLoop) -> None:
        super().__init__()
        self.loop = loop

    def select(self, timeout: float | None = None) -> Any:
        if timeout is None or self.loop.threads:
            events = super().select(timeout)
        else:
            events = super().select(0 if timeout < MAX_SHORT_WAIT else DELIVERY_TIME)
        if not events and timeout is not None:
            self.loop.now += timeout
        self.loop.now += PASS_TIME
        return events


def _finished_lookup(host, start=resolver._shared_lookup):
    """Look a name up while the time stands still."""
    lookup = start(host)
    lookup.exception()
    return lookup


def run(test: Coroutine[Any, Any, None]) -> None:
    """Run a test in a virtual loop, whose time is also that of all clients."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner, pytest.MonkeyPatch.context() as patch:
        loop = runner.get_loop()
        for module in (calls, channel, trusted_members, gateway, maintenance):
            patch.setattr(module, "now", lambda: int(loop.time() * SECOND))
        patch.setattr(lease, "clock", loop.time)
        patch.setattr(resolver, "_shared_lookup", _finished_lookup)
        runner.run(test)
