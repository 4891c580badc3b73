"""The rules by which a series of scheduled backups keeps one writer. They do no I/O.

A save is recorded before it creates a file. So a backup that the record does not include is another cluster's.

Follows:  PostgreSQL's timelines.
Departs:  a copy of the disks begins a new series, too.
Evidence: tests/backup/test_series_model.py. Design: docs/decisions/0081-a-series-has-one-writer.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Final, NamedTuple

from msgspec.structs import replace

from ostraka.backup.complete.branches import is_in_past
from ostraka.backup.complete.manifest import Manifest
from ostraka.backup.complete.series_time import IDLE_INTERVAL
from ostraka.backup.complete.survey import Survey
from ostraka.database.commands import Series, SeriesParent

RECENT_WRITERS: Final = 100
"""A record forgets older writers once the location has none of their backups. Other members' directories may."""

WRITER_GRACE: Final = 60  # Seconds.
USUAL_INTERVAL: Final = 3600  # Seconds. A backup from before series does not name its interval.


class Writer(NamedTuple):
    """A member's process, as a writer of backups. `Series` explains the fields."""

    id: str
    member: int
    inode: int
    keep: int
    interval: int
    is_private: bool = False


def next_save(stored: Series, writer: Writer, survey: Survey, inodes: Mapping[int, int]) -> Series:
    """The record with which a writer begins a save. `stored` must be at least as recent as `found`.

    `inodes`: those of the current members, since any of them may be the first to save in a copy. 0: it is not known.
    """
    series = stored
    if parent := _branching_point(stored, writer, survey):
        series = replace(stored, id="", parent=parent, newest="", inodes={})
    number = series.number + 1
    known_inodes = {member: inode or series.inodes.get(member, 0) for member, inode in inodes.items()}
    recent = sorted(series.writers, key=series.writers.__getitem__)[-RECENT_WRITERS:]
    needed = {*recent, *[manifest.series.writer for manifest in survey.manifests.values() if manifest.series]}
    return replace(
        series,
        id=series.id or sha256(f"{writer.id} {number}".encode()).hexdigest()[:12],
        writers={writer_id: last for writer_id, last in series.writers.items() if writer_id in needed}
        | {writer.id: number},
        number=number,
        writer=writer.id,
        member=writer.member,
        inodes=known_inodes | {writer.member: writer.inode},
        keep=writer.keep,
        interval=writer.interval,
        is_private=writer.is_private,
    )


def _branching_point(stored: Series, writer: Writer, survey: Survey) -> SeriesParent | None:
    """The parent of a new series if another cluster may have the stored one, too."""
    if not stored.id:
        return None
    if stored.inodes.get(writer.member, 0) not in (0, writer.inode):
        return SeriesParent(stored.id, stored.newest, "copied")
    for manifest in survey.manifests.values():
        if manifest.series and manifest.series.id == stored.id and not stored.includes(manifest.series):
            return SeriesParent(stored.id, stored.newest, "diverged")
    return None


def with_earlier(series: Series, backups: Iterable[str]) -> Series:
    """Add backups from before the upgrade to a record's past."""
    return replace(series, earlier=tuple(sorted({*series.earlier, *backups})))


def after_restore(backup: str, manifest: Manifest, continued: tuple[str, Manifest] | None) -> Series:
    """The first record of a cluster that is restored from a backup.

    `continued`: the backup after which it continues that branch. None: it begins a branch beside it.
    """
    series = Series(parent=SeriesParent(manifest.past.id, backup, "restored"), number=manifest.past.number)
    if continued is None:
        return series
    name, last = continued
    series = replace(series, writers=last.past.writers, earlier=last.past.earlier, number=last.past.number)
    return series if last.series else with_earlier(series, [name])


def live_seconds(manifest: Manifest) -> int:
    """The time after a backup for which its writer counts as live."""
    interval = manifest.series.interval if manifest.series else USUAL_INTERVAL
    return 2 * max(interval, IDLE_INTERVAL if manifest.period else 0) + WRITER_GRACE


class ForeignBackups(NamedTuple):
    """The backups of other clusters in a location, unless they are retired."""

    manifests: dict[str, Manifest]  # Also those without data.
    branches: list[str]  # The last series of each other branch.
    hide_own: bool  # True if there are only other branches, so that a restore would not offer this cluster's data.


def foreign_backups(series: Series, cluster: str, survey: Survey) -> ForeignBackups:
    """The backups in a location that other clusters have saved. `cluster`: this cluster's hexadecimal id."""
    foreign_series = set()
    has_own_branch = False
    for branch in survey.branches():
        # Only the tips tell whose branch it is: that of a copy begins with our backups, too.
        tips = {name: survey.manifests[name] for name in branch.tips}
        is_own_branch = any(is_in_past(name, tip, series) for name, tip in tips.items())
        if is_own_branch:
            has_own_branch = True
        for name, tip in tips.items():
            # Before there were series, members saved independently, so our record may lack another member's last
            # backup. Counting that tip would make an upgraded cluster see its own backups as foreign.
            is_old_peer = is_own_branch and not tip.series
            if not is_old_peer and not _is_own(name, tip, series, cluster):
                foreign_series.add(tip.series_id)

    return ForeignBackups(
        manifests={
            name: backup for name, backup in survey.unretired.items() if not _is_own(name, backup, series, cluster)
        },
        branches=sorted(foreign_series),
        hide_own=bool(foreign_series) and not has_own_branch,
    )


def _is_own(name: str, manifest: Manifest, series: Series, cluster: str) -> bool:
    """True if a backup belongs to the cluster with this record.

    The cluster's id can't decide that: a staging cluster on copies of production's disks has the same id. But its
    backups are missing from production's record.
    """
    if is_in_past(name, manifest, series):
        return True
    if not series.is_private:
        return False
    # With PBFT, each member records only its own saves, so the id must do for those of the others. A backup that names
    # this very member, and that its record lacks, is still a copy's.
    is_of_cluster = bool(manifest.origin and manifest.origin.cluster == cluster)
    return is_of_cluster and manifest.past.member != series.member
