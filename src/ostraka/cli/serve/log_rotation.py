"""The flags --enable-log-rotation and --log-rotation-config-json of `ostraka serve`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from ostraka.cli.serve.flags import DEFAULT_LOG_ROTATION
from ostraka.cli.serve.settings import TRUE, Setting
from ostraka.errors import ConfigurationError
from ostraka.server.basics.config import LogRotation


def read_log_rotation(settings: Mapping[str, Setting], warnings: list[str]) -> LogRotation | None:
    """The limits of the log's files; None without rotation. It may add a warning. Raises ConfigurationError."""
    text, source = settings.get("log-rotation-config-json", Setting("", ""))[:2]
    if "enable-log-rotation" not in settings or settings["enable-log-rotation"].text not in TRUE:
        if text not in ("", DEFAULT_LOG_ROTATION):
            warnings.append(f"{source} has no effect without --enable-log-rotation")
        return None
    invalid = ConfigurationError(
        f'invalid value {text!r} for {source}: give JSON with whole numbers, such as {{"maxsize": 10, "maxbackups": 5}}'
    )
    try:
        given = msgspec.json.decode(text or "{}", type=dict[str, Any])
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        raise invalid from None
    options = {name.lower(): value for name, value in given.items() if value}  # As in Go, 0 means the default.
    megabytes = options.pop("maxsize", LogRotation().max_bytes >> 20)
    backups = options.pop("maxbackups", 0)
    if not all(type(limit) is int and limit >= 0 for limit in (megabytes, backups)):
        raise invalid
    if options:
        advice = "" if backups else "; all rotated files are kept, unless you set maxbackups"
        warnings.append(f"{source}: this server ignores {', '.join(options)}{advice}")
    return LogRotation(megabytes << 20, backups)
