"""The recipes on Ostraka and on etcd, with the keys of etcd's Go client. `tests/simulation` has their faults."""

from __future__ import annotations

import asyncio
import inspect
import json
import threading

import pytest

from ostraka import recipes
from ostraka.client import AsyncClient, Client, Put
from ostraka.errors import Lost, OutcomeUnknown, Refused
from ostraka.recipes import (
    AsyncBarrier,
    AsyncConfiguration,
    AsyncCounter,
    AsyncDoubleBarrier,
    AsyncElection,
    AsyncLock,
    AsyncQueue,
    AsyncReadWriteLock,
    AsyncRegistry,
    AsyncSemaphore,
    blocking,
)

from .recipe_steps import keys, until


@pytest.mark.medium
async def test_waits_have_a_limit_and_leave_nothing_behind(endpoint):
    async with AsyncClient([endpoint]) as client:
        barrier = AsyncBarrier(client, "gate", timeout=0.1)
        await barrier.close()
        async with (
            AsyncLock(client, "lock"),
            AsyncSemaphore(client, "slots", 1),
            AsyncElection(client, "chief").campaign("me"),
            AsyncReadWriteLock(client, "table").read(),
        ):
            before = await keys(client, "")
            for waiting in (
                AsyncLock(client, "lock", timeout=0.1),
                AsyncSemaphore(client, "slots", 1, timeout=0.1),
                AsyncElection(client, "chief", timeout=0.1).campaign("you"),
                AsyncReadWriteLock(client, "table", timeout=0.1).write(),
                AsyncDoubleBarrier(client, "start", 2, timeout=0.1),
                AsyncQueue(client, "jobs", timeout=0.1).take(),
            ):
                with pytest.raises(TimeoutError, match=r"waiting for b'.*' took longer than 0.1 s"):
                    await waiting.__aenter__()
            with pytest.raises(TimeoutError):
                await barrier.wait()
            left = [key for key in await keys(client, "") if not key.startswith("__jobs/workers/")]
            assert left == before, "only the key of the queue's worker may remain, since it may take other items"


async def test_readers_share_a_lock_and_writers_do_not(endpoint):
    async with AsyncClient([endpoint]) as client:
        table = AsyncReadWriteLock(client, "table")
        order = []

        async def work(name, lock):
            async with lock as held:
                order.append((name, held.token))

        async with table.read(), table.read() as last:
            assert last.key.startswith(b"table/read/")
            writing = asyncio.create_task(work("write", table.write()))
            await until(lambda: keys(client, "table/write/"))
            reading = asyncio.create_task(work("read", table.read()))
            await asyncio.sleep(0.05)
            assert not order
        await asyncio.gather(writing, reading)
        assert [name for name, _ in order] == ["write", "read"]
        assert last.token < order[0][1] < order[1][1]


async def test_a_semaphore_has_slots_with_tokens(endpoint):
    async with AsyncClient([endpoint]) as client:
        holders, tokens, pair = set(), {0: [], 1: []}, asyncio.Barrier(2)

        async def work():
            async with AsyncSemaphore(client, "downloads", 2) as held:
                assert held.slot not in holders
                holders.add(held.slot)
                tokens[held.slot].append(held.token)
                await pair.wait()
                holders.remove(held.slot)

        await asyncio.gather(*(work() for _ in range(6)))
        assert all(each == sorted(each) and each for each in tokens.values())
        async with AsyncSemaphore(client, "downloads", 2) as held:
            await client.delete(held.key)
            assert await held.lost.wait(30)
        assert not await keys(client, "downloads")
    with pytest.raises(ValueError, match="one slot or more"):
        AsyncSemaphore(client, "downloads", 0)


