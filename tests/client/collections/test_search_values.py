"""Keys, search values and cursors come from URLs: a long one finds what there is, and none takes much work."""

import random
import sys
import tracemalloc
from contextlib import contextmanager, suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import IntEnum
from fractions import Fraction
from functools import reduce
from ipaddress import IPv4Address
from typing import Any
from uuid import UUID

import pydantic
import pytest

from ostraka.client import after, at_least, at_most, before, between, one_of
from ostraka.client.collections.search_fields import MAX_SEARCHED_BITS, SearchField
from tests.client.collections.one_member import cluster as cluster

LONG = 300_000  # Characters of a long value.
MAX_CALLS = 100_000  # Calls of functions for one request, including those of the member.
MAX_BYTES = 40 * LONG  # Memory for one request. An escaped character has three bytes, and there are a few copies.

Level = IntEnum("Level", ["low", "high"])


class Note(pydantic.BaseModel):
    name: str
    author: str = "b"
    text: str = ""


class Sample(pydantic.BaseModel):
    id: int = 1
    text: str = "a"
    size: float = 0.5
    price: Decimal = Decimal(1)
    share: Fraction = Fraction(1, 3)
    at: datetime = datetime(2026, 3, 1, tzinfo=UTC)
    day: date = date(2026, 3, 1)
    duration: timedelta = timedelta(1)
    token: UUID = UUID(int=1)
    address: IPv4Address = IPv4Address(1)
    level: Level = Level.low
    anything: Any = None


def nested(wrap, depth):
    return reduce(lambda inner, _: wrap(inner), range(depth), 1)


VALUES = [
    *(piece * LONG for piece in (" ", "a", "9")),
    *("0." + "1" * LONG, "P" + "9" * LONG + "D", "2026-03-01T00:00:00." + "1" * LONG),
    *("1e999999999", "-1e-999999999", "0e999999999", "nan", "1/0", "\ud800", "", b"\xff" * LONG),
    *(Decimal("1e999999999"), Decimal("1e-999999999"), Decimal("0e999999999"), Decimal("sNaN"), float("inf")),
    *(1 << 8 * LONG, -(10**600), Fraction(1, 1 << 8 * LONG)),
    *(nested(lambda inner: [inner], 2000), nested(lambda inner: {"a": inner}, 2000)),
    nested(lambda inner: (inner, inner), 60),
]
CALLS = [
    lambda rows, name, value: rows.get(value),
    lambda rows, name, value: rows.delete(value),
    lambda rows, name, value: rows.find(**{name: value}),
    lambda rows, name, value: rows.where({name: one_of([value])}).count(),
    lambda rows, name, value: rows.where({name: at_least(value)}).page(1),
    lambda rows, name, value: rows.where({name: between(value, value)}).delete(),
    lambda rows, name, value: rows.count(prefix=value),
    lambda rows, name, value: rows.page(1, start=value),
    lambda rows, name, value: rows.delete_many(index=name, start=value, end=value),
    lambda rows, name, value: rows.page(1, value),
    lambda rows, name, value: rows.where().order_by(name).page(1, value),
]


@contextmanager
def capped():
    calls, previous = 0, sys.getprofile()

    def count(frame, event, argument):
        nonlocal calls
        calls += event in ("call", "c_call")

    tracemalloc.start()
    sys.setprofile(count)
    try:
        yield
    finally:
        sys.setprofile(previous)
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert calls < MAX_CALLS
    assert peak < MAX_BYTES


def fuzz(client, cases):
    collections = {}
    for name, position, call, is_key in cases:
        key = name if is_key and name != "anything" else "id"
        if key not in collections:
            collections[key] = client.collection(f"by_{key}", Sample, key=key)
            collections[key].put(Sample())
        print(name, position, call, is_key)
        with capped(), suppress(TypeError, ValueError):
            CALLS[call](collections[key], name, VALUES[position])


def cases_of(seed, count):
    rng, names = random.Random(seed), list(Sample.model_fields)
    return [
        (rng.choice(names), number % len(VALUES), rng.randrange(len(CALLS)), rng.random() < 0.7)
        for number in range(count)
    ]


@pytest.mark.parametrize(("seed", "count"), [(1, 75), pytest.param(2, 600, marks=pytest.mark.slow)])
def test_any_value_is_answered_or_refused_with_little_work(cluster, seed, count):
    fuzz(cluster.client(), cases_of(seed, count))


def test_only_an_integer_above_the_limit_is_refused_before_its_conversion():
    field, largest = SearchField(Sample, "anything"), (1 << MAX_SEARCHED_BITS) - 1
    assert field.is_comparable(largest)
    assert not field.is_comparable(largest + 1)
    with pytest.raises(ValueError, match="is a huge int"):
        field.stored_form(largest + 1)


def names(rows):
    return sorted(row.name for row in rows)


@pytest.mark.parametrize("length", [2049, pytest.param(5_000_000, marks=pytest.mark.slow)])
def test_a_long_value_finds_what_there_is(cluster, length):
    notes = cluster.client().collection("notes", Note, key="name", indexes=[("author", "name")])
    longest, long = "b" * 2045, "b" * length
    notes.put_many([Note(name="a", author="a"), Note(name="b"), Note(name="c", author="c")])
    assert notes.get(long) is notes.update(long, text="x") is notes.delete(long) is None
    assert notes.get_many([long, "a"]) == [None, notes.get("a")]
    for field in ("name", "author"):
        assert notes.find(**{field: long}) == [] and notes.count(index=field, prefix=long) == 0
        assert names(notes.where({field: one_of([long, long + "b", "c"])}).order_by("name")) == ["c"]
        assert names(notes.where({field: at_most(long)})) == names(notes.scan(index=field, end=long)) == ["a", "b"]
        assert names(notes.where({field: after(long)})) == names(notes.scan(index=field, start=long)) == ["c"]
        assert notes.where({field: between(long, long + "b")}).delete() == 0
    assert notes.where(author=long, name=at_least("a")).count() == 0
    assert names(notes.scan(index="author", start=("b", long))) == ["c"]
    assert notes.page(1, index="author", prefix=long, start=(long, "a")).items == []

    keys = cluster.client().collection("keys", Note, key="name")
    keys.put(Note(name=longest))
    assert keys.get(long) is None and keys.count(end=long) == 1 and keys.count(start=long) == 0


def test_a_field_without_an_index_is_compared_at_its_whole_length(cluster):
    notes = cluster.client().collection("notes", Note, key="name")
    text = "a b " * 5000
    notes.put_many(Note(name=name, text=text + name) for name in "abc")
    assert names(notes.find(text=text + "b")) == ["b"] and notes.find(text=text) == []
    assert names(notes.where(text=before(text + "c"))) == ["a", "b"]
    assert names(notes.where(text=after(text + "a"))) == ["b", "c"]
