"""Transactions with small ranges commit in batches, and miss no key of these ranges."""

import pytest

from ostraka.database.commands import VERSION_15, Compare, DeleteRange, Put, Range, Txn
from ostraka.sharding import commands as c
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.recovery import propose
from ostraka.sharding.steps import RunQuery

from .local_group import LocalGroup, key, make_shard, prepare, txn
from .local_keyspace import LEDGER, LEFT, RIGHT, LocalKeyspace
from .works import tampered, together, values

KEYS = c.KeyRange(b"a", b"f")
LOCK = c.LockBatch(txn(7), (c.BatchPart(0, [], [b"a"], False, [], 0, (KEYS,)),))
CLEAR = Txn((), (DeleteRange(b"k", b"p"), Put(b"z")))  # Both groups have a piece of the range.


@pytest.fixture
def keyspace():
    return LocalKeyspace()


def fill(keyspace, *names):
    together(keyspace, *[keyspace.coordinator.execute(Put(name, name)) for name in names])
    keyspace.proposed.clear()


def test_comparisons_reads_and_deletions_of_ranges_share_a_batch(keyspace):
    fill(keyspace, b"l", b"n")
    if_empty = Txn((Compare(b"k", b"p"),), (Put(b"z"),))
    read = Txn((), (Put(b"o"), Range(b"k", b"p"), Put(b"z")))
    before, cleared, after, found = together(
        keyspace, *map(keyspace.coordinator.execute, (if_empty, CLEAR, if_empty, read))
    )
    assert not before.succeeded and cleared.responses[0].deleted == 2 and after.succeeded
    assert [(each.key, each.mod_revision) for each in found.responses[1].kvs] == [(b"o", found.revision)]
    assert keyspace.kinds() == [c.LockBatch, c.CommitBatch, c.Resolve] and set(values(keyspace)) == {"o", "z"}


@pytest.mark.parametrize(
    "earlier",
    [
        (prepare(txn(1), writes="ab"), c.Resolve(((txn(1), 2),))),
        (prepare(txn(1), writes="b"),),
        (c.Enqueue(txn(0, 5), c.Age(1, 1), (), (key(b"b"),)),),
        (c.Freeze(key(b"b"), 2),),
    ],
    ids=["key", "intent", "waiter", "move"],
)
def test_a_group_refuses_a_range_that_may_have_a_further_key(earlier):
    assert LocalGroup(make_shard).submit(*earlier, LOCK)[-1].refused == (0,)


def test_a_range_is_locked_as_a_whole():
    assert LocalGroup(make_shard).submit(LOCK, prepare(txn(8), writes="b"))[-1] == c.Busy(txn(7), 0)


@pytest.mark.parametrize("name", [b"l", b"n"])
def test_a_deletion_finds_a_key_that_its_batch_has_created(keyspace, name):
    _, cleared = together(keyspace, *map(keyspace.coordinator.execute, (Put(name), CLEAR)))
    assert cleared.responses[0].deleted == 1 and set(values(keyspace)) == {"z"}


def test_a_deletion_waits_for_its_whole_range_and_lists_intents(keyspace):
    keyspace.run(propose(RIGHT, prepare(txn(1, 9), writes="n")))
    started = keyspace.start(keyspace.coordinator.execute(CLEAR))
    keyspace.pause()
    assert (c.KeyRange(b"m", b"p"),) in [each.reads for each in keyspace.proposed if isinstance(each, c.Enqueue)]
    keyspace.run(propose(RIGHT, c.Resolve(((txn(1, 9), 1),))))
    assert keyspace.finish(started)[0].responses[0].deleted == 1 and c.CommitBatch in keyspace.kinds()


@pytest.mark.parametrize("count", [15, 16, 17, 40])
def test_a_larger_deletion_takes_the_general_way_at_once(keyspace, count):
    fill(keyspace, *[b"n%d" % number for number in range(count)])
    assert keyspace.run(keyspace.coordinator.execute(CLEAR)).responses[0].deleted == count
    assert (c.LockBatch in keyspace.kinds()) == (count < c.MAX_PART_KEYS)


@pytest.mark.parametrize("end", [b"a", b"n"])
def test_a_range_that_ends_before_its_first_key_is_empty(keyspace, end):
    fill(keyspace, b"l", b"n")
    done = keyspace.run(keyspace.coordinator.execute(Txn((), (Range(b"n", end), DeleteRange(b"n", end), Put(b"z")))))
    assert done.responses[0].count == 0 and set(values(keyspace)) == {"l", "n", "z"}


def test_older_nodes_get_no_range_which_they_would_ignore(keyspace):
    keyspace.run(Coordinator(LEDGER, (LEFT, RIGHT), 2, 1, lambda: VERSION_15).execute(CLEAR))
    assert c.LockBatch not in keyspace.kinds()


@pytest.mark.parametrize("name", [b"l", b"n"])
@pytest.mark.parametrize("use", ["comparison", "read", "deletion", "second branch", "second range"])
def test_a_range_has_a_new_key_that_its_transaction_also_wants_for_another_reason(keyspace, name, use):
    whole = (Range(b"k", b"p"), Put(b"z"))
    command = {
        "comparison": Txn((Compare(name, number=1),), whole),
        "read": Txn((), (*whole, Range(name))),
        "deletion": Txn((), (*whole, DeleteRange(name))),
        "second branch": Txn((Compare(b"y"),), whole, (Range(name),)),
        "second range": Txn((), (*whole, Range(name, name + b"z"))),
    }[use]

    def create_key_afterwards(step):
        listed = yield step
        yield from keyspace.coordinator.execute(Put(name))
        return listed

    last_listing = RunQuery(RIGHT, c.ListKeys(c.KeyRange(b"m", b"p"), c.MAX_PART_KEYS + 1))
    work = tampered(
        keyspace.coordinator.execute(command), lambda step: step == last_listing and create_key_afterwards(step)
    )
    assert [each.key for each in keyspace.run(work).responses[0].kvs] == [name]