async def test_a_barrier_holds_clients_back(endpoint):
    async with AsyncClient([endpoint]) as client:
        barrier = AsyncBarrier(client, "gate")
        await barrier.wait()
        await barrier.close()
        await barrier.close()
        assert await keys(client, "gate") == ["gate"]
        waiting = asyncio.create_task(barrier.wait())
        await asyncio.sleep(0.05)
        assert not waiting.done()
        await barrier.open()
        await waiting
        assert not barrier.lost.is_set()


async def test_who_has_closed_a_barrier_learns_that_another_client_opens_it(endpoint):
    async with AsyncClient([endpoint]) as client:
        barrier = AsyncBarrier(client, "gate")
        await barrier.close()
        await AsyncBarrier(client, "gate").open()
        assert await barrier.lost.wait(30) and "another client" in barrier.lost.reason
        await barrier.close()
        assert not barrier.lost.is_set()


async def test_a_double_barrier_begins_and_ends_together(endpoint):
    async with AsyncClient([endpoint]) as client:
        log = []

        async def work():
            for turn in range(3):
                async with AsyncDoubleBarrier(client, "round", 3):
                    log.append((turn, "in"))
                log.append((turn, "out"))

        await asyncio.gather(*(work() for _ in range(3)))
        inside = [turn for turn, what in log if what == "in"]
        assert inside == [0, 0, 0, 1, 1, 1, 2, 2, 2]
        for turn in range(3):
            assert log.index((turn, "out")) > max(at for at, each in enumerate(log) if each == (turn, "in"))
        assert not await keys(client, "round")


async def test_a_double_barrier_refuses_more_clients_and_survives_a_dead_round(endpoint):
    async with AsyncClient([endpoint]) as client, AsyncDoubleBarrier(client, "round", 1) as first:
        await client.delete("round/ready")
        with pytest.raises(Refused, match="for 1 clients, and 2 have entered"):
            await AsyncDoubleBarrier(client, "round", 1).enter()
        waiting = asyncio.create_task(AsyncDoubleBarrier(client, "round", 1).enter())
        await asyncio.wait([waiting], timeout=0.05)
        waiting.cancel()
        await asyncio.wait([waiting])
        await client.delete(first.key)  # As if it had died without leaving.
        async with asyncio.timeout(30), AsyncDoubleBarrier(client, "round", 1) as second:
            assert second.token > first.token


@pytest.mark.medium
async def test_an_item_is_done_together_with_its_results(endpoint):
    async with AsyncClient([endpoint]) as client, AsyncQueue(client, "jobs") as queue:
        await queue.put("first")
        await client.put("jobs/9000000000000000000", "from Go")
        async with queue.take() as item:
            assert (item.value, item.lost.is_set()) == (b"first", False)
            assert await keys(client, "jobs") == ["jobs/9000000000000000000"]
            await item.done(Put("results/first", "1"))
            assert item.lost.is_set()
            with pytest.raises(Lost, match="already done"):
                await item.done()
        with pytest.raises(ZeroDivisionError):
            async with queue.take() as item:
                raise ZeroDivisionError
        async with queue.take() as again:
            assert again.value == b"from Go" and again.token > item.token
        await queue.close()
        assert await keys(client, "") == ["results/first"]


async def test_items_return_when_their_worker_is_gone(endpoint):
    async with AsyncClient([endpoint]) as client:
        queue, other = AsyncQueue(client, "jobs"), AsyncQueue(client, "jobs")
        for value in ("a", "b", "c"):
            await queue.put(value)
        lost = other.take()
        await lost.wait()
        async with queue.take() as item:
            assert item.value == b"b"
        await other.close()
        async with queue.take() as item:
            assert item.value in (b"a", b"c")
        async with queue.take() as item:
            assert item.value in (b"a", b"c") and item.token > lost.token
        with pytest.raises(Lost, match="nothing was done"):
            await lost.done(Put("results/a", "twice"))
        assert await client.get("results/a") is None
        waiting = [asyncio.create_task(each.take().wait()) for each in (queue, other)]
        while len(await keys(client, "__jobs/waiting")) < 2:
            await asyncio.sleep(0.01)
        await queue.put("d")
        await queue.put("e")
        await asyncio.gather(*waiting)
        await queue.close()
        await other.close()


