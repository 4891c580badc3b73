"""Coordinators on one node with real groups: what clients get, what it costs, and what happens to locks."""

from __future__ import annotations

import contextlib
from random import Random

import pytest

from ostraka.database import mvcc
from ostraka.database.commands import (
    CompactDone,
    Compare,
    DeleteDone,
    DeleteRange,
    Failure,
    Put,
    PutDone,
    Range,
    Txn,
    TxnDone,
)
from ostraka.database.error_messages import COMPACTED, FUTURE_REVISION, KEY_NOT_FOUND
from ostraka.database.ranges.listing import read_range
from ostraka.database.txn import execute, txn_error
from ostraka.errors import Conflict, FutureRevision, NotExecuted, NotLeader, OutcomeUnknown, Refused, TimedOut
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.sharding.commands import (
    Abort,
    BeginMove,
    CommitBatch,
    Decide,
    Floor,
    Forgotten,
    KeyRange,
    LockBatch,
    Prepare,
    PrepareAndDecide,
    Prepared,
    ReadClock,
    ReadOutcomes,
    Resolve,
    TxnId,
)
from ostraka.sharding.coordinator import Coordinator
from ostraka.sharding.groups import intents, shard
from ostraka.sharding.recovery import recover
from ostraka.sharding.steps import Propose, RunQuery, all_of
from ostraka.sharding.writes.interactive import Committed
from ostraka.sharding.writes.key_queues import UNORDERED_WRITERS
from tests.database.dict_table import DictTable
from tests.sharding.local_keyspace import LEDGER, LEFT, RIGHT, LocalKeyspace
from tests.sharding.works import ALL, put, tampered, values


@pytest.fixture
def keyspace():
    return LocalKeyspace()


def key(name):
    return KeyRange(name, name + b"\0")


def propose(group, command):
    return (yield Propose(group, command))


def prepare(keyspace, txn, name, first_start=0):
    """Lock a key for a coordinator that then does nothing more."""
    group = LEFT if name < b"m" else RIGHT
    command = Prepare(txn, first_start or txn.start, (), (put(name, b"from " + name),))
    reply = keyspace.run(propose(group, command))
    assert isinstance(reply, Prepared)
    return group, reply.index


# ---- One group -------------------------------------------------------------------------------------------------------


def test_a_put_needs_two_rounds_before_its_answer_and_one_afterwards(keyspace):
    before = keyspace.syncs
    assert keyspace.run(keyspace.coordinator.execute(Put(b"z", b"1"))) == PutDone(2)
    assert keyspace.syncs == before + 2
    assert keyspace.kinds() == [LockBatch, CommitBatch]
    keyspace.advance(MILLISECOND)
    assert keyspace.kinds() == [LockBatch, CommitBatch, Resolve] and keyspace.locks() == {LEFT: (), RIGHT: ()}


def test_a_put_to_the_ledgers_own_keys_needs_one_round(keyspace):
    before = keyspace.syncs
    assert keyspace.run(keyspace.coordinator.execute(Put(b"a", b"1"))) == PutDone(2)
    assert keyspace.syncs == before + 1 and keyspace.kinds() == [CommitBatch]
    assert isinstance(keyspace.run(keyspace.coordinator.execute(Put(b""))), Failure)


def test_replies_have_the_commit_timestamp_as_revision(keyspace):
    run, coordinator = keyspace.run, keyspace.coordinator
    run(coordinator.execute(Put(b"a", b"1")))
    done = run(coordinator.execute(Txn((), (Put(b"a", b"2", prev_kv=True), Range(b"a")), ())))
    assert isinstance(done, TxnDone) and done.revision == 3
    assert done.responses[0].previous.mod_revision == 2
    [pair] = done.responses[1].kvs
    assert (pair.mod_revision, pair.create_revision, pair.version) == (3, 2, 2)
    assert run(coordinator.execute(DeleteRange(b"a"))) == DeleteDone(4, 1)


def test_a_command_that_fails_leaves_no_locks(keyspace):
    reply = keyspace.run(keyspace.coordinator.execute(Put(b"a", ignore_value=True)))
    assert isinstance(reply, Failure) and keyspace.locks()[LEFT] == ()


