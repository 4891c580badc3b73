"""The backups in a location, and the choice of one. A choice between branches is never guessed.

Evidence: tests/backup/test_choice.py. Design: docs/decisions/0081-a-series-has-one-writer.md.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Final

from ostraka.admin.backup.verifying import Contents, read_contents
from ostraka.admin.reporter import LOG, Reporter
from ostraka.backup.chains.checks import ChainChecks
from ostraka.backup.chains.merging import merged
from ostraka.backup.whole.branches import Branch, branches_of, of_series, past_of, retired_series, tips_of
from ostraka.backup.whole.links import Chains
from ostraka.backup.whole.locations import Location, location_of
from ostraka.backup.whole.manifest import MANIFEST, Manifest, Part, read_manifests, size_and_digest
from ostraka.backup.whole.names import INCOMPLETE, WHOLE, backup_of, time_of
from ostraka.backup.whole.survey import survey
from ostraka.errors import Corruption, Refused, StorageError
from ostraka.files import WholeFile
from ostraka.model.paths import require_local
from ostraka.model.printed_ids import UNSIGNED_IDS, read_id

MAX_CLOCK_ERROR: Final = timedelta(hours=1)  # A backup with a later date is not taken for the newest one.


class Backup:
    """A saved backup of a whole cluster. `save_backup` and `Catalog` return it."""

    def __init__(self, path: str, location: Location, manifest: Manifest) -> None:
        self.path: Final = path
        """The path or URL of its manifest."""
        self.cluster: Final[str] = manifest.origin.cluster if manifest.origin else ""
        """The hexadecimal id of the saved cluster; "" if a release before 0.5.0 has saved it."""
        self.series: Final[str] = manifest.series_id
        """The id of its series; "" unless it is a regular backup."""
        self.began: Final[datetime] = manifest.began
        """The backup has all writes that were acknowledged before this time. But see `buckets_began`."""
        self.ended: Final[datetime] = manifest.ended
        """The backup has no write from after this time."""
        self.size: Final[int] = sum(part.size for part in manifest.parts)
        """The size of the files that its restore reads, in bytes."""
        self.added: Final[int] = manifest.added
        """The part of `size` that it does not share with earlier backups."""
        read_at = [part.chain.read_at for part in manifest.parts if part.chain and part.chain.read_at]
        self.buckets_began: Final[datetime | None] = min(read_at, default=None)
        """In an incremental backup with buckets, the time that replaces `began` for the oldest of them."""
        self.missing: Final[dict[str, str]] = manifest.missing or {}
        """The keyspaces and buckets that could not be saved, each with the reason."""
        self.is_empty: Final[bool] = bool(manifest.is_empty)
        """True for a regular backup of a cluster that has never had data."""
        self._location: Final = location
        self._manifest: Final = manifest
        self._file: Final = Path(path).name
        self._name: Final = backup_of(self._file)
        self._last = self  # The backup after which its restore continues. A choice passes over incomplete ones.
        self._contents: Contents | None = None

    def verify(self, *, incomplete: bool = False, reporter: Reporter = LOG) -> None:
        """Read all files as a restore does. Raises OstrakaError or OSError unless the backup can be restored.

        `incomplete`: accept `missing` parts.
        """
        self._verified(reporter)
        if self.missing and not incomplete:
            raise Refused(self._incompleteness())

    def extract(self, directory: str | Path, *, reporter: Reporter = LOG) -> None:
        """Write each keyspace as a snapshot `NAME.db`, and each bucket as `NAME.jsonl`. No file is replaced.

        Raises OstrakaError, OSError.
        """
        target = Path(require_local(str(directory)))
        if taken := [part.plain_name for part in self._manifest.parts if (target / part.plain_name).exists()]:
            raise Refused(f"{directory} has {taken[0]} already: give a new directory; nothing was written")
        target.mkdir(parents=True, exist_ok=True)
        for part in self._manifest.parts:
            reporter.say(f"writing {target / part.plain_name}")
            with (
                self._reading(part, reporter) as path,
                path.open("rb") as file,
                WholeFile(target / part.plain_name) as new,
            ):
                shutil.copyfileobj(file, new.file)
                new.finish(replaces=False)

    def _shown_end(self) -> str:
        """The backup's end for users. It is rounded up, so that this text chooses this backup."""
        return f"{self.ended + timedelta(microseconds=999_999):%Y-%m-%d %H:%M:%S} UTC"

    def _shown_loss(self) -> str:
        """The writes that its restore may lose. They include those made while the backup was saved."""
        loss = f"writes after {self.began:%Y-%m-%d %H:%M:%S} UTC may be lost"
        if self.buckets_began:
            loss += f", in buckets from {self.buckets_began:%Y-%m-%d %H:%M:%S} UTC on"
        return loss

    def _shown_parent(self) -> str:
        return self._manifest.past.origin()

    def _shown_series(self) -> str:
        return f" (series {', '.join(filter(None, [self.series, self._shown_parent()]))})" if self.series else ""

    def _incompleteness(self) -> str:
        return (
            f"the backup is incomplete, since {self._manifest.failures}. Its other parts can be restored with "
            "--incomplete, and another save needs a new location"
        )

    def _verified(self, reporter: Reporter) -> Contents:
        if self._contents is None:
            names = self._location.names()
            if absent := [part.file for part in self._manifest.parts if not part.chain and part.file not in names]:
                raise Corruption(f"the backup lacks {', '.join(absent)}: copy it again, or use another one")
            self._contents = read_contents(self._manifest, lambda part: self._reading(part, reporter), reporter)
        return self._contents

    @contextmanager
    def _reading(self, part: Part, reporter: Reporter) -> Iterator[Path]:
        """The file of a part, if it is still the saved one."""
        if part.chain:
            with ExitStack() as stack:
                try:
                    path = stack.enter_context(merged(self._location, part, partial(reporter.progress, unit="bytes")))
                except Corruption as error:
                    raise Corruption(f"{self._file} can't be restored, since {error}: {self._way_back()}") from error
                yield path
            return
        with self._location.reading(part.file, reporter.progress("downloaded", part.size, "bytes")) as path:
            if size_and_digest(path) != (part.size, part.sha256):
                raise Corruption(f"{part.file} is damaged: its SHA-256 is wrong; copy it again, or use another backup")
            yield path

    def _way_back(self) -> str:
        """The advice for a backup with a broken chain."""
        manifests = survey(self._location).manifests | {self._file: self._manifest}
        checks = ChainChecks(self._location, self._location.stamps(), {})
        past = sorted(past_of(self._file, manifests).items(), key=lambda pair: (pair[1].past.number, pair[1].began))
        for name, each in reversed(past):
            if not each.is_empty and checks.is_whole(each):
                last = Backup(self.path.removesuffix(self._file) + name, self._location, each)
                return (
                    f"put that file back, or give the last whole backup before it, of {last._shown_end()}: {last.path}"
                )
        return "put that file back, since no backup before it is whole"


