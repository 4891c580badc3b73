"""Watches, readiness and status follow their keyspace, and not the members."""

from functools import partial

import pytest

from ostraka.api import etcd
from ostraka.database import commands as c
from ostraka.node.catalog.registration import publish_keyspace_urls
from ostraka.server.basics.config import ServerConfig
from ostraka.server.monitoring.counters import Activity, Traffic
from ostraka.server.process.metrics import metrics_registry
from ostraka.server.rpc.admission import large_requests
from ostraka.server.rpc.keyspaces.readiness import confirm_node, lag
from ostraka.server.services.watch import service
from ostraka.server.tasks.disk_space import DiskSpaceMonitor, Reserves
from ostraka.sharding.commands import BeginMove, Decide, Prepare, TxnId, Write
from ostraka.sharding.steps import Propose
from tests.node.remote.fixed_placement import no_moves  # noqa: F401
from tests.node.remote.spread import step
from tests.server.placed_keyspace import HOLDERS, MEMBERS, PUT, RANGE, SPARE, Placed
from tests.virtual.calls import Port
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = pytest.mark.medium


STATUS, MEMBER_LIST = "/etcdserverpb.Maintenance/Status", "/etcdserverpb.Cluster/MemberList"
NO_LEADER = "etcdserver: no leader"


def unready(cluster, number):
    member = cluster.nodes[number].member
    return lag(member) or cluster.result(partial(confirm_node, member))


def values(watch):
    return [event.kv.value for each in watch.heard for event in each.events]


def test_watches_and_readiness_follow_the_keyspaces_side_of_a_partition():
    cluster = Placed(spares=(SPARE,))
    ports = {number: Port(cluster, number) for number in (1, 4, 5, SPARE)}
    watches = {number: port.watch_keys() for number, port in ports.items()}
    patient = ports[SPARE].watch_keys(hasleader="false")
    cluster.frames.cut((*MEMBERS, 4, SPARE), (5, 6))
    cluster.wait(6)
    for number in (1, 4, SPARE):
        assert ports[number].watch_keys().outcome.message == watches[number].outcome.message == NO_LEADER
        assert "no leader of group" in cluster.result(ports[number].member.served.get("orders").confirm)
    assert [bool(unready(cluster, number)) for number in ports] == [False, True, False, True]
    assert ports[5].ask(PUT, {"hasleader": "true"}, key=b"b").header.revision
    ports[5].until(lambda: watches[5].heard[-1].events)
    assert NO_LEADER in ports[1].ask(STATUS).errors and not ports[5].ask(STATUS).errors
    cluster.frames.heal()
    cluster.wait(3)
    assert ports[SPARE].watch_keys().outcome is None and patient.heard[-1].events


def test_a_ledger_without_keys_is_not_enough_to_be_ready():
    cluster = Placed(((4,), (5,)), spares=(SPARE,))
    ledger, other = cluster.orders.data
    cluster.run(4, step(Propose(ledger, BeginMove(b"", 1, other))))
    cluster.wait(5)
    assert not unready(cluster, SPARE)
    cluster.frames.cut((5,), (SPARE,))
    assert f"no leader of group {other}" in unready(cluster, SPARE)


def test_a_silent_data_group_ends_only_the_watches_that_wait_for_it():
    cluster = Placed(((4,), (5,)), spares=(6, SPARE))
    port, other = Port(cluster, SPARE), Port(cluster, 6)
    lease = port.ask("/etcdserverpb.Lease/LeaseGrant", TTL=60).ID
    renewals = port.stream("/etcdserverpb.Lease/LeaseKeepAlive", etcd.LeaseKeepAliveRequest(ID=lease), hasleader="true")
    waiting, unrelated = port.watch_keys(), other.watch_keys(b"a", b"b")
    cluster.frames.cut((5,), (6, SPARE))
    cluster.put(4, b"x", b"new")
    assert port.until(lambda: waiting.outcome, 7).message == NO_LEADER
    cluster.put(4, b"a", b"new")
    other.until(lambda: unrelated.heard[-1].events)
    assert renewals.outcome is None and not unready(cluster, SPARE)
    [error] = port.ask(STATUS).errors
    assert error == cluster.result(partial(port.member.served.get("orders").confirm, whole=True))


