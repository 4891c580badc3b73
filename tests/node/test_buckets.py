"""Buckets on nodes: their data survives crashes and damage, and the ring follows the members."""

from __future__ import annotations

from functools import partial

import pytest

from ostraka.buckets.operations import Add
from ostraka.buckets.placement import partition_of
from ostraka.buckets.requests import Change, Changed, Get
from ostraka.buckets.ring_changes import drop, join, leave
from ostraka.database import commands as c
from ostraka.errors import NotExecuted, Overloaded, Refused, TooFewReplicas
from ostraka.model.buckets import RingMember, ValueType
from ostraka.model.ids import BUCKETS, DEFAULT_GROUP, SECOND
from ostraka.model.requesters import GONE, SendDeadline
from ostraka.model.requests import Members
from ostraka.node import buckets
from ostraka.node.durable_log import MAX_SEGMENTS
from tests.virtual.inside import InspectedCluster, close_clusters, flip_bit  # noqa: F401

from .bucket_requests import add, ask, ring, with_bucket

pytestmark = pytest.mark.medium


@pytest.fixture
def cluster():
    return with_bucket(InspectedCluster())


def shrink_to(cluster, *voters):
    """Remove the other members. The first attempt must succeed."""
    assert cluster.result(partial(cluster.leader(DEFAULT_GROUP).default.change_members, Members(voters))) is None


@pytest.mark.slow
def test_data_survive_the_crash_of_all_nodes_and_the_log_is_shortened():
    cluster = with_bucket(InspectedCluster(segment_size=5000, flush_interval=SECOND))
    for number in range(300):
        add(cluster, 1 + number % 3, b"%d" % (number % 10))
    cluster.wait(5)
    for node in [cluster.kill(number) for number in (1, 2, 3)]:
        assert len(node.segments()) <= MAX_SEGMENTS + 2
    cluster.start_all((1, 2, 3))
    cluster.until(lambda: cluster.leader(DEFAULT_GROUP))
    assert [ask(cluster, 1, Get(1, b"%d" % key)).value for key in range(10)] == [30] * 10


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["log", "table"])
def test_a_node_that_has_lost_writes_names_its_next_ones_differently(lost):
    """Otherwise the others would take its next writes for those that they have seen."""
    cluster = with_bucket(InspectedCluster(tail=1, segment_size=500, flush_interval=SECOND))
    for _ in range(50):
        add(cluster, 1, b"k")
    for _ in range(20):
        cluster.do(c.Put(b"k"))
    cluster.wait(3)  # The table is flushed, and the log has deleted the first records.
    add(cluster, 1, b"k")
    actor = cluster.nodes[1].buckets.driver.replica.disk
    node = cluster.kill(1)
    if lost == "log":
        flip_bit(node.segments()[0], 200)
    else:
        node.lose_table()
    cluster.start(1)
    cluster.until(lambda: cluster.nodes[1].buckets.get("hits"))
    renamed = cluster.nodes[1].buckets.driver.replica.disk
    assert renamed != actor
    cluster.until(lambda: cluster.leader(DEFAULT_GROUP))
    cluster.wait(5)
    assert add(cluster, 1, b"k") == 52
    assert {ask(cluster, each, Get(1, b"k")).value for each in (1, 2, 3)} == {52}
    cluster.restart(1)
    assert cluster.nodes[1].buckets.driver.replica.disk == renamed


def test_a_node_with_an_older_disk_loses_no_write_and_leaves_the_reads_until_it_has_caught_up(cluster):
    add(cluster, 1, b"k")
    copy = cluster.copy_of(1)
    cluster.wait(1)
    add(cluster, 1, b"k")
    cluster.wait(2)
    replica = cluster.start_from(1, copy).buckets.driver.replica
    cluster.until(lambda: not replica.knowledge(1, partition_of(b"k")).whole)
    assert add(cluster, 1, b"k") == 3
    cluster.wait(5)
    assert add(cluster, 1, b"k") == ask(cluster, 2, Get(1, b"k", read=3)).value == 4


def test_a_node_forwards_a_change_to_a_sick_owner_last(cluster):
    cluster.join(4)
    cluster.until(lambda: len(ring(cluster).members) == 4 and not ring(cluster).before)
    cluster.wait(2)
    node = cluster.nodes[1]
    replica, hits = node.buckets.driver.replica, node.buckets.get("hits")
    owners = {key: replica.owners(hits, partition_of(key)).now for key in (b"%d" % each for each in range(100))}
    key = next(key for key in owners if 1 not in owners[key])
    sick = owners[key][0]
    node.host.health.avoid(sick, cluster.now)
    cluster.nodes[sick].deaf_groups.add(BUCKETS)
    began = cluster.now
    assert add(cluster, 1, key) == 1
    assert cluster.now - began < SECOND // 4


