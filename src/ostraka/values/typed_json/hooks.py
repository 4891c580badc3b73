"""The code that a class runs for each new record: its hooks and validators."""

from __future__ import annotations

from inspect import signature
from types import SimpleNamespace
from typing import Any, Final

from ostraka.values.declarations import is_model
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
    if schema.get("type", "").startswith("function") or schema.get("custom_init") or schema.get("post_init"):
        return True
    return any(schema.get(option) or schema.get("config", {}).get(f"str_{option}") for option in _CONVERSIONS)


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
