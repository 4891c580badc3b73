"""The gRPC services with a scripted group: replies, and all errors of a call."""

from __future__ import annotations

import inspect

import pytest

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.database.commands import MemberInfo, Publish, encode
from ostraka.errors import Corruption, NotExecuted, NotLeader, OutcomeUnknown, Overloaded, StorageError
from ostraka.model.requests import Request
from ostraka.server.basics.version import SERVER_VERSION
from ostraka.server.rpc.backpressure import MAX_UNREAD_PER_CONNECTION
from ostraka.server.rpc.pipeline import Methods
from ostraka.transport.http2.errors import Status
from tests.server.scripted import CLUSTER, ME, OTHER, REQUEST_TIMEOUT, World

PUT, RANGE, DELETE, TXN, COMPACT = (
    f"/etcdserverpb.KV/{name}" for name in ("Put", "Range", "DeleteRange", "Txn", "Compact")
)
LIST, STATUS, ALARM, DOWNGRADE = (
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/Downgrade",
)
CORRUPT = etcd.AlarmRequest(action="ACTIVATE", alarm="CORRUPT")
CHECK = "/grpc.health.v1.Health/Check"
SET = etcd.PutRequest(key=b"k", value=b"v")
GET = etcd.RangeRequest(key=b"k")


def test_a_put_is_answered_after_it_is_executed():
    world = World()
    outcomes = world.call(PUT, SET)
    assert outcomes == [] and len(world.engine.proposed) == 1
    world.engine.decide()
    world.deliver()
    reply = etcd.PutResponse.FromString(outcomes[0].body)
    header = etcd.ResponseHeader(cluster_id=CLUSTER, member_id=ME, revision=2, raft_term=3)
    assert reply == etcd.PutResponse(header=header)


def test_a_put_carries_all_its_options():
    world = World()
    world.decided(PUT, SET)
    reply = world.decided(PUT, etcd.PutRequest(key=b"k", ignore_value=True, prev_kv=True))
    assert (reply.prev_kv.key, reply.prev_kv.value, reply.prev_kv.version) == (b"k", b"v", 1)
    assert world.decided(RANGE, GET).kvs[0].version == 2


def test_only_a_linearizable_range_waits():
    world = World()
    world.decided(PUT, SET)
    waiting = world.call(RANGE, GET)
    assert waiting == [] and len(world.engine.reads) == 1
    stale = world.call(RANGE, etcd.RangeRequest(key=b"k", serializable=True))
    world.clock.turn()
    world.deliver()
    [at_once] = stale
    assert waiting == []
    world.engine.decide()
    world.deliver()
    assert at_once.body == waiting[0].body
    reply = etcd.RangeResponse.FromString(at_once.body)
    assert (reply.header.revision, reply.count, reply.kvs[0].value, reply.more) == (2, 1, b"v", False)


def test_a_range_carries_all_its_options():
    world = World()
    for number in range(4):
        world.decided(PUT, etcd.PutRequest(key=b"k%d" % number, value=b"%d" % (9 - number)))
    ask = etcd.RangeRequest(key=b"k", range_end=b"l", limit=2, sort_order="ASCEND", sort_target="VALUE")
    reply = world.decided(RANGE, ask)
    assert [kv.key for kv in reply.kvs] == [b"k3", b"k2"] and reply.more and reply.count == 4
    reply = world.decided(RANGE, etcd.RangeRequest(key=b"k", range_end=b"l", keys_only=True, min_mod_revision=5))
    assert [(kv.key, kv.value) for kv in reply.kvs] == [(b"k3", b"")]
    reply = world.decided(RANGE, etcd.RangeRequest(key=b"k", range_end=b"l", count_only=True, revision=3))
    assert (reply.count, len(reply.kvs), reply.header.revision) == (2, 0, 5)