@pytest.mark.parametrize("name", [b"a", b"z"])
@pytest.mark.parametrize("is_committed", [False, True])
def test_a_command_fails_only_because_of_committed_data(keyspace, name, is_committed):
    """The key is only an intent so far. If that has committed, no client may hear that there is no such key."""
    creator = TxnId(1, 9, 9, 1)
    prepared = prepare(keyspace, creator, name)
    if is_committed:
        keyspace.run(propose(LEDGER, Decide(creator, (prepared,))))
    reply = keyspace.run(keyspace.coordinator.execute(Put(name, ignore_value=True)))
    assert reply == (PutDone(3) if is_committed else KEY_NOT_FOUND)


@pytest.mark.parametrize("name", [b"a", b"z"])
@pytest.mark.parametrize("is_committed", [False, True])
def test_a_comparison_in_a_batch_fails_only_because_of_committed_data(keyspace, name, is_committed):
    creator = TxnId(1, 9, 9, 1)
    prepared = prepare(keyspace, creator, name)
    if is_committed:
        keyspace.run(propose(LEDGER, Decide(creator, (prepared,))))
    if_it_exists = Txn((Compare(name, number=1),), (Put(name + b"2"),), (Put(name + b"3"),))
    assert keyspace.run(keyspace.coordinator.execute(if_it_exists)).succeeded == is_committed
    assert CommitBatch in keyspace.kinds()


def test_a_deletion_includes_a_key_that_is_created_before_its_locks(keyspace):
    keyspace.run(keyspace.coordinator.execute(Put(b"x")))
    others = [Coordinator(LEDGER, (LEFT, RIGHT), 2, 1)]

    def after_a_put(step):
        yield from others.pop().execute(Put(b"y"))
        return (yield step)

    deletion = keyspace.coordinator.execute(DeleteRange(b"x", b"z"))
    done = keyspace.run(tampered(deletion, lambda step: others and isinstance(step, Propose) and after_a_put(step)))
    assert not others and done == DeleteDone(4, 2) and values(keyspace) == {}


def test_writers_of_one_key_share_a_batch(keyspace):
    before = keyspace.syncs
    started = [keyspace.start(keyspace.coordinator.execute(Put(b"z", b"%d" % number))) for number in range(10)]
    replies = keyspace.finish(*started)
    assert [reply.revision for reply in replies] == list(range(2, 12))
    assert keyspace.syncs == before + 2 and keyspace.kinds() == [LockBatch, CommitBatch]


def test_a_busy_node_does_not_keep_a_key_for_itself(keyspace):
    """Its writers pass the key on among themselves, and yet a writer on another node gets its turn."""

    def write():
        for _ in range(3 * UNORDERED_WRITERS):
            yield from keyspace.coordinator.execute(Put(b"z"))
        return True

    busy = [keyspace.start(write())]
    keyspace.clock.run()
    busy.append(keyspace.start(write()))
    other = keyspace.start(Coordinator(LEDGER, (LEFT, RIGHT), 2, 1).execute(Put(b"z", b"other")))
    keyspace.finish(other)
    assert not all(busy)
    keyspace.finish(*busy)


# ---- Reads -----------------------------------------------------------------------------------------------------------


