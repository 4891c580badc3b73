"""A member whose save hangs, beside one that can save."""

import time

import pytest

from ostraka.admin import Catalog
from ostraka.backup.chains import writer
from ostraka.backup.complete.locations import Directory
from ostraka.backup.etcd_file.contents import newest_pairs
from ostraka.database.commands import Put
from ostraka.server.process.backups.saver import ScheduledBackups
from tests.backup.chain_saver import ChainSaver, file_of
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """Two members that save each 10 s. Their times are shortened, since each virtual second costs CPU time."""
    monkeypatch.setattr("ostraka.backup.keeping.space.ACCOUNTING_TIME", 0)
    monkeypatch.setattr("ostraka.backup.complete.schedule.PROGRESS_INTERVAL", 1)
    monkeypatch.setattr("ostraka.server.backup.schedule.MIN_STALL_TIME", 0)
    monkeypatch.setattr("ostraka.server.monitoring.checks.BACKUP_GRACE", 0)
    with virtual_cluster(tmp_path) as cluster:
        cluster.place = tmp_path / "backups"
        flags = "--backup-incremental", "--backup-interval=10s", "--backup-keep=2"
        members = cluster.found(2, f"--backup-dir={cluster.place}", *flags)
        cluster.first, cluster.second = sorted(members, key=lambda member: member.status().member)
        until(lambda: saved(cluster.first))
        cluster.client().put("key", "1")
        yield cluster


def saved(member):
    return member.server.member.host.metrics.backups_saved


def delay(monkeypatch, cluster, method, wait):
    """Let the first member's saves call `wait` with the arguments of each call of this method of the location."""
    original = getattr(Directory, method)
    world = cluster.platform.world

    def delayed(location, *arguments):
        if world.process.machine is cluster.first.machine:
            wait(*arguments)
        return original(location, *arguments)

    monkeypatch.setattr(Directory, method, delayed)


def keys_of(backup):
    return {pair.key for pair in newest_pairs(file_of(backup))}


def test_another_member_saves_once_the_backup_is_overdue_and_the_hung_save_is_ended(cluster, monkeypatch):
    delay(monkeypatch, cluster, "upload", lambda *_: time.sleep(86_400))
    time.sleep(18)
    assert not saved(cluster.second), "the backup is not overdue yet"
    until(lambda: saved(cluster.second), 15)
    assert keys_of(Catalog(cluster.place).choose()) == {b"key"}
    until(lambda: "made no progress" in cluster.first.output(), 10)
    until(lambda: saved(cluster.second) == 2, 12)


@pytest.mark.slow
def test_a_slow_save_that_makes_progress_stays_the_only_one(cluster, monkeypatch):
    def slowly(chunks):
        for chunk in chunks:
            time.sleep(3)
            yield chunk

    def in_small_chunks(content, compressed=writer.compressed):
        whole = b"".join(compressed(content))
        return slowly(whole[len(whole) * part // 20 : len(whole) * (part + 1) // 20] for part in range(20))

    monkeypatch.setattr(writer, "compressed", in_small_chunks)
    until(lambda: saved(cluster.first) == 2)
    assert "overdue" in cluster.first.output() and not any(cluster.place.glob(f"{cluster.second}-*"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "ending"), [("upload", ""), ("create", ".unfinished"), ("create", ".json"), ("delete", ".unfinished")]
)
def test_a_save_that_wakes_up_beside_newer_backups_damages_none(cluster, monkeypatch, method, ending):
    def hang(name, *_):
        if name.endswith(ending):
            until(lambda: is_awake, 600)

    is_awake = False
    monkeypatch.setattr(ScheduledBackups, "abort", lambda *_: None)  # It wakes up just before its end.
    delay(monkeypatch, cluster, method, hang)
    until(lambda: saved(cluster.second), 60)
    cluster.client().put("later", "1")
    until(lambda: saved(cluster.second) == 2)
    newer = {backup.path for backup in Catalog(cluster.place).backups if cluster.second.name + "-" in backup.path}
    is_awake = True
    time.sleep(3)
    assert len(newer) == 2 and newer <= {backup.path for backup in Catalog(cluster.place).backups}
    for _ in range(2):
        catalog = Catalog(cluster.place)
        assert keys_of(catalog.choose()) == {b"key", b"later"}
        assert all(keys_of(backup) <= {b"key", b"later"} for backup in catalog.backups)  # Each can be restored.
        time.sleep(25)
    cluster.run("doctor")


def test_no_backup_continues_a_chain_that_a_hung_save_is_about_to_delete(tmp_path, monkeypatch):
    saver = ChainSaver(tmp_path, monkeypatch)
    saver.keep = 1
    saver.database.do(Put(b"key", b"1"))
    saver.save("a")
    newer = []

    def delete(location, name, delete=Directory.delete):
        if not name.endswith(".unfinished"):
            patch.undo()
            saver.keep = 100
            newer.append(saver.save("b"))
        delete(location, name)

    with monkeypatch.context() as patch:
        patch.setattr(writer, "MAX_LINKS", 1)  # It begins a new chain, so the old one can go.
        patch.setattr(Directory, "delete", delete)
        saver.save("a")
    assert keys_of(*newer) == {b"key"}
