"""Real processes join, are replaced and leave under load. etcdctl changes the members, and no write is lost.

One of etcd's clients writes all the time, besides our own.
"""

from __future__ import annotations

import asyncio
import threading

import aetcd
import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.harness.cluster import MemberProcess
from tests.conftest import CONSENSUS
from tests.process.conftest import Start
from tests.process.member_changes import Members
from tests.process.recorder import Recorder, fetch, leader, until, verify

pytestmark = pytest.mark.slow


class EtcdWriter(threading.Thread):
    """Puts keys through aetcd at one node, one after the other, and records the acknowledged ones."""

    def __init__(self, node: MemberProcess) -> None:
        super().__init__(daemon=True)
        self.node = node
        self.acknowledged: list[int] = []
        self.stopping = False

    def __enter__(self) -> EtcdWriter:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopping = True
        self.join(30)
        assert not self.is_alive()

    def run(self) -> None:
        asyncio.run(self._write())

    async def _write(self) -> None:
        number = 0
        async with aetcd.Client(host="127.0.0.1", port=self.node.address.client, timeout=5) as client:
            while not self.stopping:
                number += 1
                try:
                    await client.put(b"aetcd/%d" % number, b"%d" % number)
                except aetcd.ClientError:
                    pass  # The outcome is unknown, so this key is not checked.
                else:
                    self.acknowledged.append(number)
                await asyncio.sleep(0.03)

    def verify(self, node: MemberProcess) -> None:
        """Check that the node has all acknowledged keys."""
        found = {pair.key for pair in fetch([node.endpoint], key=b"aetcd/", range_end=b"aetcd0").kvs}
        lost = [number for number in self.acknowledged if b"aetcd/%d" % number not in found]
        assert len(self.acknowledged) > 20 and not lost, f"lost: {lost[:10]} of {len(self.acknowledged)}"


@pytest.mark.skipif(ENGINES[CONSENSUS].signs, reason="a member of PBFT comes with a key: see test_pbft_members")
def test_members_join_are_replaced_and_leave_under_load(start: Start) -> None:
    cluster = start(3)
    members = Members(cluster)
    first, second, _ = cluster.nodes
    with Recorder(cluster) as load, EtcdWriter(second) as etcds:
        load.wait_for_more()
        fourth = members.add("n4")
        members.votes(fourth)
        load.wait_for_more()

        first.kill()  # A dead member is replaced: first it is removed, then a new one is added.
        load.wait_for_more()
        members.remove(first)
        fifth = members.add("n5")
        until(lambda: fifth.name in members.listed(), "n5 has joined", cluster)
        fifth.kill()  # The fifth member may still be a learner.
        load.wait_for_more()
        cluster.launch(fifth)  # The fifth member uses its stored configuration, and ignores the flags.
        members.votes(fifth)
        load.wait_for_more()

        members.remove(fourth)
        load.wait_for_more()
    cluster.await_ready()
    assert sorted(members.listed()) == ["n2", "n3", "n5"]
    verify(load)
    for node in cluster.nodes:
        etcds.verify(node)
    assert "was removed from the cluster" in fourth.output()
    cluster.nodes.append(fourth)  # The flags name all nodes of this list.
    cluster.launch(fourth)
    until(lambda: fourth.pid is None, "n4 does not start again", cluster)
    assert "never comes back" in fourth.output()


def test_leadership_is_transferred_and_the_leader_removed_under_load(start: Start) -> None:
    cluster = start(5)
    members = Members(cluster)
    count = len(cluster.nodes)
    with Recorder(cluster) as load:
        load.wait_for_more()
        for _ in range(0 if ENGINES[CONSENSUS].signs else 3):  # With PBFT the primary changes by itself.
            old = leader(cluster)
            target = next(node for node in cluster.nodes if node is not old)
            members.etcdctl("move-leader", members.listed()[target.name][0])
            load.wait_for_more()
        for _ in range(2):
            members.remove(leader(cluster))
            load.wait_for_more()
        leader(cluster).kill()  # Two of three voters still run.
        load.wait_for_more()
    survivor = leader(cluster)
    dead = next(node for node in cluster.nodes if node.pid is None)
    members.remove(dead)  # Now there are two voters, and both are needed.
    cluster.await_ready()
    assert len(cluster.nodes) == count - 3 and survivor in cluster.nodes
    verify(load)
    for node in members.left:
        assert "Traceback" not in node.output(), node.log_tail()
