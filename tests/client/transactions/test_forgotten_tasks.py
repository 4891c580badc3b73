"""A task that still waits for a read may write next. So the commit is refused, or it would be half a transaction."""

import asyncio
from dataclasses import dataclass

import pytest

from ostraka.client import AsyncClient
from ostraka.errors import Refused

pytestmark = pytest.mark.parametrize("cluster", ["ostraka"], indirect=True)


@dataclass
class User:
    id: int


async def credit(t, read):
    await read()
    await t.put("credit")


def ways_to_read(t, users):
    return [
        lambda: t.get("bob"),
        lambda: t.get_prefix("bob"),
        lambda: anext(t.scan(prefix="bob")),
        lambda: users.within(t).get(1),
        lambda: users.within(t).get_many([1, 2]),
        lambda: users.within(t).where(id=1).first(),
        lambda: asyncio.gather(t.get("bob"), t.get("carol")),
        lambda: asyncio.wait_for(t.get("bob"), 5),
        lambda: asyncio.wait([asyncio.create_task(t.get("bob"))]),
    ]


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_task_that_waits_for_its_read_refuses_the_commit_unless_it_is_cancelled(endpoint, is_cancelled):
    async with AsyncClient(endpoint) as client:
        users, tasks = client.collection("users", User, key="id"), []

        @client.transactional
        async def pay(t, way):
            await t.put("debit")
            tasks.append(asyncio.create_task(credit(t, ways_to_read(t, users)[way])))
            await asyncio.sleep(0)
            if is_cancelled:
                tasks[-1].cancel()

        for way in range(len(ways_to_read(None, users))):
            if is_cancelled:
                await pay(way)
            else:
                with pytest.raises(Refused, match=r"wrote nothing, since the task of credit\(\) still waits"):
                    await pay(way)
            await asyncio.gather(*tasks, return_exceptions=True)
            assert (await client.delete("debit")).deleted == is_cancelled and await client.get("credit") is None


@pytest.mark.parametrize("wrap", [lambda read: read, asyncio.create_task], ids=["coroutine", "task"])
async def test_a_task_that_waits_for_a_given_read_refuses_the_commit(endpoint, wrap):
    async with AsyncClient(endpoint) as client:
        with pytest.raises(Refused, match="still waits"):
            async with client.transaction() as t:
                await t.put("debit")
                read = wrap(t.get("bob"))
                task = asyncio.create_task(credit(t, lambda: read))
                await asyncio.sleep(0)
        await asyncio.gather(task, return_exceptions=True)
        assert await client.get("debit") is None


async def test_reads_without_a_waiting_task_refuse_nothing(endpoint):
    async with AsyncClient(endpoint) as client:
        users = client.collection("users", User, key="id")
        async with client.transaction() as t:
            await t.put("debit")
            forgotten = t.get("bob")
            gathered = asyncio.gather(t.get("bob"), users.within(t).get(1), return_exceptions=True)
            _, [alone] = await asyncio.wait([asyncio.create_task(users.within(t).find(id=1))], timeout=0)
            assert not gathered.done()
        forgotten.close()
        await asyncio.gather(gathered, alone, return_exceptions=True)
        assert await client.get("debit") is not None
