"""`get_many` and `insert_many` have the results of loops of `get` and `insert`."""

import asyncio
from dataclasses import dataclass, field
from uuid import UUID, uuid4

import pytest

from ostraka.client import AsyncClient, unique
from ostraka.client.collections import many_keys
from ostraka.errors import AlreadyExists, Conflict, PartlyStored, Refused
from tests.client.collections.counting import counted_requests
from tests.client.collections.one_member import client as client
from tests.client.collections.one_member import cluster as cluster

pytestmark = pytest.mark.medium


@dataclass
class Order:
    id: int
    email: str | None = None


@dataclass
class OrderWithToken(Order):
    token: UUID = field(default_factory=uuid4)


def orders_of(client, row_class=Order):
    return client.collection("orders", row_class, key="id", indexes=[unique("email")])


def test_rows_come_in_the_order_of_their_keys_at_one_revision(client, monkeypatch):
    orders, read = orders_of(client), many_keys._values
    orders.insert_many(map(Order, range(0, 200, 2)))
    keys = [*reversed(range(300)), 4, "4"]
    expected = [Order(int(key)) if int(key) in range(0, 200, 2) else None for key in keys]
    with counted_requests(client) as requests:
        assert orders.get_many(iter(keys)) == expected
    assert len(requests) == 3

    async def read_and_delete(t, some):
        values = await read(t, some)
        await client._wrapped.delete(prefix="orders/")
        return values

    monkeypatch.setattr(many_keys, "_values", read_and_delete)
    with counted_requests(client) as requests:
        assert orders.get_many(keys) == expected
    assert len(requests) < 10 and orders.get_many([]) == [] and orders.get_many([2]) == [None]


def test_a_transaction_sees_its_writes_and_depends_on_missing_rows(client):
    orders = orders_of(client)
    orders.put_many([Order(1), Order(2)])
    for is_first_read in (True, False):
        with pytest.raises(Conflict), client.transaction() as t:
            if not is_first_read:
                orders.within(t).get(1)
            assert orders.within(t).get_many([1, 9]) == [Order(1), None]
            orders.within(t).delete(1)
            orders.within(t).insert_many([Order(3)])
            orders.insert(Order(9))
            assert orders.within(t).get_many([1, 2, 3, 9]) == [None, Order(2), Order(3), None]
        orders.delete(9)


def test_get_many_completes_rows_and_refuses_mistakes(cluster):
    client = cluster.client()
    orders_of(client).put(Order(1))
    orders = orders_of(client, OrderWithToken)
    assert orders.get_many([1, 1]) == 2 * [orders.get(1)]
    for one_key in ("12", 12):
        with pytest.raises(TypeError, match="a list of keys"):
            orders.get_many(one_key)
    with pytest.raises(Refused, match="has the key id"):
        client.collection("orders", Order, key="email").get_many(["a", "b"])


def test_insert_many_stops_at_an_existing_row(cluster):
    client = cluster.client()
    orders = orders_of(client)
    orders.insert(Order(0, "taken"))
    for number, refused in enumerate([Order(0), Order(2), Order(99, "taken")], 1):
        with pytest.raises(PartlyStored, match="insert_many has stored the first 1 rows, and no others") as raised:
            orders.insert_many([Order(number), refused, Order(50)])
        assert isinstance(raised.value.__cause__, AlreadyExists)
    with pytest.raises(AlreadyExists, match="has the row 0 already"), client.transaction() as t:
        orders.within(t).insert_many([Order(50), Order(0)])
    assert list(orders.scan()) == [Order(0, "taken"), Order(1), Order(2), Order(3)]


def test_with_asyncio(cluster):
    async def rows():
        yield Order(1)

    async def run():
        async with AsyncClient(cluster.endpoints) as client:
            orders = orders_of(client)
            assert await orders.insert_many(rows()) == 1
            assert await orders.get_many([2, 1]) == [None, Order(1)]
            await orders.drop()
            assert await orders.count() == 0

    asyncio.run(run())