@pytest.mark.parametrize(
    ("error", "code", "text"),
    [
        (NotLeader("nobody"), Status.UNAVAILABLE, "etcdserver: no leader"),
        (Overloaded("full"), Status.RESOURCE_EXHAUSTED, "etcdserver: too many requests"),
        (NotExecuted("leadership is being transferred"), Status.UNAVAILABLE, "etcdserver: leader changed"),
        (
            OutcomeUnknown("lost"),
            Status.UNAVAILABLE,
            "etcdserver: request timed out, possibly due to previous leader failure",
        ),
    ],
)
@pytest.mark.parametrize(
    ("path", "request_"), [(PUT, SET), (RANGE, GET), (LIST, etcd.MemberListRequest(linearizable=True))]
)
def test_an_error_of_the_group_has_etcds_code_and_text(path, request_, error, code, text):
    world = World()
    outcomes = world.call(path, request_)
    world.engine.refuse(error)
    world.deliver()
    assert [(outcome.status, outcome.message) for outcome in outcomes] == [(code, text)]
    assert world.member.pending_calls == {}


@pytest.mark.parametrize(
    ("path", "request_", "code", "text"),
    [
        (PUT, etcd.PutRequest(value=b"v"), Status.INVALID_ARGUMENT, "etcdserver: key is not provided"),
        (RANGE, etcd.RangeRequest(), Status.INVALID_ARGUMENT, "etcdserver: key is not provided"),
        (RANGE, b"\n\x008\x01", Status.INVALID_ARGUMENT, "etcdserver: key is not provided"),  # An encoded empty key.
        (PUT, etcd.PutRequest(key=b"k", ignore_value=True), Status.INVALID_ARGUMENT, "etcdserver: key not found"),
        (
            PUT,
            etcd.PutRequest(key=b"k", value=b"v", ignore_value=True),
            Status.INVALID_ARGUMENT,
            "etcdserver: value is provided",
        ),
        (PUT, etcd.PutRequest(key=b"k", lease=9), Status.NOT_FOUND, "etcdserver: requested lease not found"),
        (
            RANGE,
            etcd.RangeRequest(key=b"k", revision=99),
            Status.OUT_OF_RANGE,
            "etcdserver: mvcc: required revision is a future revision",
        ),
        (PUT, b"\xff\xff\xff", Status.INTERNAL, "grpc: error unmarshalling request: "),
        (RANGE, b"\xff\xff\xff", Status.INTERNAL, "grpc: error unmarshalling request: "),
        (LIST, b"\xff\xff\xff", Status.INTERNAL, "grpc: error unmarshalling request: "),
        (STATUS, b"\xff\xff\xff", Status.INTERNAL, "grpc: error unmarshalling request: "),
        (ALARM, CORRUPT, Status.FAILED_PRECONDITION, "ostraka: alarms that clients raise need a newer command"),
        (DOWNGRADE, etcd.DowngradeRequest(version="3.4"), Status.INVALID_ARGUMENT, "etcdserver: invalid downgrade"),
        (CHECK, etcd.HealthCheckRequest(service="x"), Status.NOT_FOUND, "unknown service"),
    ],
)
def test_a_wrong_request_is_refused_by_name(path, request_, code, text):
    status, message = World().refused(path, request_)
    assert status == code and message.startswith(text), message


def test_a_request_that_is_too_large_is_refused_before_it_is_proposed():
    world = World(max_request_bytes=1000)
    refusal = world.refused(PUT, etcd.PutRequest(key=b"k", value=bytes(1001)))
    assert refusal == (Status.INVALID_ARGUMENT, "etcdserver: request is too large")
    assert world.group.applied == 0
    world.decided(PUT, etcd.PutRequest(key=b"k", value=bytes(900)))


@pytest.mark.parametrize(("path", "request_"), [(PUT, SET), (RANGE, GET), (LIST, b""), (STATUS, b"")])
def test_a_call_that_requires_a_leader_fails_at_once_without_one(path, request_):
    world = World()
    world.lose_leader()
    refusal = world.refused(path, request_, hasleader="true")
    assert refusal == (Status.UNAVAILABLE, "etcdserver: no leader")
    assert world.group.applied == 0