@pytest.mark.medium
@pytest.mark.parametrize("rows", [1, 2, 2000])
def test_reads_over_groups_equal_those_of_one_table(keyspace, monkeypatch, rows):
    """Limit, sorting, filters and counts are as in etcd, wherever the keys are."""
    monkeypatch.setattr("ostraka.sharding.groups.shard.MAX_ROWS_TO_READ", rows)
    rng, table = Random(rows), DictTable()
    revision = 1
    for _ in range(45):
        name = b"%c" % rng.choice(b"abkmyz")
        if rng.random() < 0.2:
            command = DeleteRange(name)
            revision += len(mvcc.delete_range(table, command, revision + 1, 0))
        else:
            command = Put(name, b"%d" % rng.randrange(9))
            revision += 1
            mvcc.put(table, command, revision, 0)
        assert keyspace.run(keyspace.coordinator.execute(command)).revision == revision
    for _ in range(300):
        start, end = rng.choice((b"\0", b"a", b"c", b"m", b"z")), rng.choice((b"\0", b"b", b"n", b"zz", b""))
        query = Range(
            start,
            end,
            limit=rng.choice((0, 1, 2, 9)),
            revision=rng.choice((0, 0, 5, 20)),
            sort_order=rng.randrange(3),
            sort_target=rng.choice((0, rng.randrange(5))),
            keys_only=rng.random() < 0.3,
            count_only=rng.random() < 0.2,
            min_mod_revision=rng.choice((0, 0, 20)),
        )
        found = keyspace.run(keyspace.coordinator.read(query))
        assert found == read_range(table, query, revision, 0), query


def test_a_read_at_a_timestamp_ignores_later_writes_and_refuses_the_future(keyspace):
    keyspace.run(keyspace.coordinator.execute(Put(b"a", b"1")))
    keyspace.run(keyspace.coordinator.execute(Put(b"z", b"2")))
    assert values(keyspace, at=2) == {"a": "1"}
    assert isinstance(keyspace.run(keyspace.coordinator.read(ALL, 9)), Failure)


def test_a_reader_waits_only_for_committed_writes(keyspace, monkeypatch):
    monkeypatch.setattr(intents, "MAX_INTENTS", 0)
    undecided, committed = TxnId(1, 9, 9, 1), TxnId(1, 9, 9, 2)
    prepare(keyspace, undecided, b"a")
    place = prepare(keyspace, committed, b"b")
    before = keyspace.clock.time
    assert values(keyspace) == {} and keyspace.clock.time == before
    keyspace.run(propose(LEDGER, Decide(committed, (place,))))
    assert values(keyspace) == {"b": "from b"}
    assert keyspace.locks()[LEFT] == (undecided,)


# ---- Interactive transactions ----------------------------------------------------------------------------------------


def test_a_transaction_writes_to_several_groups_at_once(keyspace):
    coordinator = keyspace.coordinator
    start = keyspace.run(coordinator.snapshot()).timestamp
    writes = (put(b"a", b"0"), put(b"z", b"1"), put(b"a", b"2"))
    before = keyspace.syncs
    done = keyspace.run(coordinator.commit(start, (key(b"a"), KeyRange(b"c", b"")), writes, b"r"))
    assert keyspace.syncs == before + 2
    assert values(keyspace) == {"a": "2", "z": "1"} and values(keyspace, at=done.timestamp - 1) == {}


def test_a_range_is_deleted_as_it_was_at_the_start(keyspace):
    coordinator = keyspace.coordinator
    for name in (b"a", b"b", b"x"):
        keyspace.run(coordinator.execute(Put(name, b"old")))
    keyspace.run(coordinator.commit(4, (), (put(b"c", b"1"), DeleteRange(b"b", b"\0"), put(b"x", b"new")), b"1"))
    assert values(keyspace) == {"a": "old", "x": "new"}
    with pytest.raises(Conflict, match="not executed"):  # `x` was changed after revision 4.
        keyspace.run(coordinator.commit(4, (), (DeleteRange(b"x", b"\0"),), b"2"))


def test_a_change_after_the_read_is_a_conflict_and_releases_all_locks(keyspace):
    coordinator = keyspace.coordinator
    keyspace.run(coordinator.execute(Put(b"a", b"1")))
    with pytest.raises(Conflict, match=r"b'' on.*not executed.*run it again"):
        keyspace.run(coordinator.commit(1, (KeyRange(b"", b""),), (put(b"z", b"2"),), b"r"))
    keyspace.advance(10 * MILLISECOND)
    assert keyspace.locks() == {LEFT: (), RIGHT: ()} and values(keyspace) == {"a": "1"}


