"""Thinning between two saves. tests/clusters/test_shared_space.py checks how many go."""

import tempfile
import time
from random import Random

import pytest

from ostraka.api import etcd
from ostraka.errors import NotExecuted
from ostraka.model.ids import SECOND
from ostraka.node.tasks.steps import Pause
from ostraka.server.backup.pruning import RETRY_INTERVAL
from ostraka.server.backup.series_writer import SeriesWriter
from ostraka.server.tasks.disk_space import RECOVERED_FREE_BYTES
from ostraka.storage.rocks.files import Compactor
from tests.stores import HAS_ROCKSDB, STORE
from tests.virtual.cluster import until, virtual_cluster
from tests.virtual.system.machines import Volume, bytes_in

pytestmark = pytest.mark.medium

GRACE_PERIOD = 20  # Seconds.


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "TemporaryFile", tempfile.NamedTemporaryFile)  # A volume counts only named files.
    for module in ("backup.pruning", "tasks.recent_files"):
        monkeypatch.setattr(f"ostraka.server.{module}.GRACE_PERIOD", GRACE_PERIOD * SECOND)
    # The room for merges varies by more than these small backups can free.
    monkeypatch.setattr(Compactor if HAS_ROCKSDB else STORE, "backlog", lambda _: 0)
    with virtual_cluster(tmp_path) as cluster:
        cluster.place = tmp_path / "backups"
        yield cluster


def manifests(cluster):
    return {each.name for each in cluster.place.glob("*.manifest.json")}


def with_backups(cluster, size):
    """An idle cluster with several full backups."""
    flags = f"--backup-dir={cluster.place}", "--backup-incremental", "--backup-interval=3s", "--backup-retention=7d"
    members = cluster.found(size, *flags)
    client = cluster.client()
    for number in range(4):
        client.put("key", "")
        client.compact(client.put("key", Random(number).randbytes(100_000)).revision)
        time.sleep(7)
    cluster.run("defrag")  # Only files count as data.
    return members


def take_room(cluster, member, left=-1000):
    """Let another program fill the member's disk. `left`: the bytes beyond the margin that puts need."""
    volume = Volume(40 << 30, [cluster.place, member.data / "table"])
    volume.other_bytes = volume.free() - RECOVERED_FREE_BYTES - left
    member.machine.volumes = [volume]
    volume.has = lambda path: True  # The log is on it, too, but its growth does not count.
    return volume


def test_a_warning_of_doctor_deletes_nothing(cluster):
    [member] = with_backups(cluster, 1)
    before = manifests(cluster)
    take_room(cluster, member, left=400 << 20)
    time.sleep(GRACE_PERIOD + 10)
    cluster.client().put("key", "")
    until(lambda: manifests(cluster) - before, 10)
    assert before < manifests(cluster)
    assert "nearly full" in cluster.run("doctor", code=None)


@pytest.mark.slow
def test_a_shortage_that_threatens_no_put_deletes_backups_only_if_it_persists(cluster):
    """For example, `undo --backup` has temporary files on the disk."""
    [member] = with_backups(cluster, 1)
    before = manifests(cluster)
    for _ in range(2):
        volume = take_room(cluster, member, left=50_000)
        cluster.client().put("small", "")
        time.sleep(0.6 * GRACE_PERIOD)
        volume.other_bytes = 0
        time.sleep(2)
    assert before < manifests(cluster)
    take_room(cluster, member, left=10_000)
    time.sleep(GRACE_PERIOD + 10)
    assert before - manifests(cluster)


@pytest.mark.slow
def test_temporary_files_delete_no_backup_for_a_history_that_would_stay(cluster, monkeypatch):
    """They leave less room than the data has grown. That starts an early compaction, which finds nothing to drop."""
    monkeypatch.setattr("ostraka.server.tasks.disk_space.MIN_CHECK_INTERVAL", SECOND)
    [member] = with_backups(cluster, 1)
    volume = Volume(64 << 20, [cluster.place, member.data / "table"])
    volume.has = lambda path: True
    member.machine.volumes = [volume]
    member.stop()  # Its margins follow the volume's size at the start.
    cluster.start()
    client = cluster.client()
    for number in range(8):
        client.put(f"new {number}", Random(number).randbytes(1 << 20))
    cluster.run("defrag")
    time.sleep(7)
    before = manifests(cluster)
    volume.other_bytes = volume.free() - volume.size // 8 - (2 << 20)
    time.sleep(0.6 * GRACE_PERIOD)
    assert manifests(cluster) == before
    until(lambda: before - manifests(cluster), GRACE_PERIOD)


