"""The rules of a group's wait queue, and of the requests that wait in it."""

import pytest

from ostraka.database.commands import VERSION_14, Compare, DeleteRange, Put, Range, Txn
from ostraka.model.ids import SECOND
from ostraka.sharding import commands as c
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.footprints import Claim
from ostraka.sharding.groups.wait_queue import ENTRY_LIFETIME
from ostraka.sharding.recovery import propose
from ostraka.sharding.reservations import end_and_commit, reserve

from .local_group import LocalGroup, key, make_ledger_shard, prepare, txn
from .local_keyspace import LEDGER, LEFT, RIGHT, LocalKeyspace

ALL = c.KeyRange(b"a", b"f")
HOLDER = c.TxnId(1, 9, 9, 1)


@pytest.fixture
def group():
    return LocalGroup(make_ledger_shard)


@pytest.fixture
def keyspace():
    return LocalKeyspace()


def place(number, reads=(), writes=(), arrival=None):
    """The place of the attempts `txn(start, number)`."""
    return c.Enqueue(txn(0, number), c.Age(1, number if arrival is None else arrival), reads, writes)


def part(wanted=(), writes=(), reads=()):
    return c.BatchPart(0, [c.Write(each, b"", 0) for each in writes], [*wanted], False, [*reads], 1)


def node(number, **options):
    return Coordinator(LEDGER, (LEFT, RIGHT), number, 1, **options)


def release(keyspace):
    keyspace.run(propose(RIGHT, c.Resolve(((HOLDER, c.ABORTED),))))


def take_turn(keyspace, name):
    """Let an old request keep its turn for a key, until the test ends it."""
    return keyspace.run(node(8).attempts.queuing.wait(Claim((), [key(name)]), c.Age(1, 0)))


@pytest.mark.parametrize("claimed", [key(b"b"), ALL], ids=["key", "range"])
@pytest.mark.parametrize(
    "command",
    [
        prepare(txn(1), reads="b"),
        prepare(txn(1), writes="b"),
        c.Prepare(txn(1), 1, (ALL,), ()),
        c.LockFirst(txn(1), 1, (), (), (c.DeletedRange(ALL),)),
        c.Reserve(txn(1), 1, (ALL,), ()),
        *[c.LockBatch(txn(1), (part(**{use: [b"b"]}),)) for use in ("wanted", "writes", "reads")],
    ],
)
def test_no_later_lock_passes_a_waiter(group, command, claimed):
    group.submit(place(5, writes=(claimed,)), command)
    assert not group.read(c.ListPrepared())
    group.submit(c.Dequeue(txn(0, 5)), command)
    assert group.read(c.ListPrepared())


def test_the_oldest_waiter_is_next_and_readers_share_their_turn(group):
    keys = (key(b"b"),)
    places = [place(9, keys, arrival=1), place(2, keys), place(3, writes=keys), place(4, keys)]
    group.submit(*reversed(places))
    assert [each and each.holder.number for each in map(group.read, places)] == [None, None, 2, 3]
    replies = group.submit(prepare(txn(1, 3), writes="b"), *[prepare(txn(1, each), reads="b") for each in (4, 2, 9)])
    assert list(map(type, replies)) == [c.Busy, c.Busy, c.Prepared, c.Prepared]
    assert isinstance(group.do(prepare(txn(1), writes="c")), c.Prepared)


def test_a_commit_without_locks_waits_only_for_those_that_read_its_writes(group):
    group.do(place(5, (key(b"a"),), (key(b"b"),)))
    for number, name in enumerate("ab"):
        alone, batch = txn(1, 10 + number), txn(1, 20 + number)
        own = (part(writes=[name.encode()]),)
        group.do(c.PrepareAndDecide(prepare(alone, writes=name), c.Decide(alone, ())))
        group.do(c.CommitBatch(c.Decide(batch, ()), 0, 1, (), (), (), (), own, {}, {}, (), {}))
        assert group.clock() == 1 + 2 * number


def test_a_place_survives_a_restart_with_its_deadline(group):
    group.now = 7 * SECOND
    group.do(place(5, writes=(ALL,)))
    group.machine = make_ledger_shard(group.table)
    group.now += ENTRY_LIFETIME - 1
    assert isinstance(group.do(prepare(txn(1), writes="b")), c.Busy)
    group.now += 1
    assert isinstance(group.do(prepare(txn(1), writes="b")), c.Prepared) and not list(group.table.scan(b"q", b"r"))


def test_the_places_of_a_dead_coordinator_end_together(keyspace):
    keyspace.finish(*[keyspace.start(propose(RIGHT, place(50 + at, (), (key(b"z"),), 0))) for at in range(20)])
    began = keyspace.clock.time
    keyspace.run(node(2).execute(Put(b"z")))
    assert ENTRY_LIFETIME <= keyspace.clock.time - began < 2 * ENTRY_LIFETIME


def test_a_waiter_keeps_its_place_until_its_end_wakes_the_next(keyspace):
    turn = take_turn(keyspace, b"z")
    later = keyspace.start(node(2).execute(Put(b"z")))
    keyspace.pause(3100)
    keyspace.run(propose(RIGHT, c.Floor(0)))  # Only an entry lets places expire.
    keyspace.pause()
    assert not later
    turn.ended.give()
    keyspace.pause(1)
    assert later and keyspace.kinds().count(c.LockBatch) == 3  # At first, when it is overdue, and in its turn.


