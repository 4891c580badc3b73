"""The differences between a value and its decoded copy in which data would vanish. Only these are refused."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from typing import Any

from ostraka.values.declarations import Types, fields_of, is_model
from ostraka.values.differences import Difference, Steps, differences, is_same_data, parts_of
from ostraka.values.pydantic_internals import decorators_of
from ostraka.values.shapes import get_field
from ostraka.values.typed_json import plain


def changes(value: Any, decoded: Any, types: Types, path: Steps = ()) -> Iterator[Difference]:
    """As `differences`, but a subclass that adds no data counts as its base class."""
    for difference in differences(value, decoded, types, path):
        own, declared = fields_of(type(difference.before)), fields_of(type(difference.after))
        if own is None or declared is None or type(difference.before) is type(difference.after):
            yield difference
        elif isinstance(difference.before, type(difference.after)) and not any(
            _has_data(get_field(difference.before, name, None), own[name].default)
            for name in own.keys() - declared.keys()
        ):
            for name, field in declared.items():
                one, other = get_field(difference.before, name, None), get_field(difference.after, name, None)
                yield from changes(one, other, field.types, (*difference.path, name))
        else:
            yield difference


def is_loss(change: Difference, value: Any, decoded: Any) -> bool:
    """True for a secret, a float that JSON lacks, the fields of a subclass, and the choice between two classes."""
    before, after = change.before, change.after
    if isinstance(before, dict) and fields_of(type(after)) is not None:
        return True
    if all(isinstance(side, Enum) or fields_of(type(side)) is not None for side in (before, after)):
        own, returned = (sum(type(part) is type(before) for part in parts_of(side)) for side in (value, decoded))
        return type(before) is not type(after) and returned < own  # A validator may have sorted a list.
    if isinstance(before, dict) and len({*map(str, before)}) < len(before):  # Such as the keys 1 and "1".
        return True
    if any(hasattr(part, "get_secret_value") for part in parts_of(before)):
        return any(_is_stars(part) for part in parts_of(after))
    return _count_non_finite(before) > _count_non_finite(after) and any(part is None for part in parts_of(after))


def keeps_data(before: Any, after: Any) -> bool:
    """As `is_same_data`, to which all secrets look the same, and no model looks like its dict."""
    return (is_same_data(before, after) or _has_same_json(before, after)) and _secrets_in(before) == _secrets_in(after)


def excluded_fields(kind: Any) -> list[str]:
    """The fields of a model that have `exclude=True`."""
    return [name for name, info in kind.model_fields.items() if info.exclude] if is_model(kind) else []


def refuse_excluded(value: Any) -> None:
    """Raise ValueError if an excluded field has another value than a read would give it."""
    for record in parts_of(value):
        for name in excluded_fields(kind := type(record)):
            returned = kind.model_fields[name].default
            with suppress(Exception):  # A validator may raise anything.
                returned = get_field(plain.decode(plain.encode(record), kind), name)
            if any(differences(get_field(record, name, None), returned, (Any,))):
                raise ValueError(
                    f"{kind.__name__}.{name} has exclude=True, so its value would be lost: omit that option, or "
                    "make the field a private attribute"
                )


def _has_same_json(before: Any, after: Any) -> bool:
    models = {type(part) for part in parts_of(before) if is_model(type(part))}
    with suppress(TypeError, ValueError):
        return bool(models) and not any(map(_has_serializers, models)) and plain.encode(before) == plain.encode(after)
    return False


def _has_serializers(model: Any) -> bool:
    options = [option for info in model.model_fields.values() for option in info.metadata]
    is_annotated = any(type(option).__name__.endswith("Serializer") for option in options)
    return bool(is_annotated or decorators_of(model, "field_serializers") or decorators_of(model, "model_serializers"))


def _secrets_in(value: Any) -> list[Any]:
    return [part.get_secret_value() for part in parts_of(value) if hasattr(part, "get_secret_value")]


def _has_data(value: Any, default: Any) -> bool:
    return bool(value != default) and value not in (None, [], {})


def _is_stars(part: Any) -> bool:
    text = part.get_secret_value() if hasattr(part, "get_secret_value") else part
    return isinstance(text, str | bytes) and text in ("**********", b"**********")


def _count_non_finite(value: Any) -> int:
    return sum(isinstance(part, float) and not math.isfinite(part) for part in parts_of(value))