def test_transactions_that_read_a_changed_key_give_up_before_they_lock_anything(keyspace):
    """All have read the same version, so only one can commit. The others cost no entry in a log."""
    works = [
        keyspace.start(keyspace.coordinator.commit(1, (key(b"a"),), (put(b"a", b"1"), put(b"z", b"1")), b"%d" % number))
        for number in range(10)
    ]
    keyspace.clock.run()
    while not all(works):
        keyspace.turn()
    assert [type(result) for [result] in works] == [Committed, *[Conflict] * 9]
    keyspace.advance(MILLISECOND)
    assert keyspace.kinds() == [LockBatch, CommitBatch, Resolve]


def test_a_repeated_request_is_executed_once(keyspace):
    """Its own first execution has changed what it reads, which is no conflict."""
    coordinator = keyspace.coordinator
    first, again = [
        keyspace.run(coordinator.commit(1, (key(b"a"),), (put(b"a", b"1"),), b"the same request")) for _ in range(2)
    ]
    assert first == again
    blind = [keyspace.run(coordinator.commit(1, (), (put(b"b", b"1"),), b"a blind write")) for _ in range(2)]
    assert blind[0] == blind[1]
    assert keyspace.run(coordinator.snapshot()).timestamp == blind[0].timestamp


def test_a_commit_whose_id_was_used_up_causes_no_conflict(keyspace):
    """A client fences a commit in this way. Writers that wait behind the late commit must not take it for a change."""
    run, coordinator = keyspace.run, keyspace.coordinator
    start = run(coordinator.execute(Put(b"z", b"first"))).revision
    run(coordinator.execute(Put(b"a", b"another key")))
    run(coordinator.commit(0, (), (DeleteRange(b"z", b"z"),), b"given up"))
    late = coordinator.commit(0, (), (put(b"z", b"late"),), b"given up")
    waiting = coordinator.commit(start, (key(b"z"),), (put(b"z", b"new"),), b"waiting")
    run(all_of([late, waiting]))
    assert values(keyspace)["z"] == "new"


def test_a_ledger_with_keys_needs_fewer_commands(keyspace):
    keyspace.use_general_way()
    before = keyspace.syncs
    keyspace.run(keyspace.coordinator.commit(1, (key(b"a"),), (put(b"a", b"1"), put(b"b", b"1")), b"1"))
    assert keyspace.syncs == before + 1 and keyspace.kinds() == [PrepareAndDecide]
    keyspace.run(keyspace.coordinator.commit(2, (key(b"a"), key(b"z")), (put(b"a", b"2"), put(b"z", b"2")), b"2"))
    keyspace.advance(MILLISECOND)
    assert keyspace.kinds() == [PrepareAndDecide, Prepare, PrepareAndDecide, Resolve]
    assert values(keyspace) == {"a": "2", "b": "1", "z": "2"}
    with pytest.raises(Conflict, match="b'a' was changed"):
        keyspace.run(keyspace.coordinator.commit(2, (key(b"a"),), (put(b"a", b"3"), put(b"z", b"3")), b"3"))
    keyspace.advance(MILLISECOND)
    assert not any(keyspace.locks().values()) and values(keyspace) == {"a": "2", "b": "1", "z": "2"}


def test_locks_in_a_ledger_with_keys_end_before_a_commit(keyspace):
    """A crashed coordinator holds the locks. Younger transactions abort its transaction after a second.

    If a younger transaction has locks in another group, its first attempt is aborted. The ledger records this, so that
    nothing can commit the attempt later.
    """
    keyspace.use_general_way()
    dead = Prepare(TxnId(1, 9, 9, 1), 1, (), (put(b"a", b"dead"),))
    for attempt, names in enumerate((b"a", b"az"), start=1):
        keyspace.run(propose(LEDGER, dead))
        writes = [put(b"%c" % name, b"%d" % attempt) for name in names]
        keyspace.run(keyspace.coordinator.commit(0, (), writes, b"%d" % attempt))
        dead = Prepare(TxnId(1, 9, 9, 2), 1, (), (put(b"a", b"dead"),))
    assert [each.txn.node for each in keyspace.proposed if isinstance(each, Abort)] == [9, 1, 9]
    keyspace.advance(MILLISECOND)
    assert not any(keyspace.locks().values()) and values(keyspace) == {"a": "2", "z": "2"}


