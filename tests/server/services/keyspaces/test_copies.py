"""A starting node is ready once the next one may go, and no ordinary state keeps it waiting."""

import asyncio

import pytest

from ostraka.buckets.requests import DataLost
from ostraka.buckets.ring_changes import drop
from ostraka.database import commands as c
from ostraka.model.buckets import ValueType
from ostraka.model.ids import BUCKETS
from ostraka.model.requests import Members
from ostraka.node.tasks.runner import spawn
from ostraka.node.tasks.steps import proposal
from ostraka.server.process.platform import NEWCOMER_FILE
from ostraka.server.rpc.keyspaces.readiness import lag
from tests.node.bucket_requests import ring
from tests.server.machines import Machines, until
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


def unready(cluster, number):
    return lag(cluster.nodes[number].member)


def await_ready(cluster):
    cluster.until(lambda: not any(unready(cluster, each) for each in cluster.nodes))


def place(cluster, *nodes, replicas=3):
    group = cluster.do(c.CreatePlacedKeyspace("orders", (), replicas, (nodes,))).keyspace.ledger
    cluster.until(lambda: cluster.leader(group))
    return group


def create_bucket(cluster, **settings):
    cluster.do(c.CreateGrowingBucket("hits", ValueType.COUNTER, c.BucketSettings(**settings), (1, 2, 3)))
    cluster.wait(1)


def lose_third_member(cluster):
    cluster.kill(3)
    cluster.wait(4)
    if ring(cluster):
        cluster.do(c.ChangeRing(drop(ring(cluster), 3)))
    cluster.change_members(Members((1, 2)))


def add_member(cluster):
    node = cluster.add_member(4)
    cluster.wait(1)
    unready(cluster, 4)  # A probe of the learner must not end its wait.
    return node


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["placed", "on every member"])
def test_a_keyspace_survives_the_next_loss_as_soon_as_the_new_member_is_ready(kind):
    cluster = InspectedCluster()
    if kind == "placed":
        place(cluster, 1, 2, 3)
    else:
        cluster.create(data_groups=2)
    cluster.put(1, b"key", b"kept")
    lose_third_member(cluster)
    node = add_member(cluster)
    node.deaf_groups.add(node.keyspaces.known()[0].ledger)
    cluster.change_members(Members((1, 2, 4)))
    cluster.wait(3)
    assert "keyspace orders" in unready(cluster, 4) and node.member.served.get("orders").lag()
    assert not unready(cluster, 1)
    node.deaf_groups.clear()
    cluster.until(lambda: not unready(cluster, 4))
    cluster.kill(2)
    cluster.wait(4)
    assert cluster.get(4, b"key") == b"kept"


@pytest.mark.slow
def test_a_new_node_waits_for_a_repair_elsewhere_and_a_serving_one_does_not():
    cluster = InspectedCluster()
    group = place(cluster, 1, 2, 3)
    spare = cluster.join(7)
    spare.deaf_groups.add(group)
    await_ready(cluster)
    lose_third_member(cluster)
    cluster.until(lambda: group in spare.host.groups)
    cluster.join(8)
    cluster.wait(3)
    assert "lacks a replica" in unready(cluster, 8) and not unready(cluster, 7)
    spare.deaf_groups.clear()
    await_ready(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("available", [False, True])
def test_a_new_node_is_ready_only_with_its_part_of_a_bucket(available):
    cluster = InspectedCluster()
    create_bucket(cluster, available=available)
    lose_third_member(cluster)
    cluster.frames.deaf_groups[7].add(BUCKETS)
    cluster.join(7)
    cluster.wait(8)
    assert "bucket hits" in unready(cluster, 7) and not unready(cluster, 1)
    node = cluster.restart(7)
    cluster.until(lambda: not unready(cluster, 7))
    assert ring(cluster).holders == {1, 2, 7} and not ring(cluster).before
    assert node.buckets.driver.replica.has_handed_over()


@pytest.mark.slow
def test_a_further_process_waits_for_the_bucket_of_the_server_whose_port_it_shares():
    cluster = InspectedCluster()
    create_bucket(cluster)
    lose_third_member(cluster)
    cluster.frames.deaf_groups[7].add(BUCKETS)
    cluster.join(7)
    cluster.join(8, machine=7)
    cluster.wait(8)
    assert "bucket hits" in unready(cluster, 8)
    cluster.nodes[7].deaf_groups.clear()
    await_ready(cluster)


def test_an_owner_that_has_lost_rows_fetches_them_first():
    cluster = InspectedCluster()
    create_bucket(cluster)
    node = cluster.restart(3)
    node.deaf_groups.add(BUCKETS)
    node.buckets.driver.add_event(DataLost())
    cluster.wait(4)
    assert "still fetches the bucket hits" in unready(cluster, 3)
    node.deaf_groups.clear()
    await_ready(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("state", ["complete", "too few machines", "a stuck handover", "a lost keyspace", "draining"])
def test_all_running_nodes_get_ready_after_a_full_restart(state):
    cluster = InspectedCluster()
    create_bucket(cluster, available=True)
    if state == "a lost keyspace":
        cluster.join(7)
        place(cluster, 7, replicas=1)
        cluster.kill(7)
        cluster.do(c.SetNodeState(7, c.NodeState.REMOVED))
    elif state == "draining":
        cluster.do(c.SetNodeState(3, c.NodeState.DRAINING))
        place(cluster, 1, 2)
    else:
        place(cluster, 1, 2, 3, replicas=5 if state == "too few machines" else 3)
    if state == "a stuck handover":
        cluster.kill(3)
        cluster.wait(4)
        cluster.join(7)
        cluster.until(lambda: ring(cluster).before)
    running = [cluster.kill(number).number for number in [*cluster.nodes]]
    cluster.start_all(running)
    await_ready(cluster)


def test_after_a_restart_only_a_node_that_was_never_ready_waits_for_a_repair(tmp_path, monkeypatch):
    monkeypatch.setattr("ostraka.node.placement.placer.plan", lambda overview: [])

    async def scene():
        async with Machines(tmp_path) as machines:
            [member] = await machines.found(1)
            old = await machines.join("old", member)
            await until(lambda: not (old.directory / NEWCOMER_FILE).exists())
            command = c.CreatePlacedKeyspace("orders", (), 3, ((member.id,),))
            spawn(member.server.host, proposal(member.server.group, command))
            await until(old.server.member.keyspaces.known)
            new = await machines.join("new", member)
            for each in (old, new):
                await each.kill()
                await each.start()
            await until(lambda: "lacks a replica" in lag(new.server.member))
            await until(lambda: old.server.member.keyspaces.known() and not lag(old.server.member))

    asyncio.run(scene())