@pytest.mark.parametrize("node", [4, SPARE], ids=["all replicas", "no replica"])
def test_an_unresolved_commit_in_a_group_without_a_quorum_stops_only_the_watches_of_that_group(node):
    cluster = Placed(spares=(SPARE,))
    port, (ledger, group) = Port(cluster, node), cluster.orders.data
    unrelated, waiting, patient = port.watch_keys(b"a", b"b"), port.watch_keys(), port.watch_keys(hasleader="false")
    txn = TxnId(unrelated.heard[0].header.revision, 9, 9, 9)
    prepared = cluster.run(4, step(Propose(group, Prepare(txn, txn.start, (), (Write(b"x", b"1", 0),)))))
    for number in HOLDERS:
        cluster.nodes[number].deaf_groups.add(group)
    cluster.run(4, step(Propose(ledger, Decide(txn, ((group, prepared.index),)))))
    cluster.put(4, b"a", b"2")
    port.until(lambda: values(unrelated) == [b"2"], 2)
    assert port.until(lambda: waiting.outcome, 7).message == NO_LEADER
    cluster.put(4, b"a", b"3")
    port.until(lambda: values(unrelated) == [b"2", b"3"], 0.5)
    assert not (unrelated.outcome or values(waiting) or values(patient))
    for number in HOLDERS:
        cluster.nodes[number].deaf_groups.clear()
    port.until(lambda: values(patient) == [b"1", b"2", b"3"])


def test_the_streams_of_a_torn_keyspace_end_with_the_reason():
    cluster = Placed(((4,), (5,)), spares=(SPARE,))
    old = cluster.stop_and_copy(5)
    cluster.start(5)
    cluster.wait(2)
    port = Port(cluster, SPARE)
    watch = port.watch_keys(hasleader="false")
    cluster.put(4, b"x", b"lost")
    cluster.wait(1)
    cluster.start_from(5, old)
    assert "is torn" in port.until(lambda: watch.outcome).message and "is torn" in unready(cluster, SPARE)


def test_a_node_is_ready_once_all_its_replicas_have_caught_up():
    cluster = Placed(spares=(SPARE,))
    node = cluster.restart(6)
    node.deaf_groups.add(cluster.orders.data[1])
    cluster.wait(4)
    assert f"group {cluster.orders.data[1]} of the keyspace orders has not caught up" in unready(cluster, 6)
    assert Port(cluster, 6).watch_keys(b"a", b"b").heard[0].created, "watches of other groups don't wait for it"
    node.deaf_groups.clear()
    cluster.until(lambda: not unready(cluster, 6))
    cluster.disconnect(SPARE)
    assert "reaches no other node" in unready(cluster, SPARE)


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["raft", "multipaxos"])
def test_a_follower_without_a_link_to_its_leader_uses_the_other_replicas(engine):
    cluster = Placed(consensus=engine)
    leaders = {cluster.leader(group).number for group in cluster.orders.groups}
    follower = max(set(HOLDERS) - leaders)
    port = Port(cluster, follower)
    watch = port.watch_keys(hasleader="false")
    for value, cut in ((b"cut", leaders), (b"healed", ())):
        cluster.frames.heal()
        cluster.frames.cut((follower,), cut)
        cluster.wait(6)
        assert port.ask(PUT, key=b"x", value=value).header.revision
        assert port.ask(RANGE, key=b"x").kvs[0].value == value
    port.wait(1)
    assert values(watch) == [b"cut", b"healed"]
    assert port.member.keyspaces.get("orders").has_all_replicas


