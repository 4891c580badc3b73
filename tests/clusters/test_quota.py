"""The quota of a member, as etcd's tests of the alarm use it."""

from __future__ import annotations

import asyncio
import os
import re
import time
from contextlib import suppress
from pathlib import Path

import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.client import AsyncClient, Client
from ostraka.errors import NoSpace
from ostraka.harness.cluster import SERVE, Cluster
from tests.timeouts import FOR_BULK_WORK

pytestmark = pytest.mark.medium


MAINTENANCE = "/etcdserverpb.Maintenance/"


def member(directory: Path, quota: int) -> Cluster:
    """Like etcd, it keeps its history. An early compaction could make room at any moment."""
    return Cluster(
        directory, 1, command=SERVE, flags=(f"--quota-backend-bytes={quota}", "--auto-compaction-retention=0")
    )


def test_compressible_data_fills_the_quota_and_compaction_makes_room(tmp_path):
    """The steps of etcd's TestAlarm."""
    quota = 13 * 4096
    with member(tmp_path, quota) as cluster:
        cluster.start()
        with Client(cluster.endpoints, timeout=FOR_BULK_WORK) as client:
            for _ in range(2):
                accepted = 0
                with pytest.raises(NoSpace):
                    while accepted < 100:
                        revision = client.put("key", b"b" * 4096).revision
                        accepted += 1
                assert 3 <= accepted < 13
                (alarm,) = client.call(MAINTENANCE + "Alarm", etcd.AlarmRequest()).alarms
                status = client.call(MAINTENANCE + "Status", etcd.StatusRequest())
                assert status.dbSize >= status.dbSizeInUse > accepted * 4096
                with pytest.raises(NoSpace):
                    client.put("small", "")
                client.call("/etcdserverpb.KV/Compact", etcd.CompactionRequest(revision=revision, physical=True))
                client.call(MAINTENANCE + "Defragment", etcd.DefragmentRequest())
                disarm = etcd.AlarmRequest(action="DEACTIVATE", memberID=alarm.memberID, alarm=alarm.alarm)
                client.call(MAINTENANCE + "Alarm", disarm)
                client.put("small", "")


def test_writes_that_come_together_do_not_exceed_the_quota(tmp_path):
    async def write(endpoints: list[str]) -> list[object]:
        async with AsyncClient(endpoints, timeout=FOR_BULK_WORK) as client:
            puts = [client.put(f"{number}", bytes(100_000)) for number in range(60)]
            return await asyncio.gather(*puts, return_exceptions=True)

    with member(tmp_path, 1 << 20) as cluster:
        cluster.start()
        refused = sum(isinstance(each, NoSpace) for each in asyncio.run(write(cluster.endpoints)))
        assert 50 <= refused <= 55


def test_failed_transactions_do_not_fill_the_quota(tmp_path):
    """Each is admitted with its size, but adds no data."""
    compare = etcd.Compare(key=b"missing", target="VERSION", version=1)
    put = etcd.RequestOp(request_put=etcd.PutRequest(key=b"k", value=bytes(10_000)))
    with member(tmp_path, 100_000) as cluster:
        cluster.start()
        with Client(cluster.endpoints, timeout=FOR_BULK_WORK) as client:
            for _ in range(50):
                client.call("/etcdserverpb.KV/Txn", etcd.TxnRequest(compare=[compare], success=[put]))
            client.put("key", bytes(10_000))


def fill_and_follow_the_advice(cluster, client, capsys, keyspace=""):
    """Fill the quota with two prefixes, delete the larger one, and run the commands of `ostraka doctor`."""
    where = f"--endpoints={cluster.endpoints[0]}"
    with pytest.raises(NoSpace):
        for number in range(10_000):
            client.put(f"/app/{'logs' if number % 4 else 'users'}/{number}", os.urandom(10_000))
    shown = ""
    for _ in attempts():
        main(["doctor", where])
        if "/app/logs/" in (shown := " ".join(capsys.readouterr().out.split())):
            break
    assert shown.index("'/app/logs/'") < shown.index("'/app/users/'")
    client.delete(prefix="/app/logs/")
    commands = re.findall(r"`ostraka (compaction.*?)`", shown)
    assert any(keyspace in each for each in commands)
    for command in commands:
        assert main([*command.split(), where]) == 0
    for _ in attempts():
        with suppress(NoSpace):
            return client.put("after", "")


def attempts():
    deadline = time.monotonic() + FOR_BULK_WORK
    while time.monotonic() < deadline:
        yield
        time.sleep(0.3)
    pytest.fail("it has not happened in time")


@pytest.mark.slow
def test_a_full_quota_names_the_prefixes_of_a_sharded_keyspace(tmp_path, capsys):
    with member(tmp_path, 4 << 20) as cluster:
        cluster.start()
        assert main(["keyspace", "create", "shop", "--sharded", "--endpoints", *cluster.endpoints]) == 0
        with Client(cluster.endpoints, keyspace="shop", timeout=FOR_BULK_WORK) as client:
            fill_and_follow_the_advice(cluster, client, capsys, "shop")


@pytest.mark.slow
def test_a_member_that_replays_an_earlier_full_quota_raises_no_alarm(tmp_path, capsys):
    flags = f"--quota-backend-bytes={4 << 20}", "--auto-compaction-retention=0"
    with Cluster(tmp_path, 3, command=SERVE, flags=flags) as cluster:
        cluster.start()
        late = cluster.nodes[2]
        late.kill()
        with Client(cluster.endpoints[:1], timeout=FOR_BULK_WORK) as client:
            fill_and_follow_the_advice(cluster, client, capsys)
            for number in range(30):
                client.put(f"/app/new/{number}", os.urandom(10_000))
        cluster.launch(late)
        cluster.await_ready()
        with Client([late.endpoint], timeout=FOR_BULK_WORK) as client:
            for _ in attempts():
                client.put("after", "")
                if client.call(MAINTENANCE + "Status", etcd.StatusRequest()).dbSizeInUse < 3 << 20:
                    break
        assert "puts are refused" not in late.output()
