"""The rows that a node stores, and the values that it serves."""

from __future__ import annotations

from ostraka.database import commands as c
from ostraka.database.mvcc import decode_pair
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node.snapshots.state_location import DESCRIPTORS, stored_descriptor

from .small_cluster import Node

KEYS = [b"a", b"b", b"c", b"d", b"e"]
OLD, NEW = dict.fromkeys(KEYS, b"0"), dict.fromkeys(KEYS, b"1")


def stored(node: Node, group: int = DEFAULT_GROUP) -> dict[bytes, bytes]:
    """A group's rows as they are in the store."""
    prefix = stored_descriptor(node.store.table(DESCRIPTORS), group).prefix(group)
    return dict(node.store.table(prefix).scan(b"", None))


def values(rows: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """The values of the keys in these rows."""
    return {key[1:]: decode_pair(row).value for key, row in rows.items() if key.startswith(b"c")}


def served(node: Node) -> dict[bytes, bytes]:
    """The values that a node serves. It reads each key alone, because scans refresh outdated copies."""
    return {pair.key: pair.value for key in KEYS for pair in node.default.query(c.Range(key)).kvs}