class Catalog:
    """The backups that a location has now. All methods raise OstrakaError, OSError."""

    def __init__(self, location: str | Path) -> None:
        """`location`: a directory, `s3://BUCKET/PREFIX`, or a manifest in one of them."""
        text = str(location)
        named = Path(text).name if names_manifest(text) else ""
        self._text: Final = text.removesuffix(named) or "."
        place = location_of(self._text)
        files = set(place.names())
        names = sorted([name for name in files if names_manifest(name) and named in ("", name)])
        found, unreadable = read_manifests(place, names)
        self.backups: Final[list[Backup]] = [
            Backup(f"{self._text.rstrip('/')}/{name}", place, found[name]) for name in found
        ]
        """The readable backups, the oldest first."""
        self.unreadable: Final[dict[str, StorageError]] = unreadable
        """The manifests that are damaged, archived, inaccessible or of a newer release, by their names."""
        self.retired: Final[set[str]] = set() if named else retired_series(found, files)
        """The series that `retire_series` has taken out of the choice."""
        chains = Chains(files)
        self.broken: Final[dict[str, str]] = {
            each.path: gap
            for each in self.backups
            for part in each._manifest.parts
            if part.chain and (gap := chains.gap(part.file))
        }
        """The paths of the incremental backups that lack a file, each with its name or pattern."""
        self.backups.sort(key=lambda each: each.began)
        self._wanted: Final = named or MANIFEST
        self._is_series: Final = not named and any(name != MANIFEST for name in names)

    def choose(
        self, *, cluster: str = "", series: str = "", before: datetime | None = None, reporter: Reporter = LOG
    ) -> Backup:
        """The newest whole backup, or else the newest incomplete one. Raises Refused if there are several branches.

        `cluster`: only those of the cluster with this hexadecimal id. `series`: only those of this series, and their
        ancestors. `before`: only those that ended by this time.
        """
        return self._choose(self._branch(cluster, series), before, None, reporter)

    def _branch(self, cluster: str, series: str) -> list[Backup]:
        """The backups of the only branch that fits, the oldest first."""
        if not self.backups:
            for error in self.unreadable.values():
                raise error
            raise Refused(f"this location has no {self._wanted}: it is no backup, or its save has not finished")
        number = read_id(cluster, {read_id(each.cluster, UNSIGNED_IDS) or 0 for each in self.backups})
        fitting = self._of_cluster(f"{number:x}" if number else cluster.lower().lstrip("0"))
        if series:
            fitting = self._of_series(series.lower(), fitting)
        else:
            fitting = [each for each in fitting if each.series not in self.retired] or fitting
        branch, *others = branches_of({each._file: each._manifest for each in fitting})
        by_file = {each._file: each for each in fitting}
        if others:
            raise Refused(self._describe([branch, *others], by_file))
        return [by_file[name] for name in branch.manifests]

    def _describe(self, branches: list[Branch], by_file: dict[str, Backup]) -> str:
        tips = [by_file[each.newest] for each in branches]
        options = ""
        if len({each.series for each in tips}) > 1:
            options += "--series ID, or "
        if len({each.cluster for each in tips}) > 1:
            options += "--from-cluster ID, or "
        return (
            f"{self._text} has backups of several clusters or branches, which end with "
            f"{', and '.join([each._file + each._shown_series() for each in tips])}: see `ostraka backup list`, and "
            f"give {options}the path of a manifest"
        )

    def _of_series(self, series: str, backups: list[Backup]) -> list[Backup]:
        manifests = {each._file: each._manifest for each in backups}
        names = {name for tip in tips_of(of_series(series, manifests)) for name in past_of(tip, manifests)}
        if not names:
            raise Refused(f"{self._text} has no backup with data of the series {series!r}: see `ostraka backup list`")
        return [each for each in backups if each._file in names]

    def _choose(
        self, own: list[Backup], before: datetime | None, is_early: Callable[[Backup], bool] | None, reporter: Reporter
    ) -> Backup:
        """Choose among the backups that are early enough. `is_early`: a further condition, which may be expensive."""
        latest = datetime.now(UTC) + MAX_CLOCK_ERROR
        prefers_manual = before is None and is_early is None

        def rank(each: Backup) -> tuple[bool, bool, int, bool, datetime]:
            is_manual = each._name == MANIFEST
            number = each._manifest.number
            if is_manual:  # It has no number, so its time gives its place.
                number = max(other._manifest.number for other in own if other.began <= each.began)
            return prefers_manual and is_manual, not each.missing, number, each.began <= latest, each.began

        early = [each for each in own if before is None or each.ended <= before.astimezone()]
        chosen = next(filter(is_early, sorted(early, key=rank, reverse=True)), None)
        if chosen is None and is_early is not None:
            raise Refused("no backup is old enough: all have a later revision than the given one")
        if chosen is None:
            raise Refused(f"no backup is old enough: the oldest one has ended at {own[0]._shown_end()}")
        if all(each.missing for each in own[own.index(chosen) + 1 :]):
            chosen._last = own[-1]
        self._require_readable(chosen, min(latest, (before or latest).astimezone()), reporter)
        if self._is_series or not prefers_manual:  # The chosen one may be much older than the time that was given.
            reporter.say(
                f"using {chosen._file}, which has ended at {chosen._shown_end()}{chosen._shown_series()}; for another "
                "backup, give the path of its manifest"
            )
        if chosen.series in self.retired:
            reporter.warn(f"the series {chosen.series} is retired")
        self._report_newer(chosen, own, reporter)
        return chosen

    def _of_cluster(self, cluster: str) -> list[Backup]:
        # A new cluster with the location of the lost one saves a backup at its start, before anybody can restore.
        filled = [each for each in self.backups if not each.is_empty] or self.backups
        if not cluster:
            return filled
        # A backup of an earlier release names no cluster. If there are later ones, they show whether it belongs.
        named = [each for each in self.backups if each.cluster == cluster]
        ancestors = {name for each in named for name in each._manifest.past.earlier}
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
            if name == MANIFEST or start < time_of(name) <= _stamp(end):
                raise error
        if self.unreadable:
            reporter.warn(f"{len(self.unreadable)} other manifests can't be read: see `ostraka backup list`")

    def _report_newer(self, chosen: Backup, own: list[Backup], reporter: Reporter) -> None:
        if chosen._name == MANIFEST and own[-1].began > chosen.began:
            reporter.warn(f"{own[-1].path} is newer")
        elif own[-1].missing and own[-1] is not chosen:
            reporter.say(f"the newest incomplete backup is {own[-1].path}")


def names_manifest(text: str) -> bool:
    return Path(text).name == MANIFEST or text.endswith((WHOLE, INCOMPLETE))


def _stamp(time: datetime) -> str:
    return f"{time.astimezone(UTC):%Y%m%dT%H%M%SZ}"
