"""Tests of the commands that move a range between two data groups, and of compactions."""

from __future__ import annotations

from random import Random

import pytest

from ostraka.database import commands as c
from ostraka.database import error_messages
from ostraka.sharding.commands import (
    ABORTED,
    UNDECIDED_REVISION,
    Adopt,
    BeginCopy,
    CompactHistory,
    Done,
    Drop,
    Floor,
    Freeze,
    Frozen,
    KeyRange,
    Load,
    Loaded,
    NotMine,
    Prepared,
    ReadAt,
    ReadVersions,
    Resolve,
    StillPrepared,
    TooLate,
)
from ostraka.sharding.groups.holdings import EARLIER_COPY
from ostraka.sharding.groups.shard import INVALID_COPY, Shard
from tests.seeds import share

from .local_group import LocalGroup, key, make_shard, prepare, txn, write

MOVED = KeyRange(b"c", b"f")


@pytest.fixture
def source() -> LocalGroup:
    """The data group 2, which owns the keys before b"m"."""
    return LocalGroup(make_shard)


@pytest.fixture
def target() -> LocalGroup:
    """The data group 3, which owns the keys from b"m" on."""
    return LocalGroup(lambda table: Shard(table, 3, [(KeyRange(b"m", b""), 1)]))


def copy(source: LocalGroup, target: LocalGroup, upto: int, position: bytes = b"", epoch: int = 2) -> bytes:
    """Load the versions up to a timestamp, in small pages. Returns the position after them."""
    more = True
    while more:
        page = source.read(ReadVersions(MOVED, upto, 1, position))
        load = Load(MOVED, epoch, page.versions, page.subs)
        assert type(target.do(load)) is type(target.do(load)) is Loaded
        position, more = page.position, page.more
    return position


def rows(group: LocalGroup, kinds: bytes = b"cdh") -> list[bytes]:
    return [name for name in sorted(group.table.rows) if name[:1] in kinds]


# ---- The source ------------------------------------------------------------------------------------------------------


def test_a_frozen_range_takes_no_new_locks_and_names_the_present_ones(source):
    write(source, 5, "d")
    source.do(prepare(txn(5, 1), "d", "a"))
    source.do(prepare(txn(5, 2), "", "e"))
    source.do(prepare(txn(5, 3), "", "f"))
    assert source.do(Freeze(MOVED, 2)) == Frozen((txn(5, 1), txn(5, 2)))
    assert source.do(prepare(txn(6), "", "d")) == source.do(prepare(txn(6), "d")) == NotMine(key(b"d"), 2)
    assert source.do(prepare(txn(5, 2), "", "e")) == Prepared(4)  # It has its locks.
    assert source.get(b"d", 9) == b"old"
    source.do(Resolve(((txn(5, 1), ABORTED), (txn(5, 2), 8))))
    assert source.do(Freeze(MOVED, 2)) == Frozen(())
    assert source.get(b"e", 9) == b"new"


def test_late_commands_of_a_cancelled_move_are_refused(source):
    source.do(Freeze(MOVED, 2))
    assert source.do(Freeze(MOVED, 4, undo=True)) == source.do(Freeze(MOVED, 4, undo=True)) == Frozen(())
    assert source.do(Freeze(MOVED, 2)) == NotMine(MOVED, 4)
    assert type(source.do(prepare(txn(5), "", "d"))) is Prepared
    assert source.do(Drop(MOVED, 4)) == NotMine(MOVED, 4)  # It owns the range.


def test_a_dropped_range_leaves_nothing_and_is_removed_in_steps(source):
    for timestamp in range(5, 305):
        write(source, timestamp, "d")
    write(source, 305, "bcef")
    write(source, 306, "e", None)
    source.do(Freeze(MOVED, 2))
    assert source.do(Drop(MOVED, 3)) == Done()
    assert len(rows(source, b"h")) == 305 - 100
    assert source.read(ReadAt(c.Range(b"d"), 9)) == NotMine(key(b"d"), 3)
    for _ in range(3):
        assert source.do(Drop(MOVED, 3)) == Done()
    assert [name[1:] for name in rows(source, b"cd")] == [b"b", b"f"]
    assert len(rows(source, b"h")) == 2
    assert source.get(b"f", 305) == b"old"