@pytest.mark.slow
def test_the_ring_follows_the_members(cluster):
    for key in range(20):
        add(cluster, 1, b"%d" % key)
    cluster.add_member(4)
    cluster.change_members(Members((1, 2, 3, 4)))
    cluster.until(lambda: [each.member for each in ring(cluster).members] == [1, 2, 3, 4] and not ring(cluster).before)

    cluster.do(c.CreateBucket("wide", ValueType.COUNTER, 4, 4, 4, 4, True, (1, 2, 3, 4)))
    leader = cluster.leader(DEFAULT_GROUP).buckets
    assert "the bucket 'wide' needs 4 members for its quorums, and the ring would have 3" in leader.removal_refusal(2)
    cluster.do(c.DeleteBucket("wide"))
    assert leader.removal_refusal(2).startswith("member 2 hands over its data of buckets to the others first")
    cluster.until(lambda: not cluster.leader(DEFAULT_GROUP).buckets.removal_refusal(2))
    assert [each.member for each in ring(cluster).members] == [1, 3, 4]
    shrink_to(cluster, 1, 3, 4)
    cluster.kill(2)
    assert [ask(cluster, 4, Get(1, b"%d" % key)).value for key in range(20)] == [1] * 20


@pytest.mark.slow
@pytest.mark.parametrize(("quorum", "leaving"), [(2, [3]), (1, [2, 3])])
def test_a_member_that_is_lost_during_a_handover_is_dropped_although_too_few_remain(quorum, leaving):
    """No other member can join before the handover ends, and the handover waits for the lost one."""
    cluster = with_bucket(InspectedCluster(), quorum)
    for key in range(20):
        add(cluster, 2, b"%d" % key)
    for member in leaving:
        cluster.until(lambda: not ring(cluster).before)
        if member == leaving[-1]:
            cluster.kill(1)
            cluster.until(lambda: cluster.leader(DEFAULT_GROUP))
        assert cluster.do(c.ChangeRing(leave(ring(cluster), member))) == c.Done()
    assert cluster.do(c.ChangeRing(drop(ring(cluster), 1))) == c.Done()
    cluster.until(lambda: not ring(cluster).before)
    assert isinstance(ask(cluster, 2, Change(1, b"k", Add(1), write=2)), NotExecuted)
    cluster.do(c.ChangeRing(join(ring(cluster), RingMember(leaving[0]))))
    cluster.until(lambda: not ring(cluster).before)
    assert [add(cluster, 3, b"%d" % key) for key in range(20)] == [2] * 20


def test_a_spare_member_takes_over_if_all_owners_are_lost_during_a_handover():
    cluster = with_bucket(InspectedCluster(), 1)
    cluster.do(c.ChangeRing(leave(ring(cluster), 3)))
    cluster.until(lambda: not ring(cluster).before)
    cluster.kill(1)
    cluster.until(lambda: cluster.leader(DEFAULT_GROUP))
    for lost in (2, 1):
        assert cluster.do(c.ChangeRing(drop(ring(cluster), lost, [RingMember(2), RingMember(3)]))) == c.Done()
    cluster.until(lambda: not ring(cluster).before and cluster.nodes[3].buckets.known().ring == ring(cluster))
    assert add(cluster, 3, b"k") == 1


def test_a_member_whose_removal_was_allowed_does_not_join_the_ring(cluster):
    """The check of a removal and the change of the configuration are two steps."""
    cluster.add_member(4)
    cluster.until(lambda: not cluster.leader(DEFAULT_GROUP).buckets.removal_refusal(4))
    cluster.change_members(Members((1, 2, 3, 4)))
    cluster.wait(4)
    assert ring(cluster).holders == {1, 2, 3}


def test_the_first_bucket_gives_no_data_to_a_member_whose_removal_was_allowed():
    cluster = InspectedCluster()
    cluster.until(lambda: not cluster.leader(DEFAULT_GROUP).buckets.removal_refusal(3))
    cluster.do(c.CreateBucket("single", ValueType.COUNTER, 1, 1, 1, 1, False, (1, 2, 3)))
    cluster.until(lambda: all(node.buckets.get("single") for node in cluster.nodes.values()))
    for key in range(20):
        add(cluster, 1, b"%d" % key)
    assert not cluster.leader(DEFAULT_GROUP).keyspaces.placer.overview().nodes[3].takes_replicas
    assert "is leaving" in cluster.do(c.ChangeRing(join(ring(cluster), RingMember(3)))).message
    shrink_to(cluster, 1, 2)
    cluster.kill(3)
    assert [ask(cluster, 1, Get(1, b"%d" % key)).value for key in range(20)] == [1] * 20


