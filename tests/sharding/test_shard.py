"""Tests of a data group. Their names are those of the protocol's traps: each fails if that rule is dropped."""

from __future__ import annotations

import msgspec
import pytest

from ostraka.database import commands as c
from ostraka.database import error_messages
from ostraka.database.etcd_enums import CompareTarget, SortOrder, SortTarget
from ostraka.database.mvcc import UNREAD
from ostraka.sharding.commands import (
    ABORTED,
    UNDECIDED_REVISION,
    Abort,
    Busy,
    Changed,
    CompactHistory,
    Done,
    Execute,
    Executed,
    Floor,
    KeyRange,
    ListPrepared,
    NotMine,
    Prepare,
    Prepared,
    ReadAt,
    Resolve,
    StillPrepared,
    TooLate,
    Write,
)
from ostraka.sharding.groups import shard as shards
from ostraka.sharding.groups.execution import with_revision

from .local_group import LocalGroup, key, make_shard, prepare, txn


@pytest.fixture
def shard() -> LocalGroup:
    return LocalGroup(make_shard)


def commit(shard: LocalGroup, timestamp: int, writes: str, value: bytes | None = b"old") -> None:
    """Write keys in a transaction that began just before this timestamp."""
    who = txn(timestamp - 1, 99)
    assert type(shard.do(prepare(who, "", writes, value))) is Prepared
    shard.do(Resolve(((who, timestamp),)))


def execute(number: int, command: c.Put | c.DeleteRange | c.Txn, start: int = 10) -> Execute:
    return Execute(txn(start, number), start, command)


# ---- Prepare and Resolve ---------------------------------------------------------------------------------------------


def test_intents_become_versions_at_the_commit_timestamp(shard):
    commit(shard, 5, "ab")
    assert shard.do(prepare(txn(5), "a", "ab")) == Prepared(3)
    assert shard.get(b"a", 9) == b"old"
    assert shard.read(ReadAt(c.Range(b"a"), 9)).holders == (txn(5),)
    shard.do(Resolve(((txn(5), 9),)))
    assert shard.read(ReadAt(c.Range(b"a"), 9)).holders == ()
    assert [shard.get(b"a", at) for at in (4, 5, 8, 9)] == [None, b"old", b"old", b"new"]


def test_one_key_is_read_at_each_timestamp_that_is_not_compacted(shard):
    commit(shard, 5, "a", b"first")
    commit(shard, 7, "a", b"second")
    assert [shard.get(b"a", timestamp) for timestamp in (4, 5, 6, 7, 8)] == [
        None,
        b"first",
        b"first",
        b"second",
        b"second",
    ]
    shard.do(CompactHistory(9))
    assert shard.read(ReadAt(c.Range(b"a"), 8)) == error_messages.COMPACTED
    assert shard.get(b"a", 9) == b"second"
    assert type(shard.read(ReadAt(c.Range(b"z"), 9))) is NotMine


def test_resolved_transactions_are_known_after_a_restart(shard):
    commit(shard, 5, "a")
    shard.machine = make_shard(shard.table)
    assert shard.do(prepare(txn(4, 99), "", "a")) == TooLate()


def test_aborted_intents_disappear(shard):
    shard.do(prepare(txn(5), "", "a"))
    shard.do(Resolve(((txn(5), ABORTED),)))
    assert shard.get(b"a", 9) is None
    assert type(shard.do(prepare(txn(6), "a", "a"))) is Prepared


def test_a_repeated_prepare_has_the_same_reply_until_it_is_resolved(shard):
    assert shard.do(prepare(txn(5), "", "a")) == Prepared(1)
    assert shard.do(prepare(txn(5), "", "a")) == Prepared(1)
    shard.do(Resolve(((txn(5), 7),)))
    commit(shard, 8, "a", b"newer")
    assert shard.do(prepare(txn(5), "", "a")) == TooLate()  # Otherwise it would write a second time.
    shard.do(Resolve(((txn(5), 7),)))
    assert shard.get(b"a", 9) == b"newer"


def test_reads_are_validated(shard):
    commit(shard, 6, "ab")
    assert shard.do(prepare(txn(5), "a", "c")) == Changed(key(b"a"))
    assert shard.do(prepare(txn(6), "a", "c")) == Prepared(4)
    commit(shard, 7, "b", None)
    assert shard.do(prepare(txn(6, 2), "b")) == Changed(key(b"b"))
    assert type(shard.do(prepare(txn(5), "", "b"))) is Prepared  # Only what was read must be unchanged.


