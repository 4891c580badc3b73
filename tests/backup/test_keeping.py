"""Scheduled backups in whole clusters: idle ones, failing deletions, and saves that outlast the history."""

import shutil
import time
from collections import Counter
from random import Random
from types import SimpleNamespace

import pytest

from ostraka.admin import Catalog
from ostraka.backup.chains.spool import Spool
from ostraka.backup.chains.stream import KEYS, Header, Page
from ostraka.backup.complete.links import position_of
from ostraka.backup.complete.locations import Directory
from ostraka.backup.etcd_file.contents import newest_pairs
from ostraka.backup.keeping.space import MIN_FREE_BYTES
from tests.advice.data import check_data, store_data
from tests.backup.chain_saver import file_of
from tests.backup.saver import usage
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium


INTERVAL = 3


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr("ostraka.backup.keeping.space.ACCOUNTING_TIME", 0)  # The free space does not follow the files.
    with virtual_cluster(tmp_path) as cluster:
        cluster.place = tmp_path / "backups"
        cluster.flags = f"--backup-dir={cluster.place}", "--backup-incremental", f"--backup-interval={INTERVAL}s"
        yield cluster


def settled(cluster):
    """The manifests, once the last change is saved."""
    time.sleep(2 * INTERVAL + 1)
    return set(cluster.place.glob("*.manifest.json"))


@pytest.mark.slow
def test_an_idle_cluster_starts_no_process_and_writes_nothing_but_misses_no_change(cluster, monkeypatch):
    members = cluster.found(3, *cluster.flags, "--backup-retention=7d")
    cluster.run("keyspace", "create", "shop", "--sharded", "--groups=1")
    time.sleep(10)
    before, index = settled(cluster), members[0].server.member.group.applied
    with monkeypatch.context() as patch:
        patch.setattr(cluster.platform.world, "new_process", None)
        time.sleep(70)  # A backup would be overdue now.
    assert settled(cluster) == before and members[0].server.member.group.applied == index
    cluster.run("doctor")
    for change in (
        "put a 1",
        "put a 1 --keyspace=shop",
        "lease grant 600",
        "lease grant 600 --keyspace=shop",
        "role add reader",
    ):
        cluster.run(*change.split())
        after = settled(cluster)
        assert before < after, change
        before = after
    (cluster.place / Catalog(cluster.place).choose()._manifest.parts[0].file).unlink()
    assert before < settled(cluster)
    Catalog(cluster.place).choose().verify()


@pytest.mark.slow
def test_an_idle_cluster_still_saves_now_and_then_and_always_if_it_has_a_bucket(cluster, monkeypatch):
    monkeypatch.setattr("ostraka.server.backup.schedule.IDLE_INTERVAL", 30)
    cluster.found(1, *cluster.flags, "--backup-retention=7d")
    before = settled(cluster)
    time.sleep(30)
    assert len(settled(cluster) - before) == 1
    cluster.run("bucket", "create", "cart", "--type=set")
    time.sleep(10)
    before = settled(cluster)
    cluster.client().bucket("cart").set("ann").add("book")
    assert before < settled(cluster)


def test_a_restart_of_an_idle_cluster_makes_no_backup_overdue(cluster):
    [member] = cluster.found(1, *cluster.flags, "--backup-retention=7d")
    time.sleep(90)
    member.stop()
    cluster.start()
    time.sleep(70)
    cluster.run("doctor")
    assert "overdue" not in member.output()


def test_a_file_that_needs_room_is_measured_and_then_saved(cluster, monkeypatch):
    def free_up(*_):
        member.machine.free_bytes = member.machine.disk_bytes // 2
        return 1 << 30

    def upload_to_full_disk(place, name, pieces, upload=Directory.upload):
        stem = name.partition(".")[0]
        attempts[stem] += 1
        if attempts[stem] == 1:
            member.machine.free_bytes = 100 << 20
        upload(place, name, pieces)

    [member] = cluster.found(1)
    store_data(lambda command: cluster.run(*command.split()), "--replicas 1")
    member.stop()
    attempts = Counter()
    monkeypatch.setattr(Directory, "upload", upload_to_full_disk)
    monkeypatch.setattr("ostraka.backup.keeping.retention.Retention.free_up", free_up)
    monkeypatch.setattr("ostraka.backup.keeping.retention.Retention.spare_size", lambda *_: 1 << 30)
    # Otherwise, this would free the space first.
    monkeypatch.setattr("ostraka.backup.keeping.space.BackupSpace.yield_to_member", lambda _: None)
    monkeypatch.setattr("ostraka.admin.backup.scheduled_saves.READ_AHEAD_BYTES", 0)
    member.start(*cluster.flags, "--backup-interval=1m")
    until(lambda: settled(cluster))
    assert list(attempts.values()) == [2, 2, 2]
    member.lose_disk()
    member.start()
    cluster.run("backup", "restore", cluster.place)
    check_data(lambda command: cluster.run(*command.split()))


