"""The services of a member while a large deletion has hidden keys."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.database import commands as c
from ostraka.model.requests import Request
from ostraka.server.services.kv.deletions import DELETION_CHECK_INTERVAL
from ostraka.server.services.locks import election
from ostraka.server.tasks.key_count import KeyCount
from ostraka.server.tasks.sweeper import start_sweeper
from ostraka.translation.elections import OBSERVE
from ostraka.translation.refusals import TIMED_OUT
from tests.database.deletions.large_deletions import use_small_steps
from tests.node.in_memory import PatchableStore
from tests.server.scripted import REQUEST_TIMEOUT, World
from tests.server.services.kv.direct_calls import KV, do

KEYS = [b"k%03d" % number for number in range(700)]
ALL = {"key": b"k", "range_end": b"l"}


def in_one_entry(world, *commands):
    world.engine.apply_together([Request(c.encode(command)) for command in commands])


@pytest.fixture
def world(monkeypatch):
    use_small_steps(monkeypatch, rows_per_step=100)
    made = World()
    do(made, c.ClusterVersion(c.VERSION_12), c.Txn(success=tuple(c.Put(key, b"v") for key in KEYS)))
    return made


def finish(world):
    start_sweeper(world.host, world.group)
    world.settle()
    world.clock.pass_time(DELETION_CHECK_INTERVAL)
    world.settle()


def watch(world, **fields):
    request = etcd.WatchRequest(create_request=etcd.WatchCreateRequest(**fields))
    return world.stream("/etcdserverpb.Watch/Watch", request).heard


def count(world, **fields):
    return etcd.RangeResponse.FromString(world.settled(KV + "Range", etcd.RangeRequest(**ALL, **fields)).body).count


def test_reads_see_the_deletion_at_once_and_its_reply_follows(world):
    metric = KeyCount(world.member)
    assert count(world, count_only=True) == metric.value() == len(KEYS)
    outcomes = world.call(KV + "DeleteRange", etcd.DeleteRangeRequest(**ALL))
    do(world, c.Put(KEYS[500], b"again"), c.Sweep())
    for is_finished in (False, True):
        assert bool(outcomes) == is_finished
        assert [count(world, limit=1, revision=at) for at in (0, 2, 3, 4)] == [1, len(KEYS), 0, 1]
        parts = world.stream(KV + "RangeStream", etcd.RangeRequest(**ALL))
        parts.call.half_close()
        world.deliver()
        finish(world)
        assert [kv.version for part in parts.heard for kv in part.range_response.kvs] == [1]
    assert etcd.DeleteRangeResponse.FromString(outcomes[0].body).deleted == len(KEYS)
    assert metric.value() == 1


def test_without_further_entries_the_call_times_out(world):
    outcomes = world.call(KV + "DeleteRange", etcd.DeleteRangeRequest(**ALL))
    for _ in range(3):
        do(world, c.Sweep())
        world.clock.pass_time(REQUEST_TIMEOUT)
    world.deliver()
    assert not outcomes
    world.clock.pass_time(REQUEST_TIMEOUT)
    world.deliver()
    assert (outcomes[0].status, outcomes[0].message) == TIMED_OUT


def test_only_watches_of_hidden_keys_wait_and_they_get_one_response(world):
    inside, outside = watch(world, **ALL, prev_kv=True), watch(world, key=b"x")
    do(world, c.DeleteRange(**ALL), c.Put(b"x", b""), c.Put(KEYS[500], b"again"))
    late = watch(world, key=b"x", start_revision=1)
    world.settle()
    assert [len(each) for each in (inside, outside, late)] == [1, 2, 2]
    finish(world)
    _, deleted, put = inside
    assert sorted((each.kv.key, each.prev_kv.value) for each in deleted.events) == [(key, b"v") for key in KEYS]
    assert [each.kv.value for each in put.events] == [b"again"]


def previous_values(response):
    return sorted((each.prev_kv.key, each.prev_kv.value) for each in response.events)


@pytest.mark.parametrize("steps_in_its_entry", [0, 20])
def test_a_compaction_during_the_steps_takes_no_previous_value_from_a_watch(world, steps_in_its_entry):
    heard = watch(world, **ALL, prev_kv=True)
    in_one_entry(world, c.DeleteRange(**ALL), c.Compact(3), *[c.Sweep()] * steps_in_its_entry)
    do(world, c.Put(KEYS[500], b"again"), *[c.Sweep()] * 20)
    assert not world.group.query(c.ReadStatus()).is_sweeping
    assert previous_values(heard[1]) == [(key, b"v") for key in KEYS]
    assert not world.watch.pinned


def test_a_watch_that_waits_for_one_deletion_gets_the_previous_values_of_the_next(world):
    heard = watch(world, **ALL, prev_kv=True)
    do(world, c.DeleteRange(b"k", KEYS[100]))
    do(world, c.DeleteRange(**ALL), c.Sweep())
    do(world, c.Compact(4), *[c.Sweep()] * 20)
    assert previous_values(heard[1]) + previous_values(heard[2]) == [(key, b"v") for key in KEYS]


@pytest.mark.medium
@pytest.mark.parametrize("is_stepped", [True, False])
@pytest.mark.parametrize("compacted", [3, 4])
def test_a_compaction_while_a_watch_reads_a_long_revision(world, is_stepped, compacted):
    """The watch gets all previous values, or it ends because a later revision is compacted."""
    small = replace(world.watch.limits, history_changes=10, deliveries_per_turn=1, pending_bytes=1000)
    world.watch.limits = world.watch.watchers._limits = small
    heard, plain = watch(world, **ALL, prev_kv=True), watch(world, key=b"k", range_end=b"m")
    in_one_entry(world, c.DeleteRange(**ALL, prev_kv=not is_stepped))
    in_one_entry(world, c.Put(b"x", b""), *[c.Sweep()] * 10)
    for _ in range(5):
        world.clock.turn()
    do(world, c.Compact(compacted), *[c.Sweep()] * 10)
    assert len(plain[1].events) == len(KEYS)
    if compacted == 3:
        assert previous_values(heard[1]) == [(key, b"v") for key in KEYS]
    else:
        assert [(each.compact_revision, len(each.events)) for each in heard[1:]] == [(4, 0)]
    assert not world.watch.pinned


@pytest.mark.parametrize("cause", ["cancel", "stall", "snapshot", "stop"])
def test_no_view_stays_pinned_for_a_watch_that_does_not_read_the_deletion(world, monkeypatch, cause):
    watch(world, **ALL, prev_kv=True)
    do(world, c.DeleteRange(**ALL))
    [stream], [view] = world.watch.streams, world.watch.pinned.values()
    if cause == "cancel":
        stream.on_cancel()
    elif cause == "stall":
        monkeypatch.setattr(type(stream.call), "unsent", 1 << 30)
    elif cause == "snapshot":
        world.group.observers.clear()
    if cause == "stop":
        world.member.stop()
    else:
        do(world, *[c.Sweep()] * 20)
    if cause == "snapshot":
        for installed in world.group.on_installed:
            installed()
        world.settle()
    assert not world.watch.pinned
    with pytest.raises(AssertionError, match="released"):
        view.scan(b"", None)


def scans_of_views(world):
    """A list that gets the bounds of all scans in the store's later snapshots."""
    scans, view = [], world.store.view

    def counting_view():
        rows = PatchableStore(plain := view())
        rows.items = lambda *bounds: scans.append(bounds) or plain.items(*bounds)
        return rows

    world.store.view = counting_view
    return scans