@pytest.mark.parametrize("end", [b"c", b""])
def test_ranges_are_validated(shard, end):
    """Phantom: a key that did not exist when the range was read."""
    reads = (KeyRange(b"a", end or b"m"),)
    commit(shard, 6, "b")
    assert shard.do(Prepare(txn(5), 5, reads, ())) == Changed(reads[0])
    assert type(shard.do(Prepare(txn(6), 6, reads, ()))) is Prepared
    shard.do(Resolve(((txn(6), ABORTED),)))
    commit(shard, 8, "b", None)
    assert shard.do(Prepare(txn(7), 7, reads, ())) == Changed(reads[0])
    assert type(shard.do(Prepare(txn(8), 8, reads, ()))) is Prepared


def test_a_range_is_validated_by_its_keys_or_by_the_changes_whichever_are_fewer(shard, monkeypatch):
    monkeypatch.setattr(shards, "MAX_CHANGES_TO_SCAN", 3)
    commit(shard, 5, "abcde")
    commit(shard, 6, "l")
    many, few = (KeyRange(b"a", b"f"),), (KeyRange(b"a", b"c"),)
    assert type(shard.do(Prepare(txn(5), 5, many, ()))) is Prepared  # One change since then.
    commit(shard, 7, "ghijk")
    assert type(shard.do(Prepare(txn(5, 2), 5, few, ()))) is Prepared  # Two keys.
    assert shard.do(Prepare(txn(5, 3), 5, many, ())) == Changed(many[0])  # Too many of both, though none has changed.


def test_ownership_is_checked(shard):
    assert shard.do(prepare(txn(5), "", "az")) == NotMine(key(b"z"), 0)
    assert shard.do(prepare(txn(5), "z")) == NotMine(key(b"z"), 0)
    across = KeyRange(b"a", b"n")
    assert shard.do(Prepare(txn(5), 5, (across,), ())) == NotMine(across, 0)
    assert shard.do(execute(1, c.Put(b"z"))) == NotMine(key(b"z"), 0)
    assert shard.read(ReadAt(c.Range(b"a", b"\0"), 5)) == NotMine(KeyRange(b"a", b""), 0)
    assert shard.read(ListPrepared()) == ()


def test_write_locks_are_exclusive_and_read_locks_are_shared(shard):
    assert type(shard.do(prepare(txn(5), "a", "b"))) is Prepared
    assert type(shard.do(prepare(txn(6), "a"))) is Prepared
    assert shard.do(prepare(txn(7), "b")) == Busy(txn(5), 5)
    assert shard.do(prepare(txn(7), "", "b")) == Busy(txn(5), 5)
    assert shard.do(prepare(txn(7), "", "a")) == Busy(txn(5), 5)  # The older one of both readers.
    shard.do(Resolve(((txn(5), ABORTED),)))
    assert shard.do(prepare(txn(7), "", "a")) == Busy(txn(6), 6)  # Read locks last until the transaction is resolved.
    shard.do(Resolve(((txn(6), ABORTED),)))
    assert type(shard.do(prepare(txn(7), "", "ab"))) is Prepared


def test_a_lock_on_a_range_keeps_others_from_creating_keys(shard):
    shard.do(Prepare(txn(5), 3, (KeyRange(b"a", b"d"),), ()))
    assert shard.do(prepare(txn(6), "", "b")) == Busy(txn(5), 3)
    assert type(shard.do(prepare(txn(6), "a", "d"))) is Prepared
    range_with_d = Prepare(txn(7), 7, (KeyRange(b"c", b"e"),), ())
    assert shard.do(range_with_d) == Busy(txn(6), 6)


def test_checks_have_a_fixed_order(shard):
    """A transaction that is too old hears that, not that a key is locked; and so on."""
    commit(shard, 9, "a")
    shard.do(prepare(txn(9), "", "a"))
    shard.do(Floor(5))
    assert shard.do(prepare(txn(4), "az")) == TooLate()
    assert shard.do(prepare(txn(5), "az")) == NotMine(key(b"z"), 0)
    assert shard.do(prepare(txn(5), "a")) == shard.read(prepare(txn(5), "a")) == Changed(key(b"a"))
    assert shard.do(prepare(txn(9, 2), "a")) == shard.read(prepare(txn(9, 2), "a")) == Busy(txn(9), 9)
    shard.do(Resolve(((txn(9), ABORTED),)))
    assert shard.read(prepare(txn(9, 2), "a")) is None


