"""A source after `ostraka mirror switch` and `finish`, at each kind of node."""

import time

import pytest

from ostraka.api import etcd
from ostraka.api.services import COPIER, MIRROR_STEP
from ostraka.database.commands import encode
from ostraka.database.mirror.actions import FINISHED_FENCE, Fence
from ostraka.database.mirror.steps import FINISHED, SWITCHED
from tests.server.sharded_calls import PUT, RANGE
from tests.virtual.calls import Connection
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium

SWITCH = (0xABCDEF << 32) + 1  # The id of its fence or alarm.
PRESENT = [
    (RANGE, {"key": b"a"}),
    (RANGE, {"key": b"a", "serializable": True}),
    (RANGE, {"key": b"\0", "range_end": b"\0", "count_only": True}),
    ("/etcdserverpb.KV/RangeStream", {"key": b"a", "range_end": b"z"}),
    ("/etcdserverpb.KV/Txn", {"compare": [{"key": b"a"}]}),
    ("/v3electionpb.Election/Leader", {"name": b"e"}),
]
WAITING = [("/v3lockpb.Lock/Lock", etcd.LockRequest), ("/v3electionpb.Election/Campaign", etcd.CampaignRequest)]


@pytest.fixture(params=["default", "sharded"])
def ports(request, tmp_path):
    """Connections to three members. In a sharded keyspace: to a replica, and to a member and a node without one."""
    with virtual_cluster(tmp_path) as cluster:
        if request.param == "default":
            yield [Connection(each) for each in cluster.found(3)]
            return
        flag = "--listen-keyspace-urls=orders=http://0.0.0.0:2381"
        [member] = cluster.found(1, flag)
        spare, holder, _, _ = (cluster.join(flag) for _ in range(4))
        for node in (member, spare):
            cluster.run("node", "drain", node)
        cluster.run("keyspace", "create", "orders", "--sharded", "--groups=2", "--replicas=3", "--split=m")
        time.sleep(4)
        assert [len(each.server.host.groups) for each in (holder, member, spare)] == [3, 1, 1]
        yield [Connection(each, 2381) for each in (holder, member, spare)]


@pytest.mark.slow
def test_the_fence_of_a_switch_ends_reads_of_the_present_but_no_watch(ports):
    first, watching, _ = ports
    revision = first.ask(PUT, key=b"a", value=b"old").header.revision
    watch = watching.watch_keys()
    first.ask(MIRROR_STEP, copier=1, action=encode(Fence(SWITCH, True)))
    for port in reversed(ports):
        for path, fields in PRESENT:
            assert port.ask(path, **fields) == SWITCHED.message, path
        assert port.ask(RANGE, key=b"a", revision=revision).kvs[0].value == b"old"
        assert port.ask(RANGE, [(COPIER, "1")], key=b"a").count == 1
    time.sleep(2)
    first.ask(MIRROR_STEP, copier=2, action=encode(Fence(SWITCH, False)))
    for port in reversed(ports):
        assert port.ask(RANGE, key=b"a").kvs[0].value == b"old"
    watching.deliver()
    assert not watch.outcome


def test_only_the_alarm_of_a_switch_ends_reads(tmp_path):
    def alarm(action, member):
        port.ask("/etcdserverpb.Maintenance/Alarm", action=action, memberID=member, alarm="CORRUPT")

    with virtual_cluster(tmp_path) as cluster:
        [member] = cluster.found(1)
        port = Connection(member)
        alarm("ACTIVATE", port.ask(PUT, key=b"a", value=b"old").header.member_id)
        assert port.ask(RANGE, key=b"a").count == 1
        alarm("ACTIVATE", SWITCH)
        member.kill()
        member.start()
        time.sleep(5)
        port = Connection(member)
        for path, fields in PRESENT:
            assert port.ask(path, **fields) == SWITCHED.message, path
        alarm("DEACTIVATE", SWITCH)
        assert port.ask(RANGE, key=b"a").kvs[0].value == b"old"


@pytest.mark.slow
def test_reads_of_the_present_and_watches_end_until_the_fence_is_lifted(ports):
    first, watching, idle = ports

    def fence(raised):
        status = first.ask(MIRROR_STEP, copier=1 + raised, action=encode(Fence(FINISHED_FENCE, raised)))
        assert bool(status.fences) == raised

    revision = first.ask(PUT, key=b"a", value=b"old").header.revision
    observer = watching.stream("/v3electionpb.Election/Observe", etcd.LeaderRequest(name=b"e"))
    streams = [watching.watch_keys(hasleader="false"), observer]
    waiters = []
    for path, request in WAITING:
        leases = [first.ask("/etcdserverpb.Lease/LeaseGrant", TTL=600).ID for _ in range(2)]
        first.ask(path, name=path.encode(), lease=leases[0])
        waiters.append(watching.call(path, request(name=path.encode(), lease=leases[1])))
    time.sleep(1)
    watching.deliver()
    assert not any(waiters)
    fence(True)
    assert idle.ask(RANGE, key=b"a") == SWITCHED.message, "even the first read of a node"
    watching.until(lambda: all(each.outcome for each in streams))
    watching.until(lambda: all(waiters))
    assert {outcome.message for [outcome] in waiters} == {FINISHED.message}
    for port in ports:
        streams.append(port.watch_keys())
        for path, fields in PRESENT:
            assert port.ask(path, **fields) == SWITCHED.message, path
        assert port.ask(RANGE, key=b"a", revision=revision).kvs[0].value == b"old"
        assert port.ask(RANGE, [(COPIER, "1")], key=b"a").count == 1
        assert port.ask(RANGE, key=b"health").count == 0
    assert {each.outcome.message for each in streams} == {FINISHED.message}
    fence(False)
    time.sleep(1)
    for port in reversed(ports):
        assert port.watch_keys().heard[0].created and port.ask(RANGE, key=b"a").count == 1
