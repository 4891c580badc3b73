"""The only member of a cluster reads without a read index, but only while it has all that any member has shown."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.errors import StorageError
from ostraka.model.requests import Members, Request
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


def get(cluster, key):
    client = cluster.outside.client(cluster.machines[1])
    return [pair.value for pair in client.call("/etcdserverpb.KV/Range", etcd.RangeRequest(key=key)).kvs]


def put_soon(group, size=0):
    group.propose(Request(c.encode(c.Put(b"k", bytes(size)))), lambda reply, error: None)


@pytest.mark.parametrize("consensus", ["raft", "multipaxos"])
def test_only_raft_skips_the_read_index(consensus):
    cluster = InspectedCluster(consensus, members=1)
    waiters = cluster.nodes[1].default.read_waiters
    cluster.do(c.Put(b"k", b"v"))
    confirmed_at = waiters.current_at
    assert get(cluster, b"k") == [b"v"]
    assert (waiters.current_at == confirmed_at) == (consensus == "raft")


def test_it_ends_when_the_cluster_grows_and_returns_when_it_has_shrunk():
    cluster = InspectedCluster(members=1)
    group = cluster.nodes[1].default
    other = cluster.add_member(2).default
    assert not group.is_current_alone(), "a learner may apply an entry first"
    cluster.change_members(Members((1, 2)))
    assert not group.is_current_alone()
    group.change_members(Members((1,)), lambda error: None)

    def is_alone():
        put_soon(group)
        return group.is_current_alone()

    cluster.step_until(is_alone)
    assert group.status().members.everyone() == (1,)
    assert group.applied == group.status().commit >= other.applied


def test_a_restarted_member_first_applies_its_log():
    cluster = InspectedCluster(members=1)
    for number in range(20):
        cluster.do(c.Put(b"k", b"%d" % number))
    shown = cluster.nodes[1].default.applied
    group = cluster.restart(1).default
    cluster.step_until(group.is_current_alone)
    assert group.applied > shown
    assert get(cluster, b"k") == [b"19"]


def test_all_committed_entries_must_be_applied():
    cluster = InspectedCluster(members=1)
    group = cluster.nodes[1].default
    assert group.is_current_alone()
    while_applying = []
    group.observers.append(lambda entry, outcome: while_applying.append(group.is_current_alone()))
    for _ in range(3):
        put_soon(group, 2 << 20)  # Each gets an entry, and one sync commits them all.
    cluster.until(lambda: len(while_applying) == 3)
    assert while_applying == [False, False, True]


def test_a_member_with_a_failed_disk_does_not_read():
    cluster = InspectedCluster(members=1)
    node = cluster.nodes[1]
    node.host.fail(StorageError("the disk has failed"))
    assert not node.default.is_current_alone()
