"""The backups of a lost cluster, as its empty successor finds them. (docs/decisions/0078)"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from msgspec import UNSET

from ostraka.backup.complete.manifest import Manifest
from ostraka.backup.complete.schedule import ClusterFlags
from ostraka.backup.complete.survey import Survey
from ostraka.errors import StorageError

_RANDOM_TOKEN: Final = re.compile("[0-9a-f]{16}")  # As `ostraka init` draws it.


class LostBackups(NamedTuple):
    """The scheduled backups with data that a cluster has saved."""

    manifests: dict[str, Manifest]  # By the names of their files, the oldest first.
    unreadable: dict[str, StorageError]  # These manifests may be the cluster's, too.


def own_backups(content: Survey, flags: ClusterFlags) -> LostBackups:
    """The backups in a location that a cluster with these flags has saved."""
    manifests, unreadable = content.manifests, content.unreadable
    # The id depends on the first members, so a cluster that has grown is known only by its token and its addresses.
    ids = {
        flags.cluster,
        *[backup.origin.cluster for backup in manifests.values() if backup.origin and _has_flags(backup, flags)],
    }
    own = [(name, backup) for name, backup in manifests.items() if backup.origin and backup.origin.cluster in ids]
    own.sort(key=lambda pair: (pair[1].number, pair[1].began))
    return LostBackups({name: backup for name, backup in own if not backup.is_empty}, unreadable)


def _has_flags(manifest: Manifest, flags: ClusterFlags) -> bool:
    saved = manifest.members
    if saved is UNSET or saved.token != flags.token:
        return False
    # Clusters may share a token that a person has chosen. A random one is enough even if all members have moved.
    return bool(_RANDOM_TOKEN.fullmatch(flags.token) or {*saved.peer_urls}.intersection(flags.peer_urls))
