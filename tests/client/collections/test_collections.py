"""Collections on a real member, in both kinds of keyspace."""

from __future__ import annotations

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple, dataclass, replace
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from functools import partial
from ipaddress import IPv4Address
from random import Random
from typing import Annotated
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from ostraka.client import AsyncClient, unique
from ostraka.errors import AlreadyExists, Conflict, Refused
from tests.client.both_keyspaces import ON_OSTRAKA
from tests.client.both_keyspaces import client as client
from tests.client.both_keyspaces import keyspace as keyspace
from tests.client.proxy import Proxy
from tests.client.typed_json.records import record
from tests.timeouts import DURING_FAULTS

pytestmark = ON_OSTRAKA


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
    assert [pair.key for pair in client.scan(prefix="")] == [b"orders/@forms", b"orders/@schema"]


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


@pytest.mark.medium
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
    early = orders.page(1).cursor
    assert ids(orders.page(1, cursor=early, start=4).items) == [4], "no cursor leads out of the selection"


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
    assert client.get_prefix("orders/").count == client.get_prefix("orders/@row/").count + 2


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
        (lambda: orders.count(index="customer"), ValueError, "no index"),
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
        (Visit(1, Login(cache="a")), "Login.cache has exclude=True"),
    ):
        with pytest.raises(ValueError, match=reason):
            client.collection("visits", type(row), key="id").put(row)
    visits = client.collection("visits", Visit, key="id")
    visits.insert(Visit(1, Login(id=2)))
    assert visits.get(1) == Visit(1, Login(id=2))


def version(client, *declared, kind="dataclass", **fields):
    """The orders with an id and these fields, and their class."""
    row = record(kind, **{"id": int} | fields)
    return client.collection("orders", row, key="id", indexes=declared), row


def test_search_values_get_the_type_and_serializer_of_their_field(client):
    as_hex = Annotated[UUID, pydantic.PlainSerializer(lambda value: value.hex)]
    as_text = Annotated[int | None, pydantic.PlainSerializer(str)]
    orders, row = version(client, "day", "n", "name", kind="model", id=as_hex, day=date, n=as_text, name=(str, "5"))
    rows = [row(id=UUID(int=month), day=date(2026, month, 1), n=month) for month in (3, 4)]
    for each in rows:
        orders.put(each)
        assert orders.get(each.id) == orders.get(str(each.id)) == orders.get(each.id.hex) == each
    assert list(orders.scan(index="day", start=datetime(2026, 3, 1), end=datetime(2026, 4, 1))) == rows[:1]
    assert list(orders.scan(index="n", start=3.5)) == orders.find(n="4") == orders.find(day="2026-04-01") == rows[1:]
    for other in ({"day": datetime(2026, 3, 1, 9)}, {"day": "March"}, {"name": 5}, {"id": 3}):
        assert orders.find(**other) == []
    assert orders.get("undefined") is orders.delete("undefined") is None
    assert list(orders.scan(index="day", start="", end="2026-03-~")) == rows[:1]
    with pytest.raises(Refused, match="has the key id"):
        version(client)[0].get(3)


def test_none_is_not_before_a_value(client):
    orders, row = version(client, ("a", "b"), a=int | None, b=int | None)
    for number, (a, b) in enumerate([(None, None), (None, 1), (1, None), (1, 1), (2, None), (2, 1), (2, 5)]):
        orders.put(row(id=number, a=a, b=b))
    for selection, expected in (
        ({}, [*range(7)]),
        ({"end": 2}, [2, 3]),
        ({"start": None, "end": (2, 5)}, [2, 3, 5]),
        ({"prefix": 2, "end": (2, 5)}, [5]),
        ({"prefix": None, "end": (None, 5)}, [1]),
    ):
        assert ids(orders.scan(index="a", **selection)) == expected
        assert ids(orders.page(9, index="a", reverse=True, **selection).items) == expected[::-1]


