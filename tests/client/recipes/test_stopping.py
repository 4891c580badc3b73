"""Workers that are stopped begin nothing new, and keep their locks and items until their functions have ended."""

import asyncio
import itertools
import subprocess
import sys
import threading
from functools import partial

import pytest

from ostraka.client import AsyncClient, Client
from ostraka.client.locks import wait_for_any
from ostraka.errors import Interrupted, Undone
from ostraka.recipes import AsyncQueue, Impossible, Queue, Saga
from tests.client.workers import member as member

from .recipe_steps import keys, saga_of, until


@pytest.fixture(autouse=True)
def patient_releases(monkeypatch):
    """A release gives up after two seconds. The tests check its effect, so it must outlast any delay of the member."""
    for module in ("client.lease", "client.locks", "recipes.base", "recipes.queue", "recipes.saga_run"):
        monkeypatch.setattr(f"ostraka.{module}.REVOKE_TIMEOUT", 60)


class Slow:
    """A function for threads that ends when the test says so."""

    __name__ = "slow"

    def __init__(self):
        self.calls, self.may_end = [], threading.Event()

    def __call__(self, argument):
        self.calls.append(argument)
        assert self.may_end.wait(60)
        return "paid"


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("way", ["work", "run"])
async def test_a_client_closes_after_its_running_step_and_saves_the_result(member, way, is_cancelled):
    saga = saga_of(slow := Slow(), lambda step: step.results["slow"], attempts=1)
    async with AsyncClient(member) as other, AsyncClient(member) as client:
        await saga.start(other, "1")
        working = asyncio.create_task(saga.work(client) if way == "work" else saga.run(client, "1"))
        await until(lambda: slow.calls)
        if is_cancelled:
            working.cancel()
            await asyncio.wait([working])
        closing = asyncio.create_task(client.close())
        await saga.start(other, "2")
        await asyncio.sleep(0.05)
        assert not closing.done() and len(await keys(other, "saga-locks/")) == 1
        slow.may_end.set()
        await closing
        [end] = await asyncio.gather(working, return_exceptions=True)
        assert type(end) is (asyncio.CancelledError if is_cancelled else Interrupted if way == "run" else type(None))
        assert not await keys(other, "saga-locks/") and (await saga.status(other, "1")).results == {"slow": "paid"}
        assert (await saga.run(other, "1"))["<lambda>"] == "paid" and len(slow.calls) == 1


async def stopped_at(number, is_executed, endpoint, work):
    """Run `work(client)`, and close the client during its call with this number. Returns False if it has fewer."""
    async with AsyncClient(endpoint) as client:
        unary, numbers, is_reached = client._calls.unary, itertools.count(), asyncio.Event()

        async def call(*arguments, **options):
            if next(numbers) != number:
                return await unary(*arguments, **options)
            reply = await unary(*arguments, **options) if is_executed else None
            is_reached.set()
            await asyncio.sleep(0.01)
            return reply or await unary(*arguments, **options)

        client._calls.unary = call
        working = asyncio.create_task(work(client))
        await wait_for_any(is_reached.wait(), asyncio.wait([working]))
    await asyncio.gather(working, return_exceptions=True)
    return is_reached.is_set()


@pytest.mark.slow
@pytest.mark.parametrize("is_executed", [False, True])
async def test_a_stop_during_any_request_repeats_no_finished_step_and_uses_no_attempt(member, is_executed):
    def pay(step):
        events.append("pay")

    async def count(step, t):
        await t.add(f"count/{step.data}", 1)

    def pack(step):
        events.append("pack")

    def ship(step):
        raise Impossible

    saga = Saga("trip", attempts=1)
    saga.step(pay).undo(lambda step: events.append("refund"))
    for each in (count, pack, ship):
        saga.step(each)
    async with AsyncClient(member) as other:
        for number in itertools.count():
            events = []
            run = partial(saga.run, run_id=str(number), data=number)
            was_stopped = await stopped_at(number, is_executed, member, run)
            assert not await keys(other, f"saga-locks/trip/{number}/")
            with pytest.raises(Undone, match="ship: Impossible"):
                await run(other)
            assert events == ["pay", "pack", "refund"] and (await other.get(f"count/{number}")).value == b"1"
            if not was_stopped:
                break
    assert number > 10