@pytest.mark.parametrize(
    ("leader", "text"),
    [
        (ME, "etcdserver: request timed out"),
        (OTHER, "etcdserver: request timed out, possibly due to previous leader failure"),
        (0, "etcdserver: request timed out, possibly due to connection lost"),
    ],
)
def test_a_call_without_an_answer_times_out(leader, text):
    world = World()
    first = world.call(PUT, SET)
    world.now = REQUEST_TIMEOUT // 2
    second = world.call(RANGE, GET)
    world.group.leader = leader
    world.member.expire_calls(REQUEST_TIMEOUT - 1)
    world.deliver()
    assert first == [] and second == []
    world.member.expire_calls(REQUEST_TIMEOUT)
    world.deliver()
    assert [(outcome.status, outcome.message) for outcome in first] == [(Status.UNAVAILABLE, text)]
    assert second == [] and len(world.member.pending_calls) == 1
    world.engine.decide()  # A later answer of the group is ignored.
    world.deliver()
    assert len(first) == 1 and second[0].status == Status.OK


def test_an_answer_to_a_disconnected_client_is_dropped():
    world = World()
    outcomes = []
    call = world.client.unary(PUT, SET.SerializeToString(), outcomes.append, 0)
    world.deliver()
    call.cancel()
    world.deliver()
    world.engine.decide()
    world.deliver()
    assert [outcome.status for outcome in outcomes] == [Status.CANCELLED]
    assert world.member.pending_calls == {} and not world.server.closed


def test_members_are_listed_before_and_after_they_have_published():
    world = World()
    reply = world.decided(LIST, etcd.MemberListRequest(linearizable=True))
    assert [(each.ID, each.name, list(each.peerURLs), list(each.clientURLs)) for each in reply.members] == [
        (ME, "", ["http://127.0.0.1:1"], []),
        (OTHER, "", ["http://127.0.0.1:2"], []),
    ]
    info = MemberInfo(OTHER, "two", ("http://127.0.0.1:2",), ("http://127.0.0.1:3",))
    world.group.propose(Request(encode(Publish(info, 7))), lambda reply, error: None)
    world.engine.decide()
    [_, other] = world.decided(LIST, etcd.MemberListRequest()).members
    assert (other.ID, other.name, list(other.clientURLs)) == (OTHER, "two", ["http://127.0.0.1:3"])


def test_status_needs_no_leader():
    world = World()
    world.decided(PUT, SET)
    reply = world.decided(STATUS, b"")
    assert (reply.version, reply.storageVersion) == (SERVER_VERSION, "3.6.0")
    assert reply.HasField("downgradeInfo") and reply.downgradeInfo == etcd.DowngradeInfo()
    assert (reply.dbSize, reply.dbSizeQuota, reply.leader, reply.raftTerm) == (4096, 4096, ME, 3)
    assert (reply.raftIndex, reply.raftAppliedIndex, reply.header.revision, list(reply.errors)) == (1, 1, 2, [])
    world.group.leader = 0
    assert list(world.decided(STATUS, b"").errors) == ["etcdserver: no leader"]


def test_the_term_in_the_header_follows_the_engine():
    world = World()
    assert world.decided(PUT, SET).header.raft_term == 3
    world.group.epoch = 9
    assert world.decided(PUT, SET).header.raft_term == 9
    world.group.epoch = 0  # The state after a restart, until the engine's first turn.
    assert world.decided(PUT, SET).header.raft_term == 3


def test_half_an_entry_is_not_served():
    world = World()
    world.group.has_partial_entry = True
    outcomes = world.call(RANGE, etcd.RangeRequest(key=b"k", serializable=True))
    world.settle()
    assert [each.message for each in outcomes] == ["etcdserver: server stopped"]


