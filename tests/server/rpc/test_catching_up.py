"""After its start, a member shows no state until it has caught up, except at the level eventual."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.model.consistency import CONSISTENCY
from ostraka.model.ids import SECOND
from ostraka.translation.refusals import NO_LEADER, SERVER_STOPPED
from ostraka.transport.http2.errors import Status
from tests.server.scripted import REQUEST_TIMEOUT, World
from tests.server.sharded import ORDERS, ShardedWorld
from tests.virtual.calls import Port
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

RANGE, PUT, WATCH = "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch"
GET = etcd.RangeRequest(key=b"k", serializable=True)
CREATE = etcd.WatchRequest(create_request=etcd.WatchCreateRequest(key=b"k"))


@pytest.fixture
def world():
    world = World()
    world.group.read_waiters.is_behind = True
    return world


def wait(world, duration=SECOND):
    world.clock.pass_time(duration)
    world.settle()


def catch_up(world):
    world.decided(PUT, etcd.PutRequest(key=b"k", value=b"missed"))
    world.group.read_waiters.is_behind = False
    wait(world)


@pytest.mark.parametrize(
    ("path", "ask"),
    [
        (RANGE, GET),
        (RANGE, etcd.RangeRequest(key=b"a", range_end=b"z", serializable=True)),
        ("/etcdserverpb.KV/Txn", etcd.TxnRequest(success=[etcd.RequestOp(request_range=GET)])),
    ],
)
def test_a_serializable_read_waits(world, path, ask):
    outcomes = world.call(path, ask)
    wait(world)
    assert not outcomes
    catch_up(world)
    assert b"missed" in outcomes[0].body


def test_a_new_watch_waits_without_a_limit_and_gets_no_old_events(world):
    watch = world.stream(WATCH, CREATE)
    wait(world, 10 * REQUEST_TIMEOUT)
    assert not watch.heard and watch.outcome is None
    catch_up(world)
    world.decided(PUT, etcd.PutRequest(key=b"k", value=b"new"))
    world.settle()
    assert [event.kv.value for each in watch.heard for event in each.events] == [b"new"]


def test_waiting_calls_end_at_their_timeout_without_a_required_leader_and_at_a_stop(world):
    world.lose_leader()
    needs_leader, outcomes = world.call(RANGE, GET, hasleader="true"), world.call(RANGE, GET)
    assert needs_leader[0].message == NO_LEADER[1] and not outcomes
    watch = world.stream(WATCH, CREATE)
    wait(world, REQUEST_TIMEOUT)
    assert outcomes[0].message == NO_LEADER[1]
    world.member.stop()
    wait(world)
    assert watch.outcome.message == SERVER_STOPPED[1]


def test_eventual_reads_do_not_wait_and_the_status_only_briefly(world):
    eventual = world.call(RANGE, GET, **{CONSISTENCY: "eventual"})
    status = world.call("/etcdserverpb.Maintenance/Status", etcd.StatusRequest())
    world.settle()
    assert eventual[0].status == 0 and not status
    world.clock.pass_time(world.member.leader_timeout)
    world.deliver()
    assert status[0].status == 0


def test_a_sharded_keyspace_waits_for_each_of_its_groups():
    world = ShardedWorld()
    for group in world.local.groups.values():
        group.read_waiters.is_behind = True
        outcomes, watch = world.call(RANGE, GET, **ORDERS), world.stream(WATCH, CREATE, **ORDERS)
        assert world.finish(world.call(RANGE, GET, **ORDERS, **{CONSISTENCY: "eventual"})).status == 0
        wait(world)
        # A watch needs only the ledger's revision to begin. Its feed then waits for the groups of its own keys.
        assert not outcomes and bool(watch.heard) == (group.id != min(world.local.groups))
        group.read_waiters.is_behind = False
        wait(world)
        assert world.finish(outcomes).status == 0 and watch.heard[0].created


def test_a_stream_can_wait_for_the_default_group_and_then_for_its_keyspace():
    world = ShardedWorld()
    groups = [world.group, next(iter(world.local.groups.values()))]
    for group in groups:
        group.read_waiters.is_behind = True
    watch = world.stream(WATCH, CREATE, **ORDERS)
    for group in groups:
        assert not watch.heard
        group.read_waiters.is_behind = False
        wait(world)
    assert watch.heard[0].created


def test_a_serializable_read_on_the_stream_of_transactions_waits():
    world = ShardedWorld()
    world.sharded(PUT, etcd.PutRequest(key=b"k", value=b"v"))
    group = next(iter(world.local.groups.values()))
    group.read_waiters.is_behind = True
    stream = world.stream("/ostraka.v1.Transactions/Run", etcd.RunRequest(range=GET), **ORDERS)
    wait(world)
    assert not stream.heard
    group.read_waiters.is_behind = False
    wait(world)
    assert stream.heard[0].range.kvs[0].value == b"v"


@pytest.mark.medium
def test_a_member_still_requires_a_login_after_a_crash():
    cluster = InspectedCluster()
    for command in (c.UserAdd("root", b""), c.RoleAdd("root"), c.UserGrantRole("root", "root"), c.AuthEnable()):
        cluster.do(command)
    cluster.wait(2)
    cluster.kill(2)
    cluster.kill(3)
    assert cluster.restart(1).member.access.enabled


@pytest.mark.medium
def test_waiting_calls_end_if_their_keyspace_was_deleted_while_the_member_was_down():
    cluster = InspectedCluster()
    cluster.create()
    cluster.wait(2)
    cluster.kill(3)
    cluster.until(lambda: all(map(cluster.leader, cluster.nodes[1].host.groups)))
    assert Port(cluster, 1, "").ask("/ostraka.v1.Keyspaces/Delete", name="orders").header
    cluster.wait(2)
    cluster.frames.hold = lambda sender, to, frame: to == 3
    node, port = cluster.start(3), Port(cluster, 3, "")
    outcomes, watch = port.call(RANGE, GET, **ORDERS), port.stream(WATCH, CREATE, **ORDERS)
    port.ask("/etcdserverpb.Maintenance/Status")  # It follows the other calls, so the member has received them.
    assert node.keyspaces.get("orders") and not (outcomes or watch.outcome)
    cluster.frames.release()
    port.until(lambda: outcomes and watch.outcome, seconds=10)
    assert outcomes[0].status == watch.outcome.status == Status.NOT_FOUND
