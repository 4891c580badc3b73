"""Watches of a sharded keyspace get each change once, in order, and ask only the groups that have it."""

import random
from contextlib import suppress

import pytest

from ostraka.database import commands as c
from ostraka.database.mvcc import UNREAD
from ostraka.database.watches.watch import EventFilter, Watcher, Watchers, WatchLimits
from ostraka.database.watches.watch_index import interval_of
from ostraka.errors import Refused
from ostraka.node.sharding.changes import feed, sources
from ostraka.sharding.commands import BeginMove, Decide
from ostraka.sharding.groups import changes, shard
from ostraka.sharding.permissions import permitted, require
from ostraka.sharding.steps import Propose
from tests.conftest import replaces_compiled_code

from .held_lock import LOCK, TXN
from .spread import LEDGER, MIDDLE, NODES, RIGHT, step

pytestmark = pytest.mark.medium


class Watches:
    """The watches of one node."""

    full, permissions = False, 0

    def __init__(self, cluster, node=5):
        self.cluster, self.keyspace, self.events = cluster, cluster.at(node), {}
        self.clock = cluster.nodes[node].host.clock
        self.watchers = Watchers(self, 0, WatchLimits())
        self.feed = feed.ChangeFeed(
            cluster.at(node), self.watchers, self.schedule, lambda: self.permissions, lambda: self.watchers.count > 0
        )
        self.previous_value = self.feed.previous_value

    def watch(self, key, end=b"", start=0):
        """Returns the list of its events, each as revision, key, previous value and new value."""
        watcher = Watcher(interval_of(key, end), EventFilter(prev_kv=True), start, self.keyspace.revision, self)
        self.events[watcher] = []
        self.watchers.add(watcher)
        self.feed.advance()
        self.clock.call_soon(self.turn)
        return self.events[watcher]

    def turn(self):
        while self.watchers.turn():
            pass

    def schedule(self):
        self.clock.call_soon(self.turn)

    def read_history(self, first):
        return self.feed.read_history(first, 3, 1 << 20)

    def deliver(self, watcher, batch):
        if self.full:
            return None
        self.events[watcher] += [
            (e.revision, e.key, "unread" if e.old is UNREAD else e.old and e.old.value, e.new and e.new.value)
            for e in batch.changes
        ]
        return 1

    def compacted(self, watcher, revision):
        self.events[watcher].append(f"compacted at {revision}")


@pytest.mark.slow
@pytest.mark.parametrize(("node", "page_bytes", "intervals"), [(5, 1, 256), (5, 1 << 18, 2), (3, 5000, 256)])
def test_moves_and_lagging_replicas_neither_lose_nor_repeat_an_event(cluster, monkeypatch, node, page_bytes, intervals):
    monkeypatch.setattr(sources, "MAX_PAGE_BYTES", page_bytes)
    monkeypatch.setattr(feed, "MAX_INTERVALS", intervals)
    rng, watches, coordinator = random.Random(page_bytes), Watches(cluster, node), cluster.at(4).coordinator
    first, values, expected, found = cluster.at(5).revision + 1, dict.fromkeys((b"a", b"k", b"x"), b"0"), [], []
    if node == 5:
        cluster.replace(MIDDLE, 5, 1, 4)
    for number in range(60):
        if number % 10 == 0:
            start = rng.choice([b"a", b"k", b"x"])
            found.append((start, watches.watch(start, b"z", first)))
            owned = rng.choice(cluster.run(4, coordinator.snapshot()).ranges)
            with suppress(Refused):
                cluster.run(4, coordinator.change_ranges(BeginMove(owned.start, owned.epoch, rng.choice([*NODES]))))
        if node == 3 and number % 7 == 0:  # It has all replicas. One of them lags, or none.
            cluster.frames.deaf_groups[3] = {rng.choice([LEDGER, MIDDLE, 0] if number < 50 else [0])}
        new = {key: None if values[key] and rng.random() < 0.3 else b"%d" % number for key in rng.sample([*values], 2)}
        writes = tuple(c.DeleteRange(key) if value is None else c.Put(key, value) for key, value in new.items())
        revision = cluster.run(4, coordinator.execute(c.Txn((), writes))).revision
        expected += [(revision, key, values[key], new[key]) for key in new]
        values |= new
        cluster.pause(rng.choice([0, 0, 300]))
    cluster.wait(2)
    assert sum(len(each.owners) - 1 for each in cluster.at(1).ledger.last_snapshot().ranges) >= 2
    for start, events in found:
        assert events == [each for each in expected if each[1] >= start]


