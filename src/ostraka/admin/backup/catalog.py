"""The backups in a location, and the choice of one. A choice between clusters is never guessed.

Evidence: tests/backup/test_choice.py. Design: docs/decisions/0064-a-backup-names-its-cluster.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from ostraka.admin.backup.verifying import Contents, read_contents
from ostraka.admin.reporter import LOG, Reporter
from ostraka.backup.whole.locations import Location, location_of
from ostraka.backup.whole.manifest import MANIFEST, Manifest, Part, read_manifests, size_and_digest
from ostraka.backup.whole.series import INCOMPLETE, WHOLE, time_of
from ostraka.errors import Corruption, Refused, StorageError
from ostraka.model.printed_ids import UNSIGNED_IDS, read_id

MAX_CLOCK_ERROR: Final = timedelta(hours=1)  # A backup with a later date is not taken for the newest one.


class Backup:
    """A saved backup of a whole cluster. `save_backup` and `Catalog` return it."""

    def __init__(self, path: str, location: Location, manifest: Manifest) -> None:
        self.path: Final = path
        """The path or URL of its manifest."""
        self.cluster: Final[str] = manifest.origin.cluster if manifest.origin else ""
        """The hexadecimal id of the saved cluster; "" if a release before 0.5.0 has saved it."""
        self.began: Final[datetime] = manifest.began
        """The backup has all writes that were acknowledged before this time."""
        self.ended: Final[datetime] = manifest.ended
        """The backup has no write from after this time."""
        self.size: Final[int] = sum(part.size for part in manifest.parts)
        """The size of its files, in bytes."""
        self.missing: Final[dict[str, str]] = manifest.missing or {}
        """The keyspaces and buckets that could not be saved, each with the reason."""
        self.is_empty: Final[bool] = bool(manifest.is_empty)
        """True for a regular backup of a cluster that has never had data."""
        self._location: Final = location
        self._manifest: Final = manifest
        self._name: Final = Path(path).name.removesuffix(WHOLE).removesuffix(INCOMPLETE)
        self._contents: Contents | None = None

    def verify(self, *, incomplete: bool = False, reporter: Reporter = LOG) -> None:
        """Read all files as a restore does. Raises OstrakaError or OSError unless the backup can be restored.

        `incomplete`: accept `missing` parts.
        """
        self._verified(reporter)
        if self.missing and not incomplete:
            raise Refused(self._incompleteness())

    def _shown_end(self) -> str:
        """The backup's end for users. It is rounded up, so that this text chooses this backup."""
        return f"{self.ended + timedelta(microseconds=999_999):%Y-%m-%d %H:%M:%S} UTC"

    def _incompleteness(self) -> str:
        return (
            f"the backup is incomplete, since {self._manifest.failures}. Its other parts can be restored with "
            "--incomplete, and another save needs a new location"
        )

    def _verified(self, reporter: Reporter) -> Contents:
        if self._contents is None:
            names = self._location.names()
            if absent := [part.file for part in self._manifest.parts if part.file not in names]:
                raise Corruption(f"the backup lacks {', '.join(absent)}: copy it again, or use another one")
            self._contents = read_contents(self._manifest, lambda part: self._reading(part, reporter), reporter)
        return self._contents

    @contextmanager
    def _reading(self, part: Part, reporter: Reporter) -> Iterator[Path]:
        """The file of a part, if it is still the saved one."""
        with self._location.reading(part.file, reporter.progress("downloaded", part.size, "bytes")) as path:
            if size_and_digest(path) != (part.size, part.sha256):
                raise Corruption(f"{part.file} is damaged: its SHA-256 is wrong; copy it again, or use another backup")
            yield path

    def _contradicts(self, other: Backup) -> bool:
        """True if the two are of different clusters.

        Clusters with equal flags have equal ids. But a member's backups descend from each other: see `series`.
        After `--auto-restore` they also descend from those of the lost cluster, which may have had another id.
        """
        member, other_member = (each._name.rpartition("-")[0] for each in (self, other))
        is_related = other._name in (self._manifest.earlier or ()) or self._name in (other._manifest.earlier or ())
        has_other_id = "" != self.cluster != other.cluster != ""
        return (has_other_id or (member == other_member and self._name != other._name)) and not is_related


