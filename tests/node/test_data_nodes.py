"""Data nodes in a cluster: their copies of the catalog, their requests, and their place in the buckets' ring."""

from __future__ import annotations

import pytest

from ostraka.database import commands as c
from ostraka.database.access.users import ReadAuth
from ostraka.database.cluster import catalog
from ostraka.database.mirror import actions
from ostraka.errors import NotExecuted, OutcomeUnknown
from ostraka.model.buckets import ValueType
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.model.requests import Request
from ostraka.node.catalog import publisher
from ostraka.node.placement import placer
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


@pytest.fixture
def cluster():
    cluster = InspectedCluster()
    cluster.join(7, zone="east")
    return cluster


def users(node):
    return [each.name for each in node.default.query(ReadAuth()).users()]


def propose(node, command):
    answers = []
    node.default.propose(Request(c.encode(command)), lambda reply, error: answers.append(error or users(node)))
    return answers


def test_keys_and_renewals_of_tokens_do_not_reach_a_data_node(cluster):
    node, changes = cluster.nodes[7], []
    for command in (c.UserAdd("root"), c.UserGrantRole("root", "root"), c.AuthEnable()):
        cluster.do(command)
    cluster.until(lambda: node.default.query(ReadAuth()).enabled)
    assert cluster.do(c.TokenCreate("root", b"digest", 60, node.default.query(ReadAuth()).revision)).index
    cluster.wait(1)
    node.default.on_installed.append(lambda: changes.append(None))
    assert cluster.do(c.ForServer(c.Put(b"key", b"value"))) == c.PutDone(2)
    cluster.do(c.TokenRenew((b"digest",)))
    cluster.wait(1)
    assert not changes
    assert dict(node.default.table.scan(b"\x01", None)) == catalog.rows(cluster.nodes[1].default.table)


@pytest.mark.slow
@pytest.mark.parametrize("remembered", [1, 100])
def test_a_node_gets_the_changes_that_it_has_missed(cluster, monkeypatch, remembered):
    monkeypatch.setattr(publisher, "MAX_CHANGES", remembered)
    cluster.do(c.UserAdd("old"))
    cluster.wait(2)
    cluster.kill(7)
    for command in (c.UserDelete("old"), c.UserAdd("a"), c.UserAdd("b")):
        cluster.do(command)
    node = cluster.start(7)
    assert users(node) == ["old"], "the copy is durable"
    cluster.until(lambda: users(node) == ["a", "b"])


def test_a_node_learns_when_a_restore_begins_and_ends(cluster):
    for number, action in enumerate((actions.Claim(5, 1, restores=True), actions.Restored(100))):
        assert cluster.do(c.MirrorStep(9, number, c.encode(action))) == c.Done()
        cluster.wait(1)
        assert cluster.nodes[7].default.query(actions.ReadMirror()).restores == (number == 0)


def test_the_errors_of_proposals_are_truthful(cluster):
    node = cluster.nodes[7]
    cluster.until(lambda: node.default.leader)
    lost = propose(node, c.UserAdd("a"))
    node.default.step(cluster.now)  # The proposal is on its way now.
    cluster.kill(node.default.engine.source)
    assert isinstance(cluster.until(lambda: lost)[0], OutcomeUnknown)
    cluster.until(lambda: cluster.leader(DEFAULT_GROUP))
    done = propose(node, c.UserAdd("b"))
    assert cluster.until(lambda: done) == [["b"]], "the answer comes with its change"
    cluster.kill(node.default.engine.source)
    cluster.until(lambda: not node.default.leader)
    refused = propose(node, c.UserAdd("c"))
    assert isinstance(cluster.until(lambda: refused)[0], NotExecuted)


@pytest.mark.slow
def test_the_ring_follows_nodes_and_zones(cluster):
    def ring():
        found = cluster.nodes[1].buckets.known().ring
        return found and not found.before and {each.member: each.domain for each in found.members}

    cluster.join(8, zone="east", machine=7)
    cluster.do(c.CreateBucket("b", next(iter(ValueType)), 3, 2, 2, 2, True, (1, 2, 3)))
    assert cluster.until(ring) == {1: "", 2: "", 3: "", 7: "east"}
    cluster.join(9, zone="west")
    cluster.until(lambda: ring() == {1: "", 2: "", 3: "", 7: "east", 9: "west"})
    for node in (1, 7, 9):
        cluster.do(c.SetNodeState(node, c.NodeState.DRAINING))
    cluster.until(lambda: ring() == {2: "", 3: "", 9: "west"})
    cluster.do(c.SetNodeState(7, c.NodeState.ACTIVE))
    cluster.until(lambda: ring() == {2: "", 3: "", 7: "east"})


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["older copy", "log", "table"])
def test_a_data_node_recovers_its_replicas(cluster, monkeypatch, loss):
    monkeypatch.setattr(placer, "plan", lambda overview: [])
    cluster.join(8, 9)
    cluster.wait(2)
    early = cluster.copy_of(7)
    cluster.do(c.CreatePlacedKeyspace("orders", (), 3, ((8, 7, 9),)))
    cluster.until(lambda: cluster.leader(2))
    cluster.put(8, b"k", b"1")
    cluster.wait(2)
    copy = early if loss == "older copy" else cluster.copy_of(7)
    down = cluster.kill(7)
    cluster.machines[7].restore_disk(copy)
    if loss == "log":
        down.erase_log()
    elif loss == "table":
        down.lose_table()
    node = cluster.start(7)
    cluster.wait(10)
    assert loss == "table" or any("has recovered" in line for line in node.said)
    assert not node.failures and not node.host.log.own.loss
    for number in (1, 2, 3, 8):
        cluster.kill(number)
    assert not cluster.restart(7).default.log_damage
    cluster.wait(5)
    cluster.put(7, b"other", b"2")
    assert cluster.get(7, b"k") == b"1", "no member is needed"
