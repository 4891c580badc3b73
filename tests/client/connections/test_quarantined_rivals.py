"""A client's server hangs, and the client's only other endpoint is in quarantine because it was paused earlier."""

import time

import pytest

from ostraka.api import etcd
from ostraka.api.services import SICK
from ostraka.client.connections.races import MEMBER_LIST
from tests.virtual.calls import Connection
from tests.virtual.cluster import until, virtual_cluster

MAX_DELAY = 5  # Virtual seconds. The silent connection is closed only after ten seconds.


def is_in_quarantine(node):
    connection = Connection(node)
    outcomes = connection.call(MEMBER_LIST, etcd.MemberListRequest())
    return SICK in connection.until(lambda: outcomes)[0].trailers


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
