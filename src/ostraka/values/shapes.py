"""The shapes of a program's own values: their types, depth and shared parts.

`==` is too weak to show that a value has survived its encoding: a `defaultdict` equals a dict, and two lists equal one
list that is in two places. Values may be large, so they are inspected level by level, with loops that run in C.
"""

from __future__ import annotations

import dataclasses
from collections import Counter, deque
from collections.abc import Callable, Collection
from datetime import datetime, time
from functools import cache, lru_cache
from itertools import chain
from operator import attrgetter
from typing import Any, Final

import msgspec

from ostraka.values.pydantic_internals import FIELDS_SET

MAX_DEPTH: Final = 200  # Levels of nested values. Python's stack has room for recursive functions on them.
SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})

_COLLECTIONS: Final = (list, tuple, set, frozenset, deque)


class TooDeep(ValueError):
    """A value has more than `MAX_DEPTH` levels, or contains itself."""


class Shape:
    """The shape of a value. Raises TooDeep."""

    def __init__(self, value: Any) -> None:
        self.types: Final[list[dict[Any, int]]] = []  # For each level, the number of parts by type.
        self.mutable: Final[set[int]] = set()  # The ids of the mutable parts.
        self.has_sets = False
        self._zones: Final[Counter[Any]] = Counter()  # Times in different zones can be equal.
        # False if msgspec would encode a mutable part twice, or omit an attribute of a record that is no field.
        self.is_tree = True
        level = [value]
        while level:
            if len(self.types) > MAX_DEPTH:
                raise TooDeep(f"it is nested more than {MAX_DEPTH} levels deep, or contains itself")
            kinds = set(map(type, level))
            self.types.append(dict.fromkeys(kinds, len(level)) if len(kinds) == 1 else Counter(map(type, level)))
            deeper: list[Any] = []
            for kind in kinds - SCALARS:
                deeper += self._parts(
                    kind, level if len(kinds) == 1 else [part for part in level if type(part) is kind]
                )
            level = deeper

    def is_restored(self, value: Any, restored: Any) -> bool:
        """True if `restored` can replace `value`, which has this shape."""
        if not self.is_tree or value != restored:
            return False
        other = Shape(restored)
        return self.types == other.types and self._zones == other._zones

    def _parts(self, kind: type, values: Collection[Any]) -> list[Any]:
        """The direct parts of values of one type."""
        if is_mutable(kind):
            expected = len(self.mutable) + len(values)
            self.mutable.update(map(id, values))
            if len(self.mutable) < expected:
                self.is_tree = False
                values = dict(zip(map(id, values), values, strict=True)).values()  # Shared parts must not multiply.
        self.has_sets |= issubclass(kind, set | frozenset)
        if issubclass(kind, dict):
            return [*chain.from_iterable(values), *chain.from_iterable(map(dict.values, values))]
        if issubclass(kind, _COLLECTIONS):
            return [*chain.from_iterable(values)]
        if issubclass(kind, datetime | time):
            self._zones.update(map(attrgetter("tzinfo"), values))
        names = field_names(kind)
        if names is None:
            return []
        if kind.__dictoffset__ and (extras := [*{*chain.from_iterable(map(vars, values))}.difference(names)]):
            self.is_tree = False
            return [getattr(value, name, None) for name in (*names, *extras) for value in values]
        return [*chain.from_iterable(map(attrgetter(name), values) for name in names)]


def _field_names(kind: Any) -> tuple[str, ...] | None:
    """The fields of a record: a dataclass, a `msgspec.Struct` or a class of attrs. None: the type is no record."""
    if issubclass(kind, msgspec.Struct):
        return tuple(kind.__struct_fields__)
    if dataclasses.is_dataclass(kind):
        return tuple(field.name for field in dataclasses.fields(kind))
    return tuple(attribute.name for attribute in kind.__attrs_attrs__) if hasattr(kind, "__attrs_attrs__") else None


def _is_mutable(kind: Any) -> bool:
    """True if values of this type can change, so that it matters whether two references have the same one."""
    if field_names(kind) is None:
        return issubclass(kind, list | dict | set | deque | bytearray)
    options = getattr(kind, "__struct_config__", None) or getattr(kind, "__dataclass_params__", None)
    return not getattr(options, "frozen", False)


field_names: Final[Callable[[Any], tuple[str, ...] | None]] = cache(_field_names)
is_mutable: Final[Callable[[Any], bool]] = cache(_is_mutable)


def record_without_hook(kind: Any, values: dict[str, Any]) -> Any:
    """A record with these fields, whose `__post_init__` has not run."""
    if issubclass(kind, msgspec.Struct):  # Only its constructor can create a Struct.
        record = _subclass_without_hook(kind)(**values)
        vars(object)["__class__"].__set__(record, kind)
        return record
    record = object.__new__(kind)
    for name, value in values.items():
        set_field(record, name, value)
    return record


@lru_cache(maxsize=1024)
def _subclass_without_hook(kind: Any) -> Any:
    if not hasattr(kind, "__post_init__"):
        return kind
    return type(kind)(kind.__name__, (kind,), {"__post_init__": lambda _: None})


def get_field(record: Any, name: str, *default: Any) -> Any:
    """As `getattr`, but a deprecated field of pydantic causes no warning, which a program may turn into an error."""
    if _has_model_field(record, name):
        return vars(record)[name]
    return getattr(record, name, *default)


def set_field(record: Any, name: str, value: Any) -> None:
    """Set an attribute of a record, even if it is frozen or deprecated."""
    if isinstance(record, msgspec.Struct) and name in record.__struct_fields__:
        msgspec.structs.force_setattr(record, name, value)
    elif _has_model_field(record, name):
        vars(record)[name] = value
    else:
        object.__setattr__(record, name, value)


def _has_model_field(record: Any, name: str) -> bool:
    return hasattr(record, FIELDS_SET) and name in vars(record)
