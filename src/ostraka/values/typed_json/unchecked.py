"""Decodes stored JSON that its class refuses by now, such as a date that had to be in the future.

Types still count. Constraints don't, and the exceptions of `__post_init__` are ignored. msgspec can't skip either, so
this module builds the records and containers, and leaves only single values to it.

Evidence: tests/client/typed_json/test_outdated_values.py.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import lru_cache
from types import NoneType
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import inspect as types

from ostraka.values.declarations import is_model
from ostraka.values.shapes import record_without_hook
from ostraka.values.typed_json import plain
from ostraka.values.typed_json.unchecked_models import decode_model

_SCALARS: Final[dict[type, Any]] = {
    types.AnyType: Any,
    types.NoneType: NoneType,
    types.BoolType: bool,
    types.IntType: int,
    types.FloatType: float,
    types.StrType: str,
    types.BytesType: bytes,
    types.ByteArrayType: bytearray,
    types.DateTimeType: datetime,
    types.TimeType: time,
    types.DateType: date,
    types.TimeDeltaType: timedelta,
    types.UUIDType: UUID,
    types.DecimalType: Decimal,
    types.RawType: msgspec.Raw,
}
_COLLECTIONS: Final[dict[type, type]] = {
    types.ListType: list,
    types.SetType: set,
    types.FrozenSetType: frozenset,
    types.VarTupleType: tuple,
}
_type_info: Final = lru_cache(maxsize=1024)(types.type_info)


def decode(data: bytes, annotation: Any) -> Any:
    """The value of this type. Raises ValueError or msgspec.DecodeError if the JSON has other types."""
    return _value(msgspec.json.decode(data), _type_info(annotation))


def _value(json: Any, kind: types.Type) -> Any:
    match kind, json:
        case types.Metadata(type=inner), _:
            return _value(json, inner)
        case types.UnionType(types=choices), _:
            # As in msgspec, 1 is an int in `float | int`.
            for choice in sorted(choices, key=lambda choice: _SCALARS.get(type(choice)) is not type(json)):
                with suppress(ValueError, msgspec.DecodeError):
                    return _value(json, choice)
        case types.LiteralType(values=values), _ if json in values:
            return json
        case types.CustomType(cls=cls), _ if is_model(cls):
            return decode_model(msgspec.json.encode(json), cls)
        case types.CustomType(cls=cls) | types.EnumType(cls=cls), _:
            return plain.decode(msgspec.json.encode(json), cls)
        case types.CollectionType(item_type=item), list():
            return _COLLECTIONS[type(kind)](_value(element, item) for element in json)
        case types.TupleType(item_types=items), list():
            return tuple(_value(element, item) for element, item in zip(json, items, strict=True))
        case types.DictType(key_type=keys, value_type=item), dict():
            return {_key(key, keys): _value(element, item) for key, element in json.items()}
        case types.TypedDictType(fields=fields), dict():
            return _fields(json, fields)
        case types.NamedTupleType(cls=cls, fields=fields), list():
            return cls(**_fields(dict(zip([field.encode_name for field in fields], json, strict=False)), fields))
        case types.DataclassType(cls=cls, fields=fields), dict():
            return _record(cls, _fields(json, fields))
        case types.StructType() as struct, _ if isinstance(json, list if struct.array_like else dict):
            return _struct(json, struct)
        case _ if type(kind) in _SCALARS:
            return plain.decode(msgspec.json.encode(json), _SCALARS[type(kind)])
    raise ValueError("the JSON has another type")


def _key(text: str, kind: types.Type) -> Any:
    with suppress(ValueError, msgspec.DecodeError):
        return _value(text, kind)
    return _value(msgspec.json.decode(text), kind)  # JSON writes a number as text if it is a key.


def _struct(json: Any, kind: types.StructType) -> Any:
    names = [field.encode_name for field in kind.fields]
    if kind.tag_field:
        names.insert(0, kind.tag_field)
    if kind.array_like:
        json = dict(zip(names, json, strict=False))
    if json.get(kind.tag_field, kind.tag) != kind.tag or (kind.forbid_unknown_fields and json.keys() - names):
        raise ValueError("the JSON is of another class")
    return _record(kind.cls, _fields(json, kind.fields))


def _fields(json: dict[str, Any], fields: tuple[types.Field, ...]) -> dict[str, Any]:
    values = {}
    for field in fields:
        if field.encode_name in json:
            values[field.name] = _value(json[field.encode_name], field.type)
        elif field.required:
            raise ValueError(f"{field.encode_name} is missing")
        elif field.default_factory is not msgspec.NODEFAULT:
            values[field.name] = field.default_factory()
        elif field.default is not msgspec.NODEFAULT:
            values[field.name] = field.default
    return values


def _record(cls: Any, values: dict[str, Any]) -> Any:
    record = record_without_hook(getattr(cls, "__origin__", cls), values)
    if hook := getattr(record, "__post_init__", None) or getattr(record, "__attrs_post_init__", None):
        with suppress(Exception):  # It runs all the same, since it may set attributes that are not stored.
            hook()
    return record
