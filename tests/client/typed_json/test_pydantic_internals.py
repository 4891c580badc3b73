"""The private attributes of pydantic mean what we assume, and only one module names them."""

import re
from pathlib import Path
from typing import Generic, TypeVar

import pydantic
import pytest

import ostraka
from ostraka.values import pydantic_internals as internals

Item = TypeVar("Item")
PRIVATE_NAME = re.compile(r"__pydantic_|pydantic(_core)?\._")


class Box(pydantic.BaseModel, Generic[Item], extra="allow"):
    item: Item
    label: str = "box"
    _note: str = "private"

    @pydantic.model_validator(mode="after")
    def check(self):
        return self

    @pydantic.field_serializer("label")
    def in_capitals(self, label):
        return label.upper()

    @pydantic.model_serializer(mode="wrap")
    def whole(self, handler):
        return handler(self)


@pydantic.dataclasses.dataclass
class Crate:
    item: int


def test_only_one_module_names_them():
    sources = Path(ostraka.__file__).parent.rglob("*.py")
    naming = [path.name for path in sources if PRIVATE_NAME.search(path.read_text(encoding="utf-8"))]
    assert naming == ["pydantic_internals.py"]


def test_the_attributes_of_an_instance():
    box = Box[int](item=1, color="red")
    assert getattr(box, internals.EXTRAS) == {"color": "red"}
    assert getattr(box, internals.FIELDS_SET) == {"item", "color"}
    assert getattr(box, internals.PRIVATE) == {"_note": "private"}
    assert set(pydantic.BaseModel.__slots__) == {"__dict__", internals.EXTRAS, internals.FIELDS_SET, internals.PRIVATE}
    assert getattr(pydantic.RootModel[int](1), internals.IS_ROOT_MODEL) and not getattr(box, internals.IS_ROOT_MODEL)
    assert internals.generic_origin(box) is Box and internals.generic_origin(Crate(1)) is None


@pytest.mark.parametrize(
    ("kind", "schema_type"), [(pydantic.create_model("Bag", item=int), "model"), (Crate, "dataclass")]
)
def test_the_attributes_of_a_class(kind, schema_type):
    assert internals.is_pydantic(kind) and not internals.is_pydantic(dict)
    assert internals.field_infos(kind)["item"].annotation is int and not internals.field_infos(dict)
    assert internals.core_schema_of(kind)["type"] == schema_type
    record = internals.validator_of(kind).validate_json(b'{"item":"1"}', by_alias=False, by_name=True)
    assert record == kind(item=1) and internals.serializer_of(record).to_json(record) == b'{"item":1}'


def test_decorators():
    [validator] = internals.decorators_of(Box, "model_validators")
    [of_field] = internals.decorators_of(Box, "field_serializers")
    [of_model] = internals.decorators_of(Box, "model_serializers")
    assert (validator.func, validator.info.mode) == (Box.check, "after")
    assert (of_field.info.fields, of_model.info.mode) == (("label",), "wrap")
    assert internals.decorators_of(dict, "model_validators") == []


def test_a_partial_model_has_only_the_given_fields():
    box = internals.partial_model(Box, {"label": "a"})
    assert vars(box) == {"label": "a"} and box.model_dump_json(include={"label"}) == '{"label":"A"}'