def test_a_view_is_not_searched_for_rows_that_were_removed_before_it(world):
    """RocksDB would skip all removed rows after the missing one, for each key again."""
    scans = scans_of_views(world)
    do(world, c.DeleteRange(b"k", KEYS[500]), *[c.Sweep()] * 10, c.Compact(3), *[c.Sweep()] * 10)
    watch(world, **ALL, prev_kv=True)
    do(world, c.DeleteRange(**ALL))
    assert len(world.watch.pinned) == 1
    scans.clear()
    heard = watch(world, **ALL, prev_kv=True, start_revision=3)
    world.settle()
    assert len(heard[1].events) == 500 and not scans


@pytest.mark.parametrize("limit", ["revision_bytes", "previous_bytes"])
def test_a_watch_ends_at_a_revision_that_is_too_large(world, limit):
    small = replace(world.watch.limits, history_changes=10, batch_bytes=50, **{limit: 300})
    world.watch.limits = world.watch.watchers._limits = small
    everything, one = watch(world, **ALL, prev_kv=True), watch(world, key=KEYS[-1])
    do(world, c.DeleteRange(**ALL))
    finish(world)
    assert [(each.canceled, len(each.events)) for each in everything[1:] + one[1:]] == [(True, 0), (False, 1)]


def test_a_lock_is_free_as_soon_as_its_key_is_hidden(world):
    path = "/v3lockpb.Lock/Lock"
    do(world, c.LeaseGrant(1, 60), c.LeaseGrant(2, 60), c.Put(b"a", b"", 1))
    first, second = (world.call(path, METHODS[path].request(name=b"n", lease=lease)) for lease in (1, 2))
    world.settle()
    assert first and not second
    do(world, c.LeaseRevoke(1))
    assert world.group.query(c.ListDeletions()) and second[0].status == 0