# ---- The target ------------------------------------------------------------------------------------------------------


def test_the_target_serves_nothing_before_it_has_adopted_the_range(source, target):
    write(source, 5, "d")
    copy(source, target, 5)
    assert target.read(ReadAt(c.Range(b"d"), 5)) == NotMine(key(b"d"), 2)
    assert target.do(prepare(txn(5), "", "d")) == NotMine(key(b"d"), 2)
    assert target.do(Adopt(MOVED, 2, 0, 0)) == Done()
    assert target.get(b"d", 5) == b"old"
    assert type(target.do(prepare(txn(5), "d", "d"))) is Prepared


def test_late_copies_do_not_overwrite_newer_writes(source, target):
    write(source, 5, "d")
    page = source.read(ReadVersions(MOVED, 5, 1000))
    load = Load(MOVED, 2, page.versions, page.subs)
    target.do(load)
    target.do(Adopt(MOVED, 2, 0, 0))
    write(target, 7, "d", None)
    target.do(CompactHistory(8))  # It forgets that the key was deleted.
    assert type(target.do(load)) is Loaded
    assert target.do(Adopt(MOVED, 2, 0, 0)) == Done()
    assert target.get(b"d", 9) is None
    target.do(Freeze(MOVED, 4))
    assert target.do(load) == target.do(Adopt(MOVED, 2, 0, 0)) == NotMine(MOVED, 4)


def test_the_target_takes_over_the_limits_of_the_source(source, target):
    target.do(prepare(txn(5), "", "m"))
    write(source, 5, "d")
    write(source, 6, "d")
    copy(source, target, 6)
    target.do(Adopt(MOVED, 2, 7, 6))
    assert target.do(prepare(txn(6), "", "d")) == TooLate()
    assert target.read(ReadAt(c.Range(b"d"), 5)) == error_messages.COMPACTED
    assert len(rows(target, b"h")) == 1
    assert target.do(Floor(6)) == StillPrepared((txn(5),))  # It was prepared before the floor rose.
    target.do(Resolve(((txn(5), 8),)))
    assert target.do(Floor(6)) == Done()
    assert target.do(prepare(txn(5), "", "m")) == TooLate()


def test_what_an_earlier_move_has_left_is_removed_first(source, target):
    write(source, 5, "c")
    copy(source, target, 5)
    write(source, 6, "c", None)
    source.do(CompactHistory(7))
    assert target.do(Load(MOVED, 5, (), ())) == EARLIER_COPY
    assert target.do(Load(MOVED, 2, (), ())) == NotMine(MOVED, 5)
    copy(source, target, 7, epoch=5)
    target.do(Adopt(MOVED, 5, 0, 0))
    assert target.get(b"c", 9) is None


def test_the_source_never_loads_a_range_over_its_own(source):
    write(source, 5, "d")
    assert source.do(Load(MOVED, 2, (), ())) == NotMine(MOVED, 1)
    source.do(Freeze(MOVED, 2))
    assert source.do(Load(MOVED, 2, (), ())) == source.do(Adopt(MOVED, 2, 0, 0)) == NotMine(MOVED, 2)
    assert source.get(b"d", 5) == b"old"


def test_invalid_copies_are_refused(target):
    inside, outside = c.KeyValue(b"d", 5, 5, 1, b""), c.KeyValue(b"f", 5, 5, 1, b"")
    for versions, subs in (((outside,), (0,)), ((inside,), ()), ((c.KeyValue(b"d", 5, -5, 1, b""),), (0,))):
        assert target.do(Load(MOVED, 2, versions, subs)) == INVALID_COPY
    assert rows(target) == []


