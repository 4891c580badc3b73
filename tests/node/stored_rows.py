"""The rows that a node with an index stores, and the values that it serves."""

from __future__ import annotations

import pytest

from ostraka.database import commands as c
from ostraka.database.mvcc import decode_pair
from ostraka.database.rows.indexed import INDEX_SETTINGS
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node.basics.state_location import DESCRIPTORS, stored_descriptor
from ostraka.storage.rocks import store as rocks_store
from tests.virtual.inside import InspectedCluster, InspectedNode

KEYS = [b"a", b"b", b"c", b"d", b"e"]
OLD, NEW = dict.fromkeys(KEYS, b"0"), dict.fromkeys(KEYS, b"1")
EVERYTHING = {"key": b"\0", "range_end": b"\0"}


@pytest.fixture(autouse=True)
def with_index(monkeypatch):
    """Tables get an index at once. They have no cache, so each read needs the index or the store."""
    monkeypatch.setattr(rocks_store, "MISSES_BEFORE_INDEX", 0)
    monkeypatch.setattr(rocks_store, "INDEX_PAGES", 2)
    monkeypatch.setattr("ostraka.node.group.TABLE_CACHE_BYTES", 0)


def outdate(cluster: InspectedCluster) -> InspectedNode:
    """Store the values `OLD`, and put the values `NEW`. Returns the leader."""
    cluster.until(lambda: all(node.store.allows_stubs() for node in cluster.nodes.values()))  # The newest format.
    for pairs in (OLD, NEW):
        for key, value in pairs.items():
            cluster.do(c.Put(key, value))
        cluster.wait(0.1)
    leader = cluster.leader(DEFAULT_GROUP)
    assert values(stored(leader)) == OLD and INDEX_SETTINGS in stored(leader)
    return leader


def stored(node: InspectedNode, group: int = DEFAULT_GROUP) -> dict[bytes, bytes]:
    """A group's rows as they are in the store."""
    prefix = stored_descriptor(node.store.table(DESCRIPTORS), group).prefix(group)
    return dict(node.store.table(prefix).scan(b"", None))


def values(rows: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """The values of the keys in these rows."""
    return {key[1:]: decode_pair(row).value for key, row in rows.items() if key.startswith(b"c")}


def served(node: InspectedNode) -> dict[bytes, bytes]:
    """The values that a node serves. It reads each key alone, because scans refresh outdated copies."""
    return {pair.key: pair.value for key in KEYS for pair in node.default.query(c.Range(key)).kvs}
