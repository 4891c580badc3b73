"""Indexes of nested fields and lists: their entries, their limits, and rows that older classes have written."""

import json
import random
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated, Any, NotRequired
from uuid import uuid4

import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from ostraka.client import unique
from ostraka.client.collections.entries import MAX_ROW_ENTRIES
from ostraka.client.collections.keys import field_values
from ostraka.client.collections.row_types import RowType
from ostraka.errors import AlreadyExists, Refused
from tests.client.collections.counting import counted_requests
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium


@dataclass
class Address:
    city: str


@dataclass
class Line:
    sku: str
    notes: list[str] = field(default_factory=list)


@dataclass
class Order:
    id: int
    shop: int = 0
    address: Address | None = None
    tags: list[str] | None = field(default_factory=list)
    lines: list[Line] = field(default_factory=list)
    labels: dict[str, str] = field(default_factory=dict)
    pair: tuple[int, int] = (0, 0)


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(1)
        yield cluster


@pytest.fixture
def client(cluster):
    return cluster.client()


def orders_with(client, *declared, name="orders"):
    return client.collection(name, Order, key="id", indexes=declared)


def entries(client, prefix="orders/@index/"):
    return {pair.key.decode().removeprefix(prefix) for pair in client.scan(prefix=prefix)}


def ids(rows, name, value):
    return sorted(row.id for row in rows.find(**{name: value}))


# ---- Entries ---------------------------------------------------------------------------------------------------------


def test_the_stored_format(client):
    orders = orders_with(client, "shop", "address.city", "tags", "lines.sku", "labels.size")
    orders.put(Order(1, 0, Address("Rome"), ["a", "b", "a"], [Line("x")], {"size": "L"}))
    orders.put(Order(2, tags=None))
    one, two = "p500:1#", "p500:2#"
    assert entries(client) == {
        *(f"shop/n#{one}", f"address.city/s:Rome#{one}", f"labels.size/s:L#{one}"),
        *(f"tags/s:a#{one}", f"tags/s:b#{one}", f"lines.sku/s:x#{one}"),
        *(f"shop/n#{two}", f"address.city/a#{two}", f"labels.size/a#{two}"),
    }
    assert not entries(client, "orders/@incomplete/")
    stored = json.loads(client.get("orders/@schema").value)["indexes"]
    assert stored["shop"]["fields"] == [{"name": "shop", "kind": "number", "default": 0}]
    assert stored["lines.sku"]["fields"][0]["path"] == [{"name": "lines", "lists": 1}, {"name": "sku"}]
    assert stored["labels.size"]["fields"][0]["path"] == [{"name": "labels"}, {"name": "size", "optional": True}]


@pytest.mark.parametrize("keyspace", ["default", "sharded"])
def test_all_writers_keep_the_entries_of_a_fresh_build(cluster, keyspace):
    if keyspace == "sharded":
        cluster.run("keyspace", "create", "shop", "--sharded")
    client = cluster.client(keyspace="shop") if keyspace == "sharded" else cluster.client()
    rng = random.Random(1)
    declared = ("address.city", ("shop", "tags"), "lines.sku", "lines.notes", "labels.size")
    writers = orders_with(client, *declared), orders_with(client)

    def words():
        return rng.choices("abcd", k=rng.randrange(4))

    def order(key):
        address = rng.choice([None, *map(Address, words())])
        lines = [Line(sku, words()) for sku in words()]
        return Order(key, rng.randrange(2), address, words() or None, lines, dict(zip(["size"], words(), strict=False)))

    writers[0].put(order(0))
    for _ in range(60):
        orders, key = rng.choice(writers), rng.randrange(8)
        match rng.randrange(4):
            case 0:
                orders.put_many([order(key), order(key + 1), order(key)])
            case 1:
                orders.update(key, tags=words(), shop=rng.randrange(2))
            case 2:
                orders.delete(key)
            case _:
                (orders.put if orders.get(key) else orders.insert)(order(key))
    rows = list(writers[1].scan())
    orders_with(client, name="copy").put_many(rows)
    orders_with(client, *declared, name="copy").build_indexes()
    assert entries(client) == entries(client, "copy/@index/")
    for word in "abcd":
        expected = [row.id for row in rows if any(word in line.notes for line in row.lines)]
        assert ids(writers[0], "lines.notes", word) == expected


def test_a_write_changes_only_the_entries_that_differ(client):
    orders = orders_with(client, "tags")
    orders.put(Order(1, tags=["a", "b"]))
    before = client.get("orders/@index/tags/s:b#p500:1#")
    orders.update(1, tags=["c", "b"])
    assert entries(client) == {"tags/s:b#p500:1#", "tags/s:c#p500:1#"}
    assert client.get(before.key) == before


