"""Long ranges are read in several turns, and give the reply of a single read."""

from __future__ import annotations

from itertools import count

import pytest

from ostraka.api import etcd
from ostraka.database.commands import Compact, DeleteRange, Put, encode
from ostraka.errors import StorageError
from ostraka.model.requests import Request
from ostraka.server.rpc.admission.reads import MAX_LONG_READS
from ostraka.server.services.kv import ranges
from ostraka.server.services.kv.ranges import ROWS_PER_CALL, ROWS_PER_TURN
from ostraka.sharding import read_memory
from ostraka.transport.http2.errors import Status
from tests.server.scripted import World

pytestmark = pytest.mark.medium


RANGE = "/etcdserverpb.KV/Range"
KEYS = 3 * ROWS_PER_TURN + 7


@pytest.fixture
def quick() -> World:
    """A member with many keys, each put twice. Its clock stands still."""
    made = World()
    for version in range(2):
        for number in range(KEYS):
            made.group.propose(Request(encode(Put(b"k%05d" % number, b"%d" % version))), lambda reply, error: None)
    made.engine.decide()
    return made


@pytest.fixture
def world(quick: World) -> World:
    """A member like `quick`, but its clock advances so fast that every turn reaches its time limit."""
    looks = count()
    quick.clock.now = lambda: next(looks) * ranges.SLICE_TIME  # type: ignore[method-assign]
    return quick


def all_keys(**fields: object) -> object:
    return etcd.RangeRequest(key=b"k", range_end=b"l", **fields)


def asked(world: World, request: object, change: bytes = b"", **metadata: str) -> object:
    """The reply. `change` is a key that is deleted while the range waits for its turn."""
    outcomes = world.call(RANGE, request, **metadata)
    world.engine.decide()
    if change:
        world.decided("/etcdserverpb.KV/DeleteRange", etcd.DeleteRangeRequest(key=change))
    while not outcomes:
        world.clock.turn()
        world.deliver()
    assert outcomes[0].status == 0, outcomes
    return etcd.RangeResponse.FromString(outcomes[0].body)


def test_a_long_range_shows_one_revision(world):
    reply = asked(world, all_keys())
    assert [kv.key for kv in reply.kvs] == [b"k%05d" % number for number in range(KEYS)]
    assert {kv.value for kv in reply.kvs} == {b"1"} and reply.count == KEYS and not reply.more
    reply = asked(world, all_keys(), change=b"k%05d" % (KEYS - 1))
    assert len(reply.kvs) == reply.count == KEYS - 1, "the range was read after the deletion"
    assert reply.header.revision == 1 + 2 * KEYS + 1


def test_changes_during_a_long_range_are_not_seen(world):
    outcomes = world.call(RANGE, all_keys())
    world.engine.decide()
    world.clock.turn()  # Now the range has its snapshot of the state.
    world.decided("/etcdserverpb.KV/DeleteRange", etcd.DeleteRangeRequest(key=b"k", range_end=b"l"))
    while not outcomes:
        world.clock.turn()
        world.deliver()
    assert etcd.RangeResponse.FromString(outcomes[0].body).count == KEYS


def test_a_range_without_a_revision_ends_although_each_turn_has_a_compaction(world):
    outcomes = world.call(RANGE, all_keys(serializable=True))
    for number in range(20):
        for command in (DeleteRange(b"k%05d" % (KEYS - 1 - number)), Compact(2 * KEYS + 2 + number)):
            world.group.propose(Request(encode(command)), lambda reply, error: None)
        world.engine.decide()
        world.clock.turn()
        world.deliver()
    reply = etcd.RangeResponse.FromString(outcomes[0].body)
    assert len(reply.kvs) == reply.count == KEYS - (reply.header.revision - 2 * KEYS - 1) < KEYS


def test_the_number_of_long_reads_is_limited(world):
    waiting = [world.call(RANGE, all_keys(serializable=True, limit=KEYS + n)) for n in range(8 * MAX_LONG_READS)]
    for _ in range(8 * MAX_LONG_READS):
        world.clock.turn()
    # One deletion could fall between the end of a read and the begin of the next.
    unanswered = []  # The reads at each deletion.
    for number in range(8):
        world.deliver()
        unanswered.append([outcomes for outcomes in waiting if not outcomes])
        world.group.propose(Request(encode(DeleteRange(b"k%05d" % number))), lambda reply, error: None)
        world.engine.decide()
        world.clock.turn()
    while not all(waiting):
        world.clock.turn()
        world.deliver()
    held = [
        sum(etcd.RangeResponse.FromString(outcomes[0].body).count >= KEYS - deleted for outcomes in reads)
        for deleted, reads in enumerate(unanswered)
    ]
    assert 1 < max(held) <= MAX_LONG_READS < len(unanswered[0])


def test_a_page_without_a_count_does_not_change_later_counts(world):
    page = asked(world, all_keys(limit=3), **{ranges.UNCOUNTED: "1"})
    assert (len(page.kvs), page.more, page.count) == (3, True, 0)
    assert asked(world, all_keys(limit=3)).count == KEYS


@pytest.mark.parametrize("revision", [0, 1 + KEYS])
def test_a_backward_page_without_a_count_reads_only_its_keys(world, revision):
    world.decided("/etcdserverpb.KV/DeleteRange", etcd.DeleteRangeRequest(key=b"k%05d" % (KEYS - 2)))
    request = all_keys(limit=3, sort_order="DESCEND", revision=revision)
    page = world.decided(RANGE, request, **{ranges.UNCOUNTED: "1"})  # The read needs no further turn.
    assert page.more and page.kvs == asked(world, request).kvs