def test_health_is_good_until_the_disk_fails():
    world = World()
    assert world.decided(CHECK, b"").status == etcd.HealthCheckResponse.SERVING
    world.host.fail(StorageError("gone"))
    assert world.decided(CHECK, b"").status == etcd.HealthCheckResponse.NOT_SERVING
    outcomes = world.call(PUT, SET)
    world.settle()
    assert outcomes[0].message == "etcdserver: server stopped"


@pytest.mark.parametrize(("path", "request_"), [(RANGE, etcd.RangeRequest(key=b"k", serializable=True)), (STATUS, b"")])
def test_a_damaged_state_is_not_served_and_stops_the_member(path, request_):
    world = World()
    damage = world.damage_state(Corruption("block 7"))
    outcomes = world.call(path, request_)
    world.settle()
    assert [(each.status, each.message) for each in outcomes] == [(Status.UNAVAILABLE, "etcdserver: server stopped")]
    assert world.host.failed is damage


def test_all_methods_have_handlers():
    assert set(World().router.routes) == set(METHODS), "name each handler in the `register` of its service"


def test_a_handler_is_annotated_with_the_request_of_its_method(monkeypatch):
    """mypy believes the annotation, since a path is only a string to it."""
    if not inspect.isfunction(Methods.unary):
        pytest.skip("compiled functions have no annotations")
    registered, register = {}, Methods.unary

    def record(methods, path, handler, *others, **options):
        registered[path] = handler
        register(methods, path, handler, *others, **options)

    monkeypatch.setattr(Methods, "unary", record)
    World()
    checked = set()
    for path, handler in registered.items():
        for function in (handler, *getattr(handler, "args", ())):  # A `partial` has the function for the request.
            if (annotation := getattr(function, "__annotations__", {}).get("request", "")).startswith("etcd."):
                assert annotation == f"etcd.{METHODS[path].request.__name__}", path
                checked.add(path)
    assert len(checked) > len(registered) / 2


def test_calls_are_counted_by_method_and_outcome():
    world = World()
    world.decided(PUT, SET)
    world.decided(PUT, SET)
    world.refused(PUT, etcd.PutRequest())
    stats = world.member.method_stats[PUT]
    assert (stats.started, stats.handled[Status.OK], stats.handled[Status.INVALID_ARGUMENT]) == (3, 2, 1)


@pytest.mark.medium
def test_a_client_with_unread_replies_gets_no_more():
    world = World()
    world.decided(PUT, etcd.PutRequest(key=b"k", value=bytes(1 << 20)))
    outcomes = []
    for fields in ({}, {"keys_only": False, "revision": 2}, {"range_end": b"l"}) * 30:
        request = etcd.RangeRequest(key=b"k", serializable=True, **fields)
        world.client.unary(RANGE, request.SerializeToString(), outcomes.append, 0)
    world.server.feed(world.client.take(), 0)
    for _ in range(100):
        world.clock.ring()
    assert unread_by(world) < 2 << 20
    while len(outcomes) < 90:
        world.deliver()
        world.clock.ring()
    assert {outcome.status for outcome in outcomes} == {Status.OK}


@pytest.mark.medium
def test_unread_replies_to_writes_are_limited():
    world = World()
    put = etcd.PutRequest(key=b"k", value=bytes(1 << 20), prev_kv=True)
    world.decided(PUT, put)
    waiting = [world.call(PUT, put) for _ in range(90)]
    while world.engine.proposed:  # They pass the window of writes in parts.
        world.engine.decide()
        world.clock.turn()
    assert MAX_UNREAD_PER_CONNECTION - (2 << 20) < unread_by(world) <= MAX_UNREAD_PER_CONNECTION + (1 << 20)
    world.deliver()
    refused = [outcome.message for [outcome] in waiting if outcome.status]
    assert 20 < len(refused) < 40 and set(refused) == {"etcdserver: request timed out"}


def unread_by(world):
    """The bytes of replies that the client has not read."""
    return sum(map(len, world.server.out)) + sum(stream.unsent for stream in world.server.streams.values())
