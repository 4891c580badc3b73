"""The tagged encoding: a program's own values with their types, for values that annotations don't describe.

It is msgpack. A scalar that msgpack supports is stored as it is. Any other value is a list: the name of its type, and
its parts. A second reference to a mutable value is a list with the number of that value.

Pickle would do the same. But its bytes differ between processes, so PBFT's members could not compare them, and whoever
can write such bytes can execute any code. Here, only the types of `_TYPES`, enums, named tuples and records are built.
"""

from __future__ import annotations

import dataclasses
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from importlib import import_module
from itertools import chain
from operator import attrgetter
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

from ostraka.values.shapes import SCALARS, Shape, field_names, is_mutable, record_without_hook, set_field

SMALLEST, LARGEST = -(1 << 63), (1 << 64) - 1  # The integers that msgpack supports.

_encode: Final = msgspec.msgpack.Encoder().encode
_DAY: Final = ("year", "month", "day")
_TIME: Final = ("hour", "minute", "second", "microsecond", "tzinfo", "fold")


def _flat(mapping: Mapping[Any, Any]) -> Iterable[Any]:
    return chain.from_iterable(mapping.items())


def _paired(parts: list[Any]) -> dict[Any, Any]:
    return dict(zip(parts[::2], parts[1::2], strict=True))


_TYPES: Final[dict[type, tuple[Callable[[Any], Iterable[Any]], Callable[[list[Any]], Any]]]] = {
    int: (lambda value: [hex(value)], lambda parts: int(parts[0], 16)),
    str: (lambda value: [value.encode(errors="surrogatepass")], lambda parts: parts[0].decode(errors="surrogatepass")),
    bytearray: (lambda value: [bytes(value)], lambda parts: bytearray(parts[0])),
    list: (iter, list),
    tuple: (iter, tuple),
    set: (iter, set),
    frozenset: (iter, frozenset),
    deque: (lambda value: [value.maxlen, *value], lambda parts: deque(parts[1:], parts[0])),
    dict: (_flat, _paired),
    OrderedDict: (_flat, lambda parts: OrderedDict(_paired(parts))),
    Counter: (_flat, lambda parts: Counter(_paired(parts))),
    defaultdict: (
        lambda value: [value.default_factory, *_flat(value)],
        lambda parts: defaultdict(parts[0], _paired(parts[1:])),
    ),
    Decimal: (lambda value: [str(value)], lambda parts: Decimal(*parts)),
    Fraction: (Fraction.as_integer_ratio, lambda parts: Fraction(*parts)),
    UUID: (lambda value: [value.hex], lambda parts: UUID(*parts)),
    date: (attrgetter(*_DAY), lambda parts: date(*parts)),
    time: (attrgetter(*_TIME), lambda parts: time(*parts[:-1], fold=parts[-1])),
    datetime: (attrgetter(*_DAY, *_TIME), lambda parts: datetime(*parts[:-1], fold=parts[-1])),
    timedelta: (attrgetter("days", "seconds", "microseconds"), lambda parts: timedelta(*parts)),
    timezone: (lambda value: value.__getinitargs__(), lambda parts: timezone(*parts)),
    ZoneInfo: (lambda value: [value.key], lambda parts: ZoneInfo(*parts)),
}
"""For each type: a function that splits a value into parts, and one that builds it from them."""
_BY_NAME: Final = {kind.__name__: kind for kind in (*_TYPES, *SCALARS)}
_TYPE: Final = "type"  # The tag of a value that is itself a type, such as the factory of a `defaultdict`.
_PUBLIC_PACKAGES: Final = ("ostraka.client.", "ostraka.recipes.")  # Programs store the results of their calls.


def encode_tagged(value: Any, home: str) -> bytes:
    """Encode a value. Raises TypeError if a part is no data, and TooDeep.

    `home`: a module whose name is not stored, because it may be `__main__` in one process, and not in another.
    """
    Shape(value)
    return _encode(_Tagging(home).tag(value))


def decode_tagged(encoded: bytes, home: str, modules: Callable[[], Iterable[str]] = tuple) -> Any:
    """Decode the result of `encode_tagged`. Raises TypeError if this program lacks one of its classes.

    `modules`: returns those in which a class is looked for by its name, if it has left its stored module.
    """
    return _Tagging(home, modules).untag(msgspec.msgpack.decode(encoded))


def split_tagged(encoded: bytes) -> dict[str, bytes] | None:
    """The encoded values of an encoded dict, by their names. None if it has shared parts."""
    tagged = msgspec.msgpack.decode(encoded)
    return None if _has_references(tagged) else {name: _encode(part) for name, part in _paired(tagged[1:]).items()}


def _has_references(tagged: Any) -> bool:
    return type(tagged) is list and (type(tagged[0]) is int or any(map(_has_references, tagged)))


def is_standard(value: Any) -> bool:
    """True if a value can be encoded with only the types of Python itself, so that every program can decode it."""
    if type(value) in _TYPES and type(value) not in SCALARS:
        return all(map(is_standard, _TYPES[type(value)][0](value)))
    return type(value) in SCALARS or (isinstance(value, type) and value in _BY_NAME.values())