@pytest.mark.parametrize("selection", [{}, {"index": "price"}, {"index": "price", "reverse": True}])
def test_a_scan_visits_each_row_once_while_its_loop_writes(client, selection):
    orders, row = version(client, "price", price=int)
    change, visited = -500 if "reverse" in selection else 500, []
    with client.transaction() as t:
        for number in range(8):
            orders.within(t).put(row(id=number, price=number))
    with client.transaction() as t:
        mine = orders.within(t)
        mine.put(row(id=8, price=8))
        for each in mine.scan(**selection):
            if not visited:
                mine.delete(1)
                mine.put(row(id=7, price=70))
                mine.insert(row(id=99, price=change))
            assert each.id not in visited
            visited.append(each.id)
            mine.put(replace(each, price=each.price + change))
    assert [each.price - change for each in orders.scan()] == [0, 2, 3, 4, 5, 6, 70, 8, 0]


@pytest.mark.parametrize("page", [1, 100])
def test_a_scan_of_plain_keys_visits_each_once_too(client, page):
    for key in "abc":
        client.put(key, "old")
    with client.transaction() as t:
        t.add("d", 1)
        visited = []
        for pair in t.scan(prefix="", page=page):
            visited.append(pair.key + pair.value)
            assert len(visited) <= 3
            t.put(b"z" + pair.key, "moved")
            t.delete("b")
            t.put("c", "new")
    assert visited == [b"aold", b"cnew", b"d1"]


def test_a_generated_default_is_the_same_for_all_readers(client):
    (older, old), (orders, _) = version(client), version(client, unique("token"), token=(UUID, uuid4))
    with orders.watch() as changes:
        older.put(old(id=0))
        assert next(changes).row == orders.get(0) == orders.get(0)
    orders.build_indexes()
    for number in range(5):
        older.put(old(id=number))
    client.delete(prefix="orders/@incomplete/")  # As if an older client had written them.
    with client.transaction() as t:
        rows = list(orders.within(t).scan(index="token", start=UUID(int=0)))
    assert rows == sorted(orders.scan(), key=lambda each: each.token) and len(rows) == 5


def test_row_and_index_agree_after_a_new_default_or_validator(client):
    (older, old), (first, row) = version(client), version(client, "name", name=(str, "ann"))
    older.put(old(id=1))
    first.put(row(id=2, name="BOB"))
    second, _ = version(client, "name", kind="model", name=(Annotated[str, pydantic.AfterValidator(str.lower)], "eve"))
    assert [each.name for each in second.scan()] == ["ann", "BOB"]
    assert second.find(name="ann") + second.find(name="BOB") == list(second.scan())
    second.rewrite("lower", lambda row: type(row)(**dict(row)))
    assert ids(second.find(name="bob")) == [2] and ids(second.find(name="ann")) == [1]
    older.put(old(id=3))
    third, _ = version(client, "name", name=(str, "eve"), count=(int, 1))
    assert third.get(3).name == "ann" and third.rewrite("defaults") == 3
    assert json.loads(client.get("orders/@row/p500:3#").value) == {"id": 3, "name": "ann", "count": 1}


@pytest.mark.medium
@pytest.mark.parametrize("interruption", [ZeroDivisionError, KeyboardInterrupt])
def test_a_rewrite_changes_each_row_once_despite_interruptions_and_writes(client, interruption):
    (orders, row), (newer, new) = version(client, "cents", cents=int), version(client, cents=int, note=str)
    for number in range(8):
        newer.put(new(id=number, cents=number, note="kept"))
    seen, reports = set(), []

    def multiply(order):
        is_first = order.id not in seen
        seen.add(order.id)
        if is_first and order.id == 4:
            raise interruption
        if is_first and order.id == 7:
            with ThreadPoolExecutor() as other_program:
                other_program.submit(newer.put, new(id=7, cents=9, note="kept")).result()
        return row(id=order.id, cents=100 * order.cents)

    with pytest.raises(interruption):
        orders.rewrite("cents", multiply, progress=reports.append)
    assert reports == [3]
    assert orders.rewrite("cents", multiply) == orders.rewrite("cents", multiply) == 8
    assert [each.cents for each in orders.scan(index="cents")] == [*range(0, 700, 100), 900]
    assert {each.note for each in newer.scan()} == {"kept"}