def test_an_empty_key_is_refused_before_it_can_be_resolved(shard):
    assert shard.do(Prepare(txn(5), 5, (), (Write(b"", b"", 0),))) == error_messages.EMPTY_KEY


def test_transactions_are_resolved_in_any_order(shard):
    shard.do(prepare(txn(5, 1), "", "a"))
    shard.do(prepare(txn(5, 2), "", "b"))
    shard.do(Resolve(((txn(5, 2), 8),)))
    assert type(shard.do(prepare(txn(6), "b"))) is Changed
    shard.do(Resolve(((txn(5, 1), 7),)))
    found = {at: [pair.key for pair in shard.read(ReadAt(c.Range(b"a", b"c"), at)).kvs] for at in (6, 7, 8)}
    assert found == {6: [], 7: [b"a"], 8: [b"a", b"b"]}


def test_changes_are_in_the_order_of_revisions_and_tell_if_the_key_existed(shard):
    commit(shard, 5, "ab")
    shard.do(Prepare(txn(5, 1), 5, (), (Write(b"b", None, 7), Write(b"a", b"new", 4), Write(b"d", None, 8))))
    shard.do(prepare(txn(5, 2), "", "c"))
    shard.submit(Resolve(((txn(5, 1), 9),)), Resolve(((txn(5, 2), 8),)))
    assert [(each.revision, each.key, each.old, each.new) for each in shard.changes] == [
        (8, b"c", None, c.KeyValue(b"c", 8, 8, 1, b"new")),
        (9, b"a", UNREAD, c.KeyValue(b"a", 5, 9, 2, b"new")),
        (9, b"b", UNREAD, None),
    ]


# ---- Clean-up --------------------------------------------------------------------------------------------------------


def test_groups_have_a_floor_which_never_falls(shard):
    shard.do(prepare(txn(5), "", "a"))
    assert shard.do(Floor(6)) == StillPrepared((txn(5),))
    assert type(shard.do(prepare(txn(4), "", "b"))) is Prepared
    shard.do(Resolve(((txn(4), 7), (txn(5), 8))))
    assert shard.do(Floor(6)) == Done()
    assert shard.do(Floor(3)) == Done()
    assert shard.do(prepare(txn(5, 2), "", "c")) == TooLate()
    assert shard.do(prepare(txn(5), "", "a")) == TooLate()
    assert not [name for name in shard.table.rows if name[:1] in b"pt"]


# ---- Execute ---------------------------------------------------------------------------------------------------------


def test_a_put_is_executed_before_its_revision_is_known(shard):
    commit(shard, 5, "a")
    reply = shard.do(execute(1, c.Put(b"a", b"new", prev_kv=True)))
    previous = c.KeyValue(b"a", 5, 5, 1, b"old")
    assert reply == Executed(3, c.PutDone(UNDECIDED_REVISION, previous))
    assert shard.do(execute(1, c.Put(b"a", b"new", prev_kv=True))) == reply
    assert with_revision(reply.response, 12) == c.PutDone(12, previous)
    assert shard.do(prepare(txn(11), "a")) == Busy(txn(10), 10)
    shard.do(Resolve(((txn(10), 12),)))
    assert (shard.get(b"a", 11), shard.get(b"a", 12)) == (b"old", b"new")


def test_a_deleted_range_is_locked_as_a_whole(shard):
    commit(shard, 5, "ac")
    reply = shard.do(execute(1, c.DeleteRange(b"a", b"d")))
    assert reply.response == c.DeleteDone(UNDECIDED_REVISION, 2)
    assert shard.do(prepare(txn(11), "", "b")) == Busy(txn(10), 10)
    shard.do(Resolve(((txn(10), 12),)))
    assert shard.read(ReadAt(c.Range(b"a", b"d"), 12)).count == 0


