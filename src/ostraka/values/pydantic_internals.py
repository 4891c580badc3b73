"""The only module that names private attributes of pydantic, which any of its releases may change.

Most are read with a default, so a renamed one would go unnoticed. The test finds that, also in `make test-newest`.

Evidence: tests/client/typed_json/test_pydantic_internals.py.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter
from typing import Any, Final

# The attributes of a model's instance. Code that runs for each field uses these names, which saves a call.
EXTRAS: Final = "__pydantic_extra__"  # The undeclared fields, if the model allows them.
FIELDS_SET: Final = "__pydantic_fields_set__"  # The names of the fields that have not got their defaults.
PRIVATE: Final = "__pydantic_private__"  # The values of the private attributes.
IS_ROOT_MODEL: Final = "__pydantic_root_model__"

# These take a model or a dataclass of pydantic. Don't keep their results: `model_rebuild` replaces them.
validator_of: Final[Callable[[Any], Any]] = attrgetter("__pydantic_validator__")
serializer_of: Final[Callable[[Any], Any]] = attrgetter("__pydantic_serializer__")
core_schema_of: Final[Callable[[Any], Any]] = attrgetter("__pydantic_core_schema__")


def is_pydantic(kind: Any) -> bool:
    """True for a model or a dataclass of pydantic."""
    return hasattr(kind, "__pydantic_validator__")


def field_infos(kind: Any) -> dict[str, Any]:
    """The `FieldInfo` of each field. A class of another library has none."""
    return getattr(kind, "__pydantic_fields__", {})


def decorators_of(kind: Any, group: str) -> list[Any]:
    """The decorated methods of a class: its "model_validators", "model_serializers" or "field_serializers"."""
    decorators = getattr(kind, "__pydantic_decorators__", None)
    return list(getattr(decorators, group).values()) if decorators else []


def generic_origin(record: Any) -> Any:
    """`Box` for an instance of the model `Box[int]`, and otherwise None."""
    return getattr(record, "__pydantic_generic_metadata__", {}).get("origin")


def partial_model(model: Any, fields: dict[str, Any]) -> Any:
    """An instance with only these fields. None of the class's code runs."""
    record = model.__new__(model)
    record.__setstate__({"__dict__": fields, FIELDS_SET: set(fields)})
    return record
