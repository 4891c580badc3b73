"""Scheduled backups without a cluster."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from itertools import count
from types import SimpleNamespace

from msgspec.structs import replace

from ostraka.admin import Catalog
from ostraka.admin.backup.scheduled import save_scheduled
from ostraka.admin.reporter import LOG
from ostraka.backup.complete.locations import Directory
from ostraka.backup.complete.manifest import Manifest, Origin, Part
from ostraka.backup.complete.schedule import BackupJob, read_record
from ostraka.backup.complete.series import Writer, after_restore, foreign_backups, next_save, with_earlier
from ostraka.backup.complete.survey import survey
from ostraka.database.commands import Series

MIDNIGHT = datetime(2025, 1, 31, tzinfo=UTC)


def usage(total, free):
    """A result of `shutil.disk_usage`."""
    return SimpleNamespace(total=total, used=total - free, free=free)


class Saver:
    """Saves scheduled backups of a cluster with one keyspace, whose files have only zeros."""

    def __init__(self, directory):
        self.directory, self.place = directory, directory / "backups"
        self.keyspace, self.failure, self.is_empty = 1, None, False
        self.origin = Origin("a1")
        self.meanwhile = []  # Functions that are called during the next save.
        self.keep, self.size, self.room = 2, 0, 100

    def save(self, *hours, member="a", disk="disk", heard=(), **fields):
        for hour in hours:
            self.time = MIDNIGHT + timedelta(hours=hour)
            own = self.keep, member, str(self.directory / disk), self.time.timestamp()
            text = save_scheduled(BackupJob(str(self.place), *own, heard, "unix://never-called", "", **fields))
        return text

    def disk_usage(self, path):
        """A disk of 1,000 bytes, with `room` for the files of backups."""
        return usage(1000, self.room - sum(each.stat().st_size for each in self.place.glob("*.db")))

    def hours(self, pattern="*.manifest.json"):
        return sorted(int(each.name.partition("T")[2][:2]) for each in self.place.glob(pattern))


class Cluster:
    """The record of a series, and the members' processes that write it."""

    _numbers = count(1)

    def __init__(self, saver, series=None, is_private=False):
        self.saver, self.series, self.is_private = saver, series or Series(), is_private
        self.inode = next(self._numbers)
        self.restart()

    def restart(self):
        self.life = next(self._numbers)

    def copy(self, of_blocks):
        """A cluster on copies of this one's volumes, or of its files."""
        twin = Cluster(self.saver, self.series, self.is_private)
        if of_blocks:
            twin.inode = self.inode
        return twin

    @classmethod
    def restored(cls, saver, manifest="", **choice):
        backup = Catalog(saver.place / manifest)._continue_or_choose(0, LOG, **choice)  # As with --yes.
        return cls(saver, after_restore(backup._name, backup._manifest, (backup._last._name, backup._last._manifest)))

    def save(self, *hours, member="a", heard=(), is_settled=True):
        """Returns the name of the last backup."""
        saver = self.saver
        writer = Writer(f"{member}{self.life}", ord(member), self.inode, saver.keep, 3600, self.is_private)
        for hour in hours:
            found = survey(Directory(saver.place))
            past = with_earlier(self.series, found.without_series(self.series.earlier, heard))
            self.series = begun = next_save(past, writer, found, dict.fromkeys(b"abc", self.inode))
            saver.save(hour, member=member, disk=writer.id, series=begun, is_settled=is_settled)
            name = read_record(saver.directory / writer.id, "").series.newest
            if self.series is begun:
                self.series = replace(begun, newest=name)
        return name

    def foreign_backups(self):
        return foreign_backups(self.series, self.saver.origin.cluster, survey(Directory(self.saver.place)))


def save_zeros(save, saver):
    def write(part, path):
        save._require_space(path.parent, saver.size)
        path.write_bytes(bytes(saver.size))
        if part.id and saver.failure:
            raise saver.failure
        return 41

    save._save(Part("default", "default", ""), write)
    while saver.meanwhile:
        saver.meanwhile.pop()()
    save._try(Part("keyspace", "orders", "", id=saver.keyspace), lambda part: save._save(part, write))
    save.is_empty = saver.is_empty
    return Manifest(
        2, saver.time, saver.time + timedelta(seconds=59.5), save._parts, missing=save._missing, origin=saver.origin
    )
