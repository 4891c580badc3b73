"""The worker of a saga, which continues each unfinished run that no other process has.

It reads all records once, and then follows their changes. So finished runs cost nothing later, and sleeping ones need
no requests.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from ostraka.client import AsyncClient, KeyValue
from ostraka.errors import NotOwner
from ostraka.recipes.base import RESTART_PAUSE, backoff, log, seconds_until
from ostraka.recipes.mirror import AsyncMirror
from ostraka.recipes.saga_records import decode, is_finished

MAX_PAUSE: Final = 60.0  # Maximum seconds between two looks at a run that sleeps or fails.


class SagaWorker(AsyncMirror):
    """A copy of the unfinished records, with a task for each."""

    def __init__(
        self, client: AsyncClient, prefix: str, resume: Callable[[str], Awaitable[object]], concurrency: int
    ) -> None:
        """`resume`: continues the run with this id, unless another process has it."""
        super().__init__(client, prefix, lambda change: self._attend(self.prefix + change.key.encode()), None)
        self._resume: Final = resume
        self._slots: Final = asyncio.Semaphore(concurrency)
        self._tasks: Final[dict[bytes, asyncio.Task[None]]] = {}

    async def work(self) -> None:
        """Continue runs until the copy gets no more changes. Then raises Lost."""
        try:
            async with self:
                for key in self.pairs:
                    self._attend(key)
                await self.lost.wait()
                raise NotOwner(f"the worker of {self.prefix!r} gets no more changes: {self.lost.reason}")
        finally:
            for task in self._tasks.values():
                task.cancel()
            await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    def _belongs(self, pair: KeyValue) -> bool:
        return not is_finished(pair.value)

    def _attend(self, key: bytes) -> None:
        if key in self.pairs and key not in self._tasks:
            self._tasks[key] = asyncio.create_task(self._finish(key))

    async def _finish(self, key: bytes) -> None:
        failures = 0
        while key in self.pairs:
            try:
                if not (pause := seconds_until(decode(self.pairs[key].value).wake_at)):
                    async with self._slots:
                        if key in self.pairs:
                            await self._resume(key.removeprefix(self.prefix).decode())
                    pause, failures = RESTART_PAUSE, 0
            except Exception as error:  # noqa: BLE001 - the steps are the user's.
                failures += 1
                pause = backoff(RESTART_PAUSE, failures, MAX_PAUSE)
                log.warning("%r is not finished, and is tried again in %g s: %r", key, pause, error)
            await asyncio.sleep(min(pause, MAX_PAUSE))
        del self._tasks[key]