@pytest.mark.parametrize("is_executed", [False, True])
async def test_a_stop_during_the_removal_of_an_item_does_not_repeat_it(member, is_executed):
    async def commit(txn):
        del client.commit
        if is_executed:
            await client.commit(txn)
        working.cancel()
        await asyncio.Future()

    async with AsyncClient(member) as client:
        async with AsyncQueue(client, "jobs") as queue:
            await queue.put("a")
            working = asyncio.create_task(queue.work(lambda item: setattr(client, "commit", commit), concurrency=1))
            await asyncio.wait([working])
        assert await queue.length() == 0


@pytest.mark.parametrize("is_async", [False, True])
async def test_a_step_that_is_ended_early_is_repeated_and_uses_no_attempt(member, is_async):
    def in_thread(step):
        attempts.append(step.attempt)
        return len(attempts) > 1 or (step.cancelled.wait(60) and "a part")

    async def in_loop(step):
        attempts.append(step.attempt)
        return len(attempts) > 1 or await asyncio.Future()

    saga, attempts = saga_of(in_loop if is_async else in_thread, attempts=1), []
    async with AsyncClient(member) as client:
        await saga.start(client, "1")
        working = asyncio.create_task(saga.work(client))
        await until(lambda: attempts)
    await working
    async with AsyncClient(member) as client:
        assert [*(await saga.run(client, "1")).values()] == [True] and attempts == [1, 1]


@pytest.mark.parametrize("closed", ["queue", "client"])
def test_a_function_that_closes_its_own_queue_or_client_finishes_its_item(member, closed):
    with Client(member) as client:
        queue = Queue(client, "jobs", attempts=1)
        queue.put("a")
        queue.put("b")
        queue.work(lambda item: (queue if closed == "queue" else client).close(), concurrency=1)
    with Client(member) as client:
        assert Queue(client, "jobs").length() == 1 and not client.get_prefix("__jobs/taken/").kvs
        assert not Queue(client, "jobs").failed()


def test_a_step_that_closes_its_own_client_is_saved_and_is_the_last_one(member):
    def pay(step):
        client.close()
        return "paid"

    saga = saga_of(pay, lambda step: "shipped", attempts=1)
    with Client(member) as client:
        saga.start(client, "1")
        saga.work(client)
    with Client(member) as other:
        assert saga.status(other, "1").results == {"pay": "paid"} and not other.get_prefix("saga-locks/").kvs


@pytest.mark.parametrize("closed", ["queue", "client"])
async def test_a_queue_works_on_several_items_and_closes_after_them(member, closed):
    slow = Slow()
    async with AsyncClient(member) as other, AsyncClient(member) as client, AsyncQueue(client, "jobs") as queue:
        for value in "abcde":
            await queue.put(value)
        working = asyncio.create_task(queue.work(slow, concurrency=3))
        await until(lambda: len(slow.calls) == 3)
        closing = asyncio.create_task((queue if closed == "queue" else client).close())
        await asyncio.sleep(0.05)
        assert not closing.done() and len(await keys(other, "__jobs/taken/")) == 3
        slow.may_end.set()
        await asyncio.gather(closing, working)
        assert len(slow.calls) == 3 and await AsyncQueue(other, "jobs").length() == 2


async def test_the_work_of_a_queue_logs_failures_and_returns_cancelled_items(endpoint, caplog):
    async def send(item):
        attempts.append(item.attempt)
        await ({}["address"] if item.attempt == 1 else asyncio.Future())

    attempts = []
    async with AsyncClient(endpoint) as client, AsyncQueue(client, "jobs", retry_delay=0) as queue:
        await queue.put("a")
        await wait_for_any(queue.work(send), until(lambda: len(attempts) == 2))
        async with queue.take() as item:
            assert item.attempt == 2 and "KeyError: 'address'" in caplog.text and "in send" in caplog.text


