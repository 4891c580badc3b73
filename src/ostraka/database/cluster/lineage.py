"""The lineage of the catalog as a chain of hashes, and the nodes whose lineage has forked from it.

The row `zi` holds the present `Lineage`, and a row `zi` and a number the hash after that change. A row `zd` and an id
holds a forked `Node`. The row `zirecovered` lists the clusters from which this one was recovered.
(docs/decisions/0040-a-cluster-knows-its-lineage.md)
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from hashlib import blake2b
from typing import Final, Protocol

import msgspec

from ostraka.database import layout
from ostraka.database.cluster.members import known_members
from ostraka.database.commands import Command, Done, Node, SetForked
from ostraka.database.digest import TrackedTable
from ostraka.model.ids import NodeId
from ostraka.model.lineage import MAX_RECOVERIES, Lineage
from ostraka.model.machine import Table
from ostraka.model.requests import Entry, Kind

MAX_HASHES = 10_000
"""The number of changes whose hashes are kept."""

LINEAGE_KEY: Final[bytes] = layout.LINEAGE

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Lineage).decode
_decode_node: Final = msgspec.msgpack.Decoder(Node).decode


class CatalogView(Protocol):
    """A table, or the rows of a whole catalog."""

    def get(self, key: bytes, /) -> bytes | None: ...


class Relation(Enum):
    """The relation of another lineage to a catalog."""

    CONTAINED = auto()  # The catalog has all its changes.
    AHEAD = auto()  # It has more changes. The catalog lags, or has lost them.
    FORKED = auto()  # Both have changes that the other one lacks.
    FOREIGN = auto()  # It comes from another bootstrap, restore or recovery.


def current(catalog: CatalogView) -> Lineage:
    row = catalog.get(LINEAGE_KEY)
    return Lineage() if row is None else _decode(row)


def compare(catalog: CatalogView, other: Lineage) -> Relation:
    """Compare a lineage with the catalog's. For one that is older than all kept hashes, only the identity counts."""
    own = current(catalog)
    if own.identity and other.identity and own.identity != other.identity:
        return Relation.FOREIGN
    if other.changes > own.changes:
        return Relation.AHEAD
    row = catalog.get(_hash_key(max(other.changes, 0)))
    return Relation.CONTAINED if row is None or row == _encode(other.hash) else Relation.FORKED


def begin(table: TrackedTable) -> bool:
    """Give the catalog its identity, if it has none and a member is registered. Returns True if it did.

    Members that are restored one by one can't draw a common number. But each draws the id of its disk.
    """
    disks = [registration.disk for registration in known_members(table.table).registrations]
    if not disks or current(table.table).identity:
        return False
    _put(table, Lineage(_hash(disks), 1, _hash(disks)))
    return True


def extend(table: TrackedTable, entry: Entry, changes: Sequence[Command]) -> None:
    """Add an entry to the lineage if it has changed the catalog. `changes`: its notices with `Affects.LINEAGE`."""
    if (changes or entry.kind is Kind.MEMBERS) and (last := current(table.table)).identity:
        # A keyspace that is created again after a restore is another one. Process incarnations tell them apart.
        content = last, entry.index, entry.stamp, entry.members, [batch.life for batch in entry.batches], changes
        _put(table, Lineage(last.identity, last.changes + 1, _hash(content)))


def recovered_from(catalog: CatalogView) -> tuple[int, ...]:
    """The ids of the clusters from which `ostraka recover` has made this one, the newest first."""
    row = catalog.get(layout.RECOVERED_FROM)
    return () if row is None else msgspec.msgpack.decode(row, type=tuple[int, ...])


def begin_recovered(table: Table, clusters: Sequence[int]) -> None:
    """Store `recovered_from` in a first state. No command reads or changes it, so it needs no command version."""
    table.put(layout.RECOVERED_FROM, _encode(clusters[:MAX_RECOVERIES]))


def forked_nodes(table: Table) -> dict[NodeId, Node]:
    """The nodes that have changes which this catalog lacks, also removed ones. Only ids and names are known."""
    return {node.id: node for node in [_decode_node(row) for _, row in table.scan(*layout.span(layout.FORKED_NODES))]}


def set_forked(table: TrackedTable, command: SetForked) -> Done:
    key = layout.FORKED_NODES + command.id.to_bytes(8, "big")
    if command.is_forked:
        table.put(key, _encode(Node(command.id, command.name, (), (), "", command.id)))
    elif table.get(key) is not None:
        table.delete(key)
    return Done()


def _put(table: TrackedTable, lineage: Lineage) -> None:
    table.put(LINEAGE_KEY, _encode(lineage))
    table.put(_hash_key(lineage.changes), _encode(lineage.hash))
    if lineage.changes > MAX_HASHES:
        table.delete(_hash_key(lineage.changes - MAX_HASHES))


def _hash_key(change: int) -> bytes:
    return LINEAGE_KEY + change.to_bytes(8, "big")


def _hash(content: object) -> int:
    return int.from_bytes(blake2b(_encode(content), digest_size=8).digest(), "big") or 1
