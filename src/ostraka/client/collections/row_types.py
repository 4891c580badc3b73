"""The rows of a collection as JSON. Their class is a dataclass, a Struct of msgspec, or a model of pydantic."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from decimal import Decimal
from typing import Any, Final, Generic, TypeVar, get_args, get_origin, get_type_hints

import msgspec
import msgspec.inspect

from ostraka.client import typed_json
from ostraka.client.collections.keys import KeyField, Kind
from ostraka.client.results import KeyValue

Row = TypeVar("Row")

Names = str | tuple[str, ...]
"""The name of a field, or those of several fields."""

_PYDANTIC_TIMES: Final = ("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime")


class RowType(Generic[Row]):
    """The conversions for one class of rows. Raises TypeError if the class is not supported."""

    def __init__(self, row_class: type[Row]) -> None:
        self._class: Final[Any] = row_class
        self._fields: Final = dict(self._declared_fields())

    def _declared_fields(self) -> Iterator[tuple[str, tuple[str, Any, Any]]]:
        """The name of each field, with its name in JSON, its annotation, and its default or None."""
        if typed_json.is_model(self._class):
            for name, info in self._class.model_fields.items():
                yield (
                    name,
                    (name, info.annotation, None if info.is_required() or info.default_factory else info.default),
                )
            return
        shape = msgspec.inspect.type_info(self._class)
        is_supported = isinstance(shape, msgspec.inspect.StructType | msgspec.inspect.DataclassType)
        if not is_supported or getattr(shape, "array_like", False):
            raise TypeError(
                f"rows are dataclasses, pydantic models, or msgspec Structs without array_like, not {self._class!r}"
            )
        hints = get_type_hints(self._class)
        for field in getattr(shape, "fields", ()):
            default = None if field.default in (msgspec.NODEFAULT, msgspec.UNSET) else field.default
            yield field.name, (field.encode_name, hints[field.name], default)

    def key_fields(self, names: Names) -> tuple[KeyField, ...]:
        """Describe the named fields for a key or an index. Raises ValueError."""
        fields = []
        for name in (names,) if isinstance(names, str) else names or ("",):
            if name not in self._fields:
                raise ValueError(f"{self._class.__name__} has no field {name!r}, only {', '.join(self._fields)}")
            json_name, annotation, default = self._fields[name]
            if (get_origin(annotation) or annotation) in (tuple, list, set, frozenset, dict):
                raise ValueError(f'{name} has several values: give each its own field, and name them as ("a", "b")')
            fields.append(KeyField(json_name, _kind_of(annotation), msgspec.to_builtins(default)))
        return tuple(fields)

    def encode(self, row: Row) -> bytes:
        """The JSON of a row. Raises TypeError or ValueError if it could not be read again."""
        if not isinstance(row, self._class):
            raise TypeError(f"the rows of this collection are {self._class.__name__}, not {type(row).__name__}")
        data = typed_json.encode(row)
        restored = self._decode(data, "the new row")  # Dataclasses and Structs don't check their fields.
        typed_json.require_kept(row, restored)
        return data

    def decode(self, pair: KeyValue) -> Row:
        """The row in a stored pair. Raises ValueError if it does not fit the class."""
        return self._decode(pair.value, pair.key)

    def _decode(self, data: bytes, name: object) -> Row:
        try:
            row: Row = typed_json.decode(data, self._class)
        except (ValueError, msgspec.DecodeError) as error:
            raise ValueError(f"{name} is no valid {self._class.__name__}: {error}") from None
        return row


def _kind_of(annotation: Any) -> Kind:
    """The kind of a field, which may be optional, annotated, a NewType or an alias."""
    if inner := getattr(annotation, "__supertype__", None) or getattr(annotation, "__value__", None):
        return _kind_of(inner)
    if hasattr(annotation, "__metadata__"):
        return _kind_of(annotation.__origin__)
    if annotation is datetime or getattr(annotation, "__name__", "") in _PYDANTIC_TIMES:
        return "time"
    if annotation in (int, float, Decimal):
        return "number"
    kinds = {_kind_of(each) for each in get_args(annotation) if each is not type(None)}
    return kinds.pop() if len(kinds) == 1 else "json"
