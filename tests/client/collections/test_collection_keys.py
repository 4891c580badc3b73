"""Encoded keys have the order of their values, and the form that docs/reference/collection-format.md specifies."""

from __future__ import annotations

import re
from ast import literal_eval
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from itertools import product
from pathlib import Path
from random import Random
from uuid import UUID

import msgspec
import pytest

from ostraka.client.collections.keys import KeyField, encode_key, key_as_text


def encoded(kind, *values):
    return encode_key([KeyField("field", kind)] * len(values), msgspec.to_builtins(values))


def time(rng):
    moment = datetime(2026, 1, 1, tzinfo=UTC) + timedelta(hours=rng.randrange(5), microseconds=rng.randrange(2))
    return moment.astimezone(timezone(timedelta(hours=rng.randrange(-9, 9))))


VALUES = {
    "strings": ("json", lambda rng: "".join(rng.choices("\0 #$%&/2aé\uffff😀", k=rng.randrange(4)))),
    "integers": ("json", lambda rng: rng.randrange(-12, 12) * 10 ** rng.choice((0, 1, 40)) + rng.randrange(2)),
    "floats": ("number", lambda rng: rng.choice((1, -1)) * rng.choice((0.0, 5e-324, 1e308, 2, 2.0, rng.random()))),
    "decimals": ("number", lambda rng: Decimal(rng.randrange(-120, 120)).scaleb(rng.randrange(-2, 2))),
    "times": ("time", time),
    "uuids": ("json", lambda rng: UUID(int=rng.getrandbits(rng.choice((4, 128))))),
}


@pytest.mark.parametrize("name", VALUES)
def test_tuples_keep_their_order(name):
    (kind, draw), rng = VALUES[name], Random(1)
    tuples = [tuple(draw(rng) for _ in range(rng.randrange(1, 3))) for _ in range(200)]
    for (one, first), (other, second) in product([(each, encoded(kind, *each)) for each in tuples], repeat=2):
        assert (one < other, one == other[: len(one)]) == (first < second, second.startswith(first)), (one, other)


@pytest.mark.parametrize("name", ["strings", "integers", "floats"])
def test_a_message_shows_a_key_as_a_program_writes_it(name):
    (kind, draw), rng = VALUES[name], Random(1)
    for _ in range(200):
        values = (draw(rng), draw(rng))
        assert encoded(kind, *literal_eval(key_as_text(encoded(kind, *values)))) == encoded(kind, *values)


def test_a_message_shows_other_keys():
    assert key_as_text(b"b:1#t:2026-03-01T11:00:00.000000#") == "(True, '2026-03-01T11:00:00.000000')"
    for foreign in (b"", b"plain", b"\xff#", b"p:#", b"m#", b"s:a#rest"):
        assert key_as_text(foreign) == repr(foreign)


def test_a_short_foreign_key_does_not_become_a_huge_text():
    for foreign in (b"p99999:1#", b"m00000:8~#", b"p-99999:1#", b"p999:1#" * 1000):
        assert len(key_as_text(foreign)) == len(repr(foreign))


def test_the_examples_of_the_specification():
    page = (Path(__file__).parents[3] / "docs/reference/collection-format.md").read_text()
    examples = re.findall(r"^\| `(.+)` \| (json|number|time) \| `(.+)` \|$", page, re.MULTILINE)
    assert len(examples) >= 8
    for value, kind, key in examples:
        assert encoded(kind, msgspec.json.decode(value)).decode() == key


@pytest.mark.parametrize(
    ("kind", "value"),
    [("number", float("nan")), ("number", "x"), ("number", "1e999"), ("time", 1), ("json", [1]), ("json", "x" * 2048)],
    ids=range(6),
)
def test_a_value_that_can_not_be_a_key_is_refused(kind, value):
    with pytest.raises(ValueError, match=r"^field is "):
        encoded(kind, value)
