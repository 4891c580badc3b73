"""Several clusters in one location: each deletes only in its own series, and a person chooses between branches."""

from __future__ import annotations

import json
import shutil
from datetime import UTC, datetime, timedelta

import pytest

from ostraka.admin import Catalog, retire_series
from ostraka.admin.backup import scheduled
from ostraka.backup.complete import series
from ostraka.backup.complete.locations import Directory
from ostraka.cli.__main__ import main
from ostraka.database.cluster import backup_series
from ostraka.database.commands import SetSeries
from ostraka.database.digest import TrackedTable
from ostraka.errors import NotExecuted, Refused
from tests.backup.saver import MIDNIGHT, Cluster
from tests.database.dict_table import DictTable


@pytest.fixture
def production(saver):
    cluster = Cluster(saver)
    cluster.save(1, 2)
    return cluster


def chosen(saver, **options):
    return Catalog(saver.place).choose(**options).began.hour


def assert_needs_choice(saver):
    with pytest.raises(Refused, match=r"several clusters or branches.*--series ID"):
        chosen(saver)


@pytest.mark.parametrize("start", ["empty", "restored", "copied"])
def test_staging_deletes_nothing_of_production(saver, production, start):
    staging = {"empty": Cluster(saver), "restored": Cluster.restored(saver), "copied": production.copy(False)}[start]
    staging.save(3, 4, 5, 6, member="b")
    assert saver.hours("*") == sorted([1, 2, 5, 6] * 3)
    assert production.foreign_backups().hide_own == (start != "empty")
    production.save(7, 8)
    assert saver.hours() == [5, 6, 7, 8] and production.foreign_backups().branches == [staging.series.id]
    assert_needs_choice(saver)
    assert [chosen(saver, series=each.series.id) for each in (staging, production)] == [6, 8]


def test_copies_of_volumes_keep_their_common_past_until_one_is_retired(saver, production):
    twin = production.copy(True)
    saver.keep = 1
    twin.save(3, 4, is_settled=False)
    assert saver.hours() == [1, 2, 4] and production.foreign_backups().hide_own
    saver.meanwhile.append(lambda: twin.save(6))  # The first backup of production may take long.
    production.save(5, 7)
    twin.save(8)
    assert saver.hours() == [1, 2, 7, 8] and production.series.parent.cause == "diverged"
    retire_series(saver.place, production.series.id)
    twin.save(9)
    assert saver.hours() == [7, 9]


def test_twins_that_save_in_the_same_second_both_leave_the_series(saver, production):
    twin, first = production.copy(True), production.series.id
    saver.meanwhile.append(lambda: twin.save(3, member="b", is_settled=False))
    production.save(3, 4)
    twin.save(4)
    assert len({first, twin.series.id, production.series.id}) == 3 and saver.hours() == [1, 2, 3, 3, 4, 4]
    assert_needs_choice(saver)


def test_a_cluster_that_restarts_before_each_backup_keeps_one_more(saver, production):
    for hour in range(3, 9):
        production.restart()
        production.save(hour, is_settled=False)
    assert saver.hours() == [6, 7, 8] and chosen(saver) == 8


def test_restores_of_the_newest_backup_are_one_branch_and_keep_their_parents(saver, production, monkeypatch):
    monkeypatch.setattr(series, "RECENT_WRITERS", 1)
    saver.failure = NotExecuted("no leader")
    with pytest.raises(NotExecuted):
        production.save(3)
    saver.failure = None
    Cluster.restored(saver).save(4)
    last = Cluster.restored(saver)
    for hour in range(5, 15):
        last.restart()
        last.save(hour)
    assert saver.hours() == [1, 2, 4, 13, 14] and len(last.series.writers) == 5 and not last.foreign_backups().manifests
    assert (chosen(saver), chosen(saver, before=MIDNIGHT + timedelta(hours=1.5))) == (14, 1)


def test_the_restore_of_an_older_backup_is_another_branch(saver, production):
    Cluster.restored(saver, before=MIDNIGHT + timedelta(hours=1.5)).save(3)
    assert_needs_choice(saver)


def test_a_recovered_cluster_is_another_branch(saver, production):
    table = DictTable()
    backup_series.change(TrackedTable(table), SetSeries(0, production.series))
    backup_series.begin_recovered(table)
    recovered = Cluster(saver, backup_series.known(table))
    recovered.save(3, 4, 5)
    assert saver.hours() == [1, 2, 4, 5] and recovered.series.parent.backup == "a-20250131T020000Z"
    assert_needs_choice(saver)


def test_clocks_decide_neither_the_newest_backup_nor_the_oldest(saver, production):
    production.save(10**6, member="b")
    production.save(9, 0)
    assert saver.hours() == [0, 9] and chosen(saver) == 0


def test_a_saver_that_dies_after_its_manifest_leaves_an_ordinary_backup(saver, production, monkeypatch):
    with monkeypatch.context() as killed, pytest.raises(ZeroDivisionError):
        killed.setattr(scheduled, "_remember", lambda *_: 1 / 0)
        killed.setattr(Directory, "delete", lambda self, name: None)
        production.save(3)
    assert chosen(saver) == 3
    production.save(4, 5, member="b")
    assert set(saver.hours("*")) == {4, 5} and production.series.parent is None


