"""Writes that share a work have the same results, errors and permissions as others."""

import pytest

from ostraka.api import etcd
from ostraka.sharding.commands import CommitBatch
from ostraka.sharding.permissions import require
from ostraka.sharding.writes.batches import MIN_TICKETS_TO_WAIT, Batches
from tests.node.remote.fixed_placement import no_moves  # noqa: F401
from tests.server.placed_keyspace import HOLDERS, MEMBERS, SPARE, Placed
from tests.server.sharded import ORDERS, ShardedWorld
from tests.server.sharded_calls import DENIED, PUT, RANGE, TXN, grant_orders
from tests.server.users import enable, log_in
from tests.sharding.local_keyspace import LEDGER
from tests.virtual.calls import Port
from tests.virtual.inside import close_clusters  # noqa: F401

ALL_KEYS = {"request_range": {"key": b"a", "range_end": b"z"}}


@pytest.fixture
def works(monkeypatch):
    """The number of tickets of each work that joins a batch."""
    sizes, join = [], Batches.join
    monkeypatch.setattr(Batches, "join", lambda self, tickets: sizes.append(len(tickets)) or join(self, tickets))
    return sizes


def begin_puts(caller, *keys, **metadata):
    return [caller.call(PUT, etcd.PutRequest(key=key, value=b"new"), **ORDERS, **metadata) for key in keys]


def stored(world, **metadata):
    found = world.sharded(RANGE, etcd.RangeRequest(key=b"a", range_end=b"z"), **metadata)
    return {pair.key: pair.mod_revision for pair in found.kvs}


def test_the_writes_of_a_turn_share_a_work(works):
    world, keys = ShardedWorld(), (b"n", b"a", b"x", b"y", b"x")
    replies = [etcd.PutResponse.FromString(world.finish(each).body) for each in begin_puts(world, *keys)]
    assert stored(world) == {key: reply.header.revision for key, reply in zip(keys, replies, strict=True)}
    assert works == [5]
    assert not world.member.pending_calls and not world.open["orders"].coordinator.attempts.queues


def test_the_writes_of_a_session_share_a_work_and_are_executed_once(works):
    def begin(number):
        return begin_puts(world, b"n", **{"ostraka-client": client, "ostraka-request": number, "ostraka-acked": "0"})

    world = ShardedWorld()
    client = str(world.sharded("/ostraka.v1.Sessions/Register", etcd.RegisterRequest()).client)
    calls = [*begin("1"), *begin("2"), *begin("1")]
    first, second, again = [etcd.PutResponse.FromString(world.finish(each).body).header.revision for each in calls]
    assert first == again < second == stored(world)[b"n"]
    assert works[0] == 3


def test_a_branch_that_no_batch_can_execute_tries_only_one(works):
    world = ShardedWorld()
    begin_puts(world, b"n", b"x")
    then, otherwise = [{"request_put": {"key": b"a"}}], [{"request_put": {"key": b"b"}}, ALL_KEYS]
    txn = etcd.TxnRequest(compare=[{"key": b"a", "version": 1}], success=then, failure=otherwise)
    assert not world.sharded(TXN, txn).succeeded
    assert list(stored(world)) == [b"b", b"n", b"x"]
    assert works == [3] and world.local.kinds().count(CommitBatch) == 1


def test_a_user_needs_permissions_for_the_key_and_the_lease():
    world = ShardedWorld()
    root, ann = enable(world), log_in(world, "ann")
    grant_orders(world, b"k", b"p", root)
    world.sharded("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=7, TTL=600), token=root)
    world.sharded(PUT, etcd.PutRequest(key=b"y", lease=7), token=root)
    calls = begin_puts(world, b"n", b"k", b"x", token=ann)
    calls.append(world.call(PUT, etcd.PutRequest(key=b"o", lease=7), token=ann, **ORDERS))
    assert [world.finish(each).status for each in calls] == [0, 0, DENIED[0], DENIED[0]]
    assert list(stored(world, token=root)) == [b"k", b"n", b"y"]
    reads = [world.call(RANGE, etcd.RangeRequest(key=b"y"), token=each, **ORDERS) for each in (root, ann, root)]
    assert [world.finish(each).status for each in reads] == [0, DENIED[0], 0]


@pytest.mark.medium
def test_a_node_with_outdated_users_writes_nothing():
    cluster = Placed(spares=(SPARE,))
    port = Port(cluster, SPARE)
    cluster.frames.cut((SPARE,), MEMBERS)
    cluster.run(4, require(LEDGER, port.member.access.state.version + 1))
    with port.together():
        calls = begin_puts(port, b"n", b"a", b"x")
    port.until(lambda: all(calls))
    assert {each.message for [each] in calls} == {"etcdserver: no leader"}


def test_a_skipped_write_does_not_pass_an_alarm():
    world = ShardedWorld()
    begin_puts(world, b"n")
    txn = etcd.TxnRequest(compare=[{"key": b"a", "version": 1}], success=[{"request_put": {"key": b"a"}}])
    txn.failure.extend([*txn.success, etcd.RequestOp(**ALL_KEYS)])
    call = world.call(TXN, txn, **ORDERS)
    world.member.fence.alarms = (1,)
    assert "corrupt" in world.finish(call).message and b"a" not in stored(world)


@pytest.mark.medium
def test_a_lost_decision_is_reported_as_unknown():
    cluster = Placed(spares=(SPARE,))
    port = Port(cluster, SPARE)
    port.ask(PUT, key=b"a")
    cluster.frames.cuts |= {(each, SPARE) for each in HOLDERS}
    with port.together():
        calls = begin_puts(port, b"n", b"a", b"b")
    port.step_until(lambda: len(port.member.pending_calls) == len(calls))
    for each in port.member.pending_calls:  # The work times out before its calls.
        port.member.pending_calls[each] += port.member.request_timeout
    port.until(lambda: all(calls))
    assert Port(cluster, 4).ask(RANGE, key=b"b").kvs[0].value == b"new"
    assert all("request timed out" in each.message for [each] in calls[1:]), calls


def test_an_internal_error_in_a_batch_delays_no_later_write(monkeypatch):
    errors, keys = [], [b"n", *[b"a%d" % each for each in range(MIN_TICKETS_TO_WAIT)]]
    monkeypatch.setattr("tests.server.scripted._fail_the_test", lambda _path, error: errors.append(error))
    world = ShardedWorld()
    with monkeypatch.context() as patch:
        patch.setattr(Batches, "_prepare", lambda *_: 1 // 0)
        statuses = [world.finish(each).status for each in begin_puts(world, *keys)]
    world.settle()
    attempts = world.open["orders"].coordinator.attempts
    assert errors and all(statuses[1:])
    assert not attempts.batches.is_busy and not attempts.queues
    assert not any(world.finish(each).status for each in begin_puts(world, *keys))
