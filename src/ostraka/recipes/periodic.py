"""Periodic jobs: one run for each due time, across replicas, deploys and crashes.

One key has the due times that have no run yet. Any replica may move the first of them into the job's queue, by a
transaction that compares this key's revision. So each time becomes one item, without an election. The queue then
gives it to one worker, and repeats it after a failure. A time moves only into an empty queue, so runs keep their order,
and missed times take no space.

Evidence: tests/client/recipes/test_periodic.py.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any, Final, Literal, Self

import msgspec

from ostraka.client import AsyncClient, ModRevision, Put, Txn, tracing
from ostraka.client.durations import Seconds, in_seconds
from ostraka.client.layers import calls_of
from ostraka.client.locks import wait_for_any, wait_for_event
from ostraka.client.operations import Key
from ostraka.client.threads import ThreadShare
from ostraka.errors import ConfigurationError
from ostraka.recipes.base import commit, ended_by_close, through_outages, time_after
from ostraka.recipes.clients import async_client
from ostraka.recipes.queue import AsyncItem, AsyncQueue
from ostraka.recipes.schedules import EPOCH, DueTimes, Schedule, interval_of
from ostraka.transport import clocks

MAX_PAUSE: Final = 60.0  # Maximum seconds between two looks at the clock, which may be set meanwhile.

Missed = Literal["all", "last"]


class AsyncJobRun(AsyncItem):
    """One run of a periodic job: an item of its queue."""

    @property
    def due(self) -> datetime:
        """The due time, in UTC. It is the same in each attempt, so other systems can recognize a repeated request."""
        return datetime.fromisoformat(self.value.decode())


class _Runs(AsyncQueue):
    def take(self) -> AsyncJobRun:
        return AsyncJobRun(self)


class AsyncPeriodicJob:
    """A job that runs once for each due time, in any of the programs that `work` on it.

    async with AsyncPeriodicJob(client, "report", cron="0 3 * * *", zone="Europe/Berlin") as job:
        await job.work(lambda run: write_report(run.due))
    """

    def __init__(
        self,
        client: AsyncClient,
        name: Key,
        *,
        every: Seconds | None = None,
        cron: str = "",
        zone: str = "UTC",
        missed: Missed = "all",
        ttl: Seconds = 10,
        attempts: int | None = 10,
        retry_delay: Seconds = 1.0,
    ) -> None:
        """`every`: an interval, whose multiples since 1970 are due. `cron`: an expression, in the time zone `zone`.

        `missed`: if several times are due, run "all" of them in order, or only the "last" one.
        `ttl`, `attempts` and `retry_delay`: see `AsyncQueue`.
        """
        if missed not in ("all", "last"):
            raise ValueError(f'missed is "all" or "last", not {missed!r}')
        self._client: Final = async_client(client, self)
        self._schedule: Final = Schedule(None if every is None else interval_of(in_seconds(every)), cron, str(zone))
        self._missed: Final = missed
        self._queue: Final = _Runs(client, name, ttl=ttl, attempts=attempts, retry_delay=retry_delay)
        self._key: Final = self._queue._keys.schedule

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Stop `work`, and wait for its running function. The stored schedule stays."""
        await self._queue.close()

    async def next_due(self) -> datetime | None:
        """The first due time that has no run yet, in UTC. None: no schedule is stored."""
        times, _, _ = await self._read()
        return times.first if times.periods else None

    async def work(self, function: Callable[[AsyncJobRun], object]) -> None:
        """Store this schedule for all programs, and call a function for each run, as `AsyncQueue.work` does."""
        await self._work_on(function, None, lambda run: run)

    async def _work_on(
        self, function: Callable[[Any], object], thread: ThreadShare | None, wrap: Callable[..., Any]
    ) -> None:
        calls = calls_of(self._client)

        async def add_runs() -> None:
            # Only a start stores the schedule. Otherwise two versions of a program would undo each other's.
            await through_outages(calls, self._store_schedule)
            await through_outages(calls, self._add_runs)

        with ended_by_close(calls), tracing.without_new_traces():
            await wait_for_any(self._queue._work_on(function, 1, thread, wrap), add_runs())

    async def _store_schedule(self) -> None:
        while True:
            times, unchanged, _ = await self._read()
            if (updated := times.with_schedule(self._schedule, _now())) == times:
                return
            result, _ = await commit(self._client, unchanged.then(self._storing(updated)))
            if result.succeeded:
                return

    async def _add_runs(self) -> None:
        calls = calls_of(self._client)
        while True:
            times, unchanged, revision = await self._read()
            if not times.periods:  # Somebody has deleted the key, to begin anew.
                await self._store_schedule()
            elif times.first > (now := _now()):
                pause = min((times.first - now).total_seconds(), MAX_PAUSE)
                await wait_for_any(wait_for_event(calls, revision, self._key, puts=True), clocks.sleep(pause))
            elif await self._queue.length():
                await wait_for_any(
                    wait_for_event(calls, revision, prefix=self._queue._keys.taken), clocks.sleep(MAX_PAUSE)
                )
            else:
                # The queue is still empty at the commit, since each new run changes the compared key.
                due = times.first if self._missed == "all" else times.last_until(now)
                await commit(
                    self._client, unchanged.then(self._storing(times.after(due)), self._queue.item(due.isoformat()))
                )

    async def _read(self) -> tuple[DueTimes, Txn, int]:
        """The stored times, a transaction that requires them to be unchanged, and the revision of this read."""
        listing = await self._client.range(self._key)
        times, changed = DueTimes(), 0
        for pair in listing.kvs:
            try:
                times, changed = msgspec.json.decode(pair.value, type=DueTimes), pair.mod_revision
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                raise ConfigurationError(
                    f"{self._key!r} has no valid schedule ({error}): delete it to begin anew"
                ) from None
        return times, Txn().when(ModRevision(self._key) == changed), listing.revision

    def _storing(self, times: DueTimes) -> Put:
        return Put(self._key, msgspec.json.encode(times))


def _now() -> datetime:
    return EPOCH + timedelta(microseconds=time_after(0) // 1000)
