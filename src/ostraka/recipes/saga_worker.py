"""The worker of a saga, which continues each unfinished run that no other process has.

It watches the records, and reads all of them meanwhile. A run that is awake has a task. A sleeping run has only an
entry in a heap. A run that sleeps for more than a day needs no memory: all records are read again before it wakes up.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import random
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from ostraka.client import AsyncClient, Event
from ostraka.client.layers import calls_of
from ostraka.client.locks import wait_for_any
from ostraka.client.watch import AsyncWatch
from ostraka.errors import Compacted, EventsLost, NotOwner, OstrakaError
from ostraka.recipes.base import RESTART_PAUSE, backoff, log, seconds_until, through_outages
from ostraka.recipes.saga_records import DONE, UNDONE, Progress, decode, encode
from ostraka.transport import clocks

MAX_PAUSE: Final = 60.0  # Maximum seconds between two looks at the clock, or at a run that fails.
HORIZON: Final = 86_400.0  # Seconds of sleep above which a run is not kept in memory.
FIRST_JITTER: Final = 0.01  # Maximum seconds of the random delay after a worker has lost its first race for a run.
WOKEN: Final = encode(Progress())  # It stands for the record of a run whose sleep has ended, since that is not kept.


class SagaWorker:
    """The unfinished runs of one saga, with a task for each that is awake."""

    def __init__(
        self, client: AsyncClient, prefix: str, resume: Callable[[str, bool], Awaitable[bool]], concurrency: int
    ) -> None:
        """`resume`: continues the run with this id. It returns False if another process has it.

        Its second argument is True if the record shows no attempt, so that the run is probably free.
        """
        self._client: Final = client
        self._prefix: Final = prefix.encode()
        self._resume: Final = resume
        self._slots: Final = asyncio.Semaphore(concurrency)
        self._jitter = 0.0  # Maximum seconds before a look at a run.
        self._awake: Final[dict[bytes, bytes]] = {}  # The records by their keys.
        self._tasks: Final[dict[bytes, asyncio.Task[None]]] = {}
        self._edited: Final[dict[bytes, asyncio.Event]] = {}  # Set when a task must not pause, as after a signal.
        self._sleeping: Final[dict[bytes, int]] = {}  # The `wake_at` of each run.
        self._wakeups: list[tuple[int, bytes]] = []  # A heap of the same. It may also have outdated entries.
        self._has_earlier_wakeup: Final = asyncio.Event()
        self._first_omitted = 0  # The earliest end of a sleep among the runs that are not kept; 0: there is none.
        self._changed_during_read: set[bytes] | None = None  # None: the records are not being read.

    async def work(self) -> None:
        """Continue runs until the client is closed. Raises only persistent errors."""
        try:
            await through_outages(calls_of(self._client), self._follow)
        finally:
            for task in self._tasks.values():
                task.cancel()
            await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    # The records.

    async def _follow(self) -> None:
        """Keep the runs up to date. If the watch loses events, begin again."""
        while True:
            for runs in (self._awake, self._sleeping, self._wakeups):
                runs.clear()
            revision = (await self._client.range(self._prefix, count_only=True)).revision
            try:
                async with self._client.watch(prefix=self._prefix, start_revision=revision + 1) as watch:
                    return await wait_for_any(self._note_changes(watch), self._read_when_needed(), self._wake_in_time())
            except EventsLost as error:
                log.warning("changes of %r are unknown: %s", self._prefix, error)

    async def _note_changes(self, watch: AsyncWatch[Event]) -> None:
        try:
            async for event in watch:
                if self._changed_during_read is not None:
                    self._changed_during_read.add(event.key)
                self._note(event.key, event.value if event.is_put else None)
        except EventsLost:
            raise
        except OstrakaError as error:  # A new watch shows if the error is persistent.
            raise NotOwner(f"the worker of {self._prefix!r} gets no more changes: {error}") from error

    async def _read_when_needed(self) -> None:
        while True:
            await self._read()
            while not self._first_omitted or seconds_until(self._first_omitted) > HORIZON / 4:
                await clocks.sleep(MAX_PAUSE)

    async def _read(self) -> None:
        """Note all records, except those that the watch reports meanwhile: its last event is never older."""
        self._first_omitted, self._changed_during_read, last_key = 0, set(), None
        while True:
            with contextlib.suppress(Compacted):
                async for pair in self._client.scan(prefix=self._prefix, after=last_key):
                    if (last_key := pair.key) not in self._changed_during_read:
                        self._note(pair.key, pair.value)
                break
        self._changed_during_read = None

    def _note(self, key: bytes, record: bytes | None) -> None:
        """Replace the state of a run. None: its record is deleted."""
        previous, progress = self._awake.pop(key, None), _progress_of(record)
        self._sleeping.pop(key, None)
        if record is not None and progress.state not in (DONE, UNDONE):
            if seconds_until(progress.wake_at):
                self._add_wakeup(key, progress.wake_at)
            else:
                self._awake[key] = record
                if key not in self._tasks:
                    self._edited[key] = asyncio.Event()
                    self._tasks[key] = asyncio.create_task(self._finish(key))
        # A task goes on with its pause only if the owner of the lock has written the record.
        if key in self._tasks and (key not in self._awake or _progress_of(previous).change in ("", progress.change)):
            self._edited[key].set()
        if len(self._wakeups) > 2 * len(self._sleeping):
            self._wakeups = [(wake_at, sleeper) for sleeper, wake_at in self._sleeping.items()]
            heapq.heapify(self._wakeups)

    # Sleeping runs.

    def _add_wakeup(self, key: bytes, wake_at: int) -> None:
        if seconds_until(wake_at) > HORIZON:
            self._first_omitted = min(self._first_omitted or wake_at, wake_at)
            return
        self._sleeping[key] = wake_at
        heapq.heappush(self._wakeups, (wake_at, key))
        if self._wakeups[0][0] == wake_at:
            self._has_earlier_wakeup.set()

    async def _wake_in_time(self) -> None:
        while True:
            self._has_earlier_wakeup.clear()
            if pause := seconds_until(self._wakeups[0][0]) if self._wakeups else MAX_PAUSE:
                await _pause(pause, self._has_earlier_wakeup)
                continue
            wake_at, key = heapq.heappop(self._wakeups)
            if self._sleeping.get(key) == wake_at:
                self._note(key, WOKEN)

    # Runs that are awake.

    async def _finish(self, key: bytes) -> None:
        failures, edited = 0, self._edited[key]
        while (record := self._awake.get(key)) is not None:
            edited.clear()
            try:
                decode(record)  # An unreadable record needs no request.
                if await self._try(key, record):
                    failures = 0
                pause = RESTART_PAUSE
            except Exception as error:  # noqa: BLE001 - the steps are the user's.
                failures += 1
                pause = backoff(RESTART_PAUSE, failures, MAX_PAUSE)
                log.warning("%r is not finished, and is tried again in %g s: %r", key, pause, error)
            await _pause(pause, edited)
        del self._tasks[key], self._edited[key]

    async def _try(self, key: bytes, record: bytes) -> bool:
        """Continue a run. Returns False if another process may have it.

        All workers learn of a new run at once. So those that lose races wait for a random time. Meanwhile, the winner
        changes the record, and they need no request. The delays also give each worker another order of the runs.
        """
        jitter, seems_free = self._jitter, not decode(record).attempts
        await clocks.sleep(random.uniform(0, jitter))
        async with self._slots:
            is_too_early = self._jitter > 4 * (jitter + FIRST_JITTER)  # It has lost races while it waited for the slot.
            if is_too_early or self._awake.get(key) != record:
                return False
            has_won = await self._resume(key.removeprefix(self._prefix).decode(), seems_free)
        if has_won:
            self._jitter /= 2
        elif seems_free:
            self._jitter = min(2 * self._jitter + FIRST_JITTER, RESTART_PAUSE)
        return has_won


def _progress_of(record: bytes | None) -> Progress:
    """A missing or unreadable record counts as a new one. The run's task reports an unreadable one."""
    try:
        return Progress() if record is None else decode(record)
    except (ValueError, msgspec.DecodeError):
        return Progress()


async def _pause(seconds: float, end: asyncio.Event) -> None:
    """Wait for this time, or until the event is set. The clock may be changed meanwhile, so there is a maximum."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(min(seconds, MAX_PAUSE)):
            await end.wait()
