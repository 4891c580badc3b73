"""Nodes: the list of members and data nodes, and the rule that an identity is never used again."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ostraka.database import commands as c
from ostraka.database import error_messages
from ostraka.database.cluster import nodes
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase

MEMBER = c.Node(1, "m", ("peer-1",), ("client-1",), "", 1, disk=11, version=1, is_member=True)
NODE = c.Node(7, "d", ("peer-7",), ("client-7",), "east", 7, disk=77)


@pytest.fixture
def store() -> LocalDatabase:
    store = LocalDatabase(DictTable())
    store.do(c.InitialMembers(((1, MEMBER.peer_urls),)))
    store.do(c.Publish(c.MemberInfo(1, "m", MEMBER.peer_urls, MEMBER.client_urls), 11))
    assert store.do(c.AddNode(NODE)) == error_messages.UNKNOWN_COMMAND
    store.do(c.ClusterVersion(12))
    assert store.do(c.AddNode(NODE)) == c.Done()
    return store


def listed(store):
    return store.database.read(c.ListNodes(), store.table)


def test_a_restart_changes_the_attributes_and_keeps_the_state(store) -> None:
    assert listed(store) == (MEMBER, NODE)
    for node in (MEMBER, NODE):
        assert store.do(c.SetNodeState(node.id, c.NodeState.DRAINING)) == c.Done()
        assert store.do(c.UpdateNode(replace(node, zone="west"))) == c.Done()
    assert store.do(c.AddNode(NODE)) == c.Done()
    assert listed(store) == tuple(replace(each, zone="west", state=c.NodeState.DRAINING) for each in (MEMBER, NODE))


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (c.AddNode(replace(NODE, disk=5)), "another disk is registered for node 7"),
        (c.UpdateNode(replace(NODE, disk=5)), "another disk is registered for node 7"),
        (c.AddNode(replace(NODE, id=8, name="e")), "the peer URL peer-7 belongs to node 7"),
        (c.UpdateNode(replace(NODE, name="m")), "the name 'm' belongs to member 1"),
        (c.UpdateNode(replace(NODE, id=8)), "there is no node '8'"),
        (c.SetNodeState(NODE.id, c.NodeState.DRAINING, active=3), "another node has just left"),
        (c.SetNodeState(8, c.NodeState.DRAINING), "there is no node '8'"),
        (c.SetNodeState(1, c.NodeState.REMOVED), "remove it with `ostraka member remove`"),
    ],
)
def test_a_refusal_changes_nothing(store, command, reason) -> None:
    assert reason in store.do(command).message
    assert listed(store) == (MEMBER, NODE)


def test_a_data_node_keeps_a_name_that_a_member_takes_later(store) -> None:
    assert store.do(c.Publish(c.MemberInfo(1, NODE.name, MEMBER.peer_urls, MEMBER.client_urls), 11)) == c.Done()
    assert store.do(c.UpdateNode(replace(NODE, zone="west"))) == c.Done()
    assert [(each.name, each.zone) for each in listed(store)] == [("d", ""), ("d", "west")]


def test_a_removal_frees_name_and_urls_but_not_the_id(store, monkeypatch) -> None:
    monkeypatch.setattr(nodes, "MAX_NODES", 2)
    assert "at most 2 nodes" in store.do(c.AddNode(replace(NODE, id=8))).message
    assert store.do(c.SetNodeState(7, c.NodeState.REMOVED)) == c.Done()
    for command in (c.AddNode(NODE), c.UpdateNode(NODE), c.SetNodeState(7, c.NodeState.ACTIVE)):
        assert "was removed" in store.do(command).message
    assert store.do(c.AddNode(replace(NODE, id=8))) == c.Done()
