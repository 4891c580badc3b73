"""A bound deletes only values of its own kind, whichever version of the class has stored them."""

from dataclasses import field, make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import IntEnum
from ipaddress import IPv4Address
from itertools import count
from typing import Any
from uuid import UUID

import pydantic
import pytest

import ostraka

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)
DAY = timedelta(1)
NUMBERS = count()

Level = IntEnum("Level", "LOW HIGH")


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    with ostraka.connect(tmp_path_factory.mktemp("kinds")) as client:
        yield client


@pytest.fixture
def version(client):
    """Opens one collection with a class that has `id`, `user` and these fields."""
    name = f"rows{next(NUMBERS)}"

    def open_with(key="id", indexes=(), **types):
        fields = {"id": int, "user": int, **types}
        if IPv4Address in types.values():
            row_class = pydantic.create_model("Row", **{each: (kind, ...) for each, kind in fields.items()})
        else:
            row_class = make_dataclass("Row", fields.items())
        return client.collection(name, row_class, key=key, indexes=indexes, values="exact"), row_class

    return open_with


@pytest.mark.parametrize(("kind", "low", "high"), [(datetime, NOON, NOON + DAY), (int, 1, 2), (str, "a", "b")])
@pytest.mark.parametrize("index", ["t", ("user", "t")])
def test_none_and_a_missing_field_are_before_no_value(version, kind, low, high, index):
    required, row = version(t=kind, indexes=[index])
    optional, optional_row = version(t=kind | None)
    older, older_row = version()
    required.put_many([row(1, 7, low), row(2, 7, high)])
    optional.put(optional_row(3, 7, None))
    older.put(older_row(4, 7))
    selection = {"index": index, "end": high if index == "t" else (7, high)}
    assert list(required.scan(**selection)) == required.page(5, **selection).items == [row(1, 7, low)]
    assert required.count(**selection) == required.delete_many(**selection) == 1
    assert [each.id for each in older.scan()] == [2, 3, 4]


@pytest.mark.parametrize(
    ("kind", "low", "high", "others"),
    [
        (Any, -1.5, 2, [False, True, "1"]),
        (Any, "a", "b", [True, -1, 0, 1]),
        (Any, False, True, [0, "a"]),
        (int | str, 0, 1, ["0"]),
        (str, "a", "b", [1_800_000_000.5]),
        (date, date(2026, 1, 1), date(2026, 1, 2), [1_800_000_000, "12/31/2099", "never"]),
        (timedelta, 2 * DAY, 10 * DAY, [5, 10**9, "never"]),
        (UUID, UUID("5" * 32), UUID("6" * 32), [5, "1", "root"]),
        (IPv4Address, IPv4Address("9.0.0.1"), IPv4Address("10.0.0.1"), [5, 2**32, "localhost"]),
    ],
)
@pytest.mark.parametrize("fields", [("t",), ("user", "t")])
@pytest.mark.parametrize("is_key", [False, True])
def test_values_of_another_kind_stay(version, kind, low, high, others, fields, is_key):
    options = {"key": fields} if is_key else {"indexes": [fields]}
    rows, row = version(t=kind, **options)
    untyped, untyped_row = version(t=Any, **options)
    rows.put_many([row(id=0, user=7, t=low), row(id=1, user=7, t=high)])
    assert rows.count(index=fields, prefix=(7, low)[-len(fields) :]) == 1  # It checks the form of the first rows.
    untyped.put_many(untyped_row(2 + number, 7, value) for number, value in enumerate(others))
    bound = (7, high)[-len(fields) :]
    assert rows.delete_many(index=fields, end=bound) == 1
    assert rows.delete_many(index=fields, start=bound) == 1
    assert [each.t for each in untyped.scan()] == others


def test_none_stays_in_a_field_with_a_varying_default(client):
    def version(*rank):
        row = make_dataclass("Row", [("id", int), *rank])
        return client.collection("ranks", row, key="id", indexes=["rank"] if rank else [], values="exact"), row

    varying, row = version(("rank", int, field(default_factory=lambda: 1)))
    optional, optional_row = version(("rank", int | None))
    older, older_row = version()
    varying.put_many([row(1, 1), row(2, 9)])
    optional.put(optional_row(3, None))
    older.put(older_row(4))
    assert varying.delete_many(index="rank", end=2) == 2
    assert [each.id for each in older.scan()] == [2, 3]


def test_only_the_fields_that_decide_must_have_the_kind_of_the_bound(version):
    rows, row = version(t=Any, indexes=[("user", "t")])
    rows.put_many([row(1, 6, None), row(2, 6, "a"), row(3, 7, True), row(4, 7, 1)])
    assert rows.delete_many(index=("user", "t"), end=(7, 5)) == 3
    assert list(rows.scan()) == [row(3, 7, True)]


@pytest.mark.parametrize(
    ("kind", "bound"),
    [
        (str, NOON),
        (str, NOON.date()),
        (str, Decimal(5)),
        (str, DAY),
        (IPv4Address, 5),
        (timedelta, 5),
        (bool, 1),
        (Any, NOON),
        (Any, NOON.date()),
        (Any, DAY),
        (datetime | float, NOON),
        (int | str, 2.5),
    ],
)
@pytest.mark.parametrize("name", ["start", "end"])
def test_a_bound_that_the_field_cannot_compare_is_refused(version, kind, bound, name):
    rows, _ = version(t=kind, indexes=["t"])
    with pytest.raises(ValueError, match="nothing was deleted"):
        rows.delete_many(index="t", **{name: bound})
    assert rows.count(index="t", **{name: bound}) == 0


@pytest.mark.parametrize(
    ("kind", "value", "end"),
    [
        (int, 2, 2.5),
        (int, 2, "3"),
        (Decimal, Decimal("2.5"), 3),
        (datetime, datetime(2026, 3, 1, 12), date(2026, 3, 2)),
        (datetime, NOON, "2026-03-02T00:00Z"),
        (date, NOON.date(), "2026-04"),
        (Level, Level.LOW, 2),
        (int, 1, Level.HIGH),
        (UUID, UUID("5" * 32), "6"),
        (IPv4Address, IPv4Address("9.0.0.1"), "10.0.0.1"),
    ],
)
def test_a_bound_may_be_text_or_a_related_type(version, kind, value, end):
    rows, row = version(t=kind, indexes=["t"])
    rows.put(row(id=1, user=7, t=value))
    assert rows.delete_many(index="t", end=end) == 1
