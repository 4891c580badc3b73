"""A member that is about to stop transfers its leaderships, and no request gets an unknown outcome."""

from __future__ import annotations

import itertools
import random

import pytest

from ostraka.database import commands as c
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, SECOND
from ostraka.model.requests import Request
from ostraka.node.handover import Handover
from tests.seeds import share
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


engines = pytest.mark.parametrize("engine", ["raft", "multipaxos"])


def hand_over(cluster, node):
    handover = Handover(node.host)
    cluster.until(lambda: not handover.proceed())


def slow_links(cluster, seed):
    """Give each link its own delay, so that the messages of two members overtake each other."""
    rng = random.Random(seed)
    for one, other in itertools.permutations(cluster.machines.values(), 2):
        cluster.world.network.links[one.address, other.address].delay = rng.uniform(0, 0.005)


@engines
@pytest.mark.parametrize("seed", range(share(8)))
def test_each_request_during_a_handover_is_executed_once_and_answered(engine, seed):
    cluster = InspectedCluster(engine)
    slow_links(cluster, seed)
    answers, start = [], cluster.now
    for step in range(100):
        for node in cluster.nodes.values():

            def put(node=node):
                node.default.propose(Request(c.encode(c.Put(b"k", b"v"))), lambda reply, error: answers.append(error))

            node.host.clock.call_at(start + step * MILLISECOND, put)
    cluster.wait(0.02)
    old = cluster.leader(DEFAULT_GROUP)
    hand_over(cluster, old)
    cluster.until(lambda: len(answers) == 300)
    assert answers == [None] * 300 and cluster.now < start + SECOND // 2
    cluster.wait(0.2)
    assert old.default.role == "follower" and old.default.query(c.Range(b"k")).kvs[0].version == 300


@engines
def test_all_groups_get_other_leaders_and_keep_them(engine):
    cluster = InspectedCluster(engine)
    cluster.create()
    cluster.wait(3)  # Each group gets its preferred leader.
    for node in cluster.nodes.values():
        if sum(group.role == "leader" for group in node.host.groups.values()) > 1:
            break
    hand_over(cluster, node)
    cluster.wait(3)
    assert all(cluster.leader(group) not in (None, node) for group in node.host.groups)


@engines
def test_the_follower_that_lags_is_not_chosen(engine):
    for place in (0, 1):
        cluster = InspectedCluster(engine)
        leader = cluster.leader(DEFAULT_GROUP)
        followers = sorted(set(cluster.nodes) - {leader.number})
        cluster.machines[followers[place]].pause()  # It hangs, and its connections stay.
        cluster.wait(0.3)
        start = cluster.now
        hand_over(cluster, leader)
        assert leader.default.leader == followers[1 - place] and cluster.now < start + SECOND


def test_a_leader_without_connections_does_not_wait():
    cluster = InspectedCluster()
    leader = cluster.leader(DEFAULT_GROUP)
    cluster.disconnect(leader.number)
    assert not Handover(leader.host).proceed()
