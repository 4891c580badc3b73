"""The code that a class runs for each new record: its hooks and validators."""

from __future__ import annotations

from inspect import signature
from types import SimpleNamespace
from typing import Any, Final

from ostraka.values.declarations import is_model, is_table
from ostraka.values.pydantic_internals import decorators_of, is_pydantic
from ostraka.values.typed_json.aliases import schemas_of

_HOOKS: Final = ("__post_init__", "__attrs_post_init__", "model_post_init")
_CONVERSIONS: Final = ("strip_whitespace", "to_lower", "to_upper")


def hooks_of(kind: Any) -> list[Any]:
    """The methods that run after a record's fields have got their values, those of base classes first."""
    own = [base for base in reversed(kind.__mro__) if not base.__module__.startswith("pydantic.main")]
    hooks = [vars(base)[name] for base in own for name in _HOOKS if name in vars(base)]
    return hooks + [validator.func for validator in decorators_of(kind, "model_validators")]


def may_change_fields(kind: Any) -> bool:
    """False if a class only converts values to their types, and checks constraints."""
    if hooks_of(kind):
        return True
    return is_pydantic(kind) and any(map(_runs_code, schemas_of(kind)))


def _runs_code(schema: dict[str, Any]) -> bool:
    if schema.get("type", "").startswith("function") or schema.get("post_init"):
        return True
    if schema.get("custom_init") and not (is_table(schema["cls"]) and has_plain_constructor(schema["cls"])):
        return True
    return any(schema.get(option) or schema.get("config", {}).get(f"str_{option}") for option in _CONVERSIONS)


def has_plain_constructor(table: Any) -> bool:
    """True if neither a method of the program nor a listener of SQLAlchemy sees the columns of a new table."""
    mapper = table.__mapper__
    manager = mapper.class_manager
    methods = manager.original_init, table.__setattr__, table.model_validate_json
    if any(method.__module__ not in ("sqlmodel.main", "pydantic.main") for method in methods) or mapper.validators:
        return False
    has_set_listener = any(manager[name].dispatch.set for name in table.model_fields if name in manager)
    return not has_set_listener and len(manager.dispatch.init) == 1  # SQLAlchemy has one listener itself.


def run_hooks(record: Any) -> None:
    """Run the methods that follow the validation of a record's fields, as its constructor would."""
    kind = type(record)
    if is_model(kind):
        record.model_post_init(None)
    elif hook := getattr(record, "__post_init__", None) or getattr(record, "__attrs_post_init__", None):
        hook()
    for validator in decorators_of(kind, "model_validators"):
        if validator.info.mode == "after":
            takes_info = len(signature(validator.func).parameters) > 1
            validator.func(record, *[SimpleNamespace(context=None, mode="json")] * takes_info)