@pytest.mark.parametrize("seed", range(share(10)))
def test_a_range_that_moves_during_writes_has_the_same_history_at_its_target(source, target, seed):
    """Transactions are resolved in any order, so a copy is complete only up to the oldest one with locks."""
    rng, clock, position, undecided = Random(seed), 5, b"", {}

    def work() -> None:
        nonlocal clock
        who = txn(clock, rng.getrandbits(32))
        value = rng.choice((None, b"%d" % clock))
        if type(source.do(prepare(who, "", "".join(rng.sample("bcdef", 2)), value))) is Prepared:
            clock += 1
            undecided[who] = clock
        if len(undecided) > rng.randrange(3):
            who = rng.choice(sorted(undecided))
            source.do(Resolve(((who, undecided.pop(who)),)))

    for _ in range(4):
        for _ in range(20):
            work()
        upto = min([clock, *[who.start for who in undecided]])
        more = True
        while more:
            page = source.read(ReadVersions(MOVED, upto, 20, position))
            target.do(Load(MOVED, 2, page.versions, page.subs))
            position, more = page.position, page.more
            work()
    while holders := source.do(Freeze(MOVED, 2)).holders:
        source.do(Resolve(tuple((who, undecided.pop(who)) for who in holders)))
    copy(source, target, UNDECIDED_REVISION, position)
    target.do(Adopt(MOVED, 2, 0, 0))
    for timestamp in range(5, clock + 2):
        query = ReadAt(c.Range(*MOVED), timestamp)
        assert target.read(query).kvs == source.read(query).kvs


# ---- Compaction ------------------------------------------------------------------------------------------------------


def test_a_compaction_raises_the_floor_first(source):
    """Otherwise a late `Resolve` could write a version into the compacted part of the history."""
    write(source, 5, "ab")
    write(source, 6, "a")
    source.do(prepare(txn(6), "", "b"))
    assert source.do(CompactHistory(7)) == StillPrepared((txn(6),))
    assert source.get(b"a", 5) == b"old"
    source.do(Resolve(((txn(6), 7),)))
    assert source.do(CompactHistory(7)) == source.do(CompactHistory(3)) == Done()
    assert source.read(ReadAt(c.Range(b"a"), 6)) == error_messages.COMPACTED
    assert source.do(prepare(txn(6), "", "b")) == TooLate()
    assert (source.get(b"a", 7), source.get(b"b", 7)) == (b"old", b"new")
    assert len(rows(source, b"h")) == 2


def test_compacted_versions_are_removed_in_steps(source):
    for timestamp in range(5, 505):
        write(source, timestamp, "a")
    source.do(CompactHistory(504))
    assert len(rows(source, b"h")) > 200
    for _ in range(2):
        source.do(CompactHistory(504))
    assert len(rows(source, b"h")) == 1


def test_before_version_14_nothing_is_removed_while_a_range_is_copied(source, target):
    """The copy would have the key, and not its deletion."""
    write(source, 5, "d")
    write(source, 7, "d", None)
    assert source.do(BeginCopy(MOVED, 2)) == Done()
    position = copy(source, target, 6)
    source.do(CompactHistory(8))
    assert type(source.do(prepare(txn(8), "d", "d"))) is Prepared
    source.do(Resolve(((txn(8), ABORTED),)))
    assert source.do(Freeze(MOVED, 2)) == Frozen(())
    assert source.do(BeginCopy(MOVED, 2)) == Done()  # A late repetition.
    assert source.do(prepare(txn(9), "d")) == NotMine(key(b"d"), 2)
    copy(source, target, 8, position)
    target.do(Adopt(MOVED, 2, 8, 8))
    assert target.get(b"d", 9) is None
    source.do(Freeze(MOVED, 4, undo=True))
    assert rows(source) == rows(target) == []


def test_before_version_14_nothing_is_removed_while_a_range_arrives(source, target):
    """A repeated `Load` could bring back a key whose deletion was removed."""
    write(source, 5, "d")
    write(source, 6, "d", None)
    first = source.read(ReadVersions(MOVED, 5, 1000))
    copy(source, target, 6)
    target.do(CompactHistory(7))
    target.do(Load(MOVED, 2, first.versions, first.subs))
    target.do(Adopt(MOVED, 2, 0, 0))
    assert target.get(b"d", 7) is None
    assert rows(target) == []


def test_a_range_that_returns_is_counted_again(source, monkeypatch):
    monkeypatch.setattr("ostraka.database.ranges.key_counts.MIN_BLOCK_KEYS", 1)
    count = ReadAt(c.Range(*MOVED, count_only=True), 9)
    write(source, 2, "cde")
    assert source.read(count).count == 3
    for command in (Freeze(MOVED, 2), Drop(MOVED, 2), Load(MOVED, 3, (c.KeyValue(b"d", 2, 2, 1, b""),), (0,))):
        source.do(command)
    source.do(Adopt(MOVED, 3, 0, 0))
    assert source.read(count).count == 1
