"""The choice among the backups in a location."""

from __future__ import annotations

import json
import shutil
from datetime import timedelta
from hashlib import sha256

import msgspec
import pytest
from msgspec import UNSET

from ostraka.admin import Catalog
from ostraka.backup.complete.manifest import MANIFEST, Origin
from ostraka.cli.__main__ import main
from ostraka.cli.backup.progress import TERMINAL
from ostraka.cli.times import past_time
from ostraka.errors import Corruption, NotExecuted, Refused
from tests.backup.saver import MIDNIGHT


def chosen(saver, before=None, **options):
    """The hour of the chosen backup."""
    return Catalog(saver.place).choose(before=before and MIDNIGHT + timedelta(hours=before), **options).began.hour


def test_neither_a_new_cluster_nor_a_wrong_clock_has_saved_the_newest_backup(saver):
    saver.save(1, 2, 10**7)
    saver.is_empty, saver.origin = True, Origin("b2")
    saver.save(3, disk="new")
    assert chosen(saver) == 2


def test_a_time_chooses_the_last_backup_that_had_ended(saver):
    saver.save(1, 2)
    assert [chosen(saver, before) for before in (1.5, 2, 2.01, 2.5)] == [1, 1, 1, 2]
    with pytest.raises(Refused, match="the oldest one has ended at 2025-01-31 01:01"):
        chosen(saver, 1)


def test_the_loss_of_a_restore_counts_from_the_beginning_of_its_backup(saver):
    saver.save(1)
    backup = Catalog(saver.place).choose()
    assert backup._shown_end() == "2025-01-31 01:01:00 UTC"
    assert backup._shown_loss() == "writes after 2025-01-31 01:00:00 UTC may be lost"


def test_a_time_shows_the_age_even_of_a_single_backup(saver, capsys):
    saver.save(1)
    [path] = saver.place.glob("*.manifest.json")
    Catalog(path).choose(before=past_time("1s"), reporter=TERMINAL)
    assert "which has ended at 2025-01-31 01:01" in capsys.readouterr().err
    assert main(["backup", "list", str(saver.place.parent)]) == 1
    shown = capsys.readouterr()
    assert not shown.out and "subfolders are not searched" in shown.err


def test_a_whole_backup_comes_before_a_newer_incomplete_one(saver, capsys):
    saver.save(1)
    saver.failure = NotExecuted("no leader")
    with pytest.raises(NotExecuted):
        saver.save(2)
    assert chosen(saver, 1.5, reporter=TERMINAL) == 1 and "warning" not in capsys.readouterr().err
    with pytest.raises(Refused, match="lacks the keyspace orders") as refusal:
        chosen(saver)
    [older] = saver.place.glob("*.manifest.json")
    assert f"give {older};" in str(refusal.value) and Catalog(older).choose().began.hour == 1


def test_a_script_must_confirm_a_manual_backup_beside_newer_ones(saver, capsys):
    saver.save(1, 2)
    first, second = sorted(saver.place.glob("*.manifest.json"))
    shutil.copy(first, saver.place / MANIFEST)
    assert main(["backup", "restore", str(saver.place), "--endpoints=unix://never-called", "--timeout=0.1"]) == 1
    shown = capsys.readouterr().err
    assert f"{second} is newer" in shown and "add --yes" in shown
    with pytest.raises(Refused, match=f"{second} is newer"):
        chosen(saver)
    assert Catalog(saver.place / MANIFEST).choose().began.hour == 1


def test_a_begun_backup_is_continued_beside_a_new_branch_unless_an_option_excludes_it(saver):
    def continued(**options):
        return Catalog(saver.place)._continue_or_choose(source, TERMINAL, **options).began.hour

    saver.save(1, 2)
    source = Catalog(saver.place).choose()._source
    saver.origin = Origin("b2")
    saver.save(3, disk="rehearsal")
    assert (continued(), continued(cluster="b2")) == (2, 3)
    assert continued(cluster="a1", before=MIDNIGHT + timedelta(hours=1.5)) == 1


@pytest.mark.parametrize("member", ["a", "b"])
def test_the_user_chooses_between_two_clusters(saver, member, capsys):
    saver.save(1, 2)
    saver.origin = Origin("b2")
    saver.save(3, member=member, disk="rehearsal")
    for before in (None, 2.5):
        with pytest.raises(Refused, match=r"several clusters.*--from-cluster"):
            chosen(saver, before)
    assert (chosen(saver, cluster="0A1"), chosen(saver, cluster="b2")) == (2, 3)
    with pytest.raises(Refused, match="only of a1, b2"):
        chosen(saver, cluster="c3")
    assert main(["backup", "list", str(saver.place), "-o", "json"]) == 0
    listed = json.loads(capsys.readouterr().out)
    assert [each["cluster"] for each in listed] == ["a1", "a1", "b2"]
    assert Catalog(saver.place).choose(cluster="a1", before=past_time(listed[1]["ended"])).began.hour == 2
    assert Catalog(listed[0]["manifest"]).choose().began.hour == 1


@pytest.mark.parametrize("origin", [Origin("a1"), UNSET], ids=["equal ids", "saved by 0.4.0"])
@pytest.mark.parametrize("has_copied_disks", [False, True])
def test_descent_tells_clusters_apart_if_ids_do_not(saver, tmp_path, origin, has_copied_disks):
    saver.origin = origin
    saver.save(1)
    if has_copied_disks:
        shutil.copy(tmp_path / "disk", tmp_path / "rehearsal")
    saver.save(2)
    saver.save(3, disk="rehearsal")
    with pytest.raises(Refused, match=r"several clusters.*give the path of a manifest"):
        chosen(saver)


def test_an_upgrade_and_the_members_of_pbft_are_one_cluster(saver):
    saver.origin = UNSET
    saver.save(1)
    saver.origin = Origin("a1")
    saver.save(2)
    saver.save(3, member="b", disk="other")
    assert (chosen(saver), chosen(saver, 1.5, cluster="a1")) == (3, 1)
    saver.origin = Origin("b2")
    saver.save(4, disk="restored")
    assert chosen(saver, cluster="b2") == 4
    with pytest.raises(Refused, match="no backup is old enough"):
        chosen(saver, 1.5, cluster="b2")


@pytest.mark.parametrize(("old", "new"), [('"a1"', '"a2"'), ('"orders"', '"others"'), ("{", "")])
def test_a_damaged_manifest_is_not_passed_over(saver, old, new):
    saver.save(1, 2)
    [path] = saver.place.glob("*T02*.manifest.json")
    path.write_text(path.read_text().replace(old, new))
    with pytest.raises(Corruption, match=path.name):
        chosen(saver)
    assert chosen(saver, 1.5) == 1 and main(["backup", "list", str(saver.place)]) == 1


def test_the_digest_of_a_manifest_is_right_for_releases_that_ignore_its_origin(saver):
    saver.save(1)
    fields = json.loads(next(saver.place.glob("*.manifest.json")).read_text())
    assert fields.pop("origin") and fields.pop("upkeep")
    assert fields["sha256"] == sha256(msgspec.json.encode(fields | {"sha256": ""})).hexdigest()
