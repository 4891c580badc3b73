"""The additional arguments of `Node`, which are fields of `ServerConfig` as a Python program writes them.

A number means seconds, except in the structs of the configuration, such as `Settings`, which hold nanoseconds. A number
that makes sense only in the other unit is refused.

Evidence: tests/embed/test_options.py.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Final, get_args

import msgspec

from ostraka.errors import ConfigurationError
from ostraka.model.durations import parse_duration
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND, Duration
from ostraka.server.basics.config import ServerConfig

# For the fields of each struct, the smallest plausible number of nanoseconds. All plausible seconds are below it.
_MIN_NANOSECONDS: Final[dict[type, Duration]] = {Settings: MILLISECOND // 10, ServerConfig: 50 * MILLISECOND}
_DEFAULT_MIN_NANOSECONDS: Final[Duration] = SECOND


def converted(arguments: Mapping[str, Any]) -> ServerConfig:
    """Check the names and types of all settings, and convert dicts, paths and durations. Raises ConfigurationError."""
    plain = msgspec.to_builtins(_fields(ServerConfig, arguments, ""), enc_hook=str)
    if isinstance(plain.get("peer_tls"), dict):
        plain["peer_tls"]["is_peer"] = True
    try:
        return msgspec.convert(plain, ServerConfig, dec_hook=lambda kind, value: kind(value))
    except msgspec.ValidationError as error:
        raise ConfigurationError(f"wrong argument of Node: {error}") from None


def _fields(struct: type[msgspec.Struct], given: Mapping[str, Any] | msgspec.Struct, path: str) -> dict[str, Any]:
    """The given fields of a struct, with durations in nanoseconds."""
    types = {field.name: field.type for field in msgspec.structs.fields(struct)}
    fields = dict(given) if isinstance(given, Mapping) else msgspec.structs.asdict(given)
    min_nanoseconds = _MIN_NANOSECONDS.get(struct, _DEFAULT_MIN_NANOSECONDS)
    for name, value in fields.items():
        if name not in types:
            raise ConfigurationError(f"wrong argument of Node: {path}{name} is none of the fields {', '.join(types)}")
        if struct.__annotations__[name] == "Duration":  # Only the text differs from `int`.
            try:
                fields[name] = _duration(value, isinstance(given, Mapping), min_nanoseconds)
            except ValueError as error:
                raise ConfigurationError(f"wrong argument of Node: {path}{name} is {value!r}: {error}") from None
        elif isinstance(value, Mapping | msgspec.Struct):
            for kind in (types[name], *get_args(types[name])):
                if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
                    fields[name] = _fields(kind, value, f"{path}{name}.")
    return fields


def _duration(value: object, means_seconds: bool, min_nanoseconds: Duration) -> Duration:
    """Raises ValueError with the remedy."""
    if isinstance(value, timedelta) and value >= timedelta(0):
        return value // timedelta(microseconds=1) * 1000
    if isinstance(value, bool) or not isinstance(value, int | float):
        return parse_duration(str(value))
    if not value >= 0:  # Also NaN.
        raise ValueError("give a duration of at least 0")
    if means_seconds and value >= min_nanoseconds:
        raise ValueError('a number means seconds, not nanoseconds: give a timedelta, or a text such as "10m"')
    if not means_seconds and 0 < value < min_nanoseconds:
        raise ValueError(f'a number in this class means nanoseconds: give a timedelta, or a text such as "{value}s"')
    return round(value * SECOND if means_seconds else value)
