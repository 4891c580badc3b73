"""The backups in a location, and the choice of one. A choice between branches is never guessed.

Copies have equal cluster ids, so the ids in two manifests can only show that their clusters are different. An older
backup has no series, and lists its ancestors instead. Two such backups are in one branch if one descends from the
other, or if different members have saved them under one cluster id. A given time is compared with the end of each save,
since the saved moment may be just before that end.

Evidence: tests/backup/test_choice.py. Design: docs/decisions/0081-a-series-has-one-writer.md.
"""

from __future__ import annotations

import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Final

from ostraka.admin.backup.verifying import Contents, read_contents
from ostraka.admin.reporter import LOG, Reporter
from ostraka.api.waiting import incomplete_warning
from ostraka.backup.chains.checks import ChainChecks, UnreadableLink
from ostraka.backup.complete.branches import Branch, branches_of, of_series, past_of, retired_series, tips_of
from ostraka.backup.complete.links import Chains
from ostraka.backup.complete.locations import Archived, Location, location_of
from ostraka.backup.complete.manifest import MANIFEST, Manifest, Part, read_manifests
from ostraka.backup.complete.names import COMPLETE, INCOMPLETE, backup_of, time_of
from ostraka.backup.complete.survey import survey
from ostraka.backup.restoring.local_files import LocalFiles
from ostraka.errors import Corruption, Refused, StorageError
from ostraka.model.paths import require_local
from ostraka.model.printed_ids import UNSIGNED_IDS, read_id
from ostraka.system.users import make_private_directory
from ostraka.system.whole_files import WholeFile

MAX_CLOCK_ERROR: Final = timedelta(hours=1)  # A backup with a later date is not taken for the newest one.


