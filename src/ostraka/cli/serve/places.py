"""The places of a node's data, logs and backups: an empty or doubtful setting stops the start.

A node still starts if its data is where the setting leads, and nowhere else. So it restarts with the settings that it
has had, but never begins empty with them. `ostraka doctor` and `ostraka serve --check` report them meanwhile.

Evidence: tests/cli/test_places.py.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from ostraka.cli.serve.settings import NEVER_EMPTY, PLACES, Setting, root_password_doubts
from ostraka.errors import ConfigurationError
from ostraka.model.paths import CONFIG_DIR, empty_doubt, spelling_doubt, without_blanks
from ostraka.server.basics.config import ServerConfig

_DEFAULT_DIRECTORY: Final = r"[^/\\]+\.(etcd|ostraka)"  # Files for etcd often repeat its default.
# The files of variables for systemd and Docker have no comments within a line, and expand nothing.
_COMMENT: Final = re.compile(r"\s#.*")
_VARIABLE: Final = re.compile(r"(^|/)\$[{A-Za-z_]")


def check_places(config: ServerConfig, settings: Mapping[str, Setting], environment: Mapping[str, str]) -> ServerConfig:
    """The configuration with its `doubts`. Raises ConfigurationError if the node might miss its data or its backups."""
    # The node's data does not show that its backups reach their volume.
    if (backups := settings.get("backup-dir")) and backups.text != without_blanks(backups.text):
        raise ConfigurationError(f"{_spelling_doubt(backups)}, and move any backups to the corrected place")
    doubts = (*filter(None, _doubts(settings)), *root_password_doubts(environment))
    with suppress(OSError):  # The server reports an unreadable directory, with advice.
        for other in settings["data-dir"].overridden if "data-dir" in settings else ():
            if has_data(config, Path(other.text)):
                raise ConfigurationError(f"{_conflict(settings['data-dir'], other)}. The latter has data")
        if doubts and not has_data(config, config.data_dir):
            raise ConfigurationError(f"{doubts[0]}. {config.data_dir.absolute()} has no data, and nothing was changed")
        _refuse_beside_lookalike(config)
    return replace(config, doubts=doubts)


def has_data(config: ServerConfig, directory: Path) -> bool:
    """Raises OSError."""
    if not directory.exists():
        return False
    from ostraka.server.joining.bootstrap import is_new  # Wrong settings are reported without the server.

    return not is_new(replace(config, data_dir=directory))


def _doubts(settings: Mapping[str, Setting]) -> Iterator[str]:
    """The reasons why settings may not lead to the intended places, each with its remedy. Some are ""."""
    given = {name: setting for name, setting in settings.items() if setting.text}
    for name in PLACES:
        if name in given:
            yield _spelling_doubt(given[name]) or _relative_doubt(given[name])
    for name in ("data-dir", "wal-dir"):  # An empty member looks for backups in all named places.
        for other in given[name].overridden if name in given else ():
            yield _conflict(given[name], other)
    if "audit-log" in given:
        yield _spelling_doubt(given["audit-log"])
    if "log-outputs" in given:
        yield _list_doubt(given["log-outputs"])
    if (own := given.get("name")) and "data-dir" not in given and own.text != without_blanks(own.text):
        yield _spelling_doubt(own)  # It names the default directory.
    for name in NEVER_EMPTY:
        if name in settings and name not in given:
            yield empty_doubt(settings[name].source)
    if (file := given.get("config-file")) and file.is_empty_file:
        yield f"{file.source} is {file.text!r}, which has no settings: put them back, or leave the setting out"


def _spelling_doubt(setting: Setting) -> str:
    text, source = setting.text, setting.source
    is_variable = not setting.is_in_file and not source.startswith("--")
    if is_variable and _COMMENT.search(text):
        return f"{source} is {text!r}, which ends with a comment: give the comment a line of its own"
    if is_variable and _VARIABLE.search(text):
        return f"{source} is {text!r}, and only a shell knows $: give the whole path"
    return spelling_doubt(text, source)


def _list_doubt(setting: Setting) -> str:
    """Blanks around the items of a list are allowed. A comment may follow a comma, so the whole text counts too."""
    for text in (setting.text, *setting.text.split(",")):
        if doubt := _spelling_doubt(setting._replace(text=text.strip())):
            return doubt
    return ""


def _relative_doubt(setting: Setting) -> str:
    text = setting.text
    is_relative = "://" not in text and not os.path.isabs(text)
    if setting.is_in_file and is_relative and not re.fullmatch(_DEFAULT_DIRECTORY, text):
        return f"{setting.source} is {text!r}, which depends on the working directory: begin it with / or {CONFIG_DIR}"
    return ""


def _conflict(setting: Setting, other: Setting) -> str:
    return (
        f"{setting.source} is {setting.text!r}, but {other.source} is {other.text!r}: remove the wrong one, or give "
        "it an empty value"
    )


def _refuse_beside_lookalike(config: ServerConfig) -> None:
    """Don't start empty after blanks or a comment have left a setting, but not its directory. Raises OSError."""
    own = config.data_dir.absolute()
    if has_data(config, own):
        return
    for path in (*own.parent.iterdir(), *(own.iterdir() if own.is_dir() else ())):
        is_lookalike = path.parent / without_blanks(_COMMENT.sub("", path.name)) == own
        if is_lookalike and has_data(config, path):
            raise ConfigurationError(
                f"{own} has no data, but {str(path)!r} has, whose name has blanks: move its files to the former; "
                "nothing was changed"
            )
