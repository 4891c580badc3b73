"""Rows that are decoded in a batch equal those that are decoded one by one."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ostraka.client.collections.row_types import RowType
from ostraka.values.typed_json import Codec, encode
from ostraka.values.typed_json.nodes import node_of


@dataclass
class Plain:
    id: int
    size: Decimal | None = None
    extra: Any = None


class Sparse(msgspec.Struct, omit_defaults=True):
    id: int
    size: float = 0.0
    extra: Any = None


@dataclass
class Hooked(Plain):
    def __post_init__(self):
        pytest.fail("a hook would run twice, or for rows that the program never takes")


class Model(pydantic.BaseModel):
    id: int
    size: Decimal | None = pydantic.Field(None, ge=1)
    extra: Any = None


class Strict(Model, extra="forbid"):
    pass


@pydantic.dataclasses.dataclass
class Validated:
    id: int
    size: Decimal | None = None
    extra: Any = None


class Checked(Model):
    @pydantic.field_validator("id")
    @classmethod
    def check(cls, value):
        pytest.fail("so would a validator")


class OwnJson(Model):
    def model_dump_json(self, **options):
        return super().model_dump_json(**options).replace('"extra"', '"more"')

    @classmethod
    def model_validate_json(cls, data, **options):
        return super().model_validate_json(data.replace(b'"more"', b'"extra"'), **options)


@dataclass
class Holder:
    id: int
    parts: Any


SCALARS = st.sampled_from([None, 0, 1.5, "1.50", "x", True, []])
DOCUMENTS = st.tuples(st.integers(0, 9), SCALARS, SCALARS, SCALARS).flatmap(
    lambda row: st.sampled_from(
        [dict(zip(("id", "size", "extra", "new"), row[:n], strict=False)) for n in (3, 3, 1, 4)]
    )
)


@pytest.mark.parametrize("rule", [None, "exact"])
@pytest.mark.parametrize("row", [Plain(1), Sparse(1, 2.0), Model(id=1), Strict(id=1), Validated(1)])
def test_a_batch_has_the_rows_of_single_reads(row, rule):
    row_type = RowType(type(row), "id", ["size"], rule)
    assert row_type.read_plain([encode(row)]) == [row]

    @settings(max_examples=40, deadline=None)
    @given(st.lists(DOCUMENTS.map(msgspec.json.encode), min_size=1, max_size=2))
    def compare(stored):
        if (rows := row_type.read_plain(stored)) is not None:
            assert repr([(each, True) for each in rows]) == repr([row_type.read(b"k", data) for data in stored])

    compare()


@pytest.mark.parametrize("row_class", [Hooked, Checked])
def test_classes_with_code_are_read_one_by_one(row_class):
    assert RowType(row_class, "id", []).read_plain([b'{"id":1,"size":null,"extra":null}']) is None


def test_a_model_may_override_its_methods_for_json():
    codec, row = Codec(OwnJson), OwnJson(id=1, extra="x")
    assert codec.encode(row) == b'{"id":1,"size":null,"more":"x"}'
    assert codec.read_plain([codec.encode(row)]) == [row]


@pytest.mark.parametrize("parts", [Sparse(2), [1, Sparse(2)], {"a": (Sparse(2),)}, Plain(3, extra=[Sparse(2)])])
def test_omitted_defaults_are_written_at_any_depth(parts):
    assert b'{"id":2,"size":0.0,"extra":null}' in encode(node_of(Holder(1, parts)).json)
