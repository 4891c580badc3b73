"""Moves of ranges between real groups on one node, while clients read and write."""

from __future__ import annotations

import sys
from itertools import pairwise
from random import Random

import pytest
from msgspec.structs import replace

from ostraka.database.commands import Put, Range
from ostraka.errors import Conflict, Overloaded, Refused
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.sharding.commands import (
    Adopt,
    BeginCopy,
    BeginMove,
    CompactHistory,
    Decide,
    EndMove,
    Freeze,
    HeldRange,
    HeldRanges,
    Holding,
    KeyRange,
    ListHeldRanges,
    Load,
    Merge,
    NotMine,
    OwnedRange,
    Prepare,
    ReadClock,
    ReadVersions,
    Split,
    TxnId,
    Write,
)
from ostraka.sharding.groups import range_copy
from ostraka.sharding.moves import PAGE_BYTES, Moves, _Copy, _missing_commands
from ostraka.sharding.recovery import propose
from ostraka.sharding.steps import PauseWork, Propose, Start, ask
from tests.sharding.local_keyspace import LEDGER, LEFT, RIGHT, LocalKeyspace

ACCOUNTS = [b"a", b"f", b"k", b"p", b"u"]


@pytest.fixture
def keyspace():
    return LocalKeyspace()


def owners(keyspace):
    """The present owner of each range, by its first key."""
    return {each.start: each.owners[-1][1] for each in keyspace.groups[LEDGER].query(ReadClock()).ranges}


def holdings(keyspace, group):
    return [(each.start, each.holding) for each in keyspace.groups[group].query(ListHeldRanges()).ranges]


def tidy(keyspace, rounds, pause=SECOND):
    for _ in range(rounds):
        keyspace.run(keyspace.coordinator.tidy())
        keyspace.advance(pause)


def transfer(coordinator, rng, source, target):
    """Move money between two accounts, and try again after conflicts."""
    while True:
        snapshot = yield from coordinator.snapshot()
        start = snapshot.timestamp
        balances = []
        for account in (source, target):
            found = yield from coordinator.read(Range(account), start)
            balances.append(int(found.kvs[0].value))
        amount = rng.randrange(1, 10)
        writes = (Write(source, b"%d" % (balances[0] - amount), 0), Write(target, b"%d" % (balances[1] + amount), 0))
        reads = [KeyRange(account, account + b"\0") for account in (source, target)]
        try:
            done = yield from coordinator.commit(start, reads, writes, rng.randbytes(16), start)
            return done.timestamp
        except Conflict:
            continue


def total(coordinator, at=0):
    found = yield from coordinator.read(Range(b"\0", b"\0"), at)
    return sum(int(pair.value) for pair in found.kvs)


def test_a_range_moves_with_its_history_and_the_source_forgets_it_later(keyspace):
    coordinator, run = keyspace.coordinator, keyspace.run
    for value in range(3):
        for name in (b"a", b"f"):
            run(coordinator.execute(Put(name, b"%d" % value)))
    run(coordinator.change_ranges(Split(b"c")))
    run(coordinator.change_ranges(BeginMove(b"c", 1, RIGHT)))
    tidy(keyspace, 2)
    assert owners(keyspace) == {b"": LEFT, b"c": RIGHT, b"m": RIGHT}
    assert run(coordinator.execute(Put(b"f", b"3", prev_kv=True))).previous.value == b"2"
    history = [run(coordinator.read(Range(b"f"), at)).kvs for at in range(1, 9)]
    assert [pairs[0].value if pairs else None for pairs in history] == [None, None, b"0", b"0", b"1", b"1", b"2", b"3"]
    assert holdings(keyspace, LEFT)[1] == (b"c", Holding.LEFT)
    tidy(keyspace, 4, 60 * SECOND)
    assert holdings(keyspace, LEFT)[1] == (b"c", Holding.NOTHING)
    assert [run(coordinator.read(Range(b"f"), at)).kvs for at in range(1, 9)] == history
    run(coordinator.change_ranges(Merge(b"m")))
    assert owners(keyspace) == {b"": LEFT, b"c": RIGHT}