def test_a_put_and_a_rewrite_keep_the_fields_that_their_class_lacks(client):
    newer, new = version(client, count=int, note=str)
    newer.put(new(id=1, count=1, note="kept"))
    older, old = version(client, count=int)
    older.put(old(id=1, count=2))
    for _ in range(2):  # The second call finds that the rewrite has ended.
        older.rewrite("double", lambda row: replace(row, count=2 * row.count))
    assert newer.get(1) == new(id=1, count=4, note="kept")


def test_a_drop_leaves_a_collection_with_a_longer_name(client):
    orders, archive = (client.collection(name, Order, key="id") for name in ("orders", "orders/archive"))
    for rows in (orders, archive):
        rows.put(Order(1))
    orders.drop()
    assert (orders.get(1), archive.get(1)) == (None, Order(1))


def test_a_rewrite_retypes_and_removes_indexed_fields(client):
    older, old = version(client, "zip", "fax", zip=int, fax=str)
    older.put(old(id=1, zip=1067, fax="1"))
    orders, row = version(client, "zip", zip=str)
    convert = partial(orders.rewrite, "zip", lambda each: row(id=each.id, zip=f"{each.zip:05}"), old_class=old)
    for mistake, error, text in (
        (convert, Refused, "fax can't be removed while it has an index"),
        (lambda: older.rewrite("a", remove=["fax"]), ValueError, "still has the field fax"),
        (lambda: older.rewrite("a", lambda each: None), TypeError, "must return the new row"),
        (lambda: older.rewrite("a", partial(replace, id=2)), ValueError, "can't change the key"),
    ):
        with pytest.raises(error, match=text):
            mistake()
    orders.drop_index("fax")
    orders.drop_index("zip")
    assert convert() == 1 and orders.find(zip="01067") == [row(id=1, zip="01067")]
    assert json.loads(client.get("orders/@row/p500:1#").value) == {"id": 1, "zip": "01067"}


AS_HEX = Annotated[UUID, pydantic.PlainSerializer(lambda value: value.hex)]
AS_URN = Annotated[UUID, pydantic.PlainSerializer(lambda value: value.urn)]
AS_NUMBER = Annotated[
    UUID,
    pydantic.PlainSerializer(lambda value: value.int),
    pydantic.BeforeValidator(lambda value: UUID(int=value) if isinstance(value, int) else value),
]
TOKEN = UUID(int=7)
READABLE_FORMS = [(UUID, AS_HEX), (AS_HEX, AS_URN)]


@pytest.mark.parametrize(("before", "after"), READABLE_FORMS)
def test_another_serializer_of_an_indexed_field_is_refused_until_a_rewrite(client, before, after):
    older, old = version(client, "token", kind="model", token=before)
    orders, row = version(client, "token", kind="model", token=after)
    assert older.find(token=TOKEN) == [] and orders.get(1) is None
    older.put(old(id=1, token=TOKEN))
    for call in (
        lambda: orders.find(token=TOKEN),
        lambda: orders.page(1, index="token", start=TOKEN),
        lambda: orders.put(row(id=2, token=TOKEN)),
        lambda: client.collection("orders", row, key="id").put(row(id=2, token=TOKEN)),
    ):
        with pytest.raises(Refused, match=r"token in another form.*drop_index.*rewrite"):
            call()
    orders.drop_index("token")
    with pytest.raises(Refused, match="token in another form"):
        orders.find(token=TOKEN)
    orders.rewrite("token", lambda each: row(**vars(each)), old_class=old)
    assert ids(orders.find(token=TOKEN)) == [1]
    with pytest.raises(Refused, match="token in another form"):
        older.find(token=TOKEN)


