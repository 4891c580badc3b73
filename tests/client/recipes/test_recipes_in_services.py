"""Recipes as services commonly use them: without waiting, without `with`, and with child processes."""

import asyncio
import gc
import queue as queues
import subprocess
import sys

import pytest

from ostraka.client import AsyncClient, Client, Delete, Put
from ostraka.errors import PermissionDenied, Refused, Unavailable
from ostraka.recipes import (
    AsyncConfiguration,
    AsyncQueue,
    AsyncRegistry,
    Barrier,
    Configuration,
    Counter,
    DoubleBarrier,
    Queue,
    Registry,
)
from tests.client.recipes.hardships import Outage
from tests.client.workers import member as member
from tests.timeouts import NEVER_REACHED


def test_a_callback_sees_the_whole_transaction(endpoint):
    seen = queues.Queue()
    with Client(endpoint) as client:
        client.txn().then(Put("db/user", "ann"), Put("db/password", "old"), Put("db/port", "1")).commit()
        with Configuration(client, "db/", lambda change: seen.put((change.key, dict(settings)))) as settings:
            before = settings.snapshot()
            client.txn().then(Put("db/user", "bob"), Put("db/password", "new"), Delete("db/port")).commit()
            client.put("db/user", "cem")
            whole = {"user": "bob", "password": "new"}
            assert dict(seen.get(timeout=60) for _ in range(3)) == dict.fromkeys(before, whole)
            assert seen.get(timeout=60) == ("user", whole | {"user": "cem"})
    assert before == {"user": "ann", "password": "old", "port": "1"}


def test_settings_and_registries_work_without_with(member):
    seen = queues.Queue()
    with Client(member) as client, Registry(client, "mail").register("a:25"):
        client.put("app/level", "info")
        settings = Configuration(client, "app/", lambda change: seen.put(change.value))
        assert settings.get("level") == "info" and [each.address for each in Registry(client, "mail").instances()] == [
            "a:25"
        ]
        with settings:
            for level in ("debug", "error"):
                client.put("app/level", level)
                assert seen.get(timeout=60) == level


def test_a_dropped_copy_ends_its_watch(member):
    with Client(member) as client:
        settings = Configuration(client, "app/")
        assert not settings and not (lost := settings.lost).is_set()
        del settings
        gc.collect()
        assert lost.wait(60)


async def test_a_copy_whose_updates_are_refused_gives_no_old_values(endpoint, monkeypatch):
    async def refuse(*arguments):
        raise PermissionDenied("the role is gone")

    async with AsyncClient([endpoint]) as client:
        await client.put("app/level", "info")
        monkeypatch.setattr(client._calls, "for_stream", refuse)
        async with AsyncConfiguration(client, "app/") as settings, AsyncRegistry(client, "mail") as registry:
            await asyncio.gather(settings.lost.wait(), registry.lost.wait())
            for read in (lambda: settings.get("level"), settings.snapshot, registry.instances):
                with pytest.raises(Refused, match=r"no more updates \(the role is gone"):
                    read()


async def test_a_copy_for_asyncio_that_was_never_entered_raises(member):
    async with AsyncClient(member) as client:
        settings = AsyncConfiguration(client, "app/")
        await client.put("app/a", "set")
        outage = Outage(client)
        with pytest.raises(Unavailable):
            await settings.__aenter__()
        outage.end()
        reads = (lambda: settings.get("a", "default"), lambda: "a" in settings, settings.snapshot, settings.__len__)
        for read in (*reads, AsyncRegistry(client, "mail").instances):
            with pytest.raises(Refused, match="async with"):
                read()
        async with settings:
            assert settings.get("a", "default") == "set"


def test_a_timeout_of_0_takes_what_is_ready(endpoint):
    with Client(endpoint) as client, Queue(client, "jobs", timeout=0) as queue:
        queue.put("later", delay=3600)
        for value in (b"1", b"2"):
            queue.put(value)
            with queue.take() as item:
                assert item.value == value
            with pytest.raises(TimeoutError, match="longer than 0 s"):
                queue.take().wait()
        assert Counter(client, "app/visits", timeout=0).add() == 1
        with Configuration(client, "app/", timeout=0) as settings:
            assert settings["visits"] == "1"
        with DoubleBarrier(client, "round", 1, timeout=0):
            pass
        assert client.get("round/ready") is None
        barrier = Barrier(client, "gate", timeout=0)
        barrier.wait()
        barrier.close()
        with pytest.raises(TimeoutError, match="longer than 0 s"):
            barrier.wait()


async def test_a_timeout_of_0_does_not_wait_behind_another_take(member):
    async with AsyncClient(member, timeout=NEVER_REACHED) as client, AsyncQueue(client, "jobs") as queue:
        waiting = asyncio.create_task((item := queue.take()).wait())
        await asyncio.sleep(0)
        with pytest.raises(TimeoutError, match="longer than 0 s"):
            await queue.take().wait(0)
        await queue.put("1")
        await waiting
        assert item.value == b"1" and len((await client.get_prefix("__jobs/workers/")).kvs) == 1


WITH_CHILDREN = """
import asyncio, multiprocessing, signal, sys, time
from ostraka.client import AsyncClient
from ostraka.recipes import AsyncQueue

forks = multiprocessing.get_context("fork")

def job(item):
    with forks.Pool(2) as pool:
        pool.apply_async(time.sleep, [30])
        print(pool.map(abs, [-1]), flush=True)
    for seconds in (0, 30):
        child = forks.Process(target=time.sleep, args=[seconds])
        child.start()
        if seconds:
            child.terminate()
        child.join()
        print(child.exitcode, flush=True)

async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    async with AsyncClient(sys.argv[1]) as client, AsyncQueue(client, "jobs") as queue:
        await queue.put("")
        working = asyncio.create_task(queue.work(job, concurrency=1))
        while await queue.length():
            await asyncio.sleep(0.05)
    await working

asyncio.run(main())
"""


@pytest.mark.medium
@pytest.mark.real("child processes")
def test_a_job_can_start_and_end_child_processes(member):
    ended = subprocess.run([sys.executable, "-c", WITH_CHILDREN, member], capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stdout.split()) == (0, ["[1]", "0", "-15"]), ended.stderr