def count_reads(monkeypatch):
    """Returns a list that gets the number of changes of each page that a replica reads."""
    read_changes, sizes = shard.read_changes, []

    def read_and_count(*arguments):
        found = read_changes(*arguments)
        sizes.append(len(found[0]))
        return found

    monkeypatch.setattr(shard, "read_changes", read_and_count)
    return sizes


@pytest.mark.slow
@pytest.mark.parametrize("delay", ["link", "client", "start", "client beyond the memory"])
@replaces_compiled_code
def test_each_change_travels_once(cluster, monkeypatch, delay):
    monkeypatch.setattr(sources, "MAX_PAGE_BYTES", 3 * changes.ROW_BYTES)
    monkeypatch.setattr(feed, "MAX_RECENT_BYTES", 3000 if "memory" in delay else 1 << 20)
    watches, sizes = Watches(cluster), count_reads(monkeypatch)
    events = None if delay == "start" else watches.watch(b"a", b"z")
    watches.full, cluster.frames.hold = "client" in delay, lambda sender, to, frame: to == 5 and delay == "link"
    revisions = [cluster.put(1, bytes([key]), b"1").revision for key in b"kkkakkkx" * 3]
    events = watches.watch(b"a", b"z", revisions[0]) if events is None else events
    cluster.frames.release()
    cluster.pause(100)
    watches.full = False
    watches.watchers.resume(watches)
    watches.watchers.turn()
    assert delay != "client" or len(events) == 24, "one page in each turn would never catch up with busy writers"
    watches.schedule()
    cluster.wait(1)
    assert [each[0] for each in events] == revisions
    assert sum(sizes) > len(events) if "memory" in delay else sum(sizes) == len(events)


@pytest.mark.parametrize("intervals", [0, 256])
def test_watches_of_a_silent_group_wait_alone_and_miss_nothing(cluster, monkeypatch, intervals):
    monkeypatch.setattr(feed, "MAX_INTERVALS", intervals)
    monkeypatch.setattr(feed, "MAX_HISTORY_INTERVALS", intervals)
    watches = Watches(cluster)
    beside, inside = watches.watch(b"a"), watches.watch(b"a", b"z")
    servers = [cluster.nodes[node].host.links.calls.servers for node in NODES[RIGHT]]
    with monkeypatch.context() as outage:
        for each in servers:
            outage.delitem(each, RIGHT)
        revisions = [cluster.put(1, key, b"1").revision for key in (b"x", b"a")]
        cluster.pause(1200)
        late_beside, late_inside = [watches.watch(b"a", end, revisions[0]) for end in (b"", b"z")]
        revisions += [cluster.put(1, key, b"2").revision for key in (b"x", b"a")]
        cluster.pause(100)
        assert [each[0] for each in beside] == revisions[1::2] and late_beside == beside and not inside + late_inside
    cluster.wait(1)
    assert [each[0] for each in inside] == revisions and late_inside == inside and not watches.watchers.slow_count


def test_a_new_watch_at_a_compacted_revision_is_not_served_from_memory(cluster):
    watches = Watches(cluster)
    watches.watch(b"k")
    watches.full = True
    first, last = [cluster.put(1, b"k", value).revision for value in (b"1", b"2")]
    cluster.run(1, cluster.at(1).coordinator.compact(last))
    watches.full = False
    late = watches.watch(b"k", start=first)
    cluster.pause(100)
    assert late == [f"compacted at {last}"]


