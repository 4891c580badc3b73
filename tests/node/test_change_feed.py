"""The changes of a sharded keyspace reach watches in order, once, and each transaction whole."""

from __future__ import annotations

import contextlib
import random

import pytest

from ostraka.database.commands import DeleteRange, Put, Txn
from ostraka.database.watches.watch import EventFilter, Watcher, Watchers, WatchLimits
from ostraka.database.watches.watch_index import interval_of
from ostraka.errors import Refused
from ostraka.model.ids import SECOND
from ostraka.node.keyspaces import change_feed
from ostraka.node.keyspaces.change_feed import ChangeFeed
from ostraka.sharding.commands import BeginMove, Drop, Prepare, Split, TxnId, Write
from ostraka.sharding.groups import shard
from ostraka.sharding.steps import Propose
from tests.database.dict_table import DictTable
from tests.node.small_cluster import Cluster
from tests.sharding.local_keyspace import KEYSPACE, LEFT, RIGHT, LocalKeyspace

KEYS = (b"a", b"b", b"x", b"z")


class Feed:
    """A feed, and what it has published. Changes that are only in the history are read from there."""

    def __init__(self, clock, groups) -> None:
        self.events: list[tuple[int, bytes, object, object]] = []
        self.revisions: list[int] = []  # Up to which the changes were complete.
        self.restarts = -1
        self.feed = None
        self.feed = ChangeFeed(clock, KEYSPACE, groups, self.publish, self.restart)
        self.events.clear()

    def publish(self, changes, revision):
        self.events += [(each.revision, each.key, each.old, each.new) for each in changes]
        self.revisions.append(revision)

    def restart(self, revision):
        self.restarts += 1
        if self.feed is not None:
            first = self.revisions[-1] + 1
            while first <= revision:
                page = self.feed.read_history(first, 3, 1 << 20)
                self.publish(page.changes, page.upto)
                first = page.upto + 1
        self.revisions.append(revision)


def write(local, dice, value):
    """A random write: of one key, of a range in one or two groups, or of two keys."""
    first, second = dice.sample(KEYS, 2)
    match dice.randrange(3):
        case 0:
            return local.coordinator.execute(Put(first, value))
        case 1:
            return local.coordinator.execute(DeleteRange(first, second))
        case _:
            writes = [Write(first, value, 0), Write(second, value, 0)]
            return local.coordinator.commit(clock(local), (), writes, dice.randbytes(16))


def change_ranges(local, dice):
    """Split a range, or begin to move one to the other group."""
    owned = dice.choice(local.run(local.coordinator.snapshot()).ranges)
    to = LEFT if owned.owners[-1][1] == RIGHT else RIGHT
    command = Split(dice.choice(KEYS)) if dice.random() < 0.5 else BeginMove(owned.start, owned.epoch, to)
    with contextlib.suppress(Refused):
        local.run(local.coordinator.change_ranges(command))
    local.start(local.coordinator.tidy())


def stir(local, dice, rounds):
    """Run random writes, up to four at a time, while ranges are split and moved."""
    for number in range(rounds):
        if dice.random() < 0.2:
            change_ranges(local, dice)
        started = [local.start(write(local, dice, b"%d" % number)) for _ in range(dice.randrange(1, 5))]
        local.finish(*started)
    local.advance(SECOND)


def clock(local):
    return local.run(local.coordinator.snapshot()).timestamp


@pytest.mark.parametrize("seed", range(5))
def test_changes_come_in_order_once_and_whole(seed, monkeypatch):
    dice = random.Random(seed)
    monkeypatch.setattr(change_feed, "MAX_WAITING_BYTES", dice.choice([1000, 1 << 20]))
    local = LocalKeyspace()
    stir(local, dice, 5)
    feed = Feed(local.clock, local.groups)
    begun = feed.revisions[-1]
    stir(local, dice, 40)
    assert feed.revisions == sorted(feed.revisions) and feed.revisions[-1] == clock(local)
    revisions = [revision for revision, *_ in feed.events]
    assert revisions == sorted(revisions)
    expected = feed.feed.read_history(begun + 1, 10_000, 1 << 30)
    assert {each[:2] for each in feed.events} == {(each.revision, each.key) for each in expected.changes}
    assert len(feed.events) == len(expected.changes) > 40
    now = {}
    for _, key, old, new in feed.events:  # With few waiting changes, they come from the history, without old values.
        assert key not in now or old is None or old == now[key]
        now[key] = new


