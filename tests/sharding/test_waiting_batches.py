"""A node's refused writes wait together, but not for each other's lasting locks. Each refusal has its next step."""

import pytest

from ostraka.database.commands import VERSION_15, VERSION_16, Compare, Put, Txn
from ostraka.database.error_messages import LEASE_NOT_FOUND
from ostraka.errors import TimedOut
from ostraka.model.ids import MILLISECOND
from ostraka.sharding import commands as c
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.recovery import propose
from ostraka.sharding.tickets import BATCH_ATTEMPTS
from ostraka.sharding.writes.batches import GROUP_TIMEOUT
from ostraka.sharding.writes.waiting_batches import MIN_COMMON_WAIT

from .local_group import LocalGroup, key, make_ledger_shard, prepare, txn
from .local_keyspace import LEDGER, LEFT, RIGHT, LocalKeyspace

OVERDUE = MIN_COMMON_WAIT // MILLISECOND + 10


@pytest.fixture
def keyspace():
    return LocalKeyspace()


def lock(keyspace, names, group=RIGHT):
    """Lock keys for another node. Returns a function that releases them."""
    holder = c.TxnId(1, 9, 9, ord(names[0]))
    keyspace.run(propose(group, prepare(holder, writes=names)))
    return lambda: keyspace.run(propose(group, c.Resolve(((holder, c.ABORTED),))))


def write(keyspace, *transactions):
    """Start transactions that put one key for each letter, and let them meet their locks."""
    commands = [Txn((), tuple(Put(letter.encode()) for letter in each)) for each in transactions]
    started = [keyspace.start(keyspace.coordinator.execute(each)) for each in commands]
    keyspace.pause()
    return started


def turns(keyspace):
    return len({each.waiter for each in keyspace.proposed if isinstance(each, c.Enqueue)})


def test_writes_that_were_refused_at_different_keys_share_one_turn(keyspace):
    release = lock(keyspace, "xyz")
    started = write(keyspace, "x", "y") + write(keyspace, "z")
    release()
    keyspace.finish(*started)
    assert turns(keyspace) == keyspace.kinds().count(c.CommitBatch) == 1


def test_a_lasting_lock_holds_up_other_keys_only_once(keyspace):
    lock(keyspace, "x")
    release_y, release_z = lock(keyspace, "y"), lock(keyspace, "z")
    stuck, first = write(keyspace, "x", "y")
    release_y()
    keyspace.pause(OVERDUE)
    assert first
    also_stuck, second = write(keyspace, "x", "z")
    release_z()
    keyspace.pause()
    assert second and not stuck and not also_stuck


def test_overdue_writes_with_a_common_key_stay_together(keyspace):
    release = lock(keyspace, "xyz")
    started = write(keyspace, "xw", "yw", "zw")
    keyspace.pause(3 * OVERDUE)
    release()
    keyspace.finish(*started)
    assert turns(keyspace) == 2


def test_a_latecomer_lets_no_free_key_wait_for_a_lasting_lock(keyspace):
    lock(keyspace, "x")
    write(keyspace, "ax")
    keyspace.pause(OVERDUE)
    write(keyspace, "xy")
    assert all(write(keyspace, "y", "a"))