def test_a_transaction_without_writes_needs_no_round(keyspace):
    assert keyspace.run(keyspace.coordinator.commit(1, (KeyRange(b"", b""),), (), b"r")).timestamp == 1
    assert keyspace.kinds() == []


def test_a_transaction_can_not_begin_in_the_future(keyspace):
    with pytest.raises(FutureRevision):
        keyspace.run(keyspace.coordinator.commit(7, (), (put(b"a", b"1"),), b"r"))


def test_an_invalid_transaction_is_no_conflict(keyspace):
    """Running it again would not help."""
    with pytest.raises(Refused, match=r"key is not provided.*not executed"):
        keyspace.run(keyspace.coordinator.commit(1, (), (put(b"", b"1"),), b"r"))


def test_transactions_that_block_each_other_both_commit(keyspace):
    """Each holds a lock that the other needs. The older one aborts the younger one, which tries again."""
    one, other = TxnId(1, 9, 9, 1), TxnId(1, 9, 9, 2)
    coordinator = keyspace.coordinator
    for attempt in range(5):
        works = [
            coordinator.commit(
                attempt * 2 + 1, (), [put(name, b"%d" % number) for name in order], b"%d %d" % (attempt, number)
            )
            for number, order in enumerate(((b"a", b"z"), (b"z", b"a")))
        ]
        began = keyspace.clock.time
        keyspace.finish(*map(keyspace.start, works))
        assert keyspace.clock.time - began < SECOND
        assert len(set(values(keyspace).values())) == 1
    assert one < other


# ---- A transaction of etcd over several groups -----------------------------------------------------------------------


def test_an_etcd_transaction_can_use_several_groups(keyspace):
    run, coordinator = keyspace.run, keyspace.coordinator
    run(coordinator.execute(Put(b"a", b"1")))
    command = Txn(
        (Compare(b"a", target=3, value=b"1"),),
        (Put(b"z", b"2", prev_kv=True), Range(b"a", b"\0"), DeleteRange(b"a"), Range(b"a", revision=2)),
        (Put(b"y", b"never"),),
    )
    done = run(coordinator.execute(command))
    assert done.succeeded and done.revision == 3
    assert [(pair.key, pair.mod_revision) for pair in done.responses[1].kvs] == [(b"a", 2), (b"z", 3)]
    assert done.responses[2] == DeleteDone(3, 1) and done.responses[3].kvs[0].value == b"1"
    assert values(keyspace) == {"z": "2"}
    assert run(coordinator.execute(command)).succeeded is False
    assert values(keyspace) == {"y": "never", "z": "2"}


def random_transaction(rng, depth=0):
    names = b"abmyz"
    compares = [
        Compare(
            bytes([rng.choice(names)]),
            rng.choice((b"", b"", b"n", b"\0")),
            rng.randrange(4),
            rng.randrange(4),
            rng.randrange(4),
        )
        for _ in range(rng.randrange(3))
    ]

    def operation():
        name, kind = bytes([rng.choice(names)]), rng.randrange(5)
        if kind == 0 and depth < 2:
            return random_transaction(rng, depth + 1)
        if kind == 1:
            return DeleteRange(name, rng.choice((b"", b"n")), rng.random() < 0.5)
        if kind == 2:
            return Range(name, rng.choice((b"", b"n", b"\0")), rng.randrange(3), sort_order=rng.randrange(3))
        return Put(name, b"%d" % rng.randrange(3), 0, rng.random() < 0.5, False)

    branches = [tuple([operation() for _ in range(rng.randrange(4))]) for _ in range(2)]
    return Txn(tuple(compares), *branches)


@pytest.mark.medium
def test_random_transactions_over_groups_give_the_same_results_as_in_one_table(keyspace):
    rng, table, done, revision = Random(2), DictTable(), 0, 1
    while done < 100:
        command = random_transaction(rng)
        if txn_error(command):
            continue
        done += 1
        found = keyspace.run(keyspace.coordinator.execute(command))
        expected, _ = execute(table, command, revision, 0)
        assert found == expected, command
        revision = expected.revision
    assert keyspace.run(keyspace.coordinator.read(ALL)).kvs == read_range(table, ALL, 1 << 40, 0).kvs


