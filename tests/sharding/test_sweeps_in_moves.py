"""Compacted history is removed in both groups of a move, while the range is copied."""

from random import Random

import pytest

from ostraka.database import commands as c
from ostraka.database import mvcc
from ostraka.sharding.commands import (
    UNDECIDED_REVISION,
    Adopt,
    BeginCopy,
    CompactHistory,
    Drop,
    Freeze,
    KeyRange,
    Leave,
    ListHeldRanges,
    Load,
    Loaded,
    NarrowSweeps,
    Prepared,
    ReadAt,
    ReadChanges,
    ReadVersions,
    Resolve,
    SweepCopies,
)
from ostraka.sharding.groups import range_copy, shard
from ostraka.sharding.groups.holdings import EARLIER_COPY
from ostraka.sharding.groups.shard import Shard
from tests.seeds import share

from .local_group import LocalGroup, make_shard, prepare, txn

MOVED = KeyRange(b"c", b"f")


def groups():
    """The source, which owns the keys before b"m", and the target."""
    return LocalGroup(make_shard), LocalGroup(lambda table: Shard(table, 3, [(KeyRange(b"m", b""), 1)]))


def write(group, timestamp, keys, value=b"v"):
    who = txn(timestamp - 1, 99)
    assert type(group.do(prepare(who, "", keys, value))) is Prepared
    group.do(Resolve(((who, timestamp),)))


def history(group):
    """The key, revision and version of each change that a group stores."""
    pairs = [mvcc.decode_pair(row) for _, row in group.table.scan(b"h", b"i")]
    return [(each.key, each.mod_revision, each.version) for each in pairs]


def load(source, upto, position=b"", epoch=2, max_bytes=1 << 20, by_key=False):
    """The command that loads one page, and the page."""
    page = source.read(ReadVersions(MOVED, upto, max_bytes, position, by_key))
    return Load(MOVED, epoch, page.versions, page.subs), page


def finish_sweep(group):
    while (held := group.read(ListHeldRanges())).is_sweeping:
        group.do(CompactHistory(held.compacted))


def test_both_groups_keep_only_the_deletions_until_the_move_has_ended():
    source, target = groups()
    for timestamp, value in enumerate((b"1", b"2", None, b"3", b"4"), 2):
        write(source, timestamp, "ad", value)
        write(target, timestamp, "x", value)
    source.submit(SweepCopies(), BeginCopy(MOVED, 2))
    target.submit(SweepCopies(), load(source, 6)[0])
    for group in (source, target):
        group.do(CompactHistory(7))
    assert history(source) == [(b"a", 4, 0), (b"d", 4, 0), (b"a", 6, 2), (b"d", 6, 2)]
    assert history(target) == [(b"x", 4, 0), (b"d", 4, 0), (b"x", 6, 2), (b"d", 6, 2)]
    source.submit(Freeze(MOVED, 2), Leave(MOVED, 2))
    target.do(Adopt(MOVED, 2, 7, 7))
    assert [version for group in (source, target) for _, _, version in history(group)] == [2] * 4


@pytest.mark.parametrize("is_late", [False, True])
def test_versions_that_arrive_behind_the_sweep_are_removed(is_late):
    """`is_late`: the move began before the cluster had command version 14."""
    source, target = groups()
    for timestamp in range(2, 7):
        write(source, timestamp, "d")
    target.submit(CompactHistory(5), *[SweepCopies()] * (not is_late))
    target.submit(load(source, 6)[0], SweepCopies())
    target.do(CompactHistory(7))
    assert history(target) == [(b"d", 6, 5)]


def test_a_kept_deletion_removes_no_present_key_of_a_range_that_returns(monkeypatch):
    source, target = groups()
    for timestamp, value in enumerate((b"1", None, b"2", b"3"), 2):
        write(source, timestamp, "d", value)
    target.submit(SweepCopies(), load(source, 5)[0], CompactHistory(6))
    monkeypatch.setattr(shard, "SWEEP_CHANGES_PER_ENTRY", 0)
    target.do(Drop(MOVED, 3))
    target.do(load(source, 2, epoch=4)[0])
    assert history(target) == [(b"d", 2, 1), (b"d", 3, 0)]
    finish_sweep(target)
    assert (b"d", 2, 1) in history(target)


@pytest.mark.parametrize("compacted", [0, 64, 66, 150])
@pytest.mark.parametrize("rows", [1, 7, 2000])
def test_a_pass_by_key_has_the_versions_of_long_histories_in_order(monkeypatch, rows, compacted):
    source, _ = groups()
    for timestamp in range(2, 210):
        write(source, timestamp, "bcef", b"v" if timestamp % 50 else None)
    source.do(CompactHistory(compacted))
    finish_sweep(source)
    whole = load(source, 200)[1]
    monkeypatch.setattr(range_copy, "ROWS_PER_PAGE", rows)
    pages = [load(source, 200, by_key=True)[1]]
    while pages[-1].more:
        pages.append(load(source, 200, pages[-1].position, by_key=True)[1])
    assert [each for page in pages for each in page.versions] == sorted(whole.versions, key=lambda each: each.key)
    assert pages[-1].position == whole.position and len(pages) <= 1 + 3 * len(whole.versions) // rows


