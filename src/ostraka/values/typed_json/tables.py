"""The validation that decoding skips: that of SQLModel's classes with `table=True`, and of pydantic's dataclasses.

The constructor of a table, which pydantic calls, takes any value unchecked. msgspec calls no constructor at all.

Evidence: tests/client/collections/test_sqlmodel.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from importlib import import_module
from typing import Any

import msgspec

from ostraka.values.declarations import fields_of, is_model, is_table, records_in
from ostraka.values.differences import parts_of
from ostraka.values.pydantic_internals import FIELDS_SET, PRIVATE, field_infos, is_pydantic, validator_of
from ostraka.values.shapes import get_field, set_field
from ostraka.values.typed_json.aliases import AliasedInput, needs_aliases
from ostraka.values.typed_json.hooks import has_plain_constructor, hooks_of
from ostraka.values.typed_json.relationships import mark_unloaded, refuse_lost_relationships


def load_columns(value: Any) -> None:
    """Let SQLAlchemy load the columns that have expired at a commit. pydantic would omit them.

    Raises ValueError if these columns lack a relationship that is set.
    """
    for record in _tables_in(value):
        for name in (fields_of(type(record)) or {}).keys() - vars(record).keys():
            get_field(record, name, None)
        refuse_lost_relationships(record)


def decode_table(kind: Any, construct: Callable[[bytes], Any], data: bytes) -> Any:
    """A table with the unchecked values of its JSON, as `construct` gives it.

    The constructor tells SQLAlchemy of each column, which costs more than all the rest of a write. If it would do
    nothing else, the object is made as SQLAlchemy makes those that it loads.
    """
    if _can_skip_constructor(kind):
        with suppress(msgspec.DecodeError):  # pydantic also reads NaN.
            fields = msgspec.json.decode(data, type=dict)
            if fields.keys() == field_infos(kind).keys():
                record = kind.__mapper__.class_manager.new_instance()
                vars(record).update({name: fields[name] for name in field_infos(kind)})
                getattr(record, FIELDS_SET).update(fields)
                return record
    return construct(data)


@lru_cache(maxsize=1024)
def _can_skip_constructor(kind: Any) -> bool:
    kind.__mapper__.registry.configure(cascade=True)  # As the constructor does. It may add listeners.
    return has_plain_constructor(kind) and not hooks_of(kind) and kind.model_config.get("extra") != "allow"


def validate_tables(value: Any, checks: bool) -> None:
    """Validate all instances of such classes in a decoded value, in place. Raises ValueError.

    Without `checks`, a field that doesn't fit its type keeps its JSON value.
    """
    for record in _tables_in(value):
        (_validate if checks else _convert)(record)
        mark_unloaded(record)


def _tables_in(value: Any) -> Iterable[Any]:
    if _is_flat_table(value.__class__):
        return (value,)
    return (part for part in parts_of(value) if is_table(type(part)))


@lru_cache(maxsize=1024)
def _is_flat_table(kind: Any) -> bool:
    """True for a table whose fields declare no records."""
    return is_table(kind) and not any(records_in(field.types) for field in (fields_of(kind) or {}).values())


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
    fields, declared = vars(record), field_infos(kind)
    # As in other models, a default need not fit its type. `id: int = Field(default=None)` is common.
    given = {
        name: fields[name]
        for name, info in declared.items()
        if name in fields and not (fields[name] is None and info.default is None)
    }
    if needs_aliases(kind):
        aliased = AliasedInput(kind, is_stored=True)
        given = {name: aliased.of_field(name, part) for name, part in given.items()}
    # With `self_instance`, pydantic skips the constructor. The values are those of JSON, so strict fields must convert.
    checked = object.__new__(kind)
    try:
        validator_of(kind).validate_python(
            given | (record.model_extra or {}), self_instance=checked, strict=False, by_alias=False, by_name=True
        )
    except AttributeError:  # The fields are valid, but a validator needs SQLAlchemy's state, which `checked` lacks.
        _convert(record)
    else:
        fields.update({name: vars(checked)[name] for name in declared})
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
