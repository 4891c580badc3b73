"""Sharded keyspaces: their names, groups and first ranges.

A row `zk` and the keyspace's number holds its `Keyspace`, until the keyspace is deleted. Then the row `zj` holds the
last number and the last group id that were used, so that they are never used again. A row `zj` and a name holds the
first revision of the next keyspace with this name, so that the two have no revision in common.

Replies are stored and compared between members, so the text of an error must not change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

import msgspec

from ostraka.database import layout
from ostraka.database.cluster import nodes, placement
from ostraka.database.cluster.members import address_of
from ostraka.database.cluster.names import KEYSPACE_ROWS, name_error
from ostraka.database.commands import (
    AddDataGroup,
    Code,
    CreateKeyspace,
    CreateMirrorKeyspace,
    CreatePlacedKeyspace,
    CreateUnspreadKeyspace,
    CreateUnspreadMirror,
    DeleteClosedKeyspace,
    DeleteKeyspace,
    Done,
    Failure,
    Keyspace,
    KeyspaceCreated,
    MembershipStatus,
    NodeState,
    RemoveDataGroup,
    SetReplicas,
)
from ostraka.database.digest import TrackedTable
from ostraka.errors import unreleased_format
from ostraka.model import refusal_texts
from ostraka.model.ids import DEFAULT_GROUP, GroupId, NodeId
from ostraka.model.machine import Table
from ostraka.model.placement import MAX_GROUPS, MAX_REPLICAS, KeyspaceSettings, PlacedReplica, ReplicaState

MAX_SPLITS: Final = 1000
"""Maximum number of split keys of a new keyspace. Each snapshot of a ledger lists all ranges."""
REVISION_GAP: Final = 1000
"""The revisions that are skipped after a deleted keyspace's last one, since its clean-up may still use a few."""
MIRRORED: Final = -1
"""The first revision of a keyspace that was created as a mirror. It gets the revisions of its source."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Keyspace).decode
_decode_ids: Final = msgspec.msgpack.Decoder(tuple[int, int]).decode


def known(table: Table) -> tuple[Keyspace, ...]:
    """All sharded keyspaces, in the order of their creation."""
    return tuple([_decode(row) for _, row in table.scan(*KEYSPACE_ROWS)])


def exists(table: Table, name: str) -> bool:
    """True if there is a sharded keyspace of this name."""
    return any(keyspace.name == name for keyspace in known(table))


def first_revision(table: Table, name: str) -> int:
    """A revision above all revisions of the deleted keyspaces with this name; 0: there were none. Or `MIRRORED`."""
    return int(table.get(layout.LAST_KEYSPACE_IDS + name.encode()) or 0)


def unknown(name: str) -> Failure:
    """The refusal of a command about a keyspace that does not exist."""
    return _refusal(f"{refusal_texts.NO_KEYSPACE} {name[:80]!r}", Code.NOT_FOUND)


def require_released(table: Table) -> None:
    """Raise NewerFormat if a keyspace has a layout that no release creates."""
    for keyspace in known(table):
        if keyspace.ledger not in keyspace.data:
            raise unreleased_format(f"the ledger of the keyspace {keyspace.name!r} holds no keys")


def create(table: TrackedTable, command: CreateKeyspace) -> KeyspaceCreated | Failure:
    """Create a keyspace with a replica on every member."""
    if refused := _error(table.table, command):
        return refused
    return KeyspaceCreated(_add(table, command.name, command.data_groups, command.splits, command.voters))


def create_placed(table: TrackedTable, command: CreatePlacedKeyspace) -> KeyspaceCreated | Failure:
    """Create a keyspace whose groups are on the given nodes."""
    refused = name_error(table.table, "keyspace", command.name) or replicas_error(command.replicas)
    if refused := refused or _splits_error(command.splits):
        return refused
    if not _fit(table.table, command.nodes):
        return placement.OUTDATED
    keyspace = _add(table, command.name, len(command.nodes), command.splits, ())
    if isinstance(command, CreateMirrorKeyspace):
        table.put(layout.LAST_KEYSPACE_IDS + command.name.encode(), b"%d" % MIRRORED)
    on_demand = isinstance(command, CreateUnspreadKeyspace | CreateUnspreadMirror)
    settings = KeyspaceSettings(command.replicas, len(keyspace.groups), spreads_on_demand=on_demand)
    placement.store_settings(table, keyspace, settings)
    for group, voters in zip(keyspace.groups, command.nodes, strict=True):
        placement.place(table, group, voters, [PlacedReplica(node) for node in voters])
    return KeyspaceCreated(keyspace)


def set_replicas(table: TrackedTable, command: SetReplicas) -> Done | Failure:
    """Change the number of replicas. The groups of the keyspace no longer follow the members."""
    keyspace = next((keyspace for keyspace in known(table.table) if keyspace.name == command.name), None)
    if keyspace is None:
        return unknown(command.name)
    if refused := replicas_error(command.replicas):
        return refused
    before = placement.known(table.table).keyspaces.get(keyspace.number)
    if before is None:
        if not command.voters or sorted((*command.voters, *command.learners)) != _members(table.table):
            return placement.OUTDATED
        replicas = [PlacedReplica(node) for node in command.voters]
        replicas += [PlacedReplica(node, state=ReplicaState.LEAVING) for node in command.learners]
        for group in keyspace.groups:
            placement.place(table, group, keyspace.voters, replicas)
    settings = before or KeyspaceSettings(command.replicas, len(keyspace.groups))
    placement.store_settings(table, keyspace, msgspec.structs.replace(settings, replicas=command.replicas))
    return Done()


def add_group(table: TrackedTable, command: AddDataGroup) -> Done | Failure:
    """Add a group to a placed keyspace."""
    if command.keyspace not in placement.known(table.table).keyspaces or not _fit(table.table, [command.nodes]):
        return placement.OUTDATED
    keyspace = next(keyspace for keyspace in known(table.table) if keyspace.number == command.keyspace)
    if len(keyspace.groups) != command.groups:
        return placement.OUTDATED
    group = _last_ids(table.table)[1] + 1
    _put(table, msgspec.structs.replace(keyspace, data=(*keyspace.data, group)))
    placement.place(table, group, command.nodes, [PlacedReplica(node) for node in command.nodes])
    return Done()


def remove_group(table: TrackedTable, command: RemoveDataGroup) -> Done | Failure:
    keyspace = next((keyspace for keyspace in known(table.table) if command.group in keyspace.data[1:]), None)
    if keyspace is None:
        return placement.OUTDATED
    table.put(layout.LAST_KEYSPACE_IDS, _encode(_last_ids(table.table)))
    _put(
        table,
        msgspec.structs.replace(keyspace, data=tuple([group for group in keyspace.data if group != command.group])),
    )
    placement.forget_group(table, command.group)
    return Done()


def replicas_error(replicas: int) -> Failure | None:
    """The refusal of this number of replicas, or None."""
    if 1 <= replicas <= MAX_REPLICAS:
        return None
    return _refusal(f"a keyspace can't have {replicas} replicas: request 1 to {MAX_REPLICAS}")


def _add(table: TrackedTable, name: str, groups: int, splits: tuple[bytes, ...], voters: Sequence[NodeId]) -> Keyspace:
    """Add a keyspace. Its groups get the next free ids. The first one is also the ledger."""
    last_number, last = _last_ids(table.table)
    data = tuple(range(last + 1, last + 1 + groups))
    keyspace = Keyspace(name, last_number + 1, data[0], data, splits, tuple(sorted({*voters})))
    _put(table, keyspace)
    return keyspace


def _put(table: TrackedTable, keyspace: Keyspace) -> None:
    table.put(KEYSPACE_ROWS[0] + keyspace.number.to_bytes(8, "big"), _encode(keyspace))


def delete(table: TrackedTable, command: DeleteKeyspace | DeleteClosedKeyspace) -> Failure | None:
    """Delete a keyspace."""
    keyspace = next((keyspace for keyspace in known(table.table) if keyspace.name == command.name), None)
    if keyspace is None or (isinstance(command, DeleteClosedKeyspace) and command.number != keyspace.number):
        return unknown(command.name)
    if isinstance(command, DeleteClosedKeyspace):
        table.put(layout.LAST_KEYSPACE_IDS + command.name.encode(), b"%d" % (command.revision + REVISION_GAP))
    table.put(layout.LAST_KEYSPACE_IDS, _encode(_last_ids(table.table)))
    table.delete(KEYSPACE_ROWS[0] + keyspace.number.to_bytes(8, "big"))
    placement.forget(table, keyspace)
    return None


def deleted_groups(table: Table) -> tuple[GroupId, ...]:
    """The ids of all retired groups, and of those of deleted keyspaces."""
    current = {group for keyspace in known(table) for group in keyspace.groups}
    return tuple([group for group in range(DEFAULT_GROUP + 1, _last_ids(table)[1] + 1) if group not in current])


def _last_ids(table: Table) -> tuple[int, GroupId]:
    """The highest number of a keyspace, and the highest id of a group, that were ever used."""
    row = table.get(layout.LAST_KEYSPACE_IDS)
    number, group = (0, DEFAULT_GROUP) if row is None else _decode_ids(row)
    current = known(table)
    groups = [group for keyspace in current for group in keyspace.groups]
    return max([number, *[keyspace.number for keyspace in current]]), max([group, *groups])


def _members(table: Table) -> list[NodeId]:
    return [node.id for node in nodes.known(table) if node.is_member and node.state is not NodeState.REMOVED]


def _group_counts(table: Table) -> Counter[NodeId]:
    """The number of groups on each node, without the default one."""
    placements = placement.known(table)
    everywhere = sum(len(keyspace.groups) for keyspace in known(table)) - len(placements.groups)
    return placement.replica_counts(placements) + Counter(dict.fromkeys(_members(table), everywhere))


def _fit(table: Table, groups: Sequence[Sequence[NodeId]]) -> bool:
    """True if new groups can be placed on these nodes."""
    added, current = Counter(node for group in groups for node in group), _group_counts(table)
    are_valid = bool(groups) and all(map(placement.are_distinct, groups)) and placement.are_active(table, list(added))
    return are_valid and all(current[node] + added[node] < MAX_GROUPS for node in added)


def _error(table: Table, command: CreateKeyspace) -> Failure | None:
    """The reason why this keyspace can't be created, or None."""
    if refused := name_error(table, "keyspace", command.name):
        return refused
    if not command.data_groups:
        return _refusal("a sharded keyspace needs data groups: request at least one")
    counts = _group_counts(table)
    groups = 1 + max([counts[member] for member in _members(table)], default=0)
    if groups + command.data_groups > MAX_GROUPS:
        free = max(0, MAX_GROUPS - groups)
        return _refusal(
            f"the keyspace would have {command.data_groups} data groups, and there is room for {free}, since a cluster "
            f"has at most {MAX_GROUPS} groups: request fewer, as one group can hold many ranges",
            Code.RESOURCE_EXHAUSTED,
        )
    if refused := _splits_error(command.splits):
        return refused
    addresses = [address_of(table, voter) for voter in command.voters]
    if not addresses or any(address is None or address.status is not MembershipStatus.MEMBER for address in addresses):
        return _refusal("the members of the cluster have just changed: try again", Code.UNAVAILABLE)
    return None


def _splits_error(splits: Sequence[bytes]) -> Failure | None:
    if len(splits) > MAX_SPLITS:
        return _refusal(f"there are {len(splits)} split keys: give at most {MAX_SPLITS}, and split more ranges later")
    for before, key in pairwise((b"", *splits)):
        if key <= before:
            return _refusal(
                f"the split key {key[:80]!r} follows {before[:80]!r}: give the split keys in ascending order, each "
                "once, and none that is empty"
            )
    return None


def _refusal(reason: str, code: Code = Code.INVALID_ARGUMENT) -> Failure:
    return Failure(code, f"ostraka: {reason}; nothing was done")
