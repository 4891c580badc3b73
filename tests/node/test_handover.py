"""A member that is about to stop transfers its leaderships, and no request gets an unknown outcome."""

from __future__ import annotations

import random

import pytest

from ostraka.consensus.multipaxos import MULTIPAXOS
from ostraka.consensus.raft import RAFT
from ostraka.database import commands as c
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, SECOND
from ostraka.model.requests import Request
from ostraka.node.handover import Handover
from tests.node.small_cluster import Cluster, Network

engines = pytest.mark.parametrize("engine", [RAFT, MULTIPAXOS], ids=lambda engine: engine.name)


def hand_over(cluster, node):
    handover = Handover(node.host)
    cluster.until(lambda: not handover.proceed())


def slow_links(cluster, monkeypatch, seed):
    """Give each link its own delay, so that the messages of two members overtake each other."""
    dice, send = random.Random(seed), Network.send
    delays = {(one, other): dice.randrange(5 * MILLISECOND) for one in (1, 2, 3) for other in (1, 2, 3)}

    def delayed(self, to, *what):
        cluster.loop.call_at(cluster.loop.time + delays[self.node, to], lambda: send(self, to, *what))

    monkeypatch.setattr(Network, "send", delayed)


@engines
@pytest.mark.parametrize("seed", range(8))
def test_each_request_during_a_handover_is_executed_once_and_answered(engine, seed, monkeypatch):
    cluster = Cluster(engine)
    slow_links(cluster, monkeypatch, seed)
    answers, start = [], cluster.loop.time
    for step in range(100):
        for node in cluster.nodes.values():

            def put(node=node):
                node.default.propose(Request(c.encode(c.Put(b"k", b"v"))), lambda reply, error: answers.append(error))

            cluster.loop.call_at(start + step * MILLISECOND, put)
    cluster.wait(0.02)
    old = cluster.leader(DEFAULT_GROUP)
    hand_over(cluster, old)
    cluster.until(lambda: len(answers) == 300)
    assert answers == [None] * 300 and cluster.loop.time < start + SECOND // 2
    cluster.wait(0.2)
    assert old.default.role == "follower" and old.default.query(c.Range(b"k")).kvs[0].version == 300


@engines
def test_all_groups_get_other_leaders_and_keep_them(engine):
    cluster = Cluster(engine)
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
        cluster = Cluster(engine)
        leader = cluster.leader(DEFAULT_GROUP)
        followers = sorted(set(cluster.nodes) - {leader.number})
        cluster.nodes[followers[place]].host.stop()  # It hangs, and its connections stay.
        cluster.wait(0.3)
        start = cluster.loop.time
        hand_over(cluster, leader)
        assert leader.default.leader == followers[1 - place] and cluster.loop.time < start + SECOND


def test_a_leader_without_connections_does_not_wait():
    cluster = Cluster()
    leader = cluster.leader(DEFAULT_GROUP)
    cluster.disconnect(leader.number)
    assert not Handover(leader.host).proceed()