async def test_a_cancelled_worker_loses_no_item(endpoint):
    async with AsyncClient([endpoint]) as client, AsyncQueue(client, "jobs") as queue:
        values = []
        for number in range(10):
            await queue.put(str(number))
        for number in range(8):
            item = queue.take()
            waiting = asyncio.create_task(item.wait())
            await asyncio.sleep(number / 1000)
            waiting.cancel()
            await asyncio.wait([waiting])
            if not waiting.cancelled():
                values.append(item.value)
                await item.done()
        while len(values) < 10:
            async with queue.take() as item:
                values.append(item.value)
        assert sorted(values) == [b"%d" % number for number in range(10)]


async def test_callers_with_one_queue_get_different_items(endpoint):
    async with AsyncClient([endpoint]) as client, AsyncQueue(client, "jobs") as queue:
        for number in range(20):
            await queue.put(str(number))
        items = [queue.take() for _ in range(20)]
        await asyncio.gather(*(item.wait() for item in items))
        assert len({item.value for item in items}) == 20
        await asyncio.gather(*(item.done() for item in items))


async def test_a_counter_counts_each_change_once(endpoint, monkeypatch):
    async with AsyncClient([endpoint]) as client:
        counter = AsyncCounter(client, "visitors")
        assert await counter.get() == 0
        commit, lost = client.commit, []

        async def commit_without_answer(txn, timeout=None):
            result = await commit(txn, timeout)
            if len(lost) < 10 and len(txn.success) == 2:
                lost.append(result.succeeded)
                raise OutcomeUnknown("the reply was lost")
            return result

        monkeypatch.setattr(client, "commit", commit_without_answer)
        values = await asyncio.gather(*(counter.add(2) for _ in range(8)))
        assert sorted(values) == [2, 4, 6, 8, 10, 12, 14, 16] and True in lost
        assert await counter.add(-16) == await counter.get() == 0


async def test_a_counter_tells_that_it_has_begun_again(endpoint):
    """Its numbers can then repeat, which matters to a program that uses them as ids."""
    async with AsyncClient([endpoint]) as client:
        counter = AsyncCounter(client, "ids")
        assert await counter.add() == 1 and not counter.lost.is_set()
        await client.delete("ids")
        assert await counter.add() == 1 and "begun at 0 again" in counter.lost.reason


async def test_a_registration_that_is_never_entered_says_so(endpoint, caplog):
    async with AsyncClient([endpoint]) as client:
        AsyncRegistry(client, "forgotten").register("10.0.0.7:25")
    assert "nothing was registered at b'forgotten'" in caplog.text


async def test_a_registry_has_the_format_of_go(endpoint):
    async with AsyncClient([endpoint]) as client:
        changes = []
        async with AsyncRegistry(client, "mail", changes.append) as mail:
            async with mail.register("10.0.0.7:25", {"zone": "a"}) as registration:
                await until(mail.instances)
                (instance,) = mail.instances()
                assert (instance.address, instance.metadata) == ("10.0.0.7:25", {"zone": "a"})
                found = await client.get(registration.key)
                assert json.loads(found.value) == {"Op": 0, "Addr": "10.0.0.7:25", "Metadata": {"zone": "a"}}
                await client.put("mail/10.0.0.8:25", '{"Op":0,"Addr":"10.0.0.8:25","Metadata":null}')
                await until(lambda: len(mail.instances()) == 2)
            await until(lambda: len(mail.instances()) == 1)
            assert registration.lost.is_set() and len(changes) == 3 and not mail.lost.is_set()
        assert mail.lost.is_set()