def test_a_unique_list_forbids_a_value_in_two_rows(client):
    orders = orders_with(client, unique("tags"))
    orders.put_many([Order(1, tags=["a", "b", "a"]), Order(2), Order(3)])
    for write in (orders.put, orders.insert):
        with pytest.raises(AlreadyExists, match="the rows 1 and 4 of orders can't have the same tags"):
            write(Order(4, tags=["c", "b"]))
    assert entries(client) == {"tags:unique/s:a#", "tags:unique/s:b#"}
    orders.update(1, tags=["a"])
    orders.insert(Order(4, tags=["c", "b"]))
    assert ids(orders, "tags", "b") == [4]


def test_an_empty_default_costs_no_request(client):
    orders = orders_with(client, "tags", "address.city", "labels.size")
    orders.insert(Order(1, tags=["a"]))
    orders.insert(Order(2, address=Address("x"), labels={"size": "L"}))
    for name, value in (("tags", "a"), ("address.city", None), ("labels.size", None)):
        ids(orders, name, value)
        with counted_requests(client) as requests:
            assert ids(orders, name, value) == [1]
        assert len(requests) == 1


# ---- Classes ---------------------------------------------------------------------------------------------------------

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)
Cents = Annotated[Decimal, pydantic.PlainSerializer(lambda price: f"{price:.2f}")]
Upper = Annotated[str, pydantic.PlainSerializer(str.upper), pydantic.AfterValidator(str.lower)]


class Stop(msgspec.Struct, rename="camel"):
    zip_code: str
    seen_at: tuple[datetime, ...] = ()


class Trip(msgspec.Struct, rename="camel"):
    id: int
    all_stops: list[Stop]
    grid: list[list[int]] | msgspec.UnsetType = msgspec.UNSET


class Size(TypedDict):
    width: NotRequired[int]


class Item(pydantic.BaseModel):
    code: Upper = pydantic.Field(alias="itemCode")
    price: Cents


class Cart(pydantic.BaseModel):
    id: int
    items: list[Item] = []
    prices: set[Cents] = set()
    size: Size = {}
    by_name: dict[str, list[Upper]] = {}
    extra: dict[str, Any] = {}
    joined: Annotated[Address, pydantic.PlainSerializer(lambda address: {"town": address.city})] | None = None
    first: Annotated[Address | None, pydantic.PlainSerializer(str)] = None


class Cat(msgspec.Struct, tag=True):
    lives: int = 9


class Dog(msgspec.Struct, tag=True):
    pass


class Owner(msgspec.Struct):
    id: int
    pet: Cat | Dog


class Basket(Cart):
    joined: None = None
    first: None = None


ITEMS = [Item(itemCode="ab", price=Decimal("1.50"))]


@pytest.mark.parametrize(
    ("row", "other", "name", "value"),
    [
        (Trip(1, [Stop("a"), Stop("b")]), Trip(2, [Stop("a")]), "all_stops.zip_code", "b"),
        (Trip(1, [Stop("a", (NOON,))]), Trip(2, []), "all_stops.seen_at", "2026-03-01T13:00:00+01:00"),
        (Trip(1, [], [[1], [2, 3]]), Trip(2, []), "grid", 3.0),
        (Basket(id=1, items=ITEMS), Basket(id=2), "items.code", "ab"),
        (Basket(id=1, items=ITEMS), Basket(id=2), "items.price", 1.5),
        (Basket(id=1, prices={"1.00", "2.00"}), Basket(id=2, prices={"1.00"}), "prices", 2),
        (Basket(id=1, size={"width": 3}), Basket(id=2), "size.width", 3),
        (Basket(id=1, by_name={"a": ["x"]}), Basket(id=2, by_name={"b": ["x"]}), "by_name.a", "x"),
        (Basket(id=1, extra={"a": {"b": 1}}), Basket(id=2, extra={"a": 1}), "extra.a.b", 1),
        (Owner(1, Cat()), Owner(2, Dog()), "pet.lives", 9),
    ],
)
def test_each_kind_of_class(client, row, other, name, value):
    rows = client.collection("rows", type(row), key="id", indexes=[name])
    rows.put_many([row, other])
    assert rows.find(**{name: value}) == [row]
    client.collection("rows", type(row), key="id").drop_index(name)
    assert not entries(client, "rows/@index/")


