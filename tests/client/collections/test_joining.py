"""In a transaction's function, block or step, a call of the same client's collections is a part of that transaction."""

import asyncio
import contextvars
import gc
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, replace
from typing import Annotated

import pytest
from fastapi import Depends, FastAPI

from ostraka.client import AsyncClient, Client
from ostraka.client.collections import lookup
from ostraka.errors import Conflict, NotExecuted, Refused, Undone
from ostraka.recipes import AsyncConfiguration, Saga

pytestmark = pytest.mark.parametrize("cluster", ["ostraka"], indirect=True)


@dataclass
class Order:
    id: int
    total: int = 0


class Failure(Exception):
    pass


WRITES = [
    lambda orders: orders.put(Order(2)),
    lambda orders: orders.insert(Order(2)),
    lambda orders: orders.put_many([Order(2)]),
    lambda orders: orders.insert_many([Order(2)]),
    lambda orders: orders.update(1, total=5),
    lambda orders: orders.delete(1),
    lambda orders: orders.delete_many(index="id", end=9),
    lambda orders: orders.where(total=0).delete(),
    lambda orders: orders.where(lambda order: True).delete(),
]
READS = [
    lambda orders: orders.get(2),
    lambda orders: orders.get_many([2]),
    lambda orders: orders.find(total=0),
    lambda orders: orders.find(lambda order: True),
    lambda orders: orders.count(),
    lambda orders: orders.page(5),
    lambda orders: orders.where(total=0).count(),
    lambda orders: orders.where(id=2).first(),
    lambda orders: orders.where(total=0).page(5),
]
LOOPS = [
    lambda orders: orders.scan(),
    lambda orders: orders.where(total=0),
    lambda orders: orders.where(total=0).values("id"),
]


def orders_of(client, name="orders"):
    return client.collection(name, Order, key="id", indexes=["total"])


@pytest.fixture
def client(endpoint):
    with Client(endpoint) as client:
        yield client


@pytest.fixture
def orders(client):
    orders = orders_of(client)
    orders.put(Order(1))
    return orders


@pytest.fixture
def stored(endpoint):
    """A function that returns the ids of the orders, as another client sees them."""
    with Client(endpoint) as other:
        yield lambda name="orders": [order.id for order in orders_of(other, name).scan()]


def test_each_write_is_discarded_with_its_block_or_function(client, orders):
    @client.transactional
    def fail(t, write):
        write(orders)
        assert orders.within(t).find() != [Order(1)]
        raise Failure

    for write in WRITES:
        with pytest.raises(Failure):
            fail(write)
        with client.transaction() as t, pytest.raises(Failure):
            fail(t, write)
        with pytest.raises(Failure), client.transaction():
            write(orders)
            raise Failure
        assert orders.find() == [Order(1)]


def test_each_read_sees_the_transaction(client, orders):
    before = [read(orders) for read in READS]
    with client.transaction() as t:
        orders.put(Order(2))
        for read, old in zip(READS, before, strict=True):
            assert read(orders) == read(orders.within(t)) != old
        assert [len(list(loop(orders))) for loop in LOOPS] == [2, 2, 2]


async def test_each_call_joins_with_asyncio(endpoint):
    async with AsyncClient(endpoint) as client:
        orders = orders_of(client)
        await orders.put(Order(1))

        @client.transactional
        async def fail(t, write):
            await write(orders)
            assert await orders.within(t).find() != [Order(1)]
            raise Failure

        for write in WRITES:
            with pytest.raises(Failure):
                await fail(write)
            async with client.transaction() as t:
                with pytest.raises(Failure):
                    await fail(t, write)
            assert await orders.find() == [Order(1)]
        before = [await read(orders) for read in READS]
        async with client.transaction() as t:
            await orders.put(Order(2))
            for read, old in zip(READS, before, strict=True):
                assert await read(orders) == await read(orders.within(t)) != old
            assert [len([row async for row in loop(orders)]) for loop in LOOPS] == [2, 2, 2]
        with pytest.raises(Refused, match=r"put\(\) has not ended"):
            async with client.transaction():
                forgotten = orders.put(Order(3))
        forgotten.close()


async def test_concurrent_deposits_lose_no_update(endpoint):
    async with AsyncClient(endpoint) as client:
        orders = orders_of(client)
        await orders.put_many([Order(1), Order(2)])

        async def add(key, amount):
            order = await asyncio.wait_for(orders.get(key), 60)
            await orders.update(key, total=order.total + amount)

        @client.transactional
        async def deposit(t, amount):
            await asyncio.gather(add(1, amount), add(2, amount))

        await asyncio.gather(deposit(10), deposit(5))
        assert await orders.find() == [Order(1, 15), Order(2, 15)]


