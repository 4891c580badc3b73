"""A value is validated when it is written, and stays readable when its class refuses it later."""

import json
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from pydantic import AfterValidator, BeforeValidator, Field, PlainSerializer, PlainValidator, WrapValidator

from ostraka.client import Client
from ostraka.recipes import Saga
from ostraka.values.typed_json import Codec
from tests.client.workers import member as member

from .records import State

PAST = datetime(2001, 7, 1, tzinfo=ZoneInfo("Europe/Paris"))
SETTINGS = {}
T = TypeVar("T")


@pytest.fixture(autouse=True)
def open_shop():
    SETTINGS["open"] = True


def check(value):
    if not SETTINGS["open"]:
        raise ValueError("closed")
    return value


@dataclass
class Plain:
    id: int
    at: datetime
    note: Any = (1, 2)
    __post_init__ = check


class Struct(msgspec.Struct, tag=True, rename="upper"):
    id: int
    at: datetime
    note: Any = (1, 2)
    __post_init__ = check


class Twin(Struct): ...


class Model(pydantic.BaseModel, extra="forbid"):
    id: Annotated[int, AfterValidator(check)]
    at: Annotated[datetime, AfterValidator(check)]
    note: Any = (1, 2)


class Tree(pydantic.BaseModel, frozen=True, extra="allow"):
    pattern: str = Field("a", alias="Pattern")
    children: list["Tree | int"] = []
    _cache: int = 3

    def model_post_init(self, context):
        check(self)


class Frozen(msgspec.Struct, frozen=True, array_like=True, tag=True):
    x: Decimal
    __post_init__ = check


@dataclass(frozen=True, slots=True)
class Box(Generic[T]):
    item: T


class Pair(NamedTuple):
    state: State
    row: Plain


class Small(pydantic.BaseModel):
    size: int = Field(lt=10)


class Large(pydantic.BaseModel):
    size: int


def model(annotation):
    return pydantic.create_model("Row", x=(annotation, ...))


def record(annotation):
    return make_dataclass("Row", [("x", annotation)])


def cents(given):
    return Decimal(given) / 100 if isinstance(given, int) else given


Euros = Annotated[Decimal, BeforeValidator(cents), PlainSerializer(lambda euros: int(100 * euros))]
Root = pydantic.RootModel[Annotated[list[date], AfterValidator(check)]]
VALIDATED = {
    "before": (model, Annotated[datetime, BeforeValidator(check)], lambda: PAST),
    "wrap": (model, Annotated[datetime, WrapValidator(lambda value, handler: check(handler(value)))], lambda: PAST),
    "plain": (model, Annotated[int, PlainValidator(check)], lambda: 7),
    "serializer": (model, Annotated[Euros, AfterValidator(check)], lambda: Decimal("2.5")),
    "recursive": (model, Tree, lambda: Tree(children=[Tree(Pattern="b", more=1), 2])),
    "root": (model, Root, lambda: Root([PAST.date()])),
    "union by checks": (model, tuple[Small | Large, Tree], lambda: (Large(size=11), Tree())),
    "dataclass in a model": (model, dict[int, Plain | None], lambda: {1: Plain(1, PAST), 2: None}),
    "model in a dataclass": (record, list[Model], lambda: [Model(id=1, at=PAST)]),
    "tags": (record, dict[int, Twin | Struct], lambda: {1: Struct(1, PAST), 2: Twin(1, PAST)}),
    "generic": (record, frozenset[Box[Frozen]], lambda: frozenset({Box(Frozen(Decimal(1)))})),
    "tuples": (record, tuple[float | int, bytes, Pair], lambda: (1, b"\xff", Pair(State.paid, Plain(1, PAST)))),
}


@pytest.mark.parametrize("case", VALIDATED)
def test_a_validator_refuses_writes_and_no_reads(case):
    make, annotation, value = VALIDATED[case]
    row = make(annotation)(x=value())
    codec = Codec(type(row))
    stored = codec.encode(row)
    SETTINGS["open"] = False
    assert codec.decode(stored) == row and repr(codec.decode(stored)) == repr(row)
    with pytest.raises(ValueError, match="closed"):
        codec.encode(row, stored)
    SETTINGS.clear()  # Now it raises KeyError.
    assert codec.decode(stored) == row


@pytest.mark.parametrize(
    ("make", "stricter", "value"),
    [
        (model, pydantic.FutureDatetime, PAST),
        (model, pydantic.FutureDate | None, PAST.date()),
        (model, pydantic.FilePath, Path("deleted")),
        (model, Annotated[str, Field(max_length=1, pattern="b")], "aa"),
        (model, Annotated[Decimal, Field(le=1, decimal_places=1)], Decimal("2.55")),
        (model, list[pydantic.PositiveInt], [0]),
        (record, Annotated[list[Annotated[int, msgspec.Meta(gt=0)]], msgspec.Meta(max_length=1)], [0, 1]),
    ],
)
def test_a_constraint_refuses_writes_and_no_reads(make, stricter, value):
    earlier, codec = make(type(value)), Codec(make(stricter))
    row = codec.decode(Codec(earlier).encode(earlier(x=value)))
    assert repr(row.x) == repr(value)
    with pytest.raises(ValueError):
        codec.encode(row)


@pytest.mark.parametrize("make", [model, record])
@pytest.mark.parametrize("annotation", [int, date, State, Literal["a"], list[str], Plain, Model])
def test_types_must_still_fit(make, annotation):
    for stored in (b'{"x": "b"}', b"{}", b"[]", b"{"):
        with pytest.raises(ValueError):
            Codec(make(annotation)).decode(stored)


