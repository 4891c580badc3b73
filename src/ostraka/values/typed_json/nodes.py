"""The parts of a value, each with its part of a JSON document."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import repeat
from typing import Any, Final

import msgspec

from ostraka.values.declarations import DeclaredField, fields_of, is_model
from ostraka.values.differences import ATOMS, SEQUENCES, SETS, Steps
from ostraka.values.pydantic_internals import IS_ROOT_MODEL
from ostraka.values.shapes import field_names, get_field
from ostraka.values.typed_json import plain

_COLLECTIONS: Final = SEQUENCES + SETS


class Node:
    """A value with the parsed JSON from which it was decoded, or to which it was encoded."""

    def __init__(self, value: Any, json: Any, slot: str | int = "") -> None:
        self.value: Final = value
        self.json: Final = json
        self.slot: Final = slot  # The key or position of `json` in its parent.
        self._parts: dict[str | int, Node] | None = None  # In Python 3.11, a fork may keep `cached_property` locked.

    @property
    def fields(self) -> dict[str, DeclaredField]:
        """The declared fields, if this is a record that is stored as a JSON object."""
        return (fields_of(type(self.value)) or {}) if isinstance(self.json, dict) and not self.is_root_model else {}

    @property
    def is_scalar(self) -> bool:
        """True if the JSON has no parts."""
        return not isinstance(self.json, dict | list)

    @property
    def is_root_model(self) -> bool:
        return getattr(self.value, IS_ROOT_MODEL, False)

    @property
    def parts(self) -> dict[str | int, Node]:
        """The direct parts that both the value and the JSON have, by their steps."""
        if self._parts is None and self.is_root_model:
            self._parts = {"root": Node(self.value.root, self.json)}
        elif self._parts is None:
            self._parts = {step: Node(part, self.json[slot], slot) for step, part, slot in self._slots()}
        return self._parts

    def _slots(self) -> Iterator[tuple[str | int, Any, str | int]]:
        value, json = self.value, self.json
        for name, field in self.fields.items():
            if field.stored_name in json:
                yield name, get_field(value, name, None), field.stored_name
        if isinstance(value, dict) and isinstance(json, dict):
            for step, ((key, part), slot) in enumerate(zip(value.items(), json, strict=False)):
                yield step, part, key if type(key) is str and key in json else slot
        elif isinstance(value, _COLLECTIONS) and isinstance(json, list):
            yield from zip(range(len(value)), value, _positions(list(value), json), strict=False)

    def along(self, path: Steps) -> list[Node]:
        """This node and those on a path, as far as the JSON has them."""
        nodes = [self]
        for step in path:
            if step not in nodes[-1].parts:
                break
            nodes.append(nodes[-1].parts[step])
        return nodes

    def at(self, path: Steps) -> Node | None:
        """The node at the end of a path. None: the JSON lacks it."""
        nodes = self.along(path)
        return nodes[-1] if len(nodes) > len(path) else None

    def records(self, path: Steps = ()) -> Iterator[tuple[Steps, Node]]:
        """All records with their paths. The caller may add fields to the JSON of each, which are then visited, too."""
        if self.fields:
            yield path, self
        items = self.json.values() if isinstance(self.json, dict) else self.json if isinstance(self.json, list) else ()
        if self.is_root_model or not {dict, list}.isdisjoint(map(type, items)):
            for step, part in self.parts.items():
                yield from part.records((*path, step))


def node_of(value: Any, deep: bool = False) -> Node:
    """A value with its own JSON. The JSON has all fields, because a default may change.

    `deep`: also the defaults of nested dataclasses that were decoded without them. This is slower.
    """
    root = Node(value, msgspec.json.decode(plain.encode(value)))
    # Besides `omit_defaults`, msgspec omits the defaults of a dataclass that it has decoded without them.
    for _, record in root.records() if deep or may_omit_defaults(value) else [((), root)]:
        for name, field in record.fields.items() if not is_model(type(record.value)) else ():
            if field.stored_name in record.json:
                continue
            if (part := getattr(record.value, name, msgspec.UNSET)) is not msgspec.UNSET:
                record.json[field.stored_name] = msgspec.json.decode(plain.encode(part))
    return root


def json_of(value: Any) -> bytes:
    """The JSON of a value, with all fields."""
    return msgspec.json.encode(node_of(value).json)


def may_omit_defaults(value: Any) -> bool:
    """False if a value has no Struct with `omit_defaults`. This is much faster than a visit of its nodes."""
    try:
        return _has_sparse_struct((value,))
    except (RecursionError, AttributeError):  # A field with `init=False` may have no value.
        return True


def _has_sparse_struct(values: Iterable[Any]) -> bool:
    for value in values:
        kind = type(value)
        if kind in ATOMS:
            continue
        if names := field_names(kind):  # A model has none: pydantic writes all of its parts.
            if isinstance(value, msgspec.Struct) and kind.__struct_config__.omit_defaults:
                return True
            parts: Iterable[Any] = map(getattr, repeat(value), names)
        elif isinstance(value, dict):
            parts = value.values()
        else:
            parts = value if isinstance(value, _COLLECTIONS) else ()
        if _has_sparse_struct(parts):
            return True
    return False


def _positions(items: list[Any], json: list[Any]) -> list[int]:
    """The position of each item in the JSON. A set, or a validator that sorts, gives records another order."""
    unchanged = list(range(len(json)))
    if len(json) < 2 or not all(fields_of(type(item)) for item in items):
        return unchanged
    own = msgspec.json.decode(plain.encode(items))
    if own == json or not all(isinstance(item, dict) for item in (*own, *json)):
        return unchanged
    names = [name for name in json[0] if all(isinstance(item.get(name), str | int | float) for item in (*own, *json))]
    positions: dict[tuple[Any, ...], list[int]] = {}
    for position in reversed(unchanged):
        positions.setdefault(tuple(json[position][name] for name in names), []).append(position)
    try:
        return [positions[tuple(item[name] for name in names)].pop() for item in own]
    except LookupError:
        return unchanged
