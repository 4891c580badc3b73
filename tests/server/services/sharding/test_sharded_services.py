"""Leases, locks, sessions, hashes and streamed ranges in a sharded keyspace."""

from __future__ import annotations

from itertools import product

import pytest

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.database.commands import VERSION_11
from ostraka.database.ranges.pages import MIN_CACHED_KEYS
from ostraka.errors import TimedOut
from ostraka.model.ids import SECOND
from ostraka.sharding import leases
from ostraka.sharding.groups import shard
from ostraka.sharding.permissions import require
from ostraka.translation.elections import CAMPAIGN, LEADER, OBSERVE
from ostraka.translation.locks import LOCK, UNLOCK
from ostraka.transport.http2.errors import Status
from tests.server.sharded import ORDERS, ShardedWorld
from tests.server.sharded_calls import (
    COMMIT,
    COMPACT,
    DELETE,
    DENIED,
    PUT,
    RANGE,
    REQUEST_ID,
    REVOKE,
    TXN,
    WATCH,
    grant_orders,
)
from tests.server.sharded_calls import users as users
from tests.server.sharded_calls import world as world
from tests.sharding.local_keyspace import KEYSPACE

LEASE, HASH, REGISTER = "/etcdserverpb.Lease/Lease", "/etcdserverpb.Maintenance/Hash", "/ostraka.v1.Sessions/Register"
SESSION = {"ostraka-client": "1", "ostraka-request": "1", "ostraka-acked": "0"}


def ask(world, path, token="", **fields):
    return world.sharded(path, METHODS[path].request(**fields), **({"token": token} if token else {}))


def begin(world, path, token="", **fields):
    """Begin a call that waits, or has several replies."""
    stream = world.stream(path, METHODS[path].request(**fields), **ORDERS, **({"token": token} if token else {}))
    stream.call.half_close()
    wait(world)
    return stream


def wait(world):
    for _ in range(8):
        world.settle()
        world.clock.run()


def test_each_keyspace_has_its_own_leases(world):
    world.end(LEASE + "Grant", etcd.LeaseGrantRequest(ID=7, TTL=9))
    commit = {"request": REQUEST_ID, "writes": [{"key": b"z", "lease": 7}]}
    assert (
        ask(world, COMMIT, **commit)
        == ask(world, PUT, key=b"z", lease=7)
        == (Status.NOT_FOUND, "etcdserver: requested lease not found")
    )
    ask(world, LEASE + "Grant", ID=7, TTL=9)
    ask(world, COMMIT, **commit)
    world.end(LEASE + "Revoke", etcd.LeaseRevokeRequest(ID=7))
    assert ask(world, RANGE, key=b"z").kvs[0].lease == 7


@pytest.mark.parametrize("foreign", [b"a", b"z"])
def test_the_use_of_a_lease_needs_the_permission_for_all_its_keys(world, users, foreign):
    root, ann = users
    grant_orders(world, b"k", b"p", root)
    uses = {
        PUT: {"key": b"k", "lease": 7},
        COMMIT: {"request": REQUEST_ID, "writes": [{"key": b"n", "lease": 7}]},
        LEASE + "TimeToLive": {"ID": 7, "keys": True},
        LEASE + "Leases": {},
        LEASE + "Revoke": {"ID": 7},
    }
    ask(world, LEASE + "Grant", ann, ID=7, TTL=9)
    for name in (b"l", b"o", foreign):
        ask(world, PUT, root, key=name, lease=7)
    assert [ask(world, path, ann, **fields) for path, fields in uses.items()] == [DENIED] * len(uses)
    assert begin(world, LEASE + "KeepAlive", ann, ID=7).outcome.message == DENIED[1]
    ask(world, DELETE, root, key=foreign)
    assert begin(world, LEASE + "KeepAlive", ann, ID=7).heard[0].TTL == 9
    assert all(ask(world, path, ann, **fields).header.revision for path, fields in uses.items())


def test_waiters_and_observers_end_with_their_permission(world, users):
    root, ann = users
    grant_orders(world, b"k", b"p", root)
    assert ask(world, LOCK, ann, name=b"a")[1] == ask(world, LEADER, ann, name=b"a")[1] == DENIED[1]
    ask(world, CAMPAIGN, ann, name=b"n", value=b"first")
    waiter, observer = begin(world, CAMPAIGN, ann, name=b"n"), begin(world, OBSERVE, ann, name=b"n")
    assert waiter.outcome is None and observer.heard[0].kv.value == b"first"
    ask(world, REVOKE, root, role="ab", key=b"k", range_end=b"p")
    wait(world)
    assert waiter.outcome.message == observer.outcome.message == DENIED[1]
    assert ask(world, RANGE, root, key=b"n", range_end=b"o").count == 1


