"""The fields of keys and indexes in a class of rows, and the conversion of search values to their stored form."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import EnumType
from functools import cached_property
from itertools import islice
from types import NoneType
from typing import Any, Final, get_args
from uuid import UUID
from zlib import crc32

import msgspec

from ostraka.client.collections.keys import KeyField, Kind, encode_key
from ostraka.model.declarations import classes_of, fields_of, is_model

SAMPLE_MEMBERS: Final = 10  # Members of an enum that are part of a field's form.

_NUMBERS: Final = (int, float, Decimal)
_PYDANTIC_CLASSES: Final = {
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime),
    **dict.fromkeys(("PastDate", "FutureDate"), date),
    "EmailStr": str,
}
"""Annotations of pydantic that are only constraints, with the classes of their values."""

_SAMPLES: Final[dict[type, tuple[Any, ...]]] = {
    bool: (False, True),
    int: (0, -7, 1234567),
    float: (0.0, -7.5, 1234.56789),
    Decimal: (Decimal(0), Decimal("-7.5"), Decimal("1234.56789")),
    str: ("", "42", " Zoë-b_C@d.org/ "),
    UUID: (UUID("01234567-89ab-4def-8123-456789abcdef"),),
    date: (date(2001, 2, 3),),
    datetime: (datetime.fromisoformat("2001-02-03T16:05:06.789012+01:00"),),
}
"""Values that show what a serializer does. Their checksums are stored, so they must never change."""

Form = dict[str, int]
"""The checksums of a field's serialized samples. Each type and enum member has its own, so a field may get more."""


class SearchField:
    """A field of the key or of an index. Raises ValueError if the class has no such field, or it is not suitable."""

    def __init__(self, row_class: Any, name: str) -> None:
        fields = fields_of(row_class) or {}
        if name not in fields:
            raise ValueError(f"{row_class.__name__} has no field {name!r}, only {', '.join(fields)}")
        declared = fields[name]
        classes = [_PYDANTIC_CLASSES.get(each.__name__, each) for each in classes_of(declared.types)]
        self._row_class: Final = row_class
        self._name: Final = name
        self._classes: Final[list[Any]] = [each for each in classes if each is not NoneType]
        self._enums: Final[list[Any]] = [each for each in classes if isinstance(each, EnumType)]
        if all(each in (tuple, list, set, frozenset, dict) for each in classes):
            raise ValueError(f'{name} has several values: give each its own field, and name them as ("a", "b")')
        default = None if declared.default is None else self._serialized(declared.default)
        self.stored: Final = KeyField(declared.stored_name, _kind_of(declared.annotation), default)
        self.has_default: Final = declared.has_factory or default is not None
        self.is_optional: Final = NoneType in classes or Any in classes
        # For a row that lacks this field, the class may compute another value than the default.
        self.may_be_computed: Final = declared.has_factory or _has_hooks(row_class, name)

    def encode(self, value: Any, is_bound: bool = False) -> bytes:
        """A search value as a part of a key. `is_bound`: it is the start or end of a range. Raises ValueError."""
        if value is None:
            return encode_key([self.stored], [None])
        typed = self._typed(value)
        serialized = self._serialized(typed)
        if serialized != self._serialized(typed, others=""):
            raise ValueError(f"the serializer of {self._name} needs other fields: store its result in a field instead")
        is_other_text = self.stored.kind == "json" and isinstance(serialized, str) and serialized != _plain(typed)
        if is_bound and is_other_text and not isinstance(typed, UUID | str):
            raise ValueError(f"the serializer of {self._name} may change its order: select it with prefix, or find()")
        return encode_key([self.stored], [serialized])

    @cached_property
    def form(self) -> Form:
        """The fingerprint of this field's serializer."""
        samples = {kind.__name__: each for kind, each in _SAMPLES.items() if {kind, Any}.intersection(self._classes)}
        samples |= {f".{member.name}": (member,) for kind in self._enums for member in islice(kind, SAMPLE_MEMBERS)}
        if self.is_optional:
            samples["None"] = (None,)
        return {name: crc32(b"".join(map(self._encode_sample, each))) for name, each in samples.items()}

    def _encode_sample(self, sample: Any) -> bytes:
        with suppress(TypeError, ValueError):
            return encode_key([KeyField("", _kind_of(type(sample)))], [self._serialized(sample)])
        return b"?"

    def can_find(self, stored: Any) -> bool:
        """True if a search can find this JSON value, or it may be an enum member of another version."""
        with suppress(ValueError):
            return self.encode(stored) == encode_key([self.stored], [stored])
        return bool(self._enums)

    def rounded_up(self, bound: Any) -> Any:
        """The field's next value after a bound that is between two of them, such as noon or "2026-03" for a date."""
        if self._classes == [date]:
            if isinstance(bound, datetime) and bound.time() != time() and bound.date() < date.max:
                return bound.date() + timedelta(days=1)
            if isinstance(bound, str) and re.fullmatch(r"\d{4}(-\d\d)?", bound):
                return f"{bound}-01-01"[:10]
        if self._classes == [UUID] and isinstance(bound, str):
            return bound.replace("-", "").ljust(32, "0") if re.fullmatch("[0-9a-f-]*", bound) else bound
        return bound

    def _typed(self, value: Any) -> Any:
        """A search value with the declared type. Validators and constraints don't apply: `start=0` is always valid."""
        if type(value) in self._classes or Any in self._classes:
            return value
        for kind in self._classes:
            with suppress(TypeError, ValueError, ArithmeticError, msgspec.ValidationError):
                return _converted(value, kind)
        if is_model(self._row_class):
            with suppress(TypeError, ValueError, AttributeError):  # It may be in the form that a serializer writes.
                row = _blank_model(self._row_class)
                self._row_class.__pydantic_validator__.validate_assignment(row, self._name, value)
                if self._serialized(typed := getattr(row, self._name)) == _plain(value):
                    return typed
        names = " or ".join(each.__name__ for each in self._classes)
        raise ValueError(f"{self._name} is declared as {names}, so it can't be compared with {value!r:.80}: convert it")

    def _serialized(self, value: Any, others: Any = None) -> Any:
        """The JSON value that a row with this value has. `others`: the value of its other fields."""
        if not is_model(self._row_class):
            return _plain(value)
        row = _blank_model(self._row_class)
        vars(row).update(dict.fromkeys(vars(row), others) | {self._name: value})
        try:
            document = row.model_dump_json(include={self._name}, by_alias=False, round_trip=True, warnings=False)
        except ValueError:  # A serializer needs the other fields.
            return _plain(value)
        return msgspec.json.decode(document).get(self._name, _plain(value))


