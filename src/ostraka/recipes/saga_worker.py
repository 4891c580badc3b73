"""The worker of a saga, which continues each unfinished run that no other process has.

It reads all records, keeps those that are due soon, and follows their changes. It reads them again only before one of
the others wakes up. So finished and sleeping runs need no memory.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from ostraka.client import AsyncClient, AsyncLoss, KeyValue
from ostraka.errors import NotOwner
from ostraka.recipes.base import RESTART_PAUSE, backoff, log, seconds_until
from ostraka.recipes.mirror import AsyncMirror, Change
from ostraka.recipes.saga_records import DONE, UNDONE, decode
from ostraka.transport import clocks

MAX_PAUSE: Final = 60.0  # Maximum seconds between two looks at a run that sleeps or fails.
HORIZON: Final = 1200.0  # Seconds of sleep above which a run is not kept in memory.
FIRST_JITTER: Final = 0.01  # Maximum seconds of the random delay after a worker has lost its first race for a run.


class SagaWorker(AsyncMirror):
    """A copy of the unfinished records, with a task for each."""

    def __init__(
        self, client: AsyncClient, prefix: str, resume: Callable[[str], Awaitable[bool]], concurrency: int
    ) -> None:
        """`resume`: continues the run with this id. It returns False if another process has it."""
        super().__init__(client, prefix, self._notice, None)
        self._resume: Final = resume
        self._slots: Final = asyncio.Semaphore(concurrency)
        self._tasks: Final[dict[bytes, asyncio.Task[None]]] = {}
        self._edited: Final[dict[bytes, asyncio.Event]] = {}  # Set when a run is cancelled, retried or signalled.
        self._jitter = 0.0  # Maximum seconds before a look at a run.
        self._first_omitted = 0  # The earliest end of a sleep among the records that are not kept; 0: there is none.

    async def work(self) -> None:
        """Continue runs until the copy gets no more changes. Then raises Lost."""
        try:
            while True:
                self.lost, self._first_omitted = AsyncLoss(), 0
                async with self:
                    for key in self.pairs:
                        self._attend(key)
                        self._edited[key].set()  # The watch has missed the edits during the read.
                    while not self._first_omitted or seconds_until(self._first_omitted) > HORIZON / 4:
                        if await self.lost.wait(MAX_PAUSE):
                            raise NotOwner(f"the worker of {self.prefix!r} gets no more changes: {self.lost.reason}")
        finally:
            for task in self._tasks.values():
                task.cancel()
            await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    def _belongs(self, pair: KeyValue) -> bool:
        try:
            progress = decode(pair.value)
        except (ValueError, msgspec.DecodeError):
            return True  # `_finish` reports it.
        if is_far := seconds_until(progress.wake_at) > HORIZON:
            self._first_omitted = min(self._first_omitted or progress.wake_at, progress.wake_at)
        return not is_far and progress.state not in (DONE, UNDONE)

    def _notice(self, change: Change) -> None:
        key = self.prefix + change.key.encode()
        self._attend(key)
        if key not in self._edited or not change.value:
            return
        if not change.previous or change.after_gap:  # The task may still pause from before a long sleep, or the gap.
            self._edited[key].set()
            return
        with contextlib.suppress(ValueError, msgspec.DecodeError):
            if decode(change.value.encode()).change == decode(change.previous.encode()).change:
                self._edited[key].set()

    def _attend(self, key: bytes) -> None:
        if key in self.pairs and key not in self._tasks:
            self._edited[key] = asyncio.Event()
            self._tasks[key] = asyncio.create_task(self._finish(key))

    async def _finish(self, key: bytes) -> None:
        failures, edited = 0, self._edited[key]
        while key in self.pairs:
            edited.clear()
            try:
                if not (pause := seconds_until(decode(self.pairs[key].value).wake_at)):
                    if await self._try(self.pairs[key]):
                        failures = 0
                    pause = RESTART_PAUSE
            except Exception as error:  # noqa: BLE001 - the steps are the user's.
                failures += 1
                pause = backoff(RESTART_PAUSE, failures, MAX_PAUSE)
                log.warning("%r is not finished, and is tried again in %g s: %r", key, pause, error)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(pause, MAX_PAUSE)):
                    await edited.wait()
        del self._tasks[key], self._edited[key]

    async def _try(self, record: KeyValue) -> bool:
        """Continue a run. Returns False if another process may have it.

        All workers learn of a new run at once. So those that lose races wait for a random time. Meanwhile, the winner
        changes the record, and they need no request. The delays also give each worker another order of the runs.
        """
        jitter = self._jitter
        await clocks.sleep(random.uniform(0, jitter))
        async with self._slots:
            is_too_early = self._jitter > 4 * (jitter + FIRST_JITTER)  # It has lost races while it waited for the slot.
            if is_too_early or self.pairs.get(record.key) is not record:
                return False
            has_won = await self._resume(record.key.removeprefix(self.prefix).decode())
        if has_won:
            self._jitter /= 2
        elif not decode(record.value).attempts:
            self._jitter = min(2 * self._jitter + FIRST_JITTER, RESTART_PAUSE)
        return has_won