@pytest.mark.parametrize(
    ("before", "old_value", "after", "value"),
    [(str, "soon", date, date(2026, 3, 1)), (bool, True, str, "yes"), (AS_NUMBER, TOKEN, UUID, TOKEN)],
)
def test_rows_whose_indexed_field_does_not_fit_can_be_replaced(client, before, old_value, after, value):
    """Releases allow a new type, which looks just like the removal of a serializer."""
    older, old = version(client, "field", kind="model", field=before)
    older.put(old(id=1, field=old_value))
    orders, row = version(client, "field", kind="model", field=after)
    with pytest.raises(ValueError, match="is no valid"):
        orders.get(1)
    with pytest.raises(Refused, match=r"a lookup would miss rows.*drop_index"):
        orders.find(field=value)
    orders.put(row(id=2, field=value))
    assert ids(orders.find(field=value)) == [2]
    orders.put(row(id=1, field=value))
    assert ids(orders.find(field=value)) == [1, 2]


@pytest.mark.parametrize(("before", "after"), [*READABLE_FORMS, (AS_NUMBER, UUID)])
@pytest.mark.parametrize("is_from_older_client", [False, True])
def test_another_serializer_of_the_key_is_refused(client, before, after, is_from_older_client):
    (older, old), (orders, row) = (version(client, kind="model", id=each) for each in (before, after))
    assert orders.get(TOKEN) is None
    older.put(old(id=TOKEN))
    if is_from_older_client:
        client.delete("orders/@forms")
    for call in (orders.get, orders.delete, lambda key: orders.find(id=key), lambda key: orders.put(row(id=key))):
        with pytest.raises(Refused, match=r"id in another form.*copy the rows"):
            call(TOKEN)
    assert older.delete(TOKEN) == old(id=TOKEN) and client.get("orders/@forms")


def test_a_model_whose_post_init_needs_its_fields_can_be_searched(client):
    class Cart(pydantic.BaseModel):
        id: int
        prices: list[int]
        total: int = 0

        def model_post_init(self, context):
            self.total = sum(self.prices)

    carts = client.collection("orders", Cart, key="id", indexes=["total"])
    carts.put(cart := Cart(id=1, prices=[3, 4]))
    assert carts.find(total=7) == [carts.get(1)] == [cart]


def test_a_search_is_refused_if_the_serializer_needs_other_fields(client):
    class Ticket(pydantic.BaseModel):
        id: Annotated[str, pydantic.AfterValidator(lambda text: text.rpartition(":")[2])]
        shop: str

        @pydantic.field_serializer("id")
        def with_shop(self, value):
            return f"{self.shop}:{value}"

    tickets = client.collection("orders", Ticket, key="id")
    tickets.put(ticket := Ticket(id="1", shop="a"))
    assert list(tickets.scan()) == [ticket] == [tickets.get("a:1")]
    tickets.put(Ticket(id="2", shop="a"))
    for call in (tickets.get, tickets.delete, lambda key: tickets.find(id=key)):
        with pytest.raises(Refused, match="serializer needs other fields"):
            call("1")


def test_a_serializer_of_the_whole_model_that_keeps_the_key_allows_searches(client):
    class Ticket(pydantic.BaseModel):
        id: int
        shop: str

        @pydantic.model_serializer
        def fields(self):
            return {"id": self.id, "shop": self.shop}

    tickets = client.collection("orders", Ticket, key="id")
    tickets.put(ticket := Ticket(id=1, shop="a"))
    assert tickets.find(id=1) == [ticket] and tickets.get(2) is None


