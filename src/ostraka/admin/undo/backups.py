"""The earlier state of an undo from a backup: one of the right cluster, and from before the mistake."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, Final

from ostraka.admin.backup.catalog import Backup, Catalog, names_manifest
from ostraka.admin.reporter import Reporter
from ostraka.backup.contents import newest_pairs, open_backup, revision_of
from ostraka.backup.whole.manifest import Part
from ostraka.errors import Refused


class SavedKeys:
    """One keyspace in a location of backups, or in a snapshot file. All methods raise OstrakaError, OSError."""

    def __init__(self, location: str, keyspace: str, reporter: Reporter) -> None:
        self._location: Final = location
        self._keyspace: Final = "" if keyspace == "default" else keyspace
        self._reporter: Final = reporter
        self._is_unchosen = False  # True if no time was given, so the newest of several backups was taken.

    def pairs(self, own_cluster: str, from_cluster: str, to: datetime | int | None) -> Iterator[Any]:
        """The keys of the last backup that is not after `to`."""
        if Path(self._location).is_file() and not names_manifest(self._location):
            file = open_backup(Path(self._location))
            if isinstance(to, datetime) or from_cluster:
                raise Refused("a snapshot file has no time, and names no cluster: omit --to and --from-cluster")
            if to is not None and revision_of(file) > to:
                raise Refused(f"the snapshot has the later revision {revision_of(file)}: give an older one")
            yield from newest_pairs(file)
            return
        backup = self._choose(own_cluster, from_cluster, to)
        with backup._reading(self._part(backup), self._reporter) as path:
            yield from newest_pairs(open_backup(path))

    def refuse_if_unchosen(self) -> None:
        """Refuse an undo that has found no change, if its backup was only taken for being the newest."""
        if self._is_unchosen:
            raise Refused("the newest backup has the present keys, so it may be from after the mistake: add --to TIME")

    def _choose(self, own_cluster: str, from_cluster: str, to: datetime | int | None) -> Backup:
        catalog = Catalog(self._location)
        # The path of a single backup is the user's own choice, as after a restore into a new cluster.
        cluster = from_cluster or (own_cluster if catalog._is_series else "")
        before, is_early = to if isinstance(to, datetime) else None, None
        if isinstance(to, int):
            is_early = partial(self._has_revision_up_to, to)
        backup = catalog._choose(cluster, before, is_early, self._reporter)
        if catalog._is_series and backup.is_empty:
            raise Refused(f"{backup.path} is from before the cluster had data, so all keys would be deleted")
        if backup.cluster != own_cluster:
            origin = f"is of the cluster {backup.cluster}" if backup.cluster else "does not name its cluster"
            self._reporter.warn(f"the backup {origin}, and this one is {own_cluster}")
        self._is_unchosen = to is None and catalog.backups[0] is not backup
        if self._is_unchosen:
            self._reporter.warn("the newest backup may be from after the mistake: --to TIME takes an earlier one")
        return backup

    def _has_revision_up_to(self, revision: int, backup: Backup) -> bool:
        with backup._reading(self._part(backup), self._reporter) as path:
            return revision_of(open_backup(path, skip_hash_check=True)) <= revision

    def _part(self, backup: Backup) -> Part:
        wanted = ("keyspace", self._keyspace) if self._keyspace else ("default", "default")
        for part in backup._manifest.parts:
            if (part.kind, part.name) == wanted:
                return part
        raise Refused(
            f"the backup has no keyspace {self._keyspace}: check --keyspace, or give one of the backup's files"
        )
