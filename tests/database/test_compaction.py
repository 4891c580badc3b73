"""Tests of compaction: the removed rows, the remaining rows, and the bounded steps of a sweep."""

from __future__ import annotations

from typing import Any

import pytest

from ostraka.database import commands as c
from ostraka.database import error_messages, mvcc
from ostraka.database.commands import Compact, DeleteRange, Put, Range, Sweep, Txn
from ostraka.database.digest import digest_of
from ostraka.database.execution import revisions
from ostraka.database.machine import Database
from ostraka.model.requests import Entry, Request

from .dict_table import DictTable
from .local_database import LocalDatabase


@pytest.fixture
def store() -> LocalDatabase:
    return LocalDatabase(DictTable())


def put(store: LocalDatabase, *keys: bytes) -> None:
    for key in keys:
        store.do(Put(key, b"%d" % store.index))


def history(store: LocalDatabase) -> list[tuple[int, bytes]]:
    return [(change.mod_revision, change.key) for change in mvcc.history(store.table, 0)]


def finish(store: LocalDatabase) -> None:
    while store.do(Sweep()).more:
        pass


def test_a_compaction_returns_the_current_revision_and_does_not_increase_it(store: LocalDatabase) -> None:
    put(store, b"a", b"a", b"a")
    assert store.do(Compact(2)) == c.CompactDone(4)
    assert store.do(Put(b"a")).revision == 5


def test_compacted_and_future_revisions_are_refused(store: LocalDatabase) -> None:
    """An empty store can be compacted at 0, as in etcd, and then at 1."""
    assert store.do(Compact(-1)) == error_messages.COMPACTED
    assert store.do(Compact(2)) == error_messages.FUTURE_REVISION
    assert store.do(Compact(0)) == c.CompactDone(1)
    assert store.do(Compact(0)) == error_messages.COMPACTED
    assert store.do(Compact(1)) == c.CompactDone(1)
    put(store, b"a", b"a", b"a")
    assert store.do(Compact(3)) == c.CompactDone(4)
    for revision in (1, 2, 3, 0, -5):
        assert store.do(Compact(revision)) == error_messages.COMPACTED
    assert store.do(Compact(5)) == error_messages.FUTURE_REVISION
    assert store.database.read(c.ReadStatus(), store.table).compact_revision == 3


def test_the_newest_version_of_each_existing_key_stays(store: LocalDatabase) -> None:
    """The revisions are: a 2, b 3, a 4, b deleted 5, c 6, a 7."""
    put(store, b"a", b"b", b"a")
    store.do(DeleteRange(b"b"))
    put(store, b"c", b"a")
    store.do(Compact(6))
    assert history(store) == [(4, b"a"), (6, b"c"), (7, b"a")]
    at = store.read(key=b"\0", range_end=b"\0", revision=6)
    assert [(pair.key, pair.mod_revision) for pair in at.kvs] == [(b"a", 4), (b"c", 6)]
    assert store.read(key=b"\0", range_end=b"\0", revision=5) == error_messages.COMPACTED
    assert [pair.mod_revision for pair in store.read(key=b"\0", range_end=b"\0").kvs] == [7, 6]


def test_all_changes_of_the_compact_revision_stay_until_the_next_compaction(store: LocalDatabase) -> None:
    """A watch may begin at the compact revision, and must receive its deletion."""
    put(store, b"a", b"b")
    store.do(Txn((), (Put(b"b", b"x"), DeleteRange(b"a"))))
    store.do(Compact(4))
    assert history(store) == [(4, b"b"), (4, b"a")]
    assert store.read(key=b"a", revision=4).kvs == ()
    put(store, b"c")
    store.do(Compact(5))
    assert history(store) == [(4, b"b"), (5, b"c")]


def test_changes_replaced_within_the_compact_revision_stay(store: LocalDatabase) -> None:
    put(store, b"z")
    store.do(Txn((), (Txn((), (Put(b"a"),)), Txn((), (DeleteRange(b"a"),)))))
    store.do(Compact(3))
    assert history(store) == [(2, b"z"), (3, b"a"), (3, b"a")]
    put(store, b"z")
    store.do(Compact(4))
    assert history(store) == [(4, b"z")]