@pytest.mark.parametrize(
    ("row_class", "key", "index", "message"),
    [
        (Order, "id", ("tags", "lines.sku"), "only one field in a list"),
        (Order, "tags", "shop", "the key can't be a list or a nested field"),
        (Order, ("id", "address.city"), "shop", "the key can't be a list or a nested field"),
        (Order, "id", "address.town", "Order.address has no field 'town', only city"),
        (Order, "id", "shop.name", "Order.shop has no field 'name'"),
        (Order, "id", "labels.", "has no field ''"),
        (Order, "id", "labels.a/b", "can't have a slash"),
        (Order, "id", "lines", "lines has whole records"),
        (Order, "id", "labels", "labels has several values"),
        (Order, "id", "pair", "pair has several values"),
        (Cart, "id", "size.height", "has no field 'height', only width"),
        (Cart, "id", "first.city", "first has a serializer"),
        (Cart, "id", "joined.city", "joined has a serializer"),
    ],
)
def test_a_wrong_declaration_is_refused(row_class, key, index, message):
    with pytest.raises(ValueError, match=message):
        RowType(row_class, key, [index])


def test_a_field_needs_no_index():
    row_type = RowType(Order, "id", [])
    document = {"labels": {"a/b": "c"}, "lines": [{"sku": "x"}, {"sku": "x"}], "address": None}
    for name, values in {"labels.a/b": ["c"], "lines.sku": ["x", "x"], "address.city": [None], "shop": [0]}.items():
        assert field_values(row_type.field(name).stored, document) == values
        assert row_type.field(name).is_multi == (name == "lines.sku")
    assert list(row_type.searched) == ["id"]


def test_a_field_that_becomes_a_list_needs_a_new_index(client):
    old = make_dataclass("Old", [("id", int), ("tags", str)])
    client.collection("orders", old, key="id", indexes=["tags"]).put(old(1, "a"))
    orders = orders_with(client, "tags")
    with pytest.raises(Refused, match=r"an index of tags \(json\), not of tags\[\] \(json\)"):
        orders.find(tags="a")
    orders.drop_index("tags")
    with pytest.raises(Refused, match="tags must be a list or None"):
        orders.find(tags="a")
    orders.drop_index("tags")
    orders_with(client).rewrite("lists", lambda row: Order(row.id, tags=[row.tags]), old_class=old)
    assert ids(orders, "tags", "a") == [1]


def test_a_rewrite_keeps_the_parent_of_an_indexed_field(client):
    orders_with(client, "address.city").put(Order(1))
    rows = client.collection("orders", make_dataclass("Bare", [("id", int)]), key="id")
    with pytest.raises(Refused, match="address can't be removed while it has an index"):
        rows.rewrite("remove", remove=["address"])


# ---- Long lists ------------------------------------------------------------------------------------------------------


def many(key, count):
    return Order(key, tags=[f"{key}-{number}" for number in range(count)])


def test_the_limits_of_a_row(client):
    orders = orders_with(client, unique("tags"))
    orders.insert(Order(0))
    with counted_requests(client) as requests:
        orders.insert(many(1, MAX_ROW_ENTRIES))
    assert len(requests) < 50
    orders.update(1, tags=many(2, MAX_ROW_ENTRIES).tags)
    for row in (many(3, MAX_ROW_ENTRIES + 1), Order(3, tags=[f"{number:01000}" for number in range(600)])):
        with pytest.raises(ValueError, match="but the limits are 5000 and 512 KiB"):
            orders.put(row)
    orders.delete(1)
    assert not entries(client)


@pytest.mark.slow
def test_a_scan_leaves_out_a_row_whose_list_its_transaction_has_emptied(client):
    orders = orders_with(client, "tags", ("shop", "lines.sku"))
    orders.put_many(Order(n, tags=["a"], lines=[Line("x")]) for n in range(3))
    for keywords in ({"index": "tags"}, {"index": ("shop", "lines.sku"), "prefix": 0}):
        with client.transaction() as t:
            rows = orders.within(t).scan(**keywords)
            assert next(rows).id == 0
            orders.within(t).put(Order(1))
            assert [row.id for row in rows] == [2]
        orders.update(1, tags=["a"], lines=[Line("x")])


def test_batches_of_long_lists_fit_their_transactions(client):
    """The entries of these rows take more than one transaction, although the rows are small."""
    name = "orders" * 100
    rows = [many(key, 150) for key in range(20)]
    orders_with(client, name=name).put_many(rows)
    orders = orders_with(client, unique("tags"), name=name)
    assert ids(orders, "tags", "19-149") == [19]
    assert len(entries(client, f"{name}/@index/")) == 3000
    assert orders.delete_many(index="id", start=0) == 20
    assert orders.put_many(rows) == 20
    assert len(entries(client, f"{name}/@index/")) == 3000
    orders.drop_index(unique("tags"))
    assert not entries(client, f"{name}/@index/")


# ---- Rows of older classes -------------------------------------------------------------------------------------------


def record(**fields):
    """A dataclass. A field is a type, or a type and its default, which may be a factory."""
    specs = []
    for name, spec in fields.items():
        kind, *default = spec if isinstance(spec, tuple) else (spec,)
        option = "default_factory" if default and callable(default[0]) else "default"
        specs.append((name, kind, field(**{option: default[0]} if default else {})))
    return make_dataclass("Record", specs, frozen=True)


