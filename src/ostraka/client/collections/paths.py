"""The path of a dotted name such as `lines.sku`: the fields, dicts and lists through which it leads in a class.

No stored default can stand for a missing parent, and a row without its list has no entry by which a lookup could find
it. So each row that lacks a part of a path has a mark, until a reader has stored that part, even a constant one. An
empty container as a default gives no values, and so needs no second request.

Evidence: tests/client/collections/test_paths.py.
"""

from __future__ import annotations

from collections import abc, deque
from types import NoneType
from typing import Any, Final, NamedTuple, get_args

import msgspec

from ostraka.client.collections.keys import Step
from ostraka.values.declarations import DeclaredField, Types, classes_of, fields_of, hints_of, item_types, types_of
from ostraka.values.pydantic_internals import IS_ROOT_MODEL, decorators_of, field_infos

_LISTS: Final = (
    list,
    set,
    frozenset,
    deque,
    abc.Sequence,
    abc.MutableSequence,
    abc.Set,
    abc.MutableSet,
    abc.Collection,
)
_ABSENT: Final = (NoneType, msgspec.UnsetType)


class Part(NamedTuple):
    """One name of a path."""

    name: str
    step: Step
    records: dict[Any, DeclaredField]  # The classes that declare it as a field. None does for the key of a dict.
    lists: list[type]  # The classes of the nested lists that it has, from the outside.
    types: Types  # Those of its value, or of the items in its lists.
    is_shared: bool  # The class of its parent is one of several.


def parts_of(row_class: Any, path: str) -> list[Part]:
    """Raises ValueError if the class has no such path."""
    parts: list[Part] = []
    for name in path.split("."):
        where = ".".join([row_class.__name__, *(part.name for part in parts)])
        part = _part(parts[-1].types if parts else (row_class,), name, where)
        for outer in parts if part.records else ():  # The serializer of the last record applies to search values.
            if any(_has_serializer(record, outer.name) for record in outer.records):
                raise ValueError(
                    f"{outer.name} has a serializer, which may move {path} in the JSON: copy it to a field"
                )
        parts.append(part)
    return parts


def _part(parents: Types, name: str, where: str) -> Part:
    parents = _present(parents)
    records: dict[Any, DeclaredField] = {}
    known: list[str] = []
    types: Types = ()
    for parent, cls in zip(parents, classes_of(parents), strict=True):
        if hasattr(cls, "__required_keys__"):  # A TypedDict.
            known += hints_of(cls)
            types += types_of(hints_of(cls)[name]) if name in hints_of(cls) else ()
        elif name and (cls is Any or issubclass(cls, abc.Mapping)) and fields_of(cls) is None:
            types += item_types((parent,))
        elif "." not in where or _is_object(cls):  # A row is always an object.
            known += (fields := fields_of(cls) or {})
            if name in fields:
                records[cls] = fields[name]
                types += fields[name].types
    if not types:
        raise ValueError(f"{where} has no field {name!r}" + (f", only {', '.join(known)}" if known else ""))
    stored_name, *other_names = {field.stored_name for field in records.values()} or {name}
    if other_names:
        raise ValueError(f"the classes of {where} store {name!r} under different names: give it the same one")
    has_default = any(field.has_factory or field.default is not None for field in records.values())
    is_optional = not has_default and (len(records) < len(parents) or msgspec.UnsetType in types)
    lists = []
    while (present := _present(types)) and all(map(_is_list, present)):
        cls = classes_of(present)[0]
        lists.append(list if cls.__module__ == abc.__name__ else cls)
        types = item_types(present)
    return Part(name, Step(stored_name, len(lists), is_optional), records, lists, types, len(parents) > 1)


def _present(types: Types) -> Types:
    return tuple(kind for kind in types if kind not in _ABSENT)


def _is_list(annotation: Any) -> bool:
    cls = classes_of((annotation,))[0]
    return cls in _LISTS or (cls is tuple and get_args(annotation)[-1:] in ((), (...,)))


def _is_object(cls: Any) -> bool:
    """False for a record whose JSON does not have its fields by name."""
    return not (
        getattr(cls, IS_ROOT_MODEL, False)
        or getattr(getattr(cls, "__struct_config__", None), "array_like", False)
        or any(serializer.info.mode == "plain" for serializer in decorators_of(cls, "model_serializers"))
    )


def _has_serializer(record: Any, name: str) -> bool:
    """True if pydantic lets the program write the JSON of this field."""
    if name not in (fields := field_infos(record)):
        return False
    decorators = decorators_of(record, "field_serializers")
    annotations = [fields[name].annotation, *fields[name].metadata]
    for annotation in annotations:
        annotations += get_args(annotation)
    is_annotated = any(type(item).__name__ in ("PlainSerializer", "WrapSerializer") for item in annotations)
    return is_annotated or any(name in decorator.info.fields for decorator in decorators)
