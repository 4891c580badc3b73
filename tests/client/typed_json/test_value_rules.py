"""The option `values`: a program says whether its value or its class's result counts."""

import copy
import itertools
import json
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from ostraka.client import Client
from ostraka.client.typed_json import Codec, advice
from ostraka.client.typed_json.exact import ExactCodec
from ostraka.client.typed_json.recomputed import RecomputedCodec
from ostraka.recipes import Saga
from tests.client.workers import member as member

from .derived_rows import State, World

KINDS = {"dataclass": object, "struct": msgspec.Struct, "model": pydantic.BaseModel}
TICKS = itertools.count()
PARIS = datetime(2026, 7, 1, tzinfo=ZoneInfo("Europe/Paris"))


@dataclass
class Line:
    price: int
    count: int = 1
    total: int = 0

    def __post_init__(self):
        self.total = self.price * self.count


def line(price, total):
    made = Line(price)
    made.total = total
    return made


HOOKS = {
    "assigns": (int, 7, lambda row: setattr(row, "x", 10)),
    "computes the name": (int, 7, lambda row: setattr(row, "X".lower(), 10)),
    "replaces a zero": (int, 0, lambda row: setattr(row, "x", row.x or 10)),
    "replaces None": (int | None, None, lambda row: setattr(row, "x", row.x or 10)),
    "reads a clock": (int, -1, lambda row: setattr(row, "x", next(TICKS))),
    "hashes": (str, "a", lambda row: setattr(row, "x", f"#{row.x}")),
    "strips": (str, "Bob ", lambda row: setattr(row, "x", row.x.strip())),
    "rounds": (Decimal, Decimal("1.234"), lambda row: setattr(row, "x", round(row.x, 1))),
    "resets an enum": (State, State.paid, lambda row: setattr(row, "x", State.new)),
    "moves a time": (datetime, PARIS, lambda row: setattr(row, "x", row.x + timedelta(1))),
    "appends": (list[int], [1], lambda row: row.x.append(2)),
    "adds to a set": (set[str], {"a", "b", "c"}, lambda row: row.x.add("d")),
    "adds a key": (dict[str, int], {"a": 1}, lambda row: row.x.update(x=2)),
    "removes a key": (dict[str, Any], {"a": (1, 2), "b": 2}, lambda row: row.x.pop("b", 0)),
    "sorts records": (list[Line], [line(2, 7), line(1, 8)], lambda row: row.x.sort(key=lambda each: each.price)),
    "changes a record": (Line, line(2, 7), lambda row: setattr(row.x, "price", 5)),
    "leaves it to records": (dict[str, Line], {"a": line(2, 7)}, lambda row: None),
}


def row_with(kind, annotation, value, hook):
    members = {"__annotations__": {"x": annotation}, "__module__": __name__}
    members["model_post_init" if kind == "model" else "__post_init__"] = lambda row, *_: hook(row)
    made = type(KINDS[kind])("Row", (KINDS[kind],), members)
    row = (dataclass(made) if kind == "dataclass" else made)(x=copy.deepcopy(value))
    row.x = copy.deepcopy(value)
    return row


@pytest.fixture(autouse=True)
def new_warnings():
    advice.warn_once.cache_clear()


@pytest.mark.parametrize("hook", HOOKS)
@pytest.mark.parametrize("kind", KINDS)
def test_exact_returns_the_given_fields_whatever_a_hook_does(kind, hook, caplog):
    row = row_with(kind, *HOOKS[hook])
    codec = ExactCodec(list[type(row)])
    stored = codec.encode([row])
    for _ in range(2):
        [read] = codec.decode(stored)
        assert read.x == row.x == HOOKS[hook][1] and getattr(read.x, "tzinfo", 0) is getattr(row.x, "tzinfo", 0)
        stored = codec.encode([read], stored)
    assert not caplog.text