def token():
    return uuid4().hex


Required, Constant, Other, Varying = (
    record(**fields) for fields in ({"b": str}, {"b": (str, "x")}, {"b": (str, "y")}, {"b": (str, token)})
)

CHANGES = {  # The stored value of `a` (None: it is missing), the index, and `a` in each later class.
    "leaf": ({}, "a.b", [Constant]),
    "varying leaf": ({}, "a.b", [Varying]),
    "changed leaf": ({}, "a.b", [Constant, Other]),
    "later leaf": ({}, "a.b", [Required, Constant]),
    "later optional leaf": ({}, "a.b", [record(b=(str | None, None)), record(b=(str | None, "x"))]),
    "parent": (None, "a.b", [(Constant, Constant("z"))]),
    "varying parent": (None, "a.b", [(Varying, Varying)]),
    "no parent": (None, "a.b", [(Constant | None, None)]),
    "later parent": (None, "a.b", [(Constant | None, None), (Constant | None, Constant)]),
    "dict": (None, "a.b", [(dict[str, str], lambda: {"b": "x"})]),
    "list": (None, "a", [(tuple[str, ...], ("x", "y"))]),
    "changed list": (None, "a", [(tuple[str, ...], ("x",)), (tuple[str, ...], ("y",))]),
    "varying list": (None, "a", [(list[str], lambda: [token()])]),
    "filled list": (None, "a", [(list[str], list), (list[str], lambda: ["x"])]),
    "later list": (None, "a", [list[str], (list[str], lambda: ["x"])]),
    "items": ([{}, {"b": "z"}], "a.b", [list[Constant]]),
    "varying items": ([{}, {}], "a.b", [list[Varying]]),
    "changed items": ([{}], "a.b", [list[Constant], list[Other]]),
}


def shown(row, index):
    values = row.a if isinstance(row.a, list | tuple) else [row.a]
    return {value if index == "a" else value["b"] if isinstance(value, dict) else value and value.b for value in values}


@pytest.mark.slow
@pytest.mark.parametrize("change", CHANGES)
def test_a_lookup_agrees_with_a_read(client, change):
    stored, index, versions = CHANGES[change]
    old = record(id=int) if stored is None else record(id=int, a=(Any, lambda: stored))
    for name in ("lookup first", "read first"):
        old_rows = client.collection(name, old, key="id")
        old_rows.put(old(0))
        for number, version in enumerate(versions, 1):
            rows = client.collection(name, record(id=int, a=version), key="id", indexes=[index])
            rows.build_indexes()
            old_rows.put(old(number))  # This program still runs.
        found = {value: ids(rows, index, value) for value in ("x", "y", "z", None) if name == "lookup first"}
        values = {row.id: shown(row, index) for row in rows.scan()}
        assert len(values) == len(versions) + 1
        for value in {"x", "y", "z", None}.union(*values.values()):
            expected = [key for key in values if value in values[key]]
            assert found.get(value, expected) == ids(rows, index, value) == expected, (name, value)


def test_a_row_that_does_not_fit_keeps_its_mark(client):
    old = record(id=int)
    client.collection("rows", old, key="id").put(old(1))
    unfit = record(id=int, required=int, a=(list[str], lambda: ["x"]))
    assert ids(client.collection("rows", unfit, key="id", indexes=["a"]), "a", "x") == []
    fit = record(id=int, a=(list[str], lambda: ["x"]))
    assert ids(client.collection("rows", fit, key="id", indexes=["a"]), "a", "x") == [1]


def test_a_user_who_may_only_read_gets_the_right_rows_or_a_refusal(cluster, client):
    versions = {"constant": (tuple[str, ...], ("x",)), "computed": (list[str], lambda: ["x"])}
    old = record(id=int)
    for name, version in versions.items():
        client.collection(name, record(id=int, a=version), key="id", indexes=["a"]).build_indexes()
        client.collection(name, old, key="id").put(old(1))
    for command in (
        "user add root:secret",
        "user grant-role root root",
        "role add reader",
        "role grant-permission reader read co --prefix",
        "user add ann:secret",
        "user grant-role ann reader",
        "auth enable",
    ):
        cluster.run(*command.split())
    reader = cluster.client(user="ann", password="secret")
    constant, computed = (
        reader.collection(name, record(id=int, a=version), key="id", indexes=["a"])
        for name, version in versions.items()
    )
    assert ids(constant, "a", "x") == [1]
    assert ids(computed, "a", "y") == []
    with pytest.raises(Refused, match="a lookup by a can't be complete"):
        computed.find(a="x")
