"""A value returns as it was given, and the fields of other versions are kept."""

import json
from base64 import b64decode, b64encode
from collections import Counter, deque
from dataclasses import dataclass, is_dataclass
from datetime import UTC, date, datetime, time
from decimal import Decimal
from enum import Enum, StrEnum
from typing import Annotated, Any, Literal, TypedDict
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from ostraka.values.typed_json import Codec

from .records import BERLIN, KINDS, TWICE, Price, record


def again(value):
    codec = Codec(type(value))
    return codec.decode(codec.encode(value))


@pytest.fixture(params=KINDS)
def kind(request):
    return request.param


def test_types_and_zones_return(kind):
    inner = record(kind, at=datetime)
    for hint, value in (
        (datetime, TWICE),
        (time, time(9, tzinfo=BERLIN)),
        (tuple[int, datetime], (1, TWICE)),
        (dict[datetime, int], {TWICE: 1}),
        (set[datetime], {TWICE}),
        (dict[int, list[inner]], {1: [inner(at=TWICE), inner(at=TWICE.replace(fold=0))]}),
        (dict[str, Any], {"a": (1, 2), "b": Decimal("1.10"), "c": {3: date.max}, "d": [UUID(int=1), {4}]}),
        (Any, Counter("aab")),
        (int, 10**30),
    ):
        row = record(kind, part=hint)(part=value)
        assert repr(again(row)) == repr(row)


def test_the_member_of_a_union_returns():
    for hint, value in ((str | date, date.max), (float | Decimal, Decimal("0.1")), (deque[int], deque([1], 3))):
        row = record("model", part=hint).model_construct(part=value)
        assert repr(again(row)) == repr(row)


def test_a_value_gets_its_declared_type():
    inner, state = record("dataclass", number=int), StrEnum("State", "paid")
    for hint, given, expected in (
        (float, 1, 1.0),
        (Decimal, 9.1, Decimal("9.1")),
        (list[int], (1, 2), [1, 2]),
        (set[int], [1, 1], {1}),
        (set[tuple[int]], [[1]], {(1,)}),
        (dict[str, date], {"a": "9999-12-31"}, {"a": date.max}),
        (str, state.paid, "paid"),
        (state, "paid", state.paid),
        (inner, {"number": 1}, inner(number=1)),
    ):
        assert repr(again(record("dataclass", part=hint)(part=given)).part) == repr(expected)


def subclass(base, name, **hints):
    made = type(base)(name, (base,), {"__annotations__": hints, "__module__": __name__})
    return dataclass(made) if is_dataclass(base) else made


def test_another_class_is_refused_only_if_data_would_vanish(kind):
    payment = record(kind, "Payment", at=datetime)
    payments, anything = record(kind, parts=list[payment]), record(kind, parts=list[Any])
    with pytest.raises(ValueError, match=r"the Card at `\$.parts\[0\]` would return as Payment"):
        again(payments(parts=[subclass(payment, "Card", number=str)(at=TWICE, number="4")]))
    returned = again(payments(parts=[subclass(payment, "Cash")(at=TWICE)]))
    assert repr(returned) == repr(payments(parts=[payment(at=TWICE)]))
    size = Enum("Size", {"small": "s"}).small
    row = anything(parts=[size, {"s": (size,)}, record(kind, cents=int)(cents=1), (1, 2)])
    assert again(row).parts == ["s", {"s": ["s"]}, {"cents": 1}, (1, 2)]
    for lost in (record("dataclass", score=float)(score=float("nan")), (size, float("inf")), {1: size, "1": size}):
        with pytest.raises(ValueError, match=r"at `\$.parts\[0\]`"):
            again(anything(parts=[lost]))