def test_concurrent_etcd_transactions_over_groups_lose_no_update(keyspace):
    """Each copies a counter from one group to the other, or adds one to it."""
    coordinator = keyspace.coordinator
    keyspace.run(coordinator.execute(Put(b"a", b"0")))

    def increment():
        while True:
            found = yield from coordinator.read(Range(b"a"))
            value = found.kvs[0].value
            new = b"%d" % (int(value) + 1)
            done = yield from coordinator.execute(
                Txn((Compare(b"a", target=3, value=value),), (Put(b"a", new), Put(b"z", new)), ())
            )
            if done.succeeded:
                return done.revision

    revisions = keyspace.finish(*[keyspace.start(increment()) for _ in range(5)])
    assert len(set(revisions)) == 5 and values(keyspace) == {"a": "5", "z": "5"}


def test_a_transaction_that_only_reads_needs_no_round(keyspace):
    done = keyspace.run(keyspace.coordinator.execute(Txn((), (Range(b"a"), Range(b"z")), ())))
    assert done.revision == 1 and keyspace.kinds() == []


# ---- Locks of others -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("first_start", "least", "most"), [(9, 5 * MILLISECOND, 30 * MILLISECOND), (1, SECOND, 3 * SECOND // 2)]
)
def test_the_locks_of_a_dead_coordinator_are_released(keyspace, first_start, least, most):
    """An older transaction waits for a few milliseconds, and a younger one for a second."""
    coordinator = keyspace.coordinator
    keyspace.run(coordinator.execute(Put(b"y", b"1")))
    dead = TxnId(1, 0, 0, 0)
    prepare(keyspace, dead, b"a", first_start)
    began = keyspace.clock.time
    keyspace.run(coordinator.execute(Put(b"a", b"2")))
    assert least <= keyspace.clock.time - began < most
    assert values(keyspace) == {"a": "2", "y": "1"}


def test_recovery_completes_a_transaction_that_has_committed(keyspace):
    dead = TxnId(1, 0, 0, 0)
    place = prepare(keyspace, dead, b"a")
    keyspace.run(propose(LEDGER, Decide(dead, (place,))))
    keyspace.run(recover(LEDGER, LEFT, (dead,)))
    assert keyspace.locks()[LEFT] == () and values(keyspace) == {"a": "from a"}


def test_the_clean_up_releases_old_locks_and_forgets_old_transactions(keyspace):
    coordinator = keyspace.coordinator
    dead = TxnId(1, 0, 0, 0)
    prepare(keyspace, dead, b"a")
    keyspace.run(coordinator.execute(Put(b"z", b"1")))
    keyspace.run(coordinator.tidy())
    assert keyspace.locks()[LEFT] == ()
    for _ in range(5):
        keyspace.advance(40 * SECOND)
        keyspace.run(coordinator.tidy())
    assert keyspace.groups[LEDGER].query(ReadClock()).forgotten == 2
    del keyspace.proposed[:]
    keyspace.run(coordinator.tidy())
    assert keyspace.kinds() == []  # Nothing is left to be forgotten, so the keyspace is idle.
    with pytest.raises(Conflict, match="too long"):
        keyspace.run(coordinator.commit(1, (), (put(b"a", b"1"),), b"r"))


def test_a_compaction_refuses_old_reads_and_old_transactions(keyspace):
    coordinator = keyspace.coordinator
    dead = TxnId(1, 0, 0, 0)
    for number in range(5):
        keyspace.run(coordinator.execute(Put(b"a", b"%d" % number)))
    prepare(keyspace, dead, b"z")
    assert keyspace.run(coordinator.compact(-1)) == COMPACTED and keyspace.run(coordinator.compact(0)) == CompactDone(6)
    assert keyspace.run(coordinator.compact(5)) == CompactDone(6) and keyspace.run(coordinator.compact(0)) == COMPACTED
    assert keyspace.run(coordinator.compact(5)) == COMPACTED and keyspace.run(coordinator.compact(7)) == FUTURE_REVISION
    assert keyspace.run(coordinator.read(ALL, 4)) == COMPACTED
    assert values(keyspace, at=5) == {"a": "3"} and values(keyspace) == {"a": "4"}
    with pytest.raises(Conflict):
        keyspace.run(coordinator.commit(4, (key(b"b"),), (put(b"a", b"1"),), b"r"))


