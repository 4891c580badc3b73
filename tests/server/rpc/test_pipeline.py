"""The rules that all calls share: the results and steps of handlers, their timeout, and their counts."""

from __future__ import annotations

import weakref

import pytest

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.database import commands as c
from ostraka.errors import NotLeader
from ostraka.model.ids import SECOND
from ostraka.model.requests import Request
from ostraka.server.rpc.pipeline import Methods
from ostraka.server.rpc.steps import ReadIndex, StopTimeout, Wait
from ostraka.translation.refusals import NO_LEADER, TIMED_OUT
from ostraka.transport.http2.errors import Status
from tests.server.scripted import ME, REQUEST_TIMEOUT, World
from tests.server.sharded import ORDERS, ShardedWorld
from tests.server.users import enable

RANGE = "/etcdserverpb.KV/Range"


def serving(handler):
    world = World()
    methods = Methods(world.member)
    methods.unary(RANGE, handler)
    world.router.routes[RANGE] = methods.router.routes[RANGE]
    world.router.on_error = world.member.internal_errors.report
    return world


@pytest.mark.parametrize("stops", [False, True])
def test_steps_share_one_timeout_and_a_late_result_is_ignored(stops):
    resumed = []

    def handler(rpc, ask):
        yield ReadIndex()
        if stops:
            yield StopTimeout()
        resumed.append((yield ReadIndex()))
        return b""

    world = serving(handler)
    outcomes = world.call(RANGE, b"")
    world.clock.pass_time(SECOND)
    world.engine.decide()
    world.member.expire_calls(REQUEST_TIMEOUT)
    world.settle()
    assert (outcomes[0].message, len(resumed)) == (("", 1) if stops else (TIMED_OUT[1], 0))
    assert not world.member.pending_calls and not world.member.internal_errors.count


def test_a_second_result_of_a_step_does_not_end_the_next_step():
    callbacks = []

    def handler(rpc, ask):
        return (yield Wait(callbacks.append)) + (yield Wait(callbacks.append))

    world = serving(handler)
    outcomes = world.call(RANGE, b"")
    for step, result in ((0, b"a"), (0, b"again"), (1, b"b")):
        callbacks[step](result)
    world.deliver()
    assert outcomes[0].body == b"ab"


def test_only_the_error_of_a_step_becomes_a_refusal():
    def handler(rpc, ask):
        yield ReadIndex()
        raise NotLeader("a fault of the handler")

    world = serving(handler)
    outcomes = world.call(RANGE, b"")
    world.engine.refuse(NotLeader("nobody"))
    assert world.refused(RANGE, b"")[0] == Status.INTERNAL
    assert outcomes[0].message == NO_LEADER[1] and not world.member.pending_calls


@pytest.mark.parametrize("metadata", [{}, ORDERS, {"ostraka-consistency": "unknown"}], ids=str)
@pytest.mark.parametrize("has_users", [False, True])
def test_each_call_is_counted_once_wherever_it_is_refused(metadata, has_users):
    world = ShardedWorld()
    if has_users:
        enable(world)
    for path in METHODS:
        stats = world.member.stats_of(path)
        before = stats.started
        assert world.finish(world.call(path, b"\xff", **metadata)).status, path
        assert stats.started == sum(stats.handled) == before + 1, path


@pytest.mark.parametrize("fields", [{}, {"range_end": b"z"}], ids=str)
def test_the_level_linearizable_overrides_the_field_serializable(fields):
    world = World()
    ask = etcd.RangeRequest(key=b"k", serializable=True, **fields)
    outcomes = world.call(RANGE, ask, **{"ostraka-consistency": "linearizable"})
    assert len(world.engine.reads) == 1 and not outcomes


@pytest.mark.parametrize("times_out", [False, True])
def test_a_refused_call_frees_its_data_although_the_step_keeps_its_callback(times_out):
    callbacks, references = [], []

    def handler(rpc, ask):
        data = {"large"}
        references.append(weakref.ref(data))
        yield Wait(lambda done: data and callbacks.append(done))

    world = serving(handler)
    world.call(RANGE, b"")
    if times_out:
        world.member.expire_calls(REQUEST_TIMEOUT)
    else:
        callbacks[0](NotLeader("nobody"))
    assert references[0]() is None


def test_a_compaction_is_not_called_unexecuted_if_only_the_removal_of_its_rows_fails():
    world = World()
    world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k"))
    outcomes = world.call("/etcdserverpb.KV/Compact", etcd.CompactionRequest(revision=2, physical=True))
    world.engine.decide()
    world.engine.refuse(NotLeader("nobody"))
    world.deliver()
    assert outcomes[0].message == TIMED_OUT[1]


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("/ostraka.v1.Keyspaces/Split", {"name": "orders", "key": b"c"}),
        ("/ostraka.v1.Keyspaces/Raise", {"name": "orders", "revision": 99}),
        ("/etcdserverpb.Cluster/MemberUpdate", {"ID": ME, "peerURLs": ["http://127.0.0.1:3"]}),
        ("/etcdserverpb.Maintenance/MoveLeader", {"targetID": ME}),
    ],
)
def test_an_executed_change_is_answered_although_other_replies_are_unread(path, fields, monkeypatch):
    world = ShardedWorld()
    world.member.unread.total = 1
    monkeypatch.setattr(type(world.member.unread), "has_capacity", lambda *_: False)
    assert world.finish(world.call(path, METHODS[path].request(**fields))).message == ""


@pytest.mark.parametrize(
    ("method", "fields"),
    [
        ("Keyspaces/Create", {"name": "new", "sharded": True}),
        ("Keyspaces/Delete", {"name": "other"}),
        ("Keyspaces/List", {}),
        ("Keyspaces/Split", {"name": "orders", "key": b"c"}),
        ("Buckets/Create", {"name": "cart"}),
    ],
)
def test_a_lagging_member_requires_root_once_it_learns_of_users(method, fields):
    world, path = ShardedWorld(), f"/ostraka.v1.{method}"
    for command in (c.UserAdd("root", b""), c.RoleAdd("root"), c.UserGrantRole("root", "root"), c.AuthEnable()):
        world.group.propose(Request(c.encode(command)), lambda reply, error: None)
    assert world.finish(world.call(path, METHODS[path].request(**fields))).message == "etcdserver: user name is empty"
