"""A directory with the regular backups of a member: `NAME-20270131T235900Z-REVISION.db`.

Those of a sharded keyspace begin with `NAME@KEYSPACE-`. `bucket_directory` saves those of buckets.

The server runs this module in a separate process, like `export`. So a slow or full backup disk does not delay requests.
The process creates a backup if one is due, and reports the result as JSON.

A name does not prove that a file is an older backup of the same data: a new cluster or keyspace may have the name of a
lost one. So the data directory has a *record* of the files of each series, and only these are ever deleted. An empty
data directory has no record, and an older copy lacks the later files.
"""

from __future__ import annotations

import contextlib
import os
import re
import sys
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import quote

import msgspec

from ostraka.backup.bbolt import size_of
from ostraka.backup.export import backup, read_state
from ostraka.backup.export_keyspace import keyspace_backup
from ostraka.backup.low_priority import lower_priority
from ostraka.errors import StorageError
from ostraka.files import WholeFile
from ostraka.model.ids import GroupId
from ostraka.sharding.commands import Timestamp

MIN_FREE_RATIO: Final = 0.1
"""The fraction of the disk that a backup must leave free, since the member's data may be on the same disk."""

SUFFIX: Final = ".db"
RECORDS: Final = "saved-backups"  # The folder of the records, in the data directory.
_TIME_FORMAT: Final = "%Y%m%dT%H%M%SZ"


class BackupReport(msgspec.Struct):
    """The result of one run of this process."""

    next_seconds: float  # Seconds until the next backup is due.
    saved: str = ""  # The path of the new backup; "" if none was due.
    size: int = 0  # The size of the new backup in bytes.
    foreign: int = 0  # The number of files with names of this series that are not in its record.


class SavedBackup(NamedTuple):
    """An existing backup."""

    time: datetime
    path: Path


class BackupDirectory:
    """The backups of one member in a directory. The directory may also have other files."""

    def __init__(
        self, path: Path, member: str, interval: timedelta, keep: int, keyspace: str = "", suffix: str = SUFFIX
    ) -> None:
        """`keyspace`: the name of a sharded keyspace or bucket; "": the default keyspace. `suffix`: of the files."""
        self._path: Final = path
        self._prefix: Final = quote(member, safe="") + (f"@{keyspace}-" if keyspace else "-")  # It may have a slash.
        self._interval: Final = interval
        self._keep: Final = keep
        self._suffix: Final = suffix

    def save_if_due(
        self, table: Path, now: datetime, ledger: GroupId = 0, timestamp: Timestamp = 0, series: str = "default"
    ) -> BackupReport:
        """Save a backup of this table if the last one is old enough, and delete the oldest ones.

        `ledger`, `timestamp`: for a sharded keyspace, as for `keyspace_backup`. `series`: the name of the record.
        Raises StorageError, OSError.
        """

        def make() -> tuple[str, Iterator[bytes]]:
            if timestamp:
                return f"-{timestamp}", keyspace_backup(table, ledger, timestamp)
            state = read_state(table)
            return f"-{state.database.revision}", backup(state)

        return self.save(now, make, table.parent / RECORDS / series)

    def save(self, now: datetime, make: Callable[[], tuple[str, Iterator[bytes]]], record: Path) -> BackupReport:
        """Save a backup if the last one is old enough, and delete the oldest ones.

        `make` returns the end of its name, and its content. Raises StorageError, OSError.
        """
        self._path.mkdir(parents=True, exist_ok=True)
        recorded, found = _read_record(record), self._backups()
        own = [each for each in found if each.path.name in recorded]
        # A later date shows that a clock is wrong, or was. Such a file must not delay backups, or count as the newest
        # one. It must not be deleted either, since the wrong clock may be the present one.
        saved = [each for each in own if each.time <= now]
        wait = self._interval - (now - saved[-1].time) if saved else timedelta()
        if wait > timedelta():
            return BackupReport(wait.total_seconds())
        end, content = make()
        path = self._path / f"{self._prefix}{now.strftime(_TIME_FORMAT)}{end}{self._suffix}"
        with WholeFile(path, f"{self._prefix}unfinished") as new:
            new.write_evenly(self._check_free_space(content))
            if path.exists():
                raise StorageError(f"{path} exists already: give each cluster its own --backup-dir")
            _write_record(record, [*[each.path.name for each in own], path.name])  # First, or a crash would orphan it.
            size = new.finish(replaces=False)
        for old in [*[each.path for each in saved], path][: -self._keep]:
            old.unlink(missing_ok=True)
        return BackupReport(self._interval.total_seconds(), str(path), size, len(found) - len(own))

    def _backups(self) -> list[SavedBackup]:
        """The complete backups with the names of this series, the oldest first."""
        pattern = re.compile(re.escape(self._prefix) + r"(\d{8}T\d{6}Z)(-\d+)?" + re.escape(self._suffix))
        found = []
        for path in self._path.iterdir():
            if match := pattern.fullmatch(path.name):
                with contextlib.suppress(ValueError):  # There is no such date.
                    found.append(SavedBackup(datetime.strptime(match[1], _TIME_FORMAT).replace(tzinfo=UTC), path))
        return sorted(found)

    def _check_free_space(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        """Return the pieces of a backup. Raises StorageError if the disk has too little space.

        A backup in etcd's format has its size in the first piece. For others, each piece is checked.
        """
        for number, piece in enumerate(pieces):
            if self._suffix != SUFFIX:
                self._require_space(len(piece))
            elif not number:
                self._require_space(size_of(piece))
            yield piece

    def _require_space(self, size: int) -> None:
        disk = os.statvfs(self._path)
        free, spare = disk.f_bavail * disk.f_frsize, int(MIN_FREE_RATIO * disk.f_blocks * disk.f_frsize)
        if free < size + spare:
            raise StorageError(
                f"the backup has {size >> 20} MiB, and a tenth of the disk must stay free: this needs "
                f"{(size + spare) >> 20} MiB, and {self._path} has {free >> 20} MiB; make room, or lower "
                "--backup-keep"
            )


def _read_record(record: Path) -> set[str]:
    """The names in a record. Damage only makes it forget files, which then stay."""
    return set(record.read_text("utf-8", "replace").splitlines()) if record.exists() else set()


def _write_record(record: Path, names: list[str]) -> None:
    record.parent.mkdir(mode=0o700, exist_ok=True)
    with WholeFile(record) as new:
        new.file.write("".join([f"{name}\n" for name in names]).encode())
        new.finish()


def main() -> int:
    """Save a backup if one is due.

    Arguments: table directory, backup directory, member name, interval in seconds, number of backups to keep, name of
    the record. For a sharded keyspace also its name, its ledger and the timestamp of the backup.
    """
    lower_priority()
    table, path, member, seconds, keep = sys.argv[1:6]
    keyspace, ledger, timestamp = sys.argv[7:] or ("", 0, 0)
    directory = BackupDirectory(Path(path), member, timedelta(seconds=float(seconds)), int(keep), keyspace)
    try:
        report = directory.save_if_due(Path(table), datetime.now(UTC), int(ledger), int(timestamp), *sys.argv[6:7])
    except (StorageError, OSError) as error:
        sys.stderr.write(f"{error}\n")
        return 1
    sys.stdout.write(msgspec.json.encode(report).decode())
    return 0


if __name__ == "__main__":
    sys.exit(main())
