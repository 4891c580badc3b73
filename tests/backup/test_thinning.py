"""Thinning between two saves. tests/clusters/test_shared_space.py checks how many go."""

import time
from random import Random

import pytest

from ostraka.api import etcd
from ostraka.errors import NotExecuted
from ostraka.model.ids import SECOND
from ostraka.node.tasks.steps import Pause
from ostraka.server.backup.series_writer import SeriesWriter
from ostraka.server.backup.thinning import RETRY_INTERVAL
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.medium


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr("ostraka.backup.keeping.room.ACCOUNTING_TIME", 0)  # The free space does not follow the files.
    monkeypatch.setattr("ostraka.backup.keeping.room.MIN_GAIN", 0)  # So even these small backups go.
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
    for number in range(3):
        client.put("key", "")
        client.compact(client.put("key", Random(number).randbytes(100_000)).revision)
        time.sleep(7)
    return members


def take_room(member):
    member.machine.free_bytes = 1 << 30


def test_doctor_reports_a_thinning_by_a_member_that_has_never_saved(cluster):
    members = with_backups(cluster, 3)
    before = manifests(cluster)
    take_room(next(each for each in members if each.name not in {name[:2] for name in before}))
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
    take_room(member)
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
    take_room(member)
    until(lambda: len(starts) == 2, 30)
    assert starts[1] - starts[0] >= 3 * RETRY_INTERVAL / SECOND
