"""An empty member serves no empty database while its backups may be elsewhere, or on a share that is not mounted."""

import os
import time
from functools import partial

import pytest

from ostraka.admin import Catalog
from ostraka.errors import OstrakaError
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path) as running:
        yield running


def add_member(cluster, place):
    """A sole member whose file names a place for backups, as in a folder of `ostraka init`."""
    file = cluster.directory / "ostraka.yaml"
    file.write_text(f"backup-dir: {place}\nbackup-interval: 10s\n")
    return cluster.add(f"--config-file={file}")


def put_and_save(cluster, member, place):
    until(member.is_ready)
    cluster.client().put("key", "saved")
    until(lambda: place.exists() and any(not backup.is_empty for backup in Catalog(place).backups))


def reason_to_wait(cluster):
    time.sleep(10)
    with pytest.raises(OstrakaError):
        cluster.client().put("key", "too early")
    return cluster.run("doctor", code=1)


def restored(cluster, *choice):
    time.sleep(10)
    cluster.run("backup", "restore", *choice)
    return until(lambda: cluster.client().get("key")).value


def test_a_variable_replaces_the_place_in_the_file_also_after_a_lost_disk(cluster, tmp_path):
    member = add_member(cluster, tmp_path / "folder")
    start = partial(member.start, OSTRAKA_BACKUP_DIR=str(tmp_path / "share"))
    start()
    put_and_save(cluster, member, tmp_path / "share")
    member.lose_disk()
    start()
    assert restored(cluster, "--newest") == b"saved"


def test_an_empty_member_names_the_backups_in_the_place_that_a_variable_replaces(cluster, tmp_path):
    member = add_member(cluster, tmp_path / "folder")
    member.start()
    put_and_save(cluster, member, tmp_path / "folder")
    member.lose_disk()
    member.start(OSTRAKA_BACKUP_DIR=str(tmp_path / "share"))
    assert f"another setting names {tmp_path / 'folder'}, which has backups" in reason_to_wait(cluster)
    assert restored(cluster, tmp_path / "folder") == b"saved"


@pytest.mark.parametrize("mount_point", ["read-only", "read-only parent", "dangling link"])
def test_an_empty_member_waits_until_its_share_is_mounted(cluster, tmp_path, monkeypatch, mount_point):
    share = tmp_path / "share"
    place = share / "db" if mount_point == "read-only parent" else share
    member = add_member(cluster, place)
    member.start()
    put_and_save(cluster, member, place)
    member.lose_disk()
    unmounted = share.rename(tmp_path / "unmounted")
    if mount_point == "dangling link":
        share.symlink_to(tmp_path / "missing")
    else:
        share.mkdir()
    access = os.access  # The modes of a directory don't stop root.
    monkeypatch.setattr(os, "access", lambda path, mode, **how: str(path) != str(share) and access(path, mode, **how))
    member.start()
    assert f"{share} is no directory in which this user can write" in reason_to_wait(cluster)

    share.unlink() if share.is_symlink() else share.rmdir()
    unmounted.rename(share)
    monkeypatch.setattr(os, "access", access)
    assert restored(cluster, "--newest") == b"saved"


def test_doctor_reports_an_unusable_place_before_the_next_backup(cluster, tmp_path):
    share = tmp_path / "share"
    member = cluster.add(f"--backup-dir={share}", "--backup-interval=1h")
    member.start()
    until(lambda: share.exists() and Catalog(share).backups)
    time.sleep(10)
    assert "can't be used" not in cluster.run("doctor")

    unmounted = share.rename(tmp_path / "unmounted")
    share.symlink_to(tmp_path / "missing")
    time.sleep(10)
    assert f"{share} is no directory in which this user can write" in cluster.run("doctor", code=1)

    share.unlink()
    unmounted.rename(share)
    time.sleep(10)
    assert "can't be used" not in cluster.run("doctor")
