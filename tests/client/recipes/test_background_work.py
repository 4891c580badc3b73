"""Leaders' functions, failing and delayed items, workers of sagas, and recipes in transactions."""

from __future__ import annotations

import asyncio
import contextlib
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pydantic
import pytest

from ostraka import recipes
from ostraka.cli.__main__ import main
from ostraka.client import AsyncClient, AsyncTransaction, Client
from ostraka.client.locks import wait_for_any
from ostraka.errors import (
    ConfigurationError,
    LeaseNotFound,
    Lost,
    NotSupported,
    OutcomeUnknown,
    PermissionDenied,
    TooLarge,
    Undone,
)
from ostraka.recipes import AsyncElection, AsyncQueue, Saga
from tests.client.workers import clock as clock
from tests.client.workers import member as member
from tests.client.workers import short_pauses as short_pauses

from .hardships import Outage, full, require_empty, sharing, taken
from .recipe_steps import Crash, keys, saga_of, until


async def fail(queue):
    with pytest.raises(KeyError):
        async with queue.take() as item:
            raise KeyError("bad")
    return item


async def test_a_leader_goes_on_after_a_long_wait_an_outage_a_loss_and_an_error(endpoint, caplog):
    tokens = []

    async def job(leadership):
        tokens.append(leadership.token)
        if len(tokens) == 1:
            await other.delete(leadership.key)
            await asyncio.Future()  # Only a cancellation ends this.
        if len(tokens) == 2:
            raise KeyError("bad")

    async with AsyncClient([endpoint]) as client, AsyncClient([endpoint]) as other:
        async with other.election("e").campaign():
            outage = Outage(client)
            leading = asyncio.create_task(AsyncElection(client, "e", timeout=0).lead(job))
            await until(lambda: "begins again" in caplog.text)
            outage.end()
            while len(await keys(other, "e/")) < 2:
                assert not tokens
        await leading
        assert len(set(tokens)) == 3 and "KeyError" in caplog.text and not await keys(other, "e/")
        Outage(client, error=PermissionDenied)
        with pytest.raises(PermissionDenied):
            await AsyncElection(client, "e").lead(job)


@pytest.mark.real("real threads")
def test_background_work_in_threads_ends_with_the_client(endpoint):
    def job(leadership):
        saga.start(client, str(leadership.token))
        if len(saga.runs(client)) < 3:
            client.delete(leadership.key)
        leadership.lost.wait()

    saga = saga_of(lambda step: 1)
    with ThreadPoolExecutor() as threads, Client([endpoint]) as client:
        work = [threads.submit(recipes.Election(client, "e").lead, job) for _ in range(2)]
        work.append(threads.submit(saga.work, client))
        while len(saga.runs(client, "done")) < 3:
            time.sleep(0.01)
    assert [each.result() for each in work] == [None] * 3


async def test_a_bad_item_waits_longer_each_time_and_then_fails(endpoint, clock):
    async with AsyncClient([endpoint]) as client, AsyncQueue(client, "q", attempts=3, retry_delay=50) as queue:
        await client.put("q/1700000000000000000-0123abcd", "of a release")
        await AsyncQueue(client, "q/1").put("of another queue")
        for attempt, delay in ((1, 50), (2, 100)):
            await (await taken(queue)).give_back()
            assert (await fail(queue)).attempt == attempt and await queue.length() == 1
            await until(lambda: keys(client, "__q/delayed/"))
            clock.seconds += delay - 1
            await require_empty(queue)
            clock.seconds += 1
        await fail(queue)
        await until(queue.failed)
        [failed] = await queue.failed()
        assert (failed.value, failed.attempts, failed.error) == (b"of a release", 3, "KeyError: 'bad'")
        assert await queue.length() == 0
        await asyncio.gather(queue.retry(failed.id), queue.retry(failed.id))
        assert (await taken(queue)).attempt == 1 and await queue.length() == 1 and not await queue.failed()


async def test_an_item_that_ends_its_workers_fails(endpoint):
    async with AsyncClient([endpoint]) as client, AsyncQueue(client, "q", attempts=2) as queue:
        await queue.put("poison")
        for attempt in (1, 2):
            assert (await taken(queue)).attempt == attempt
            await queue.close()
        await queue.put("good")
        await (await taken(queue)).done()
        await until(queue.failed)
        await queue.discard((await queue.failed())[0].id)
        await queue.close()
        assert not await keys(client, "")


async def test_a_waiting_worker_wakes_for_the_earliest_delay(endpoint):
    async with AsyncClient([endpoint]) as client, AsyncQueue(client, "q") as queue:
        await queue.put("late", delay=3600)
        waiting = asyncio.create_task(taken(queue))
        await until(lambda: keys(client, "__q/waiting/"))
        await queue.put("soon", delay=0.1)
        assert (await waiting).value == b"soon"
        for wrong in (-1, float("nan"), float("inf")):
            with pytest.raises(ValueError, match="a delay is"):
                await queue.put("", delay=wrong)