def test_a_plain_file_of_a_bucket_that_cannot_fit_deletes_no_backup(cluster, monkeypatch):
    def disk_usage(path, usual=shutil.disk_usage):
        if str(path) != str(cluster.place):
            return usual(path)
        return usage(total=MIN_FREE_BYTES + room, free=MIN_FREE_BYTES + room - used())

    def used():
        return sum(each.stat().st_size for each in cluster.place.iterdir())

    [member] = cluster.found(1, f"--backup-dir={cluster.place}", f"--backup-interval={INTERVAL}s")
    time.sleep(4 * INTERVAL)
    member.stop()
    before = settled(cluster)
    room = 3 * used()
    member.start("--backup-dir=")
    until(member.is_ready)
    cluster.run("bucket", "create", "cart", "--type=set")
    cart = cluster.client().bucket("cart")
    for key in range(40):
        cart.set(str(key)).add("x" * (room // 30))
    member.stop()
    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    member.start()
    until(lambda: "make room" in member.output())
    assert len(before) > 2 and set(cluster.place.glob("*.manifest.json")) == before


@pytest.mark.medium
def test_no_backup_goes_for_another_programs_files(cluster):
    [member] = cluster.found(1, *cluster.flags, "--backup-retention=7d")
    client, backups = cluster.client(), set()
    tenth = member.machine.disk_bytes // 10
    for number, free in enumerate([tenth + 100_000, tenth + 10_000, tenth, tenth - 10_000, 1 << 30]):
        member.machine.free_bytes = free
        client.put("key", Random(number).randbytes(20_000))
        assert backups < (backups := settled(cluster))
    member.machine.free_bytes = 100 << 20  # The member needs this itself, and all backups together are far smaller.
    client.put("key", "value")
    assert settled(cluster) == backups and "deleting old backups would not help" in member.output()


@pytest.mark.slow
def test_an_emptied_location_is_a_finding_although_another_member_takes_over(cluster):
    members = cluster.found(3, *cluster.flags, "--backup-retention=7d")
    [first] = {each.name[:2] for each in settled(cluster)}
    [saver] = [each for each in members if each.name == first]
    saver.stop()
    shutil.rmtree(cluster.place)
    cluster.client().put("a", "1")
    until(lambda: settled(cluster))
    saver.flags.append("--backup-interval=1h")  # So it saves none itself.
    cluster.start()
    until(lambda: "the backups reach back only" in cluster.run("doctor", code=None), 20)
    assert first not in {each.name[:2] for each in cluster.place.iterdir()}


def test_deletions_that_fail_are_a_finding(cluster, monkeypatch):
    def refuse(place, name):
        raise PermissionError("read-only")

    cluster.found(1, *cluster.flags, "--backup-keep=1")
    with monkeypatch.context() as patch:
        patch.setattr(Directory, "delete", refuse)
        time.sleep(15)
        assert "old backups can't be deleted: read-only" in cluster.run("doctor", code=1)
    time.sleep(15)
    cluster.run("doctor")


@pytest.mark.slow
@pytest.mark.parametrize("spools", [True, False])
def test_a_full_backup_that_outlasts_a_clients_compaction_is_continued(cluster, monkeypatch, spools):
    def slow_upload(place, name, pieces, upload=Directory.upload):
        upload(place, name, pieces)
        time.sleep(0 if position_of(name) else 10)

    [member] = cluster.found(1)
    cluster.run("keyspace", "create", "shop", "--sharded", "--groups=1")
    clients = cluster.client(), cluster.client(keyspace="shop")
    for each in clients:
        each.put("z", Random(0).randbytes(100_000))
    monkeypatch.setattr(Directory, "upload", slow_upload)
    monkeypatch.setattr("ostraka.admin.backup.scheduled_saves.SPOOL_INTERVAL", 3)
    if not spools:
        monkeypatch.setattr(Spool, "add", lambda *arguments: list(arguments[-1]))
    member.stop()
    member.start(*cluster.flags)
    until(member.is_ready)
    revisions = []
    for second in range(40):
        revisions.append([each.put(f"k{second}", "v").revision for each in clients])
        for each, revision in zip(clients, revisions[-9], strict=True) if second >= 8 else ():
            each.delete(f"k{second // 2}")
            each.compact(revision)
        time.sleep(1)
    assert (len(list(cluster.place.glob("*-0.zst"))) == 2) == spools
    if spools:
        settled(cluster)
        backup = Catalog(cluster.place).choose()
        for number, client in enumerate(clients):
            saved = {each.key: each.mod_revision for each in newest_pairs(file_of(backup, number))}
            assert saved == {each.key: each.mod_revision for each in client.get_prefix("").kvs}
        assert not list(member.data.glob("saved-backups/spool/*"))


@pytest.mark.slow
def test_members_of_pbft_skip_unchanged_backups_too(cluster):
    keys = cluster.directory / "keys"
    members = [cluster.add(*cluster.flags, "--backup-retention=7d", "--consensus=pbft") for _ in range(4)]
    cluster.run("keys", "init", keys, *members)
    founders = ",".join(f"{each}={each.peer_url}" for each in members)
    for each in members:
        each.start(
            f"--node-key={keys}/{each}.key", f"--cluster-keys={keys}/cluster.pub", f"--initial-cluster={founders}"
        )
    cluster.start()
    time.sleep(5)
    before = settled(cluster)
    assert settled(cluster) == before
    cluster.client().put("a", "1")
    assert {each.name[:2] for each in settled(cluster) - before} == {"n1", "n2", "n3", "n4"}


def test_the_changes_during_a_save_leave_most_of_the_disk_to_the_member(tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=100_000))
    spool = Spool(tmp_path / "spool", [])
    pages = [Page(KEYS, [(b"key", Random(0).randbytes(15_000))])]
    spool.add("default", 1, Header(2, 0), pages)
    with pytest.raises(OSError, match="has no room for the changes"):
        spool.add("default", 2, Header(3, 0), pages)
    assert len(spool.added) == 1
