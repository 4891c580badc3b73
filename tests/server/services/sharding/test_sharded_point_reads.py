"""The fast path for reads of single keys on sharded keyspaces gives the same replies as the general path."""

from __future__ import annotations

from itertools import product

import pytest

from ostraka.api import etcd
from ostraka.database.commands import Put
from ostraka.errors import NotLeader
from ostraka.model.ids import SECOND
from ostraka.sharding.commands import ListPrepared
from tests.server.sharded import ORDERS, ShardedWorld
from tests.sharding.local_keyspace import LEDGER, RIGHT

PUT, RANGE = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range"
TXN = "/etcdserverpb.KV/Txn"


def txn_of_get(**fields):
    return etcd.TxnRequest(success=[etcd.RequestOp(request_range=etcd.RangeRequest(**fields))])


def test_replies_are_those_of_a_range(monkeypatch):
    """The replies are also the same at old revisions, during a commit, and when a call can't be answered at once."""
    world = ShardedWorld()
    for value in (b"", b"v" * 300):
        put = world.sharded(PUT, etcd.PutRequest(key=b"k", value=value))
        world.call(PUT, etcd.PutRequest(key=b"k", value=b"later"), **ORDERS)  # It is not committed yet.
        for key in (b"k", b"missing"):
            for revision in (0, put.header.revision, put.header.revision - 1, 99, -1):
                for serializable in (True, False):
                    ask = etcd.RangeRequest(key=key, revision=revision, serializable=serializable)
                    short = world.call(RANGE, ask, **ORDERS)
                    with monkeypatch.context() as without:
                        without.setattr("ostraka.server.rpc.keyspaces.kv.parse_point_read", lambda message: None)
                        long = world.call(RANGE, ask, **ORDERS)
                    world.finish(short)
                    world.finish(long)
                    assert short == long, ask


def test_a_txn_of_one_get_has_the_reply_of_other_txns(monkeypatch):
    world = ShardedWorld()
    revisions = [world.sharded(PUT, etcd.PutRequest(key=b"k", value=b"%d" % n)).header.revision for n in range(3)]
    world.sharded("/etcdserverpb.KV/Compact", etcd.CompactionRequest(revision=revisions[1]))
    world.local.advance(SECOND)
    options = [{}, {"serializable": True}, {"limit": 1}, {"keys_only": True}, {"range_end": b"z"}]
    asks = [
        txn_of_get(key=key, revision=revision, **option)
        for key, revision, option in product((b"k", b"missing"), (0, *revisions, 99, -1), options)
    ]
    asks.append(etcd.TxnRequest(compare=[etcd.Compare(key=b"k", version=0)], success=asks[0].success))
    short = [world.finish(world.call(TXN, ask, **ORDERS)) for ask in asks]
    monkeypatch.setattr("ostraka.server.services.sharding.kv._only_point_read", lambda *arguments: None)
    assert short == [world.finish(world.call(TXN, ask, **ORDERS)) for ask in asks]
    assert {each.status for each in short} == {0, 11}, "compacted and future revisions are out of range"


@pytest.mark.parametrize(("path", "get"), [(RANGE, etcd.RangeRequest), (TXN, txn_of_get)])
def test_reads_of_one_turn_share_a_read_index(monkeypatch, path, get):
    world = ShardedWorld()
    world.sharded(PUT, etcd.PutRequest(key=b"k", value=b"v"))
    world.local.advance(SECOND)  # The value becomes a version.
    ledger = world.local.groups[LEDGER]
    asked, ask = [], ledger.read_index
    monkeypatch.setattr(ledger, "read_index", lambda ready: (asked.append(ready), ask(ready)))
    calls = [world.call(path, get(key=b"k"), **ORDERS) for _ in range(3)]
    assert {world.finish(each).status for each in calls} == {0} and len(asked) == 1
    asked.clear()
    call = world.call(path, get(key=b"k"), **ORDERS)
    asked[0](NotLeader("there is no leader"))
    assert world.finish(call).message == "etcdserver: no leader", "no read waits for a later read index"


def test_a_committed_write_is_read_before_it_is_a_version():
    world = ShardedWorld()
    world.local.run(world.local.coordinator.execute(Put(b"x", b"v")))
    assert world.local.groups[RIGHT].query(ListPrepared())
    assert world.sharded(RANGE, etcd.RangeRequest(key=b"x", serializable=True)).kvs[0].value == b"v"