def test_a_serializer_must_not_round():
    seconds = Annotated[datetime, pydantic.PlainSerializer(lambda moment: int(moment.timestamp()))]
    row = record("model", at=seconds)
    assert again(row(at=TWICE.astimezone(UTC))).at == TWICE.astimezone(UTC)
    with pytest.raises(ValueError, match=r"`\$.at` would return with other contents"):
        again(row(at=TWICE.astimezone(UTC).replace(microsecond=5)))


def test_a_union_of_equal_classes_needs_tags():
    credit, debit = record("model", "Credit", cents=int), record("model", "Debit", cents=int)
    with pytest.raises(ValueError, match=r"Debit at `\$.entry` would return as Credit"):
        again(record("model", entry=credit | debit)(entry=debit(cents=1)))
    credit, debit = (record("model", name, kind=(Literal[name], name)) for name in ("Credit", "Debit"))
    row = record("model", entry=credit | debit)(entry=debit())
    assert again(row) == row
    stored = Codec(type(row)).encode(row, b'{"entry": {"kind": "Credit", "bank": "x"}}')
    assert json.loads(stored) == {"entry": {"kind": "Debit"}}


class Account(pydantic.BaseModel):
    password: Annotated[str, pydantic.AfterValidator(lambda text: f"{uuid4()}:{len(text)}")]
    email: Annotated[str, pydantic.AfterValidator(str.lower)] = ""
    prices: list[Price] = []


def test_reading_does_not_hash_or_multiply_again():
    account = Account(password="secret", prices=[Price(3), Price(4)])
    assert again(account) == account
    assert Codec(Price).decode(b'{"cents": 300, "log": ["created"]}') == Price(3)


def test_a_validator_that_reads_the_clock_changes_no_stored_date():
    today = date(2026, 3, 1)
    item = record("model", day=Annotated[date, pydantic.AfterValidator(lambda _: today)], name=(str, "a1"))
    codec, items = Codec(list[item]), [item(day=date.min), item(day=date.min)]
    stored = codec.encode(items)
    today = date(2026, 3, 2)
    assert codec.decode(stored) == items and codec.encode(items) == codec.encode(items, stored) == stored


def test_a_correction_ends_with_its_value(kind):
    row = record(kind, at=datetime)(at=TWICE)
    data = Codec(type(row)).encode(row)
    assert Codec(type(row)).decode(data.replace(b"2026-", b"2027-")).at.year == 2027
    assert Codec(record(kind, at=str)).decode(data).at == TWICE.isoformat()
    assert b"@" not in Codec(type(row)).encode(type(row)(at=TWICE.astimezone(UTC)), data)


def test_a_time_whose_zone_is_missing_keeps_its_offset(kind):
    row = record(kind, at=datetime)(at=TWICE)
    json_of_row = json.loads(Codec(type(row)).encode(row))
    correction = json_of_row["at@python"]
    correction[1] = b64encode(b64decode(correction[1]).replace(b"Berlin", b"Gondor")).decode()
    assert Codec(type(row)).decode(json.dumps(json_of_row).encode()).at.isoformat() == TWICE.isoformat()


def test_unknown_fields_follow_their_items(kind):
    old_item, new_item = record(kind, sku=str, count=int), record(kind, sku=str, count=int, at=(datetime | None, None))
    old, newer = Codec(record(kind, items=list[old_item])), record(kind, items=list[new_item], banned=(bool, False))
    items = [new_item(sku=sku, count=1, at=TWICE.replace(day=day)) for day, sku in enumerate("abc", 1)]
    stored = Codec(newer).encode(newer(items=items, banned=True))
    row = old.decode(stored)
    row.items = [old_item(sku="c", count=2), row.items[1]]
    items[2].count = 2
    assert repr(Codec(newer).decode(old.encode(row, stored))) == repr(newer(items=items[:0:-1], banned=True))
    row.items[0].sku = "d"
    with pytest.raises(ValueError, match="`items` has the stored field `at`"):
        old.encode(row, stored)