async def test_a_callback_that_raises_is_called_again(endpoint, caplog):
    async with AsyncClient([endpoint]) as client:
        changes = []

        async def on_change(change):
            changes.append((change.key, change.value, change.previous))
            if change.value == "bad":
                raise ValueError("not a level")

        await client.put("app/level", "info")
        async with AsyncConfiguration(client, "app/", on_change) as settings:
            assert dict(settings) == {"level": "info"} and settings.get("missing", "x") == "x"
            await client.put("app/level", "bad")
            await client.delete("app/level")
            await until(lambda: len(changes) == 2)
            assert changes == [("level", "bad", "info"), ("level", None, "bad")] and not settings
            assert "not a level" in caplog.text and not settings.lost.is_set()


async def test_a_configuration_is_read_again_if_changes_were_compacted(endpoint, monkeypatch):
    async with AsyncClient([endpoint]) as client:
        read, changes = AsyncConfiguration._read, []

        async def read_and_change(settings):
            found = await read(settings)
            if not changes:
                changes.append("read")
                await client.delete("app/a")
                await client.put("app/b", "2")
                last = await client.put("app/b", "3")
                await client.compact(last.revision)
            return found

        monkeypatch.setattr(AsyncConfiguration, "_read", read_and_change)
        await client.put("app/a", "1")
        async with AsyncConfiguration(client, "app/", changes.append) as settings:
            await until(lambda: len(changes) == 3)
            assert [(each.key, each.value, each.after_gap) for each in changes[1:]] == [
                ("a", None, True),
                ("b", "3", True),
            ]
            await client.put("app/c", "4")
            await until(lambda: len(changes) == 4)
            assert dict(settings) == {"b": "3", "c": "4"} and not changes[3].after_gap


@pytest.mark.medium
def test_recipes_for_threads(endpoint):
    with Client([endpoint]) as client:
        changes, changed = [], threading.Event()

        def on_change(change):
            changes.append((change.key, client.get("app/level").value))  # A callback may use the client.
            changed.set()

        with (
            recipes.Lock(client, "lock") as lock,
            recipes.ReadWriteLock(client, "table").read() as read,
            recipes.ReadWriteLock(client, "other").write(),
            recipes.Semaphore(client, "slots", 2) as slot,
            recipes.Election(client, "chief").campaign("me") as leadership,
            recipes.DoubleBarrier(client, "round", 1),
            recipes.Configuration(client, "app/", on_change) as settings,
            recipes.Registry(client, "mail") as mail,
            mail.register("10.0.0.7:25") as registration,
            recipes.Queue(client, "jobs") as queue,
        ):
            owned = (lock, read, slot, leadership, registration)
            assert all(each.token and not each.lost.is_set() for each in owned) and slot.slot == 0
            client.put("app/level", "info")
            assert changed.wait(10) and changes == [("level", b"info")] and dict(settings) == {"level": "info"}
            queue.put("one")
            with queue.take() as item:
                assert item.value == b"one" and item.token and not item.lost.is_set()
            counter = recipes.Counter(client, "n")
            assert counter.add(5) == 5 and not counter.lost.is_set()
            barrier = recipes.Barrier(client, "gate")
            barrier.close()
            assert not barrier.lost.is_set()
            barrier.open()
            barrier.wait()


PAIRS = [
    (found, getattr(recipes, name.removeprefix("Async"))) for name, found in vars(recipes).items() if "Async" in name
]


@pytest.mark.parametrize(("original", "wrapper"), PAIRS, ids=lambda each: each.__name__)
def test_the_recipes_for_threads_have_the_same_methods(original, wrapper):
    internal = {"prefix", "pairs", "wait_until_owner", "claim"}
    names = {name for name in dir(original) if not name.startswith("_")} - internal
    assert names <= set(dir(wrapper)), f"{wrapper.__name__} lacks {names - set(dir(wrapper))}"
    arguments = [list(inspect.signature(each.__init__).parameters) for each in (original, wrapper)]
    assert wrapper.__module__ == blocking.__name__ and (arguments[0] == arguments[1] or arguments[1][1] == "wrapped")