def test_the_innermost_transaction_counts(client, orders, stored):
    @client.transactional
    def put(t, key):
        orders.put(Order(key))

    with pytest.raises(Failure), client.transaction() as outer:
        with client.transaction():
            orders.put(Order(2))
            orders.within(outer).put(Order(3))
            put(outer, 4)
        put(5)
        orders.put(Order(6))
        raise Failure
    assert stored() == [1, 2, 5]


def test_other_threads_and_clients_are_free(client, orders, endpoint, stored):
    with Client(endpoint) as other, ThreadPoolExecutor() as pool, pytest.raises(Failure), client.transaction():
        orders_of(other).put(Order(2))
        pool.submit(contextvars.copy_context().run, orders.put, Order(3)).result()  # As `asyncio.to_thread` does.
        with other.transaction():
            orders.put(Order(4))
        client.put("key", "value")
        raise Failure
    assert stored() == [1, 2, 3]
    assert client.get("key") is not None


def test_rewrites_with_their_functions_and_drop_stay_outside(client, orders, stored):
    copies, dropped = orders_of(client, "copies"), orders_of(client, "dropped")
    dropped.put(Order(1))

    def copy(order):
        copies.put(Order(order.total))
        return replace(order, total=order.total + 1)

    with pytest.raises(Failure), client.transaction():
        orders.rewrite("copy", copy)
        orders.where(total=1).rewrite(copy)
        dropped.drop()
        orders.put(Order(2))
        raise Failure
    assert (orders.find(), stored("copies"), stored("dropped")) == ([Order(1, 2)], [0, 1], [])


def test_selections_and_loops_may_outlive_a_block(client, orders, stored, monkeypatch):
    monkeypatch.setattr(lookup, "READ_ROWS", 1)
    orders.put(Order(2))
    earlier = orders.scan()
    with client.transaction():
        selection, later = orders.where(id=2), [iter(loop(orders)) for loop in LOOPS]
        begun = orders.scan()
        assert next(earlier) == next(begun) == Order(1)
    assert list(earlier) == [Order(2)]
    assert [len(list(loop)) for loop in later] == [2, 2, 2]
    with pytest.raises(NotExecuted):
        list(begun)
    with pytest.raises(Failure), client.transaction():
        assert selection.delete() == 1
        raise Failure
    assert selection.delete() == 1
    assert stored() == [1]


def test_the_consumer_of_a_generator_is_outside_of_its_block(client, orders, stored):
    def numbers():
        with client.transaction():
            orders.put(Order(2))
            yield 3
            orders.put(Order(4))
            yield 5

    generator = numbers()
    orders.put(Order(next(generator)))
    orders.put(Order(next(generator)))
    contextvars.copy_context().run(generator.close)
    orders.put(Order(6))
    assert stored() == [1, 3, 5, 6]


@pytest.fixture
def transaction(client):
    with client.transaction() as t:
        yield t


def test_a_test_is_outside_of_the_block_of_its_fixture(transaction, orders, stored):
    orders.within(transaction).put(Order(2))
    assert stored() == [1]


def test_a_context_manager_includes_its_body(client, orders, stored):
    @contextmanager
    def unit_of_work():
        with ExitStack() as stack:
            yield stack.enter_context(client.transaction())

    with pytest.raises(Failure), unit_of_work():
        orders.put(Order(2))
        raise Failure

    def numbers():
        with unit_of_work():
            yield 3

    for number in numbers():
        orders.put(Order(number))
        break
    assert stored() == [1, 3]


async def test_generators_and_context_managers_with_asyncio(endpoint):
    async with AsyncClient(endpoint) as client:
        orders = orders_of(client)

        async def numbers():
            async with client.transaction():
                await orders.put(Order(1))
                yield 2

        generator = numbers()
        await orders.put(Order(await anext(generator)))
        await asyncio.ensure_future(generator.aclose())
        await orders.put(Order(3))
        with pytest.raises(Failure):
            async with AsyncExitStack() as stack:
                await stack.enter_async_context(asynccontextmanager(numbers)())
                await orders.put(Order(4))
                raise Failure
        assert await orders.find() == [Order(2), Order(3)]


@pytest.mark.medium
@pytest.mark.real("FastAPI runs blocking functions in a pool of threads")
async def test_dependencies_of_fastapi_lose_no_write(client, endpoint, stored):
    app = FastAPI()

    def blocking_transaction():
        with client.transaction() as t:
            yield t

    async def async_transaction():
        async with async_client.transaction() as t:
            yield t

    @app.post("/blocking/{key}")
    def put_blocking(key: int, t: Annotated[object, Depends(blocking_transaction)]):
        orders_of(client).put(Order(key))
        orders_of(client, "within").within(t).put(Order(key))
        if key % 2:
            raise Failure

    @app.post("/async/{key}", dependencies=[Depends(async_transaction)])
    async def put_async(key: int):
        await orders_of(async_client).put(Order(key))
        if key % 2:
            raise Failure

    async def ignore(message):
        pass

    async with AsyncClient(endpoint) as async_client:
        for path in ("/blocking/1", "/blocking/2", "/async/3", "/async/4"):
            with suppress(Failure):
                await app(
                    {"type": "http", "method": "POST", "path": path, "query_string": b"", "headers": []}, None, ignore
                )
    assert (stored(), stored("within")) == ([1, 2, 4], [2])