# ---- An error that says "not executed" stays true --------------------------------------------------------------------


def lagging(work, snapshot):
    """Run a work on a member whose replica of the ledger has this snapshot, until its first read index."""
    assert work.send(None) == RunQuery(LEDGER, ReadClock())
    return (yield from tampered(work, None, snapshot))


@pytest.mark.parametrize("writes", [(put(b"z", b"1"),), (DeleteRange(b"a", b"c"),), (DeleteRange(b"y", b"\0"),)])
@pytest.mark.parametrize("compacts", [False, True])
def test_a_commit_without_reads_is_executed_once_on_the_newest_keys_at_a_member_that_lags(keyspace, writes, compacts):
    """The first call is delayed on its way to another member, and arrives after the retry."""
    run, coordinator = keyspace.run, keyspace.coordinator
    old = run(coordinator.snapshot())
    for name in (b"a", b"y", b"y"):
        newest = run(coordinator.execute(Put(name, b"old"))).revision
    if compacts:
        run(coordinator.compact(newest))
    retry = run(lagging(coordinator.commit(0, (), writes, b"request"), old))
    assert retry.timestamp > newest and values(keyspace) != {"a": "old", "y": "old"}
    run(coordinator.execute(Put(writes[0].key, b"later")))
    assert run(coordinator.commit(0, (), writes, b"request")) == Committed(retry.timestamp, deleted=0)
    assert values(keyspace)[writes[0].key.decode()] == "later"


def test_a_compaction_that_reaches_only_some_groups_has_an_unknown_outcome(keyspace, monkeypatch):
    def without_leader(group, command):
        if group == RIGHT:
            raise NotLeader("no leader")
        return (yield from propose(group, command))

    keyspace.run(keyspace.coordinator.execute(Put(b"a", b"1")))
    with monkeypatch.context() as patch, pytest.raises(OutcomeUnknown):
        patch.setattr("ostraka.sharding.cleanup.propose", without_leader)
        keyspace.run(keyspace.coordinator.compact(2))
    assert keyspace.run(keyspace.coordinator.read(ALL, 1)) == COMPACTED
    assert keyspace.run(keyspace.coordinator.compact(2)) == CompactDone(2)


def test_no_attempt_with_locks_commits_after_a_conflict_of_its_retry(keyspace, monkeypatch):
    """The retry would have to read too many rows to check its range. The first attempt has checked it in time."""
    monkeypatch.setattr(shard, "MAX_CHANGES_TO_SCAN", 1)
    run, coordinator, read, first = keyspace.run, keyspace.coordinator, KeyRange(b"n", b"p"), TxnId(2, 9, 9, 1)
    run(coordinator.execute(Put(b"o", b"1")))
    locked = run(propose(RIGHT, Prepare(first, 2, (read,), (put(b"q", b"1"),))))
    run(coordinator.execute(Put(b"z", b"1")))
    with pytest.raises(Conflict):
        run(coordinator.commit(2, (read,), (put(b"q", b"1"),), b"request"))
    assert run(propose(LEDGER, Decide(first, ((RIGHT, locked.index),), b"request", 2))) == Forgotten()
    assert run(coordinator.commit(3, (read,), (put(b"r", b"1"),), b"request", 2)).timestamp, "a new attempt may commit"


