"""A worker wakes each sleeping run in time. Until then, the run causes no requests, and has no task."""

import asyncio
import contextlib
from functools import partial

import pytest

from ostraka.client import AsyncClient
from ostraka.client.watch import AsyncWatch
from ostraka.errors import Compacted, EventsLost
from ostraka.recipes import saga_worker
from tests.client.workers import clock as clock
from tests.client.workers import member as member

from .recipe_steps import until
from .waiting_shop import HOUR
from .waiting_shop import shop as shop

DAY = 24 * HOUR
PAUSE = 1


@contextlib.asynccontextmanager
async def working(shop, client):
    worker = saga_worker.SagaWorker(client, "sagas/trip/", partial(shop.saga._resume, client), 4)
    task = asyncio.create_task(worker.work())
    try:
        await asyncio.sleep(PAUSE)
        yield worker
        assert not task.done()
    finally:
        task.cancel()
        await asyncio.wait([task])


@pytest.fixture(autouse=True)
def frequent_looks_at_the_clock(monkeypatch):
    monkeypatch.setattr(saga_worker, "MAX_PAUSE", PAUSE / 4)


async def ids(shop, client, state):
    await asyncio.sleep(PAUSE)
    return [run.id for run in await shop.saga.runs(client, state)]


async def test_runs_cause_no_requests_and_have_no_tasks_until_their_timeouts(member, shop, clock):
    async with AsyncClient(member) as client, AsyncClient(member) as sender:
        await shop.begin_wait(sender, None, "never")
        for hours in range(1, 5):
            await shop.begin_wait(sender, hours * HOUR, str(hours))
        async with working(shop, client) as worker:
            await shop.saga.signal(sender, "2", "payment")
            assert await ids(shop, sender, "done") == ["2"]
            requests = []
            client._calls.on_attempt = lambda node, path, *_: requests.append(path) or (lambda outcome: None)
            for hours, undone in enumerate([["1"], ["1"], ["1", "3"], ["1", "3", "4"]], 1):
                requests.clear()
                clock.seconds += HOUR - 1
                await asyncio.sleep(PAUSE)
                assert requests == [] and not worker._tasks
                clock.seconds += 1
                assert await ids(shop, sender, "undone") == undone
                assert bool(requests) == (hours != 2), "the timeout of a signalled run needs no request"


async def test_a_timeout_is_on_time_although_the_worker_awaits_a_later_one(member, shop, monkeypatch):
    monkeypatch.setattr(saga_worker, "MAX_PAUSE", HOUR)
    async with AsyncClient(member) as client:
        await shop.begin_wait(client, HOUR, "later")
        async with working(shop, client):
            await shop.saga.start(client, "1", PAUSE / 4)
            assert await ids(shop, client, "undone") == ["1"]


@pytest.mark.parametrize("is_first_read", [True, False])
async def test_an_event_wakes_its_run_while_the_worker_reads_all_records(member, shop, clock, is_first_read):
    async def slow_scan(**options):
        pairs = [pair async for pair in scan(**options)]
        await may_read.wait()
        for pair in pairs:
            yield pair

    may_read = asyncio.Event()
    async with AsyncClient(member) as client, AsyncClient(member) as sender:
        await shop.begin_wait(sender, 3 * DAY)
        scan, client.scan = client.scan, slow_scan
        if not is_first_read:
            may_read.set()
        async with working(shop, client) as worker:
            may_read.clear()
            clock.seconds += 3 * DAY - HOUR
            await asyncio.sleep(PAUSE)
            await shop.saga.signal(sender, "1", "payment", 5)
            assert await ids(shop, sender, "done") == ["1"]
            may_read.set()
            await asyncio.sleep(PAUSE)
            assert not worker._sleeping, "the read has an older record than the watch"


async def test_a_worker_keeps_only_the_runs_that_are_due_within_a_day(member, shop, clock):
    async with AsyncClient(member) as client, working(shop, client) as worker:
        for run_id, timeout in {"1": 60, "2": 2 * DAY, "3": 4 * DAY, "4": None}.items():
            await shop.saga.start(client, run_id, timeout)
        assert len(await ids(shop, client, "sleeping")) == 4
        assert [*worker._sleeping] == [b"sagas/trip/1"] and not worker._awake
        clock.seconds += 2 * DAY
        assert await ids(shop, client, "undone") == ["1", "2"]
        await shop.saga.cancel(client, "3")
        assert await ids(shop, client, "undone") == ["1", "2", "3"]


async def test_signalled_runs_leave_nothing_in_memory(member, shop):
    async with AsyncClient(member) as client, working(shop, client) as worker:
        for number in range(5):
            await shop.saga.start(client, str(number), HOUR)
            await until(lambda: shop.saga.runs(client, "sleeping"))
            await shop.saga.signal(client, str(number), "payment")
        assert len(await ids(shop, client, "done")) == 5
        assert not (worker._sleeping or worker._wakeups or worker._awake or worker._tasks)


async def test_a_compaction_during_the_read_skips_no_run(member, shop):
    async def compacted_scan(**options):
        async for pair in scan(**options):
            yield pair
            raise Compacted

    async with AsyncClient(member) as client, AsyncClient(member) as sender:
        for run_id in "123":
            await shop.saga.start(sender, run_id)
        scan, client.scan = client.scan, compacted_scan
        async with working(shop, client):
            assert await ids(shop, sender, "sleeping") == ["1", "2", "3"]


async def test_a_worker_finds_the_changes_whose_events_are_lost(member, shop, monkeypatch):
    async def lose_events(watch):
        await may_go_on.wait()
        monkeypatch.setattr(AsyncWatch, "__anext__", next_event)
        raise EventsLost("compacted", 1, 2)

    may_go_on, next_event = asyncio.Event(), AsyncWatch.__anext__
    async with AsyncClient(member) as client:
        for run_id in "12":
            await shop.begin_wait(client, HOUR, run_id)
        monkeypatch.setattr(AsyncWatch, "__anext__", lose_events)
        async with working(shop, client) as worker:
            await shop.saga.signal(client, "1", "payment")
            await client.delete("sagas/trip/2")
            may_go_on.set()
            assert await ids(shop, client, "done") == ["1"] and not worker._sleeping