def test_all_kinds_of_writers_commit_in_the_order_of_their_ages(keyspace):
    keyspace.run(node(2).execute(Put(b"z")))
    keyspace.run(propose(RIGHT, prepare(HOLDER, writes="z")))
    started = []
    for work in (
        node(7).execute(Txn((), (Range(b"x", b"\0"), Put(b"z")))),
        node(6).execute(Txn((Compare(b"z"),), (), (Put(b"y"),))),
        node(5).execute(DeleteRange(b"y", b"\0")),
        node(4).commit(0, (), [c.Write(b"z", b"", 0), c.Write(b"b", b"", 1)], b"r"),
        node(3).execute(Put(b"z")),
    ):
        started.append(keyspace.start(work))
        keyspace.pause()
        keyspace.run(keyspace.coordinator.execute(Put(b"a")))
    release(keyspace)
    assert [getattr(each, "revision", 0) or each.timestamp for each in keyspace.finish(*started)] == [8, 9, 10, 11, 12]


def test_a_node_ranks_its_next_requests_after_all_waiters_that_it_has_seen(keyspace):
    keyspace.run(propose(RIGHT, place(1000, writes=(key(b"z"),))))
    queuing = node(2).attempts.queuing
    keyspace.run(queuing.wait(Claim((), [key(b"z")]), queuing.new_age(1)))
    assert queuing.new_age(1) > c.Age(1, 1000)


@pytest.mark.parametrize("size", [1, 100_000], ids=["batch", "general"])
def test_a_request_keeps_its_age_and_has_no_locks_while_it_waits(keyspace, size):
    turn = take_turn(keyspace, b"z")
    started = keyspace.start(node(2).execute(Txn((), (Put(b"a"), Put(b"z", bytes(size))))))
    keyspace.pause()
    keyspace.run(propose(LEFT, place(9, (key(b"a"),), arrival=0)))  # It comes after the request has passed this group.
    turn.ended.give()
    keyspace.pause()
    places = [each for each in keyspace.proposed if isinstance(each, c.Enqueue) and each.waiter.node == 2]
    assert len({each.waiter for each in places}) == 2 and len({each.age for each in places}) == 1
    assert keyspace.locks() == {LEFT: (), RIGHT: ()}
    keyspace.finish(started)


def test_a_ticket_shares_the_turn_of_others_in_vain_only_once(keyspace):
    first = take_turn(keyspace, b"x")
    second = keyspace.run(node(7).attempts.queuing.wait(Claim((), [key(b"y")]), c.Age(1, 0)))
    started = []
    for command in (Put(b"x"), Put(b"y"), Txn((), (Put(b"x"), Put(b"y")))):
        started.append(keyspace.start(keyspace.coordinator.execute(command)))
        keyspace.pause(110)  # The puts become overdue, and wait apart.
    first.ended.give()
    keyspace.pause()
    assert [each for each in keyspace.proposed if isinstance(each, c.Enqueue)][-1].writes == (key(b"x"), key(b"y"))
    second.ended.give()
    keyspace.finish(*started)


def test_a_waiter_that_needs_a_silent_group_frees_the_keys_of_other_groups(keyspace):
    keyspace.silence(RIGHT)
    keyspace.start(node(8).attempts.queuing.wait(Claim([key(b"a"), key(b"z")], ()), c.Age(1, 0)))
    keyspace.pause()
    began = keyspace.clock.time
    keyspace.run(node(2).execute(Put(b"a")))
    assert 0 < keyspace.clock.time - began < 2 * ENTRY_LIFETIME


def test_a_reservation_waits_for_its_turn_and_its_commit_passes_the_waiters(keyspace):
    own, request, turn = node(2), bytes(range(16)), take_turn(keyspace, b"z")
    reserving = keyspace.start(reserve(own, [key(b"z")], [b"z"], request, 0))
    keyspace.pause()
    put = keyspace.start(node(3).execute(Put(b"z")))
    keyspace.pause()
    turn.ended.give()
    [reserved] = keyspace.finish(reserving)
    keyspace.pause()
    commit = own.commit(reserved.snapshot, [key(b"z")], [c.Write(b"z", b"", 0)], request, 0, True)
    assert keyspace.run(end_and_commit(own, reserved.start, request, reserved.snapshot, commit)).timestamp == 2
    assert keyspace.finish(put)[0].revision == 3


@pytest.mark.medium
@pytest.mark.parametrize("size", [1, 70_000], ids=["batch", "general"])
def test_nodes_of_a_held_cluster_share_a_key_without_the_new_commands(keyspace, size):
    busy, other = (node(number, version=lambda: VERSION_14) for number in (2, 3))

    def write():
        for _ in range(40):
            yield from busy.execute(Put(b"z", bytes(size)))
        return True

    writers = [keyspace.start(write())]
    keyspace.clock.run()
    writers.append(keyspace.start(write()))
    keyspace.run(other.execute(Put(b"z")))
    assert not any(writers)
    keyspace.finish(*writers)
    assert not {c.Enqueue, c.Dequeue} & {*keyspace.kinds()}