async def test_a_task_is_free_after_a_commit_but_cannot_write_after_a_failure(endpoint):
    async with AsyncClient(endpoint) as client:
        orders, has_ended = orders_of(client), asyncio.Event()

        async def put_later(key):
            await has_ended.wait()
            await orders.get(key)
            await orders.put(Order(key))

        async with client.transaction():
            committed = asyncio.create_task(put_later(1))
        with pytest.raises(Failure):
            async with client.transaction():
                failed = asyncio.create_task(put_later(2))
                raise Failure
        has_ended.set()
        await committed
        with pytest.raises(NotExecuted, match="nothing was written"):
            await failed
        assert await orders.find() == [Order(1)]


async def test_only_the_task_of_the_last_attempt_writes(endpoint):
    async with AsyncClient(endpoint) as client, AsyncClient(endpoint) as other:
        orders, copies, tasks = orders_of(client), orders_of(client, "copies"), []
        await orders.put(Order(1))

        async def copy(key):  # It begins during the commit.
            await copies.put(Order(key, (await orders.get(1)).total))

        @client.transactional
        async def change(t):
            await orders.update(1, total=7)
            if not tasks:
                await orders_of(other).update(1, total=3)
            tasks.append(asyncio.create_task(copy(len(tasks))))

        await change()
        first, last = await asyncio.gather(*tasks, return_exceptions=True)
        assert (type(first), last, await copies.find()) == (NotExecuted, None, [Order(1, 7)])


def test_a_plain_read_can_make_a_block_conflict(client, orders, endpoint):
    with Client(endpoint) as other, pytest.raises(Conflict), client.transaction():
        orders.get(1)
        orders_of(other).update(1, total=5)
        orders.put(Order(2))


def test_a_context_does_not_keep_an_ended_transaction(client, orders):
    with client.transaction() as t:
        orders.put(Order(2))
        context, transaction = contextvars.copy_context(), weakref.ref(t._wrapped)
    del t
    gc.collect()
    assert transaction() is None
    assert context.run(orders.delete, 2) == Order(2)


async def test_the_callback_of_a_recipe_that_began_in_a_block_is_outside(endpoint):
    async with AsyncClient(endpoint) as client, AsyncExitStack() as stack:
        orders, is_stored = orders_of(client), asyncio.Event()

        async def on_change(change):
            await orders.put(Order(1))
            is_stored.set()

        with pytest.raises(Failure):
            async with client.transaction():
                await stack.enter_async_context(AsyncConfiguration(client, "settings/", on_change=on_change))
                await client.put("settings/color", "red")
                await is_stored.wait()
                raise Failure
        assert await orders.find() == [Order(1)]


def saga_of(name, function):
    saga = Saga(name, attempts=1)
    function.__name__ = "book"
    saga.step(function)
    return saga


@pytest.mark.parametrize("is_async", [False, True])
def test_a_step_has_its_own_transaction_or_none(client, orders, stored, is_async):
    def book(step, t):
        orders.put(Order(step.data))
        assert orders.find(total=0)[-1] == Order(step.data)
        if step.data == 2:
            raise Failure

    async def book_async(step, t):
        book(step, t)

    saga = saga_of("book", book_async if is_async else book)
    with pytest.raises(Failure), client.transaction():
        with pytest.raises(Undone, match="Failure"):
            saga.run(client, "2", 2)
        saga.run(client, "3", 3)
        saga_of("plain", lambda step: orders.put(Order(4))).run(client, "4", 4)
        raise Failure
    assert stored() == [1, 3, 4]


async def test_a_step_has_its_own_transaction_or_none_with_asyncio(endpoint):
    async with AsyncClient(endpoint) as client:
        orders = orders_of(client)

        async def plain(step):
            await orders.put(Order(step.data))

        async def book(step, t):
            await asyncio.create_task(plain(step))
            if step.data == 2:
                raise Failure

        saga = saga_of("book", book)
        with pytest.raises(Failure):
            async with client.transaction():
                with pytest.raises(Undone, match="Failure"):
                    await saga.run(client, "2", 2)
                await saga.run(client, "3", 3)
                await saga_of("plain", plain).run(client, "4", 4)
                raise Failure
        assert await orders.find() == [Order(3), Order(4)]
