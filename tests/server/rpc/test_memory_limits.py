"""Many requests at the same time share limited memory, and so do the copies of one change."""

from __future__ import annotations

from base64 import b64encode
from itertools import count

import pytest

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.database import mvcc
from ostraka.database.commands import LeaseGrant, LeaseRevoke, Put, encode
from ostraka.model.requests import Request
from ostraka.server.auth.passwords import MAX_WAITING_CHECKS
from ostraka.server.rpc import backpressure
from ostraka.server.services.kv import ranges
from ostraka.server.services.locks import lock_queue
from ostraka.sharding import read_memory
from ostraka.transport.http2.errors import Status
from tests.database.large_results import MB, at_most
from tests.server import users
from tests.server.auth.logins import Login, Thread
from tests.server.scripted import World

RANGE, WATCH = "/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch"
LOCK, OBSERVE = "/v3lockpb.Lock/Lock", "/v3electionpb.Election/Observe"
ALL = etcd.RangeRequest(key=b"k", range_end=b"l", serializable=True)


def execute(world: World, *commands) -> None:
    for command in commands:
        world.group.propose(Request(encode(command)), lambda reply, error: None)
    world.engine.decide()


def with_values(keys: int) -> World:
    """A member whose clock advances so fast that each turn does one piece of a read."""
    world, looks = World(), count()
    execute(world, *(Put(b"k%02d" % number, bytes(MB)) for number in range(keys)))
    world.clock.now = lambda: next(looks) * ranges.SLICE_TIME
    return world


def turn(world: World) -> None:
    world.clock.time = world.clock.now()
    world.clock.turn()


@pytest.mark.medium
def test_large_ranges_share_their_memory_and_all_are_answered(monkeypatch):
    monkeypatch.setattr(read_memory, "MAX_READ_BYTES", 16 * MB)
    world, most = with_values(12), 0
    calls = [world.call(RANGE, ALL) for _ in range(4)]
    while not all(calls):
        turn(world)
        most = max(most, world.host.read_memory.used)
        world.deliver()
    assert [len(etcd.RangeResponse.FromString(call[0].body).kvs) for call in calls] == [12] * 4
    assert 12 * MB < most < 16 * MB + 4 * read_memory.SMALL_READ_BYTES
    for _ in range(5):
        turn(world)
    assert world.host.read_memory.used == 0


def test_a_range_counts_until_its_reply_is_sent_and_has_no_third_copy():
    world = with_values(24)
    world.call(RANGE, ALL)
    with at_most(40):
        for _ in range(100):
            turn(world)
    assert world.host.read_memory.used > 23 * MB
    world.server.lost("the client is gone")
    for _ in range(5):
        turn(world)
    assert world.host.read_memory.used == 0


def test_gets_that_arrive_together_are_not_all_read_at_once():
    world, keys = with_values(12), [b"k%02d" % number for number in range(12)]
    assert len(mvcc.rows_of(world.group.table, keys)) == 4
    calls = [world.call(RANGE, etcd.RangeRequest(key=key)) for key in keys]
    world.engine.decide()
    while not all(calls):
        turn(world)
        world.deliver()
    assert [etcd.RangeResponse.FromString(call[0].body).kvs[0].key for call in calls] == keys


@pytest.mark.parametrize(
    ("path", "fields"),
    [(WATCH, {"create_request": {"key": b"e/1"}}), (OBSERVE, {"name": b"e"})],
    ids=["watch", "observe"],
)
def test_streams_get_a_large_change_one_after_another(monkeypatch, path, fields):
    monkeypatch.setattr(backpressure, "MAX_UNREAD_PER_CONNECTION", 3 * MB)
    world = World()
    streams = [world.stream(path, METHODS[path].request(**fields)) for _ in range(12)]
    world.settle()
    execute(world, Put(b"e/1", bytes(MB)))
    for _ in range(12):
        while world.clock.soon:
            world.clock.turn()
        assert backpressure.unread_bytes(world.server) <= 3 * MB
        world.deliver()
        world.member.expire_calls(0)
    assert all(sum(each.ByteSize() > MB for each in stream.heard) == 1 for stream in streams)


def test_long_names_of_waiters_and_observers_are_limited_together(monkeypatch):
    monkeypatch.setattr(lock_queue, "MAX_WAITING_BYTES", 5000)
    world, name = World(), b"n" * 2000
    execute(world, *(LeaseGrant(lease, 60) for lease in (1, 2, 3)))

    def lock(name: bytes, lease: int):
        outcomes = world.call(LOCK, METHODS[LOCK].request(name=name, lease=lease))
        world.settle()
        return [outcome.status for outcome in outcomes]

    assert (lock(name, 1), lock(name, 2)) == ([Status.OK], [])
    observer = world.stream(OBSERVE, METHODS[OBSERVE].request(name=name))
    assert (lock(name, 3), lock(b"short", 3)) == ([Status.RESOURCE_EXHAUSTED], [Status.OK])
    assert world.stream(OBSERVE, METHODS[OBSERVE].request(name=name)).outcome.status == Status.RESOURCE_EXHAUSTED
    observer.call.cancel()
    world.deliver()
    assert lock(name, 3) == []


def test_the_names_of_failed_logins_are_not_kept():
    login = Login()
    with at_most(8):
        for number in range(20):
            login.check("wrong", user=str(number) * (MB // 2), stored=None)
            login.thread.work()
            login.clock.ring()


@pytest.mark.medium
def test_the_number_of_new_passwords_that_wait_is_limited():
    world, thread = World(), Thread()
    token = users.enable(world)
    world.member.access.passwords.run = thread.run
    add = etcd.AuthUserAddRequest(name="bob", password="p")
    calls = [world.call(f"{users.AUTH}UserAdd", add, token=token) for _ in range(MAX_WAITING_CHECKS + 1)]
    assert len(thread.jobs) == MAX_WAITING_CHECKS and calls[-1][0].status == Status.RESOURCE_EXHAUSTED
    thread.work()
    assert not world.call(f"{users.AUTH}UserAdd", add, token=token)


@pytest.mark.parametrize("method", ["UserAdd", "UserChangePassword"])
@pytest.mark.parametrize("start", [b"$2a$31$", b"$2y$15$", b"$$2b$$+031$"])
def test_a_supplied_hash_with_a_high_cost_is_refused(method, start):
    world = World()
    token, name = users.enable(world), "bob" if method == "UserAdd" else "ann"
    ask = METHODS[users.AUTH + method].request(name=name, hashedPassword=b64encode(start + b"." * 53))
    assert "lower cost" in world.call(users.AUTH + method, ask, token=token)[0].message
    users.administer(world, method, token, name=name, hashedPassword=b64encode(b"$2a$14$" + b"." * 53))


@pytest.mark.medium
def test_a_queue_with_long_keys_keeps_none_of_them():
    world = World()
    execute(world, LeaseGrant(1, 60), *(Put(b"l/%02d" % number + bytes(MB), b"", 1) for number in range(12)))
    with at_most(8):
        waiting = world.call(LOCK, METHODS[LOCK].request(name=b"l"))
        world.settle()
    assert not waiting
    execute(world, LeaseRevoke(1))
    world.settle()
    assert waiting[0].status == Status.OK
