"""Regular backups without a cluster."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

from ostraka.admin.backup.regular import save_regular
from ostraka.backup.whole.manifest import Manifest, Origin, Part
from ostraka.backup.whole.schedule import BackupJob

MIDNIGHT = datetime(2025, 1, 31, tzinfo=UTC)


class Saver:
    """Saves regular backups of a cluster with one keyspace, whose files have only zeros."""

    def __init__(self, directory):
        self.directory, self.place = directory, directory / "backups"
        self.keyspace, self.failure, self.is_empty = 1, None, False
        self.origin = Origin("a1")
        self.keep, self.size, self.room = 2, 0, 100

    def save(self, *hours, member="a", disk="disk", heard=()):
        for hour in hours:
            self.time = MIDNIGHT + timedelta(hours=hour)
            own = self.keep, member, str(self.directory / disk), self.time.timestamp()
            text = save_regular(BackupJob(str(self.place), *own, heard, "unix://never-called", ""))
        return text

    def disk_usage(self, path):
        """A disk of 1,000 bytes, with `room` for the files of backups."""
        return SimpleNamespace(
            total=1000, free=self.room - sum(each.stat().st_size for each in self.place.glob("*.db"))
        )

    def hours(self, pattern="*.manifest.json"):
        return sorted(int(each.name.partition("T")[2][:2]) for each in self.place.glob(pattern))


def save_zeros(save, saver):
    def write(part, path):
        save._require_space(path.parent, saver.size)
        path.write_bytes(bytes(saver.size))
        if part.id and saver.failure:
            raise saver.failure
        return 41

    save._save(Part("default", "default", ""), write)
    save._try(Part("keyspace", "orders", "", id=saver.keyspace), write)
    save.is_empty = saver.is_empty
    return Manifest(
        2, saver.time, saver.time + timedelta(seconds=59.5), save._parts, missing=save._missing, origin=saver.origin
    )