class Catalog:
    """The backups that a location has now. All methods raise OstrakaError, OSError."""

    def __init__(self, location: str | Path) -> None:
        """`location`: a directory, `s3://BUCKET/PREFIX`, or a manifest in one of them."""
        text = str(location)
        named = Path(text).name if names_manifest(text) else ""
        self._text: Final = text.removesuffix(named) or "."
        place = location_of(self._text)
        names = sorted([name for name in place.names() if names_manifest(name) and named in ("", name)])
        found, unreadable = read_manifests(place, names)
        self.backups: Final[list[Backup]] = [
            Backup(f"{self._text.rstrip('/')}/{name}", place, found[name]) for name in found
        ]
        """The readable backups, the oldest first."""
        self.unreadable: Final[dict[str, StorageError]] = unreadable
        """The manifests that are damaged, archived, inaccessible or of a newer release, by their names."""
        self.backups.sort(key=lambda each: each.began)
        self._wanted: Final = named or MANIFEST
        self._is_series: Final = not named and any(name != MANIFEST for name in names)

    def choose(self, *, cluster: str = "", before: datetime | None = None, reporter: Reporter = LOG) -> Backup:
        """The newest whole backup, or else the newest incomplete one. Raises Refused if several clusters have some.

        `cluster`: only those of the cluster with this hexadecimal id. `before`: only those that ended by this time.
        """
        return self._choose(cluster, before, None, reporter)

    def _choose(
        self, cluster: str, before: datetime | None, is_early: Callable[[Backup], bool] | None, reporter: Reporter
    ) -> Backup:
        """Choose among the backups that are early enough. `is_early`: a further condition, which may be expensive."""
        if not self.backups:
            for error in self.unreadable.values():
                raise error
            raise Refused(f"this location has no {self._wanted}: it is no backup, or its save has not finished")
        number = read_id(cluster, {read_id(each.cluster, UNSIGNED_IDS) or 0 for each in self.backups})
        own = self._of_cluster(f"{number:x}" if number else cluster.lower().lstrip("0"))
        latest = datetime.now(UTC) + MAX_CLOCK_ERROR
        prefers_manual = before is None and is_early is None

        def rank(each: Backup) -> tuple[bool, bool, bool, datetime]:
            return prefers_manual and each._name == MANIFEST, not each.missing, each.began <= latest, each.began

        early = [each for each in own if before is None or each.ended <= before.astimezone()]
        chosen = next(filter(is_early, sorted(early, key=rank, reverse=True)), None)
        if chosen is None and is_early is not None:
            raise Refused("no backup is old enough: all have a later revision than the given one")
        if chosen is None:
            raise Refused(f"no backup is old enough: the oldest one has ended at {own[0]._shown_end()}")
        if rival := next((each for each in reversed(own) if each._contradicts(chosen)), None):
            option = "" if rival.cluster == chosen.cluster else "--from-cluster ID, or "
            raise Refused(
                f"{self._text} has backups of several clusters, such as {chosen._name} and {rival._name}: see "
                f"`ostraka backup list`, and give {option}the path of a manifest"
            )
        self._require_readable(chosen, min(latest, (before or latest).astimezone()), reporter)
        if self._is_series or not prefers_manual:  # The chosen one may be much older than the time that was given.
            reporter.say(
                f"using {Path(chosen.path).name}, which has ended at {chosen._shown_end()}; for another backup, give "
                "the path of its manifest"
            )
        self._report_newer(chosen, own, reporter)
        return chosen

    def _of_cluster(self, cluster: str) -> list[Backup]:
        # A new cluster with the location of the lost one saves a backup at its start, before anybody can restore.
        filled = [each for each in self.backups if not each.is_empty] or self.backups
        if not cluster:
            return filled
        # A backup of an earlier release names no cluster. If there are later ones, they show whether it belongs.
        named = [each for each in self.backups if each.cluster == cluster]
        ancestors = {name for each in named for name in each._manifest.earlier or ()}
        unnamed = [each for each in self.backups if not each.cluster and (not named or each._name in ancestors)]
        if found := [each for each in filled if each in named or each in unnamed]:
            return found
        others = ", ".join(sorted({each.cluster or "an earlier release" for each in filled}))
        raise Refused(
            f"{self._text} has no backup with data of the cluster {cluster}, only of {others}: check the location, or "
            "give --from-cluster ID"
        )

    def _require_readable(self, chosen: Backup, end: datetime, reporter: Reporter) -> None:
        """Refuse if an unreadable manifest from before this time might be a better choice."""
        is_last_resort = chosen.is_empty or chosen.began > end  # Then an older one is better, too.
        start = "" if is_last_resort else _stamp(chosen.began)
        for name, error in self.unreadable.items():
            if name == MANIFEST or start < time_of(name.removesuffix(WHOLE)) <= _stamp(end):
                raise error
        if self.unreadable:
            reporter.warn(f"{len(self.unreadable)} other manifests can't be read: see `ostraka backup list`")

    def _report_newer(self, chosen: Backup, own: list[Backup], reporter: Reporter) -> None:
        if chosen._name == MANIFEST and own[-1] is not chosen:
            reporter.warn(f"{own[-1].path} is newer")
        elif own[-1].missing and own[-1] is not chosen:
            reporter.say(f"the newest incomplete backup is {own[-1].path}")


def names_manifest(text: str) -> bool:
    return Path(text).name == MANIFEST or text.endswith((WHOLE, INCOMPLETE))


def _stamp(time: datetime) -> str:
    return f"{time.astimezone(UTC):%Y%m%dT%H%M%SZ}"
