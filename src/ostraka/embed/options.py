"""The additional arguments of `Node`, which are fields of `ServerConfig` as a Python program writes them."""

from __future__ import annotations

import logging
from datetime import timedelta
from typing import Any, Final, get_args

import msgspec

from ostraka.errors import ConfigurationError
from ostraka.model.durations import parse_duration
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, Duration
from ostraka.server.process.config import ServerConfig

MIN_PLAUSIBLE: Final[Duration] = 50 * MILLISECOND  # A smaller number gets a warning. The seconds of a year are one.
MIN_PLAUSIBLE_FOR_ENGINES: Final[Duration] = MILLISECOND // 10

log = logging.getLogger("ostraka.server")


def converted(config: ServerConfig) -> ServerConfig:
    """Check the types of all settings, and convert dicts, paths and durations. Raises ConfigurationError."""
    plain = msgspec.to_builtins(config, enc_hook=str, builtin_types=[timedelta])
    plain["peer_tls"]["is_peer"] = True
    _convert_durations(ServerConfig, plain, "")
    try:
        return msgspec.convert(plain, ServerConfig, dec_hook=lambda kind, value: kind(value))
    except msgspec.ValidationError as error:
        raise ConfigurationError(f"wrong argument of Node: {error}") from None


def _convert_durations(struct: type[msgspec.Struct], plain: dict[str, Any], path: str) -> None:
    types = {field.name: field.type for field in msgspec.structs.fields(struct)}
    plausible = MIN_PLAUSIBLE_FOR_ENGINES if struct is Settings else MIN_PLAUSIBLE
    for name, value in plain.items():
        if name not in types:
            log.warning("Node ignores %s%s: the fields are %s", path, name, ", ".join(types))
        elif struct.__annotations__[name].removesuffix(" | None") == "Duration":  # Only the text differs from `int`.
            plain[name] = None if value is None else _duration(path + name, value, plausible)
        elif isinstance(value, dict):
            for kind in (types[name], *get_args(types[name])):
                if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
                    _convert_durations(kind, value, f"{path}{name}.")


def _duration(name: str, value: object, plausible: Duration) -> Duration:
    if type(value) is int:
        if value and value < plausible:
            log.warning('%s is %d nanoseconds: for seconds, give "%ds" or a timedelta', name, value, abs(value))
        return value
    if isinstance(value, timedelta) and value >= timedelta(0):
        return value // timedelta(microseconds=1) * 1000
    try:
        return parse_duration(str(value))
    except ValueError as error:
        raise ConfigurationError(f"wrong argument of Node: {name} is {value!r}: {error}, or a timedelta") from None