def test_a_txn_locks_its_comparisons_and_the_executed_branch(shard):
    commit(shard, 5, "a")
    compare = c.Compare(b"a", target=CompareTarget.VERSION, number=1)
    nested = c.Txn((), (c.Range(b"c"), c.Put(b"c", b"3"), c.Range(b"c"), c.Range(b"a", b"b", revision=5)))
    reply = shard.do(execute(1, c.Txn((compare,), (c.Put(b"b", b"2"), nested), (c.Put(b"d"),))))
    done = with_revision(reply.response, 12)
    c3 = c.KeyValue(b"c", 12, 12, 1, b"3")
    old = c.KeyValue(b"a", 5, 5, 1, b"old")
    inner = (c.RangeDone(12), c.PutDone(12), c.RangeDone(12, (c3,), False, 1), c.RangeDone(12, (old,), False, 1))
    assert done == c.TxnDone(12, True, (c.PutDone(12), c.TxnDone(12, True, inner)))
    assert shard.do(prepare(txn(11), "", "a")) == Busy(txn(10), 10)
    assert type(shard.do(prepare(txn(11), "", "d"))) is Prepared
    shard.do(Resolve(((txn(10), 12),)))
    assert shard.read(ReadAt(c.Range(b"c"), 12)).kvs == (c3,)


def test_a_txn_without_changes_reports_its_own_revision(shard):
    reply = shard.do(execute(1, c.Txn((), (c.Range(b"a"),))))
    assert reply.response == c.TxnDone(UNDECIDED_REVISION, True, (c.RangeDone(UNDECIDED_REVISION),))


@pytest.mark.parametrize(
    ("command", "failure"),
    [
        (c.Put(b""), error_messages.EMPTY_KEY),
        (c.Put(b"a", lease=7), error_messages.LEASE_NOT_FOUND),
        (c.Put(b"a", ignore_value=True), error_messages.KEY_NOT_FOUND),
        (c.DeleteRange(b""), error_messages.EMPTY_KEY),
        (c.Txn((), (c.Put(b"a", lease=7),)), error_messages.LEASE_NOT_FOUND),
        (c.Txn((), (c.Put(b"a"), c.Put(b"a"))), error_messages.DUPLICATE_KEY),
        (c.Txn((), (c.Put(b"a"), c.Range(b"a", revision=11))), error_messages.FUTURE_REVISION),
    ],
)
def test_a_command_that_fails_locks_nothing(shard, command, failure):
    assert shard.do(execute(1, command)) == failure
    assert shard.read(ListPrepared()) == ()
    assert type(shard.do(prepare(txn(11), "", "a"))) is Prepared


def test_a_command_can_only_fail_because_of_what_is_committed(shard):
    """The key is being created: if that has committed, its client must not hear that there is no such key."""
    shard.do(prepare(txn(5), "", "a"))
    assert shard.do(execute(1, c.Put(b"a", ignore_value=True))) == Busy(txn(5), 5)


# ---- Reads -----------------------------------------------------------------------------------------------------------


def test_a_page_has_one_key_more_than_its_limit(shard):
    commit(shard, 5, "abcd")
    limited = shard.read(ReadAt(c.Range(b"a", b"d", limit=1), 5))
    assert ([pair.key for pair in limited.kvs], limited.count, limited.next) == ([b"a", b"b"], 2, b"b\0")
    ordered = c.Range(b"a", b"d", 1, sort_order=SortOrder.DESCEND, sort_target=SortTarget.VALUE, keys_only=True)
    assert [pair.value for pair in shard.read(ReadAt(ordered, 5)).kvs] == [b"old"] * 2
    assert shard.read(ReadAt(c.Range(b"a", b"d", count_only=True), 5)).count == 3


def test_pages_keep_the_format_that_other_nodes_know(shard):
    commit(shard, 5, "abcd")
    for fields in ({}, {"count_only": True}, {"sort_order": SortOrder.DESCEND}):
        sent = msgspec.to_builtins(shard.read(ReadAt(c.Range(b"a", b"e", limit=1, **fields), 5)))
        assert (sent[0], len(sent)) == (77, 5)


def test_a_page_backwards_names_only_the_writers_of_its_own_keys(shard):
    commit(shard, 5, "abcd")
    shard.submit(prepare(txn(5, 1), "", "a"), prepare(txn(5, 2), "", "d"))
    found = shard.read(ReadAt(c.Range(b"a", b"e", 1, sort_order=SortOrder.DESCEND), 5, backwards=True))
    assert ([pair.key for pair in found.kvs], found.next, found.holders) == ([b"d", b"c"], b"c", (txn(5, 2),))


def test_commands_of_the_ledger_are_refused(shard):
    assert shard.do(Abort(txn(1))) == error_messages.UNKNOWN_COMMAND
