"""Nested models with aliases and their own `__init__`, to which pydantic does not pass on `by_name`."""

from copy import deepcopy
from dataclasses import dataclass
from typing import Annotated, Literal

import pytest
from pydantic import (
    AliasChoices,
    AliasPath,
    BaseModel,
    BeforeValidator,
    Field,
    RootModel,
    create_model,
    model_validator,
)
from pydantic.alias_generators import to_camel
from typing_extensions import TypedDict

from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium

RULES = ("exact", None)


class OwnInit(BaseModel):
    def __init__(self, **data):
        super().__init__(**data)


class Camel(OwnInit, alias_generator=to_camel):
    pass


class Privacy(Camel):
    show_email: bool = True


class Plain(BaseModel, alias_generator=to_camel):
    show_email: bool = True


@dataclass
class Flags:
    show_email: bool = True


class Keys(TypedDict, total=False):
    show_email: bool


class Outer(Camel):
    plain_model: Plain | None = None
    some_flags: Flags | None = None
    some_keys: Keys | None = None
    next_one: "Outer | None" = None


class Aliased(OwnInit, extra="forbid"):
    first: int = Field(0, validation_alias=AliasPath("numbers", 0))
    second: int = Field(0, validation_alias=AliasPath("numbers", 1))
    city: str = Field("", validation_alias=AliasChoices(AliasPath("address", "city"), "town"))
    floor: int = Field(0, validation_alias="level", serialization_alias="storey")


class Cat(Camel):
    kind: Literal["cat"]
    lives_left: int = 9


class Dog(Camel):
    kind: Literal["dog"]
    lives_left: int = Field(1, alias="lives")


class Named(Plain):
    def __init__(self, show_email=True):
        super().__init__(showEmail=show_email)


class Parsed(Plain):
    @model_validator(mode="before")
    @classmethod
    def reads_names(cls, data):
        return data | {"show_email": False} if data.get("show_email") == "never" else data


HIDDEN = {"show_email": False}
PRIVATE = Privacy(showEmail=False)
SHAPES = {
    "name": (Privacy, HIDDEN, PRIVATE),
    "alias": (Privacy, {"showEmail": False}, PRIVATE),
    "instance": (Privacy, PRIVATE, PRIVATE),
    "list": (list[Privacy], [HIDDEN, PRIVATE], [PRIVATE, PRIVATE]),
    "tuple": (tuple[int, Privacy], (1, HIDDEN), (1, PRIVATE)),
    "dict": (dict[str, Privacy], {"show_email": HIDDEN}, {"show_email": PRIVATE}),
    "root": (RootModel[list[Privacy]], [HIDDEN], RootModel[list[Privacy]]([PRIVATE])),
    "union": (Cat | Dog, {"kind": "dog", "lives_left": 2}, Dog(kind="dog", lives=2)),
    "tagged": (
        Annotated[Cat | Dog, Field(discriminator="kind")],
        {"kind": "cat", "lives_left": 2},
        Cat(kind="cat", livesLeft=2),
    ),
    "below": (
        Outer,
        {"next_one": {"plain_model": HIDDEN, "some_flags": HIDDEN, "some_keys": HIDDEN}},
        Outer(nextOne={key: {"showEmail": False} for key in ("plainModel", "someFlags", "someKeys")}),
    ),
    "paths": (
        Aliased,
        {"first": 1, "second": 2, "city": "Ulm", "floor": 3},
        Aliased(numbers=[1, 2], town="Ulm", level=3),
    ),
    "parameter": (Named, HIDDEN, Named(show_email=False)),
    "validator": (Parsed, {"show_email": "never"}, Parsed(showEmail=False)),
}


@pytest.fixture
def client(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(1)
        yield cluster.client()


def rows_with(client, annotation, values, validates=True):
    model = create_model("Row", __config__={"validate_assignment": validates}, id=int, part=(annotation | None, None))
    rows = client.collection(f"{values}-{validates}", model, key="id", values=values)
    rows.put(model(id=1))
    return rows, model


@pytest.mark.slow
@pytest.mark.parametrize("shape", SHAPES)
def test_a_nested_value_is_stored(client, shape):
    annotation, value, expected = SHAPES[shape]
    for values in RULES:
        for validates in (True,) if shape in ("alias", "root", "validator") else (True, False):
            rows, model = rows_with(client, annotation, values, validates)
            given = deepcopy(value)
            assert rows.update(1, part=given).part == rows.get(1).part == expected and given == value
            rows.put(model(id=2, part=expected))
            assert rows.get(2).part == expected


@pytest.mark.parametrize("values", RULES)
def test_the_row_may_have_its_own_init(client, values):
    class User(Camel):
        user_id: int
        show_email: bool = True

    users = client.collection("users", User, key="user_id", values=values)
    users.put(User(userId=1))
    assert users.update(1, show_email=False) == users.get(1) == User(userId=1, showEmail=False)


def test_unknown_keys_follow_the_model(client):
    assert rows_with(client, Privacy, "exact")[0].update(1, part=HIDDEN | {"colour": "red"}).part == PRIVATE
    with pytest.raises(ValueError, match="Extra inputs"):
        rows_with(client, Aliased, "exact")[0].update(1, part={"floor": 1, "colour": "red"})


@pytest.mark.parametrize(
    ("annotation", "value", "reason"),
    [
        (Privacy, {"show_email": "perhaps"}, "valid boolean"),
        (Aliased, {"second": 2}, "the alias of first overlaps"),
        (
            Annotated[list[Privacy], BeforeValidator(lambda one: [one] if isinstance(one, dict) else one)],
            HIDDEN,
            "ignore",
        ),
    ],
)
def test_a_value_without_a_place_is_refused(client, annotation, value, reason):
    for values in RULES:
        rows, _ = rows_with(client, annotation, values)
        with pytest.raises(ValueError, match=reason):
            rows.update(1, part=value)
        assert rows.get(1).part is None
