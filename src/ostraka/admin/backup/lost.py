"""The backups of a lost cluster, as its empty successor finds them. (docs/decisions/0078)"""

from __future__ import annotations

from collections.abc import Collection

from msgspec import UNSET

from ostraka.admin.backup.catalog import Backup, Catalog
from ostraka.backup.whole.manifest import MANIFEST
from ostraka.backup.whole.schedule import ClusterFlags


def lost_backups(location: str, flags: ClusterFlags, own: Collection[str] = ()) -> Catalog:
    """The regular backups with data that a cluster with these flags has saved, except `own` ones.

    Raises OstrakaError, OSError.
    """
    catalog = Catalog(location)
    # The id depends on the first members, so a cluster that has grown is known only by its token and its addresses.
    ids = {flags.cluster, *[each.cluster for each in catalog.backups if _has_flags(each, flags)]}
    regular = [each for each in catalog.backups if each._manifest.earlier is not UNSET and each._name not in own]
    catalog.backups[:] = [each for each in regular if each.cluster in ids and not each.is_empty]
    catalog.unreadable.pop(MANIFEST, None)
    return catalog


def _has_flags(backup: Backup, flags: ClusterFlags) -> bool:
    saved = backup._manifest.members
    return saved is not UNSET and saved.token == flags.token and not {*saved.peer_urls}.isdisjoint(flags.peer_urls)


def saved_voters(backup: Backup) -> list[str]:
    """A peer URL of each voter of the saved cluster. Releases before 0.6.0 have saved none."""
    return backup._manifest.members.peer_urls if backup._manifest.members else []
