"""`ostraka serve` in a shell whose `OSTRAKA_ENDPOINTS` names a directory.

The programs and commands of that shell use the directory, so a server elsewhere would be a second database. It serves
the directory, unless its settings or its data say that it is another member. It warns in both cases, since the
next start may have another export. If only its directory differs, it neither creates nor serves a second database.

Design:   docs/decisions/0090-an-address-is-a-path-or-endpoints.md.
Evidence: tests/cli/test_one_address.py.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import replace

from ostraka.cli.serve.places import has_data
from ostraka.cli.serve.settings import Setting
from ostraka.errors import ConfigurationError, StorageError
from ostraka.server.basics.config import ServerConfig
from ostraka.text import shell_word
from ostraka.transport.urls import DIRECTORY_PREFIXES
from ostraka.under_pytest import note_address


def with_exported_directory(
    config: ServerConfig, settings: Mapping[str, Setting], environment: Mapping[str, str], warnings: list[str]
) -> ServerConfig:
    """The configuration with the exported directory, if the server should use it. Raises ConfigurationError."""
    exported = _exported_directory(environment.get("OSTRAKA_ENDPOINTS", ""))
    if exported is None:
        return config
    if os.path.realpath(exported) == os.path.realpath(config.data_dir):
        note_address(exported)
        return config
    try:
        rejection = _rejection_reason(config, exported) or _own_directory(config, settings.get("data-dir"), exported)
    except (OSError, StorageError) as error:
        rejection = f"one of them can't be read: {error}"
    if not rejection:
        note_address(exported)
        warnings.append(
            f"this server uses the directory in OSTRAKA_ENDPOINTS: add `--data-dir {shell_word(exported)}`, or a "
            "restart without that export will use another database"
        )
        return replace(config, data_dir=exported)
    warnings.append(
        f"OSTRAKA_ENDPOINTS names {exported}, but this server uses {config.data_dir.absolute()}, since {rejection}. "
        "Programs with that address use another database than this server and its backups: give the server their "
        "directory as --data-dir, or give them its endpoints"
    )
    return config


def _exported_directory(address: str) -> Path | None:
    if not address.strip().startswith(DIRECTORY_PREFIXES):
        return None
    from ostraka.client.address import parse_address  # Other servers don't load the client.

    try:
        parsed = parse_address(address)
    except (ValueError, RuntimeError):  # No program can use this address either. `~` may be unknown.
        return None
    return parsed if isinstance(parsed, Path) else None


def _own_directory(config: ServerConfig, own: Setting | None, exported: Path) -> str:
    """The reason why a server that could use either directory keeps its own; "" if there is none. Raises OSError."""
    if has_data(config, config.data_dir):
        if not has_data(config, exported):
            return "it has data there"
    elif own is None or not own.text:
        return ""
    raise ConfigurationError(
        f"OSTRAKA_ENDPOINTS names {exported}, but this server would use {config.data_dir.absolute()}, and its backups "
        "would lack the programs' data: give the former as --data-dir, or run `unset OSTRAKA_ENDPOINTS`"
    )


def _rejection_reason(config: ServerConfig, exported: Path) -> str:
    """The reason why the directory is not for this server; "" if there is none. Raises OSError, StorageError."""
    # Wrong settings are reported without loading the server.
    from ostraka.server.process.shared_directory import other_files
    from ostraka.storage.birth_record import read_birth
    from ostraka.storage.log.log_directory import DirectoryFiles

    if config.is_data_node:
        return "it is a data node"
    if has_data(config, exported):
        name = read_birth(DirectoryFiles(exported)).name
    elif other_files(exported):
        return "the former has other files than a database"
    else:
        name = ServerConfig().name  # As `connect` would name it. Several members may start in one shell.
    return "" if name == config.name else f"the former is for the member {name!r}, and --name is {config.name!r}"
