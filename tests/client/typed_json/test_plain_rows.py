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


@pydantic.dataclasses.dataclass
class Validated:
    id: int


SCALARS = st.sampled_from([None, 0, 1.5, "1.50", "x", True, []])
DOCUMENTS = st.tuples(st.integers(0, 9), SCALARS, SCALARS, SCALARS).flatmap(
    lambda row: st.sampled_from(
        [dict(zip(("id", "size", "extra", "new"), row[:n], strict=False)) for n in (3, 3, 1, 4)]
    )
)


@pytest.mark.parametrize("rule", [None, "exact"])
@pytest.mark.parametrize("row", [Plain(1), Sparse(1, 2.0)])
def test_a_batch_has_the_rows_of_single_reads(row, rule):
    row_type = RowType(type(row), "id", ["size"], rule)
    assert row_type.read_plain([msgspec.json.encode(row)]) == [row]

    @settings(max_examples=40, deadline=None)
    @given(st.lists(DOCUMENTS.map(msgspec.json.encode), min_size=1, max_size=2))
    def compare(stored):
        if (rows := row_type.read_plain(stored)) is not None:
            assert repr([(each, True) for each in rows]) == repr([row_type.read(b"k", data) for data in stored])

    compare()


@pytest.mark.parametrize("row_class", [Hooked, Model, Validated])
def test_classes_with_code_are_read_one_by_one(row_class):
    assert RowType(row_class, "id", []).read_plain([b'{"id":1}']) is None
