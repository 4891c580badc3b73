"""Serializable and eventual reads of a sharded keyspace need no majority, and show one committed state."""

import pytest

from ostraka.api import etcd
from ostraka.model.consistency import CONSISTENCY
from ostraka.sharding.commands import Decide, DeletedRange, KeyRange, LockFirst, Prepare, TxnId, Write
from ostraka.sharding.groups import deletions, intents
from ostraka.sharding.reads import WEAK_READ_WAIT
from ostraka.sharding.recovery import propose
from tests.node.remote.fixed_placement import no_moves  # noqa: F401
from tests.server.placed_keyspace import HOLDERS, PUT, RANGE, SPARE, Placed
from tests.virtual.calls import Port
from tests.virtual.inside import close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


TXN = "/etcdserverpb.KV/Txn"
READER = HOLDERS[0]


def weak_reads(port):
    """The header's revision and the values of "a" and "x", from each kind of weak read."""
    gets = [{"key": key, "serializable": True} for key in (b"a", b"x")]
    lists = [
        port.ask(RANGE, key=b"a", range_end=b"z", serializable=True),
        port.ask(RANGE, {CONSISTENCY: "eventual"}, key=b"a", range_end=b"z"),
    ]
    stream = port.stream(RANGE + "Stream", etcd.RangeRequest(key=b"a", range_end=b"z", serializable=True))
    stream.call.half_close()
    assert not port.until(lambda: stream.outcome).status, stream.outcome
    lists.append(etcd.RangeResponse())
    for part in stream.heard:
        lists[-1].MergeFrom(part.range_response)
    txn = port.ask(TXN, success=[{"request_range": each} for each in gets])
    assert not any(isinstance(each, str) for each in (*lists, txn)), (lists, txn)
    lists.append(etcd.RangeResponse(header=txn.header, kvs=[each.response_range.kvs[0] for each in txn.responses]))
    assert (
        port.ask(RANGE, key=b"a", range_end=b"z", serializable=True, revision=txn.header.revision).kvs == lists[0].kvs
    )
    assert port.ask(RANGE, **gets[1]).kvs[0] == lists[0].kvs[1]
    return {(each.header.revision, *[pair.value for pair in each.kvs]) for each in lists}


def test_an_idle_node_without_a_majority_shows_its_newest_state():
    cluster = Placed()
    cluster.frames.cut((READER,), cluster.nodes)
    assert weak_reads(Port(cluster, READER)) == {(3, b"100", b"100")}


@pytest.mark.slow
def test_a_node_without_replicas_needs_only_one_that_has_what_the_node_has_seen():
    cluster = Placed(spares=(SPARE,))
    port = Port(cluster, SPARE)
    assert port.ask(RANGE, key=b"x").kvs
    for node in HOLDERS[1:]:
        cluster.frames.cut((node,), cluster.nodes)
    cluster.wait(10)
    assert weak_reads(port) == {(3, b"100", b"100")}


@pytest.mark.parametrize("has_lock", [True, False], ids=["unresolved", "unprepared"])
def test_a_node_that_knows_a_commit_but_not_its_versions_shows_the_state_before(has_lock, monkeypatch):
    monkeypatch.setattr(intents, "MAX_KEYS_WITH_INTENTS", 0)  # All ranges are large.
    cluster = Placed()
    ledger, group = cluster.orders.data
    leader = cluster.nodes[READER].host.groups[group].leader
    reader = min(set(HOLDERS) - {leader})
    replica, txn, port = cluster.nodes[reader].host.groups[group], TxnId(3, 9, 9, 1), Port(cluster, reader)
    if not has_lock:
        cluster.nodes[reader].deaf_groups.add(group)  # Its group goes on without it.
    locked = cluster.run(leader, propose(group, Prepare(txn, 3, (), (Write(b"x", b"new", 0),))))
    cluster.run(leader, propose(ledger, Decide(txn, ((group, locked.index),))))
    assert Port(cluster, leader).ask(PUT, key=b"a", value=b"later").header.revision == 5
    cluster.wait(0.3)
    cluster.frames.cut((reader,), cluster.nodes)
    assert port.member.keyspaces.get("orders").revision == 5 and (replica.applied >= locked.index) == has_lock
    assert weak_reads(port) == {(3, b"100", b"100")}


def test_a_progress_answer_is_not_older_than_a_put_at_the_same_node():
    port = Port(Placed(), READER)
    stream = port.watch_keys()
    for key in (b"a", b"x") * 3:
        revision, before = port.ask(PUT, key=key).header.revision, len(stream.heard)
        stream.call.send(etcd.WatchRequest(progress_request={}).SerializeToString())
        port.until(lambda before=before: any(not each.events for each in stream.heard[before:]))
        assert stream.heard[-1].header.revision == revision


@pytest.mark.slow
def test_a_cache_that_asks_for_progress_every_100_ms_is_answered_at_a_distant_node():
    """Kubernetes' API server asks so while a read waits for its cache, and gives up after 3 s."""
    cluster = Placed(spares=(SPARE,))
    for node in (1, *HOLDERS):
        there, here = cluster.machines[node].address, cluster.machines[SPARE].address
        cluster.world.network.links[there, here].delay = cluster.world.network.links[here, there].delay = 0.075
    reader, writer = Port(cluster, SPARE), Port(cluster, READER)
    reader.ask(RANGE, key=b"a", range_end=b"z")  # As an API server, list before watching.
    stream = reader.watch_keys(b"quiet", b"")
    reader.wait(2)
    for _ in range(6):
        wanted = max(reader.member.keyspaces.get("orders").revision, stream.heard[-1].header.revision + 1)
        requests = 0
        while stream.heard[-1].header.revision < wanted:
            requests += 1
            assert requests <= 8
            stream.call.send(etcd.WatchRequest(progress_request={}).SerializeToString())
            for key in (b"a", b"x"):
                writer.call(PUT, etcd.PutRequest(key=key))
                writer.deliver()
                reader.wait(0.05)


@pytest.mark.parametrize("reader", [READER, SPARE])
def test_a_healthy_node_does_not_go_back_during_a_large_deletion(reader, monkeypatch):
    monkeypatch.setattr(deletions, "ROWS_PER_ENTRY", 1)
    cluster = Placed(spares=(reader,))
    (ledger, group), port, txn = cluster.orders.data, Port(cluster, reader), TxnId(3, 9, 9, 1)
    port.ask(TXN, success=[{"request_put": {"key": b"y%d" % number}} for number in range(5)])
    cluster.wait(0.1)
    locked = cluster.run(reader, propose(group, LockFirst(txn, 3, (), (), (DeletedRange(KeyRange(b"y", b"z")),))))
    cluster.run(reader, propose(ledger, Decide(txn, ((group, locked.index),))))
    assert port.ask(RANGE, key=b"a", serializable=True).header.revision == 5
    assert weak_reads(port) == {(5, b"100", b"100")}


def test_a_healthy_node_does_not_go_back_while_its_replica_lags():
    cluster = Placed()
    group = cluster.orders.data[1]
    leader = cluster.nodes[READER].host.groups[group].leader
    reader = min(set(HOLDERS) - {leader})
    port, deaf, clock = Port(cluster, reader), cluster.nodes[reader].deaf_groups, cluster.nodes[reader].host.clock
    deaf.add(group)
    Port(cluster, leader).ask(PUT, key=b"x", value=b"new")
    assert port.ask(RANGE, key=b"a").header.revision == 4
    clock.call_at(clock.now() + 5 * WEAK_READ_WAIT // 4, deaf.clear)
    assert weak_reads(port) == {(4, b"100", b"new")}
