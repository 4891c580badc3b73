"""Dates in a program's test with freezegun. It replaces `date` and `datetime` by subclasses, also in our modules."""

from __future__ import annotations

from typing import Any


def real_class(kind: Any) -> Any:
    """The standard class for one of freezegun. Any other annotation stays as it is."""
    return kind.__base__ if getattr(kind, "__module__", "") == "freezegun.api" else kind


def real_value(value: Any) -> Any:
    """The same value with its `real_class`, since msgspec encodes no subclasses of dates."""
    kind = real_class(type(value))
    return value if kind is type(value) else kind(*value.__reduce_ex__(4)[1])  # Protocol 4 keeps `fold`.
