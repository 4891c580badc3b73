"""The places of a node's data, log and backups: a doubtful setting stops the start.

A node still starts if its data is where the setting leads, and nowhere else. So it restarts with the settings that it
has had, but never begins empty with them.

Evidence: tests/cli/test_places.py.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from ostraka.cli.serve.settings import PLACES, Setting
from ostraka.errors import ConfigurationError
from ostraka.model.paths import CONFIG_DIR, spelling_doubt, without_blanks
from ostraka.server.basics.config import ServerConfig

_DEFAULT_DIRECTORY: Final = r"[^/\\]+\.(etcd|ostraka)"  # Files for etcd often repeat its default.


def check_places(config: ServerConfig, settings: Mapping[str, Setting], warnings: list[str]) -> None:
    """Raise ConfigurationError if the node might miss its data or its backups."""
    given = {name: settings[name] for name in PLACES if name in settings and settings[name].text}
    # The node's data does not show that its backups reach their volume.
    if (backups := given.get("backup-dir")) and backups.text != without_blanks(backups.text):
        raise ConfigurationError(f"{_doubt(backups)}, and move any backups to the corrected place")
    with suppress(OSError):  # The server reports an unreadable directory, with advice.
        for other in given["data-dir"].overridden if "data-dir" in given else ():
            if has_data(config, Path(other.text)):
                raise ConfigurationError(f"{_conflict(given['data-dir'], other)}. The latter has data")
        doubts = [*filter(None, map(_doubt, given.values()))]
        # An empty member looks for backups in all named places, so those need no choice.
        doubts += [
            _conflict(setting, other)
            for name, setting in given.items()
            for other in setting.overridden
            if name != "backup-dir"
        ]
        if "data-dir" not in given:
            doubts += _doubts_of_default(config, settings)
        if doubts and not has_data(config, config.data_dir):
            raise ConfigurationError(f"{doubts[0]}. {config.data_dir.absolute()} has no data, and nothing was changed")
        warnings += [f"{doubt}. This node starts only because {config.data_dir} has its data" for doubt in doubts]
        _refuse_beside_lookalike(config)


def has_data(config: ServerConfig, directory: Path) -> bool:
    """Raises OSError."""
    if not directory.exists():
        return False
    from ostraka.server.joining.bootstrap import is_new  # Wrong settings are reported without the server.

    return not is_new(replace(config, data_dir=directory))


def _doubt(setting: Setting) -> str:
    """The reason why this setting may not lead to the intended place, with the remedy; "" if there is none."""
    text, source = setting.text, setting.source
    if doubt := spelling_doubt(text, source):
        return doubt
    is_relative = "://" not in text and not os.path.isabs(text)
    if setting.is_in_file and is_relative and not re.fullmatch(_DEFAULT_DIRECTORY, text):
        return f"{source} is {text!r}, which depends on the working directory: begin it with / or {CONFIG_DIR}"
    return ""


def _doubts_of_default(config: ServerConfig, settings: Mapping[str, Setting]) -> list[str]:
    """The reasons why the default data directory may not be the intended one."""
    doubts = [_doubt(settings["name"])] if config.name != without_blanks(config.name) else []
    for name in ("data-dir", "config-file"):
        if settings.get(name) == Setting("", f"--{name}"):
            doubts.append(f"--{name} has no value, as from an unset variable: give a path, or leave the flag out")
    return doubts


def _conflict(setting: Setting, other: Setting) -> str:
    return (
        f"{setting.source} is {setting.text!r}, but {other.source} is {other.text!r}: remove the wrong one, or give "
        "it an empty value"
    )


def _refuse_beside_lookalike(config: ServerConfig) -> None:
    """Don't start empty after the blanks were removed from a setting, but not from the directory. Raises OSError."""
    own = config.data_dir.absolute()
    for name in os.listdir(own.parent):
        is_lookalike = name != own.name and without_blanks(name) == own.name
        if is_lookalike and has_data(config, own.parent / name) and not has_data(config, own):
            raise ConfigurationError(
                f"{own} has no data, but {str(own.parent / name)!r} has, whose name has blanks: move its files to the "
                "former; nothing was changed"
            )
