"""The stored classes of values in unions whose JSON fits several members, such as `FutureDatetime | str`.

pydantic takes a member whose checks pass, and that may be another one at a later read. So a field's key for
`corrections` lists the checksum of each such part, which includes its class. A correction begins with such a checksum.

Evidence: tests/client/typed_json/test_outdated_values.py.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from datetime import date, datetime
from types import NoneType
from typing import Any

import msgspec

from ostraka.values.declarations import Types, classes_of, fields_of, item_types, records_in
from ostraka.values.differences import SETS, Steps
from ostraka.values.pydantic_internals import is_pydantic
from ostraka.values.typed_json import unchecked
from ostraka.values.typed_json.corrections import SUFFIX, checksum_of, without_corrections
from ostraka.values.typed_json.nodes import Node


def has_unions(types: Types) -> bool:
    """True if pydantic may have to choose. msgspec allows only unions whose JSON decides."""
    records = records_in(types)
    if not any(map(is_pydantic, records)):
        return False
    annotations = [field.types for kind in records for field in (fields_of(kind) or {}).values()]
    for annotation in annotations:
        if (inner := item_types(annotation)) not in annotations:
            annotations.append(inner)
    return any(len(_members(hint)) > 1 for hint in annotations)


def add_classes(root: Node) -> None:
    """Record the classes in the JSON of a value."""
    for _, record in list(root.records()):
        for name, field in record.parts.items():
            key = f"{field.slot}{SUFFIX}"
            choices = _choices(field, record.fields[str(name)].types, ())
            checksums = [
                checksum_of(part) for _, part, others in choices if any(_fits(part, other) for other in others)
            ]
            if checksums and str not in map(type, record.json.get(key, ())):
                record.json[key] = checksums


def misread_parts(root: Node) -> Iterator[tuple[Steps, Node, Any]]:
    """The parts of a decoded value that were written with another class, each with that class."""
    for parent, record in root.records():
        for name, field in record.parts.items():
            if not isinstance(checksums := record.json.get(f"{field.slot}{SUFFIX}"), list):
                continue
            for path, part, others in _choices(field, record.fields[str(name)].types, (*parent, name)):
                if checksum_of(part) not in checksums:
                    for other, cls in zip(others, classes_of(others), strict=True):
                        if checksum_of(part, cls) in checksums:
                            yield path, part, other


def _choices(part: Node, types: Types, path: Steps) -> Iterator[tuple[Steps, Node, Types]]:
    """A field and the items in it, each with the other members of its union."""
    members = _members(types)
    if len(members) > 1:
        yield path, part, tuple(member for member in members if classes_of((member,)) != [type(part.value)])
    if not part.fields and not isinstance(part.value, SETS):
        for step, item in part.parts.items():
            yield from _choices(item, item_types(types), (*path, step))


def _members(types: Types) -> Types:
    """The members of a union, except those that a value equals in any case."""
    return tuple(_value_class(kind) for kind in types if kind not in (Any, NoneType, bool, int, float))


def _value_class(kind: Any) -> Any:
    """`FutureDatetime` and its relatives have no instances."""
    if kind.__module__ != "pydantic.types":
        return kind
    if kind.__name__.endswith("Datetime"):
        return datetime
    return date if kind.__name__.endswith("Date") else kind


def _fits(part: Node, kind: Any) -> bool:
    with suppress(TypeError, ValueError, msgspec.DecodeError):
        unchecked.decode(msgspec.json.encode(without_corrections(part.json)), kind)
        return True
    return False