def test_a_long_range_supports_revision_count_limit_and_order(world):
    past = asked(world, all_keys(revision=1 + KEYS))
    assert {kv.value for kv in past.kvs} == {b"0"} and past.count == KEYS
    assert asked(world, all_keys(count_only=True)).count == KEYS
    few = asked(world, all_keys(limit=3, serializable=True))
    assert (len(few.kvs), few.more, few.count) == (3, True, KEYS)
    last = asked(world, all_keys(limit=ROWS_PER_TURN + 1, sort_order="DESCEND", sort_target="MOD"))
    assert [kv.key for kv in last.kvs] == [b"k%05d" % (KEYS - 1 - number) for number in range(ROWS_PER_TURN + 1)]


def test_a_range_does_not_wait_for_a_finished_one(quick):
    for _ in range(3):
        outcomes = quick.call(RANGE, all_keys(limit=ROWS_PER_TURN, serializable=True))
        for _ in range(3 * KEYS // ROWS_PER_TURN):
            quick.clock.turn()
            quick.deliver()
        assert outcomes and outcomes[0].status == 0


@pytest.mark.parametrize("size", [100, ROWS_PER_TURN + 10])
def test_pages_report_the_number_of_keys_left(world, size):
    """The count is that of the requested revision, even if keys change in the meantime."""
    first = asked(world, all_keys(limit=size))
    behind, left, revision = first.kvs[-1].key + b"\0", KEYS - size, first.header.revision
    world.decided("/etcdserverpb.KV/DeleteRange", etcd.DeleteRangeRequest(key=b"k00300", range_end=b"k00400"))
    assert asked(world, etcd.RangeRequest(key=behind, range_end=b"l", limit=size)).count == left - 100
    while left > 0:
        found = asked(world, etcd.RangeRequest(key=behind, range_end=b"l", limit=size, revision=revision))
        assert (found.count, found.more, len(found.kvs)) == (left, left > size, min(left, size))
        behind, left = found.kvs[-1].key + b"\0", left - size


def test_later_pages_use_the_count_of_the_first(quick):
    behind = asked(quick, all_keys(limit=10)).kvs[-1].key + b"\0"
    quick.clock.run()
    assert asked(quick, etcd.RangeRequest(key=behind, range_end=b"l", limit=10)).count == KEYS - 10
    assert quick.host.scheduler._rows == ROWS_PER_CALL + 11


def test_a_page_without_a_count_costs_only_its_own_keys(quick):
    quick.clock.run()
    page = asked(quick, all_keys(limit=10), **{ranges.UNCOUNTED: "1"})
    assert (len(page.kvs), page.more, page.count) == (10, True, 0)
    assert quick.host.scheduler._rows == ROWS_PER_CALL + 11
    assert asked(quick, all_keys(limit=10)).count == KEYS, "this count was not cached"


def test_other_requests_are_served_between_two_pieces(world):
    waiting = [world.call(RANGE, all_keys(serializable=True)) for _ in range(2 * MAX_LONG_READS)]
    turns = 0
    while not all(waiting):
        one = world.call(RANGE, etcd.RangeRequest(key=b"k00001", serializable=True))
        world.clock.turn()
        world.deliver()
        assert one[0].status == 0
        turns += 1
    assert turns >= 2 * MAX_LONG_READS * (KEYS // ROWS_PER_TURN)


def test_many_ranges_at_once_share_a_turn(quick):
    """However many ranges arrive in one turn, the next request waits only for a few rows."""
    few = etcd.RangeRequest(key=b"k", range_end=b"k00100", serializable=True)
    asked = [quick.call(RANGE, few) for _ in range(50)]
    assert 0 < sum(map(len, asked)) <= ROWS_PER_TURN // 100 + 1
    turns = 0
    while not all(asked):
        quick.clock.turn()
        quick.deliver()
        turns += 1
    assert turns >= 45 * 100 // (ROWS_PER_TURN + 100) and {outcomes[0].status for outcomes in asked} == {0}


def test_new_ranges_do_not_stop_a_long_one(world):
    first = world.call(RANGE, all_keys(serializable=True))
    # Each piece is read and packed, and half of all turns are for new ranges.
    for _ in range(4 * MAX_LONG_READS * (KEYS // ROWS_PER_TURN + 1)):
        world.call(RANGE, all_keys(serializable=True))
        world.clock.turn()
        world.deliver()
    assert first and first[0].status == 0


def test_a_range_stops_when_its_client_disconnects(world):
    outcomes = world.call(RANGE, all_keys(serializable=True))
    world.clock.turn()
    world.server.lost("gone")
    world.clock.turn()
    world.clock.turn()
    assert not world.clock.soon and outcomes == []


@pytest.mark.parametrize("keys_only", [False, True])
def test_a_too_large_reply_is_refused_with_advice(world, monkeypatch, keys_only):
    monkeypatch.setattr(read_memory, "MAX_READ_BYTES", 2000)
    outcomes = world.call(RANGE, all_keys(serializable=True, keys_only=keys_only))
    while not outcomes:
        world.clock.turn()
        world.deliver()
    assert outcomes[0].status == Status.RESOURCE_EXHAUSTED and "ask with a limit" in outcomes[0].message
    assert len(asked(world, all_keys(limit=10)).kvs) == 10


def test_a_storage_error_during_a_range_stops_the_member(world):
    waiting = [world.call(RANGE, all_keys(serializable=True)) for _ in range(MAX_LONG_READS + 1)]
    damage = world.damage_state(StorageError("broken"))
    while not waiting[-1]:
        world.clock.turn()
        world.deliver()
    assert waiting[-1][0].message == "etcdserver: server stopped" and world.host.failed is damage
