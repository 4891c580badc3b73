"""The first step of a start, which only reads and refuses. `ostraka serve --check` takes this step alone.

It takes no lock, since the node may be running. So the start checks the directories again once it has locked them, with
the same functions. Only the start binds the ports, calls other nodes, and reads the log's records and the store.

Evidence: tests/cli/test_serve_check.py.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from ostraka.backup.restoring.new_directory import require_finished
from ostraka.cli.serve.settings import Setting
from ostraka.errors import ConfigurationError, Corruption, OstrakaError
from ostraka.server.audit.file import check_audit_path
from ostraka.server.basics import logs
from ostraka.server.basics.config import ServerConfig
from ostraka.server.connections.ports import check_schemes
from ostraka.server.joining import adoption, bootstrap
from ostraka.server.joining.backup_search import Searches
from ostraka.server.joining.rejoining import is_wanted_back
from ostraka.server.process.main import permission_advice
from ostraka.server.process.server import check_files
from ostraka.storage.disk import LOCK
from ostraka.storage.log.hard_state import read_hard_states
from ostraka.storage.log.log_directory import DirectoryFiles, choose_log_directory
from ostraka.storage.log.wal import owner_of_log, require_known_format
from ostraka.system.files import require_writable_file
from ostraka.text import printable
from ostraka.transport.certificates.revoked_keys import read_revoked


def check_start(config: ServerConfig, settings: Mapping[str, Setting]) -> None:
    """Raise OstrakaError or OSError if this node can't start. It changes nothing."""
    _check_directories(config)
    _check_logs(config)
    _check_ports(config)
    _check_keys(config)
    if is_wanted_back(config):  # Its directories will be set aside.
        _check_first_start(config, settings)
    elif adoption.has_etcd_data(config.data_dir):
        adoption.check_etcd_data(config)
    else:
        _check_data(config)
        if bootstrap.is_new(config):
            _check_first_start(config, settings)


def print_check(config: ServerConfig, settings: Mapping[str, Setting], warnings: Sequence[str]) -> int:
    """Print what would stop this node, now or after the loss of its data. Returns the exit code."""
    for warning in warnings:
        print(f"warning: {printable(warning)}", file=sys.stderr)
    problems = []
    try:
        check_start(config, settings)
    except (OstrakaError, OSError) as error:
        problems.append(f"{error}{permission_advice(error, config)}")
    problems += [f"this node would not start without its data, since {doubt}" for doubt in config.doubts]
    if failure := asyncio.run(Searches(config).first()).failure:
        problems.append(
            f"this member would not bootstrap a cluster without its data, since --backup-dir can't be used: {failure}"
        )
    for problem in problems:
        print(f"ostraka serve: {printable(problem)}", file=sys.stderr)
    if not problems:
        state = "has no data yet" if bootstrap.is_new(config) else "has its data"
        print(printable(f"the settings of {config.name} are usable, and {config.data_dir.absolute()} {state}"))
    return 1 if problems else 0


def _check_directories(config: ServerConfig) -> None:
    for flag, directory in zip(("--data-dir", "--wal-dir"), config.directories, strict=False):
        try:
            require_writable_file(directory / LOCK, creates_directory=True)
        except OSError as error:
            raise ConfigurationError(
                f"{flag}: {directory} can't be used: {error}; give a directory that this user may make, or write to"
            ) from error
        require_finished(directory)
    check_files(config)


def _check_logs(config: ServerConfig) -> None:
    files = [Path(output) for output in config.log_outputs if output not in logs.STREAMS]
    for file in files:
        try:
            require_writable_file(file, creates_directory=config.log_rotation is not None)
        except OSError as error:
            raise ConfigurationError(f"--log-outputs: {file} can't be written: {error}") from error
    if config.audit_log is not None:
        # The start creates these directories before it opens the audit log.
        created = [Path(os.path.abspath(path)) for path in (*config.directories, *[file.parent for file in files])]
        folder = os.path.abspath(config.audit_log.parent)
        check_audit_path(config.audit_log, creates_directory=any(path.is_relative_to(folder) for path in created))


def _check_ports(config: ServerConfig) -> None:
    check_schemes(config)
    if config.processes > 1:
        from ostraka.server.data_nodes.processes import process_config  # Imported late to save memory.

        process_config(config, config.processes)


def _check_keys(config: ServerConfig) -> None:
    """Load the certificates and keys, except those that `--auto-tls` would generate."""
    if not config.client_tls.auto:
        bootstrap.load_client_credentials(config)
    if not config.peer_tls.auto:
        bootstrap.load_credentials(config, config.peer_tls, config.initial_advertise_peer_urls)
    if config.client_tls.trusted_ca_file is not None:
        read_revoked(config.client_tls.trusted_ca_file.parent)
    if config.jwt is not None and not config.engine.signs:
        from ostraka.server.auth.jwt_tokens import JwtTokens  # Its libraries are loaded only if they are needed.

        JwtTokens(config.jwt)


def _check_data(config: ServerConfig) -> None:
    data_dir = config.data_dir.absolute()
    log_dir = choose_log_directory(data_dir, config.directories[-1].absolute())
    bootstrap.refuse_removed(config)
    if bootstrap.is_new(config):
        return
    stored = bootstrap.stored_identity(config, DirectoryFiles(data_dir, data_dir), bootstrap.read_keys(config)[1])
    files = DirectoryFiles(data_dir, log_dir)
    with suppress(Corruption):  # The start may repair it.
        read_hard_states(files)
    with suppress(FileNotFoundError):  # A running node deletes old segments.
        require_known_format(files)
        if stored is not None and (owner := owner_of_log(files)) is not None:
            stored[0].require(owner, f"the log in {log_dir}")


def _check_first_start(config: ServerConfig, settings: Mapping[str, Setting]) -> None:
    keys = bootstrap.read_keys(config)[1]
    if config.join:
        from ostraka.cli.serve.join import join_client  # A member does not load the client.

        join_client(config, settings)
    elif config.asks_before_start:
        return  # The answers of the others decide whether it joins or bootstraps.
    elif config.existing:
        bootstrap.require_other_members(config)
    else:
        bootstrap.as_empty_initial_member(config, keys)
