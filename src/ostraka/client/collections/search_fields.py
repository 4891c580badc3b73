"""The fields of keys and indexes in a class of rows, and the conversion of search values to their stored form."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, EnumType
from fractions import Fraction
from ipaddress import ip_address
from itertools import islice
from numbers import Number, Rational
from types import NoneType
from typing import Any, Final, get_args
from uuid import UUID

import msgspec

from ostraka.client.collections.keys import (
    MAX_KEY_BYTES,
    KeyField,
    Kind,
    encode_key,
    field_values,
    in_order,
    is_in_range,
    json_type,
    seconds_of,
)
from ostraka.client.collections.paths import Part, parts_of
from ostraka.errors import Refused
from ostraka.values import differences
from ostraka.values.declarations import classes_of, fields_of, is_model
from ostraka.values.pydantic_internals import partial_model, validator_of
from ostraka.values.shapes import MAX_DEPTH, SCALARS, get_field
from ostraka.values.typed_json.frozen_dates import real_class, real_value
from ostraka.values.typed_json.hooks import hooks_of

MAX_SEARCHED_BITS: Final = 8 * MAX_KEY_BYTES  # The time to convert a larger integer grows quadratically.

_NUMBERS: Final = (int, float, Decimal)
_CONTAINERS: Final = (tuple, list, set, frozenset, dict)
_PYDANTIC_CLASSES: Final = {
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), real_class(datetime)),
    **dict.fromkeys(("PastDate", "FutureDate"), real_class(date)),
    "EmailStr": str,
}
"""Annotations of pydantic that are only constraints, with the classes of their values."""


_NUMBERS_IN_TEXT: Final[dict[str, Callable[[str], Any]]] = {
    "timedelta": seconds_of,
    "Fraction": lambda text: float(Fraction(_bounded(text))),
    **dict.fromkeys(("IPv4Address", "IPv6Address", "IPvAnyAddress"), lambda text: int(ip_address(text))),
}
"""Classes whose JSON has another order than their values, each with a function from that text to a number."""

_ENCODED_FORMS: Final = {
    real_class(date): re.compile(rb"s:\d{4}-\d\d-\d\d"),
    UUID: re.compile(rb"s:[0-9a-f-]{32,36}#"),
}
"""Other classes that are stored as strings, each with a pattern that tells its values from other text."""


class Unsearchable(Refused):
    """A lookup by a field would miss stored rows. Writes are still allowed, so that they can replace these rows."""


class SearchField:
    """A field or dotted path by which rows are selected. Raises ValueError if the class has none with this name.

    In a list, it stands for each item: search values and bounds are single items.
    """

    def __init__(self, row_class: Any, name: str) -> None:
        parts = parts_of(row_class, name)
        classes = [_PYDANTIC_CLASSES.get(cls.__name__, real_class(cls)) for cls in classes_of(parts[-1].types)]
        self._row_class: Final = row_class
        # The last record on the path serializes the values. They are in its field, or in its dicts and lists.
        self._inner: Final = parts[max(depth for depth, part in enumerate(parts) if part.records) :]
        self._record, declared = next(iter(self._inner[0].records.items()))
        self._is_model: Final = is_model(self._record)
        self.name: Final = name
        self.classes: Final[list[Any]] = [cls for cls in classes if cls is not NoneType]
        self._enums: Final[list[Any]] = [cls for cls in classes if isinstance(cls, EnumType)]
        default = None
        if declared.default is not None and len(self._inner) == 1 and not parts[-1].is_shared:
            default = self._serialized_field(declared.default)
        if len(parts) == 1 and not parts[0].lists:
            self.stored = KeyField(declared.stored_name, _kind_of(declared.annotation), default)
        else:
            path = tuple(part.step for part in parts)
            default = msgspec.json.decode(msgspec.json.encode(default))  # As the stored schema has it.
            self.stored = KeyField(".".join(step.name for step in path), _common_kind(parts[-1].types), default, path)
        self.is_multi: Final = self.stored.is_multi
        self.number_of: Final = next(filter(None, (_NUMBERS_IN_TEXT.get(cls.__name__) for cls in classes)), None)
        self.has_default: Final = declared.has_factory or default is not None
        self.is_optional: Final = NoneType in classes or Any in classes or (len(parts) > 1 and _may_end_early(parts))
        # For a row that lacks this field, the class may compute another value than the default.
        self.may_be_computed: Final = any(_may_be_computed(part, self.stored, part is parts[-1]) for part in parts)
        # Even a required field can be None, through another version of the class. But if the class computes it, null
        # in an entry stands for a value that no reader has stored yet.
        self.null_means_none: Final = self.is_optional or not self.may_be_computed
        # A row that lacks this field, and does not fit the class, may have no value for it. Its entry still has one.
        self.may_lack_value: Final = declared.is_required or declared.has_factory or bool(self.stored.path)

    def require_indexable(self) -> None:
        """Raise ValueError if a key or index can't have this field."""
        if all(cls in _CONTAINERS for cls in self.classes) and (self.is_multi or not self.is_optional):
            raise ValueError(
                f'{self.name} has several values: name a key of a dict as "{self.name}.a", or give each value its own '
                'field, and name them as ("a", "b")'
            )
        if self.stored.path and all(fields_of(cls) and not is_model(cls) for cls in self.classes):
            raise ValueError(f'{self.name} has whole records: name one of their fields, as in "{self.name}.a"')
        if self.stored.path and re.search("[/,]|:unique$", self.stored.name):  # The name is a part of each entry.
            raise ValueError(f"the name of an index can't have a slash or a comma, or end with :unique: {self.name!r}")

    def refuse_day(self, value: Any) -> None:
        """Raise ValueError for a date as a value of a datetime. It may mean the whole day, or only its midnight."""
        if self.stored.kind == "time" and _is_day(value):
            raise ValueError(
                f"{self.name} is a datetime, so {value} may mean that day or its midnight: give a datetime, or select "
                f"whole days with where({self.name}=at_least(first_day)).where({self.name}=before(day_after_last)). "
                "If the rows have a time zone, give each day as datetime.combine(day, time(), zone)"
            )

    def encode(self, value: Any) -> bytes:
        """A search value as a part of a key. Raises ValueError."""
        return encode_key([self.stored], [self.stored_form(value)], is_searched=True)

    def stored_form(self, value: Any, is_bound: bool = False) -> Any:
        """A search value as the JSON of a row has it. `is_bound`: it is the start or end of a range."""
        if value is None:
            return None
        if type(value) is not str and _is_huge(value):
            raise ValueError(f"the search value for {self.name} is a huge {type(value).__name__}: give a smaller one")
        if _is_record(value) and not any(cls in self.classes for cls in type(value).__mro__):
            raise ValueError(
                f"the search value for {self._row_class.__name__}.{self.name} is a whole {type(value).__name__}: "
                f"give the value of a field, as in row.{self.name}"
            )
        try:
            typed = self.typed(value)
        except ValueError:  # No row has it, but it may be a bound between rows, such as "" for a date.
            return _plain(value)
        serialized = self._serialized(typed)
        if is_bound and self._may_change_order(value, typed, serialized):
            raise ValueError(f"the serializer of {self.name} may change its order: select it with prefix, or find()")
        return serialized

    def _may_change_order(self, value: Any, typed: Any, serialized: Any) -> bool:
        is_other_text = self.stored.kind == "json" and isinstance(serialized, str) and serialized != _plain(value)
        is_ordered = isinstance(typed, UUID | str) or (self.number_of and str(serialized).lstrip("-").startswith("P"))
        return is_other_text and serialized != _plain(typed) and not is_ordered

    def encode_as_given(self, value: Any) -> bytes:
        """As `encode`, for a value that is already in its stored form."""
        return encode_key([self.stored], [_plain(value)], is_searched=True)

    def can_find(self, stored: Any, is_validated: bool) -> bool:
        """True if a search can find this JSON value, or it may be an enum member of another version."""
        with suppress(ValueError):
            typed = self.typed(stored)
            is_spelling = not is_validated and self._serialized(typed) == _plain(typed)  # Such as a UUID in capitals.
            return is_spelling or self.encode(typed) == self.encode_as_given(stored)
        return bool(self._enums)

    def rounded_up(self, bound: Any) -> Any:
        """The field's next value after a bound that is between two of them, such as noon or "2026-03" for a date."""
        if self.classes == [real_class(date)]:
            if isinstance(bound, datetime) and bound.time() != time() and bound.date() < date.max:
                return bound.date() + timedelta(days=1)
            if isinstance(bound, str) and re.fullmatch(r"\d{4}(-\d\d)?", bound):
                return f"{bound}-01-01"[:10]
        if self.classes == [UUID] and isinstance(bound, str):
            return bound.replace("-", "").ljust(32, "0") if re.fullmatch("[0-9a-f-]*", bound) else bound
        return bound

    def is_comparable(self, bound: Any) -> bool:
        """True if a bound has the field's type, or is text for it, and the encoding keeps the order of this type."""
        if bound is None or _is_huge(bound):
            return False
        try:
            typed = self.typed(self.rounded_up(bound))
        except ValueError:
            return False
        if Any in self.classes:  # All other values are stored as plain text.
            return isinstance(typed, str | int | float)
        if self.stored.kind == "json" and isinstance(typed, datetime | Decimal):  # The same holds in a union.
            return False
        return isinstance(bound, str) or _family(bound) is _family(typed)

    def kind_of_value(self, encoded: bytes) -> tuple[bytes, bool]:
        """The JSON type of an encoded value, and True if it is a string for the field's class, such as a date."""
        if self.number_of:
            return json_type(encoded), in_order(encoded, self.number_of) != encoded
        patterns = (_ENCODED_FORMS[cls] for cls in self.classes if cls in _ENCODED_FORMS)
        return json_type(encoded), any(pattern.match(encoded) for pattern in patterns)

    def typed(self, value: Any) -> Any:
        """A search value with the declared type. Validators and constraints don't apply: `start=0` is always valid."""
        if type(value) in self.classes or Any in self.classes:
            return value
        if isinstance(value, Decimal) and value and not is_in_range(value):
            raise ValueError("it is out of range")
        if Fraction in self.classes and isinstance(text := _plain(value), str):
            _bounded(text)
        for kind in self.classes:
            with suppress(TypeError, ValueError, ArithmeticError, msgspec.ValidationError):
                return _converted(value, kind)
        field, *keys = self._inner
        if self._is_model and not keys and not field.lists:
            with suppress(TypeError, ValueError, AttributeError):  # It may be in the form that a serializer writes.
                row = partial_model(self._record, {})
                validator_of(self._record).validate_assignment(row, field.name, value)
                if self._serialized(typed := get_field(row, field.name)) == _plain(value):
                    return typed
        raise ValueError("it has another type")

    def _serialized(self, value: Any) -> Any:
        """The JSON value that a row with this value has."""
        if not self._is_model:
            return _plain(value)
        if not self.stored.path:
            return self._serialized_field(value)
        inner = KeyField(self.name, path=tuple(part.step for part in self._inner))
        return next(
            iter(field_values(inner, {self._inner[0].name: self._serialized_field(self._wrapped(value))})), None
        )

    def _wrapped(self, value: Any) -> Any:
        """The value of the record's field that has only this value in its dicts and lists."""
        for part in reversed(self._inner):
            for cls in reversed(part.lists):
                value = cls([value])
            if not part.records:
                value = {part.name: value}
        return value

    def _serialized_field(self, value: Any) -> Any:
        """The JSON for a whole value of the record's field."""
        if self._is_model and (name := self._inner[0].name) in (fields := self._dumped_alone(value) or {}):
            return fields[name]
        return _plain(value)

    def _dumped_alone(self, value: Any) -> dict[str, Any] | None:
        """The JSON of a model that has only this field. None: a serializer fails, as if it needs other fields."""
        name = self._inner[0].name
        row = partial_model(self._record, {name: value})
        try:
            document = row.model_dump_json(include={name}, by_alias=False, round_trip=True, warnings=False)
        except ValueError:
            return None
        return msgspec.json.decode(document, type=dict)

    def needs_other_fields(self, stored: Any, read: Callable[[], Any]) -> bool:
        """True if only a whole row gives this JSON value, so that a search can't. `read` returns that row."""
        if not self._is_model:
            return False
        with suppress(ValueError):
            if self._dumped_alone(self._wrapped(self.typed(stored))) is not None:
                return False  # The usual case runs no validators.
            if self.stored.path:
                return True
        if self.stored.path:
            return False
        with suppress(ValueError):
            value = get_field(read(), self.name)
            return self._dumped_alone(value) is None and self.encode_as_given(value) != self.encode_as_given(stored)
        return False


