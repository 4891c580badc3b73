"""Ranges are split and moved so that all data groups get similar amounts of written data."""

from __future__ import annotations

from collections import Counter

import pytest
from msgspec.structs import replace

from ostraka.database.commands import Put, Range
from ostraka.model.ids import SECOND
from ostraka.node.sharding.local_replica import LocalReplica
from ostraka.sharding import balancing
from ostraka.sharding.balancing import (
    MAX_RANGE_BYTES,
    MAX_RANGES_PER_GROUP,
    ROUNDS_PER_DECISION,
    Balancer,
    next_change,
    still_stored,
)
from ostraka.sharding.commands import BeginMove, GroupLoad, Merge, OwnedRange, ReadClock, ReadLoad, Split
from ostraka.sharding.routing import owner_of
from tests.sharding.local_keyspace import LEDGER, LEFT, RIGHT, LocalKeyspace

MB = 1 << 20


def ranges(*owners, moving_to=0):
    """One range for each letter, with these owners."""
    starts = [b"", *(bytes([97 + place]) for place in range(1, len(owners)))]
    return [
        OwnedRange(start, end, 1, ((0, owner),), moving_to)
        for start, end, owner in zip(starts, [*starts[1:], b""], owners, strict=True)
    ]


def decide(owned, samples, written=()):
    return next_change(owned, (LEFT, RIGHT), sorted(samples), Counter(dict(written)))


