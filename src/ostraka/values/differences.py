"""The differences between a program's value and its decoded copy, for rows, sagas and calls.

A value must return with the same classes, contents and time zones. The only exception is a part that lacks its declared
type, such as 1 for a float: it may be converted to that type, if this loses nothing. An encoding decides whether
to refuse a difference, or to store a correction for it.

Follows:  docs/decisions/0044-values-return-as-they-were.md.
Evidence: tests/client/typed_json/test_codec.py.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from inspect import isabstract
from operator import attrgetter, itemgetter
from typing import Any, Final, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

from ostraka.values.declarations import Types, classes_of, fields_of, is_model, item_types
from ostraka.values.pydantic_internals import EXTRAS, generic_origin
from ostraka.values.shapes import SCALARS, get_field, set_field
from ostraka.values.tagged import decode_tagged, encode_tagged, is_standard

Steps = tuple[str | int, ...]
"""The path to a part of a value: the names of fields, and positions in sequences and dicts."""

SEQUENCES: Final = (list, tuple, deque)
SETS: Final = (set, frozenset)
ATOMS: Final = SCALARS | {Decimal, UUID, date, timedelta}


class Difference(NamedTuple):
    """A part of a value that has changed, with its declared types."""

    path: Steps
    before: Any
    after: Any
    types: Types

    def __str__(self) -> str:
        """The reason for a refusal. It shows no contents, which may be secret."""
        location = "`$" + "".join(f".{step}" if isinstance(step, str) else f"[{step}]" for step in self.path) + "`"
        before, after = type(self.before), type(self.after)
        if before is float and not math.isfinite(self.before):
            return f"JSON can't represent {self.before} at {location}: use None or a Decimal"
        if hasattr(before, "get_secret_value"):
            return f"pydantic would save stars for the secret at {location}: give it a field_serializer"
        if before is dict and (fields := fields_of(after)):
            return f"the dict at {location} has keys that {after.__name__} lacks: it has only {', '.join(fields)}"
        if before is not after:
            return (
                f"the {before.__name__} at {location} would return as {after.__name__}: declare its exact class, "
                "and give each class of a union a tag (msgspec) or a Literal field (pydantic)"
            )
        if before in (datetime, time) and _zone(self.before) != _zone(self.after):
            return f"the time at {location} would lose its zone: convert it to UTC"
        return (
            f"the {before.__name__} at {location} would return with other contents: check its declared type, "
            "and that no validator, serializer or __post_init__ changes it"
        )


def differences(
    before: Any, after: Any, types: Types, path: Steps = (), is_strict: bool = False
) -> Iterator[Difference]:
    """The smallest parts in which a decoded copy differs from its original.

    `is_strict`: a part without annotation differs even from an equal value of its base class, as a StrEnum does.
    """
    if is_plainly_same(before, after):
        return
    is_comparable = type(before) is type(after) or _may_be_converted(before, after, types, is_strict)
    if is_comparable and (parts := _paired_parts(before, after, types, is_strict)) is not None:
        for step, one, other, declared in parts:
            yield from differences(one, other, declared, (*path, step), is_strict)
    elif not (is_comparable and _has_same_contents(before, after, types, is_strict)):
        yield Difference(path, before, after, types)


def parts_of(value: Any) -> Iterator[Any]:
    """A value and all its parts, except for keys."""
    parts = [value]
    for part in parts:
        yield part
        if type(part) in SCALARS:
            continue
        if fields := fields_of(type(part)):
            parts += [get_field(part, name, None) for name in fields]
        elif isinstance(part, (dict, *SEQUENCES, *SETS)):
            parts += part.values() if isinstance(part, dict) else part


def is_plainly_same(before: Any, after: Any) -> bool:
    """A quick proof that there are no differences, for the most common types. False: ask `differences`."""
    kind = type(before)
    if kind is not type(after):
        return False
    if kind in ATOMS or before is after:
        return before is after or bool(before == after)
    if kind is dict:
        before, after = [*before, *before.values()], [*after, *after.values()]
    elif kind is datetime:
        if before.tzinfo is after.tzinfo:
            return bool(before == after and before.fold == after.fold)
        return before.fold == after.fold and _is_same_time(before, after)  # Pydantic has its own class for offsets.
    elif kind is not list and kind is not tuple:
        if (contents_of := _contents_getter(kind)) is None:
            return False
        before, after = contents_of(before), contents_of(after)  # A record's `==` may ignore fields.
    if ATOMS.issuperset(kinds := [*map(type, before)]):
        return kinds == [*map(type, after)] and bool(before == after)
    return len(before) == len(after) and all(map(is_plainly_same, before, after))


def _new_contents_getter(kind: Any) -> Callable[[Any], Sequence[Any]] | None:
    """A function that gives a record's fields, and its undeclared ones. None: the class has no fields."""
    if not (names := [*(fields_of(kind) or ())]):
        return None
    has_dict = is_model(kind)  # The attribute of a deprecated field would cause a warning.
    if len(names) == 1:
        names *= 2  # Otherwise the getter would return no tuple.
    get_all = itemgetter(*names) if has_dict else attrgetter(*names)

    def contents_of(record: Any) -> Sequence[Any]:
        try:
            fields = get_all(vars(record) if has_dict else record)
        except (AttributeError, KeyError):  # A field may have no value.
            fields = [get_field(record, name, None) for name in names]
        return (*fields, getattr(record, EXTRAS, None))

    return contents_of


