"""`update` stores what pydantic's constructor makes of the same values."""

import re
from collections import Counter
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address
from random import Random
from typing import Annotated, Any, Literal
from uuid import UUID

import pytest
from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    HttpUrl,
    PlainSerializer,
    RootModel,
    SecretStr,
    ValidationError,
    WrapValidator,
    computed_field,
    create_model,
    model_validator,
)
from pydantic.alias_generators import to_camel

from tests.client.typed_json.records import TWICE
from tests.seeds import share
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.slow


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


class Privacy(BaseModel, alias_generator=to_camel):
    show_email: bool = True


class Home(BaseModel):
    zip_code: Annotated[str, AfterValidator(str.strip)] = Field(alias="zip")
    floor_number: int = Field(0, validation_alias="floor", serialization_alias="storey")

    @computed_field
    @property
    def is_high(self) -> bool:
        return self.floor_number > 9


class Cat(BaseModel, alias_generator=to_camel):
    kind: Literal["cat"]
    lives_left: int = 9


class Dog(BaseModel, alias_generator=to_camel):
    kind: Literal["dog"]
    can_swim: bool = False


class Wrapped(Privacy):
    @model_validator(mode="wrap")
    @classmethod
    def passes(cls, value, handler):
        return handler(value)


Cents = Annotated[
    Decimal,
    BeforeValidator(lambda value: Decimal(value) / 100 if isinstance(value, int) else value),
    PlainSerializer(lambda euros: int(euros * 100), return_type=int),
]
PRIVACY = [{}, {"show_email": False}, {"showEmail": False}, Privacy(showEmail=False), {"show_email": "perhaps"}]
HOMES = [{"zip": "1"}, {"zip_code": " 2 ", "floor_number": "12"}, Home(zip="3", floor=4).model_dump(), {"floor": 1}]

# Each type has some inputs. The first one is valid.
TYPES = {
    "lower": (Annotated[str, AfterValidator(str.lower)], ["ann", "Ann", 7]),
    "hashed": (Annotated[str, AfterValidator(lambda text: f"hash({text})")], ["a", "b", None]),
    "positive": (Annotated[int, Field(gt=0)], [1, "2", 3.0, 0, "many"]),
    "strict": (Annotated[int, Field(strict=True)], [1, 2, "2"]),
    "float": (float, [0.5, 1, "1e3", float("inf")]),
    "cents": (Cents, [Decimal("1.50"), 250, "3.25", "much"]),
    "date": (date | None, [None, "2026-03-01", date.max, "soon"]),
    "time": (datetime, [TWICE, "2026-03-01T12:00:00+01:00", 1_700_000_000, "soon"]),
    "duration": (timedelta, [timedelta(1), "PT5M", 90, "long"]),
    "uuid": (UUID, [UUID(int=1), str(UUID(int=2)), "none"]),
    "enum": (Colour, [Colour.RED, "blue", "green"]),
    "url": (HttpUrl, ["https://a.example", "HTTP://B.example/c d", "b"]),
    "address": (IPv4Address, ["192.0.2.1", 7, "192.0.2"]),
    "bytes": (bytes, [b"a", "b", 1]),
    "set": (frozenset[int], [[], [8, 0, "16", 8], [None]]),
    "tuple": (tuple[int, date], [(1, date.min), ["2", "2026-03-01"], [1]]),
    "any": (dict[str, Any], [{}, {"a": (1, Decimal(2))}, {"a": {"b": None}}, []]),
    "secret": (Annotated[SecretStr, PlainSerializer(SecretStr.get_secret_value)], ["a", SecretStr("b"), 1]),
    "hidden secret": (SecretStr | None, [None, "a"]),
    "nested": (Privacy, PRIVACY),
    "optional": (Home | None, [None, *HOMES]),
    "list": (list[Home], [[], *([home] for home in HOMES), HOMES[:3]]),
    "dict": (dict[int, Privacy], [{"1": privacy} for privacy in PRIVACY]),
    "root": (RootModel[list[Privacy]], [[privacy] for privacy in PRIVACY]),
    "scalar root": (RootModel[Annotated[str, AfterValidator(str.upper)]], ["A", "b", 1]),
    "union": (
        Annotated[Cat | Dog, Field(discriminator="kind")],
        [{"kind": "cat"}, {"kind": "cat", "lives_left": 1}, {"kind": "dog", "canSwim": True}, {"kind": "eel"}],
    ),
    "wrapped field": (Annotated[Privacy, WrapValidator(lambda value, handler: handler(value))], PRIVACY),
    "wrapped model": (Wrapped, PRIVACY[:3]),
}
REFUSALS = {"float": "should be a valid number", "hidden secret": "give it a field_serializer"}
CONFIGS = [
    ConfigDict(),
    ConfigDict(alias_generator=to_camel),
    ConfigDict(alias_generator=to_camel, validate_by_name=True, serialize_by_alias=True),
    ConfigDict(alias_generator=to_camel, frozen=True, extra="forbid"),
    ConfigDict(str_strip_whitespace=True, use_enum_values=True),
]
MODEL_VALIDATORS = [
    {},
    {"check": model_validator(mode="after")(lambda row: row)},
    {"check": model_validator(mode="before")(lambda cls, value: value)},
    {"check": model_validator(mode="wrap")(lambda cls, value, handler: handler(value))},
]


