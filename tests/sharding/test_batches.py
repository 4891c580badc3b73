"""Small transactions of one node share their commands, and each still has its own timestamp and fate."""

from __future__ import annotations

from itertools import count

import pytest

from ostraka.database.commands import VERSION_11, Compare, DeleteDone, DeleteRange, Put, PutDone, Range, Txn, TxnDone
from ostraka.errors import Conflict, NotExecuted, OutcomeUnknown
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.node.group import Group
from ostraka.sharding.commands import (
    MAX_PART_KEYS,
    AbortRequest,
    BatchOutcome,
    Busy,
    Decide,
    DecideBatch,
    Floor,
    Freeze,
    KeyRange,
    Part,
    Prepare,
    PrepareBatch,
    TxnId,
    Write,
)
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.permissions import PermissionsChanged, permitted, require
from ostraka.sharding.recovery import propose
from ostraka.sharding.returning_callers import MAX_CALLER_WAIT
from ostraka.sharding.steps import Pause
from ostraka.sharding.writes.interactive import Committed

from .local_group import LocalGroup, key, make_ledger_shard, make_shard, prepare, txn
from .local_keyspace import LEDGER, LEFT, RIGHT, LocalKeyspace
from .test_coordinator import put, values


@pytest.fixture
def keyspace():
    return LocalKeyspace()


def start_together(keyspace, *works):
    """Start works while the node writes another key, so that they form a batch."""
    keyspace.start(keyspace.coordinator.execute(DeleteRange(b"0")))
    return [keyspace.start(work) for work in works]


def together(keyspace, *works):
    started = start_together(keyspace, *works)
    keyspace.advance(100 * MILLISECOND)
    return [result for [result] in started]


def part(place, writes="", reads="", start=1):
    written = [Write(each.encode(), b"new", place * MAX_PART_KEYS + sub) for sub, each in enumerate(writes)]
    return Part(place, written, [], [each.encode() for each in reads], start)


def test_many_puts_need_one_command_in_each_group_and_get_a_revision_each(keyspace):
    names = [b"%c%d" % (letter, number) for number in range(20) for letter in b"az"]
    replies = together(keyspace, *[keyspace.coordinator.execute(Put(name, name)) for name in names])
    assert keyspace.kinds().count(PrepareBatch) == keyspace.kinds().count(DecideBatch) == 1
    assert len(keyspace.kinds()) == 6 and not any(keyspace.locks().values())
    for length, reply in enumerate(replies, 1):
        assert set(values(keyspace, reply.revision)) == {name.decode() for name in names[:length]}


@pytest.fixture
def slow(keyspace):
    """A keyspace whose batches seem to take a second."""
    keyspace.coordinator = Coordinator(LEDGER, (LEFT, RIGHT), 1, 1, now=count(0, SECOND).__next__)
    return keyspace


def test_callers_that_return_one_by_one_share_a_batch_and_its_entry_releases_the_last_locks(slow):
    def caller(number):
        yield from slow.coordinator.execute(Put(b"z%d" % number))
        if number < 10:
            yield Pause((1 + number) * MILLISECOND)
            yield from slow.coordinator.execute(Put(b"z%d" % number))

    before = slow.groups[RIGHT].applied
    assert together(slow, *map(caller, range(12))) == [None] * 12
    assert [each.count for each in slow.proposed if isinstance(each, DecideBatch)] == [12, 10]
    assert slow.groups[RIGHT].applied - before == 3 and not any(slow.locks().values())


def test_batches_wait_less_and_less_often_for_callers_that_do_not_return(slow):
    waits = []
    for number in range(16):
        slow.finish(*start_together(slow, *[slow.coordinator.execute(Put(b"z%d" % each)) for each in range(8)]))
        while slow.disk.waiting:
            slow.turn()
        if slow.locks()[RIGHT]:
            waits.append(number)
        slow.advance(MAX_CALLER_WAIT + 1)
        assert not slow.locks()[RIGHT]
    assert waits == [0, 1, 3, 7, 15]


@pytest.mark.parametrize("prefix", [b"a", b"z"])
def test_a_command_that_takes_an_unexpected_way_runs_alone(keyspace, prefix):
    execute = keyspace.coordinator.execute
    old, other, new, missing = [prefix + b"%d" % number for number in range(4)]
    keyspace.run(execute(Txn((), (Put(old, b"old"), Put(other)))))
    creations = [Txn((Compare(name),), (Put(name, b"new"),), (Range(name),)) for name in (old, new)]
    failed, created, deleted, nothing = together(
        keyspace, *map(execute, (*creations, DeleteRange(other), DeleteRange(missing)))
    )
    assert not failed.succeeded and failed.responses[0].kvs[0].value == b"old"
    assert created == TxnDone(created.revision, True, (PutDone(created.revision),))
    assert deleted == DeleteDone(created.revision + 1, 1) and nothing.deleted == 0
    assert values(keyspace) == {old.decode(): "old", new.decode(): "new"}