class _Tagging:
    """The conversion of one value, in either direction. Mutable parts are numbered in the order of completion."""

    def __init__(self, home: str, modules: Callable[[], Iterable[str]] = tuple) -> None:
        self._modules: Final = modules
        self._home: Final = home
        self._mutable: Final[list[Any]] = []
        self._numbers: Final[dict[int, int]] = {}  # By the id of the part.
        self._names: Final = {kind: name for name, kind in _BY_NAME.items()}
        self._kinds: Final = dict(_BY_NAME)

    def tag(self, value: Any) -> Any:
        kind = type(value)
        if kind in SCALARS and (SMALLEST <= value <= LARGEST if kind is int else kind is not str or _is_text(value)):
            return value
        if id(value) in self._numbers:
            return [self._numbers[id(value)]]
        if isinstance(value, type):
            return [_TYPE, self._name(value)]
        name, before = self._name(kind), len(self._mutable)
        parts = [*map(self.tag, _TYPES[kind][0](value) if kind in _TYPES else _own_parts(value))]
        if kind in (set, frozenset) and len(self._mutable) == before:  # Otherwise the numbers depend on the order.
            parts.sort(key=_encode)
        if is_mutable(kind):
            self._numbers[id(value)] = len(self._mutable)
            self._mutable.append(value)
        return [name, *parts]

    def untag(self, tagged: Any) -> Any:
        if type(tagged) is not list:
            return tagged
        name, *parts = tagged
        if type(name) is int:
            return self._mutable[name]
        if name == _TYPE:
            return self._kind(parts[0])
        kind, parts = self._kind(name), [*map(self.untag, parts)]
        value = _TYPES[kind][1](parts) if kind in _TYPES else _own_value(kind, parts)
        if is_mutable(kind):
            self._mutable.append(value)
        return value

    def _name(self, kind: type) -> str:
        if kind not in self._names:
            if not _is_own(kind):
                raise TypeError(f"{kind.__qualname__} is no data, such as a number, a list or a dataclass")
            name = f"{'' if kind.__module__ == self._home else kind.__module__}:{kind.__qualname__}"
            if self._find(name) is not kind:
                raise TypeError(f"{kind.__qualname__} must be defined at the top of a module")
            self._names[kind] = name
        return self._names[kind]

    def _kind(self, name: str) -> type:
        if name not in self._kinds:
            kind = self._find(name)
            if kind is None:
                kind = self._find_moved(name)
            if not isinstance(kind, type) or not _is_own(kind):
                raise TypeError(f"the class {name.strip(':')} is missing: define or import it under this name")
            self._kinds[name] = kind
        return self._kinds[name]

    def _find_moved(self, name: str) -> type | None:
        """The only class with this name in any of the modules."""
        candidates = [self._find(f"{module}:{name.partition(':')[2]}") for module in self._modules()]
        kinds = {candidate for candidate in candidates if isinstance(candidate, type) and _is_own(candidate)}
        return kinds.pop() if len(kinds) == 1 else None

    def _find(self, name: str) -> Any:
        """The class with this name in a loaded module, or in one of Ostraka's; None if there is none."""
        module, _, path = name.partition(":")
        if module.startswith(_PUBLIC_PACKAGES):
            # Some are loaded only at their first use, and a restarted program may read a value before that.
            with suppress(ImportError):
                import_module(module)
        target: Any = sys.modules.get(module or self._home)
        for attribute in path.split("."):
            target = getattr(target, attribute, None)
        return target


def _is_text(text: str) -> bool:
    """True if UTF-8 can represent a string, because it has no surrogates."""
    return text.isascii() or text.encode(errors="replace").decode() == text


def _is_own(kind: type) -> bool:
    """True for the classes of a program that are data."""
    is_named_tuple = issubclass(kind, tuple) and hasattr(kind, "_fields")
    return is_named_tuple or issubclass(kind, Enum) or field_names(kind) is not None


def _own_parts(value: Any) -> Iterable[Any]:
    if isinstance(value, Enum):
        return [value.value]
    if isinstance(value, tuple):
        return value
    fields = {name: getattr(value, name) for name in field_names(type(value)) or ()}
    return _flat(fields | {name: part for name, part in getattr(value, "__dict__", {}).items() if name[:2] != "__"})


def _own_value(kind: Any, parts: list[Any]) -> Any:
    if issubclass(kind, Enum):
        return kind(*parts)
    if issubclass(kind, tuple):
        return tuple.__new__(kind, parts + _added_defaults(kind, len(parts)))
    attributes = _paired(parts)
    if issubclass(kind, msgspec.Struct):
        values = {name: attributes[name] for name in kind.__struct_fields__ if name in attributes}
        try:
            record = kind(**values)
        except Exception:  # noqa: BLE001 - its `__post_init__` has accepted it once, but may read the clock.
            record = record_without_hook(kind, values)
    else:
        record = object.__new__(kind)
        for field in dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ():
            if field.name not in attributes:  # A later version of the class has added it.
                if field.default_factory is not dataclasses.MISSING:
                    attributes[field.name] = field.default_factory()
                elif field.default is not dataclasses.MISSING:
                    attributes[field.name] = field.default
    for name, value in attributes.items():
        set_field(record, name, value)
    return record


def _added_defaults(kind: Any, stored: int) -> list[Any]:
    """The values of the fields that a later version of a named tuple has added; none unless all have a default."""
    added, defaults = kind._fields[stored:], getattr(kind, "_field_defaults", {})
    return [defaults[name] for name in added] if all(name in defaults for name in added) else []
