"""The order in which reservations are granted, and the writes that wait for them."""

from __future__ import annotations

from functools import partial

import pytest

from ostraka.api import etcd
from ostraka.database.commands import (
    VERSION_12,
    Add,
    ClusterVersion,
    CommitTransaction,
    DeleteRange,
    LeaseExpire,
    Put,
    ReserveKeys,
    Txn,
    encode,
)
from ostraka.model.machine import Outcome
from ostraka.model.requests import Request
from ostraka.node.sharding.reservations import MAX_PASSES, MAX_RESERVATIONS, RESERVATION_TIMEOUT, Reservations
from tests.node.scripted import ManualClock
from tests.server.scripted import World
from tests.server.sharded import ORDERS, ShardedWorld


class Queue:
    """Reservations that are named by their ages. `answered`: these ages, and the proposed commands."""

    def __init__(self):
        self.clock, self.answered = ManualClock(), []
        self.reservations = Reservations(self.clock)

    def apply(self, command):
        self.reservations.applied(None, Outcome([], [], False, [command]))
        self.clock.run()

    def reserve(self, age, *keys):
        self.apply(command := ReserveKeys(b"%d" % age, age, tuple((key, b"") for key in keys), keys))
        self.reservations.when_granted(command.id, partial(self.answered.append, age))

    def end(self, age):
        self.apply(CommitTransaction(0, (), (), b"%d" % age))

    def write(self, command):
        self.reservations.when_free(command, partial(self.answered.append, command))


def test_the_oldest_rival_is_next():
    queue = Queue()
    for age, *keys in ((5, b"a"), (4, b"a"), (1, b"a", b"b"), (6, b"a", b"b"), (7, b"ab")):
        queue.reserve(age, *keys)
    assert queue.answered == [5, 7]
    queue.end(5)
    assert queue.answered == [5, 7, 1]
    queue.end(1)
    assert queue.answered == [5, 7, 1, 4]


def test_only_some_younger_rivals_pass_one_that_waits_for_another_key():
    queue, younger = Queue(), list(range(3, 3 + MAX_PASSES))
    queue.reserve(1, b"a")
    queue.reserve(2, b"a", b"b")
    for age in younger:
        queue.reserve(age, b"b")
        queue.end(age)
    queue.reserve(99, b"b")
    assert queue.answered == [1, *younger]
    queue.end(1)
    queue.end(2)
    assert queue.answered == [1, *younger, 2, 99]


@pytest.mark.parametrize(
    "write",
    [Put(b"k"), DeleteRange(b"a", b"\0"), Txn((), (), (Put(b"k"),)), CommitTransaction(0, (), (Add(b"k", 1),))],
)
def test_a_write_waits_only_for_the_present_holder(write):
    queue, own = Queue(), CommitTransaction(0, (), (Put(b"k"),), b"1")
    queue.reserve(1, b"k")
    queue.reserve(2, b"k")
    for command in (write, DeleteRange(b"a", b"k"), own):
        queue.write(command)
    queue.end(1)
    assert queue.answered == [1, DeleteRange(b"a", b"k"), own, write, 2]


def test_a_large_reservation_covers_all_its_keys():
    queue, keys = Queue(), [b"%d" % number * (number % 200 + 1) for number in range(1000)]
    queue.reserve(1, *keys)
    for key in (*keys, b"other"):
        queue.write(Put(key))
    assert queue.answered == [1, Put(b"other")]


def test_reservations_are_limited_in_time_and_number():
    queue = Queue()
    for age in range(MAX_RESERVATIONS + 1):
        queue.reserve(age, b"k")
    assert queue.answered == [0, MAX_RESERVATIONS]
    queue.clock.advance(2 * RESERVATION_TIMEOUT)
    assert len(queue.answered) == MAX_RESERVATIONS + 1 and not queue.reservations.by_id


def test_repeated_reservations_delay_a_write_for_only_one_timeout():
    queue = Queue()
    queue.reserve(9, b"k")
    queue.write(Put(b"k"))
    for older in range(4):
        assert Put(b"k") not in queue.answered
        queue.reserve(9, b"k")
        queue.reserve(older, b"k")
        queue.clock.advance(queue.clock.now() + RESERVATION_TIMEOUT // 4)
    assert Put(b"k") in queue.answered


def test_locks_and_the_end_of_leases_do_not_wait():
    world = World()

    def call(path, request):
        outcomes = world.call(path, request)
        world.settle()
        return [each.status for each in outcomes]

    def execute(command):
        world.group.propose(Request(encode(command)), lambda reply, error: None)
        world.settle()

    execute(ClusterVersion(VERSION_12))
    for lease, ttl in ((1, 5), (2, 60)):
        call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(ID=lease, TTL=ttl))
    world.clock.time += 3 * RESERVATION_TIMEOUT
    execute(ReserveKeys(b"id", 1, ((b"a", b"z"),), ()))
    assert call("/v3lockpb.Lock/Lock", etcd.LockRequest(name=b"l", lease=1)) == [0]
    execute(LeaseExpire((1,)))
    assert call("/v3lockpb.Lock/Lock", etcd.LockRequest(name=b"l", lease=2)) == [0]
    assert call("/v3lockpb.Lock/Unlock", etcd.UnlockRequest(key=b"l/2")) == [0]
    assert call("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"l/2")) == []


@pytest.mark.parametrize("has_conflict", [False, True])
def test_a_reservation_without_locks_waits_for_the_commit_of_its_rival(has_conflict):
    world, service, keys = ShardedWorld(), "/ostraka.v1.Transactions/", [{"key": b"a"}, {"key": b"z"}]
    first, second = (
        etcd.ReserveRequest(request=name * 16, reads=keys, writes=[b"a"], without_locks=True) for name in (b"1", b"2")
    )
    held = world.sharded(service + "Reserve", first)
    waiting = world.call(service + "Reserve", second, **ORDERS)
    put = world.sharded("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"z" if has_conflict else b"other"))
    for _ in range(5):  # `settle` would wait until the reservation expires.
        world.sharded("/etcdserverpb.KV/Range", etcd.RangeRequest(key=b"z"))
    assert not waiting
    commit = etcd.CommitRequest(
        revision=held.header.revision, request=first.request, reads=keys, writes=keys, reservation=held.reservation
    )
    done = world.sharded(service + "Commit", commit)
    assert isinstance(done, tuple) == has_conflict
    began = world.clock.now()
    granted = etcd.ReserveResponse.FromString(world.finish(waiting).body)
    assert granted.header.revision == (put if has_conflict else done).header.revision
    assert world.clock.now() - began < RESERVATION_TIMEOUT // 2
