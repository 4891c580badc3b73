"""A transaction commits nothing if one of its writes or checks was not awaited."""

import asyncio
import inspect
from contextlib import suppress
from dataclasses import dataclass

import pytest

from ostraka.client import AsyncClient, transactions
from ostraka.errors import Conflict, NotExecuted, Refused
from ostraka.recipes import AsyncQueue, Saga
from tests.client.both_keyspaces import ON_OSTRAKA
from tests.client.both_keyspaces import client as client
from tests.client.both_keyspaces import keyspace as keyspace

pytestmark = [pytest.mark.medium, *ON_OSTRAKA]


@dataclass
class User:
    id: int
    name: str = ""


async def test_each_write_and_check_must_be_awaited(client, endpoint, keyspace):
    async with AsyncClient(endpoint, keyspace=keyspace) as other:
        users, queue, saga = other.collection("orders", User, key="id"), AsyncQueue(other, "jobs"), Saga("trips")

        @other.transactional
        async def credit(t):
            await t.put("credit")

        await queue.put("job")
        async with other.lock("lock") as lock, queue.take() as item:
            for call in (
                lambda t: t.put("credit"),
                lambda t: t.add("credit", 1),
                lambda t: t.delete("credit"),
                lambda t: t.require(lock),
                lambda t: users.within(t).put(User(1)),
                lambda t: users.within(t).put_many([User(1)]),
                lambda t: users.within(t).insert(User(1)),
                lambda t: users.within(t).update(1, name="ann"),
                lambda t: users.within(t).delete(1),
                lambda t: users.within(t).delete_many(index="id", end=5),
                lambda t: queue.put("job", transaction=t),
                lambda t: item.done(transaction=t),
                lambda t: saga.start(other, "run", transaction=t),
                credit,
            ):
                with pytest.raises(Refused, match="wrote nothing") as raised:
                    async with other.transaction() as t:
                        await t.put("debit")
                        forgotten = call(t)
                assert f"{forgotten.__name__}() has not ended: await" in str(raised.value)
                forgotten.close()
        assert await other.get("debit") is None


async def test_a_function_is_refused_at_once_even_without_other_writes(client, endpoint, keyspace):
    async with AsyncClient(endpoint, keyspace=keyspace) as other:
        forgotten = []

        @other.transactional
        async def credit(t):
            forgotten.append(t.put("credit"))

        with pytest.raises(Refused, match=r"put\(\) has not ended"):
            await credit()
        [call] = forgotten
        call.close()


async def test_a_task_must_have_ended(client, endpoint, keyspace):
    async with AsyncClient(endpoint, keyspace=keyspace) as other, other.lock("lock") as lock:
        with pytest.raises(Refused, match=r"require\(\) has not ended"):
            async with other.transaction() as t:
                await t.put("debit")
                running = asyncio.create_task(t.require(lock))
                await asyncio.sleep(0)
        await asyncio.gather(running, return_exceptions=True)
        assert await other.get("debit") is None

        async with other.transaction() as t:
            cancelled = asyncio.create_task(t.put("cancelled"))
            cancelled.cancel()
            await asyncio.gather(t.put("debit"), cancelled, return_exceptions=True)
        assert await other.get("debit") is not None


async def test_a_cancelled_task_needs_no_await(client, endpoint, keyspace):
    async with AsyncClient(endpoint, keyspace=keyspace) as other:

        @other.transactional
        async def credit(t):
            await t.put("credit")
            await asyncio.Event().wait()

        async def clear(t):
            await t.delete("limit")

        for call in (lambda t: t.delete("limit"), clear, credit):
            for has_begun in (False, True):
                async with other.transaction() as t:
                    task = asyncio.create_task(call(t))
                    if has_begun:
                        await asyncio.sleep(0)
                    await t.put("debit")
                    task.cancel()
                assert (await other.delete("debit")).deleted == 1 and await other.get("credit") is None


async def test_an_unfinished_read_does_not_refuse_the_commit(client, endpoint, keyspace):
    async with AsyncClient(endpoint, keyspace=keyspace) as other:
        users = other.collection("orders", User, key="id")
        for read in (
            lambda t: t.get("limit"),
            lambda t: t.get_prefix("limit"),
            lambda t: t.range("limit"),
            lambda t: users.within(t).get(1),
            lambda t: users.within(t).get_many([1, 2]),
            lambda t: users.within(t).find(id=1),
            lambda t: users.within(t).count(),
            lambda t: users.within(t).page(1),
            lambda t: users.within(t).where(id=1).count(),
            lambda t: users.within(t).where(id=1).first(),
            lambda t: users.within(t).where(id=1).page(1),
        ):
            for has_begun in (False, True):
                async with other.transaction() as t:
                    await t.put("debit")
                    task = asyncio.create_task(read(t))
                    if has_begun:
                        await asyncio.sleep(0)
                    assert not task.done()
                with suppress(NotExecuted):
                    await task
                assert (await other.delete("debit")).deleted == 1


async def test_a_read_that_ends_during_the_commit_loses_no_addition(client, endpoint, keyspace, monkeypatch):
    async def write_after_a_delay(*arguments):  # As for the lease of a TTL.
        await read
        await other.put("count", "10")
        return await write_with_ttls(*arguments)

    write_with_ttls = transactions.write_with_ttls
    monkeypatch.setattr(transactions, "write_with_ttls", write_after_a_delay)
    async with AsyncClient(endpoint, keyspace=keyspace) as other:
        with pytest.raises(Conflict):
            async with other.transaction() as t:
                await t.add("count", 1)
                read = asyncio.create_task(t.get("count"))
                await asyncio.sleep(0)
        assert (await other.get("count")).value == b"10"


async def test_decorators_recognize_coroutine_functions(client, endpoint, keyspace):
    async with AsyncClient(endpoint, keyspace=keyspace) as other:

        class Account:
            @other.transactional
            async def credit(self, t):
                await t.put("credit")

        t, users = other.transaction(), other.collection("orders", User, key="id")
        for function in (Account.credit, Account().credit, t.put, t.add, users.put, AsyncQueue(other, "jobs").put):
            assert inspect.iscoroutinefunction(function)
        assert not inspect.iscoroutinefunction(client.collection("orders", User, key="id").put)
