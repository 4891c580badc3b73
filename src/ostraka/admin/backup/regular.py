"""The process that a member starts for each regular backup. It runs the ordinary save, and deletes old backups.

A slow or full backup disk therefore delays no request. The output is the text for an event. The same process runs
the ordinary restore for `--auto-restore`.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
import threading
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from ostraka.admin.backup.catalog import Catalog
from ostraka.admin.backup.founding import note_automatic_restore
from ostraka.admin.backup.restoring import Restore, source_of
from ostraka.admin.backup.saving import ClusterSave
from ostraka.admin.reporter import Reporter
from ostraka.api import etcd
from ostraka.api.services import MIRROR_STATUS, WITHOUT_HISTORY
from ostraka.backup.low_priority import lower_priority
from ostraka.backup.whole.locations import Directory, Location, location_of
from ostraka.backup.whole.lost import lost_backups, own_backups
from ostraka.backup.whole.manifest import NEWEST_FORMAT, SECOND_FORMAT, Manifest, SavedMembers
from ostraka.backup.whole.names import INCOMPLETE, UNFINISHED, WHOLE, backup_name, backup_of, file_name, files_by_backup
from ostraka.backup.whole.retention import Retention
from ostraka.backup.whole.schedule import JOB_VARIABLE, BackupJob, BackupRecord, read_record
from ostraka.backup.whole.survey import Survey, survey
from ostraka.client import Client
from ostraka.database.commands import Series
from ostraka.database.features import Feature
from ostraka.errors import NotExecuted, OstrakaError, Refused
from ostraka.model.paths import is_url

MIN_FREE_RATIO: Final = 0.1  # A backup leaves this part of the disk free, since the member's data may be there, too.
MAX_NAME_DELAY: Final = 60  # Seconds by which a name may be later than its backup, if the earlier ones are taken.
CALL_TIMEOUT: Final = 15.0  # Seconds for a call. It must outlast an election.


class RegularSave(ClusterSave):
    """A save without the history, which no restore loads. It leaves a part of the disk free."""

    _metadata = (*ClusterSave._metadata, (WITHOUT_HISTORY, "1"))

    def __init__(self, client: Client, location: Location, name: str, retention: Retention, reporter: Reporter) -> None:
        super().__init__(client, location, partial(file_name, name), reporter)
        self.deleted = 0
        self._retention: Final = retention

    def _require_space(self, directory: Path, size: int) -> None:
        disk = shutil.disk_usage(directory)
        needed = size + MIN_FREE_RATIO * disk.total
        if disk.free >= needed:
            return
        is_local = isinstance(self._location, Directory)  # Deletions in S3 free nothing in `directory`.
        count = self._retention.make_room(needed - disk.free, True) if is_local else 0
        self.deleted += count
        if not count:
            raise OSError(
                f"the backup must leave {MIN_FREE_RATIO:.0%} of the disk free: this needs {int(needed) >> 20} MiB, and "
                f"{directory} has {disk.free >> 20} MiB; make room, as with `ostraka backup retire --delete`, or "
                "give --backup-dir a larger disk"
            )

    def yield_to_data(self, directory: str) -> None:
        """On the disk of the member's data, leave at least as much free as the backups take."""
        excess = self._retention.size() - shutil.disk_usage(directory).free
        self.deleted += self._retention.make_room(excess / 2, False)


class _Warnings(Reporter):
    """Collects the warnings for the backup's event."""

    def __init__(self) -> None:
        self.texts: Final[list[str]] = []

    def warn(self, text: str) -> None:
        self.texts.append(text)


def save_regular(job: BackupJob) -> str:
    """Save a regular backup, and return its description. Raises OstrakaError or OSError, also if it is incomplete."""
    location, path = location_of(job.location), Path(job.record)
    record, warnings = read_record(path, job.location), _Warnings()
    disk = path.name.encode()
    found = survey(location)
    series = job.series or Series(earlier=tuple(found.without_series(record.own, job.heard)))
    if record.unrestored or not (series.newest or series.earlier or series.parent):
        record.unrestored = _unrestored(job, found)
    if series.is_private:
        record.series = series
        record.write(path)
    name = _reserve_name(location, job, msgspec.json.encode(series) if job.series else disk)
    retention = Retention(location, series, name, found)
    try:
        with suppress(OSError):  # The store may forbid deletions.
            retention.delete_unfinished(disk, is_running=True)
        if job.series is None:
            record.own = [*series.earlier, name]
            record.write(path)  # Before the manifest, or a crash would leave a backup that nobody deletes.
        with Client([job.endpoint], timeout=CALL_TIMEOUT, token=job.token) as client:
            save = RegularSave(client, location, name, retention, warnings)
            manifest = save.run()
        manifest.is_empty = save.is_empty
        _store_manifest(location, name, manifest, series, job)
    finally:
        with suppress(OSError):
            retention.delete_unfinished(disk, is_running=False)
    record.shares_disk = isinstance(location, Directory) and _shares_disk(Path(job.location), path.parent)
    _remember(record, name, manifest, job)
    notes = [f"{name} in {job.location}, {sum(part.size for part in manifest.parts)} bytes", *warnings.texts]
    if series.id:
        notes.append(f"its series is {series.id}")
    notes += _delete_old(retention, save, job, record.shares_disk)
    if manifest.missing:
        raise NotExecuted(f"{name}{INCOMPLETE} is saved, but {manifest.failures}")
    return "; ".join(notes)