class Backup:
    """A saved backup of a whole cluster. `save_backup` and `Catalog` return it."""

    def __init__(self, path: str, location: Location, manifest: Manifest) -> None:
        self.path: Final = path
        """The path or URL of its manifest."""
        self.cluster: Final[str] = manifest.origin.cluster if manifest.origin else ""
        """The hexadecimal id of the saved cluster; "" if a release before 0.5.0 has saved it."""
        self.series: Final[str] = manifest.series_id
        """The id of its series; "" unless it is a scheduled backup."""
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
        """True for a scheduled backup of a cluster that has never had data."""
        self._location: Final = location
        self._manifest: Final = manifest
        self._file: Final = Path(path).name
        self._name: Final = backup_of(self._file)
        self._last = self  # The backup after which its restore continues. A choice passes over incomplete ones.
        self._contents: Contents | None = None
        self._files: Final[dict[int, LocalFiles]] = {}  # By thread: several may restore this backup at once.
        self._is_outdated = False  # True if it was chosen over newer backups only because its restore has begun.
        self._warning = ""  # Names the newer backups that its choice has passed over.
        # A cluster remembers this number. Earlier releases take the first digits. They also load deleted keys, so their
        # restores can't be continued.
        self._source: Final = int(manifest.sha256[-16:], 16)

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
        make_private_directory(target, parents=True)
        for part in self._manifest.parts:
            reporter.say(f"writing {target / part.plain_name}")
            with (
                self._reading(part, reporter) as path,
                path.open("rb") as file,
                WholeFile(target / part.plain_name) as new,
            ):
                shutil.copyfileobj(file, new.file)
                new.finish(replaces=False)

    def _warn(self, reporter: Reporter) -> None:
        if self._warning:
            reporter.warn(self._warning)

    def _require_newest(self) -> None:
        """Raise Refused if its choice has passed over a newer backup. The commands ask then."""
        if self._warning:
            raise Refused(f"{self._warning}. To take the older backup, give {self.path}; nothing was done")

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
            with self._open(keeps=False) as files:
                plain = [part.file for part in self._manifest.parts if not part.chain]
                if absent := [name for name in plain if name not in files.names]:
                    raise Corruption(f"the backup lacks {', '.join(absent)}: copy it again, or use another one")
                self._contents = read_contents(self._manifest, lambda part: self._reading(part, reporter), reporter)
        return self._contents

    @contextmanager
    def _open(self, keeps: bool) -> Iterator[LocalFiles]:
        """All readings within the outermost of these blocks share one `LocalFiles`."""
        thread = threading.get_ident()
        if thread in self._files:
            yield self._files[thread]
            return
        self._files[thread] = LocalFiles(self._location, keeps)
        try:
            yield self._files[thread]
        finally:
            self._files.pop(thread).close()

    @contextmanager
    def _reading(self, part: Part, reporter: Reporter) -> Iterator[Path]:
        """The file of a part, if it is still the saved one."""
        with self._open(keeps=False) as files, ExitStack() as stack:
            with self._advising(part):
                path = stack.enter_context(files.reading(part, partial(reporter.progress, unit="bytes")))
            yield path

    @contextmanager
    def _advising(self, part: Part) -> Iterator[None]:
        """Add the next step to the errors of a part's files."""
        try:
            yield
        except UnreadableLink as error:
            raise UnreadableLink(f"{error}: the file may be intact, so correct that, and try again") from error
        except Corruption as error:
            if not part.chain:
                raise
            raise Corruption(f"{self._file} can't be restored, since {error}: {self._way_back()}") from error

    def _way_back(self) -> str:
        """The advice for a backup with a broken chain."""
        contents = survey(self._location)
        manifests = contents.manifests | {self._file: self._manifest}
        checks = ChainChecks(self._location, self._location.stamps(), {})
        past = sorted(past_of(self._file, manifests).items(), key=lambda pair: (pair[1].past.number, pair[1].began))
        advice = "put that file back, since no backup before it is complete"
        for name, manifest in reversed(past):
            if not manifest.is_empty and checks.is_restorable(manifest):
                last = Backup(self.path.removesuffix(self._file) + name, self._location, manifest)
                advice = (
                    "put that file back, or give the last complete backup before it, "
                    f"of {last._shown_end()}: {last.path}"
                )
                break
        unread = [name for name, file in checks.files.items() if not file.stamp]
        unread += [name for name, error in contents.unreadable.items() if _may_pass(error)]
        if unread:  # The advice may go back too far.
            return f"put that file back; to learn the last complete backup, try again once {unread[0]} can be read"
        return advice