_contents_getter: Final[Callable[[Any], Any]] = lru_cache(maxsize=1024)(_new_contents_getter)


def encode_corrections(found: Sequence[Difference]) -> bytes:
    """The original parts, for `corrected`. Raises ValueError if one needs a class that another program may lack."""
    corrections = []
    for difference in found:
        part = difference.before
        if isinstance(part, datetime | time) and isinstance(offset := _zone(part), timedelta):
            part = part.replace(tzinfo=timezone(offset))  # Pydantic has its own class for offsets.
        if not is_standard(part):
            raise ValueError(str(difference))
        corrections.append([difference.path, part])
    return encode_tagged(corrections, "")


def corrected(value: Any, corrections: bytes) -> Any:
    """A decoded value with its original parts."""
    for path, part in decode_tagged(corrections, ""):
        with suppress(AttributeError):  # This version of a class lacks the field.
            value = with_part(value, path, part)
    return value


def with_part(value: Any, path: Steps, part: Any) -> Any:
    """Replace a part of a value, in place except for tuples, and without validators. Returns the value."""
    if not path:
        return part
    step, rest = path[0], path[1:]
    if isinstance(step, str):
        set_field(value, step, with_part(get_field(value, step), rest, part))
    elif isinstance(value, tuple):
        return tuple.__new__(type(value), with_part(list(value), path, part))
    else:
        key = list(value)[step] if isinstance(value, dict) else step
        value[key] = with_part(value[key], rest, part)
    return value


def _may_be_converted(before: Any, after: Any, types: Types, is_strict: bool) -> bool:
    """True if a value may return with another class, because it lacks its declared one."""
    classes = classes_of(types)
    if fields_of(type(before)) is not None:  # Pydantic has a class for `Box[int]`, and another one for `Box`.
        return generic_origin(after) is type(before)
    if type(before) in classes:
        return isinstance(before, Enum) and type(after) not in classes  # Pydantic's `use_enum_values`.
    if is_strict and Any in classes:
        return False
    if any(kind is Any or (isabstract(kind) and isinstance(before, kind)) for kind in classes):
        return isinstance(before, type(after)) and not is_standard(before)  # Such as a StrEnum, which equals its str.
    return True