class MovingRange:
    """Two groups move a range back and forth during writes, compactions and late copies. A third group is the model."""

    def __init__(self, rng):
        self.rng, self.clock, self.epoch = rng, 1, 1
        (self.owner, self.other), self.model = groups(), LocalGroup(make_shard)
        self.loads = []

    def disturb(self):
        rng = self.rng
        for _ in range(rng.randrange(4)):
            self.clock += 1
            keys, value = "".join(rng.sample("cde", 2)), rng.choice((None, b"%d" % self.clock, b""))
            write(self.owner, self.clock, keys, value)
            write(self.model, self.clock, keys, value)
        for group in (self.owner, self.other):
            if rng.random() < 0.3:
                group.do(CompactHistory(max(self.clock - rng.randrange(12), 0)))
            if rng.random() < 0.05:  # The cluster may reach command version 14 during a move.
                group.do(SweepCopies())
            if rng.random() < 0.03:
                group.do(NarrowSweeps())
            for _, row in group.table.scan(b"c", b"d"):
                assert group.table.get(b"h" + mvcc.change_id_of(row)) or group.machine._holdings.is_removing
        if self.loads and rng.random() < 0.3:
            self.other.do(rng.choice(self.loads))

    def copy(self, upto, position, by_key=False):
        command, page = load(self.owner, upto, position, self.epoch, self.rng.choice((1, 200)), by_key)
        while (reply := self.other.do(command)) == EARLIER_COPY:
            pass
        assert type(reply) is Loaded
        self.loads.append(command)
        return page

    def begin_again(self):
        """The position after a first pass by key. Empty if it has failed, or if an older node copies the range."""
        upto, position = self.clock, b""
        for _ in range(self.rng.choice((0, 3, 30))):
            page = self.copy(upto, position, by_key=True)
            position = page.position
            self.disturb()
            if not page.more:
                return position
        return b""

    def move(self):
        rng = self.rng
        self.epoch += 1
        if rng.random() < 0.8:
            self.owner.do(SweepCopies())
            self.other.do(SweepCopies())
        self.owner.do(BeginCopy(MOVED, self.epoch))
        position = self.begin_again()
        for _ in range(rng.randrange(15)):
            position = self.begin_again() if rng.random() < 0.1 else self.copy(self.clock, position).position
            self.disturb()
        if rng.random() < 0.3:
            self.epoch += 2
            self.owner.do(Freeze(MOVED, self.epoch, undo=True))
        else:
            self.owner.do(Freeze(MOVED, self.epoch))
            while (page := self.copy(UNDECIDED_REVISION, position)).more:
                position = page.position
            held = self.owner.read(ListHeldRanges())
            self.other.do(Adopt(MOVED, self.epoch, held.floor, held.compacted))
            self.owner.do(Leave(MOVED, self.epoch))
            self.owner, self.other, self.epoch = self.other, self.owner, self.epoch + 1
        self.other.do(Drop(MOVED, self.epoch))

    def check(self):
        compacted = max(self.owner.read(ListHeldRanges()).compacted, 1)
        for timestamp in range(compacted, self.clock + 1):
            query = ReadAt(c.Range(*MOVED), timestamp)
            assert self.owner.read(query).kvs == self.model.read(query).kvs
        query = ReadChanges((MOVED,), compacted + 1, self.clock, True, 1 << 30)
        assert self.owner.read(query).changes == self.model.read(query).changes


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(share(90)))
def test_random_moves_and_compactions_lose_nothing_and_leave_nothing(seed, monkeypatch):
    rng = Random(seed)
    monkeypatch.setattr(shard, "SWEEP_CHANGES_PER_ENTRY", rng.choice((0, 1, 40)))
    monkeypatch.setattr(shard, "SWEEP_CHANGES_PER_COMMAND", rng.choice((1, 3, 200)))
    monkeypatch.setattr(range_copy, "ROWS_PER_PAGE", rng.choice((2, 10, 2000)))
    world = MovingRange(rng)
    for _ in range(8):
        world.move()
        world.check()
        world.disturb()
    for group in (world.owner, world.other, world.model):
        group.do(CompactHistory(world.clock + 1))
        finish_sweep(group)
    assert history(world.owner) == history(world.model) and history(world.other) == []
    assert not any(world.owner.table.scan(b"d", b"e")) and not any(world.other.table.scan(b"c", b"e"))