def test_a_wider_type_has_the_same_form(client):
    for number, size in enumerate((Enum("Size", {"m": 2}), Enum("Size", {"s": 1, "m": 2}))):
        orders, row = version(client, "size", size=size | None if number else size)
        orders.put(row(id=number, size=size.m))
    assert ids(orders.find(size=size.m)) == [0, 1]


@pytest.mark.parametrize("declared", [[], ["created"]])
def test_with_exact_a_date_from_the_clock_stays_while_derived_fields_follow(client, declared):
    today = first = date(2026, 3, 1)

    @dataclass
    class Bill:
        id: int
        month: int
        sent: date
        created: date = date.min
        period: date = date.min
        due: date = date.min
        total: int = 0

        def __post_init__(self):
            self.created, self.total = today, 5 * self.month
            self.period, self.due = date(2026, self.month, 1), self.sent + timedelta(days=1)

    def expected(month, day):
        return 1, month, date(2026, 3, day), first, date(2026, month, 1), date(2026, 3, day + 1), 5 * month

    bills = client.collection("orders", Bill, key="id", indexes=declared)
    bills.put(Bill(1, 1, first))
    today = date(2026, 3, 2)
    bill = bills.get(1)
    assert astuple(bill) == expected(1, 1)
    for write in (lambda: bills.put(bill), lambda: bills.update(1, month=12), lambda: bills.rewrite("all")):
        with pytest.raises(ValueError, match=r'would change `created`.*values="exact"'):
            write()
    bills = client.collection("orders", Bill, key="id", indexes=declared, values="exact")
    bills.put(bill)
    bills.update(1, month=12, sent=date(2026, 3, 5))
    bills.rewrite("all")
    assert astuple(bills.get(1)) == expected(12, 5)


def test_a_bound_may_be_between_two_values(client):
    orders, row = version(client, "day", "token", day=date, token=UUID)
    for month in (3, 4):
        orders.put(row(id=month, day=date(2026, month, 1), token=UUID(str(month) * 32)))
    for index, bound in (("day", datetime(2026, 3, 1, 9)), ("day", "2026-04"), ("token", "4")):
        assert (ids(orders.scan(index=index, end=bound)), ids(orders.scan(index=index, start=bound))) == ([3], [4])


@pytest.mark.parametrize("declared", [[], ["total"]])
def test_derived_fields_follow_an_update_and_refuse_a_stale_object(client, declared):
    @dataclass
    class Cart:
        id: int
        prices: list[int]
        total: Decimal = Decimal(0)
        label: str = ""
        is_empty: bool = True

        def __post_init__(self):
            self.total, self.label, self.is_empty = Decimal(sum(self.prices)), str(self.prices), not self.prices

    carts, cart = client.collection("orders", Cart, key="id", indexes=declared), Cart(1, [])
    carts.put(cart)
    for price in (3, 4, 5):
        cart.prices.append(price)
        with pytest.raises(ValueError, match="would change `total`"):
            carts.put(cart)
        assert carts.update(1, prices=cart.prices) == carts.get(1) == Cart(1, cart.prices)
    assert not declared or ids(carts.find(total=12)) == [1]


def test_rows_of_a_release_without_validation_open(client):
    lowered = Annotated[str, pydantic.AfterValidator(str.lower)]
    older, old = version(client, "email", "site", id=str, email=str, site=str)
    orders, row = version(client, "email", "site", kind="model", id=lowered, email=lowered, site=pydantic.HttpUrl)
    older.put(old(id="A", email="bob@Example.com", site="https://example.com"))
    client.delete("orders/@forms")
    expected = row.model_construct(id="A", email="bob@Example.com", site=pydantic.HttpUrl("https://example.com"))
    assert [orders.get("A")] == list(orders.scan()) == orders.find(site="https://example.com") == [expected]
    with pytest.raises(ValueError, match="would change `id`"):
        orders.put(orders.get("A"))
    client.collection("orders", row, key="id", indexes=["email", "site"], values="exact").put(orders.get("A"))
    assert orders.find(email="bob@Example.com") == [orders.delete("A")] == [expected] and not list(orders.scan())