def shown(value: Any) -> str:
    """A search value for a message."""
    beginning = value[:80] if isinstance(value, str | bytes) else value
    return f"<a huge {type(value).__name__}>" if _is_huge(value) else f"{beginning!r:.80}"


def _is_huge(value: Any) -> bool:
    """True if a value has too many parts or digits to be converted. Text takes only linear time, so it never is."""
    if type(value) in differences.ATOMS or type(value) is datetime:
        return type(value) is int and value.bit_length() > MAX_SEARCHED_BITS
    parts = list(islice(differences.parts_of(value), MAX_DEPTH + 1))
    integers = [
        int(side) for part in parts if isinstance(part, Rational) for side in (part.numerator, part.denominator)
    ]
    return len(parts) > MAX_DEPTH or any(map(_is_huge, integers))


def _bounded(fraction: str) -> str:
    """Raises ValueError if `Fraction` would compute a huge power of ten for this text."""
    if len(fraction) > MAX_KEY_BYTES or re.search(r"[eE][-+]?[\d_]{4}", fraction):
        raise ValueError("it is out of range")
    return fraction


def _is_record(value: Any) -> bool:
    return type(value) not in SCALARS and (
        is_model(type(value)) or is_dataclass(value) or isinstance(value, msgspec.Struct)
    )