def test_a_range_moves_to_the_group_with_less_load():
    samples = [(b"a", 3 * MB), (b"b", 2 * MB), (b"c", MB)]
    assert decide(ranges(LEFT, LEFT, RIGHT), samples) == BeginMove(b"b", 1, RIGHT)
    assert decide(ranges(LEFT, RIGHT, RIGHT), samples) is None, "both groups have 3 MB"
    assert decide(ranges(LEFT, LEFT, RIGHT, moving_to=RIGHT), samples) is None, "one move at a time"
    assert decide(ranges(LEFT, LEFT, RIGHT), [(key, size // 10) for key, size in samples]) is None, "little is written"


def test_a_range_with_most_of_the_load_is_split_at_its_middle():
    samples = [(b"a%d" % number, MB) for number in range(8)]
    assert decide(ranges(LEFT, RIGHT), samples) == Split(b"a4")
    assert decide(ranges(LEFT, RIGHT), [(b"a", 8 * MB)]) is None, "one key can't be split"
    assert decide(ranges(LEFT, RIGHT), [(b"a", 8 * MB), (b"a1", MB)]) == Split(b"a1"), "a hot key gets its own range"


def test_a_range_is_split_after_much_was_written_to_it():
    samples = [(b"a1", 1), (b"a2", 1), (b"b1", 1), (b"b2", 1)]
    assert decide(ranges(LEFT, RIGHT), samples, {b"b": MAX_RANGE_BYTES + 1}) == Split(b"b2")
    assert decide(ranges(LEFT, RIGHT), samples, {b"b": MAX_RANGE_BYTES}) is None


def test_writes_that_compactions_have_removed_split_no_range():
    owned, written = ranges(LEFT, LEFT, RIGHT), Counter()
    for _ in range(100):
        written.update({b"": 30 * MB, b"b": 10 * MB, b"c": MB})
        written = still_stored(owned, written, {LEFT: 80 * MB, RIGHT: 500 * MB})
    assert written == {b"": 60 * MB, b"b": 20 * MB, b"c": 100 * MB}


def test_quiet_neighbours_are_merged_if_there_are_many_ranges():
    many = [OwnedRange(b"%05d" % number, b"%05d" % (number + 1), 1, ((0, LEFT),)) for number in range(999)]
    assert decide(many[: 2 * MAX_RANGES_PER_GROUP + 1], [(b"00001", 1)]) == Merge(b"00003")
    assert decide(many[: 2 * MAX_RANGES_PER_GROUP], []) is None


@pytest.mark.parametrize(("room", "is_moved"), [(None, True), (50 * MB, True), (49 * MB, False), (0, False)])
def test_a_range_moves_only_if_its_copy_takes_at_most_half_of_the_room(room, is_moved, monkeypatch):
    """The range before b"c" has a quarter of its group's 100 MB, and half of its load."""
    keyspace, answer = LocalKeyspace(), LocalReplica.query

    def query(replica, asked):
        if type(asked) is not ReadLoad:
            return answer(replica, asked)
        if replica.group.id != LEFT:
            return GroupLoad([], room=room)
        return GroupLoad([b"a", b"d", b"e", b"f"], 100 * MB, [(b"a", MB), (b"d", MB)], room=1000 * MB)

    monkeypatch.setattr(LocalReplica, "query", query)
    keyspace.run(keyspace.coordinator.change_ranges(Split(b"c")))
    balancer = Balancer(LEDGER)
    for _ in range(ROUNDS_PER_DECISION):
        keyspace.run(balancer.run())
    assert bool(keyspace.groups[LEDGER].query(ReadClock()).ranges[0].moving_to) == is_moved


def moved(monkeypatch, megabytes, rooms, used, stored=b"abcdefgh"):
    """The moving ranges after one decision, and the number of all ranges. Half of LEFT's load is before b"i"."""
    keyspace = LocalKeyspace()
    keyspace.run(keyspace.coordinator.change_ranges(Split(b"i")))
    source = GroupLoad([bytes([key]) for key in stored], megabytes * MB, [(used, MB), (b"j", MB)])
    answer = LocalReplica.query

    def query(replica, asked):
        if type(asked) is not ReadLoad:
            return answer(replica, asked)
        return source if replica.group.id == LEFT else GroupLoad([], room=rooms[0] * MB)

    monkeypatch.setattr(LocalReplica, "query", query)
    balancer = Balancer(LEDGER)
    balancer.reported_free_bytes = lambda group: rooms[1] * MB
    for _ in range(ROUNDS_PER_DECISION):
        keyspace.run(balancer.run())
    owned = keyspace.groups[LEDGER].query(ReadClock()).ranges
    return [(each.start, each.end) for each in owned if each.moving_to], len(owned)


@pytest.mark.parametrize("rooms", [(200, 9000), (9000, 200)], ids=["full leader", "full follower"])
@pytest.mark.parametrize(("used", "part"), [(b"a", (b"", b"c")), (b"d", (b"c", b"e")), (b"h", (b"g", b"i"))])
def test_the_used_part_of_a_range_moves_if_the_whole_is_too_large(rooms, used, part, monkeypatch):
    assert moved(monkeypatch, 400, rooms, used)[0] == [part]


@pytest.mark.parametrize(("room", "stored"), [(60, b"abcdefgh"), (200, b"aaaaaaab")], ids=["full", "one large key"])
def test_a_range_is_not_split_if_no_part_fits(room, stored, monkeypatch):
    assert moved(monkeypatch, 400, (room, room), b"a", stored) == ([], 3)


def test_a_loaded_group_gives_half_of_its_keys_to_the_other(monkeypatch: pytest.MonkeyPatch):
    """Nobody has to ask for it, and all keys stay readable."""
    monkeypatch.setattr(balancing, "SAMPLE_INTERVAL", 1)
    monkeypatch.setattr(balancing, "MIN_WRITTEN", 1000)
    keyspace = LocalKeyspace()
    keys = [b"a%02d" % number for number in range(20)]
    for _ in range(25):
        keyspace.finish(*[keyspace.start(keyspace.coordinator.execute(Put(key, bytes(100)))) for key in keys])
        keyspace.run(keyspace.coordinator.tidy())
        keyspace.advance(SECOND)
    owned = keyspace.groups[LEDGER].query(ReadClock()).ranges
    of_right = [key for key in keys if [each for each in owned if each.start <= key][-1].owners[-1][1] == RIGHT]
    assert 5 <= len(of_right) <= 15, owned
    assert [pair.key for pair in keyspace.run(keyspace.coordinator.read(Range(b"\0", b"\0"))).kvs] == keys


@pytest.mark.parametrize("direction", [1, -1])
def test_sequential_keys_fill_both_groups_with_few_ranges(direction):
    """Each decision follows 8 MB of new keys. The test carries out the changes itself."""
    owned, written, sizes, earlier, stored = ranges(LEFT), Counter(), {LEFT: 0, RIGHT: 0}, [], []
    for decision in range(100):
        keys = sorted(b"%06d" % (500_000 + direction * (8 * decision + each)) for each in range(8))
        stored += keys
        for key in keys:
            written[[each.start for each in owned if each.start <= key][-1]] += MB
        sizes = {group: MB * [owner_of(owned, key) for key in stored].count(group) for group in sizes}
        change, earlier = next_change(owned, (LEFT, RIGHT), [(key, MB) for key in keys], written, earlier, sizes), keys
        if change is not None:
            at = change.key if isinstance(change, Split) else change.start
            place = sum(each.start <= at for each in owned) - 1
            if isinstance(change, Split):
                del written[owned[place].start]
                owned[place : place + 1] = replace(owned[place], end=at), replace(owned[place], start=at)
            else:
                owned[place] = replace(owned[place], owners=((0, LEFT + RIGHT - owned[place].owners[-1][1]),))
    assert len(owned) <= 2 + 800 * MB // MAX_RANGE_BYTES
    assert abs(sizes[LEFT] - sizes[RIGHT]) <= 2 * MAX_RANGE_BYTES