@pytest.mark.medium
def test_reads_store_only_defaults_that_vary_and_never_in_their_transaction(client):
    older, old = version(client, text=(str, "x" * 650_000))  # Together, the rows are too large for one commit.
    for number in range(4):
        older.put(old(id=number))
    pairs = client.get_prefix("").kvs
    constant, _ = version(client, roles=(list[str], lambda: ["user"]), count=(int, 1))
    assert constant.get(0).roles == ["user"] and len(list(constant.scan())) == 4
    assert client.get_prefix("").kvs == pairs
    orders, _ = version(client, token=(UUID, uuid4))
    with client.transaction() as t:
        rows = list(orders.within(t).scan())
        assert orders.within(t).get(1) == rows[1]
        older.put(old(id=9))  # This would be a conflict, if the transaction wrote.
    assert t.revision == 0 and list(orders.scan(end=9)) == rows


@pytest.mark.medium
@pytest.mark.parametrize(
    ("kind", "values"),
    [
        ("dataclass", [timedelta(seconds=each) for each in (-90_000, -1, 0, 0.5, 9, 10, 86_400, 4e7)]),
        ("model", [timedelta(seconds=each) for each in (-90_000, -1, 0, 0.5, 9, 10, 86_400, 4e7)]),
        ("model", [IPv4Address(f"10.0.0.{each}") for each in (1, 2, 9, 10, 20, 100, 101, 200)]),
    ],
)
def test_values_that_are_stored_as_text_have_their_own_order(client, kind, values):
    orders, row = version(
        client, "wait", ("shop", "wait"), kind=kind, id=type(values[0]), wait=type(values[0]), shop=int
    )
    rows = [row(id=each, wait=each, shop=number // 3) for number, each in enumerate(values)]
    for each in rows:
        orders.put(each)
    for selection, expected in (
        ({}, rows),
        ({"start": values[1], "end": values[6]}, rows[1:6]),
        ({"index": "wait", "start": values[4]}, rows[4:]),
        ({"index": "wait", "prefix": values[4]}, rows[4:5]),
        ({"index": "shop", "prefix": 1}, rows[3:6]),
        ({"index": "shop", "start": (0, values[1]), "end": (1, values[5])}, rows[1:5]),
    ):
        for reverse in (False, True):
            pages = [orders.page(2, reverse=reverse, **selection)]
            while pages[-1].cursor:
                pages.append(orders.page(2, cursor=pages[-1].cursor, reverse=reverse, **selection))
            assert [each for page in pages for each in page.items] == expected[:: -1 if reverse else 1]


def test_rows_that_are_read_together_are_those_of_the_snapshot(client):
    orders = orders_of(client, "customer")
    for number in range(3):
        orders.put(Order(number))
    with pytest.raises(Conflict), client.transaction() as t:
        t.put("count", t.get("count") or "0")
        orders.put(Order(1, email="later"))
        orders.delete(2)
        assert orders.within(t).find(customer="ann") == [*map(Order, range(3))]
    with pytest.raises(Conflict), client.transaction() as t:
        t.put("count", str(len(orders.within(t).find(customer="ann"))))
        orders.put(Order(0, email="no entry changes"))


@pytest.mark.medium
async def test_an_insert_whose_reply_is_lost_does_not_find_its_own_row(client, endpoint, keyspace):
    async with (
        Proxy(endpoint, Random(1), 8) as proxy,
        AsyncClient(proxy.endpoint, keyspace=keyspace, timeout=DURING_FAULTS) as own,
    ):
        orders, added = orders_of(own, unique("email")), 0
        while proxy.lost_answers < 10:
            await orders.insert(Order(added, email=str(added)))
            added += 1
    assert orders_of(client, unique("email")).count(index="email") == added
