"""The declared fields and types of a program's own classes. Pydantic is supported, but never imported."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from types import NoneType, UnionType
from typing import Any, Final, Literal, NamedTuple, Union, get_args, get_origin, get_type_hints

import msgspec

from ostraka.values.shapes import field_names

Types = tuple[Any, ...]
"""The alternatives of an annotation, without constraints and validators: classes, `list[int]` and the like, or Any."""


class DeclaredField(NamedTuple):
    """A field of a record: a dataclass, a `msgspec.Struct`, a class of attrs, or a model of pydantic."""

    stored_name: str
    annotation: Any
    types: Types
    default: Any = None  # None also if it has no constant default.
    factory: Any = None  # The function that gives its default.
    is_required: bool = False

    @property
    def has_factory(self) -> bool:
        return callable(self.factory)


def is_model(kind: Any) -> bool:
    """True for a model class of pydantic."""
    return isinstance(kind, type) and hasattr(kind, "model_validate_json")


def is_table(kind: Any) -> bool:
    """True for a class of SQLModel with `table=True`."""
    return is_model(kind) and bool(getattr(kind, "model_config", {}).get("table"))


def types_of(annotation: Any) -> Types:
    """The alternatives of an annotation, which may be optional, annotated, a NewType or an alias."""
    if inner := getattr(annotation, "__supertype__", None) or getattr(annotation, "__value__", None):
        return types_of(inner)
    if hasattr(annotation, "__metadata__"):
        return types_of(annotation.__origin__)
    origin = get_origin(annotation)
    if origin in (Union, UnionType, Final):
        return tuple(kind for argument in get_args(annotation) for kind in types_of(argument))
    if origin is Literal:
        return tuple(dict.fromkeys(map(type, get_args(annotation))))
    if annotation is None:
        return (NoneType,)
    return (annotation if isinstance(origin or annotation, type) and annotation is not object else Any,)


def classes_of(types: Types) -> list[Any]:
    """These types without their parameters: `list` for `list[int]`."""
    return [getattr(annotation, "__origin__", annotation) for annotation in types]


def item_types(types: Types, of_keys: bool = False) -> Types:
    """The types of the items in containers of these types. A dict's items are its values, unless `of_keys`."""
    items: list[Any] = []
    for annotation, kind in zip(types, classes_of(types), strict=True):
        if arguments := [argument for argument in get_args(annotation) if argument is not ...]:
            items += [arguments[0 if of_keys else -1]] if issubclass(kind, Mapping) else arguments
        elif kind is Any or issubclass(kind, dict | list | tuple | set | frozenset):
            items += hints_of(kind).values() or [Any]  # A TypedDict and a named tuple have hints.
    return tuple(kind for item in items for kind in types_of(item)) or (Any,)


def records_in(types: Types) -> list[Any]:
    """The classes of all records that a value of these types can contain."""
    reachable = list(types)
    for annotation in reachable:
        fields = fields_of(classes_of((annotation,))[0]) or {}
        inner = [kind for field in fields.values() for kind in field.types]
        for kind in (*inner, *item_types((annotation,))):
            reachable += [] if kind in reachable else [kind]
    return [kind for kind in classes_of(tuple(reachable)) if fields_of(kind) is not None]


@lru_cache(maxsize=1024)
def hints_of(kind: Any) -> dict[str, Any]:
    """The annotations of a class, by name."""
    try:
        return get_type_hints(kind)
    except NameError:  # It names a class that is local to a function.
        return {}


def _declared_fields(kind: Any) -> Iterator[tuple[str, DeclaredField]]:
    if is_model(kind):
        for name, info in kind.model_fields.items():
            if not info.exclude:
                default = None if info.is_required() or info.default_factory else info.default
                types = types_of(info.annotation)
                yield (
                    name,
                    DeclaredField(name, info.annotation, types, default, info.default_factory, info.is_required()),
                )
        return
    details: dict[str, Any] = getattr(kind, "__dataclass_fields__", {})
    if issubclass(kind, msgspec.Struct) and hints_of(kind):
        details = {field.name: field for field in msgspec.structs.fields(kind)}
    for name in field_names(kind) or ():
        detail, annotation = details.get(name), hints_of(kind).get(name, Any)
        default, factory = getattr(detail, "default", None), getattr(detail, "default_factory", None)
        is_missing = default is dataclasses.MISSING or default is msgspec.NODEFAULT
        field = DeclaredField(
            getattr(detail, "encode_name", name),
            annotation,
            types_of(annotation),
            None if is_missing or default is msgspec.UNSET else default,
            factory,
            is_required=is_missing and not callable(factory),
        )
        yield name, field


def _fields_of(kind: Any) -> dict[str, DeclaredField] | None:
    """The stored fields of a record's class, by name. None: the class is no record."""
    return dict(_declared_fields(kind)) if is_model(kind) or field_names(kind) is not None else None


fields_of: Final[Callable[[Any], dict[str, DeclaredField] | None]] = lru_cache(maxsize=1024)(_fields_of)
