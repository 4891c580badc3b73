"""The earlier state of an undo from a backup: one of the right cluster, and from before the mistake."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from functools import partial
from operator import itemgetter
from pathlib import Path
from typing import Any, Final

from ostraka.admin.backup.catalog import Backup, Catalog, names_manifest
from ostraka.admin.reporter import Reporter
from ostraka.admin.undo.differences import Step, differences, whole_mistake
from ostraka.api import etcd
from ostraka.backup.chains.merging import current_rows
from ostraka.backup.complete.links import Chains
from ostraka.backup.complete.manifest import Part
from ostraka.backup.etcd_file.contents import newest_pairs, open_backup, revision_of
from ostraka.errors import Refused


class SavedKeys:
    """One keyspace in a location of backups, or in a snapshot file. All methods raise OstrakaError, OSError."""

    def __init__(self, location: str, keyspace: str, reporter: Reporter) -> None:
        self._location: Final = location
        self._keyspace: Final = "" if keyspace == "default" else keyspace
        self._reporter: Final = reporter
        self._candidates: list[Backup] = []  # If the newest backup was taken because no time was given: all.

    def pairs(self, own_cluster: str, from_cluster: str, series: str, to: datetime | int | None) -> Iterator[Any]:
        """The keys of the last backup that is not after `to`."""
        if Path(self._location).is_file() and not names_manifest(self._location):
            file = open_backup(Path(self._location))
            if isinstance(to, datetime) or from_cluster or series:
                raise Refused(
                    "a snapshot file has no time, and names no cluster: omit --to, --series and --from-cluster"
                )
            if to is not None and revision_of(file) > to:
                raise Refused(f"the snapshot has the later revision {revision_of(file)}: give an older one")
            yield from newest_pairs(file)
            return
        backup = self._choose(own_cluster, from_cluster, series, to)
        yield from self._pairs_of(backup)

    def _pairs_of(self, backup: Backup) -> Iterator[Any]:
        part, location = self._part(backup), backup._location
        if part.chain is None:
            with backup._reading(part, self._reporter) as path:
                yield from newest_pairs(open_backup(path))
            return
        # A merged file beside the plan would take more space than backups leave on a member's disk.
        rows = current_rows(location, Chains(location.names()), part, partial(self._reporter.progress, unit="bytes"))
        with backup._advising(part):
            yield from (etcd.KeyValue.FromString(pair) for _, pair in rows)

    def check_choice(self, prefix: bytes, only_deleted: bool, planned: int) -> None:
        """Look for the mistake between the backups, unless the user has chosen one. `planned`: the number of changes.

        Ordinary writes look like a small mistake, and scripts rely on the newest backup. So it is refused only if the
        undo would change nothing, or less than an earlier loss of most keys. Other differences are reported.
        """

        def compare(backups: list[Backup]) -> list[Step]:
            return list(differences(backups, self._part, prefix, only_deleted, self._reporter))

        steps = compare(self._candidates)
        largest = max(reversed(steps), key=itemgetter(0, 1), default=None)
        if largest is None or not any(largest[:2]):
            return
        later = "the next one"
        if largest[3]._manifest.is_incremental and len(span := whole_mistake(steps, largest)) > 1:
            backups = [*[step[3] for step in steps], self._candidates[-1]]
            [largest] = compare([backups[span.start], backups[span.stop]]) or [largest]
            later = f"that of {backups[span.stop]._shown_end()}"
        lost, added, total, backup = largest
        end = backup._shown_end()
        text = f"between the backup of {end} and {later}, {lost} of {total} keys were deleted or overwritten"
        text += f", and {added} were added" * bool(added)
        advice = f"to undo that, add --to '{end}'"
        if not planned or lost > max(planned, total / 2):
            advice += f"; to take the newest one, give {self._candidates[-1].path}"
            raise Refused(f"{text}, so the newest one may be from after the mistake: {advice}")
        self._reporter.warn(f"{text}, which the newest one does not undo: {advice}")

    def _choose(self, own_cluster: str, from_cluster: str, series: str, to: datetime | int | None) -> Backup:
        catalog = Catalog(self._location)
        # The path of a single backup is the user's own choice, as after a restore into a new cluster.
        cluster = from_cluster or (own_cluster if catalog._is_series and not series else "")
        before, is_early = to if isinstance(to, datetime) else None, None
        if isinstance(to, int):
            is_early = partial(self._has_revision_up_to, to)
        branch = catalog._branch(cluster, series)
        backup = catalog._choose(branch, before, is_early, self._reporter)
        backup._warn(self._reporter)
        if catalog._is_series and backup.is_empty:
            raise Refused(f"{backup.path} is from before the cluster had data, so all keys would be deleted")
        if backup.cluster != own_cluster:
            origin = f"is of the cluster {backup.cluster}" if backup.cluster else "does not name its cluster"
            self._reporter.warn(f"the backup {origin}, and this one is {own_cluster}")
        if to is None and catalog._is_series:
            earlier = branch[: branch.index(backup)]
            self._candidates = [*earlier, backup] if earlier else []
        return backup

    def _has_revision_up_to(self, revision: int, backup: Backup) -> bool:
        if chain := self._part(backup).chain:
            return chain.revision <= revision
        with backup._reading(self._part(backup), self._reporter) as path:
            return revision_of(open_backup(path, skip_hash_check=True)) <= revision

    def _part(self, backup: Backup) -> Part:
        target = ("keyspace", self._keyspace) if self._keyspace else ("default", "default")
        for part in backup._manifest.parts:
            if (part.kind, part.name) == target:
                return part
        raise Refused(
            f"the backup has no keyspace {self._keyspace}: check --keyspace, or give one of the backup's files"
        )