@pytest.mark.parametrize(("read", "written"), [(b"a", b"z"), (b"z", b"a")])
def test_a_transaction_that_one_group_refuses_writes_in_no_group(keyspace, read, written):
    commit = keyspace.coordinator.commit
    keyspace.run(keyspace.coordinator.execute(Put(read, b"1")))
    results = together(
        keyspace, commit(1, [key(read)], [put(written, b"2")], b"1"), commit(1, [], [put(b"y", b"3")], b"2")
    )
    assert list(map(type, results)) == [Conflict, Committed]
    assert values(keyspace) == {read.decode(): "1", "y": "3"}


def test_a_part_is_checked_against_earlier_parts_locks_moves_and_the_floor():
    shard = LocalGroup(make_shard)
    shard.submit(
        Floor(2), prepare(txn(5), "e", "f"), Prepare(txn(6), 6, (KeyRange(b"g", b"h"),), ()), Freeze(key(b"k"), 2)
    )
    accepted = [("a", "bc"), ("b", "e")]
    refused = [("a", ""), ("", "b"), ("e", ""), ("f", ""), ("", "f"), ("g", ""), ("k", ""), ("", "z")]
    parts = [part(place, *each, start=2) for place, each in enumerate(accepted + refused)]
    command = PrepareBatch(txn(7), (*parts, part(10, "d", "d", start=1)))
    reply = shard.do(command)
    shard.machine.load(shard.table)
    assert reply.refused == tuple(range(2, 11)) and shard.do(command) == reply
    assert shard.do(prepare(txn(8), writes="c")) == shard.do(prepare(txn(8), reads="a")) == Busy(txn(7), 0)


def test_the_ledger_skips_repeated_and_aborted_requests_and_remembers_that():
    ledger = LocalGroup(make_ledger_shard)
    ledger.submit(Decide(txn(1), (), b"done", 1), AbortRequest(b"aborted", 1))
    requests = {place: (name, 1, 1) for place, name in enumerate((b"done", b"aborted", b"new", b"new"))}
    command = DecideBatch(Decide(txn(2), ()), 0, 5, (), (), requests)
    assert ledger.do(command) == ledger.do(command) == ledger.outcome(txn(2)) == BatchOutcome(3, (0, 1, 3))
    assert ledger.clock() == 7 and ledger.do(Decide(txn(3), (), b"new", 1)).timestamp == 5


@pytest.mark.parametrize("is_tidied", [False, True])
def test_others_complete_the_batch_of_a_dead_coordinator_without_the_skipped_parts(keyspace, is_tidied):
    dead = TxnId(1, 9, 9, 1)
    locked = keyspace.run(propose(RIGHT, PrepareBatch(dead, (part(0, "x"), part(1, "y"), part(2, "z")))))
    keyspace.run(propose(LEDGER, DecideBatch(Decide(dead, ((RIGHT, locked.index),)), 0, 3, (1,), (), {})))
    if is_tidied:
        keyspace.run(keyspace.coordinator.tidy())
    assert values(keyspace, 3) == {"x": "new"} and values(keyspace) == {"x": "new", "z": "new"}


def test_an_old_permission_does_not_pass_with_the_others_of_its_batch(keyspace):
    keyspace.run(require(LEDGER, 5))
    works = [permitted(LEDGER, version, keyspace.coordinator.execute(Put(b"z%d" % version))) for version in (5, 3)]
    assert list(map(type, together(keyspace, *works))) == [PutDone, PermissionsChanged]
    assert values(keyspace) == {"z5": ""}


def test_a_silent_group_delays_the_writes_of_other_groups_only_once(keyspace, monkeypatch):
    execute = keyspace.coordinator.execute
    monkeypatch.setattr(
        Group, "propose", lambda group, *rest, real=Group.propose: group.id == RIGHT or real(group, *rest)
    )
    lost, left = start_together(keyspace, execute(Put(b"z")), execute(Put(b"a")))
    keyspace.advance(600 * MILLISECOND)
    assert isinstance(left[0], PutDone)
    _, left = start_together(keyspace, execute(Put(b"y")), execute(Put(b"b")))
    keyspace.advance(MILLISECOND)
    assert isinstance(left[0], PutDone)
    keyspace.advance(6 * SECOND)
    assert isinstance(lost[0], NotExecuted)


def test_a_request_may_have_been_executed_once_its_batch_has_asked_the_ledger(keyspace):
    [result] = start_together(keyspace, keyspace.coordinator.execute(Put(b"a")))
    keyspace.clock.run()
    keyspace.clock.advance(keyspace.clock.time + 6 * SECOND)  # The disk is stuck.
    assert isinstance(result[0], OutcomeUnknown)
    keyspace.advance(SECOND)
    assert values(keyspace) == {"a": ""}


def test_a_cluster_with_older_members_gets_no_batches(keyspace):
    keyspace.coordinator = Coordinator(LEDGER, (LEFT, RIGHT), 1, 1, lambda: VERSION_11)
    together(keyspace, *[keyspace.coordinator.execute(Put(name)) for name in (b"a", b"z")])
    assert values(keyspace) == {"a": "", "z": ""} and not {PrepareBatch, DecideBatch} & {*keyspace.kinds()}
