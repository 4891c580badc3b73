"""Nodes: the members and the data nodes, with their addresses, zones and states.

A row `zn` and an id holds a `Node`. A removed data node keeps its row, so that its id is never used again. A member has
a row only for its zone and state: see `members` for the rest. A row `zu` and an id holds `KeyspaceUrls`.

Replies are stored and compared between members, so the text of an error must not change.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from ostraka.database import layout
from ostraka.database.cluster.lineage import forked_nodes
from ostraka.database.cluster.members import known_members
from ostraka.database.commands import (
    AddNode,
    Code,
    Done,
    Failure,
    KeyspaceUrls,
    MembershipStatus,
    Node,
    NodeState,
    SetKeyspaceUrls,
    SetNodeState,
    UpdateNode,
)
from ostraka.database.digest import TrackedTable
from ostraka.model.ids import NodeId
from ostraka.model.machine import Table

MAX_NODES: Final = 250
"""Maximum number of nodes in a cluster. Each member keeps two connections to each of them."""


FEWER_ACTIVE: Final = Failure(Code.UNAVAILABLE, "ostraka: another node has just left: try again; nothing was done")
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Node).decode


def known(table: Table) -> tuple[Node, ...]:
    """All nodes, also the removed ones, in the order of ids."""
    stored = [_decode(row) for _, row in table.scan(*layout.span(layout.NODES))]
    nodes = {node.id: node for node in stored} | _members(table)
    return tuple([nodes[node_id] for node_id in sorted(nodes)])


def find(table: Table, node_id: NodeId) -> Node | None:
    """The node with this id, or None if there never was one."""
    node = _stored(table, node_id)
    return _members(table).get(node_id) if node is None or node.is_member else node


def is_removed(table: Table, node_id: NodeId) -> bool:
    node = find(table, node_id)
    return node is not None and node.state is NodeState.REMOVED


def add(table: TrackedTable, command: AddNode) -> Done | Failure:
    """Add a data node. Repeating the command has no further effect."""
    node = command.node
    if (current := find(table.table, node.id)) is not None:
        return _identity_error(current, node) or Done()
    if sum(other.state is not NodeState.REMOVED for other in known(table.table)) >= MAX_NODES:
        return _refusal(f"a cluster has at most {MAX_NODES} nodes: remove one first", Code.RESOURCE_EXHAUSTED)
    return _conflict(table.table, node) or _put(table, replace(node, state=NodeState.ACTIVE, is_member=False))


def update(table: TrackedTable, command: UpdateNode) -> Done | Failure:
    """Record the attributes with which a node was started. Its state stays."""
    node = command.node
    current = find(table.table, node.id)
    if current is None:
        return unknown(f"{node.id:x}")
    # Members choose their names freely, as in etcd. A data node keeps its own even if a member has taken it since.
    is_checked = not current.is_member and (node.name, node.peer_urls) != (current.name, current.peer_urls)
    refused = _identity_error(current, node) or (_conflict(table.table, node) if is_checked else None)
    return refused or _put(table, replace(node, state=current.state, is_member=current.is_member))


def set_state(table: TrackedTable, command: SetNodeState) -> Done | Failure:
    """Change a node's state. A removal is final."""
    node = find(table.table, command.id)
    if node is None and command.state is NodeState.REMOVED:  # It may have joined in a lost part of the lineage.
        node = forked_nodes(table.table).get(command.id)
    if node is None:
        return unknown(f"{command.id:x}")
    if node.state is command.state:
        return Done()
    if node.state is NodeState.REMOVED:
        return _removed(node)
    if node.is_member and command.state is NodeState.REMOVED:
        return _refusal(f"node {node.id:x} is a member: remove it with `ostraka member remove`")
    if sum([other.state is NodeState.ACTIVE for other in known(table.table)]) < command.active:
        return FEWER_ACTIVE
    return _put(table, replace(node, state=command.state))


def keyspace_urls(table: Table, node_id: NodeId) -> KeyspaceUrls:
    row = table.get(_key(node_id, layout.KEYSPACE_URLS))
    return {} if row is None else msgspec.msgpack.decode(row, type=KeyspaceUrls)


def set_keyspace_urls(table: TrackedTable, command: SetKeyspaceUrls) -> Done | Failure:
    if find(table.table, command.id) is None:
        return unknown(f"{command.id:x}")
    table.put(_key(command.id, layout.KEYSPACE_URLS), _encode(command.urls))
    return Done()


def unknown(name: str) -> Failure:
    """The refusal of a command about a node that does not exist. `name`: its name, or its id in hexadecimal."""
    return _refusal(f"there is no node {name[:80]!r}: see `ostraka nodes`", Code.NOT_FOUND)


def _members(table: Table) -> dict[NodeId, Node]:
    """The current and former members. One that was never started has no name, client URLs and disk."""
    members = known_members(table)
    registrations, versions = (
        {registration.member.id: registration for registration in members.registrations},
        dict(members.versions),
    )
    nodes = {}
    for member, address in members.addresses:
        if address.status is MembershipStatus.PENDING:
            continue
        node = _stored(table, member) or Node(member, "", (), (), "", member, is_member=True)
        state = NodeState.REMOVED if address.status is MembershipStatus.REMOVED else node.state
        node = replace(node, peer_urls=address.peer_urls, version=versions.get(member, 1), state=state)
        if (started := registrations.get(member)) is not None:
            node = replace(node, name=started.member.name, client_urls=started.member.client_urls, disk=started.disk)
        nodes[member] = node
    return nodes


def _identity_error(current: Node, node: Node) -> Failure | None:
    """The reason why this process is not the node that the cluster knows under its id, or None."""
    if current.state is NodeState.REMOVED:
        return _removed(current)
    if current.disk != node.disk:
        return _refusal(f"another disk is registered for node {node.id:x}: start it with its own data directory")
    return None


def _conflict(table: Table, node: Node) -> Failure | None:
    """The refusal of a name or peer URL that another node has, or None."""
    for other in known(table):
        taken = [f"peer URL {url}" for url in node.peer_urls if url in other.peer_urls]
        taken += [f"name {node.name!r}"] if node.name == other.name else []
        if taken and other.id != node.id and other.state is not NodeState.REMOVED:
            kind = "member" if other.is_member else "node"
            return _refusal(
                f"the {taken[0]} belongs to {kind} {other.id:x}: choose another, or give that {kind} its own data "
                f"directory; if that is lost, first run `ostraka {kind} remove {other.id:x}`"
            )
    return None


def _removed(node: Node) -> Failure:
    return _refusal(f"node {node.id:x} was removed from the cluster: let it join again with an empty data directory")


def _stored(table: Table, node_id: NodeId) -> Node | None:
    row = table.get(_key(node_id))
    return None if row is None else _decode(row)


def _put(table: TrackedTable, node: Node) -> Done:
    table.put(_key(node.id), _encode(node))
    return Done()


def _key(node_id: NodeId, prefix: bytes = layout.NODES) -> bytes:
    return prefix + node_id.to_bytes(8, "big")


def _refusal(reason: str, code: Code = Code.FAILED_PRECONDITION) -> Failure:
    return Failure(code, f"ostraka: {reason}; nothing was done")