def test_both_groups_remove_compacted_history_while_a_move_is_interrupted(keyspace):
    coordinator, run = keyspace.coordinator, keyspace.run
    for name in (b"a", b"f", b"x") * 3:
        revision = run(coordinator.execute(Put(name, b"v"))).revision
    run(coordinator.change_ranges(Split(b"c")))
    run(coordinator.change_ranges(BeginMove(b"c", 1, RIGHT)))
    moves, copy = Moves(LEDGER, lambda feature: True), _Copy(KeyRange(b"c", b"m"), 2, LEFT, RIGHT)
    run(moves._begin_pass(copy))
    run(moves._copy_page(copy))
    for group, kept in ((LEFT, [b"a", b"f"]), (RIGHT, [b"f", b"x"])):
        run(propose(group, CompactHistory(revision)))
        assert [
            each.key for each in run(ask(group, ReadVersions(KeyRange(b"", b""), revision, 1 << 20))).versions
        ] == kept
    assert holdings(keyspace, RIGHT)[1] == (b"c", Holding.ARRIVING)


def test_the_source_removes_compacted_history_while_it_keeps_its_copy(keyspace):
    coordinator, run = keyspace.coordinator, keyspace.run
    run(coordinator.change_ranges(Split(b"c")))
    run(coordinator.change_ranges(BeginMove(b"c", 1, RIGHT)))
    tidy(keyspace, 2)
    for _ in range(5):
        revision = run(coordinator.execute(Put(b"a", b"v"))).revision
    run(coordinator.compact(revision))
    tidy(keyspace, 10)
    moved = KeyRange(b"c", b"m")
    for late in (BeginCopy(moved, 2), Freeze(moved, 2), Load(moved, 2, (), ())):
        assert isinstance(run(propose(LEFT, late)), NotMine)
    assert holdings(keyspace, LEFT)[1] == (b"c", Holding.LEFT)
    assert len(run(ask(LEFT, ReadVersions(KeyRange(b"", b"c"), revision, 1 << 20, b""))).versions) == 1


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(4))
def test_money_is_neither_made_nor_lost_while_ranges_move(keyspace, monkeypatch, seed):
    monkeypatch.setattr(range_copy, "ROWS_PER_PAGE", 5)
    rng, coordinator = Random(seed), keyspace.coordinator
    for account in ACCOUNTS:
        keyspace.run(coordinator.execute(Put(account, b"100")))
    keyspace.run(coordinator.change_ranges(Split(b"g")))
    moves = 0
    works = []
    for _ in range(60):
        works.append(keyspace.start(transfer(coordinator, rng, *rng.sample(ACCOUNTS, 2))))
        if not rng.randrange(4):
            snapshot = keyspace.groups[LEDGER].query(ReadClock())
            owned = rng.choice(snapshot.ranges)
            target = LEFT + RIGHT - owned.owners[-1][1]
            try:
                keyspace.run(coordinator.change_ranges(BeginMove(owned.start, owned.epoch, target)))
                moves += 1
            except Refused:
                pass
        works.append(keyspace.start(coordinator.tidy()))
        keyspace.advance(rng.randrange(5) * MILLISECOND)
        assert keyspace.run(total(coordinator)) == 500
    keyspace.finish(*works)
    tidy(keyspace, 3)
    snapshot = keyspace.groups[LEDGER].query(ReadClock())
    assert moves >= 2 and not any(owned.moving_to for owned in snapshot.ranges)
    for at in range(7, snapshot.timestamp + 1):
        assert keyspace.run(total(coordinator, at)) == 500


