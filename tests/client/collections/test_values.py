"""`values` gives the fields of the rows, whether it takes them from rows, from their JSON, or from an index."""

from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from itertools import count
from typing import Annotated, Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

import ostraka
from ostraka.client import AsyncClient, at_least, one_of
from ostraka.client.collections.row_types import RowType
from ostraka.client.collections.scanning import Scanner
from tests.costs.one_member import simulate

NUMBERS = count()
NOON = datetime(2026, 3, 1, 12)


@dataclass
class Payment:
    id: int
    owner: str
    amount: int
    note: str = ""


PAYMENTS = [Payment(n, "ab"[n % 2], 50 - n, f"n{n % 3}") for n in range(7)]


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with ostraka.connect(tmp_path_factory.mktemp("values")) as client:
        yield client


def collection_of(client, row_class, rows, indexes=(), name=None):
    collection = client.collection(name or f"rows{next(NUMBERS)}", row_class, key="id", indexes=indexes, values="exact")
    collection.put_many(rows)
    return collection


def described(values):
    """Equality would overlook the types, the time zones and the zeros of decimals."""
    return repr([(type(value), str(value), getattr(getattr(value, "tzinfo", None), "key", None)) for value in values])


def assert_as_rows(selection, *names):
    values = sorted(map(described, selection.values(*names)))
    assert values == sorted(described(getattr(row, name) for name in names) for row in selection)
    assert values


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        (str, ["", "a#b %41", "é\n😀"]),
        (int | None, [0, -120, 10**30, None]),
        (bool, [True, False]),
        (float, [1.0, -0.0, 0.1, 3]),
        (Decimal, [Decimal("1.50"), Decimal(100)]),
        (UUID, [UUID(int=5)]),
        (date, [NOON.date()]),
        (datetime, [NOON, NOON.replace(tzinfo=UTC), NOON.replace(tzinfo=timezone(timedelta(hours=2)))]),
        (datetime, [NOON.replace(tzinfo=ZoneInfo("Europe/Oslo"))]),
        (timedelta, [timedelta(days=2), timedelta(days=10)]),
        (int | str, [1, "1"]),
        (Any, [1.0, True, "a"]),
        (Enum("Color", "RED BLUE"), [1, 2]),
    ],
)
@pytest.mark.parametrize("library", ["dataclass", "msgspec", "pydantic"])
def test_values_are_exactly_those_of_the_rows(client, library, kind, values):
    fields = [("id", int), ("value", kind)]
    row_class = {
        "dataclass": lambda: make_dataclass("Row", fields),
        "msgspec": lambda: msgspec.defstruct("Row", fields, rename="upper"),
        "pydantic": lambda: pydantic.create_model("Row", **{name: (hint, ...) for name, hint in fields}),
    }[library]()
    if isinstance(kind, type) and issubclass(kind, Enum):
        values = map(kind, values)
    rows = collection_of(client, row_class, [row_class(id=n, value=one) for n, one in enumerate(values)], ["value"])
    assert_as_rows(rows.where().order_by("value"), "value", "id")
    assert_as_rows(rows.where().order_by("id"), "value")


def test_a_class_that_parses_its_fields_builds_its_rows(client):
    cents = Annotated[
        int,
        pydantic.PlainSerializer(lambda euros: f"{euros}00"),
        pydantic.BeforeValidator(lambda given: int(given[:-2]) if isinstance(given, str) else given),
    ]
    color = Enum("Color", "RED")
    for kind, value, config in [(cents, 3, {}), (color, 1, {"use_enum_values": True}), (pydantic.Json[str], '"a"', {})]:
        row_class = pydantic.create_model("Row", __config__=config, id=(int, ...), value=(kind, ...))
        assert_as_rows(collection_of(client, row_class, [row_class(id=1, value=value)]).where(), "value")


@pytest.mark.parametrize("members", [{"LOW": 0.5}, {"YES": True}, {"ONE": 1, "TEXT": "1"}, {"A": "a", "NO": None}])
def test_so_does_one_with_an_enum_that_only_pydantic_reads(client, members):
    kind = Enum("Kind", members)
    row_class = pydantic.create_model("Row", id=(int, ...), value=(kind, ...))
    rows = collection_of(client, row_class, [row_class(id=n, value=one) for n, one in enumerate(kind)], ["value"])
    assert_as_rows(rows.where(), "value")


def test_a_missing_field_has_the_value_of_its_row(client):
    def version(*fields, indexes=()):
        row_class = make_dataclass("Row", [("id", int), ("owner", str), *fields])
        return collection_of(client, row_class, [row_class(next(NUMBERS), "a")], indexes, "versions")

    version()
    indexes = [("owner", "rank"), ("owner", "label")]
    for rank in (5, 6):
        label = ("label", str | None, field(default_factory=lambda: str(next(NUMBERS))))
        rows = version(("rank", int, field(default=rank)), label, indexes=indexes)
        version()
        for names in (["rank"], ["label"], ["rank", "label"]):
            assert_as_rows(rows.where(owner="a"), *names)


def test_no_row_is_built_and_an_index_with_the_fields_is_enough(client, monkeypatch):
    payments = collection_of(client, Payment, PAYMENTS, ["owner", ("owner", "amount")])
    for name in ("read", "read_plain"):
        monkeypatch.setattr(RowType, name, None)
    assert list(payments.where(amount=at_least(49)).values("note", "id")) == [("n0", 0), ("n1", 1)]
    monkeypatch.setattr(Scanner, "read", None)
    assert sorted(payments.where().values("owner", "amount")) == sorted((row.owner, row.amount) for row in PAYMENTS)
    assert list(payments.where(owner="b").values("amount", "id")) == [(45, 5), (47, 3), (49, 1)]
    assert list(payments.where(owner=one_of(["a", "b"])).order_by("amount").values("id")) == [
        (n,) for n in reversed(range(7))
    ]


def test_values_have_the_filters_the_order_and_the_writes_of_their_selection(client):
    payments = collection_of(client, Payment, PAYMENTS, [("owner", "amount")])
    selection = payments.where(lambda row: row.id > 0, owner="a").order_by("note")
    assert list(selection.values("id", "id")) == [(6, 6), (4, 4), (2, 2)]
    with client.transaction() as t:
        mine, seen = payments.within(t), []
        for (amount,) in mine.where(owner="a").values("amount"):
            seen.append(amount)
            mine.update(4, amount=1)
            mine.delete(2)
        assert seen == [44, 1, 50]


def test_values_needs_fields_of_the_class(client):
    selection = collection_of(client, Payment, []).where()
    for names, error in [((), TypeError), ([("id", "owner")], TypeError), (["id", "colour"], ValueError)]:
        with pytest.raises(error, match=r"names of fields|has no field 'colour'"):
            selection.values(*names)


def test_values_says_why_it_takes_no_nested_or_excluded_field(client):
    class Receipt(pydantic.BaseModel):
        id: int
        payment: Payment
        cache: int = pydantic.Field(0, exclude=True)

    for name in ("payment.owner", "cache"):
        with pytest.raises(ValueError, match=r"only whole, stored fields: id, payment$"):
            collection_of(client, Receipt, []).where().values(name)


def test_asyncio_has_values():
    async def program():
        async with AsyncClient("n1:2379") as client:
            payments = client.collection("payments", Payment, key="id", indexes=["owner"])
            await payments.put_many(PAYMENTS)
            assert [one async for one in payments.where(owner="b").values("id")] == [(1,), (3,), (5,)]
            assert [one async for one in payments.where(id=2).values("note", "owner")] == [("n2", "a")]

    simulate(program())
