"""Collections on a real member, in both kinds of keyspace."""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from functools import partial
from uuid import UUID

import msgspec
import pydantic
import pytest

from ostraka.cli.__main__ import main
from ostraka.client import AsyncClient, Client, unique
from ostraka.client.collections import indexes
from ostraka.errors import AlreadyExists, Conflict, Refused
from tests.conftest import CONSENSUS

pytestmark = [pytest.mark.process, pytest.mark.parametrize("cluster", ["ostraka"], indirect=True)]


@dataclass
class Order:
    id: int
    customer: str = "ann"
    email: str | None = None


@dataclass
class OlderOrder:
    id: int


@dataclass
class AsDataclass:
    shop_id: UUID
    at: datetime
    price: Decimal | None


class AsStruct(msgspec.Struct, rename="camel"):
    shop_id: UUID
    at: datetime
    price: Decimal | None


class AsModel(pydantic.BaseModel, validate_by_name=True):
    shop_id: UUID = pydantic.Field(alias="shop")
    at: pydantic.AwareDatetime
    price: Decimal | None


@pytest.fixture(params=["default", "rows"])
def keyspace(request, endpoint, monkeypatch):
    monkeypatch.setattr(indexes, "STEP_ROWS", 3)
    if request.param != "default":
        if CONSENSUS == "pbft":
            pytest.skip("PBFT clusters have no sharded keyspaces")
        main(
            ["keyspace", "create", "rows", "--sharded", "--split", "orders/@r", "--endpoints", endpoint]
        )  # Or it exists.
    return request.param


@pytest.fixture
def client(endpoint, keyspace):
    with Client(endpoint, keyspace=keyspace) as connected:
        connected.delete(prefix="")
        yield connected


def orders_of(client, *declared):
    return client.collection("orders", Order, key="id", indexes=declared)


def ids(rows):
    return [row.id for row in rows]


def test_rows_and_indexes_change_together(client):
    orders = orders_of(client, "customer", unique("email"))
    with orders.watch() as changes:
        orders.insert(first := Order(1, "ann", "a@x"))
        orders.put(second := Order(1, "bob", "b@x"))
        assert orders.get(1) == second and orders.find(customer="bob") == orders.find(email="b@x") == [second]
        assert orders.find(customer="ann") == orders.find(email="a@x") == orders.find(customer="bo") == []
        assert json.loads(client.get("orders/@row/p500:1#").value) == {"id": 1, "customer": "bob", "email": "b@x"}
        assert (orders.delete(1), orders.delete(1), orders.get(1)) == (second, None, None)
        seen = [next(changes) for _ in range(3)]
    assert [(each.previous, each.row) for each in seen] == [(None, first), (first, second), (second, None)]
    assert [pair.key for pair in client.scan(prefix="")] == [b"orders/@schema"]


def test_a_refused_row_leaves_nothing_in_its_transaction(client):
    orders = orders_of(client, "customer", unique("email"))
    with client.transaction() as t:
        for row in (Order(1, email="a@x"), Order(2), Order(3)):
            orders.within(t).insert(row)
        for row in (Order(1), Order(4, email="a@x")):
            with pytest.raises(AlreadyExists):
                orders.within(t).insert(row)
        assert ids(orders.within(t).find(customer="ann")) == [1, 2, 3] and orders.get(1) is None
    assert ids(orders.find(customer="ann")) == [1, 2, 3] and ids(orders.find(email=None)) == [2, 3]


async def test_one_of_concurrent_inserts_gets_a_unique_value(client, endpoint, keyspace):
    async def race(orders, numbers):
        inserts = [orders.insert(Order(number, email=str(numbers))) for number in numbers]
        results = await asyncio.gather(*inserts, return_exceptions=True)
        assert sorted(type(each).__name__ for each in results) == ["AlreadyExists"] * 4 + ["NoneType"]

    async with AsyncClient(endpoint, keyspace=keyspace) as other:
        orders = orders_of(other, unique("email"))
        await race(orders, range(5))
        async with other.transaction() as t:
            await race(orders.within(t), range(5, 10))


@pytest.mark.parametrize("kind", [AsDataclass, AsStruct, AsModel])
def test_each_kind_of_class_keeps_its_values_and_their_order(client, kind):
    sales = client.collection("sales", kind, key=("shop_id", "at"), indexes=["price"])
    noon, shop = datetime(2026, 1, 1, 12, tzinfo=UTC), UUID(int=7)
    late = kind(shop_id=shop, at=noon, price=Decimal("9.50"))
    early = kind(shop_id=shop, at=datetime(2026, 1, 1, 13, tzinfo=timezone(timedelta(hours=5))), price=Decimal(10))
    sales.put(late)
    sales.put(early)
    assert list(sales.scan(prefix=shop)) == sales.find(shop_id=shop) == [early, late]
    assert list(sales.scan(index="price")) == [late, early]
    assert sales.get((shop, noon)) == late and sales.find(price=9.5) == [late]