def test_exact_lets_a_class_parse_what_its_serializers_have_written():
    def parse(given):
        return Decimal(given) / 100 if isinstance(given, int) else given

    class Price(pydantic.BaseModel):
        euros: Annotated[Decimal, pydantic.BeforeValidator(parse), pydantic.PlainSerializer(lambda x: int(x * 100))]
        files: set[Path] = {Path("a"), Path("b")}
        code: Annotated[str, pydantic.BeforeValidator(str)] = ""

    codec = ExactCodec(Price)
    assert codec.decode(codec.encode(price := Price(euros=250))) == price
    assert codec.decode(b'{"euros": 250, "files": ["b", "a"], "code": 7}') == Price(euros=250, code="7")
    with pytest.raises(ValueError, match=r"`\$.euros` would return with other contents"):
        codec.encode(Price(euros=Decimal("2.505")))


def test_exact_keeps_the_fields_of_other_versions_and_computes_missing_ones():
    @dataclass
    class Cart:
        lines: list[Line] = field(default_factory=list)

    codec, stored = ExactCodec(Cart), b'{"lines": [{"price": 2, "total": 7, "tax": 1}, {"price": 3}], "note": "a"}'
    cart = codec.decode(stored)
    assert cart == Cart([line(2, 7), line(3, 3)])
    written = json.loads(codec.encode(cart, stored))
    assert (written["note"], written["lines"][0]["tax"], written["lines"][0]["total"]) == ("a", 1, 7)


@pytest.mark.parametrize("kind", KINDS)
def test_recomputed_ignores_assignments_and_keeps_dates_from_the_clock(kind, caplog):
    world = World(kind)
    world.put([world.row()])
    assert world.change(remaining=7).remaining == 7
    advice.warn_once.cache_clear()
    caplog.clear()
    world.codec = RecomputedCodec(list[world.row])
    world.today += timedelta(10)
    assert world.get()[0].remaining == 10
    row = world.change(remaining=0, state=State.paid, name="Bob ")
    assert (row.remaining, row.state, row.name, row.due) == (10, State.new, "Bob", date(2001, 3, 4))
    assert b"@python" not in world.stored and not caplog.text


@pytest.mark.parametrize("hook", HOOKS)
def test_the_default_returns_the_given_value_or_warns_once(hook, caplog):
    row = row_with("dataclass", *HOOKS[hook])
    codec = Codec(type(row))
    for _ in range(2):
        codec.warn_if_changed(row, stored := codec.encode(row))
    assert codec.decode(stored) == row or 'values="exact"' in caplog.text
    assert len(set(caplog.messages)) == len(caplog.messages)


@pytest.mark.parametrize(("values", "total", "warnings"), [("exact", 0, 0), ("recomputed", 30, 0), (None, 30, 1)])
def test_a_collection_its_index_and_its_rewrite_follow_the_option(member, values, total, warnings, caplog):
    with Client(member) as client:
        lines = client.collection("lines", Line, key="price", indexes=["total"], values=values)
        lines.put(line(30, 0))
        lines.rewrite("again")
        assert [lines.get(30)] == lines.find(total=total) == [line(30, total)]
        with pytest.raises(ValueError, match='"exact" or "recomputed"'):
            client.collection("lines", Line, key="price", values="exakt")
    assert caplog.text.count('values="exact"') == warnings


@pytest.mark.parametrize("kind", ["model", "importable"])
@pytest.mark.parametrize("values", ["exact", "recomputed"])
def test_the_data_and_results_of_a_saga_follow_the_option(member, values, kind):
    given, name = (line(10, 7), "total") if kind == "importable" else (row_with(kind, *HOOKS["assigns"]), "x")
    saga, seen = Saga("s", data_type=type(given), values=values), []

    @saga.step
    def look(step) -> type(given):
        seen.append(step.data)
        return given

    with Client(member) as client:
        seen.append(saga.run(client, "1", given)["look"])
    assert [getattr(each, name) for each in seen] == [7 if values == "exact" else 10] * 2


@pytest.mark.parametrize(
    ("kind", "given", "hook"),
    [(list[int], [2, 1], sorted), (str, "Ann", str.lower), (dict[str, int], {"a": 1}, lambda _: {})],
)
def test_the_validator_of_a_root_model_leaves_an_exact_value_alone(kind, given, hook):
    root = pydantic.RootModel[Annotated[kind, pydantic.AfterValidator(hook)]]
    codec = ExactCodec(pydantic.create_model("Row", x=(root, ...)))
    row = codec.decode(json.dumps({"x": given}).encode())
    assert row.x.root == codec.decode(codec.encode(row)).x.root == given