def _blank_model(model: Any) -> Any:
    """An instance with None in each field, so that no default factory runs."""
    fields = dict.fromkeys(model.model_fields)
    with suppress(Exception):  # The user's `model_post_init` may need real values.
        return model.model_construct(**fields)
    row = model.__new__(model)
    row.__setstate__({"__dict__": fields, "__pydantic_fields_set__": set(fields)})
    return row


def _converted(value: Any, kind: Any) -> Any:
    """The same value with another class. Raises an error if there is none."""
    if kind is date and isinstance(value, datetime):
        if value.time() != time():
            raise ValueError("it is between two dates")
        return value.date()
    plain = _plain(value)
    if kind is datetime:
        return datetime.fromisoformat(plain)  # A date means its midnight.
    if kind in _NUMBERS:
        number = Decimal(str(plain))
        return kind(number) if Decimal(str(kind(number))) == number else number  # 2.5 is a valid bound for integers.
    return msgspec.convert(plain, kind, strict=False, dec_hook=lambda custom, each: custom(each))


def _plain(value: Any) -> Any:
    return msgspec.to_builtins(value, enc_hook=_as_text)


def _as_text(value: Any) -> str:
    if value.__class__.__str__ is object.__str__:
        raise TypeError(f"a {type(value).__name__} can't be in a key or index")
    return str(value)


def _has_hooks(row_class: Any, name: str) -> bool:
    if not is_model(row_class):
        return hasattr(row_class, "__post_init__")
    return bool(
        row_class.__pydantic_decorators__.model_validators
        or row_class.__pydantic_post_init__
        or row_class.model_fields[name].validate_default
        or row_class.model_config.get("validate_default")
    )


def _kind_of(annotation: Any) -> Kind:
    """The kind of a field, which may be optional, annotated, a NewType or an alias."""
    if inner := getattr(annotation, "__supertype__", None) or getattr(annotation, "__value__", None):
        return _kind_of(inner)
    if hasattr(annotation, "__metadata__"):
        return _kind_of(annotation.__origin__)
    if _PYDANTIC_CLASSES.get(getattr(annotation, "__name__", ""), annotation) is datetime:
        return "time"
    if annotation in _NUMBERS:
        return "number"
    kinds = {_kind_of(each) for each in get_args(annotation) if each is not NoneType}
    return kinds.pop() if len(kinds) == 1 else "json"