def test_transactions_that_need_a_silent_group_hold_up_no_writers_of_their_other_keys(keyspace):
    release = lock(keyspace, "a", LEFT)
    keyspace.silence(RIGHT)
    started = write(keyspace, "ax", "ab")
    keyspace.pause(GROUP_TIMEOUT // MILLISECOND + 2 * OVERDUE)
    started += write(keyspace, "ax", "ab")
    release()
    keyspace.pause()
    assert list(map(bool, started)) == [False, True, False, True]
    assert turns(keyspace) == 2 and keyspace.kinds().count(c.Prepare) == 1


def test_a_write_tries_no_further_batch_after_a_slow_group(keyspace):
    started = keyspace.start(keyspace.coordinator.execute(Txn((), (Put(b"a"), Put(b"x")))))
    keyspace.clock.run()
    keyspace.clock.advance(keyspace.clock.time + GROUP_TIMEOUT + MILLISECOND)  # No sync ends meanwhile.
    keyspace.clock.run()
    assert keyspace.finish(started)[0].succeeded
    attempts = [(type(each), each.txn.number) for each in keyspace.proposed if type(each) in (c.LockBatch, c.Prepare)]
    assert attempts[:2] == [(c.LockBatch, 1), (c.Prepare, 2)]


def test_a_branch_that_is_not_taken_needs_no_group(keyspace):
    keyspace.silence(RIGHT)
    assert keyspace.run(keyspace.coordinator.execute(Txn((Compare(b"a"),), (Put(b"a"),), (Put(b"x"),)))).succeeded


@pytest.mark.parametrize(("version", "attempts"), [(VERSION_15, BATCH_ATTEMPTS), (VERSION_16, 1)])
@pytest.mark.parametrize("name", [b"a", b"z"])
def test_a_put_with_an_ended_lease_gets_its_error_beside_nine_writers(keyspace, name, version, attempts):
    nodes = [Coordinator(LEDGER, (LEFT, RIGHT), number, 1, lambda: version) for number in (2, 3, 4)]
    refused = []

    def keep_writing(node):
        for _ in range(30):
            if not refused:
                yield from node.execute(Put(name))
        return True

    writers = [keyspace.start(keep_writing(node)) for node in 3 * nodes]
    refused += keyspace.finish(keyspace.start(nodes[1].execute(Put(name, b"", 7))))
    assert refused == [LEASE_NOT_FOUND] and not all(writers)
    commits = [each for each in keyspace.proposed if isinstance(each, c.CommitBatch)]
    assert len([each for each in commits if each.leases]) == attempts
    assert {type(each) for each in commits} == {c.CommitBatch if version == VERSION_15 else c.CommitBatchWithReasons}


def test_the_ledger_gives_the_reason_for_each_transaction_that_it_skips():
    ledger = LocalGroup(make_ledger_shard)
    ledger.submit(c.PrepareAndDecide(prepare(txn(1), writes="a"), c.Decide(txn(1), (), b"done", 1)))
    ledger.submit(prepare(txn(1, 2), writes="b"), c.Freeze(key(b"c"), 2))
    own = tuple(c.BatchPart(place, [], [name], False, [], 0) for place, name in enumerate((b"a", b"b", b"c")))
    decide, requests, leases = c.Decide(txn(1, 3), ()), {3: (b"done", 1, 1)}, ((7, (4,), 1),)
    command = c.CommitBatchWithReasons(decide, 0, 7, (), (), (5,), (), own, requests, {}, leases, {})
    reply = ledger.do(command)
    busy = b"b", c.Busy(txn(1, 2), 1)
    reasons = [c.Skip.OUTDATED, busy, c.Skip.KEYS, c.Skip.REQUEST, c.Skip.LEASE, c.Skip.OUTDATED]
    assert reply.reasons == dict(enumerate(reasons))
    assert reply.outcome.skipped == tuple(range(6)) and ledger.do(command) == reply.outcome


def with_few_steps(work):
    """Let a work fail the test if it spins."""
    resume, value = work.send, None
    for _ in range(100):
        step = resume(value)
        try:
            resume, value = work.send, (yield step)
        except TimedOut as error:
            resume, value = work.throw, error
    raise AssertionError("the work spins")


@pytest.mark.parametrize("cause", ["deletion", "suspension"])
def test_waiting_writes_end_when_their_keyspace_is_no_longer_served(keyspace, cause):
    """The second write is younger than its batch, whose end wakes it. The ledger refuses a lock without any wait."""
    lock(keyspace, "a", LEDGER)
    started = []
    for _ in range(2):
        started.append(keyspace.start(with_few_steps(keyspace.coordinator.execute(Put(b"a")))))
        keyspace.pause()
    assert not any(started)
    if cause == "deletion":
        keyspace.runner.stop()
    else:
        keyspace.host.suspension = "another lineage"
        keyspace.pause(OVERDUE)
    assert [type(error) for [error] in started] == [TimedOut, TimedOut]