def test_the_changes_of_a_transaction_have_the_order_of_its_operations():
    local, keys = LocalKeyspace(), [b"z", b"a", b"y"]
    feed = Feed(local.clock, local.groups)
    local.run(local.coordinator.execute(Txn((), tuple(map(Put, keys)))))
    local.advance(SECOND)
    assert [each[1] for each in feed.events] == [each.key for each in feed.feed.read_history(1, 1, 1).changes] == keys


class Replica:
    """Another member's replica of a group. It applies the group's log when the test says so."""

    def __init__(self, group, log) -> None:
        self.id, self.log, self.applied, self.table = group.id, log, 0, DictTable()
        self.machine = group._make_machine(self.table)
        self.observers, self.on_installed = [], []

    def query(self, query):
        return self.machine.read(query, self.table)

    def advance(self, count, by_snapshot=False):
        entries, self.log = self.log[:count], self.log[count:]
        for entry in entries:
            outcome, self.applied = self.machine.apply(entry, self.table), entry.index
            for observer in () if by_snapshot else self.observers:
                observer(entry, outcome)
        for installed in self.on_installed if by_snapshot else ():
            installed()


class WatchOfAll:
    """A member's first watch, of all keys with their previous values."""

    full = False

    def __init__(self, clock, replicas, start) -> None:
        self.events, self.watchers = [], Watchers(self, 0, WatchLimits(history_changes=3))
        self.feed = ChangeFeed(clock, KEYSPACE, replicas, self.publish, self.watchers.replace_state)
        self.previous_value = self.feed.previous_value
        self.watchers.add(Watcher(interval_of(b"\0", b"\0"), EventFilter(prev_kv=True), start, 0, self))

    def publish(self, changes, revision):
        self.watchers.add_changes(changes)
        self.watchers.revision = revision

    def read_history(self, first):
        return self.feed.read_history(first, 3, 1 << 20, self.watchers.wanted_keys)

    def deliver(self, watcher, batch):
        self.events += [(each.revision, each.key, each.old, each.new) for each in batch.changes]
        return 1


@pytest.fixture(scope="module")
def history():
    """A keyspace after a compaction, writes and moves; its logs; and its changes since the compaction."""
    dice, local = random.Random(1), LocalKeyspace()
    logs, changes = {number: [] for number in local.groups}, []
    for number, group in local.groups.items():
        group.observers.append(lambda entry, outcome, log=logs[number]: log.append(entry))
        group.observers.append(lambda entry, outcome: changes.extend(outcome.changes))
    stir(local, dice, 3)
    compacted = clock(local)
    local.run(local.coordinator.compact(compacted))
    for _ in range(6):
        stir(local, dice, 8)
        for _ in range(3):  # Former owners drop their copies.
            local.advance(40 * SECOND)
            local.run(local.coordinator.tidy())
    assert Drop in local.kinds()
    later = [(each.revision, each.key, each.old, each.new) for each in changes if each.revision > compacted]
    return local, logs, compacted, sorted(later, key=lambda event: event[:2])


@pytest.mark.parametrize("seed", range(40))
def test_a_watch_gets_each_change_with_its_previous_value_however_the_groups_lag(history, seed, monkeypatch):
    local, logs, compacted, expected = history
    dice = random.Random(seed)
    monkeypatch.setattr(change_feed, "MAX_WAITING_BYTES", dice.choice([1000, 1 << 20]))
    replicas = {number: Replica(group, logs[number]) for number, group in local.groups.items()}
    for replica in replicas.values():
        replica.advance(dice.choice([0, 20, 100, 1000]))
    watch, snapshots = WatchOfAll(local.clock, replicas, compacted + 1), dice.choice([0, 0.1])
    while True:
        local.clock.run()
        assert watch.feed._waiting_bytes <= change_feed.MAX_WAITING_BYTES
        while watch.watchers.turn():
            pass
        if not (behind := [each for each in replicas.values() if each.log]):
            break
        dice.choice(behind).advance(dice.choice([1, 1, 5, 60]), dice.random() < snapshots)
    assert [event[0] for event in watch.events] == [event[0] for event in expected]
    assert sorted(watch.events, key=lambda event: event[:2]) == expected


