"""A founder's search for the backups of a lost cluster, with `--auto-restore`.

The result is durable before the directory gets an identity, and stays until `tasks.auto_restore` has ended. So no
restart opens the empty cluster. Evidence: tests/process/test_empty_nodes.py.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from ostraka.backup.whole.schedule import ClusterFlags
from ostraka.files import WholeFile
from ostraka.server.process.config import ServerConfig
from ostraka.storage.disk import make_directories
from ostraka.transport.urls import endpoint

FOUNDING_FILE: Final = "founding"  # In the data directory. It has `LostCluster.saved_at`.
UNKNOWN_TIME: Final = 1.0  # In place of the time of a backup that can't be read.


class LostCluster(NamedTuple):
    """The result of a search."""

    saved_at: float = 0  # The time of its newest backup, in seconds since 1970. 0: there is none.
    later_voters: tuple[str, ...] = ()  # Peer URLs that the flags lack, if these voters can be a quorum by themselves.


def flags_of(config: ServerConfig) -> ClusterFlags:
    return ClusterFlags(f"{config.cluster_id:x}", config.token, [*config.peer_addresses().values()])


def search(config: ServerConfig) -> LostCluster:
    """Look into `--backup-dir`. Blocks. Raises OstrakaError, OSError."""
    from ostraka.backup.whole.lost import lost_backups  # Few starts need its modules.

    found = lost_backups(str(config.backups.directory), flags_of(config))
    if not found.manifests:
        return LostCluster(UNKNOWN_TIME if found.unreadable else 0)
    *_, newest = found.manifests.values()
    voters = newest.members.peer_urls if newest.members else []  # Releases before 0.6.0 have saved none.
    founders = {*map(endpoint, config.peer_addresses().values())}
    later = tuple([url for url in voters if endpoint(url) not in founders])
    quorum = min(len(voters) // 2 + 1, config.settings.phase2_quorum or len(voters))
    return LostCluster(newest.began.timestamp(), later if len(later) >= quorum else ())


def begin(config: ServerConfig, saved_at: float) -> None:
    """Record the result of the search. Raises OSError."""
    make_directories(config.data_dir.absolute())
    with WholeFile(config.data_dir / FOUNDING_FILE) as new:
        new.file.write(str(saved_at).encode())
        new.finish()


def pending(config: ServerConfig) -> float | None:
    """The recorded result; None if this member does not wait for a restore. Raises OSError."""
    if not config.restores_backups:
        end(config)
    try:
        return float((config.data_dir / FOUNDING_FILE).read_bytes())
    except FileNotFoundError:
        return None
    except ValueError:
        return UNKNOWN_TIME


def end(config: ServerConfig) -> None:
    """Delete the record. Raises OSError."""
    (config.data_dir / FOUNDING_FILE).unlink(missing_ok=True)
