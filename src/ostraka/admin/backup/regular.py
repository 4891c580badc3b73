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
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from ostraka.admin.backup.catalog import Catalog
from ostraka.admin.backup.restoring import restore_backup
from ostraka.admin.backup.saving import ClusterSave
from ostraka.admin.reporter import Reporter
from ostraka.api.services import WITHOUT_HISTORY
from ostraka.backup.low_priority import lower_priority
from ostraka.backup.whole.locations import Directory, Location, location_of
from ostraka.backup.whole.lost import lost_backups
from ostraka.backup.whole.manifest import NEWEST_FORMAT, SavedMembers
from ostraka.backup.whole.schedule import JOB_VARIABLE, BackupJob, BackupRecord, read_record
from ostraka.backup.whole.series import INCOMPLETE, UNFINISHED, WHOLE, Series, backup_name, file_name
from ostraka.client import Client
from ostraka.errors import NotExecuted, OstrakaError, Refused
from ostraka.model.paths import is_url

MIN_FREE_RATIO: Final = 0.1  # A backup leaves this part of the disk free, since the member's data may be there, too.
CALL_TIMEOUT: Final = 15.0  # Seconds for a call. It must outlast an election.


class RegularSave(ClusterSave):
    """A save without the history, which no restore loads. It leaves a part of the disk free."""

    _metadata = (*ClusterSave._metadata, (WITHOUT_HISTORY, "1"))

    def __init__(self, client: Client, location: Location, name: str, earlier: list[str], reporter: Reporter) -> None:
        """`earlier`: the backups that it may delete for space."""
        super().__init__(client, location, partial(file_name, name), reporter)
        self.deleted = 0
        self._backup: Final = name
        self._earlier: Final = earlier

    def _require_space(self, directory: Path, size: int) -> None:
        disk = shutil.disk_usage(directory)
        needed = size + MIN_FREE_RATIO * disk.total
        if disk.free >= needed:
            return
        is_local = isinstance(self._location, Directory)  # Deletions in S3 free nothing in `directory`.
        count = Series(self._location).make_room(
            self._earlier if is_local else (), self._backup, needed - disk.free, True
        )
        self.deleted += count
        if not count:
            raise OSError(
                f"the backup must leave {MIN_FREE_RATIO:.0%} of the disk free: this needs {int(needed) >> 20} MiB, and "
                f"{directory} has {disk.free >> 20} MiB; make room, or give --backup-dir a larger disk"
            )

    def yield_to_data(self, directory: str) -> None:
        """On the disk of the member's data, leave at least as much free as the backups take."""
        own, series = [*self._earlier, self._backup], Series(self._location)
        excess = series.size_of(own) - shutil.disk_usage(directory).free
        self.deleted += series.make_room(own, self._backup, excess / 2, False)


class _Warnings(Reporter):
    """Collects the warnings for the backup's event."""

    def __init__(self) -> None:
        self.texts: Final[list[str]] = []

    def warn(self, text: str) -> None:
        self.texts.append(text)


def save_regular(job: BackupJob) -> str:
    """Save a regular backup, and return its description. Raises OstrakaError or OSError, also if it is incomplete."""
    location, path = location_of(job.location), Path(job.record)
    name, owner = backup_name(job.member, datetime.fromtimestamp(job.time, UTC)), path.name.encode()
    record, series, warnings = read_record(path, job.location), Series(location), _Warnings()
    if name in series.files:
        raise Refused(f"{job.location} has a backup {name} already: give each cluster its own --backup-dir")
    with suppress(OSError):  # The store may forbid deletions.
        series.delete_unfinished(owner)
    earlier = series.ancestors(record.own, job.heard)
    if record.unrestored or not earlier:
        record.unrestored = _unrestored(job)
    location.create(name + UNFINISHED, owner)
    try:
        record.own = [*earlier, name]
        record.write(path)  # Before the manifest, or a crash would leave a backup that nobody deletes.
        with Client([job.endpoint], timeout=CALL_TIMEOUT, token=job.token) as client:
            save = RegularSave(client, location, name, earlier, warnings)
            manifest = save.run()
        manifest.ostraka_backup, manifest.earlier, manifest.is_empty = NEWEST_FORMAT, earlier, save.is_empty
        if job.flags is not None:
            manifest.members = SavedMembers(job.flags.token, job.flags.peer_urls)
        location.create(name + (INCOMPLETE if manifest.missing else WHOLE), manifest.encode())
    finally:
        with suppress(OSError):
            Series(location).delete_unfinished(owner)
    record.newest, record.saved_at = name, record.saved_at if manifest.missing else job.time
    record.shares_disk = isinstance(location, Directory) and _shares_disk(Path(job.location), path)
    record.write(path)
    notes = [f"{name} in {job.location}, {sum(part.size for part in manifest.parts)} bytes", *warnings.texts]
    try:
        series = Series(location)
        series.delete_old(name, manifest, job.keep)
        if series.unreadable:
            notes.append(f"{len(series.unreadable)} backups stay, since their manifests can't be read")
        if record.shares_disk:
            save.yield_to_data(job.location)
    except OSError as error:
        notes.append(f"old backups stay: {error}")
    if save.deleted:
        notes.append(f"for lack of space, it has deleted {save.deleted} backups that --backup-keep would keep")
    if manifest.missing:
        raise NotExecuted(f"{name}{INCOMPLETE} is saved, but {manifest.failures}")
    if foreign := sum(len(files) for each, files in series.files.items() if each not in record.own):
        notes.append(f"it never deletes {foreign} similar files, which may have other data")
    return "; ".join(notes)


def _unrestored(job: BackupJob) -> str:
    """The value for `BackupRecord.unrestored`."""
    if job.flags is None or not job.founded_at:
        return ""
    found = reversed(lost_backups(job.location, job.flags).manifests.items())
    return next((name for name, each in found if each.ended.timestamp() < job.founded_at), "")


def restore_lost(job: BackupJob) -> str:
    """Restore the newest backup of the lost cluster, and return its description. Raises OstrakaError, OSError."""
    assert job.flags is not None, "members give their flags"
    warnings = _Warnings()
    catalog, lost = Catalog(job.location), lost_backups(job.location, job.flags)
    catalog.unreadable.update(lost.unreadable)  # A manifest may fail in only one of the two readings.
    catalog.backups[:] = [each for each in catalog.backups if Path(each.path).name in lost.manifests]
    chosen = catalog.choose(reporter=warnings)
    chosen.verify(reporter=warnings)
    with Client([job.endpoint], timeout=CALL_TIMEOUT, token=job.token) as client:
        # Later backups descend from this one. Otherwise the next loss would find backups of two clusters.
        BackupRecord(job.location, newest=chosen._name).write(Path(job.record))
        try:
            restore_backup(client, chosen, reporter=warnings)
        except (NotExecuted, Refused):  # An operator may have chosen an older one. Then the newer ones must stay.
            Path(job.record).unlink()
            raise
    return "; ".join([f"{chosen.path}, so writes after {chosen._shown_end()} are lost", *warnings.texts])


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
