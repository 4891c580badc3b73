"""A client stays away from a node in quarantine, unless the client's only other endpoint hangs."""

import time

import pytest

from ostraka.api import etcd
from ostraka.api.services import DEGRADED
from ostraka.client.connections.outliers import MEMBER_LIST
from ostraka.transport.http2.errors import Status
from tests.virtual.calls import Connection
from tests.virtual.cluster import until, virtual_cluster

pytestmark = pytest.mark.slow


MAX_DELAY = 5  # Virtual seconds. The silent connection is closed only after ten seconds.


def is_in_quarantine(node):
    connection = Connection(node)
    outcomes = connection.call(MEMBER_LIST, etcd.MemberListRequest())
    return DEGRADED in connection.until(lambda: outcomes)[0].trailers


def put_in_quarantine(node):
    for _ in range(3):  # Each relapse doubles the quarantine time.
        until(lambda: not is_in_quarantine(node))
        node.pause()
        time.sleep(4)
        node.resume()
        until(lambda: is_in_quarantine(node))
    time.sleep(3)


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        cluster.found(3)
        yield cluster


def test_a_watch_leaves_a_silent_member_for_one_in_quarantine(cluster):
    own, other, third = cluster.nodes
    other.stop()
    with cluster.client(own, other).watch("a") as watch:
        cluster.start()
        put_in_quarantine(other)
        own.pause()
        began = time.monotonic()
        cluster.client(cluster.leader(other, third)).put("a", "1")
        assert next(watch).value == b"1"
        assert time.monotonic() - began < MAX_DELAY and is_in_quarantine(other)


def test_reads_go_to_a_member_in_quarantine_only_if_the_other_one_is_silent(cluster):
    own, other, _ = cluster.nodes
    client, own_id = cluster.client(own, other), own.status().member
    client.put("a", "1")
    put_in_quarantine(other)
    other.pause()
    for _ in range(2):  # One of the reads stalls, so the client leaves the paused member.
        client.get("a")
    other.resume()
    for _ in range(20):
        time.sleep(0.5)
        assert client.status().member == own_id
    own.pause()
    began = time.monotonic()
    assert client.get("a").value == b"1"
    assert time.monotonic() - began < MAX_DELAY and is_in_quarantine(other)


def test_a_client_returns_to_a_data_node_only_after_its_quarantine(cluster):
    """The data node forwards the client's probes to a member, which is healthy."""
    member, data_node = cluster.nodes[0], cluster.join()
    cluster.run("keyspace", "create", "orders", "--sharded", "--groups=3")
    client = cluster.client(member, data_node, keyspace="orders")
    client.put("a", "1")
    reads = data_node.server.member.stats_of("/etcdserverpb.KV/Range").handled

    def reads_at_data_node():
        before = reads[Status.OK]
        for _ in range(20):
            time.sleep(0.5)
            assert client.get("a").value == b"1"
        return reads[Status.OK] - before

    assert reads_at_data_node()
    put_in_quarantine(data_node)
    data_node.pause()
    for _ in range(2):  # One of the reads stalls, so the client leaves the paused node.
        client.get("a")
    data_node.resume()
    time.sleep(0.5)  # The data node answers the stalled read.
    assert not reads_at_data_node()
    assert is_in_quarantine(data_node) and not is_in_quarantine(member)
    until(lambda: not is_in_quarantine(data_node))
    until(reads_at_data_node)
