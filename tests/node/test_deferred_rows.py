"""Deferred rows on a small cluster: pins, snapshots, flushes, restarts and idle members."""

from __future__ import annotations

import pytest

from ostraka.database import commands as c
from ostraka.database.rows import deferred
from ostraka.database.rows.deferred import FIRST_ORIGINAL
from ostraka.model.engine import Settings
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node.snapshots.state_location import DESCRIPTORS, stored_descriptor

from .small_cluster import Cluster, Node
from .stored_rows import NEW, OLD, served, stored, values


@pytest.fixture(autouse=True)
def one_row_per_commit(monkeypatch):
    monkeypatch.setattr(deferred, "ROWS_PER_COMMIT", 1)


def is_written(node: Node) -> bool:
    rows = stored(node)
    return values(rows) == NEW and FIRST_ORIGINAL not in rows


def defer(cluster: Cluster) -> Node:
    """Store the values `OLD`, and defer the values `NEW`. Returns the leader."""
    leader = cluster.leader(DEFAULT_GROUP)
    for pairs in (OLD, NEW):
        for key, value in pairs.items():
            cluster.do(c.Put(key, value))
        cluster.wait(0.1)  # Only a row that is in the store can be deferred.
    assert values(stored(leader)) == OLD and FIRST_ORIGINAL in stored(leader) and served(leader) == NEW
    return leader


def test_a_pin_has_the_newest_rows_and_no_extra_row():
    rows = dict(defer(Cluster()).default.pin().scan(b"", None))
    assert values(rows) == NEW and FIRST_ORIGINAL not in rows


def test_a_snapshot_for_another_member_has_the_newest_rows():
    """The table that replaces the member's old one defers rows, too."""
    cluster = Cluster(settings=Settings(tail=1, compact_every=1), segment_size=500)
    for _ in range(30):
        cluster.do(c.DeleteRange(b"none"))
    for node in cluster.nodes.values():
        node.host.flusher.flush(lambda: None)  # The logs are then compacted, so they can't fill an empty table.
    number = defer(cluster).number % 3 + 1
    node = cluster.start(number, cluster.kill(number).disk.files)
    cluster.until(lambda: stored_descriptor(node.store.table(DESCRIPTORS), DEFAULT_GROUP).generation)
    assert is_written(node)
    cluster.do(c.Put(b"a", b"2"))
    cluster.until(lambda: FIRST_ORIGINAL in stored(node), seconds=1)


def test_a_flush_begins_the_writing():
    cluster = Cluster()
    node = defer(cluster)
    cluster.wait(3)
    assert values(stored(node)) == OLD, "time alone writes no rows"
    node.host.flusher.flush(lambda: None)
    cluster.until(lambda: is_written(node), seconds=0.5)


def test_the_next_change_after_a_scan_begins_the_writing():
    cluster = Cluster()
    node = defer(cluster)
    assert {pair.key: pair.value for pair in node.default.query(c.Range(b"\0", b"\0")).kvs} == NEW
    cluster.do(c.DeleteRange(b"none"))
    cluster.until(lambda: is_written(node), seconds=0.5)


def test_a_restarted_member_finds_and_writes_the_rows():
    """The puts were flushed, so the log does not repeat them."""
    cluster = Cluster()
    number = defer(cluster).number % 3 + 1
    flushed = []
    cluster.nodes[number].host.flusher.flush(lambda: flushed.append(cluster.kill(number)))
    [killed] = cluster.until(lambda: flushed)
    assert values(stored(killed)) not in (OLD, NEW)
    node = cluster.start(number, killed.disk.files, killed.store)
    assert served(node) == NEW and is_written(node), "the rows are written before the member serves requests"


def test_the_groups_of_a_sharded_keyspace_defer_no_rows():
    cluster = Cluster()
    groups = cluster.create().groups
    for value in (b"0", b"1", b"2"):
        cluster.put(1, b"a", value)
    cluster.wait(0.1)
    tables = [stored(cluster.nodes[1], group) for group in groups]
    assert [values(rows)[b"a"] for rows in tables if b"ca" in rows] == [b"2"]
    assert not any(FIRST_ORIGINAL in rows for rows in tables)


def test_a_compaction_of_the_store_first_writes_the_deferred_rows():
    """Otherwise it would keep the old values on the disk."""
    leader = defer(Cluster())
    leader.host.flusher.compact(lambda failure: None)
    assert is_written(leader)