PROGRAM = """
import asyncio, signal, sys, time
from ostraka.client import AsyncClient, Client
from ostraka.recipes import Saga

saga = Saga("trip", attempts=1, ttl=8)

@saga.step
def pay(step):
    print("begin", flush=True)
    return sys.stdin.readline().strip()

async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, sys.exit)
    async with AsyncClient(sys.argv[1]) as client:
        await saga.work(client)

if sys.argv[2] == "threads":
    signal.signal(signal.SIGTERM, lambda *arguments: sys.exit())
    with Client(sys.argv[1]) as client:
        saga.work(client)
else:
    asyncio.run(main())
"""


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["threads", "asyncio"])
@pytest.mark.real("signals")
def test_a_program_that_exits_at_sigterm_keeps_its_lock_for_longer_than_the_ttl(member, kind):
    saga, command = Saga("trip"), [sys.executable, "-c", PROGRAM, member, kind]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with Client(member) as client, subprocess.Popen(command, text=True, **pipes) as program:
        saga.start(client, "1")
        assert program.stdout.readline() == "begin\n"
        [held] = client.get_prefix("saga-locks/").kvs
        program.terminate()
        threading.Event().wait(9)
        assert client.get(held.key) == held
        assert program.communicate("paid\n") == ("", "")
        assert saga.status(client, "1").results == {"pay": "paid"} and client.get(held.key) is None


async def test_a_cancelled_close_keeps_the_lock_until_the_step_has_ended(member):
    """A second signal does this. Python then still waits for the step's thread."""
    saga = saga_of(slow := Slow(), attempts=1)
    async with AsyncClient(member) as other, AsyncClient(member) as client:
        await saga.start(other, "1")
        working = asyncio.create_task(saga.work(client))
        await until(lambda: slow.calls)
        closing = asyncio.create_task(client.close())
        for _ in range(3):
            await keys(other, "saga-locks/")
            closing.cancel()
        await keys(other, "saga-locks/")
        slow.may_end.set()
        await asyncio.wait([closing, working])
        assert closing.cancelled() and (await saga.status(other, "1")).results == {"slow": "paid"}
        assert not await keys(other, "saga-locks/")


@pytest.mark.real("real threads")
def test_an_exit_during_the_start_of_a_steps_thread_waits_for_the_step(member, monkeypatch):
    def pay(step):
        has_begun.set()
        assert threading.Event.wait(step.cancelled, 60)  # Without its noticing it.
        return "paid"

    def start_and_exit(thread, start=threading.Thread.start):
        start(thread)
        if thread.name.startswith("ostraka-step"):
            assert has_begun.wait(60)
            sys.exit()

    async def main():
        async with AsyncClient(member) as client:
            await saga.run(client, "1")

    saga, has_begun = saga_of(pay, attempts=1), threading.Event()
    monkeypatch.setattr(threading.Thread, "start", start_and_exit)
    with pytest.raises(SystemExit):
        asyncio.run(main())
    with Client(member) as client:
        assert saga.status(client, "1").results == {"pay": "paid"}


@pytest.mark.parametrize("concurrency", [0, 1.5, "2", None, 10**6])
async def test_the_work_of_a_queue_refuses_an_odd_concurrency(member, concurrency):
    async with AsyncClient(member) as client:
        with pytest.raises(ValueError, match="concurrency is a whole number from 1 to 10,000"):
            await AsyncQueue(client, "jobs").work(print, concurrency=concurrency)


async def test_a_long_message_does_not_displace_the_lines_of_a_traceback(member):
    def pay(step):
        raise ValueError("é😀" * 10_000)

    saga = saga_of(pay, attempts=1)
    async with AsyncClient(member) as client:
        with pytest.raises(Undone):
            await saga.run(client, "1")
        text = (await saga.status(client, "1")).traceback
        assert "in pay" in text and "ValueError: é😀" in text


async def test_steps_that_close_their_client_together_do_not_wait_for_each_other(member):
    async def pay(step):
        try:
            await both.wait()
        finally:
            await client.close()

    saga, both = saga_of(pay, attempts=1), asyncio.Barrier(2)
    async with AsyncClient(member) as client:
        await saga.start(client, "1")
        await saga.start(client, "2")
        await saga.work(client)
    async with AsyncClient(member) as other:
        assert not await keys(other, "saga-locks/")
