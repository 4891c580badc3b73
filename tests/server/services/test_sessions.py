"""Repeated requests with a session id and a request number, with a scripted group."""

from __future__ import annotations

import pytest

from ostraka.api import etcd
from ostraka.errors import NotLeader
from ostraka.server.rpc.backpressure import MAX_UNREAD_TOTAL
from ostraka.transport.http2.errors import Status
from tests.server.scripted import World

REGISTER = "/ostraka.v1.Sessions/Register"
PUT, RANGE, DELETE, TXN, COMPACT = (
    f"/etcdserverpb.KV/{name}" for name in ("Put", "Range", "DeleteRange", "Txn", "Compact")
)
SET = etcd.PutRequest(key=b"k", value=b"v", prev_kv=True)
WRITES = [
    (PUT, SET),
    (DELETE, etcd.DeleteRangeRequest(key=b"k", prev_kv=True)),
    (TXN, etcd.TxnRequest(success=[etcd.RequestOp(request_put=SET)])),
    (COMPACT, etcd.CompactionRequest(revision=2)),
]


def begun(world: World, nonce: int = 1) -> int:
    return world.decided(REGISTER, etcd.RegisterRequest(nonce=nonce)).client


def ids(client: object, number: object = 1, acked: object = 0) -> dict[str, str]:
    return {"ostraka-client": str(client), "ostraka-request": str(number), "ostraka-acked": str(acked)}


@pytest.mark.parametrize(("path", "request_"), WRITES, ids=[path for path, _ in WRITES])
def test_a_repeated_request_is_executed_once_and_gets_the_same_reply(path: str, request_) -> None:
    world = World()
    world.decided(PUT, SET)
    client = begun(world)
    first = world.decided(path, request_, **ids(client))
    assert world.decided(path, request_, **ids(client)) == first
    later = world.decided(PUT, SET, **ids(client, 2, 1))
    assert later.header.revision == first.header.revision + 1


def test_a_request_with_an_acknowledged_reply_is_not_executed_again() -> None:
    world = World()
    client = begun(world)
    world.decided(PUT, SET, **ids(client, 1))
    world.decided(PUT, SET, **ids(client, 2, 1))
    status, text = world.refused(PUT, SET, **ids(client, 1))
    assert status == Status.UNAVAILABLE and "may have been executed" in text
    assert world.decided(RANGE, etcd.RangeRequest(key=b"k")).kvs[0].version == 2


@pytest.mark.parametrize(("path", "request_"), WRITES, ids=[path for path, _ in WRITES])
def test_a_request_of_an_unknown_session_is_not_executed(path: str, request_) -> None:
    world = World()
    status, text = world.refused(path, request_, **ids(7))
    assert status == Status.UNAVAILABLE and "no such session" in text
    assert world.decided(RANGE, etcd.RangeRequest(key=b"k")).header.revision == 1


@pytest.mark.parametrize(("path", "request_"), WRITES, ids=[path for path, _ in WRITES])
@pytest.mark.parametrize(
    "wrong",
    [
        ids("x"),
        ids(0),
        ids(-1),
        ids(1, "1_0"),
        ids(1, 0),
        ids(1, 1, "²"),
        ids(1 << 63),
        ids(1, 1, 1 << 64),
        {"ostraka-client": "1"},
        {"ostraka-client": "1", "ostraka-request": "1"},
    ],
)
def test_invalid_ids_are_refused(path: str, request_, wrong: dict[str, str]) -> None:
    world = World()
    status, text = world.refused(path, request_, **wrong)
    assert status == Status.INVALID_ARGUMENT and "whole numbers" in text
    assert not world.engine.proposed


def test_lease_grants_are_refused_in_a_session() -> None:
    world = World()
    client = begun(world)
    status, text = world.refused("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(TTL=30), **ids(client))
    assert status == Status.UNIMPLEMENTED and "within sessions" in text


def test_each_session_is_new_and_needs_a_leader() -> None:
    world = World()
    assert len({begun(world), begun(world), begun(world, 2)}) == 3
    outcomes = world.call(REGISTER, etcd.RegisterRequest(nonce=3))
    world.engine.refuse(NotLeader("nobody leads"))
    world.deliver()
    assert outcomes[0].message == "etcdserver: no leader"
    world.lose_leader()
    assert world.refused(REGISTER, etcd.RegisterRequest(nonce=3), hasleader="true")[1] == "etcdserver: no leader"
    assert world.refused(REGISTER, b"\xff")[0] == Status.INTERNAL


def test_too_many_requests_means_that_nothing_was_executed() -> None:
    """A reply to an executed request may be refused because of slow readers. The error must then be another one."""
    world = World()
    world.decided(PUT, etcd.PutRequest(key=b"k", value=bytes(100 << 10)))
    world.member.unread.update(dict.fromkeys(range(8), MAX_UNREAD_TOTAL // 8), {})
    assert world.decided(PUT, etcd.PutRequest(key=b"small", value=b"v")).header.revision == 3
    assert world.refused(PUT, SET) == (Status.UNAVAILABLE, "etcdserver: request timed out")
    world.member.unread.update({}, {})
    assert world.decided(RANGE, etcd.RangeRequest(key=b"k")).kvs[0].value == b"v"
    world.decided(PUT, etcd.PutRequest(key=b"k", value=bytes(100 << 10)))
    world.member.unread.update(dict.fromkeys(range(8), MAX_UNREAD_TOTAL // 8), {})
    assert world.refused(RANGE, etcd.RangeRequest(key=b"k"))[1] == "etcdserver: too many requests"


@pytest.mark.parametrize(("first", "request_"), WRITES, ids=[path for path, _ in WRITES])
def test_a_number_that_was_used_for_another_method_is_refused(first: str, request_) -> None:
    world = World()
    world.decided(PUT, SET)
    client = begun(world)
    world.decided(first, request_, **ids(client))
    for path, other in WRITES:
        if path != first:
            status, text = world.refused(path, other, **ids(client))
            assert status == Status.INVALID_ARGUMENT and "its own number" in text