def _reserve_name(location: Location, job: BackupJob, marker: bytes) -> str:
    """Create the file `UNFINISHED` of a new backup. Another cluster may have a member with the same name."""
    taken = files_by_backup(location.names())
    for delay in range(MAX_NAME_DELAY):
        name = backup_name(job.member, datetime.fromtimestamp(job.time, UTC) + timedelta(seconds=delay))
        if name in taken:
            continue
        with suppress(FileExistsError):
            location.create(name + UNFINISHED, marker)
            if {name + WHOLE, name + INCOMPLETE}.isdisjoint(location.names()):  # A whole save may have come between.
                return name
    raise Refused(f"{job.location} has a backup {name} already: give each cluster its own --backup-dir")


def _store_manifest(location: Location, name: str, manifest: Manifest, series: Series, job: BackupJob) -> None:
    if series.id:
        manifest.ostraka_backup = NEWEST_FORMAT
        manifest.series = series
    else:
        manifest.ostraka_backup = SECOND_FORMAT
        manifest.earlier = list(series.earlier)
    if job.flags is not None:
        manifest.members = SavedMembers(job.flags.token, job.flags.peer_urls)
    files = {part.file for part in manifest.parts}
    if not files.issubset(location.names()):
        for each in files:
            location.delete(each)
        raise NotExecuted(f"files of {name} were deleted during its save, as by a member that has taken over")
    location.create(name + (INCOMPLETE if manifest.missing else WHOLE), manifest.encode())


def _remember(record: BackupRecord, name: str, manifest: Manifest, job: BackupJob) -> None:
    if job.series is None:
        record.newest = name
    if not manifest.missing:
        record.saved_at = job.time
        if job.series is not None:
            record.series = replace(job.series, newest=name)
    record.write(Path(job.record))


def _delete_old(retention: Retention, save: RegularSave, job: BackupJob, shares_disk: bool) -> list[str]:
    """Delete old backups after a save. Returns notes for its event."""
    notes = []
    try:
        retention.delete_old(job.keep, job.is_settled)
        if shares_disk:
            save.yield_to_data(job.location)
    except OSError as error:
        notes.append(f"old backups stay: {error}")
    found = retention.found
    if found.unreadable:
        notes.append(f"{len(found.unreadable)} backups stay, since their manifests can't be read")
    if save.deleted:
        notes.append(f"for lack of space, it has deleted {save.deleted} backups that --backup-keep would keep")
    own = {backup_of(name) for name, each in found.manifests.items() if retention.is_own(name, each)}
    if foreign := sum(len(files) for each, files in files_by_backup(found.names).items() if each not in own):
        notes.append(f"it never deletes {foreign} similar files, which may have other data")
    return notes


def _unrestored(job: BackupJob, found: Survey) -> str:
    """The value for `BackupRecord.unrestored`."""
    if job.flags is None or not job.founded_at:
        return ""
    lost = reversed(own_backups(found, job.flags).manifests.items())
    return next(
        (name for name, each in lost if name in found.unretired and each.ended.timestamp() < job.founded_at), ""
    )


def restore_lost(job: BackupJob) -> str:
    """Restore the newest backup of the lost cluster, and return its description. Raises OstrakaError, OSError."""
    assert job.flags is not None, "members give their flags"
    warnings = _Warnings()
    catalog, lost = Catalog(job.location), lost_backups(job.location, job.flags)
    catalog.unreadable.update(lost.unreadable)  # A manifest may fail in only one of the two readings.
    catalog.backups[:] = [each for each in catalog.backups if Path(each.path).name in lost.manifests]
    chosen = catalog.choose(reporter=warnings)
    chosen.verify(reporter=warnings)
    description = f"{chosen.path}{chosen._shown_series()}, so writes after {chosen._shown_end()} are lost"
    with Client([job.endpoint], timeout=CALL_TIMEOUT, token=job.token) as client:
        if not job.is_ordered:
            note_automatic_restore(client, source_of(chosen), description)
        record = Path(job.record)
        if not Feature.BACKUP_SERIES.is_in(client.call(MIRROR_STATUS, etcd.MirrorStatusRequest()).command_version):
            # Later backups must descend from this one, or the next loss would find two branches.
            BackupRecord(job.location, newest=chosen._name).write(record)
        try:
            Restore(client, chosen, warnings, replaces=True).run()
        except (NotExecuted, Refused):  # An operator may have chosen an older one. Then the newer ones must stay.
            record.unlink(missing_ok=True)
            raise
    return "; ".join([description, *warnings.texts])


def _shares_disk(one: Path, other: Path) -> bool:
    return one.stat().st_dev == other.stat().st_dev


def _end_with_member() -> None:
    os.read(0, 1)
    os._exit(1)


def main() -> int:
    job = msgspec.json.decode(os.environ.pop(JOB_VARIABLE), type=BackupJob)
    threading.Thread(target=_end_with_member, daemon=True).start()
    if not job.restores:
        lower_priority()
    try:
        if is_url(job.location):  # With a fixed name, the files of killed processes don't add up.
            tempfile.tempdir = f"{tempfile.gettempdir()}/ostraka-backup-{Path(job.record).name}"
            shutil.rmtree(tempfile.tempdir, ignore_errors=True)
            os.mkdir(tempfile.tempdir, 0o700)
        sys.stdout.write(restore_lost(job) if job.restores else save_regular(job))
    except (OstrakaError, OSError) as error:
        sys.stderr.write(str(error))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
