"""The validation that decoding skips: that of SQLModel's classes with `table=True`, and of pydantic's dataclasses.

The constructor of a table, which pydantic calls, takes any value unchecked. msgspec calls no constructor at all.

Evidence: tests/client/collections/test_sqlmodel.py.
"""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache
from importlib import import_module
from typing import Any

from ostraka.values.declarations import fields_of, is_model, is_table
from ostraka.values.differences import parts_of
from ostraka.values.pydantic_internals import PRIVATE, field_infos, is_pydantic, validator_of
from ostraka.values.shapes import get_field, set_field
from ostraka.values.typed_json.aliases import AliasedInput
from ostraka.values.typed_json.relationships import mark_unloaded, refuse_lost_relationships


def load_columns(value: Any) -> None:
    """Let SQLAlchemy load the columns that have expired at a commit. pydantic would omit them.

    Raises ValueError if these columns lack a relationship that is set.
    """
    for record in parts_of(value):
        if is_table(type(record)):
            for name in fields_of(type(record)) or ():
                get_field(record, name, None)
            refuse_lost_relationships(record)


def validate_tables(value: Any) -> None:
    """Validate all instances of such classes in a decoded value, in place. Raises ValueError."""
    for record in parts_of(value):
        if is_table(type(record)):
            _validate(record)
            mark_unloaded(record)


def convert_tables(value: Any) -> None:
    """As `validate_tables`, without checks: a field that doesn't fit its type keeps its JSON value."""
    for record in parts_of(value):
        if is_table(type(record)):
            _convert(record)
            mark_unloaded(record)


def is_pydantic_dataclass(kind: Any) -> bool:
    return is_pydantic(kind) and not is_model(kind)


def validate_dataclass(record: Any) -> None:
    """Validate a dataclass of pydantic, in place. Raises ValueError."""
    kind: Any = type(record)
    declared = field_infos(kind)
    if any(info.init_var for info in declared.values()):  # It is not stored, so the constructor can't run again.
        return
    given = {name: getattr(record, name) for name, info in declared.items() if info.init is not False}
    # As in a table, a default need not fit its type.
    given = {name: part for name, part in given.items() if not (part is None and declared[name].default is None)}
    checked = validator_of(kind).validate_python(given, strict=False, by_alias=False, by_name=True)
    for name in declared:
        set_field(record, name, getattr(checked, name, None))


def _validate(record: Any) -> None:
    kind: Any = type(record)
    aliased = AliasedInput(kind, is_stored=True)
    # As in other models, a default need not fit its type. `id: int = Field(default=None)` is common.
    given = {
        name: aliased.of_field(name, vars(record)[name])
        for name, info in kind.model_fields.items()
        if name in vars(record) and not (vars(record)[name] is None and info.default is None)
    }
    # With `self_instance`, pydantic skips the constructor. The values are those of JSON, so strict fields must convert.
    checked = kind.__new__(kind)
    try:
        validator_of(kind).validate_python(
            given | (record.model_extra or {}), self_instance=checked, strict=False, by_alias=False, by_name=True
        )
    except AttributeError:  # The fields are valid, but a validator needs SQLAlchemy's state, which `checked` lacks.
        _convert(record)
    else:
        vars(record).update({name: vars(checked)[name] for name in kind.model_fields})
        object.__setattr__(record, PRIVATE, getattr(checked, PRIVATE))


def _convert(record: Any) -> None:
    kind: Any = type(record)
    fields = vars(record)
    for name in kind.model_fields.keys() & fields.keys():
        with suppress(Exception):  # The validator of a nested model may raise anything.
            part = AliasedInput(kind, is_stored=True).of_field(name, fields[name])
            fields[name] = _adapter(kind, name).validate_python(part, by_alias=False, by_name=True)


@lru_cache(maxsize=1024)
def _adapter(kind: Any, name: str) -> Any:
    return import_module("pydantic").TypeAdapter(kind.model_fields[name].annotation)