@pytest.mark.parametrize("committed", [False, True])
def test_a_move_waits_for_the_locks_of_a_dead_coordinator_and_then_releases_them(keyspace, committed):
    dead = TxnId(1, 9, 9, 1)

    def work():
        prepared = yield Propose(LEFT, Prepare(dead, 1, (), (Write(b"a", b"old", 0),)))
        if committed:
            yield Propose(LEDGER, Decide(dead, ((LEFT, prepared.index),)))

    keyspace.run(work())
    keyspace.run(keyspace.coordinator.execute(Put(b"b", b"new")))  # It is resolved earlier than the other one.
    keyspace.run(keyspace.coordinator.change_ranges(BeginMove(b"", 1, RIGHT)))
    keyspace.run(Moves(LEDGER, keyspace.coordinator.knows).run())
    keyspace.advance(3 * SECOND)
    assert owners(keyspace) == {b"": RIGHT, b"m": RIGHT}
    assert not any(keyspace.locks().values())
    found = keyspace.run(keyspace.coordinator.read(Range(b"\0", b"\0"))).kvs
    assert [pair.value for pair in found] == [b"old", b"new"][not committed :]
    # A move takes no revision, so the source has answered that read. Only later snapshots read the target's copy.
    keyspace.run(keyspace.coordinator.execute(Put(b"z")))
    assert keyspace.run(keyspace.coordinator.read(Range(b"a", b"m"))).kvs == found


def test_the_work_for_a_range_does_not_grow_with_the_number_of_ranges():
    starts = [b"", *[b"%03d" % number for number in range(1, 1000)], b""]
    held = [HeldRange(*keys, 1, Holding.OWNED) for keys in pairwise(starts)]
    calls = []
    sys.setprofile(lambda frame, event, value: calls.append(event))
    try:
        assert not _missing_commands(OwnedRange(b"500", b"501", 1, ((0, 3),)), {3: HeldRanges(tuple(held), 0, 0)})
    finally:
        sys.setprofile(None)
    assert len(calls) < 200


def test_an_outdated_range_map_ends_no_later_move():
    """A node reads the map, and then what the groups have. Meanwhile the range moves away, and begins to come back."""
    left, right = KeyRange(b"", b"m"), KeyRange(b"m", b"")
    owned = OwnedRange(*left, 3, ((0, RIGHT),))
    arriving = HeldRange(*left, 6, Holding.ARRIVING)
    rest = HeldRange(*right, 1, Holding.OWNED)
    held = {
        LEFT: HeldRanges((HeldRange(*left, 6, Holding.FROZEN), rest), 0, 0),
        RIGHT: HeldRanges((arriving, rest), 0, 0),
    }
    assert _missing_commands(owned, held) == []
    ended = replace(owned, epoch=7)
    assert _missing_commands(ended, held) == [(RIGHT, Adopt(left, 6, 0, 0))]


def interrupted(work, steps):
    """Run a work and those that it starts, and stop after some steps as if the node had crashed."""
    result = None
    while steps:
        steps.pop()
        try:
            step = work.send(result)
        except StopIteration:
            return
        result = (yield from interrupted(step.work, steps)) if isinstance(step, Start) else (yield step)


@pytest.mark.parametrize("steps", range(0, 36, 2))
@pytest.mark.parametrize("cancel", [False, True])
def test_another_node_continues_or_cancels_a_move(keyspace, steps, cancel):
    coordinator, run = keyspace.coordinator, keyspace.run
    for number in range(5):
        run(coordinator.execute(Put(b"a", b"%d" % number)))
    epoch = run(coordinator.change_ranges(BeginMove(b"", 1, RIGHT))).epoch
    run(interrupted(Moves(LEDGER, keyspace.coordinator.knows).run(), [None] * steps))
    if cancel and owners(keyspace)[b""] == LEFT:
        run(coordinator.change_ranges(EndMove(b"", epoch, cancel=True)))
    else:
        cancel = False
    tidy(keyspace, 2)
    assert run(coordinator.execute(Put(b"a", b"5", prev_kv=True))).previous.value == b"4"
    assert owners(keyspace) == {b"": LEFT if cancel else RIGHT, b"m": RIGHT}
    assert [run(coordinator.read(Range(b"a"), at)).kvs[0].value for at in range(2, 7)] == [
        b"%d" % at for at in range(5)
    ]
    tidy(keyspace, 4, 60 * SECOND)
    held = [each for group in (LEFT, RIGHT) for each in holdings(keyspace, group) if each[0] == b""]
    assert sorted(held) == [(b"", Holding.NOTHING), (b"", Holding.OWNED)]


