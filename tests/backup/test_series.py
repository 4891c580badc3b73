"""The files of scheduled backups: their names, the deletion of old ones, and the choice of the newest."""

from __future__ import annotations

import shutil

import pytest

from ostraka.backup.complete.locations import Directory
from ostraka.backup.complete.schedule import MemberSpace
from ostraka.errors import NotExecuted


def test_the_last_backups_are_kept_and_all_other_files(saver):
    saver.save(1)
    foreign = {"notes.txt", "a-20200101T000000Z-1.db", "a-20250131T010000Z-41.db.copy", "a-20261399T000000Z-1.db"}
    for name in foreign:
        (saver.place / name).touch()
    saver.save(2, 3)
    forms = "a-{}-41.db", "a@orders-{}-41.db", "a-{}.manifest.json"
    names = {form.format(f"20250131T0{hour}0000Z") for form in forms for hour in (2, 3)}
    assert {each.name for each in saver.place.iterdir()} == names | foreign


def test_another_member_continues_the_series_whatever_its_name_is(saver):
    saver.save(1, 2)
    saver.save(3, 4, 5, member="rack/1 @*", disk="other", heard=["a-20250131T020000Z"])
    assert saver.hours("*") == [4, 4, 4, 5, 5, 5]


@pytest.mark.parametrize("is_older_copy", [False, True])
def test_a_new_cluster_or_an_older_copy_keeps_the_backups_of_the_lost_one(saver, tmp_path, is_older_copy):
    saver.save(0)
    if is_older_copy:
        shutil.copy(tmp_path / "disk", tmp_path / "other")
    saver.save(1, 2)
    assert "never deletes 6 similar files" in saver.save(3, 4, 5, 6, disk="other")
    assert saver.hours("*") == sorted([1, 2, 5, 6] * 3)


def test_the_files_of_a_keyspace_stay_when_another_one_gets_its_name(saver):
    saver.save(1, 2)
    saver.keyspace = 2
    saver.save(3, 4, 5)
    assert (saver.hours(), saver.hours("a@*")) == ([4, 5], [1, 2, 4, 5])


def test_backups_continue_after_the_clock_was_set_back_and_the_earlier_ones_stay(saver):
    saver.save(8, 9, 1, 2, 3)
    assert saver.hours() == [2, 3, 8, 9]


def test_incomplete_backups_replace_no_whole_ones(saver):
    saver.save(1, 2)
    saver.failure = NotExecuted("no leader")
    for hour in (3, 4, 5):
        with pytest.raises(NotExecuted, match="keyspace orders failed: no leader"):
            saver.save(hour)
    assert (saver.hours(), saver.hours("*.incomplete.json")) == ([1, 2], [4, 5])
    saver.failure = None
    saver.save(6, 7)
    assert set(saver.hours("*")) == {6, 7}


def test_only_its_own_member_deletes_the_files_of_a_killed_save(saver, monkeypatch):
    with monkeypatch.context() as killed, pytest.raises(KeyboardInterrupt):
        killed.setattr(saver, "failure", KeyboardInterrupt())
        killed.setattr(Directory, "delete", lambda self, name: None)
        saver.save(1)
    saver.save(2, disk="other")
    assert set(saver.hours("*")) == {1, 2}
    saver.save(3)
    assert set(saver.hours("*")) == {2, 3}


def test_a_backup_leaves_a_part_of_the_disk_free(saver):
    saver.room = 99
    with pytest.raises(OSError, match="make room"):
        saver.save(1)
    assert list(saver.place.iterdir()) == []


@pytest.mark.medium
@pytest.mark.parametrize(("needed", "kept"), [(None, 8), (300, 6), (10_000, 3)])
def test_backups_go_on_when_their_disk_is_full_and_leave_room_for_data(saver, needed, kept):
    space = MemberSpace((str(saver.directory),), 100, needed) if needed else MemberSpace()
    saver.keep, saver.size, saver.room = 24, 50, 900
    assert "for lack of space, it has deleted 1 backups" in saver.save(*range(20), member_space=space)
    assert saver.hours("*") == sorted([0, *range(21 - kept, 20)] * 3)


def test_no_backup_is_deleted_in_vain_nor_the_newest_one_nor_a_daily_or_foreign_one(saver):
    saver.keep, saver.size, saver.room = 24, 10, 900
    saver.save(1, member="b", disk="other")
    saver.save(2, 3, 4, 5)
    saver.room = 150  # The two in the middle free 40 bytes, and the next file needs 60.
    with pytest.raises(OSError, match="make room"):
        saver.save(6)
    assert saver.hours() == [1, 2, 3, 4, 5]
    saver.room = 180
    saver.save(7)
    assert saver.hours() == [1, 2, 5, 7]


def test_the_newest_backup_with_all_its_files_stays_if_a_newer_one_lacks_a_file(saver):
    saver.keep, saver.size, saver.room = 24, 20, 900
    saver.save(0, 1, 2, 3)
    next(saver.place.glob("*T03*.db")).unlink()
    saver.room = 250
    saver.save(4, member_space=MemberSpace((str(saver.directory),), 100, 160))
    assert saver.hours() == [0, 2, 3, 4]