class Strict(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    n: int = 1


class StrictModel(pydantic.BaseModel, extra="forbid"):
    n: int


class Frozen(msgspec.Struct, frozen=True):
    n: int


class Typed(TypedDict):
    n: int


@pytest.mark.parametrize("hint", [Strict, StrictModel, Typed, pydantic.RootModel[record("model", n=int)]])
def test_each_kind_of_record_keeps_unknown_fields(hint):
    stored, codec = b'{"new": 2, "n": 1}', Codec(hint)
    assert json.loads(codec.encode(codec.decode(stored), stored)) == json.loads(stored)


def test_items_of_sets_and_dicts_keep_unknown_fields():
    items = [{"n": number, "new": -number} for number in range(9)]
    data = Codec(set[Frozen]).encode({*map(Frozen, range(1, 9))}, json.dumps(items).encode())
    assert sorted(json.loads(data), key=str) == items[1:]
    data = Codec(dict[int, Frozen]).encode({3: Frozen(7)}, json.dumps(dict(enumerate(items))).encode())
    assert json.loads(data) == {"3": {"n": 7, "new": -3}}


def test_a_field_that_a_validator_renames_does_not_undo_a_write():
    class User(pydantic.BaseModel):
        name: str

        @pydantic.model_validator(mode="before")
        @classmethod
        def rename(cls, data):
            return data | {"name": data["login"]} if "login" in data else data

    stored = b'{"login": "ann", "banned": true}'
    assert Codec(User).decode(stored).name == "ann"
    written = Codec(User).encode(User(name="bob"), stored)
    assert Codec(User).decode(written).name == "bob" and json.loads(written)["banned"]


def test_a_renamed_field_does_not_undo_a_write_that_only_the_class_can_parse():
    class Item(pydantic.BaseModel):
        price: Annotated[int, pydantic.PlainSerializer(lambda euros: euros * 100)]

        @pydantic.model_validator(mode="before")
        @classmethod
        def from_cents(cls, data):
            return {"price": data.get("cents", data.get("price")) // 100}

    written = Codec(Item).encode(Item(price=200), b'{"cents": 100, "sold": true}')
    assert Codec(Item).decode(written).price == 2 and json.loads(written) == {"price": 200, "sold": True}


def test_a_generated_secret_is_not_completed_as_stars():
    codec = Codec(record("model", token=(pydantic.SecretStr, lambda: pydantic.SecretStr(uuid4().hex))))
    with pytest.raises(ValueError, match="token"):
        codec.completed(b"{}")


def test_only_defaults_that_vary_are_completed(kind):
    item = record(kind, token=(UUID, uuid4))
    codec = Codec(record(kind, items=list[item], at=(datetime, lambda: TWICE), tags=(list[str], list), n=(int, 1)))
    data = codec.completed(b'{"items": [{}, {}], "new": 1}')
    assert json.loads(data).keys() == {"items", "new", "at", "at@python"}
    assert codec.completed(data) == data and codec.decode(data) == codec.decode(data)


def test_options_of_pydantic_lose_nothing():
    state = StrEnum("State", "new")

    class Open(pydantic.BaseModel, extra="allow", use_enum_values=True):
        status: state = state.new

    assert again(Open()) == Open()
    newer = record("model", at=datetime)
    stored = Codec(newer).encode(newer(at=TWICE))
    assert Codec(newer).decode(Codec(Open).encode(Codec(Open).decode(stored), stored)).at.tzinfo is BERLIN


def test_a_value_that_does_not_fit_keeps_its_unknown_fields_or_stays():
    stored = b'{"part": {"n": "text", "new": 1}, "other": 2}'
    row, strict = record("struct", part=Frozen), record("struct", part=Strict)
    assert json.loads(Codec(row).encode(row(part=Frozen(3)), stored)) == {"part": {"n": 3, "new": 1}, "other": 2}
    with pytest.raises(ValueError, match="forbids a stored field"):
        Codec(strict).encode(strict(part=Strict()), stored)
