"""The JSON of msgspec and pydantic, without a check that values return as they were."""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Any

import msgspec

from ostraka.model.declarations import is_model


def encode(value: Any) -> bytes:
    """The JSON of a value, without pydantic's aliases. Raises TypeError or ValueError."""
    return msgspec.json.encode(value, enc_hook=_encode_model)


def decode(data: bytes, annotation: Any) -> Any:
    """The value of this type. Raises ValueError or msgspec.DecodeError if the JSON does not fit it."""
    if is_model(annotation):
        return annotation.model_validate_json(data, by_alias=False, by_name=True)
    return msgspec.json.decode(data, type=annotation, dec_hook=_decode_model)


def require_kept(value: Any, restored: Any) -> None:
    """Raise ValueError if the encoding has replaced a secret by stars, or NaN or infinity by null.

    Equality would demand too much: a tuple may become a list, and a model may exclude fields.
    """
    with suppress(ValueError):  # Arrays of numpy refuse this comparison.
        if value == restored:
            return
    _compare(msgspec.to_builtins(value, enc_hook=_revealed), msgspec.to_builtins(restored, enc_hook=_revealed), "$")


def _encode_model(value: Any) -> msgspec.Raw:
    if not is_model(type(value)):
        raise TypeError(f"JSON can't represent objects of type {type(value).__name__}")
    return msgspec.Raw(value.model_dump_json(by_alias=False, round_trip=True))


def _decode_model(kind: type, plain: Any) -> Any:
    return decode(msgspec.json.encode(plain), kind) if is_model(kind) else plain


def _revealed(value: Any) -> Any:
    if is_model(type(value)):
        fields = type(value).model_fields
        return {name: getattr(value, name) for name, field in fields.items() if not field.exclude}
    secret = value.get_secret_value() if hasattr(value, "get_secret_value") else ""
    return secret.decode("latin-1") if isinstance(secret, bytes) else secret


def _compare(before: Any, after: Any, path: str) -> None:
    match before, after:
        case dict(), dict():
            for name in filter(after.__contains__, before):
                _compare(before[name], after[name], f"{path}.{name}")
        case [*_], [*_]:
            for number, (one, other) in enumerate(zip(before, after, strict=False)):
                _compare(one, other, f"{path}[{number}]")
        case float(), None if not math.isfinite(before):
            raise ValueError(f"JSON can't represent {before} at `{path}`: use None or a Decimal")
        case _, "**********" if before != after:
            raise ValueError(f"pydantic would save stars for the secret at `{path}`: give it a field_serializer")
