"""`--auto-join` drops no member that may have the last copy of a write, or that a group needs for its quorum."""

import pytest

from ostraka.buckets.ring_changes import drop, exclude
from ostraka.database import commands as c
from ostraka.model.buckets import ValueType
from ostraka.node.tasks.runner import spawn
from ostraka.server.joining.auto_join import AutoJoin
from ostraka.server.joining.replacement import remove_lost
from ostraka.server.monitoring.status import own_problems
from tests.node.bucket_requests import ring
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("risk", ["none", "one disk", "available", "update", "earlier loss"])
def test_the_ring_stays_unless_others_have_all_writes(risk):
    cluster = InspectedCluster()
    cluster.join(7)
    settings = c.BucketSettings(durable_write=1 if risk in ("one disk", "update") else 2, available=risk == "available")
    cluster.do(c.CreateGrowingBucket("hits", ValueType.COUNTER, settings, (1, 2, 3)))
    cluster.wait(1)
    cluster.kill(3)
    cluster.wait(3)
    if risk == "update":
        cluster.do(c.UpdateBucket("hits", c.BucketSettings(durable_write=2), 0))
    if risk == "earlier loss":
        cluster.do(c.ChangeRing(drop(ring(cluster), 7)))
    cluster.wait(1)
    before, member = ring(cluster), cluster.nodes[1].member
    spawn(member.host, AutoJoin(member, "", None, None)._remove(("http://three:2380",), 3))
    cluster.wait(1)
    assert 3 in ring(cluster).lost if risk == "none" else ring(cluster) == before


def ask_for_replacement(cluster):
    """The empty node at the address of member 3 asks for some time. Returns the findings."""
    member = cluster.nodes[1].member
    for _ in range(8):
        spawn(member.host, remove_lost(member, 3), key="replacement")
        cluster.wait(1)
    return [each.what for each in own_problems(member) if each.kind == "replacement"]


@pytest.mark.parametrize("risk", ["one replica", "two replicas", "another is down", "an unfinished repair"])
def test_nothing_changes_while_a_group_needs_the_disk_so_it_can_come_back(risk):
    cluster = InspectedCluster()
    cluster.do(c.CreateGrowingBucket("hits", ValueType.COUNTER, c.BucketSettings(), (1, 2, 3)))
    cluster.do(c.ChangeRing(exclude(ring(cluster), 7)))
    cluster.join(7)
    nodes = {"one replica": (3,), "two replicas": (1, 3)}.get(risk, (1, 3, 7))
    group = cluster.do(c.CreatePlacedKeyspace("orders", (), len(nodes), (nodes,))).keyspace.ledger
    cluster.wait(3)
    cluster.put(1, b"key", b"kept")
    cluster.kill(7)
    if risk == "an unfinished repair":
        cluster.nodes[2].deaf_groups.add(group)
        cluster.do(c.SetNodeState(7, c.NodeState.REMOVED))
        cluster.until(lambda: group in cluster.nodes[2].host.groups)
    cluster.kill(3)
    [finding] = ask_for_replacement(cluster)
    assert "keyspace orders has no quorum without" in finding
    assert 3 in ring(cluster).holders and cluster.nodes[1].default.query(c.FindNode(3)).state is c.NodeState.ACTIVE
    cluster.start(3)
    assert not ask_for_replacement(cluster) and cluster.get(1, b"key") == b"kept"


def test_the_member_goes_with_its_processes_once_their_groups_have_a_quorum():
    cluster = InspectedCluster()
    cluster.join(7)
    cluster.join(8, machine=3)
    cluster.do(c.CreatePlacedKeyspace("orders", (), 3, ((1, 7, 8),)))
    cluster.wait(3)
    for number in (3, 7, 8):
        cluster.kill(number)
    assert ask_for_replacement(cluster)
    cluster.start(7)
    assert not ask_for_replacement(cluster)
    assert {cluster.nodes[1].default.query(c.FindNode(each)).state for each in (3, 8)} == {c.NodeState.REMOVED}