def _is_day(value: Any) -> bool:
    """True for a date without a time, and for its text."""
    with suppress(TypeError, ValueError):
        return not _is_huge(value) and bool(date.fromisoformat(_plain(value)))
    return False


def _converted(value: Any, kind: Any) -> Any:
    """The same value with another class. Raises an error if there is none."""
    if kind is real_class(date) and isinstance(value, datetime):
        if value.time() != time():
            raise ValueError("it is between two dates")
        return value.date()
    plain = _plain(value)
    if kind is real_class(datetime):
        return datetime.fromisoformat(plain)  # A date means its midnight.
    if kind in _NUMBERS:
        number = Decimal(str(plain))
        if number and not is_in_range(number):
            return number
        return kind(number) if Decimal(str(kind(number))) == number else number  # 2.5 is a valid bound for integers.
    return msgspec.convert(plain, kind, strict=False, dec_hook=lambda custom, value: custom(value))


def _family(value: Any) -> type:
    """A common class for values that can be compared with each other, such as all numbers."""
    plain = value.value if isinstance(value, Enum) else value
    return next((cls for cls in (bool, Number, date, str) if isinstance(plain, cls)), type(plain))


def _plain(value: Any) -> Any:
    return msgspec.to_builtins(real_value(value), enc_hook=_as_text)


