"""The transaction of etcd's `Mutex` has the usual results, although its read is not in the log."""

from __future__ import annotations

from ostraka.api import etcd
from ostraka.database.commands import Compact, DeleteRange, encode
from ostraka.model.requests import Request
from ostraka.transport.http2.errors import Status
from tests.server.sharded import ShardedWorld
from tests.server.users import enable, log_in

TXN = "/etcdserverpb.KV/Txn"


def joining(key: bytes, name: bytes = b"a"):
    keys = {"key": name + b"/", "range_end": name + b"0"}
    read = {"request_range": keys | {"limit": 1, "sort_order": "ASCEND", "sort_target": "CREATE"}}
    is_new = {"key": key, "target": "CREATE", "create_revision": 0}
    return etcd.TxnRequest(compare=[is_new], success=[{"request_put": {"key": key}}, read], failure=[read])


def commit_in_one_entry(world, *commands):
    """Commit the waiting requests, followed by these commands."""
    for command in commands:
        world.group.propose(Request(encode(command)), lambda reply, error: None)
    proposed, world.engine.proposed = world.engine.proposed, []
    world.engine.apply_together([each for each, _ in proposed], tokens=tuple(answer.args[0] for _, answer in proposed))


def test_each_waiter_of_one_entry_sees_the_queue_at_its_own_revision():
    world = ShardedWorld()
    for number in range(20):
        last = world.decided(TXN, joining(b"a/%d" % number)).header.revision
    calls = [world.call(TXN, joining(key)) for key in (b"a/x", b"a/x", b"a/y")]
    commit_in_one_entry(world, DeleteRange(b"a/0"))
    replies = [etcd.TxnResponse.FromString(world.finish(each).body) for each in calls]
    found = [each.responses[-1].response_range for each in replies]
    assert [len(each.responses) for each in replies] == [2, 1, 2]
    assert [(each.header.revision - last, each.count) for each in found] == [(1, 21), (1, 21), (2, 22)]
    assert [pair.key for each in found for pair in each.kvs] == [b"a/0"] * 3


def test_a_read_that_its_own_entry_compacts_is_reported_as_executed():
    world = ShardedWorld()
    last = world.decided(TXN, joining(b"a/0")).header.revision
    call = world.call(TXN, joining(b"a/1"))
    commit_in_one_entry(world, DeleteRange(b"a/0"), Compact(last + 2))
    assert world.finish(call).status == Status.UNAVAILABLE and "was executed" in repr(call)


def test_the_put_needs_the_permission_for_the_read():
    world = ShardedWorld()
    enable(world)
    token = log_in(world, "ann")
    assert world.end(TXN, joining(b"a/0", b"secret"), token=token)[0] == Status.PERMISSION_DENIED
    assert world.decided(TXN, joining(b"a/0"), token=token).succeeded
