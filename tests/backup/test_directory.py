"""Regular backups: their schedule, the deletion of old ones, and full disks."""

from __future__ import annotations

import os
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from ostraka.backup import directory
from ostraka.backup.contents import open_backup, summary
from ostraka.backup.directory import BackupDirectory
from ostraka.cli.__main__ import main
from ostraka.errors import StorageError
from ostraka.storage.table.table import TABLE_DIRECTORY
from tests.backup.test_bbolt import written

HOUR = timedelta(hours=1)
NOON = datetime(2027, 1, 31, 12, tzinfo=UTC)


@pytest.fixture(scope="module")
def table(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The table of a member whose revision is 41."""
    place = tmp_path_factory.mktemp("member")
    written(place / "file", [(b"key", [((40).to_bytes(8, "big") + b"_" + bytes(8), b"\n\x01a\x10\x28\x18\x28 \x01")])])
    flags = ["--data-dir", str(place / "data"), "--skip-hash-check", "--bump-revision", "1"]
    assert main(["snapshot", "restore", str(place / "file"), *flags]) == 0
    return place / "data" / TABLE_DIRECTORY


def test_a_backup_is_saved_in_each_interval_and_the_last_ones_are_kept(table, tmp_path):
    foreign = ["notes.txt", "b-20200101T000000Z-1.db", "a-20200101T000000Z-1.db.copy", "a-b-20200101T000000Z-1.db"]
    for name in foreign:
        (tmp_path / name).touch()
    backups = BackupDirectory(tmp_path, "a", HOUR, 2)
    for minutes in range(0, 181, 30):
        report = backups.save_if_due(table, NOON + timedelta(minutes=minutes))
        assert bool(report.saved) == (minutes % 60 == 0)
        assert report.next_seconds == (3600 if report.saved else 1800)
    names = ["a-20270131T140000Z-41.db", "a-20270131T150000Z-41.db"]
    assert sorted(each.name for each in tmp_path.iterdir()) == sorted(foreign + names)
    assert summary(open_backup(tmp_path / names[1])).total_key == 1
    assert (tmp_path / names[1]).stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("is_older_copy", [False, True])
def test_a_new_cluster_or_an_older_copy_keeps_the_backups_of_the_lost_one(table, tmp_path, is_older_copy):
    backups = BackupDirectory(tmp_path / "backups", "a", HOUR, 2)
    backups.save_if_due(table, NOON)
    other = tmp_path / "other" / TABLE_DIRECTORY
    shutil.copytree(*((table.parent, other.parent) if is_older_copy else (table, other)))
    good = [backups.save_if_due(table, NOON + hours * HOUR).saved for hours in (1, 2)]
    later = [backups.save_if_due(other, NOON + hours * HOUR) for hours in range(3, 7)]
    assert sorted(map(str, (tmp_path / "backups").iterdir())) == [*good, later[-2].saved, later[-1].saved]
    assert later[-1].foreign == 2
    with pytest.raises(StorageError, match="exists already"):
        backups.save_if_due(table, NOON + 6 * HOUR)


def test_a_name_may_contain_any_character(table, tmp_path):
    report = BackupDirectory(tmp_path / "new", "rack/1 *", HOUR, 1).save_if_due(table, NOON)
    assert Path(report.saved).parent == tmp_path / "new" and Path(report.saved).exists()


def test_files_with_a_future_or_impossible_date_neither_delay_nor_replace_backups(table, tmp_path):
    foreign = ["a-20990101T000000Z-1.db", "a-20990102T000000Z-1.db", "a-20261399T000000Z-1.db"]
    for name in foreign:
        (tmp_path / name).touch()
    backups = BackupDirectory(tmp_path, "a", HOUR, 2)
    for hours in range(3):
        assert backups.save_if_due(table, NOON + hours * HOUR).saved
        assert backups.save_if_due(table, NOON + (hours + 0.25) * HOUR).next_seconds == 2700
    names = ["a-20270131T130000Z-41.db", "a-20270131T140000Z-41.db"]
    assert sorted(each.name for each in tmp_path.iterdir()) == sorted(foreign + names)


def test_backups_continue_after_the_clock_was_set_back_and_the_earlier_ones_stay(table, tmp_path):
    backups = BackupDirectory(tmp_path, "a", HOUR, 1)
    paths = [backups.save_if_due(table, time).saved for time in (NOON, NOON - 100 * HOUR)]
    assert sorted(map(str, tmp_path.iterdir())) == sorted(paths)


def test_a_backup_leaves_a_part_of_the_disk_free(table, tmp_path, monkeypatch):
    class AlmostFull:
        f_frsize, f_blocks, f_bavail = 4096, 1000, 105

    monkeypatch.setattr(os, "statvfs", lambda path: AlmostFull)
    with pytest.raises(StorageError, match="make room, or lower --backup-keep"):
        BackupDirectory(tmp_path, "a", HOUR, 1).save_if_due(table, NOON)
    assert list(tmp_path.iterdir()) == []


def test_the_module_reports_errors_on_standard_error(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(directory, "lower_priority", lambda: None)
    monkeypatch.setattr(
        "sys.argv", ["directory", str(tmp_path / "no-table"), str(tmp_path / "backups"), "a", "60", "1"]
    )
    assert directory.main() == 1
    assert "there is no table in" in capsys.readouterr().err