@pytest.mark.slow
@pytest.mark.parametrize("is_live", [True, False])
def test_the_events_of_a_transaction_have_the_order_of_its_operations(cluster, is_live):
    watches = Watches(cluster, 3)
    events = watches.watch(b"a", b"z") if is_live else None
    written = c.Txn((), (c.DeleteRange(b"x", b"\0"), c.Put(b"a", b"1"), c.Put(b"x", b"2")))
    revision = cluster.run(1, cluster.at(1).coordinator.execute(written)).revision
    events = events if is_live else watches.watch(b"a", b"z", revision)
    cluster.pause(100)
    assert [each[1:] for each in events] == [(b"x", b"0", None), (b"a", b"0", b"1"), (b"x", None, b"2")]


def test_only_groups_with_watched_changes_are_asked_and_the_revision_still_advances(cluster):
    watches = Watches(cluster)
    all_events = [watches.watch(b"k") for _ in range(20)]
    cluster.pause(20)
    cluster.put(1, b"k", b"1")
    cluster.pause(100)
    assert all(len(each) == 1 for each in all_events)
    groups = [group for group, _ in cluster.steps_of(5)]
    assert groups.count(MIDDLE) <= 5 and RIGHT not in groups
    cluster.calls.clear()
    revision = cluster.put(1, b"x", b"1").revision
    cluster.pause(20)
    assert {group for group, _ in cluster.steps_of(5)} == {LEDGER} and watches.watchers.revision >= revision
    for watcher in watches.events:
        watches.watchers.remove(watcher)
    cluster.wait(2)
    cluster.calls.clear()
    cluster.wait(2)
    assert not cluster.steps_of(5), "without watches, the feed sleeps"


def test_a_commit_that_raises_no_needed_entry_is_not_missed(cluster):
    events = Watches(cluster).watch(b"h", b"p")
    prepared = cluster.run(2, step(LOCK))
    cluster.put(2, b"m", b"1")
    cluster.pause(50)
    assert len(events) == 1, "an undecided transaction delays no other"
    cluster.run(1, step(Propose(LEDGER, Decide(TXN, ((MIDDLE, prepared.index),)))))
    cluster.pause(200)
    assert [each[3] for each in events] == [b"1", b"locked"]


def test_a_watch_that_begins_during_a_read_gets_its_changes(cluster):
    watches = Watches(cluster)
    watches.watch(b"k")
    cluster.pause(20)
    cluster.frames.hold = lambda sender, to, frame: (sender, to) == (2, 5)
    both = c.Txn((), (c.Put(b"k", b"1"), c.Put(b"x", b"1")))
    revision = cluster.run(1, cluster.at(1).coordinator.execute(both)).revision
    cluster.pause(20)
    events = watches.watch(b"x", start=revision)
    cluster.frames.release()
    cluster.pause(100)
    assert events == [(revision, b"x", b"0", b"1")]


@pytest.mark.slow
def test_watches_that_resume_one_after_the_other_do_not_fetch_the_history_of_all_keys(cluster, monkeypatch):
    monkeypatch.setattr(sources, "MAX_PAGE_BYTES", 3 * changes.ROW_BYTES)
    first, *_, last = [cluster.put(1, key, b"1").revision for key in [b"k", *[b"m", b"x"] * 20, b"l"]]
    watches = Watches(cluster)
    watches.watch(b"a")
    cluster.wait(1)
    sizes, cluster.frames.hold = count_reads(monkeypatch), lambda sender, to, frame: to == 5
    early = watches.watch(b"k", start=first)
    cluster.pause(20)
    late = watches.watch(b"l", start=first)
    cluster.frames.release()
    cluster.wait(1)
    assert [each[0] for each in early + late] == [first, last] and sum(sizes) < 15