def test_the_earlier_owners_keep_their_data_if_the_new_owner_is_removed_during_the_handover(cluster):
    cluster.do(c.CreateBucket("single", ValueType.COUNTER, 1, 1, 1, 1, False, (1, 2, 3)))
    cluster.until(lambda: all(node.buckets.get("single") for node in cluster.nodes.values()))
    for key in range(20):
        assert isinstance(ask(cluster, 1, Change(2, b"%d" % key, Add(1))), Changed)
    cluster.add_member(4)
    cluster.change_members(Members((1, 2, 3, 4)))
    cluster.kill(4)
    cluster.until(lambda: 4 in ring(cluster).holders)
    shrink_to(cluster, 1, 2, 3)
    cluster.until(lambda: ring(cluster).holders == {1, 2, 3} and not ring(cluster).before)
    cluster.wait(2)
    assert [ask(cluster, 1, Get(2, b"%d" % key)).value for key in range(20)] == [1] * 20


def test_nobody_waits_for_a_member_whose_disk_is_lost(cluster):
    cluster.add_member(4)
    cluster.change_members(Members((1, 2, 3, 4)))
    cluster.until(lambda: len(ring(cluster).members) == 4 and not ring(cluster).before)
    for key in range(20):
        add(cluster, 1, b"%d" % key)
    cluster.kill(4)
    cluster.until(lambda: cluster.leader(DEFAULT_GROUP))
    cluster.do(c.ChangeRing(drop(ring(cluster), 4)))
    assert not cluster.leader(DEFAULT_GROUP).buckets.removal_refusal(4)
    cluster.until(lambda: not ring(cluster).before)
    assert [ask(cluster, 1, Get(1, b"%d" % key)).value for key in range(20)] == [1] * 20
    with pytest.raises(Refused, match="no other member could store the data"):
        drop(drop(drop(ring(cluster), 1), 2), 3)


def test_a_dropped_member_can_join_the_ring_again():
    cluster = with_bucket(InspectedCluster())
    cluster.do(c.DeleteBucket("hits"))
    cluster.do(c.CreateBucket("pairs", ValueType.COUNTER, 2, 2, 2, 2, False, (1, 2, 3)))
    for change in (lambda now: drop(now, 3), lambda now: join(now, RingMember(3))):
        cluster.do(c.ChangeRing(change(ring(cluster))))
        cluster.until(lambda: not ring(cluster).before)
    cluster.wait(4)
    for key in range(9):
        assert isinstance(ask(cluster, 1 + key % 3, Change(2, b"%d" % key, Add(1))), Changed)


def test_a_request_can_be_withdrawn_until_it_begins(cluster):
    """A member that was paused reads a request together with its cancellation. The client has gone on long ago."""
    answers = []
    cluster.nodes[1].buckets.ask(Change(1, b"k", Add(5)), lambda *got: answers.append(got), SendDeadline(GONE))
    assert add(cluster, 1, b"k") == 1
    assert [(reply, type(error)) for reply, error in answers] == [(None, NotExecuted)]


def test_a_member_that_lags_in_the_default_group_acknowledges_no_write_to_a_deleted_bucket(monkeypatch):
    cluster = with_bucket(InspectedCluster(), quorum=1)
    leader = cluster.leader(DEFAULT_GROUP)
    lagging = next(node for node in cluster.nodes.values() if node is not leader)
    monkeypatch.setattr(lagging.buckets, "_configure", lambda driver: None)
    before, done = leader.buckets.known().buckets, []
    cluster.do(c.DeleteBucket("hits"))
    leader.buckets.announce_deletion(before, lambda: done.append(True))
    cluster.until(lambda: done)
    assert isinstance(ask(cluster, lagging.number, Change(1, b"k", Add(1))), TooFewReplicas)


def test_the_number_of_pending_requests_is_limited(cluster, monkeypatch):
    monkeypatch.setattr(buckets, "MAX_PENDING_REQUESTS", 2)
    answers = []
    for _ in range(3):
        cluster.nodes[1].buckets.ask(Get(1, b"k"), lambda *got: answers.append(got))
    cluster.until(lambda: len(answers) == 3)
    assert [type(error) for _, error in answers if error] == [Overloaded]
