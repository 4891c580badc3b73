"""`ostraka serve --check`: the steps of a start that change nothing, so they can run beside the node.

It opens no port, calls no other node, and does not read the log or the store.

Evidence: tests/cli/test_serve_check.py.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from ostraka.errors import OstrakaError
from ostraka.server.audit.file import STANDARD_OUTPUT
from ostraka.server.basics import logs
from ostraka.server.basics.config import ServerConfig
from ostraka.server.joining import bootstrap
from ostraka.server.joining.backup_search import Searches
from ostraka.server.process.server import check_files
from ostraka.storage.birth_record import read_birth
from ostraka.storage.identity import read_identity
from ostraka.storage.log.log_directory import DirectoryFiles
from ostraka.system.files import require_writable
from ostraka.text import printable


def check_start(config: ServerConfig, warnings: Sequence[str]) -> int:
    """Print what would stop this node, with its data or without. Returns the exit code."""
    for warning in warnings:
        print(f"warning: {printable(warning)}", file=sys.stderr)
    problems = list(_problems(config))
    for problem in problems:
        print(f"ostraka serve: {printable(problem)}", file=sys.stderr)
    if not problems:
        state = "has no data yet" if bootstrap.is_new(config) else "has its data"
        print(printable(f"the settings of {config.name} are usable, and {config.data_dir.absolute()} {state}"))
    return 1 if problems else 0


def _problems(config: ServerConfig) -> Iterator[str]:
    for step in (check_files, _load_certificates, _check_identity, _check_outputs):
        try:
            step(config)
        except (OstrakaError, OSError) as error:
            yield str(error)
    for doubt in config.doubts:
        yield f"this node would not start without its data, since {doubt}"
    if failure := asyncio.run(Searches(config).first()).failure:
        yield f"this member would not bootstrap a cluster without its data, since --backup-dir can't be used: {failure}"


def _load_certificates(config: ServerConfig) -> None:
    """With `--auto-tls`, the start would generate them."""
    if not config.client_tls.auto:
        bootstrap.load_client_credentials(config)
    if not config.peer_tls.auto:
        bootstrap.load_credentials(config, config.peer_tls, config.initial_advertise_peer_urls)
    bootstrap.read_keys(config)


def _check_identity(config: ServerConfig) -> None:
    if bootstrap.is_new(config):
        return
    if config.node_key is None and not config.may_rejoin:  # Otherwise the start may undo the removal.
        bootstrap.refuse_removed(config)
    files = DirectoryFiles(config.data_dir)
    if (stored := read_identity(files)) is not None:
        bootstrap.check_identity(config, stored, read_birth(files))


def _check_outputs(config: ServerConfig) -> None:
    """Check the rights instead of creating the directories and the files of the logs."""
    for directory in config.directories:
        require_writable(directory)
    for output in config.log_outputs:
        if output not in logs.STREAMS:
            _require_appendable("--log-outputs", Path(output), creates_directory=config.log_rotation is not None)
    if config.audit_log is not None and config.audit_log != STANDARD_OUTPUT:
        _require_appendable("--audit-log", config.audit_log, creates_directory=False)


def _require_appendable(flag: str, file: Path, creates_directory: bool) -> None:
    if file.exists():
        is_usable = not file.is_dir() and os.access(file, os.W_OK)
    else:
        require_writable(file.parent)
        is_usable = creates_directory or file.parent.is_dir()
    if not is_usable:
        raise OSError(f"{flag}: {file} can't be written: give a file that this user may write or create")