def details_of(error):
    """Without the part of a message that quotes the input."""
    quoted = re.compile("(?<=UUID), .*|(?<=tag) '.*'(?= found)")
    return Counter((detail["loc"], detail["type"], quoted.sub("", detail["msg"])) for detail in error.errors())


def compare(rows, model, inputs, fields, kinds):
    """Update the row that was made of `inputs`, and return the kind of outcome."""
    before = rows.get(1)
    try:
        expected = model.model_validate(inputs | fields, by_name=True)
    except ValidationError as refusal:
        with pytest.raises(ValueError, match="the new row is no valid Row") as caught:
            rows.update(1, **fields)
        assert details_of(caught.value.__cause__) == details_of(refusal) and rows.get(1) == before
        return "invalid"
    try:
        updated = rows.update(1, **fields)
    except ValueError as error:
        assert any(REFUSALS[kinds[name]] in str(error) for name in fields if kinds[name] in REFUSALS), error
        assert rows.get(1) == before
        return "not storable"
    assert updated == rows.get(1) == expected
    inputs.update(fields)
    return "stored"


@pytest.mark.parametrize("seed", range(share(6)))
def test_update_agrees_with_the_constructor(tmp_path, seed):
    rng = Random(seed)
    outcomes = Counter()
    order = rng.sample(sorted(TYPES), len(TYPES))
    with virtual_cluster(tmp_path, seed=seed) as cluster:
        cluster.found(1)
        client = cluster.client()
        for number, first in enumerate(order):
            kinds = {f"field_{place}": kind for place, kind in enumerate([first, *rng.sample(order, 2)])}
            validates = "hashed" in kinds.values() or rng.random() < 0.5  # Without it, a hash is refused.
            model = create_model(
                "Row",
                __config__=rng.choice(CONFIGS) | ConfigDict(validate_assignment=validates),
                __validators__=rng.choice(MODEL_VALIDATORS),
                id=int,
                **{name: (TYPES[kind][0], ...) for name, kind in kinds.items()},
            )
            rows = client.collection(f"rows-{number}", model, key="id", values="exact")
            inputs = {"id": 1} | {name: TYPES[kind][1][0] for name, kind in kinds.items()}
            rows.put(model.model_validate(inputs, by_name=True))
            for value in TYPES[first][1]:
                others = rng.sample(["field_1", "field_2"], rng.randrange(3))
                fields = {name: rng.choice(TYPES[kinds[name]][1]) for name in others} | {"field_0": value}
                outcomes[compare(rows, model, inputs, fields, kinds)] += 1
    assert min(outcomes["stored"], outcomes["invalid"]) >= 20, outcomes