def test_two_savers_of_one_cluster_are_one_branch(saver, production):
    saver.meanwhile.append(lambda: production.save(4, member="b"))
    production.save(3)
    assert Catalog(saver.place).choose().path.endswith("b-20250131T040000Z.manifest.json")
    saver.meanwhile.append(lambda: production.save(6, 7, member="b"))
    with pytest.raises(NotExecuted, match="were deleted during its save"):
        production.save(5)
    assert saver.hours("*") == [6, 6, 6, 7, 7, 7]


def test_members_with_separate_directories_keep_one_series(saver, production, tmp_path):
    first, saver.place = saver.place, tmp_path / "second"
    production.save(3, 4, 5, member="b")
    restored = Cluster.restored(saver)
    saver.place = first
    restored.save(6)
    assert chosen(saver) == 6 and restored.foreign_backups().branches == []


def test_only_the_first_series_deletes_the_backups_from_before_the_upgrade(saver):
    saver.save(1, 2)
    drill, upgraded = Cluster.restored(saver), Cluster(saver)
    drill.save(3, 4, 5)
    assert saver.hours() == [1, 2, 4, 5] and chosen(saver) == 5
    upgraded.save(6, member="b", heard=["a-20250131T020000Z"])
    assert saver.hours() == [2, 4, 5, 6]
    upgraded.save(7, member="c")
    assert saver.hours() == [4, 5, 6, 7]


def test_an_upgraded_copy_keeps_the_past_of_its_original(saver):
    saver.keep = 3
    saver.save(1, 2, 3)
    Cluster(saver).save(4, 5, 6, heard=["a-20250131T020000Z"])
    assert saver.hours() == [1, 2, 3, 4, 5, 6]
    assert_needs_choice(saver)


def test_a_new_cluster_beside_old_backups_is_another_branch(saver):
    saver.save(1)
    Cluster(saver).save(2, member="b")
    assert_needs_choice(saver)
    assert chosen(saver, series="old-a1") == 1


def test_the_members_of_pbft_are_one_branch_unlike_their_copies(saver):
    first, second = Cluster(saver, is_private=True), Cluster(saver, is_private=True)
    first.save(1, 2, 3)
    second.save(4, member="b")
    assert chosen(saver) == 4 and first.foreign_backups() == ({}, [], False)
    first.copy(False).save(5, 6, 7)
    assert first.foreign_backups().hide_own
    first.save(8)
    assert saver.hours() == [3, 4, 6, 7, 8] and first.foreign_backups().branches
    assert_needs_choice(saver)


def test_a_copied_manifest_deletes_nothing(saver, production):
    shutil.copy(saver.place / "a-20250131T020000Z.manifest.json", saver.place / "good.manifest.json")
    production.save(3)
    assert len(list(saver.place.glob("*T02*"))) == 3


def test_a_retired_series_is_no_choice_until_it_saves_again(saver, production, capsys):
    def retire(cluster, *options):
        return main(["backup", "retire", str(saver.place), "--series", cluster.series.id, *options])

    drill = Cluster.restored(saver)
    assert retire(drill) == 1  # It has no id yet.
    drill.save(3)
    assert retire(drill) == retire(drill) == 0
    assert (chosen(saver), chosen(saver, series=drill.series.id)) == (2, 3)
    assert retire(production, "--delete", "--yes") == 1 and "no other series" in capsys.readouterr().err
    assert main(["backup", "list", str(saver.place), "-o", "json"]) == 0
    *_, row = json.loads(capsys.readouterr().out)
    assert (row["state"], row["parent"]) == ("retired", f"restored from {production.series.id}")
    production.save(4)
    drill.save(5)
    assert_needs_choice(saver)
    assert retire(drill, "--delete", "--yes") == 0 and saver.hours("*") == [2, 2, 2, 4, 4, 4]


def test_a_series_that_may_be_live_is_deleted_only_by_force(saver, production, capsys):
    Cluster(saver).save(3)
    production.save((datetime.now(UTC) - MIDNIGHT) / timedelta(hours=1) - 1)
    files = set(saver.place.iterdir())
    command = ["backup", "retire", str(saver.place), "--series", production.series.id, "--delete"]
    with pytest.raises(SystemExit):
        main([*command, "--force"])
    assert main([*command, "--yes"]) == 1 and "may still need" in capsys.readouterr().err
    assert set(saver.place.iterdir()) == files
    assert main([*command, "--yes", "--force"]) == 0 and saver.hours() == [3]


def test_a_parent_series_that_fills_the_disk_is_deleted_as_advised(saver):
    saver.size, saver.room = 10, 140
    lost = Cluster(saver)
    lost.save(1, 2)
    restored = Cluster.restored(saver)
    with pytest.raises(OSError, match="backup retire --delete"):
        restored.save(3)
    with pytest.raises(Refused, match="delete the files of the oldest backups"):
        retire_series(saver.place, lost.series.id, delete=True)
    for each in saver.place.glob("*T01*"):
        each.unlink()
    restored.save(4)
    assert retire_series(saver.place, lost.series.id, delete=True) == 1 and saver.hours("*") == [4, 4, 4]