@pytest.mark.parametrize(("key", "start", "to"), [(b"a", b"", RIGHT), (b"z", b"m", LEFT)])
def test_previous_values_after_a_move_come_from_the_new_owner(key, start, to):
    local = LocalKeyspace()
    local.run(local.coordinator.execute(Put(key, b"1")))
    local.run(local.coordinator.change_ranges(BeginMove(start, 1, to)))
    local.run(local.coordinator.tidy())
    local.advance(SECOND)
    *_, last = [local.run(local.coordinator.execute(Put(key, value))).revision for value in (b"2", b"3")]
    local.advance(SECOND)
    watch = WatchOfAll(local.clock, local.groups, last)
    watch.watchers.turn()
    assert [(old.value, new.value) for *_, old, new in watch.events] == [(b"2", b"3")]


@pytest.mark.parametrize("kept_bytes", [0, 1 << 20], ids=["from the history", "from memory"])
def test_a_key_that_is_deleted_and_put_in_one_transaction_has_both_events(kept_bytes, monkeypatch):
    monkeypatch.setattr(shard, "MAX_ENTRY_PREVIOUS_BYTES", kept_bytes)
    local = LocalKeyspace()
    first = local.run(local.coordinator.execute(Put(b"z", b"1"))).revision
    local.advance(SECOND)
    watch = WatchOfAll(local.clock, local.groups, first + 1)
    local.run(local.coordinator.execute(Txn((), (DeleteRange(b"y", b"\0"), Put(b"z", b"2")))))
    local.advance(SECOND)
    watch.watchers.turn()
    assert [(old and old.value, new and new.value) for *_, old, new in watch.events] == [(b"1", None), (None, b"2")]


def test_an_undecided_transaction_delays_no_other_and_a_committed_one_all_later_ones():
    local = LocalKeyspace()
    feed = Feed(local.clock, local.groups)
    txn = TxnId(clock(local), 9, 9, 9)

    def lock():
        yield Propose(LEFT, Prepare(txn, txn.start, (), (Write(b"a", b"1", 0),)))

    local.run(lock())
    done = local.run(local.coordinator.execute(Put(b"z", b"2")))
    local.clock.run()
    assert [each[:2] for each in feed.events] in ([], [(done.revision, b"z")])
    local.advance(SECOND // 10)
    assert [each[:2] for each in feed.events] == [(done.revision, b"z")]


@pytest.mark.parametrize("seed", range(3))
def test_all_members_publish_the_same_changes_also_after_a_partition(seed):
    dice = random.Random(seed)
    cluster = Cluster()
    cluster.create(data_groups=2)
    feeds = [Feed(cluster.loop, node.keyspaces.get("orders").groups) for node in cluster.nodes.values()]
    cut_off = cluster.nodes[dice.choice([1, 2, 3])]
    for number in range(45):
        if number == 15:
            cluster.disconnect(cut_off.number)
        if number == 30:
            cluster.connect(cut_off.number)
        node = dice.choice([each for each in cluster.nodes.values() if each is not cut_off or not 15 <= number < 30])
        coordinator = node.keyspaces.get("orders").coordinator
        writes = [Write(key, b"%d" % number, 0) for key in dice.sample(KEYS, 2)]
        start = cluster.run(node.number, coordinator.snapshot()).timestamp
        cluster.run(node.number, coordinator.commit(start, (), writes, dice.randbytes(16)))
    cluster.wait(5)
    first, second, third = [[each[:2] for each in feed.events] for feed in feeds]
    assert first == second == third and len(first) == 90
    assert first == sorted(first, key=lambda event: event[0])
