"""The alarm CORRUPT stops the writes that don't pass through the default group, too."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.database.cluster.alarms import AlarmKind
from ostraka.database.error_messages import CORRUPT
from ostraka.model.requests import Request
from ostraka.server.rpc.write_fence import CHECK_INTERVAL
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase
from tests.server.sharded import ORDERS, ShardedWorld
from tests.server.sharded_calls import COMMIT, COMPACT, DELETE, GET, PUT, RANGE, REQUEST_ID, RESERVE, SET, TXN

LEASE, LOCK = "/etcdserverpb.Lease/Lease", "/v3lockpb.Lock/Lock"
WRITES = {
    PUT: SET,
    DELETE: etcd.DeleteRangeRequest(key=b"k"),
    TXN: etcd.TxnRequest(success=[{"request_put": SET}]),
    COMPACT: etcd.CompactionRequest(revision=1),
    COMMIT: etcd.CommitRequest(request=REQUEST_ID, writes=[{"key": b"k"}]),
    RESERVE: etcd.ReserveRequest(request=REQUEST_ID, writes=[b"k"]),
    f"{LEASE}Grant": etcd.LeaseGrantRequest(TTL=60),
    f"{LEASE}Revoke": etcd.LeaseRevokeRequest(ID=7),
    LOCK: etcd.LockRequest(name=b"k", lease=7),
    "/v3lockpb.Lock/Unlock": etcd.UnlockRequest(key=b"k"),
    "/ostraka.v1.Keyspaces/Raise": etcd.KeyspaceRaiseRequest(name="orders", revision=1000),
    "/ostraka.v1.Buckets/Change": etcd.BucketChangeRequest(bucket="cart", key=b"k"),
    "/ostraka.v1.Buckets/Delete": etcd.BucketDeleteRequest(name="cart"),
    "/etcdserverpb.Auth/RoleAdd": etcd.AuthRoleAddRequest(name="late"),
}


@pytest.fixture
def world():
    made = ShardedWorld()
    made.decided(f"{LEASE}Grant", etcd.LeaseGrantRequest(ID=7, TTL=60), **ORDERS)
    return made


def set_alarm(world, raised):
    """The groups of the keyspace make no step meanwhile."""
    world.engine.apply_together([Request(c.encode(c.SetAlarm(9, AlarmKind.CORRUPT, raised)))])
    world.clock.turn()


def test_all_writes_are_refused_until_the_alarm_ends_and_reads_are_not(world):
    world.sharded(PUT, SET)
    set_alarm(world, True)
    for path, request in WRITES.items():
        assert CORRUPT.message in str(world.sharded(path, request)), path
    assert world.sharded(RANGE, GET).kvs[0].version == 1
    assert world.sharded(f"{LEASE}TimeToLive", etcd.LeaseTimeToLiveRequest(ID=7)).grantedTTL == 60
    set_alarm(world, False)
    assert world.sharded(DELETE, WRITES[DELETE]).deleted == 1


def test_an_alarm_is_confirmed_once_earlier_writes_have_ended_and_it_is_durable(world):
    flushes, fence = [], world.member.fence
    world.store.flush = flushes.append
    put, lock = [world.call(path, WRITES[path], **ORDERS) for path in (PUT, LOCK)]
    set_alarm(world, True)
    assert not (put or flushes)
    assert not world.finish(put).status and "CORRUPT" in world.finish(lock).trailers["ostraka-detail"]
    world.clock.pass_time(CHECK_INTERVAL)
    assert fence.confirmed == ()
    flushes.pop()(None)
    assert fence.confirmed == (9,)
    set_alarm(world, False)
    assert fence.confirmed == ()


def test_roles_can_change_during_the_alarm_while_a_member_of_the_last_release_would_change_them():
    database = LocalDatabase(DictTable())
    database.do(c.ClusterVersion(c.VERSION_12))
    database.do(c.SetAlarm(0, AlarmKind.CORRUPT, True))
    assert isinstance(database.do(c.RoleAdd("early")), c.AuthDone)
    database.do(c.ClusterVersion(c.VERSION_13))
    assert database.do(c.RoleAdd("late")) == CORRUPT


def test_no_keyspace_gives_up_replicas_during_the_alarm():
    database = LocalDatabase(DictTable())
    database.do(c.ClusterVersion(c.VERSION_13))
    database.do(c.SetAlarm(0, AlarmKind.CORRUPT, True))
    assert database.do(c.SetReplicas("orders", 1, (), ())) == CORRUPT