def test_events_wait_for_the_newest_permissions(cluster):
    watches = Watches(cluster)
    events = watches.watch(b"k")
    cluster.run(1, require(LEDGER, 7))
    cluster.run(1, permitted(LEDGER, 7, cluster.at(1).coordinator.execute(c.Put(b"k", b"1"))))
    cluster.pause(200)
    assert not events
    watches.permissions = 7
    cluster.pause(200)
    assert len(events) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("moves", "seconds"), [(False, 0), (True, 3), (False, 7)])
def test_a_compaction_ends_only_the_watches_of_a_node_that_is_seconds_behind(cluster, moves, seconds):
    watches, coordinator = Watches(cluster), cluster.at(1).coordinator
    events = watches.watch(b"k")
    cluster.pause(20)
    cluster.frames.hold = lambda sender, to, frame: to == 5
    first, last = [cluster.put(1, b"k", value).revision for value in (b"1", b"2")]
    cluster.run(1, coordinator.compact(last))
    if moves:
        cluster.run(1, coordinator.change_ranges(BeginMove(b"h", 1, RIGHT)))
    cluster.wait(seconds)
    cluster.frames.release()
    cluster.wait(1)
    late = watches.watch(b"k", start=first)
    cluster.pause(100)
    assert late == [f"compacted at {last}"]
    assert events == (late if seconds == 7 else [(first, b"k", b"0", b"1"), (last, b"k", b"1", b"2")])


@replaces_compiled_code
def test_an_omitted_previous_value_is_not_taken_for_an_empty_one(cluster, monkeypatch):
    monkeypatch.setattr(changes, "MAX_PREVIOUS_BYTES", -1)
    events = Watches(cluster).watch(b"k")
    revision = cluster.put(1, b"k", b"1").revision
    cluster.pause(100)
    assert events == [(revision, b"k", "unread", b"1")]


def put_many(cluster, value):
    """Write 30 keys in each of two groups at one revision. Returns the revision and the keys."""
    keys = [b"%c%02d" % (letter, number) for number in range(30) for letter in b"kx"]
    written = c.Txn((), tuple(c.Put(key, value) for key in keys))
    return cluster.run(1, cluster.at(1).coordinator.execute(written)).revision, keys


@pytest.mark.slow
@pytest.mark.parametrize("is_live", [True, False])
@replaces_compiled_code
def test_a_large_revision_is_read_in_parts_that_outlast_the_time_limit_of_a_round(cluster, monkeypatch, is_live):
    monkeypatch.setattr(sources, "MAX_PAGE_BYTES", changes.ROW_BYTES)
    watches, sizes = Watches(cluster), count_reads(monkeypatch)
    before, _ = put_many(cluster, b"old")
    events = watches.watch(b"k", b"z", before + 1) if is_live else None
    cluster.pause(100)
    cluster.frames.hold = lambda sender, to, frame: to == 5
    revision, keys = put_many(cluster, b"new")
    events = events if is_live else watches.watch(b"k", b"z", revision)
    for _ in range(120):  # Each answer takes so long that one round gets only some of the 60 parts.
        cluster.pause(600)
        held, cluster.frames.held = cluster.frames.held, []
        for send in held:
            send()
    assert events == [(revision, key, b"old", b"new") for key in keys] and max(sizes) == 2


@replaces_compiled_code
def test_the_previous_values_of_a_revision_are_limited_in_all_its_parts_together(cluster, monkeypatch):
    monkeypatch.setattr(sources, "MAX_PAGE_BYTES", changes.ROW_BYTES)
    monkeypatch.setattr(changes, "MAX_PREVIOUS_BYTES", 9 * len(b"old"))
    before, _ = put_many(cluster, b"old")
    events = Watches(cluster).watch(b"k", b"l", before + 1)
    cluster.pause(100)
    put_many(cluster, b"new")
    cluster.pause(500)
    assert [previous for _, _, previous, _ in events] == [b"old"] * 10 + ["unread"] * 20