def with_history(cluster, monkeypatch, size, left):
    """A small disk with backups, and 8 MiB of history. `left`: the free space beyond the margin, as a multiple of data.

    The member has run for longer than the grace period. Returns its volume, and the history's first revision.
    """
    monkeypatch.setattr("ostraka.server.tasks.disk_space.MIN_CHECK_INTERVAL", SECOND // 2)
    monkeypatch.setattr("ostraka.server.tasks.snapshot_headroom.RETRY_INTERVAL", 2 * SECOND)
    members = with_backups(cluster, size)
    member = members[0]
    volume = Volume(96 << 20, [cluster.place, member.data / "table"])
    volume.has = lambda path: True
    member.machine.volumes = [volume]
    for each in members:
        each.stop()  # The margins follow the volume's size at the start.
        each.flags += ["--keep-history=24h", "--backup-interval=1h"]
    cluster.start()
    client = cluster.client()
    revisions = [client.put(f"{number % 4}", Random(number).randbytes(1 << 20)).revision for number in range(12)]
    client.put("small", "")  # On SQLite, the first small row beside a large one rewrites that, which grows the file.
    cluster.run("defrag")
    volume.data = bytes_in(member.data / "table")
    volume.other_bytes = volume.free() - volume.size // 8 - int(left * volume.data)
    time.sleep(GRACE_PERIOD + 5)
    return volume, revisions[0]


@pytest.mark.slow
@pytest.mark.parametrize(("size", "left"), [(1, 1.3), (3, 2.2)], ids=["for_headroom", "for_a_snapshot"])
def test_temporary_files_cost_neither_a_backup_nor_history_unless_they_stay(cluster, monkeypatch, size, left):
    """They are as large as the data, like those of `undo --backup` or `backup verify`. Clients keep writing."""
    volume, first = with_history(cluster, monkeypatch, size, left)
    client, before = cluster.client(), manifests(cluster)
    volume.other_bytes += volume.data
    for _ in range(int(0.7 * GRACE_PERIOD)):
        client.put("small", "")
        time.sleep(1)
    assert manifests(cluster) == before
    assert client.get("0", revision=first)
    until(lambda: before - manifests(cluster), GRACE_PERIOD)


@pytest.mark.slow
def test_a_runaway_beside_temporary_files_does_not_wait_for_them(cluster, monkeypatch):
    volume, _ = with_history(cluster, monkeypatch, 1, 1.3)
    client, before = cluster.client(), manifests(cluster)
    volume.other_bytes += volume.data
    for number in range(int(0.7 * GRACE_PERIOD)):
        client.put("0", Random(number).randbytes(200_000))
        time.sleep(1)
    assert before - manifests(cluster)


@pytest.mark.slow
def test_an_earlier_shortage_does_not_count_for_temporary_files(cluster, monkeypatch):
    """Backups leave less space than the member waits for, since they count obsolete rows as free."""
    monkeypatch.setattr("ostraka.server.rpc.space.Space.live_size", lambda space: int(0.92 * space.state_size()))
    volume, _ = with_history(cluster, monkeypatch, 1, 1.15)
    before = manifests(cluster)
    volume.other_bytes += volume.data // 4
    time.sleep(0.7 * GRACE_PERIOD)
    assert manifests(cluster) == before
    until(lambda: before - manifests(cluster), GRACE_PERIOD)


@pytest.mark.slow
def test_obsolete_rows_go_before_any_backup(cluster, monkeypatch):
    monkeypatch.setattr("ostraka.server.tasks.disk_space.RESERVE_BYTES", 1)  # With less room, it rewrites anyway.
    [member] = with_backups(cluster, 1)
    client = cluster.client()
    for number in range(120):
        revision = client.put(f"{number % 20}", Random(number).randbytes(50_000)).revision
    time.sleep(7)
    cluster.run("defrag")
    client.compact(revision - 50)
    time.sleep(7)
    before, size = manifests(cluster), bytes_in(member.data / "table")
    take_room(cluster, member, left=size * 3 // 4)
    time.sleep(GRACE_PERIOD + 10)
    assert manifests(cluster) == before
    assert bytes_in(member.data / "table") < 0.8 * size


@pytest.mark.slow
def test_doctor_reports_a_thinning_by_a_member_that_has_never_saved(cluster):
    members = with_backups(cluster, 3)
    before = manifests(cluster)
    take_room(cluster, next(each for each in members if each.name not in {name[:2] for name in before}))
    until(lambda: manifests(cluster) < before, 10)
    time.sleep(10)
    assert "give --backup-dir more room" in cluster.run("doctor", code=None)


def test_no_backup_goes_while_the_data_may_be_wrong(cluster):
    [member] = with_backups(cluster, 1)
    client, before = cluster.client(), manifests(cluster)

    def alarm(action):
        request = etcd.AlarmRequest(action=action, memberID=client.members()[0].id, alarm="CORRUPT")
        client.call("/etcdserverpb.Maintenance/Alarm", request)

    alarm("ACTIVATE")
    take_room(cluster, member)
    time.sleep(20)
    assert manifests(cluster) == before
    alarm("DEACTIVATE")
    until(lambda: before - manifests(cluster), 10)


def test_a_slow_attempt_that_fails_is_followed_by_a_pause(cluster, monkeypatch):
    """Early compaction waits for the end of an attempt. Without a pause, it might never see one."""
    starts = []

    def preview(series):
        starts.append(time.monotonic())
        yield Pause(2 * RETRY_INTERVAL)
        raise NotExecuted("the directory has not answered")

    [member] = with_backups(cluster, 1)
    monkeypatch.setattr(SeriesWriter, "preview", preview)
    take_room(cluster, member)
    until(lambda: len(starts) == 2, 30)
    assert starts[1] - starts[0] >= 3 * RETRY_INTERVAL / SECOND