def test_no_call_commits_at_a_new_owner_after_a_conflict_at_the_former_one(keyspace):
    """The groups have different floors, for instance during a compaction."""
    keyspace.use_general_way()
    run, coordinator = keyspace.run, keyspace.coordinator
    run(coordinator.execute(Put(b"b", b"1")))
    old = run(coordinator.snapshot())
    run(coordinator.change_ranges(BeginMove(b"m", 1, LEFT)))
    run(coordinator.tidy())
    keyspace.advance(SECOND)
    run(propose(RIGHT, Floor(3)))
    for call in (lambda work: lagging(work, old), lambda work: work):
        with pytest.raises(Conflict):
            run(call(coordinator.commit(2, (key(b"z"),), (put(b"z", b"1"),), b"request")))


def test_the_deletion_of_a_missing_key_is_no_conflict(keyspace):
    coordinator = keyspace.coordinator
    works = (
        coordinator.commit(1, (), (put(b"z", None),), b"1"),
        coordinator.commit(1, (key(b"z"),), (put(b"z", b"1"),), b"2"),
    )
    keyspace.finish(*map(keyspace.start, works))
    assert values(keyspace) == {"z": "1"}


@pytest.mark.parametrize("refused", [Resolve, PrepareAndDecide])
def test_a_refusal_after_a_lost_decision_does_not_mean_not_executed(refused):
    """The first decision is delayed, and its repetition meets a lock. Then a proposal finds no leader."""
    keyspace, delayed, refusals = LocalKeyspace(), [], []
    keyspace.use_general_way()
    keyspace.run(propose(LEDGER, Prepare(TxnId(1, 0, 0, 0), 1, (), (put(b"a", b"dead"),))))

    def fail(error):
        yield from ()
        raise error

    def steps(step):
        kind = type(getattr(step, "command", None))
        if kind is PrepareAndDecide and not delayed:
            delayed.append(step.command)
            return fail(OutcomeUnknown("lost"))
        if kind is refused and PrepareAndDecide in keyspace.kinds() and not refusals:
            refusals.append(step)
            return fail(NotLeader("no leader"))
        return None

    with contextlib.suppress(OutcomeUnknown):
        keyspace.run(tampered(keyspace.coordinator.execute(Put(b"a", b"1")), steps))
    assert delayed and refusals


# ---- Time limits -----------------------------------------------------------------------------------------------------


def test_a_write_that_waits_for_a_lock_in_the_ledger_was_not_executed(keyspace):
    """After the refusal, the disk completes no more syncs. So the lock's holder can't be aborted."""
    keyspace.use_general_way()
    keyspace.run(propose(LEDGER, Prepare(TxnId(1, 9, 9, 1), 1, (), (put(b"a", b"dead"),))))
    result = keyspace.start(keyspace.coordinator.execute(Put(b"a", b"1")))
    while PrepareAndDecide not in keyspace.kinds():
        keyspace.turn()
    keyspace.clock.run()
    keyspace.clock.advance(keyspace.clock.time + 6 * SECOND)
    assert isinstance(result[0], NotExecuted)
    keyspace.advance(3 * SECOND)
    assert values(keyspace) == {}


def test_a_request_without_an_answer_was_not_executed_unless_the_ledger_was_asked(keyspace):
    """The disk is stuck, either from the beginning or from the decision on."""
    keyspace.use_general_way()
    works = [keyspace.start(keyspace.coordinator.execute(Put(b"y", b"1")))]
    keyspace.clock.run()
    keyspace.clock.advance(keyspace.clock.time + 6 * SECOND)
    assert isinstance(works[0][0], TimedOut)
    keyspace.advance(SECOND)
    del keyspace.proposed[:]
    result = keyspace.start(keyspace.coordinator.execute(Put(b"z", b"1")))
    while Prepare not in keyspace.kinds():
        keyspace.turn()
    keyspace.clock.run()
    keyspace.clock.advance(keyspace.clock.time + 6 * SECOND)
    assert isinstance(result[0], OutcomeUnknown)
    keyspace.advance(SECOND)
    assert keyspace.locks() == {LEFT: (), RIGHT: ()}
    [outcome] = keyspace.groups[LEDGER].query(ReadOutcomes((TxnId(1, 1, 2, 2),)))
    assert (b"z" in [each.encode() for each in values(keyspace)]) == (outcome.timestamp > 0)
