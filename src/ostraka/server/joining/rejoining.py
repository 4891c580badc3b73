"""`--rejoin-id`: a removed node joins again as a new one, once its orchestrator wants it back.

A restart alone does not show that: a pod's container restarts between the removal and the pod's deletion. But a new pod
has a new id. So the directory records the last id under which its node was in the cluster.

Evidence: tests/server/joining/test_rejoining.py, tests/soak/chart. Design: docs/decisions/0079.
"""

from __future__ import annotations

import os
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final

from ostraka.errors import ConfigurationError, Unavailable
from ostraka.node.tasks.steps import Wait, Waits
from ostraka.server.auth.passwords import RunInThread
from ostraka.server.basics.config import ServerConfig
from ostraka.server.joining.bootstrap import REMOVED_FILE
from ostraka.server.rpc.member import Member
from ostraka.server.tasks.disk_space import RESERVE_FILE
from ostraka.system.files import replace, sync_directory
from ostraka.system.whole_files import WholeFile
from ostraka.text import escaping_logger

REJOIN_FILE: Final = "rejoin-id"

log = escaping_logger("ostraka.server")


def record_rejoin_id(member: Member, config: ServerConfig, run_in_thread: RunInThread) -> Waits[None]:
    """Record that this node is in the cluster under its current `--rejoin-id`. Repeat it after an OstrakaError."""

    def write() -> Unavailable | None:
        try:
            with WholeFile(config.data_dir / REJOIN_FILE) as new:
                new.file.write(os.fsencode(config.rejoin_id))
                new.finish()
        except OSError as error:
            return Unavailable(str(error))
        return None

    yield Wait(member.group.read_index)  # It may have been removed while it was down.
    if member.id in member.buckets.everyone():
        yield Wait(partial(run_in_thread, write))


def is_wanted_back(config: ServerConfig) -> bool:
    """True for a removed node with a new `--rejoin-id`. Raises ConfigurationError if it can't join, OSError."""
    if not config.may_rejoin or not (config.data_dir / REMOVED_FILE).exists():
        return False
    record = config.data_dir / REJOIN_FILE
    if record.exists() and record.read_bytes() == os.fsencode(config.rejoin_id):
        return False
    if not config.is_data_node and len(config.initial_cluster) < 2:
        raise ConfigurationError(
            "--rejoin-id: this member was removed, and would bootstrap an empty cluster: name the present members in "
            "--initial-cluster; nothing was changed"
        )
    return True


def set_aside_if_wanted_back(config: ServerConfig) -> None:
    """Let a removed node with a new `--rejoin-id` start empty. Raises OstrakaError, OSError."""
    if not is_wanted_back(config):
        return
    data = config.data_dir.resolve()
    wal = config.directories[-1].resolve()
    # The log goes first, since a start after a crash continues only while the data directory is there.
    if wal.exists() and not wal.is_relative_to(data):
        _set_aside(wal)
    _set_aside(data)


def _set_aside(directory: Path) -> None:
    """Rename a directory. If its node was down at the removal, it may have the last copy of a write."""
    names = (directory.with_name(f"{directory.name}.removed-{number}") for number in count(1))
    target = next(name for name in names if not name.exists())
    try:
        replace(directory, target)
    except OSError as error:
        raise ConfigurationError(
            f"--rejoin-id: this node was removed, and {directory} can't be renamed: {error.strerror}; move its "
            "files away, and start again"
        ) from error
    sync_directory(directory.parent)
    (target / RESERVE_FILE).unlink(missing_ok=True)
    log.warning(
        "this node was removed, and joins as a new one: delete %s once `ostraka nodes` reports no problem", target
    )