def test_cents_never_return_as_euros():
    kind = model(
        Annotated[Decimal, BeforeValidator(lambda x: check(cents(x))), PlainSerializer(lambda x: int(100 * x))]
    )
    SETTINGS["open"] = False
    with pytest.raises(ValueError, match="closed"):
        Codec(kind).decode(b'{"x": 250}')


def test_a_refused_value_gets_its_varying_default():
    kind = make_dataclass("Row", [("token", UUID, field(default_factory=uuid4))], namespace={"__post_init__": check})
    SETTINGS["open"] = False
    assert UUID(json.loads(Codec(kind).completed(b"{}"))["token"])


def noted(row):
    row.note = "changed"
    return row


@pytest.mark.parametrize("kind", [Plain, Struct, Model])
def test_each_method_of_a_collection_reaches_a_refused_row(member, kind):
    row = kind(id=1, at=PAST)
    with Client(member) as client:
        client.collection("rows", kind, key="id", values="exact").put(row)
        SETTINGS["open"] = False
        rows = client.collection("rows", kind, key="id", indexes=["at"], values="exact")
        assert [rows.get(1)] == rows.find(at=PAST) == list(rows.scan()) == rows.page(5).items == [row]
        with rows.watch(start_revision=client.get("rows/@row/p500:1#").mod_revision) as changes:
            assert next(changes).row == row
        with pytest.raises(ValueError, match="closed"):
            rows.put(row)
        assert rows.rewrite("notes", noted) == 1
        assert rows.delete(1) == noted(row)
        assert not rows.find(at=PAST)


def test_a_rewrite_can_not_make_a_valid_row_invalid(member):
    kind = pydantic.create_model("Row", id=(int, ...), note=(str, Field("", max_length=1)))
    with Client(member) as client:
        rows = client.collection("rows", kind, key="id", values="exact")
        rows.put(kind(id=1))
        with pytest.raises(ValueError, match="at most 1 character"):
            rows.rewrite("notes", noted)


@pytest.mark.parametrize(("kind", "declared"), [(Plain, Plain), (Struct, Struct), (Model, Model), (Struct, Any)])
def test_a_saga_ends_although_its_data_and_results_are_refused_halfway(member, kind, declared):
    saga, row = Saga("s", data_type=declared, values="exact"), kind(id=1, at=PAST)

    @saga.step
    def book(step) -> declared:
        return row

    @saga.step
    def pay(step):
        SETTINGS["open"] = False
        noted(step.data)

    @saga.step
    def ship(step):
        return step.data.note

    with Client(member) as client:
        assert saga.run(client, "1", row) == {"book": row, "pay": None, "ship": "changed"}


@pytest.mark.parametrize("value", [Decimal("1.10"), PAST, b"a"])
def test_a_union_keeps_its_type_if_another_field_is_outdated(value):
    def codec(limit):
        model = pydantic.create_model("Row", value=(type(value) | str, ...), number=(int, Field(le=limit)))
        return model, Codec(model)

    model, writer = codec(9)
    stored = writer.encode(model(value=value, number=9))
    assert codec(1)[1].read(stored).value.value == value


class Open(pydantic.BaseModel):
    size: Annotated[int, AfterValidator(check)]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Annotated[datetime, AfterValidator(check)] | str, lambda: PAST),
        (Annotated[date, AfterValidator(check)] | str | None, PAST.date),
        (Open | Large, lambda: Open(size=1)),
        (Annotated[Open | dict, Field(union_mode="left_to_right")], lambda: Open(size=1)),
        (dict[str, list[Open | Large]], lambda: {"a": [Open(size=1), Open(size=2)]}),
    ],
)
def test_an_outdated_member_of_a_union_keeps_its_class(annotation, value):
    row = model(annotation)(x=value())
    codec = Codec(type(row))
    stored = codec.encode(row)
    SETTINGS["open"] = False
    assert repr(codec.decode(stored)) == repr(row)
    assert repr(codec.decode(codec.for_changes_of(stored).encode(row, stored))) == repr(row)


def test_a_stored_class_counts_only_while_it_is_declared():
    earlier = model(pydantic.PastDate | str)
    stored = Codec(earlier).encode(earlier(x=PAST.date()))
    assert Codec(model(pydantic.FutureDate | str)).decode(stored).x == PAST.date()
    assert Codec(model(UUID | str)).decode(stored).x == "2001-07-01"
    assert Codec(earlier).encode(earlier(x="soon")) == b'{"x":"soon"}'


@pytest.mark.parametrize("change", [{"note": "long"}, {"day": date(2000, 1, 1)}])
def test_an_outdated_value_gets_no_further_failure(change):
    codec = Codec(pydantic.create_model("Row", day=(pydantic.FutureDate, ...), note=(str, Field(max_length=1))))
    row = codec.decode(stored := b'{"day":"2001-07-01","note":""}')
    assert codec.for_changes_of(stored).encode(row.model_copy(update={"note": "a"}), stored)
    with pytest.raises(ValueError):
        codec.for_changes_of(stored).encode(row.model_copy(update=change), stored)


def test_a_dataclass_of_pydantic_has_its_types():
    @pydantic.dataclasses.dataclass
    class Row:
        at: pydantic.FutureDatetime

    codec, row = Codec(Row), Row(PAST.replace(year=2999))
    assert repr(codec.decode(codec.encode(row))) == repr(row)
    outdated = codec.decode(msgspec.json.encode({"at": PAST}))
    assert outdated.at == PAST
    with pytest.raises(ValueError, match="future"):
        codec.encode(outdated)