def test_a_new_compaction_during_a_sweep_leaves_no_obsolete_rows(
    store: LocalDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Changes that stayed because they had the compact revision are checked again by the next compaction."""
    put(store, *[b"%d" % number for number in range(9)])
    store.do(DeleteRange(b"0", b"\0"))
    monkeypatch.setattr(revisions, "SWEEP_CHANGES_PER_ENTRY", 7)
    store.do(Compact(11))
    store.do(Put(b"z"))
    assert len(history(store)) == 4 + 9 + 1, "the sweep has not reached the last four deletions"
    store.do(Compact(12))
    finish(store)
    assert history(store) == [(12, b"z")]


def test_a_digest_is_right_if_a_change_is_removed_before_it_was_hashed(store: LocalDatabase) -> None:
    put(store, b"a", b"a")
    store.database.digest(store.table)
    put(store, b"a", b"a", b"b")
    store.do(Compact(6))
    assert len(history(store)) == 2, "one hashed row and two others were removed"
    assert store.database.digest(store.table) == digest_of(store.table)


def test_a_key_that_was_created_again_is_not_removed_with_its_old_deletion(store: LocalDatabase) -> None:
    put(store, b"a")
    store.do(DeleteRange(b"a"))
    put(store, b"a", b"z")
    store.do(Compact(3))
    store.do(Compact(5))
    assert history(store) == [(4, b"a"), (5, b"z")]
    assert store.read(key=b"a", revision=5).kvs[0].create_revision == 4


def test_the_sweep_of_a_deleted_range_keeps_the_later_deletions_in_it(store: LocalDatabase) -> None:
    keys = [b"k%03d" % number for number in range(700)]
    store.do(Txn((), tuple(map(Put, keys))))
    store.do(DeleteRange(b"k", b"l"))
    later = sorted([*keys[::7], *[key + b"x" for key in keys[::5]]])
    revision = store.do(Txn((), tuple(map(Put, later)))).revision
    store.do(DeleteRange(b"k", b"l"))
    store.do(Compact(revision))
    finish(store)
    assert [name[1:] for name, _ in store.table.scan(b"d", b"e")] == later


def test_keys_with_a_common_prefix_are_distinguished(store: LocalDatabase) -> None:
    odd = [b"a", b"a\0", b"a\0\xff", b"a\0\0", b"a\x01"]
    put(store, *odd, *odd)
    store.do(Compact(store.do(Range(b"a")).revision))
    finish(store)
    assert sorted(key for _, key in history(store)) == sorted(odd)
    for key in odd:
        assert store.read(key=key, revision=11).kvs[0].version == 2


def rows(store: LocalDatabase) -> int:
    return sum(key.startswith(b"h") for key in store.table.rows)


@pytest.fixture
def long(store: LocalDatabase, monkeypatch: pytest.MonkeyPatch) -> LocalDatabase:
    """A key with a hundred versions, and sweeps in steps of ten changes."""
    monkeypatch.setattr(revisions, "SWEEP_CHANGES_PER_ENTRY", 10)
    monkeypatch.setattr(revisions, "SWEEP_CHANGES_PER_COMMAND", 30)
    put(store, *[b"k%d" % (number % 3) for number in range(100)])
    return store


def test_one_entry_removes_a_bounded_number_of_rows_and_reads_are_refused_at_once(long: LocalDatabase) -> None:
    long.do(Compact(101))
    assert 90 <= rows(long) < 100
    assert long.read(key=b"k0", revision=100) == error_messages.COMPACTED
    left = rows(long)
    for _ in range(11):
        long.index += 1
        long.database.apply(Entry(long.index, 1, 0), long.table)
        assert left - 10 <= rows(long)
        left = rows(long)
    assert left == 3, "any entry continues the sweep until its end"
    assert long.do(Sweep()) == c.SweepDone(101, False)


def test_a_sweep_command_does_larger_steps(long: LocalDatabase) -> None:
    long.do(Compact(101))
    answers = [long.do(Sweep()) for _ in range(4)]
    assert [answer.more for answer in answers] == [True, True, False, False]
    assert rows(long) == 3


def test_a_step_reads_fewer_changes_if_they_are_large(store: LocalDatabase) -> None:
    for _ in range(10):
        store.do(Put(b"a", bytes(1 << 20)))
    store.do(Compact(11))
    left = len(history(store))
    while store.do(Sweep()).more:
        assert left - 4 <= len(history(store)) < left, "each entry removes at most two steps of two changes"
        left = len(history(store))
    assert [revision for revision, _ in history(store)] == [11]


def test_a_compaction_continues_the_unfinished_sweep_of_the_previous_one(long: LocalDatabase) -> None:
    long.do(Compact(50))
    long.do(Compact(60))
    put(long, b"k0")
    long.do(Compact(102))
    finish(long)
    assert history(long) == [(99, b"k1"), (100, b"k2"), (102, b"k0")]


def run(payloads: list[bytes], restarts: bool, digests: int) -> Any:
    table = DictTable()
    driver = LocalDatabase(table)
    replies = []
    for number, payload in enumerate(payloads):
        if restarts and number % 3 == 0:
            driver.database = Database(table)
        replies += driver.submit(Request(payload))
        if digests and number % digests == 0:
            assert driver.database.digest(table) == digest_of(table), f"after request {number}"
    return replies, table.rows


def test_restarts_and_digests_during_a_sweep_change_no_byte(monkeypatch: pytest.MonkeyPatch) -> None:
    """A sweep's position is in the table. A digest accounts for removed rows, hashed before or not."""
    monkeypatch.setattr(revisions, "SWEEP_CHANGES_PER_ENTRY", 2)
    said: list[c.Command] = []
    for number in range(120):
        said.append(Put(b"k%d" % (number % 4), b"%d" % number))
        if number % 7 == 0:
            said.append(DeleteRange(b"k%d" % (number % 3)))
        if number % 20 == 19:
            said.append(Compact(number - 3))
    payloads = [c.encode(command) for command in said]
    plainly = run(payloads, False, 0)
    assert run(payloads, True, 0) == plainly
    for every in (1, 5, 17):
        assert run(payloads, False, every) == plainly


def test_a_key_made_and_deleted_many_times_leaves_nothing(store: LocalDatabase) -> None:
    for _ in range(50):
        put(store, b"lock")
        store.do(DeleteRange(b"lock"))
    put(store, b"other")
    store.do(Compact(102))
    finish(store)
    assert history(store) == [(102, b"other")]
    assert not [key for key in store.table.rows if b"lock" in key]


def test_a_restart_after_all_is_compacted_keeps_the_revision(store: LocalDatabase) -> None:
    """No key is left, so a store that derived its revision from the keys would go back."""
    put(store, b"a", b"b")
    store.do(DeleteRange(b"a", b"c"))
    revision = store.do(Compact(4)).revision
    store.do(Put(b"c"))
    store.do(DeleteRange(b"c"))
    store.do(Compact(6))
    finish(store)
    assert revision == 4 and not list(store.table.scan(b"c", b"d"))
    again = DictTable(store.table.rows)
    overview = Database(again).read(c.ReadStatus(), again)
    assert (overview.revision, overview.compact_revision) == (6, 6)
