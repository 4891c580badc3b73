"""The file of `ostraka serve --config-file`: YAML in the format of etcd's configuration file.

All scalars are read as text, and the type of each flag decides about their meaning. So a token can be `0123` or `on`.
"""

from __future__ import annotations

import os
from decimal import Decimal
from pathlib import Path
from typing import Any

import yaml

from ostraka.cli.serve.flags import KINDS, Kind
from ostraka.cli.serve.settings import NEVER_EMPTY, Setting, suggestion
from ostraka.errors import ConfigurationError
from ostraka.model.paths import CONFIG_DIR, is_url, without_blanks
from ostraka.text import decode_yaml, read_text

SECTIONS = {
    "client-transport-security": "",
    "peer-transport-security": "peer-",
    "socket-options": "socket-",
    "discovery-config": "discovery-",
}
"""Sections of etcd's configuration file, with the prefix of the flags for their settings."""
FREE_TEXTS = ("name", "initial-cluster-token")  # Flags for which a plain `null` is a word.
NULL = "tag:yaml.org,2002:null"
BOOLEAN_WORDS = {"yes": "true", "on": "true", "no": "false", "off": "false"}  # YAML 1.1 has them, Go's flags do not.


def read_file(path: str) -> dict[str, Setting]:
    """The settings in a configuration file. Raises ConfigurationError."""
    try:
        document = yaml.compose(read_text(Path(path), decode_yaml), Loader=yaml.SafeLoader)
    except OSError as error:
        raise ConfigurationError(f"--config-file {path} can't be read: {error.strerror}") from error
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)  # The error's text may quote a password.
        place = f" in line {mark.line + 1}, column {mark.column + 1}" if mark else ""
        raise ConfigurationError(f"--config-file {path} is not a YAML map of settings: invalid YAML{place}") from None
    except RecursionError:
        raise ConfigurationError(f"--config-file {path} is nested too deeply for a YAML map of settings") from None
    if document is None or document.tag == NULL:
        return {}
    if not isinstance(document, yaml.MappingNode):
        raise ConfigurationError(f"--config-file {path} is not a YAML map of settings")
    settings: dict[str, Setting] = {}
    for key, value in document.value:
        name = str(key.value)
        if name not in SECTIONS:
            _add(settings, name, value, path)
        elif isinstance(value, yaml.MappingNode):
            for inner, setting in value.value:
                _add(settings, _flag(name, str(inner.value)), setting, path)
        elif value.tag != NULL:
            raise ConfigurationError(f"{path}: {name} must be a map of settings")
    return settings


def _flag(section: str, key: str) -> str:
    """The flag for a key in a section."""
    prefix = SECTIONS[section]
    if key in ("allowed-cn", "allowed-hostname"):
        return f"{prefix or 'client-'}cert-{key}"
    return prefix + key.removeprefix(prefix)


def _add(settings: dict[str, Setting], name: str, node: Any, path: str) -> None:
    """Add the value of `node` to the settings, unless it is null or empty. `places` doubts some empty ones."""
    if name not in KINDS or name == "config-file":
        raise ConfigurationError(f"{path}: unknown setting {name!r}{suggestion(name, '')}")
    parts = node.value if isinstance(node, yaml.SequenceNode) else [node]
    if not all(isinstance(part, yaml.ScalarNode) for part in parts):
        raise ConfigurationError(f"{path}: {name} must be a text, a number or a list of them, not a map")
    if node.value == "" and name in NEVER_EMPTY and name != "data-dir":  # etcd's sample file has an empty `data-dir`.
        settings[name] = Setting("", f"{path}: {name}", is_in_file=True)
    if node.tag == NULL and not (node.value and name in FREE_TEXTS):
        return
    text = ",".join(part.value for part in parts).replace(CONFIG_DIR, str(Path(path).parent.absolute()))
    if not text and name not in FREE_TEXTS:
        return
    if name == "backup-dir":
        text = _backup_place(text, Path(path).parent.absolute())
    settings[name] = Setting(_as_flag(KINDS[name], text), f"{path}: {name}", is_in_file=True)


def _backup_place(text: str, folder: Path) -> str:
    """A relative path begins at the file's folder, since `ostraka init` has written such paths.

    Up to 0.12.0, it began at the working directory. Backups that are there stay in use.
    """
    if is_url(text) or "://" in text or text.startswith("~") or text != without_blanks(text) or os.path.isabs(text):
        return text
    return os.path.abspath(text) if os.path.isdir(text) else str(folder / text)


def _as_flag(kind: Kind, text: str) -> str:
    """The text of a flag that means the same as this text in a file."""
    match kind:
        case Kind.BOOLEAN:
            return BOOLEAN_WORDS.get(text.lower(), text)
        case Kind.DURATION if text.isdecimal():
            return f"{text}ns"  # As in etcd.
        case Kind.NUMBER if "e+" in text:
            return f"{Decimal(text):f}"  # Helm writes large numbers like this: 8.589934592e+09.
        case _:
            return text
