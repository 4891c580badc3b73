"""The process that a member starts for each regular backup. It runs the ordinary save, and deletes old backups.

A slow or full backup disk therefore delays no request. The output is the text for an event.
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

from ostraka.admin.backup.saving import ClusterSave
from ostraka.admin.reporter import Reporter
from ostraka.backup.low_priority import lower_priority
from ostraka.backup.whole.locations import location_of
from ostraka.backup.whole.manifest import NEWEST_FORMAT
from ostraka.backup.whole.schedule import JOB_VARIABLE, BackupJob, read_record
from ostraka.backup.whole.series import INCOMPLETE, UNFINISHED, WHOLE, Series, backup_name, file_name
from ostraka.client import Client
from ostraka.errors import NotExecuted, OstrakaError, Refused
from ostraka.model.paths import is_url

MIN_FREE_RATIO: Final = 0.1  # A backup leaves this part of the disk free, since the member's data may be there, too.
CALL_TIMEOUT: Final = 15.0  # Seconds. An election must not end a backup.


class RegularSave(ClusterSave):
    """A save that leaves a part of the disk free."""

    def _require_space(self, directory: Path, size: int) -> None:
        disk = shutil.disk_usage(directory)
        if disk.free < (needed := size + MIN_FREE_RATIO * disk.total):
            raise OSError(
                f"the backup must leave {MIN_FREE_RATIO:.0%} of the disk free: this needs {int(needed) >> 20} MiB, and "
                f"{directory} has {disk.free >> 20} MiB; make room, or lower --backup-keep"
            )


class _Warnings(Reporter):
    """Collects the warnings for the backup's event."""

    def __init__(self) -> None:
        self.texts: Final[list[str]] = []

    def warn(self, text: str) -> None:
        self.texts.append(text)


def save_regular(job: BackupJob) -> str:
    """Returns a description of the backup. Raises OstrakaError or OSError, also if it is incomplete."""
    location, path = location_of(job.location), Path(job.record)
    name, owner = backup_name(job.member, datetime.fromtimestamp(job.time, UTC)), path.name.encode()
    record, series, warnings = read_record(path, job.location), Series(location), _Warnings()
    if name in series.files:
        raise Refused(f"{job.location} has a backup {name} already: give each cluster its own --backup-dir")
    with suppress(OSError):  # The store may forbid deletions.
        series.delete_unfinished(owner)
    earlier = series.ancestors(record.own, job.heard)
    location.create(name + UNFINISHED, owner)
    try:
        record.own = [*earlier, name]
        record.write(path)  # Before the manifest, or a crash would leave a backup that nobody deletes.
        with Client([job.endpoint], timeout=CALL_TIMEOUT, token=job.token) as client:
            save = RegularSave(client, location, partial(file_name, name), warnings)
            manifest = save.run()
        manifest.ostraka_backup, manifest.earlier, manifest.is_empty = NEWEST_FORMAT, earlier, save.is_empty
        location.create(name + (INCOMPLETE if manifest.missing else WHOLE), manifest.encode())
    finally:
        with suppress(OSError):
            Series(location).delete_unfinished(owner)
    record.newest, record.saved_at = name, record.saved_at if manifest.missing else job.time
    record.write(path)
    notes = [f"{name} in {job.location}, {sum(part.size for part in manifest.parts)} bytes", *warnings.texts]
    try:
        series = Series(location)
        series.delete_old(name, manifest, job.keep)
    except OSError as error:
        notes.append(f"old backups stay: {error}")
    if manifest.missing:
        raise NotExecuted(f"{name}{INCOMPLETE} is saved, but {manifest.failures}")
    if foreign := sum(len(files) for each, files in series.files.items() if each not in record.own):
        notes.append(f"it never deletes {foreign} similar files, which may have other data")
    return "; ".join(notes)


def _end_with_member() -> None:
    os.read(0, 1)
    os._exit(1)


def main() -> int:
    job = msgspec.json.decode(os.environ.pop(JOB_VARIABLE), type=BackupJob)
    threading.Thread(target=_end_with_member, daemon=True).start()
    lower_priority()
    try:
        if is_url(job.location):  # With a fixed name, the files of killed processes don't add up.
            tempfile.tempdir = f"{tempfile.gettempdir()}/ostraka-backup-{Path(job.record).name}"
            shutil.rmtree(tempfile.tempdir, ignore_errors=True)
            os.mkdir(tempfile.tempdir, 0o700)
        sys.stdout.write(save_regular(job))
    except (OstrakaError, OSError) as error:
        sys.stderr.write(str(error))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