def _paired_parts(
    before: Any, after: Any, types: Types, is_strict: bool
) -> Iterable[tuple[str | int, Any, Any, Types]] | None:
    """The direct parts of both values, with their steps and types. None: they must be compared as a whole."""
    if (fields := fields_of(type(after))) is not None:
        declared = {name: field.types for name, field in fields.items()}
        if isinstance(after, type(before)):
            declared |= {EXTRAS: (Any,)} if hasattr(after, EXTRAS) else {}
            return [
                (name, get_field(before, name, None), get_field(after, name, None), declared[name]) for name in declared
            ]
        tag = getattr(getattr(after, "__struct_config__", None), "tag_field", None)
        names = {tag, *(field.stored_name for field in fields.values()), *(getattr(after, EXTRAS, None) or ())}
        if not isinstance(before, dict) or not before.keys() <= names:
            return None
        # A dict is the input of a new record, so validators may change its scalars.
        return [
            (name, part, get_field(after, name), field.types)
            for name, field in fields.items()
            if type(part := before.get(field.stored_name)) not in SCALARS or get_field(after, name) is None
        ]
    if isinstance(before, dict) and isinstance(after, dict) and len(before) == len(after):
        keys = _in_order_of(after, before)
        key_types = item_types(types, of_keys=True)
        if any(any(differences(one, other, key_types, (), is_strict)) for one, other in zip(keys, after, strict=True)):
            return None
        before, after = [before[key] for key in keys], list(after.values())
    if isinstance(before, SEQUENCES + SETS) and isinstance(after, SEQUENCES) and len(before) == len(after):
        if getattr(before, "maxlen", None) != getattr(after, "maxlen", None):
            return None
        if isinstance(before, SETS):
            before = _in_order_of(after, before, _as_json)
        items = item_types(types)
        return ((step, one, other, items) for step, (one, other) in enumerate(zip(before, after, strict=True)))
    return None


def _in_order_of(
    model: Iterable[Any], items: Iterable[Any], key: Callable[[Any], Any] = lambda item: item
) -> list[Any]:
    """Items in the order of the equal ones in `model`."""
    positions = {key(example): position for position, example in enumerate(model)}
    return sorted(items, key=lambda item: positions.get(key(item), 0))


def _has_same_contents(before: Any, after: Any, types: Types, is_strict: bool) -> bool:
    if isinstance(before, SEQUENCES + SETS) and isinstance(after, SETS):
        if all(isinstance(item, Hashable) for item in before) and after == set(before):
            return not any(differences(_in_order_of(after, set(before)), list(after), types, (), is_strict))
        return not any(differences(sorted(before, key=_as_json), sorted(after, key=_as_json), types, (), is_strict))
    if isinstance(after, (dict, *SEQUENCES)):
        return False
    if isinstance(before, datetime | time) and isinstance(after, datetime | time):
        return _is_same_time(before, after)
    if hasattr(before, "tolist") and hasattr(after, "tolist"):  # Arrays of numpy are compared item by item.
        return bool(before.tolist() == after.tolist())
    if before == after or (before != before and after != after):  # NaN equals nothing.
        return True
    if type(before) is type(after) is msgspec.Raw:  # Its spaces don't matter.
        return bool(msgspec.json.decode(before) == msgspec.json.decode(after))
    if type(before) is type(after):
        has_no_equality = before.__class__.__eq__ is object.__eq__
        return has_no_equality and before.__getstate__() == after.__getstate__()
    if after is None or isinstance(before, bytes) or isinstance(after, bytes):
        return False
    if isinstance(before, float | Decimal) and isinstance(after, float | Decimal):
        return Decimal(str(before)) == Decimal(str(after))
    return type(before) is str or _as_json(before) == _as_json(after)  # A string was parsed, such as that of a date.


def is_same_data(before: Any, after: Any) -> bool:
    """True if two values differ at most in their types and zones."""
    return after is not None and (_as_json(before) == _as_json(after) or (before == after) is True)


def _as_json(value: Any) -> bytes:
    with suppress(TypeError, ValueError):
        return msgspec.json.encode(value, enc_hook=str)
    return repr(value).encode()


def _is_same_time(one: datetime | time, other: datetime | time) -> bool:
    return one.isoformat() == other.isoformat() and bool(_zone(one) == _zone(other))


def _zone(moment: datetime | time) -> Any:
    """The rules of a time's zone, or its offset if that is fixed. Zones of pytz, which have `localize`, are fixed."""
    zone = moment.tzinfo
    if zone is None or isinstance(zone, ZoneInfo):
        return str(zone), moment.fold
    return zone if zone.utcoffset(None) is None and not hasattr(zone, "localize") else moment.utcoffset()
