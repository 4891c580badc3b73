"""The services of a member whose table has an index: ranges, watches and defragmentation."""

from __future__ import annotations

from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.database import commands as c
from ostraka.database.rows import indexed
from ostraka.model.requests import Request
from ostraka.server.services.kv import ranges
from ostraka.server.services.watch.service import PATH as WATCH
from tests.node.stored_rows import EVERYTHING, KEYS, NEW, OLD, outdate, stored, values, with_index  # noqa: F401
from tests.server.scripted import Listening
from tests.server.services.maintenance_methods import DEFRAGMENT
from tests.stores import needs_rocksdb
from tests.virtual.calls import Port
from tests.virtual.inside import InspectedCluster, close_clusters  # noqa: F401

pytestmark = needs_rocksdb

RANGE = "/etcdserverpb.KV/Range"
OLD_REVISION = 1 + len(OLD)
"""The revision at which all keys have the values `OLD`."""


class IndexedWorld(Port):
    """A member whose stored rows are all outdated, and one client."""

    def __init__(self) -> None:
        cluster = InspectedCluster(members=1)
        self.leader = outdate(cluster)
        super().__init__(cluster, 1, "")

    def settle(self) -> None:
        self.wait(0.1)

    def reply(self, path: str, request: Any) -> Any:
        outcomes = self.call(path, request)
        self.settle()
        assert outcomes and outcomes[0].status == 0, outcomes
        return METHODS[path].response.FromString(outcomes[0].body)

    def watch_keys(self, **options: Any) -> Listening:
        listening = self.stream(WATCH, etcd.WatchRequest(create_request=etcd.WatchCreateRequest(**options)))
        self.settle()
        return listening


def changes(listening: Listening) -> list[tuple[bytes, bytes, bytes]]:
    """The previous key, the previous value and the new value of each event."""
    events = [event for response in listening.heard for event in response.events]
    return [(event.prev_kv.key, event.prev_kv.value, event.kv.value) for event in events]


@pytest.mark.medium
@pytest.mark.parametrize("rows_per_turn", [2, 250])
@pytest.mark.parametrize(
    ("revision", "expected"), [(0, NEW), (OLD_REVISION + 2, OLD | {b"a": b"1", b"b": b"1"}), (OLD_REVISION, OLD)]
)
def test_a_range_has_the_values_of_its_revision_and_refreshes_the_rows(revision, expected, rows_per_turn, monkeypatch):
    """The member is idle, so only the range can cause the commit."""
    monkeypatch.setattr(ranges, "ROWS_PER_TURN", rows_per_turn)
    world = IndexedWorld()
    applied = world.leader.default.applied
    found = world.reply(RANGE, etcd.RangeRequest(**EVERYTHING, revision=revision))
    assert {pair.key: pair.value for pair in found.kvs} == expected and found.count == len(KEYS)
    assert values(stored(world.leader)) == NEW and world.leader.default.applied == applied


def test_counts_follow_creations_and_deletions_but_not_overwrites():
    world = IndexedWorld()
    for command, count in ((c.Put(b"a"), 5), (c.Put(b"f"), 6), (c.DeleteRange(b"b"), 5), (c.Put(b"b"), 6)):
        world.cluster.do(command)
        for options in ({"count_only": True}, {"limit": 1}):
            assert world.reply(RANGE, etcd.RangeRequest(**EVERYTHING, **options)).count == count


@pytest.mark.medium
@pytest.mark.parametrize("other_range", [EVERYTHING, {"key": b"a"}], ids=["same range", "other range"])
def test_a_live_watcher_gets_the_previous_values(other_range):
    """An earlier watcher wants no previous values."""
    world = IndexedWorld()
    without, listening = world.watch_keys(**other_range), world.watch_keys(**EVERYTHING, prev_kv=True)
    in_txn = c.Txn(success=(c.Put(b"a", b"3"), c.Put(b"b", b"2")))
    for command in (c.Put(b"a", b"2"), in_txn, c.DeleteRange(b"c"), c.Put(b"c", b"2")):
        world.cluster.do(command)
        world.settle()
    assert changes(listening) == [
        (b"a", b"1", b"2"),
        (b"a", b"2", b"3"),
        (b"b", b"1", b"2"),
        (b"c", b"1", b""),
        (b"", b"", b"2"),
    ]
    assert changes(without)[:2] == [(b"", b"", b"2"), (b"", b"", b"3")]


def test_a_compaction_in_the_same_entry_takes_no_previous_value_from_a_watcher():
    world = IndexedWorld()
    listening, group = world.watch_keys(key=b"a", prev_kv=True), world.leader.default
    applied, revision = group.applied, group.query(c.ReadStatus()).revision
    for command in (c.Put(b"a", b"2"), c.Compact(revision + 1)):
        group.propose(Request(c.encode(command)), lambda *_: None)
    world.settle()
    assert group.applied == applied + 1 and group.query(c.ReadStatus()).compact_revision == revision + 1
    assert changes(listening) == [(b"a", b"1", b"2")]


def test_a_watcher_gets_the_previous_values_from_the_history_and_then_live():
    world = IndexedWorld()
    listening = world.watch_keys(key=b"a", prev_kv=True, start_revision=OLD_REVISION)
    world.cluster.do(c.Put(b"a", b"2"))
    world.settle()
    assert changes(listening) == [(b"a", b"0", b"1"), (b"a", b"1", b"2")]


def test_a_defragmentation_first_refreshes_all_rows(monkeypatch):
    monkeypatch.setattr(indexed, "MAX_REFRESHED_BYTES", 1)
    world, compacted = IndexedWorld(), []
    compact = world.leader.store.compact

    def record(done) -> None:
        compacted.append(values(stored(world.leader)))
        compact(done)

    monkeypatch.setattr(world.leader.store, "compact", record)
    world.reply(DEFRAGMENT, etcd.DefragmentRequest())
    assert compacted == [NEW]