@pytest.mark.slow
def test_the_port_of_a_keyspace_describes_that_keyspace(monkeypatch):
    monkeypatch.setattr("ostraka.server.assembly.node.publish_keyspace_urls", lambda *_: None)
    cluster = Placed(spares=(SPARE,), members=3)
    port = Port(cluster, SPARE)
    assert "registered their ports" in port.ask(MEMBER_LIST)
    for number in (1, SPARE):
        publish_keyspace_urls(cluster.nodes[number].host, cluster.nodes[number].default, {"orders": (f"h{number}",)})
    revision = max(cluster.put(4, key, bytes(100_000)).revision for key in (b"a", b"x"))
    status, members = port.ask(STATUS), port.ask(MEMBER_LIST, linearizable=True).members
    assert status.header.revision >= revision and status.dbSize >= 200_000 and status.header.member_id == SPARE
    assert status.leader == cluster.leader(cluster.orders.ledger).number
    assert {each.ID: each.clientURLs for each in members} == {1: ["h1"], 4: [], 5: [], 6: [], SPARE: ["h7"]}
    assert "default port" in Port(cluster, 1).ask("/etcdserverpb.Maintenance/MoveLeader", targetID=2)
    assert Port(cluster, 1, "").ask(STATUS, {"ostraka-keyspace": "orders"}).leader in MEMBERS


def test_a_port_on_all_addresses_is_listed_with_the_advertised_hosts():
    urls = {"a": ("https://0.0.0.0:1",), "b": ("http://10.0.0.1:2",)}
    config = ServerConfig(listen_keyspace_urls=urls, advertise_client_urls=("http://[::1]:9", "http://n:9"))
    assert config.advertised_keyspace_urls() == {"a": ("https://[::1]:1", "https://n:1"), "b": urls["b"]}


def test_the_status_after_a_crash_has_the_acknowledged_revision_or_says_that_it_may_not():
    cluster = InspectedCluster()
    cluster.flush()  # Without a state, a member would not serve its clients at all.
    revision = max(cluster.do(c.Put(b"k")).revision for _ in range(5))
    cluster.do(c.Compact(revision))
    cluster.restart(1)
    assert Port(cluster, 1, "").ask(STATUS).header.revision == revision
    cluster.frames.cut((1,), MEMBERS)
    cluster.restart(1)
    assert "revision may be too low" in Port(cluster, 1, "").ask(STATUS).errors[-1]


def test_the_limit_and_the_metrics_of_watches_cover_all_keyspaces(monkeypatch):
    monkeypatch.setattr(service, "MAX_WATCH_BYTES", 3 * service.WATCH_OVERHEAD_BYTES)
    cluster = Placed((MEMBERS, MEMBERS), members=3)
    ports = Port(cluster, 1), Port(cluster, 1, "")
    assert [port.watch_keys().heard[0].canceled for port in ports * 2] == [False, False, True, True]
    cluster.wait(1)
    registry = metrics_registry(ports[0].member, Traffic(), Activity(ports[0].member))
    cluster.put(1, b"a", b"new")
    assert registry.get_sample_value("etcd_debugging_mvcc_watcher_total") == 2
    assert registry.get_sample_value("etcd_mvcc_put_total") == 1


def test_large_requests_wait_for_each_other_without_the_members(monkeypatch):
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 1)
    cluster = Placed()
    cluster.frames.cut((4,), MEMBERS)
    cluster.wait(6)
    port = Port(cluster, 4)
    gate = port.member.gates.large_requests
    for _ in range(2):
        port.call("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"a", value=bytes(20_000)))
    port.step_until(lambda: gate.used and gate.waiters == 1)


def test_the_disk_is_checked_after_large_writes_to_a_sharded_keyspace():
    cluster, checks = Placed(), []
    DiskSpaceMonitor(cluster.nodes[4].member, lambda: checks.append(1) or 1 << 40, Reserves(), 0.001).start()
    counts = []
    for size in (1, 1 << 20):
        checks.clear()
        cluster.put(4, b"a", bytes(size))
        cluster.wait(0.005)  # The check follows the answer.
        counts.append(len(checks))
    assert counts[1] > counts[0]


def test_a_stopping_node_is_not_ready():
    cluster = Placed()
    assert not unready(cluster, 4)
    cluster.nodes[4].member.stop()
    assert unready(cluster, 4) == "this node stops"