@pytest.mark.slow
@pytest.mark.parametrize(("callers", "size"), [(16, 40_000), (150, 10)])
def test_a_move_ends_while_callers_write_faster_than_small_pages_copy(keyspace, monkeypatch, callers, size):
    monkeypatch.setattr(range_copy, "ROWS_PER_PAGE", 2000 if size > 10 else 150)
    coordinator, is_moved = keyspace.coordinator, False

    def write(key):
        while not is_moved:
            yield from coordinator.execute(Put(key, bytes(size)))

    keyspace.run(coordinator.change_ranges(Split(b"c")))
    keyspace.run(coordinator.change_ranges(BeginMove(b"c", 1, RIGHT)))
    writers = [keyspace.start(write(b"f%d" % number)) for number in range(callers)]
    keyspace.turn()
    keyspace.run(coordinator.tidy())
    began = keyspace.syncs
    while owners(keyspace)[b"c"] != RIGHT:
        assert keyspace.syncs - began < 100, "the copy does not catch up"
        keyspace.turn()
    is_moved = True
    keyspace.finish(*writers)


def begin_move_of_twelve_pages(keyspace):
    for number in range(12):
        keyspace.run(keyspace.coordinator.execute(Put(b"f%d" % number, bytes(PAGE_BYTES))))
    keyspace.run(keyspace.coordinator.change_ranges(Split(b"c")))
    keyspace.run(keyspace.coordinator.change_ranges(BeginMove(b"c", 1, RIGHT)))


def test_a_limited_move_continues_with_each_allowance(keyspace):
    begin_move_of_twelve_pages(keyspace)
    copied = []
    for group, pages in ((RIGHT, 2), (RIGHT, 2), (RIGHT, 0.5), (RIGHT, 0.5), (LEFT, 0.5)):
        keyspace.coordinator.moves.limit({group: int(pages * PAGE_BYTES)})
        tidy(keyspace, 1)
        copied.append(len(list(keyspace.groups[RIGHT].table.scan(b"c", b"d"))))
    assert copied == [2, 4, 5, 5, 12] and owners(keyspace)[b"c"] == RIGHT


def test_no_limit_delays_a_range_that_an_earlier_attempt_has_frozen(keyspace):
    begin_move_of_twelve_pages(keyspace)
    keyspace.run(propose(LEFT, Freeze(KeyRange(b"c", b"m"), 2)))
    keyspace.coordinator.moves.limit({RIGHT: 1})
    tidy(keyspace, 1)
    assert owners(keyspace)[b"c"] == RIGHT


@pytest.mark.medium
def test_an_idle_source_removes_a_moved_range(keyspace):
    coordinator = keyspace.coordinator
    keyspace.finish(*[keyspace.start(coordinator.execute(Put(b"f%d" % number, b"v"))) for number in range(1500)])
    keyspace.run(coordinator.change_ranges(Split(b"c")))
    keyspace.run(coordinator.change_ranges(BeginMove(b"c", 1, RIGHT)))
    tidy(keyspace, 2)
    tidy(keyspace, 8, 60 * SECOND)
    assert holdings(keyspace, LEFT)[1] == (b"c", Holding.NOTHING)
    assert not any(keyspace.groups[LEFT].table.scan(b"c", b"i"))


def test_a_copy_repeats_the_page_that_a_busy_target_refuses(keyspace):
    keyspace.run(keyspace.coordinator.execute(Put(b"a", b"1")))
    work = Moves(LEDGER, lambda feature: True)._copy_page(_Copy(KeyRange(b"", b"b"), 1, LEFT, RIGHT))
    load = work.send(keyspace.run(ask(LEFT, next(work).query)))
    assert isinstance(load.command, Load)
    assert isinstance(work.throw(Overloaded("too many uncommitted bytes")), PauseWork)
    assert next(work) == load
