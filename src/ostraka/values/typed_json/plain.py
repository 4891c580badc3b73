"""The JSON of msgspec and pydantic, without a check that values return as they were."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Final

import msgspec

from ostraka.values.declarations import is_model
from ostraka.values.pydantic_internals import serializer_of, validator_of
from ostraka.values.typed_json.aliases import with_aliases
from ostraka.values.typed_json.frozen_dates import real_class, real_value


def encode(value: Any) -> bytes:
    """The JSON of a value, without pydantic's aliases. Raises TypeError or ValueError."""
    kind: Any = type(value)
    if _has_pydantic_method(kind, "model_dump_json"):
        return serializer_of(value).to_json(value, by_alias=False, round_trip=True, warnings=False)  # type: ignore[no-any-return]
    return _encode(value)


def decode(data: bytes, annotation: Any) -> Any:
    """The value of this type. Raises ValueError or msgspec.DecodeError if the JSON does not fit it."""
    return decoder(annotation)(data)


def decoder(annotation: Any, restores: bool = False) -> Callable[[bytes], Any]:
    """`decode` for many values of one type. `restores`: see `with_aliases`."""
    if not is_model(annotation):
        return partial(msgspec.json.decode, type=annotation, dec_hook=partial(_decode_model, restores))
    if _has_pydantic_method(annotation, "model_validate_json"):
        return with_aliases(annotation, partial(_validate_json, annotation), restores)
    return with_aliases(annotation, partial(annotation.model_validate_json, by_alias=False, by_name=True), restores)


@lru_cache(maxsize=1024)
def _has_pydantic_method(kind: Any, name: str) -> bool:
    """True for a model that does not override this method. It only passes on many options, so it can be skipped."""
    return is_model(kind) and [base.__module__ for base in kind.__mro__ if name in vars(base)] == ["pydantic.main"]


def _validate_json(model: Any, data: bytes) -> Any:
    return validator_of(model).validate_json(data, by_alias=False, by_name=True)


def _encode_other(value: Any) -> Any:
    if is_model(type(value)):
        # pydantic would warn of an assigned value of another type, but the codecs convert or refuse it.
        return msgspec.Raw(value.model_dump_json(by_alias=False, round_trip=True, warnings=False))
    if (real := real_value(value)) is not value:
        return real
    raise TypeError(f"JSON can't represent objects of type {type(value).__name__}")


_encode: Final = msgspec.json.Encoder(enc_hook=_encode_other).encode


def _decode_model(restores: bool, kind: type, plain: Any) -> Any:
    if real_class(kind) is not kind:  # The annotation was a string, and was evaluated while the time was frozen.
        return msgspec.convert(plain, real_class(kind))
    return decoder(kind, restores)(msgspec.json.encode(plain)) if is_model(kind) else plain