def _as_text(value: Any) -> str:
    if value.__class__.__str__ is object.__str__:
        raise TypeError(f"a {type(value).__name__} can't be in a key or index")
    return str(value)


def _may_end_early(parts: list[Part]) -> bool:
    """True if a path gives None because a parent is None, or a key is absent. Before a list, that gives no value."""
    may_end = False
    for part in parts:
        may_end = not part.lists and (may_end or part.step.optional or part.is_shared)
        may_end |= NoneType in part.types
    return may_end


def _may_be_computed(part: Part, stored: KeyField, is_last: bool) -> bool:
    """True if a row that lacks this part may be read with other values than `stored` gives it."""
    for record, field in part.records.items():
        if _has_hooks(record, part.name):
            return True
        if not stored.path:
            return field.has_factory
        is_stored = is_last and not part.is_shared
        if field.has_factory and field.factory not in _CONTAINERS:  # An empty container has no values.
            return True
        if not is_stored and field.default not in (None, (), [], {}):
            return True
    return False


def _has_hooks(row_class: Any, name: str) -> bool:
    return bool(hooks_of(row_class)) or (
        is_model(row_class)
        and bool(row_class.model_fields[name].validate_default or row_class.model_config.get("validate_default"))
    )


def _kind_of(annotation: Any) -> Kind:
    """The kind of a field, which may be optional, annotated, a NewType or an alias."""
    if inner := getattr(annotation, "__supertype__", None) or getattr(annotation, "__value__", None):
        return _kind_of(inner)
    if hasattr(annotation, "__metadata__"):
        return _kind_of(annotation.__origin__)
    if _PYDANTIC_CLASSES.get(getattr(annotation, "__name__", ""), real_class(annotation)) is real_class(datetime):
        return "time"
    if annotation in _NUMBERS:
        return "number"
    return _common_kind(get_args(annotation))


def _common_kind(annotations: tuple[Any, ...]) -> Kind:
    kinds = {_kind_of(annotation) for annotation in annotations if annotation is not NoneType}
    return kinds.pop() if len(kinds) == 1 else "json"