def test_ranges_and_pages(client):
    orders = orders_of(client, ("customer", "id"))
    for number in range(-3, 11):
        orders.put(Order(number, "ab"[number % 2]))
    for selection, expected in (
        ({}, range(-3, 11)),
        ({"start": -1, "end": 10}, range(-1, 10)),
        ({"start": 5, "end": 2}, ()),
        ({"index": "customer", "prefix": "a", "start": ("a", 1)}, (2, 4, 6, 8, 10)),
    ):
        for reverse in (False, True):
            read = partial(orders.page, 2, reverse=reverse, **selection)
            pages = [read()]
            while pages[-1].cursor:
                pages.append(read(cursor=pages[-1].cursor))
            assert ids(orders.scan(reverse=reverse, **selection)) == sorted(expected, reverse=reverse)
            assert [row.id for page in pages for row in page.items] == sorted(expected, reverse=reverse)
    assert ids(orders.page(1, cursor="00", start=4).items) == [4], "no cursor leads out of the selection"


def test_a_program_updates_an_index_that_it_does_not_know(client):
    older, orders = client.collection("orders", OlderOrder, key="id"), orders_of(client, "customer")
    for number in range(8):
        older.put(OlderOrder(number))
    with pytest.raises(Conflict), client.transaction() as t:
        older.within(t).put(OlderOrder(8))
        assert ids(orders.find(customer="ann")) == [*range(8)]
    older.put(OlderOrder(9))
    older.delete(0)
    assert ids(orders.find(customer="ann")) == [*range(1, 8), 9]
    orders.drop_index("customer")
    older.put(OlderOrder(10))
    assert client.get_prefix("orders/").count == client.get_prefix("orders/@row/").count + 1


def test_an_incomplete_index_is_not_used(client):
    plain, orders = orders_of(client), orders_of(client, unique("email"))
    for number in range(8):
        plain.put(Order(number, email=str(number % 7)))
    with pytest.raises(Refused, match=r"can't be built.*same email"):
        orders.find(email="0")
    plain.put(replace(plain.get(7), email="7"))
    plain.put(Order(1, email="8"))
    orders.put(Order(9, email="9"))
    assert ids(orders.scan(index="email")) == [0, 2, 3, 4, 5, 6, 7, 1, 9]


def test_mistakes_name_their_cause(client):
    orders = orders_of(client)
    orders.put(Order(1))
    client.put("orders/@row/n#", "no JSON")
    for mistake, error, text in (
        (lambda: orders.put(Order(2, 3)), ValueError, "no valid Order.*customer"),
        (lambda: orders.put({"id": 2}), TypeError, "are Order, not dict"),
        (lambda: orders.get(0), ValueError, "orders/@row/n#"),
        (lambda: orders.get((1, 2)), ValueError, "does not fit"),
        (lambda: orders.find(customer="ann"), ValueError, "no index"),
        (lambda: orders.page(1, customer="ann"), TypeError, "not by customer"),
        (lambda: orders.page(1, cursor="?"), ValueError, "not the cursor"),
        (lambda: orders_of(client, "name"), ValueError, "no field 'name'"),
        (lambda: client.collection("orders", dict, key="id"), TypeError, "rows are dataclasses"),
        (lambda: client.collection("orders", Order, key="email").put(Order(2)), ValueError, "can't be None"),
        (lambda: client.collection("orders", Order, key="customer").put(Order(2)), Refused, "has the key id"),
    ):
        with pytest.raises(error, match=text):
            mistake()


class Login(pydantic.BaseModel):
    id: int = 1
    passwords: list[pydantic.SecretStr] = []
    key: pydantic.SecretBytes | None = None
    cache: str = pydantic.Field("", exclude=True)


@dataclass
class Visit:
    id: int
    login: Login | None = None
    score: float | None = None


def test_a_row_that_would_lose_a_value_is_refused(client):
    for row, reason in (
        (Login(passwords=["a"]), r"secret at `\$.passwords\[0\]`"),
        (Visit(1, Login(key=b"a")), r"secret at `\$.login.key`"),
        (Visit(1, score=float("inf")), r"inf at `\$.score`"),
    ):
        with pytest.raises(ValueError, match=reason):
            client.collection("visits", type(row), key="id").put(row)
    visits = client.collection("visits", Visit, key="id")
    visits.insert(Visit(1, Login(id=2, cache="omitted on purpose")))
    assert visits.get(1) == Visit(1, Login(id=2))
