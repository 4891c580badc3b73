"""Regular backups without a cluster."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from ostraka.admin.backup.regular import save_regular
from ostraka.backup.whole.manifest import Manifest, Origin, Part
from ostraka.backup.whole.schedule import BackupJob

MIDNIGHT = datetime(2025, 1, 31, tzinfo=UTC)


class Saver:
    """Saves regular backups of a cluster with one keyspace, whose files are empty. It keeps two."""

    def __init__(self, directory):
        self.directory, self.place = directory, directory / "backups"
        self.keyspace, self.failure, self.is_empty = 1, None, False
        self.origin = Origin("a1")

    def save(self, *hours, member="a", disk="disk", heard=()):
        for hour in hours:
            self.time = MIDNIGHT + timedelta(hours=hour)
            text = save_regular(
                BackupJob(
                    str(self.place),
                    2,
                    member,
                    str(self.directory / disk),
                    self.time.timestamp(),
                    heard,
                    "unix://never-called",
                    "",
                )
            )
        return text

    def hours(self, pattern="*.manifest.json"):
        return sorted(int(each.name.partition("T")[2][:2]) for each in self.place.glob(pattern))


def save_empty_files(save, saver):
    def write(part, path):
        save._require_space(path.parent, 0)
        path.touch()
        if part.id and saver.failure:
            raise saver.failure
        return 41

    save._save(Part("default", "default", ""), write)
    save._try(Part("keyspace", "orders", "", id=saver.keyspace), write)
    save.is_empty = saver.is_empty
    return Manifest(
        2, saver.time, saver.time + timedelta(minutes=1), save._parts, missing=save._missing, origin=saver.origin
    )
