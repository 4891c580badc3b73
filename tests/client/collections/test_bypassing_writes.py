"""In a function that gets a transaction, a collection's write without `within` is refused."""

import asyncio
import contextvars
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from ostraka.client import AsyncClient, Client
from ostraka.errors import Refused, Undone
from ostraka.recipes import Saga
from tests.virtual.cluster import virtual_cluster


@dataclass
class Order:
    id: int
    total: int = 0


WRITES = [
    lambda orders: orders.put(Order(2)),
    lambda orders: orders.insert(Order(2)),
    lambda orders: orders.put_many([Order(2)]),
    lambda orders: orders.insert_many([Order(2)]),
    lambda orders: orders.update(1, total=5),
    lambda orders: orders.delete(1),
    lambda orders: orders.delete_many(index="id", end=9),
    lambda orders: orders.where(total=0).delete(),
]
REFUSAL = r"orders.*within\(t\)"


@pytest.fixture
def member(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(1)
        yield cluster


@pytest.mark.medium
def test_each_write_of_a_function_needs_its_transaction(member):
    client = member.client()
    orders = client.collection("orders", Order, key="id")
    orders.put(Order(1))

    @client.transactional
    def bypass(t, write):
        write(orders)

    @client.transactional
    def after_inner_function(t, write):
        client.transactional(lambda _: None)(t)
        write(orders)

    for write in WRITES:
        for function in (bypass, after_inner_function):
            with pytest.raises(Refused, match=REFUSAL):
                function(write)
        with pytest.raises(Refused, match=REFUSAL), client.transaction() as t:
            bypass(t, write)
    assert list(orders.scan()) == [Order(1)]
    orders.put(Order(2))


@pytest.mark.medium
def test_other_threads_clients_and_transactions_are_free(member):
    client = member.client()
    orders, elsewhere = (one.collection("orders", Order, key="id") for one in (client, member.client()))

    @client.transactional
    def fail(t):
        orders.within(t).put(Order(1))
        assert orders.get(1) is None
        elsewhere.put(Order(2))
        with ThreadPoolExecutor() as pool:
            pool.submit(contextvars.copy_context().run, orders.put, Order(3)).result()
        with client.transaction() as other:
            orders.within(other).put(Order(4))
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()
    assert [order.id for order in orders.scan()] == [2, 3, 4]


@pytest.mark.medium
@pytest.mark.parametrize("cluster", ["ostraka"], indirect=True)
async def test_with_asyncio_other_tasks_and_the_function_of_a_rewrite_are_free(endpoint):
    async with AsyncClient(endpoint) as client:
        orders, copies = (client.collection(name, Order, key="id") for name in ("orders", "copies"))
        await orders.put(Order(1))

        @client.transactional
        async def bypass(t, write):
            await write(orders)

        for write in WRITES:
            with pytest.raises(Refused, match=REFUSAL):
                await bypass(write)
            with pytest.raises(Refused, match=REFUSAL):
                async with client.transaction() as t:
                    await bypass(t, write)
        await bypass(lambda orders: asyncio.create_task(orders.put(Order(3))))

        async def copy(order):
            await copies.put(order)
            return order

        await orders.rewrite("copy", copy)
        assert await copies.find() == [Order(1), Order(3)]


def saga_of(name, function):
    saga = Saga(name, attempts=1)
    function.__name__ = "book"
    saga.step(function)
    return saga


@pytest.mark.parametrize("cluster", ["ostraka"], indirect=True)
def test_a_step_with_a_transaction_needs_it_for_each_write(endpoint):
    with Client(endpoint) as client:
        orders = client.collection("orders", Order, key="id")
        with pytest.raises(Undone, match=REFUSAL):
            saga_of("bypass", lambda step, t: orders.put(Order(1))).run(client, "1", {})
        saga_of("within", lambda step, t: orders.within(t).put(Order(2))).run(client, "1", {})
        saga_of("plain", lambda step: orders.put(Order(3))).run(client, "1", {})
        assert orders.find() == [Order(2), Order(3)]


@pytest.mark.parametrize("cluster", ["ostraka"], indirect=True)
async def test_an_async_step_with_a_transaction_needs_it_for_each_write_of_its_task(endpoint):
    async with AsyncClient(endpoint) as client:
        orders = client.collection("orders", Order, key="id")

        async def bypass(step, t):
            await orders.put(Order(1))

        async def free(step, t):
            await orders.within(t).put(Order(2))
            await asyncio.create_task(copies.put(Order(3)))

        copies = client.collection("copies", Order, key="id")
        with pytest.raises(Undone, match=REFUSAL):
            await saga_of("bypass", bypass).run(client, "1", {})
        await saga_of("free", free).run(client, "1", {})
        assert (await orders.find(), await copies.find()) == ([Order(2)], [Order(3)])
