"""The rows that place the groups of keyspaces on nodes.

A row `zp` and a group's id holds its `Placement`, and a row `zq` and a keyspace's number its `KeyspaceSettings`. The
row `zp` holds the version of all placements, and the row `zq` the full nodes.

Replies are stored and compared between members, so the text of an error must not change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from ostraka.database import layout
from ostraka.database.cluster import nodes
from ostraka.database.commands import (
    BeginPlacement,
    Code,
    Done,
    EndPlacement,
    Failure,
    Keyspace,
    NodeState,
    SetFullNodes,
)
from ostraka.database.digest import TrackedTable
from ostraka.model.ids import GroupId, NodeId
from ostraka.model.machine import Table, TableView
from ostraka.model.placement import (
    OPTIONAL_SETTINGS,
    KeyspaceSettings,
    PlacedReplica,
    Placement,
    Placements,
    ReplicaState,
)

OUTDATED: Final = Failure(
    Code.UNAVAILABLE, "ostraka: the nodes or their replicas have just changed: try again; nothing was done"
)

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Placement).decode
_decode_settings: Final = msgspec.msgpack.Decoder(KeyspaceSettings).decode
_decode_nodes: Final = msgspec.msgpack.Decoder(tuple[NodeId, ...]).decode


def known(table: TableView) -> Placements:
    """All placements, in the order of ids."""
    group_rows = table.scan(_key(layout.PLACEMENTS, 0), layout.end(layout.PLACEMENTS))
    groups = {_number(key): _decode(row) for key, row in group_rows}
    rows = table.scan(_key(layout.KEYSPACE_SETTINGS, 0), layout.end(layout.KEYSPACE_SETTINGS))
    keyspaces = {_number(key): _decode_settings(row) for key, row in rows}
    full = table.get(layout.KEYSPACE_SETTINGS)
    return Placements(_version(table), groups, keyspaces, _decode_nodes(full) if full else ())


def replica_counts(placements: Placements) -> Counter[NodeId]:
    """The number of placed replicas on each node."""
    return Counter(node for placement in placements.groups.values() for node in placement.nodes)


def are_active(table: Table, wanted: Sequence[NodeId]) -> bool:
    """True if all these nodes may get new replicas."""
    return {node.id for node in nodes.known(table) if node.state is NodeState.ACTIVE}.issuperset(wanted)


def are_distinct(wanted: Sequence[NodeId]) -> bool:
    """True if these nodes can be those of a group."""
    return 0 < len(wanted) == len(set(wanted))


def place(table: TrackedTable, group: GroupId, voters: Sequence[NodeId], replicas: Sequence[PlacedReplica]) -> None:
    """Record the first placement of a group."""
    _put(table, Placement(group, 0, tuple(sorted(voters)), tuple(replicas)))


def store_settings(table: TrackedTable, keyspace: Keyspace, settings: KeyspaceSettings) -> None:
    """Store a keyspace's settings. The row omits the defaults at its end, so an old log gives its original row."""
    fields = list(msgspec.structs.astuple(settings))
    for field in reversed(OPTIONAL_SETTINGS.values()):
        if fields[-1] != field.default:
            break
        fields.pop()
    table.put(_key(layout.KEYSPACE_SETTINGS, keyspace.number), _encode(fields))


def forget(table: TrackedTable, keyspace: Keyspace) -> None:
    """Delete the rows of a deleted keyspace."""
    if table.get(_key(layout.KEYSPACE_SETTINGS, keyspace.number)) is not None:
        table.delete(_key(layout.KEYSPACE_SETTINGS, keyspace.number))
        for group in keyspace.groups:
            forget_group(table, group)


def forget_group(table: TrackedTable, group: GroupId) -> None:
    table.delete(_key(layout.PLACEMENTS, group))


def begin(table: TrackedTable, command: BeginPlacement) -> Done | Failure:
    """Give a group other nodes. This replaces a change in progress, and deletes no replica."""
    current = _at_version(table, command.group, command.version)
    if current is None or not are_distinct(command.nodes):
        return OUTDATED
    old = {replica.node: replica for replica in current.replicas}
    if not are_active(table.table, [node for node in command.nodes if node not in old]):
        return OUTDATED
    since = _version(table.table) + 1
    replicas = [old.pop(node, PlacedReplica(node, since, ReplicaState.JOINING)) for node in command.nodes]
    # The group may have removed a leaving replica already.
    replicas = [replace(replica, state=min(replica.state, ReplicaState.JOINING)) for replica in replicas]
    replicas += [replace(replica, state=ReplicaState.LEAVING) for replica in old.values()]
    changed = replace(current, replicas=tuple(replicas))
    return _put(table, replace(changed, reason=command.reason if changed.is_changing else ""))


def end(table: TrackedTable, command: EndPlacement) -> Done | Failure:
    """Record that a group has completed its change. Now the nodes of the leaving replicas delete them."""
    current = _at_version(table, command.group, command.version)
    if current is None:
        return OUTDATED
    staying = [
        PlacedReplica(replica.node, replica.since) for replica in current.replicas if replica.node in current.target
    ]
    return _put(table, replace(current, replicas=tuple(staying), reason=""))


def set_full_nodes(table: TrackedTable, command: SetFullNodes) -> Done:
    table.put(layout.KEYSPACE_SETTINGS, _encode(command.nodes))
    return Done()


def _at_version(table: TrackedTable, group: GroupId, version: int) -> Placement | None:
    row = table.get(_key(layout.PLACEMENTS, group))
    placement = None if row is None else _decode(row)
    return placement if placement is not None and placement.version == version else None


def _put(table: TrackedTable, placement: Placement) -> Done:
    version = _version(table.table) + 1
    table.put(layout.PLACEMENTS, b"%d" % version)
    table.put(_key(layout.PLACEMENTS, placement.group), _encode(replace(placement, version=version)))
    return Done()


def _version(table: TableView) -> int:
    return int(table.get(layout.PLACEMENTS) or 0)


def _key(prefix: bytes, number: int) -> bytes:
    return prefix + number.to_bytes(8, "big")


def _number(key: bytes) -> int:
    return int.from_bytes(key[2:], "big")
