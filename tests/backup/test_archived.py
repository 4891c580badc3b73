"""Locations in which some manifests can't be read."""

import pytest

from ostraka.admin import Catalog
from ostraka.admin.backup.lost_cluster import restore_lost
from ostraka.backup.complete.locations import Archived, Directory
from ostraka.backup.complete.schedule import BackupJob, ClusterFlags
from ostraka.cli.__main__ import main
from ostraka.errors import StorageError

either_error = pytest.mark.parametrize("error", [Archived, PermissionError])


@pytest.fixture
def fail(monkeypatch):
    """A function that lets the manifest of an hour fail: always, or in its reading with this number."""

    def install(hour, error, only=0):
        original, readings = Directory.read, []

        def reading(self, name):
            if f"T{hour:02}" in name and name.endswith(".json"):
                readings.append(name)
                if only in (0, len(readings)):
                    raise error("not now")
            return original(self, name)

        monkeypatch.setattr(Directory, "read", reading)

    return install


@either_error
def test_the_other_backups_are_listed_and_a_newer_one_is_chosen(saver, fail, error, capsys):
    saver.save(1, 2)
    fail(1, error)
    assert main(["backup", "list", str(saver.place), "-o", "json"]) == (error is not Archived)
    shown = capsys.readouterr()
    assert "T020000Z" in shown.out and "T010000Z" in shown.err
    assert Catalog(saver.place).choose().began.hour == 2


@either_error
@pytest.mark.parametrize(("other", "is_empty"), [(1, False), (3, True), (24 * 10**5, False)])
def test_no_older_empty_or_misdated_backup_takes_its_place(saver, fail, error, other, is_empty):
    saver.save(2)
    saver.is_empty = is_empty
    saver.save(other)
    fail(2, error)
    with pytest.raises(StorageError, match="T020000Z"):
        Catalog(saver.place).choose()


@pytest.mark.parametrize("only", [0, 1])
def test_an_automatic_restore_takes_no_older_backup(saver, fail, only):
    saver.keep = 3
    saver.save(1, 2, 3)
    fail(1, Archived)
    fail(3, OSError, only)
    job = BackupJob(str(saver.place), 3, "a", "", 0, (), "unix://never-called", "", flags=ClusterFlags("a1", "", []))
    with pytest.raises(StorageError, match="T030000Z"):
        restore_lost(job)


@either_error
def test_it_stays_and_neither_displaces_nor_keeps_other_backups(saver, fail, error):
    saver.save(1, 2)
    fail(2, error)
    assert "can't be read" in saver.save(3) and saver.hours() == [1, 2, 3]
    saver.save(4, 5, 6)
    assert saver.hours("*") == sorted([2, 5, 6] * 3)


def test_another_member_continues_after_an_archived_backup(saver, fail):
    saver.save(1)
    fail(1, Archived)
    saver.save(2, member="b", disk="other", heard=["a-20250131T010000Z"])
    assert saver.hours() == [1, 2]