def test_a_cached_list_needs_the_permission_each_time(world, users):
    root, ann = users
    grant_orders(world, b"k", b"p", root)
    world.member.host.page_memory.max_bytes = 1 << 20
    for number in range(MIN_CACHED_KEYS):
        ask(world, PUT, root, key=b"k%d" % number)
    assert len(ask(world, RANGE, ann, key=b"k", range_end=b"p").kvs) == MIN_CACHED_KEYS
    ask(world, REVOKE, root, role="ab", key=b"k", range_end=b"p")
    assert world.member.host.page_memory.size and ask(world, RANGE, ann, key=b"k", range_end=b"p") == DENIED


def test_waiters_get_the_lock_in_order_and_all_streams_end_with_their_keyspace(world):
    first = ask(world, LOCK, name=b"z")
    second, third, observer = [begin(world, path, name=b"z") for path in (LOCK, LOCK, OBSERVE)]
    renewals = world.stream(LEASE + "KeepAlive", **ORDERS)
    ask(world, UNLOCK, key=first.key)
    wait(world)
    assert [each.kv.key for each in observer.heard] == [first.key, second.heard[0].key] and third.outcome is None
    world.open["orders"].end()
    wait(world)
    assert third.outcome.status and observer.outcome.status and renewals.outcome.status == Status.NOT_FOUND


def test_a_request_of_a_session_is_executed_once(world):
    session = SESSION | {"ostraka-client": str(ask(world, REGISTER).client)}
    first, again = [world.sharded(PUT, etcd.PutRequest(key=b"z"), **session) for _ in range(2)]
    assert first == again and "another method" in world.sharded(DELETE, etcd.DeleteRangeRequest(key=b"z"), **session)[1]
    assert ask(world, RANGE, key=b"z").kvs[0].version == 1
    assert world.sharded(PUT, etcd.PutRequest(key=b"z"), **{"ostraka-client": "x"})[0] == Status.INVALID_ARGUMENT


@pytest.mark.parametrize("keeps_other_keys", [False, True])
def test_a_retry_after_a_lost_permission_gets_the_first_result(world, users, keeps_other_keys):
    def put(number):
        return world.sharded(PUT, etcd.PutRequest(key=b"z"), token=ann, **session | {"ostraka-request": str(number)})

    def commit(number):
        return ask(world, COMMIT, ann, request=bytes([number]) * 16, writes=[{"key": b"z"}])

    root, ann = users
    for name in (b"a", b"z") if keeps_other_keys else (b"z",):
        grant_orders(world, name, b"", root)
    session = SESSION | {"ostraka-client": str(ask(world, REGISTER, ann).client)}
    first = put(1), commit(1)
    ask(world, REVOKE, root, role="ab", key=b"z")
    assert (put(1), commit(1)) == first and put(2) == commit(2) == DENIED
    unknown = world.sharded(PUT, etcd.PutRequest(key=b"z"), token=ann, **SESSION)
    assert "may have been executed" in unknown[1] if keeps_other_keys else unknown == DENIED
    grant_orders(world, b"z", b"", root)
    assert put(2) == DENIED and ask(world, RANGE, ann, key=b"z").kvs[0].version == 2


def test_older_members_get_no_command_that_they_do_not_know():
    world = ShardedWorld(VERSION_11)
    refusals = [
        *[ask(world, path) for path in (LEASE + "Grant", LEASE + "Revoke", LEASE + "TimeToLive", REGISTER, LOCK)],
        ask(world, TXN, success=[{"request_txn": {"failure": [{"request_put": {"key": b"k", "lease": 1}}]}}]),
        ask(world, COMMIT, request=REQUEST_ID, writes=[{"key": b"z", "lease": 7}]),
        world.sharded(PUT, etcd.PutRequest(key=b"k"), **SESSION),
        (0, begin(world, LEASE + "KeepAlive", ID=7).outcome.message),
    ]
    assert all("upgraded; nothing was done" in text for _, text in refusals) and not world.local.proposed