@pytest.mark.medium
async def test_a_bad_item_that_can_not_move_waits_too(endpoint):
    async with AsyncClient([endpoint]) as client, sharing(client, retry_delay=100) as queue:
        await queue.put("bad")
        async with full(client):
            await fail(queue)
            await require_empty(queue)
            async with sharing(client, retry_delay=0.01) as quick:
                assert (await fail(quick)).value == (await fail(quick)).value


async def test_the_length_of_a_queue_ignores_a_queue_whose_name_sorts_between_its_items(member):
    async with AsyncClient([member]) as client, AsyncQueue(client, "q") as queue:
        items = [queue.item("x") for _ in range(110)]
        others = [AsyncQueue(client, name).item("x") for name in ("q/1", "q/urgent", items[3].key.partition(b"-")[0])]
        await asyncio.gather(*(client.put(each.key, "x") for each in (*items, *others)))
        await queue.put("later", delay=600)
        assert await queue.length() == 111


async def test_items_are_added_and_done_only_with_their_transaction(member):
    async with AsyncClient([member]) as client, AsyncQueue(client, "q", retry_delay=0) as queue:
        for value in (0, 1):
            with contextlib.suppress(ZeroDivisionError):
                async with client.transaction() as t:
                    await queue.put("x", transaction=t)
                    _ = 1 / value
            assert await queue.length() == value
        with pytest.raises(ValueError, match="must end before"):
            async with client.transaction() as t, queue.take() as item:
                await item.done(transaction=t)
        async with queue.take() as item:
            with contextlib.suppress(KeyError):
                async with client.transaction() as t:
                    await item.done(transaction=t)
                    raise KeyError
        async with client.transaction() as t:
            await t.get("an old snapshot")
            async with queue.take() as item:
                with pytest.raises(Lost, match="after the transaction began"):
                    await item.done(transaction=t)

        @client.transactional
        async def work(t, item):
            if await t.get("conflict") is None:
                await client.put("conflict")
            await t.add("done", 1)
            await item.done(transaction=t)

        lost = await taken(queue)
        await queue.close()
        async with queue.take() as item:
            await work(item)
        with pytest.raises(Lost):
            await work(lost)
        assert (item.attempt, await queue.length(), (await client.get("done")).value) == (5, 0, b"1")
        with pytest.raises(ValueError, match="own client"):
            await queue.put("x", transaction=AsyncClient([member], keyspace="other").transaction())


@pytest.mark.medium
async def test_steps_in_transactions_count_once_and_only_committed_ones_are_undone(member):
    async def take(step, t):
        await t.put("n", str(int((await t.get("n")).value) + 1))

    async def again(step, t):
        await take(step, t)
        return 1 / step.data

    async def give(step, t):
        await t.add("n", -1)

    saga = Saga("trip", attempts=2)
    saga.step(take).undo(give), saga.step(again).undo(give)
    async with AsyncClient([member]) as client:
        await client.put("n", "0")
        ends = await asyncio.gather(*(saga.run(client, str(n), n % 2) for n in range(6)), return_exceptions=True)
        assert [*map(type, ends)] == [Undone, dict] * 3 and (await client.get("n")).value == b"6"
        with pytest.raises(TypeError, match="add `async`"):
            await saga_of(lambda step, t: None).run(client, "x")
        with pytest.raises(TooLarge):
            async with client.transaction() as t:
                await saga.start(client, "no room for a failure", "x" * ((3 << 19) - 1000), transaction=t)


@pytest.mark.parametrize("fault", ["lost reply", "lost lock", "old member"])
async def test_the_transaction_of_a_step_commits_once(member, monkeypatch, fault):
    commit = AsyncTransaction._commit

    async def disturbed(transaction):
        monkeypatch.setattr(AsyncTransaction, "_commit", commit)
        if fault == "old member":
            raise NotSupported
        if fault == "lost lock":
            await client.delete(prefix="saga-locks/")
        await commit(transaction)
        raise OutcomeUnknown("the reply was lost")

    async def count(step, t):
        await t.add("n", 1)

    monkeypatch.setattr(AsyncTransaction, "_commit", disturbed)
    async with AsyncClient([member]) as client:
        with pytest.raises(OutcomeUnknown):
            await saga_of(count).run(client, "1")
        assert bool(await client.get("n")) == (fault == "lost reply")
        await saga_of(count).run(client, "1")
        assert (await client.get("n")).value == b"1"


@pytest.mark.medium
async def test_workers_finish_crashed_started_and_sleeping_runs(endpoint):
    log = []

    async def first(step):
        log.append(step.data)
        if len(log) == 1:
            raise Crash
        step.sleep_after(0.05)

    saga = saga_of(first)
    async with AsyncClient([endpoint]) as client:
        await client.put("sagas/trip/other", b"\xff")
        with pytest.raises(Crash):
            await saga.run(client, "0", 0)
        workers = asyncio.gather(*(saga.work(client, concurrency=2) for _ in range(2)))
        for number in (1, 2, 3, 1):
            await saga.start(client, str(number), number)
        assert await saga.run(client, "4", 4) == {"first": None}
        while len(await saga.runs(client, "done")) < 5:
            await asyncio.sleep(0.01)
    await workers
    assert sorted(log) == [0, 0, 1, 2, 3, 4]