def test_a_slow_observer_learns_that_the_key_of_the_leader_is_hidden(world, monkeypatch):
    do(world, c.LeaseGrant(1, 60), c.Put(b"a", b"", 1), c.Put(b"n/1", b"old", 1), c.Put(b"n/2", b"new"))
    stream = world.stream(OBSERVE, METHODS[OBSERVE].request(name=b"n"))
    world.settle()
    with monkeypatch.context() as slow:
        slow.setattr(election, "MAX_UNREAD_BYTES", -1)
        do(world, c.LeaseRevoke(1))
    do(world, c.Put(b"n/3", b"later"))
    assert [each.kv.value for each in stream.heard] == [b"old", b"new"]


def test_overlapping_watches_share_the_limits_of_a_turn_and_of_memory(world, monkeypatch):
    watchers, packed, pack = world.watch.watchers, [], world.watch.pack
    watchers._limits = replace(watchers._limits, history_changes=50, deliveries_per_turn=1, revision_bytes=20_000)
    world.watch.limits = watchers._limits
    monkeypatch.setattr(
        world.watch, "pack", lambda changes, kinds: packed.append(changes[0].key) or pack(changes, kinds)
    )
    heard = [watch(world, key=b"k", range_end=b"l%d" % number) for number in range(5)]
    do(world, c.DeleteRange(**ALL))
    start_sweeper(world.host, world.group)
    while world.engine.proposed or world.clock.soon:
        before = len(packed)
        world.engine.decide()
        world.clock.turn()
        world.deliver()
        assert len(packed) <= before + 1
    assert packed.count(KEYS[0]) > len(heard), "the events of all ranges were in memory together"
    assert all([event.kv.key for event in response.events] == KEYS for _, response in heard)


def test_removed_rows_of_the_history_are_not_searched_one_by_one(world):
    """In RocksDB, each such search would skip all other removed rows."""
    scans = scans_of_views(world)
    do(world, c.DeleteRange(**ALL), c.Compact(3))
    assert world.settled("/etcdserverpb.Maintenance/HashKV", etcd.HashKVRequest()).status == 0
    do(world, c.Put(b"other", b""), c.Txn(success=tuple(c.Put(key, b"v") for key in KEYS)), c.Compact(4))
    do(world, *[c.Sweep()] * 4)
    assert count(world, revision=4) == 0 and 0 < len(scans) < 10