def test_the_parts_of_a_stream_add_up_to_the_range(world, monkeypatch):
    monkeypatch.setattr(shard, "MAX_ROWS_TO_READ", 2)
    for letter in b"abcmnoz":
        ask(world, PUT, key=bytes([letter]), value=b"v")
    options = ({}, {"limit": 3}, {"limit": 7}, {"keys_only": True}, {"count_only": True}, {"revision": 5})
    for end, fields in product((b"", b"0", b"m", b"o", b"\0"), options):
        stream, whole = begin(world, RANGE + "Stream", key=b"a", range_end=end, **fields), etcd.RangeResponse()
        for part in stream.heard:
            whole.MergeFrom(part.range_response)
        assert whole == ask(world, RANGE, key=b"a", range_end=end, **fields)
        assert part.range_response.kvs[-1:] == whole.kvs[-1:], "the last key comes with the header"
    assert len(stream.heard) == 3
    assert "future" in begin(world, RANGE + "Stream", key=b"a", range_end=b"z", revision=99).outcome.message


def test_the_hash_of_a_revision_covers_all_groups_and_never_changes(world):
    hashes = {}
    for name in (b"a", b"z", b"z", b"a"):
        revision = ask(world, PUT, key=name).header.revision
        hashes[revision] = ask(world, HASH).hash
    ask(world, COMPACT, revision=4)
    found = ask(world, HASH + "KV", revision=4)
    assert len({*hashes.values()}) == 4 and (found.hash, found.compact_revision) == (hashes[4], 4)
    assert "compacted" in ask(world, HASH + "KV", revision=3)[1] and "future" in ask(world, HASH + "KV", revision=9)[1]


def test_a_watch_that_requires_a_leader_can_begin_during_a_short_election_of_the_default_group(world):
    world.group.leader = 0
    assert world.stream(WATCH, hasleader="true", **ORDERS).outcome is None
    assert world.stream(WATCH, hasleader="true").outcome is None
    world.lose_leader()
    assert "no leader" in world.stream(WATCH, hasleader="true").outcome.message


def test_streams_need_no_leader_of_the_default_group_while_their_keyspace_works(world):
    def pass_timeout():
        for _ in range(6):
            world.clock.pass_time(world.member.leader_timeout // 4)
            world.member.expire_calls(world.host.clock.now())
            wait(world)

    old, default = world.stream(WATCH, hasleader="true", **ORDERS), world.stream(WATCH, hasleader="true")
    world.group.leader = 0
    pass_timeout()
    new = world.stream(WATCH, hasleader="true", **ORDERS)
    assert old.outcome is None and new.outcome is None and "no leader" in default.outcome.message
    world.local.run(require(KEYSPACE.ledger, 9))
    pass_timeout()
    assert old.outcome.message == new.outcome.message == default.outcome.message


def test_a_stream_renews_a_permitted_lease_without_the_data_groups_until_roles_change(world, users, monkeypatch):
    def unreachable(*_):
        raise TimedOut("a data group has no majority")

    def renew():
        stream.call.send(etcd.LeaseKeepAliveRequest(ID=7).SerializeToString())
        wait(world)

    root, ann = users
    grant_orders(world, b"a", b"b", root)
    grant_orders(world, b"k", b"l", root)
    ask(world, LEASE + "Grant", ann, ID=7, TTL=9)
    ask(world, PUT, ann, key=b"k", lease=7)
    stream = world.stream(LEASE + "KeepAlive", token=ann, **ORDERS)
    renew()
    with monkeypatch.context() as outage:
        outage.setattr(leases, "await_needed", unreachable)
        renew()
    ask(world, REVOKE, root, role="ab", key=b"k", range_end=b"l")
    renew()
    assert [each.TTL for each in stream.heard] == [9, 9] and stream.outcome.message == DENIED[1]


def test_a_streamed_range_ends_with_its_permission(world, users, monkeypatch):
    monkeypatch.setattr(shard, "MAX_ROWS_TO_READ", 1)
    root, ann = users
    grant_orders(world, b"k", b"l", root)
    ask(world, TXN, ann, success=[{"request_put": {"key": b"k%d" % number}} for number in range(50)])
    stream = world.stream(RANGE + "Stream", etcd.RangeRequest(key=b"k", range_end=b"l"), token=ann, **ORDERS)
    stream.call.half_close()
    while not stream.heard:
        world.disk.finish()
        world.clock.pass_time(SECOND // 1000)
        world.deliver()
    world.call(REVOKE, METHODS[REVOKE].request(role="ab", key=b"k", range_end=b"l"), token=root, **ORDERS)
    world.engine.decide()
    assert stream.outcome is None or stream.outcome.status
    while stream.outcome is None:
        world.settle()
    assert stream.outcome.message == DENIED[1]