def test_runs_are_listed_with_their_sleep_and_errors(endpoint, clock, capsys):
    def wait(step):
        step.sleep_after(100)

    def pay(step):
        seen.append(saga.runs(client)[0].error)
        raise OSError("no\x1bbank")

    saga, seen = Saga("trip", attempts=2), []
    saga.step(wait), saga.step(pay).undo(lambda step: 1 / 0)
    with Client([endpoint]) as client:
        saga.start(client, "1")
        assert saga.resume(client) == ["1"]
        clock.seconds += 99
        assert saga.resume(client) == [] and not client.get_prefix("saga-locks/").kvs
        client.put(b"sagas/other/\x1b\xff", "{")
        assert main(["saga", "--endpoints", endpoint]) == 0
        _, other, row = capsys.readouterr().out.splitlines()
        assert row.split() == ["trip", "1", "sleeping", "pay", "2027-01-15T08:01:40Z"]
        assert "unreadable" in other and other.isprintable()
        clock.seconds += 1
        with pytest.raises(ExceptionGroup):
            saga.resume(client)
    assert seen == ["", "pay: OSError: no bank"]
    assert main(["saga", "trip", "--state", "undoing", "-o", "json", "--endpoints", endpoint]) == 0
    [run] = json.loads(capsys.readouterr().out)
    assert (run["step"], run["error"]) == ("pay", "pay: ZeroDivisionError: division by zero")


def test_a_recipe_names_the_remedy_for_the_wrong_client():
    names = {name[5:] for name in recipes.__all__ if name.startswith("Async")} - {"Item", "JobRun", "Registration"}
    with Client(["127.0.0.1:1"]) as client:
        for name in names:
            arguments = ["x", 1] if name in ("Semaphore", "DoubleBarrier") else ["x"]
            with pytest.raises(TypeError, match=f"with an AsyncClient, use Async{name}"):
                getattr(recipes, name)(client._wrapped, *arguments)
            with pytest.raises(TypeError, match=f"with a Client, use {name}"):
                getattr(recipes, f"Async{name}")(client, *arguments)


class Price(pydantic.BaseModel, strict=True):
    amount: Decimal = pydantic.Field(alias="Amount")
    code: pydantic.SecretStr | None = None


def test_data_and_results_can_be_declared_models_of_pydantic(member):
    saga, price = Saga("s", data_type=Price), Price(Amount=Decimal("1.50"))

    @saga.step
    def double(step) -> list[Price]:
        return [step.data, step.data]

    with Client(member) as client:
        saga.start(client, "1", price)
        assert saga.run(client, "1") == {"double": [price, price]}
        with pytest.raises(TypeError, match="data_type="):
            Saga("s").start(client, "2", {"price": price})
        with pytest.raises(ValueError, match="stars for the secret"):
            saga.start(client, "2", Price(Amount=Decimal(1), code=pydantic.SecretStr("a")))


def test_a_program_whose_class_does_not_fit_the_data_leaves_the_run_to_others(member):
    newer = Saga("s", data_type=Price)
    newer.step(lambda step: step.data.amount)
    older = Saga("s")
    older.step(lambda step: step.data["cents"])
    with Client(member) as client:
        older.start(client, "1", {"cents": 5})
        with pytest.raises(ConfigurationError, match="does not fit data_type"):
            newer.run(client, "1")
        assert older.run(client, "1") == {"<lambda>": 5}


async def test_background_work_goes_on_if_it_has_awaited_a_cancelled_future(member):
    calls = []

    async def job(argument):
        calls.append(argument)
        if len(calls) % 2:
            future = asyncio.Future()
            future.cancel()
            await future

    async with AsyncClient(member) as client:
        saga = saga_of(job)
        await saga.start(client, "1")
        await wait_for_any(saga.work(client), until(lambda: saga.runs(client, "done")))
        await AsyncElection(client, "e").lead(job)
    assert len(calls) == 4


@pytest.mark.real("real threads")
async def test_ordinary_steps_do_not_wait_for_the_threads_of_the_loop(member):
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    meeting = threading.Barrier(3, timeout=20)
    saga = Saga("s", attempts=1)
    saga.step(lambda step: meeting.wait())
    async with AsyncClient(member) as client:
        results = await asyncio.gather(*(saga.run(client, name) for name in "abc"))
    assert {each["<lambda>"] for each in results} == {0, 1, 2}


def test_mistakes_that_would_do_nothing_name_their_remedy(member):
    with Client(member) as client:
        with pytest.raises(TypeError, match="use an AsyncClient"):
            client.transactional(fail)
        with pytest.raises(LeaseNotFound, match="ttl="):
            client.put("k", "v", lease=client.lease(60).id)
