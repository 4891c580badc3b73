"""The reserve file covers the rows that a start would write again, however small their entries in the log are."""

from __future__ import annotations

import random
import time

import pytest

from ostraka.api import etcd
from ostraka.server.tasks import disk_space
from ostraka.server.tasks.disk_space import RESERVE_FILE
from ostraka.storage.rocks import library as rocks_library
from tests.stores import needs_rocksdb
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium

VALUE = random.Random(1).randbytes(500_000)
REPEAT = etcd.RequestOp(request_put=etcd.PutRequest(key=b"k", ignore_value=True))
WRITES = {
    "put": lambda client: client.put("k", VALUE),
    "touch": lambda client: client.touch("k", ttl=600),
    "txn": lambda client: client.call("/etcdserverpb.KV/Txn", etcd.TxnRequest(success=[REPEAT])),
}


@pytest.fixture(params=[pytest.param("RocksDB", marks=needs_rocksdb), "SQLite"])
def cluster(request, tmp_path, monkeypatch):
    """A single member with one large value."""
    monkeypatch.setattr(rocks_library, "has_rocksdict", lambda: request.param == "RocksDB")
    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1)
        cluster.client().put("k", VALUE, ttl=600)
        time.sleep(5)  # The first flush is over.
        yield cluster


@pytest.mark.parametrize("command", WRITES)
def test_no_reply_overtakes_a_reserve_that_grows_slowly(cluster, command, monkeypatch):
    def extend_slowly(*arguments):
        time.sleep(0.1)
        extend(*arguments)

    extend = disk_space._extend_reserve
    monkeypatch.setattr(disk_space, "_extend_reserve", extend_slowly)
    [member], client = cluster.nodes, cluster.client()
    member.machine.sync_time = 0  # On a quick disk, the event loop syncs the log itself, and not behind the reserve.
    for count in range(1, 21):
        WRITES[command](client)
        assert (member.data / RESERVE_FILE).stat().st_size > 3 * count * len(VALUE)


def test_large_rows_of_small_entries_are_flushed_before_they_outgrow_the_reserve(cluster):
    [member], client = cluster.nodes, cluster.client()
    for _ in range(90):
        client.touch("k", ttl=600)
    time.sleep(2)
    assert member.call(member.server.host.store.replay_size) < 20 << 20
