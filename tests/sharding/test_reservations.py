"""A reservation protects a transaction that reads much from shorter ones."""

from __future__ import annotations

import pytest

from ostraka.database.commands import Put, Range
from ostraka.errors import Conflict
from ostraka.model.ids import SECOND
from ostraka.sharding.commands import ABORTED, KeyRange, Prepare, Prepared, Resolve, TxnId, Write
from ostraka.sharding.recovery import propose
from ostraka.sharding.reservations import end_and_commit, reserve
from tests.sharding.local_keyspace import LEFT, RIGHT, LocalKeyspace

REQUEST = b"\xff" * 16
ALL = KeyRange(b"a", b"")
SUM = Write(b"sum", b"2", 0)


@pytest.fixture
def keyspace():
    """A keyspace with a key in each group."""
    keyspace = LocalKeyspace()
    for key in (b"a", b"z"):
        keyspace.run(keyspace.coordinator.execute(Put(key, b"1")))
    return keyspace


def commit(coordinator, held, reads, write, request=REQUEST, age=1):
    """Commit a transaction that has read after its reservation."""
    work = coordinator.commit(held.snapshot, reads, [write], request, age, is_reserved=True)
    return end_and_commit(coordinator, held.start, request, held.snapshot, work)


def test_writers_wait_until_the_transaction_has_committed(keyspace):
    coordinator = keyspace.coordinator
    held = keyspace.run(reserve(coordinator, [ALL], [b"sum"], REQUEST, 1))
    writers = [keyspace.start(coordinator.execute(Put(key, b"2"))) for key in (b"a", b"sum", b"z")]
    keyspace.advance(SECOND // 10)
    assert not any(writers)
    done = keyspace.run(commit(coordinator, held, [ALL], SUM))
    for written in keyspace.finish(*writers):
        assert written.revision > done.timestamp
    keyspace.advance(SECOND // 10)
    assert keyspace.locks() == {LEFT: (), RIGHT: ()}


def test_without_a_reservation_each_writer_causes_a_conflict(keyspace):
    coordinator = keyspace.coordinator
    start = keyspace.run(coordinator.snapshot()).timestamp
    keyspace.run(coordinator.execute(Put(b"a", b"2")))
    with pytest.raises(Conflict):
        keyspace.run(coordinator.commit(start, [ALL], [SUM], REQUEST, 1))


def test_readers_do_not_wait(keyspace):
    keyspace.run(reserve(keyspace.coordinator, [ALL], [b"a"], REQUEST, 1))
    began = keyspace.clock.time
    found = keyspace.run(keyspace.coordinator.read(Range(b"a", b"\0")))
    assert keyspace.clock.time == began and [pair.value for pair in found.kvs] == [b"1", b"1"]


def test_it_waits_only_for_those_who_write_already(keyspace):
    """With a lock as for a commit, the transaction would also wait for all who begin meanwhile."""
    coordinator = keyspace.coordinator
    writer = TxnId(2, 9, 9, 9)
    assert isinstance(keyspace.run(propose(LEFT, Prepare(writer, 2, (), (Write(b"b", b"", 0),)))), Prepared)
    reserving = keyspace.start(reserve(coordinator, [ALL], [], REQUEST, 3))
    keyspace.advance(SECOND // 10)
    later = keyspace.start(coordinator.execute(Put(b"c", b"")))
    keyspace.advance(SECOND // 10)
    assert not reserving and not later
    keyspace.run(propose(LEFT, Resolve(((writer, ABORTED),))))
    [held] = keyspace.finish(reserving)
    assert not later
    assert keyspace.run(commit(coordinator, held, [ALL], SUM)).timestamp


def test_an_abandoned_reservation_ends_after_a_second(keyspace):
    keyspace.run(reserve(keyspace.coordinator, [ALL], [], REQUEST, 1))
    began = keyspace.clock.time
    keyspace.run(keyspace.coordinator.execute(Put(b"a", b"2")))
    assert SECOND <= keyspace.clock.time - began < 2 * SECOND


def test_transactions_that_reserve_the_same_keys_take_turns(keyspace):
    """None has a conflict, although each one reads and changes the same counter."""
    coordinator = keyspace.coordinator

    def increment(number):
        request = b"%d" % number * 16
        held = yield from reserve(coordinator, [KeyRange(b"a", b"a\0")], [b"a"], request, number + 1)
        found = yield from coordinator.read(Range(b"a"), held.snapshot)
        value = Write(b"a", b"%d" % (int(found.kvs[0].value) + 1), 0)
        return (yield from commit(coordinator, held, [KeyRange(b"a", b"a\0")], value, request, number + 1))

    keyspace.finish(*[keyspace.start(increment(number)) for number in range(10)])
    assert keyspace.run(coordinator.read(Range(b"a"))).kvs[0].value == b"11"


def test_the_ledgers_keys_stay_reserved_while_the_commit_locks_other_groups(keyspace):
    held = keyspace.run(reserve(keyspace.coordinator, [ALL], [], REQUEST, 1))
    keyspace.advance(1)
    keyspace.silence(RIGHT)
    keyspace.start(commit(keyspace.coordinator, held, [ALL], SUM))
    keyspace.advance(1)
    assert keyspace.locks()[LEFT]