class Catalog:
    """The backups that a location has now. All methods raise OstrakaError, OSError."""

    def __init__(self, location: str | Path) -> None:
        """`location`: a directory, `s3://BUCKET/PREFIX`, or a manifest in one of them."""
        text = str(location)
        named = Path(text).name if names_manifest(text) else ""
        self._text: Final = text.removesuffix(named) or "."
        storage = location_of(self._text)
        files = set(storage.names())
        names = sorted([name for name in files if names_manifest(name) and named in ("", name)])
        manifests, unreadable = read_manifests(storage, names)
        self.backups: Final[list[Backup]] = [
            Backup(f"{self._text.rstrip('/')}/{name}", storage, manifests[name]) for name in manifests
        ]
        """The readable backups, the oldest first."""
        self.unreadable: Final[dict[str, StorageError]] = unreadable
        """The manifests that are damaged, archived, inaccessible or of a newer release, by their names."""
        self.retired: Final[set[str]] = set() if named else retired_series(manifests, files)
        """The series that `retire_series` has taken out of the choice."""
        chains = Chains(files)
        self.broken: Final[dict[str, str]] = {
            backup.path: gap
            for backup in self.backups
            for part in backup._manifest.parts
            if part.chain and (gap := chains.gap(part.file))
        }
        """The paths of the incremental backups that lack a file, each with its name or pattern."""
        self.backups.sort(key=lambda backup: backup.began)
        self._wanted: Final = named or MANIFEST
        self._is_series: Final = not named and any(name != MANIFEST for name in names)

    def choose(
        self, *, cluster: str = "", series: str = "", before: datetime | None = None, reporter: Reporter = LOG
    ) -> Backup:
        """The newest complete backup, or else the newest incomplete one. Raises Refused if there are several branches.

        `cluster`: only those of the cluster with this hexadecimal id. `series`: only those of this series, and their
        ancestors. `before`: only those that ended by this time.
        It also raises Refused instead of passing over a newer backup: to accept that, give `before`, or a manifest.
        """
        chosen = self._newest(self._branch(cluster, series), before, reporter)
        chosen._require_newest()
        return chosen

    def _newest(self, own: list[Backup], before: datetime | None, reporter: Reporter) -> Backup:
        chosen = self._choose(own, before, None, reporter)
        newest = _ended_by(before, own)[-1]
        if newest.missing and not chosen.missing and chosen._name != MANIFEST:
            chosen._warning = incomplete_warning(chosen.began, newest.began, list(newest.missing), newest.path)
        return chosen

    def _continue_or_choose(
        self, source: int, reporter: Reporter, cluster: str = "", series: str = "", before: datetime | None = None
    ) -> Backup:
        """`choose`, but a backup whose restore has begun comes first, unless the arguments exclude it.

        `source`: the number that the cluster remembers. A new choice would differ as soon as the location has a newer
        backup or another branch, or if `before` was given as an age. The cluster would refuse that backup.
        The caller reports `Backup._warning`.
        """
        fitting = self._fitting(cluster, series)
        begun = next((backup for backup in _ended_by(before, fitting) if backup._source == source), None)
        if begun is None:
            for error in self.unreadable.values():
                if source and _may_pass(error):  # It may be the begun one.
                    raise error
            return self._newest(self._branch(cluster, series), before, reporter)
        by_file = {backup._file: backup for backup in fitting}
        branches = branches_of({backup._file: backup._manifest for backup in fitting})
        names = next((branch.manifests for branch in branches if begun._file in branch.manifests), [begun._file])
        own = [by_file[name] for name in names]
        begun._last = _continued_after(begun, own)
        begun._is_outdated = _ended_by(before, fitting)[-1] is not begun
        if (newest := _ended_by(before, own)[-1]) is not begun:
            reporter.warn(f"this cluster has begun with {begun._file}; {newest.path} is newer, but needs a new cluster")
        return begun

    def _fitting(self, cluster: str, series: str) -> list[Backup]:
        if not self.backups:
            for error in self.unreadable.values():
                raise error
            raise Refused(f"this location has no {self._wanted}: it is no backup, or its save has not finished")
        number = read_id(cluster, {read_id(backup.cluster, UNSIGNED_IDS) or 0 for backup in self.backups})
        fitting = self._of_cluster(f"{number:x}" if number else cluster.lower().lstrip("0"))
        return self._of_series(series.lower(), fitting) if series else fitting

    def _branch(self, cluster: str, series: str) -> list[Backup]:
        """The backups of the only branch that fits, the oldest first."""
        fitting = self._fitting(cluster, series)
        if not series:
            fitting = [backup for backup in fitting if backup.series not in self.retired] or fitting
        branch, *others = branches_of({backup._file: backup._manifest for backup in fitting})
        by_file = {backup._file: backup for backup in fitting}
        if others:
            raise Refused(self._describe([branch, *others], by_file))
        return [by_file[name] for name in branch.manifests]

    def _describe(self, branches: list[Branch], by_file: dict[str, Backup]) -> str:
        tips = [by_file[branch.newest] for branch in branches]
        options = ""
        if len({tip.series for tip in tips}) > 1:
            options += "--series ID, or "
        if len({tip.cluster for tip in tips}) > 1:
            options += "--from-cluster ID, or "
        return (
            f"{self._text} has backups of several clusters or branches, which end with "
            f"{', and '.join([tip._file + tip._shown_series() for tip in tips])}: see `ostraka backup list`, and "
            f"give {options}the path of a manifest"
        )

    def _of_series(self, series: str, backups: list[Backup]) -> list[Backup]:
        manifests = {backup._file: backup._manifest for backup in backups}
        names = {name for tip in tips_of(of_series(series, manifests)) for name in past_of(tip, manifests)}
        if not names:
            raise Refused(f"{self._text} has no backup with data of the series {series!r}: see `ostraka backup list`")
        return [backup for backup in backups if backup._file in names]

    def _choose(
        self, own: list[Backup], before: datetime | None, is_early: Callable[[Backup], bool] | None, reporter: Reporter
    ) -> Backup:
        """Choose among the backups that are early enough. `is_early`: another condition, which may be expensive."""
        latest = datetime.now(UTC) + MAX_CLOCK_ERROR
        prefers_manual = before is None and is_early is None

        def rank(backup: Backup) -> tuple[bool, bool, int, bool, datetime]:
            is_manual = backup._name == MANIFEST
            number = backup._manifest.number
            if is_manual:  # It has no number, so its time gives its position.
                number = max(other._manifest.number for other in own if other.began <= backup.began)
            return prefers_manual and is_manual, not backup.missing, number, backup.began <= latest, backup.began

        chosen = next(filter(is_early, sorted(_ended_by(before, own), key=rank, reverse=True)), None)
        if chosen is None and is_early is not None:
            raise Refused("no backup is old enough: all have a later revision than the given one")
        if chosen is None:
            raise Refused(f"no backup is old enough: the oldest one has ended at {own[0]._shown_end()}")
        chosen._last = _continued_after(chosen, own)
        self._require_readable(chosen, min(latest, (before or latest).astimezone()), reporter)
        if self._is_series or not prefers_manual:  # The chosen one may be much older than the time that was given.
            reporter.say(
                f"using {chosen._file}, which has ended at {chosen._shown_end()}{chosen._shown_series()}; for another "
                "backup, give the path of its manifest"
            )
        if chosen.series in self.retired:
            reporter.warn(f"the series {chosen.series} is retired")
        newest = _ended_by(before, own)[-1]
        chosen._warning = ""
        if chosen._name == MANIFEST and newest.began > chosen.began and is_early is None:
            chosen._warning = f"{newest.path} is newer: to take that one instead, give its path"
        elif own[-1].missing and own[-1] is not chosen:
            reporter.say(f"the newest incomplete backup is {own[-1].path}")
        return chosen

    def _of_cluster(self, cluster: str) -> list[Backup]:
        # A new cluster with the location of the lost one saves a backup at its start, before anybody can restore.
        filled = [backup for backup in self.backups if not backup.is_empty] or self.backups
        if not cluster:
            return filled
        # A backup of an earlier release names no cluster. If there are later ones, they show whether it belongs.
        named = [backup for backup in self.backups if backup.cluster == cluster]
        ancestors = {name for backup in named for name in backup._manifest.past.earlier}
        unnamed = [backup for backup in self.backups if not backup.cluster and (not named or backup._name in ancestors)]
        if matching := [backup for backup in filled if backup in named or backup in unnamed]:
            return matching
        others = ", ".join(sorted({backup.cluster or "an earlier release" for backup in filled}))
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


def _ended_by(before: datetime | None, backups: list[Backup]) -> list[Backup]:
    return [backup for backup in backups if before is None or backup.ended <= before.astimezone()]


def _continued_after(chosen: Backup, branch: list[Backup]) -> Backup:
    """The value for `Backup._last`."""
    return branch[-1] if all(backup.missing for backup in branch[branch.index(chosen) + 1 :]) else chosen


def _may_pass(error: StorageError) -> bool:
    """True if the next attempt may be able to read this manifest."""
    return isinstance(error.__cause__, OSError) and not isinstance(error.__cause__, Archived)


def names_manifest(text: str) -> bool:
    return Path(text).name == MANIFEST or text.endswith((COMPLETE, INCOMPLETE))


def _stamp(time: datetime) -> str:
    return f"{time.astimezone(UTC):%Y%m%dT%H%M%SZ}"
