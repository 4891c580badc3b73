"""The planned removal of a node fails no call."""

import asyncio

import pytest

from ostraka.api import etcd
from ostraka.model.ids import SECOND
from ostraka.model.requests import Members
from ostraka.translation.refusals import DEPARTING
from tests.server.forwarded_calls import call
from tests.server.machines import Machines, until
from tests.server.placed_keyspace import PUT
from tests.server.sharded import ORDERS
from tests.virtual.calls import Port
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


REMOVE = "/etcdserverpb.Cluster/MemberRemove"


@pytest.mark.slow
async def test_a_removed_data_node_finishes_its_calls(tmp_path, monkeypatch):
    async with Machines(tmp_path) as machines:
        [member] = await machines.found(1)
        await member.command("keyspace", "create", "orders", "--sharded", "--groups=1", "--replicas=1")
        node = await machines.join("d", member, "--election-timeout=20000")  # Its calls wait for long.
        writer = await machines.enter_async_context(node.client(keyspace="orders"))
        await writer.put("first")  # Registers its session.
        await member.command("node", "drain", "d")
        calls, held = member.server.host.links.calls, []
        with monkeypatch.context() as patch:
            patch.setitem(calls.servers, 2, lambda *step: held.append(step))
            put = asyncio.create_task(writer.put("last"))
            await until(lambda: any(each.rpc.writes for each in node.server.member.pending_calls))
            async with member.client() as client:
                assert (await call(client, "/ostraka.v1.Nodes/Remove", node="d")).removed
            await until(lambda: node.server.listener.is_stopping)
        for step in held:
            calls.servers[2](*step)
        await put
        assert "was removed" in await node.ended()
        assert await member.has("last", keyspace="orders")
        await until(lambda: node.id not in member.server.host.network.members)


@pytest.mark.slow
@pytest.mark.parametrize("leads", [False, True])
@pytest.mark.parametrize("is_asked", [False, True])
def test_each_put_at_a_departing_member_succeeds_or_can_be_repeated(leads, is_asked):
    cluster = InspectedCluster()
    leader = cluster.leader(1).number
    staying, follower = {1, 2, 3} - {leader}
    leaving = leader if leads else follower
    port, admin = Port(cluster, leaving, ""), Port(cluster, leaving if is_asked else staying, "")
    puts, removal = [], admin.call(REMOVE, etcd.MemberRemoveRequest(ID=leaving))
    while leaving in cluster.nodes[staying].default.meta.members.everyone():
        puts.append(port.call(PUT, etcd.PutRequest(key=b"%d" % len(puts))))
        port.deliver()
        admin.deliver()
        cluster.wait(0.0002)
        assert not removal or not removal[0].status
    port.until(lambda: all(puts))
    assert {each.message for [each] in puts} == {"", DEPARTING[1]}
    stored = Port(cluster, staying, "").ask("/etcdserverpb.KV/Range", key=b"0", range_end=b":")
    assert stored.count == sum(not each.status for [each] in puts)


def test_a_member_serves_again_if_its_removal_fails():
    cluster = InspectedCluster()
    asked, leaving = {1, 2, 3} - {cluster.leader(1).number}
    port, admin = Port(cluster, leaving, ""), Port(cluster, asked, "")
    removal = admin.call(REMOVE, etcd.MemberRemoveRequest(ID=leaving))
    admin.step_until(lambda: port.member.is_departing or removal)
    assert not removal
    cluster.kill(asked)
    assert port.ask(PUT, key=b"k") == DEPARTING[1]
    cluster.wait(port.member.request_timeout / SECOND)
    assert isinstance(port.ask(PUT, key=b"k"), etcd.PutResponse)


def test_two_members_of_version_11_create_no_keyspace_that_a_removal_leaves_without_a_quorum():
    cluster, ends = InspectedCluster(version=11), []
    leader = cluster.leader(1)
    other, third = {1, 2, 3} - {leader.number}
    leader.default.change_members(Members(tuple(sorted((leader.number, other)))), ends.append)
    cluster.wait(1)
    cluster.kill(third)
    port = Port(cluster, leader.number, "")
    outcomes = port.call("/ostraka.v1.Keyspaces/Create", etcd.KeyspaceCreateRequest(name="orders", sharded=True))
    last = leader.default.engine.status().last
    port.step_until(lambda: outcomes or leader.default.engine.status().last > last)
    assert not leader.keyspaces.known(), "the creation is in the log, but not applied"
    leader.default.change_members(Members((leader.number,)), ends.append)
    port.until(lambda: outcomes and ends == [None, None])
    cluster.kill(other)
    assert "two voters" in outcomes[0].message
    assert port.ask("/ostraka.v1.Keyspaces/Create", name="orders", sharded=True).keyspace
    cluster.until(lambda: cluster.leader(2))


def test_a_keyspace_that_is_created_just_before_the_removal_of_one_of_two_members_works(monkeypatch):
    """The removed member never learns of the keyspace, so its groups must not need that member."""
    cluster = InspectedCluster()
    leader = cluster.leader(1)
    leaving, third = {1, 2, 3} - {leader.number}
    port = Port(cluster, leader.number, "")
    assert len(port.ask(REMOVE, ID=third).members) == 2
    held = []
    with monkeypatch.context() as patch:
        patch.setattr(leader.default, "change_members", lambda *change, base: held.append((*change, base)))
        removal = port.call(REMOVE, etcd.MemberRemoveRequest(ID=leaving))
        port.until(lambda: held)
    creation = port.call("/ostraka.v1.Keyspaces/Create", etcd.KeyspaceCreateRequest(name="orders", sharded=True))
    last = leader.default.engine.status().last
    port.step_until(lambda: creation or leader.default.engine.status().last > last)
    leader.default.change_members(*held[0])  # The creation is in the log, but not applied.
    port.until(lambda: removal and creation)
    assert (removal[0].message, creation[0].message) == ("", "")
    assert isinstance(port.ask(PUT, ORDERS, key=b"k"), etcd.PutResponse)
