"""The buckets of dead and of full nodes."""

import pytest

from ostraka.buckets.operations import Add
from ostraka.buckets.placement import partition_of
from ostraka.buckets.requests import Change, Get
from ostraka.buckets.ring_changes import without_dead
from ostraka.buckets.state.store import row_key
from ostraka.database import commands as c
from ostraka.errors import OutcomeUnknown
from ostraka.model.buckets import Bucket, Ring, RingMember, ValueType
from ostraka.model.ids import BUCKETS, SECOND
from ostraka.model.placement import Placements
from ostraka.node.placement.findings import problems
from ostraka.node.placement.overview import Contact, NodeView, Overview
from ostraka.node.placement.planner import plan
from ostraka.node.placement.ring import next_ring
from tests.node.small_cluster import Cluster
from tests.node.test_buckets import add, ask, ring, with_bucket

DEAD, SILENT, FULL = {"contact": Contact.DEAD}, {"contact": Contact.SILENT}, {"room": 0}


def overview_of(zones, reports, durable=2, outside=()):
    """Data nodes 1, 2 and so on. Each has 6,400 bytes of a bucket."""
    nodes = [c.Node(node, f"n{node}", (), (), zone, node) for node, zone in enumerate(zones, 1)]
    views = {each.id: NodeView(each, size=6400, bucket_size=6400, **reports.get(each.id, {})) for each in nodes}
    members = tuple(RingMember(each.id, each.zone) for each in nodes if each.id not in outside)
    bucket = Bucket("hits", 1, ValueType.COUNTER, 3, 2, 2, durable)
    return Overview(views, (), Placements(), buckets=(bucket,), ring=Ring(1, members))


def planned(overview):
    candidates = [RingMember(node, view.node.zone) for node, view in overview.nodes.items()]
    return next_ring(overview, candidates, list(overview.nodes))


def test_a_dead_zone_is_dropped_and_a_silent_node_is_not():
    assert planned(overview_of("abcabc", {1: DEAD, 4: DEAD})).lost == (1, 4)
    assert planned(overview_of("abcabc", {1: SILENT})) is None


@pytest.mark.parametrize(
    ("zones", "other", "durable", "reason"),
    [
        ("abca", {}, 1, "durable W is 1"),
        ("abcabc", SILENT, 2, "may lack writes"),
        ("abca", {"damaged": (BUCKETS,)}, 2, "may lack writes"),
        ("abc", {}, 2, "too few other nodes"),
        ("aabc", {"room": 2000}, 2, "too few other nodes"),
    ],
)
def test_a_dead_node_stays_if_the_others_can_not_replace_it(zones, other, durable, reason):
    overview = overview_of(zones, {1: DEAD, 2: other}, durable)
    assert planned(overview) is None and reason in next(problems(overview)).what


def test_a_full_node_stops_writes_only_if_it_can_not_leave_and_returns_only_with_room():
    assert plan(overview_of("aaa", {1: FULL})) == [c.SetFullNodes((1,))]
    assert not plan(overview_of("aaaa", {1: FULL}))
    assert planned(overview_of("aaaa", {1: {"room": 6000}}, outside=[1])) is None
    assert 1 in planned(overview_of("aaaa", {1: {"room": 9000}}, outside=[1])).holders


@pytest.fixture
def cluster():
    """The data node 7 owns `cluster.key`, whose value is 1."""
    cluster = Cluster()
    cluster.join(7)
    replica = with_bucket(cluster).nodes[7].buckets.driver.replica
    cluster.wait(1)
    keys = (b"%d" % each for each in range(99))
    cluster.key = next(key for key in keys if 7 in replica.owners(replica.buckets[1], partition_of(key)).now)
    add(cluster, 7, cluster.key)
    return cluster


def wait_for_ring(cluster, *nodes):
    cluster.until(lambda: ring(cluster).holders == {*nodes} and not ring(cluster).before)


def test_the_partitions_of_a_dead_node_are_restored_and_it_returns_as_a_new_one(cluster):
    for node in cluster.nodes.values():
        node.keyspaces.placer.reports.repair_after = 3 * SECOND
    dead = cluster.kill(7)
    wait_for_ring(cluster, 1, 2, 3)
    cluster.wait(0.1)
    assert ask(cluster, 1, Get(1, cluster.key, read=3)).value == 1
    add(cluster, 1, cluster.key)
    cluster.start(7, dead.disk.files, dead.store)
    wait_for_ring(cluster, 1, 2, 3, 7)
    assert add(cluster, 7, cluster.key) == 3


def test_a_dropped_node_that_returns_during_the_handover_passes_on_no_write(cluster):
    """The others may have taken over the rights that this write has spent."""
    node, answers = cluster.nodes[7], []
    node.buckets.ask(Change(1, cluster.key, Add(10)), lambda reply, error: answers.append(error))
    node.buckets.driver.step(cluster.loop.time)
    cluster.disconnect(7)
    cluster.do(c.ChangeRing(without_dead(ring(cluster), [7])))
    cluster.wait(0.1)
    cluster.connect(7)
    assert isinstance(cluster.until(lambda: answers)[0], OutcomeUnknown)
    wait_for_ring(cluster, 1, 2, 3, 7)
    assert ask(cluster, 7, Get(1, cluster.key, read=3)).value == 1


def test_a_full_node_hands_over_its_partitions_and_frees_its_disk(cluster):
    node, compactions = cluster.nodes[7], []
    node.keyspaces.placer.reports.space, node.store.compact = lambda: (100, 0), compactions.append
    replica, rows = node.buckets.driver.replica, node.buckets.driver.table
    while not replica.has_dropped_all(epoch=3):
        cluster.loop.turn()
        assert not compactions and not node.buckets.lack_space(()) and cluster.loop.time < 30 * SECOND
    assert rows.get(row_key(1, cluster.key)) is None and cluster.until(lambda: compactions)
    assert add(cluster, 7, cluster.key) == 2
