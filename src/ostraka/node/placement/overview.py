"""The planner's input: the catalog together with the nodes' reports."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import StrEnum
from typing import Final

import msgspec
from msgspec.structs import replace

from ostraka.database.commands import Keyspace, Node, NodeState
from ostraka.model.buckets import Bucket, Ring
from ostraka.model.ids import Duration, GroupId, NodeId
from ostraka.model.placement import Placement, Placements

UNKNOWN_FREE_BYTES: Final = 1 << 60  # The free space of a node that has not reported it.
FULL_SHARE: Final = 0.1
"""A node gives replicas away if less than this part of its capacity is free."""
AMPLE_SHARE: Final = 0.2
"""A node gets a replica for the sake of balance only if this part of its capacity stays free."""
NO_RING: Final = Ring(0, ())


class Contact(StrEnum):
    """The result of waiting for a node's reports."""

    ALIVE = "alive"
    SILENT = "silent"  # It may be restarting. It keeps its replicas, and gets no new ones.
    DEAD = "dead"


class NodeView(msgspec.Struct, frozen=True):
    """A data node or a member that was not removed. `wire.Usage` explains the reported fields."""

    node: Node
    contact: Contact = Contact.ALIVE
    silence: Duration = 0
    size: int = 0
    free_bytes: int = UNKNOWN_FREE_BYTES
    is_learner: bool = False
    damaged: tuple[GroupId, ...] = ()
    bucket_size: int = 0
    was_full: bool = False  # True if it was full a short time ago.
    # The sizes of the processes that share `room`, with this one. Empty: it is its own.
    sharing: dict[NodeId, int] = {}
    progress: dict[GroupId, int] = {}

    @property
    def name(self) -> str:
        return self.node.name or f"{self.node.id:x}"

    @property
    def takes_replicas(self) -> bool:
        """True unless the operator keeps replicas away from this node."""
        return self.node.state is NodeState.ACTIVE and not self.is_learner

    @property
    def is_draining(self) -> bool:
        return self.node.state is NodeState.DRAINING

    def free_share(self, added: int = 0) -> float:
        """The part of the node's capacity that is free after it has taken this many bytes."""
        return (self.free_bytes - added) / max((sum(self.sharing.values()) or self.size) + self.free_bytes, 1)

    def has_space(self, added: int, free_share: float) -> bool:
        """True if this share stays free. Sizes are estimates, so a node that was full takes only necessary data."""
        return self.free_share(added) >= free_share and not (self.was_full and free_share >= AMPLE_SHARE)


def current_nodes(nodes: Sequence[Node]) -> list[Node]:
    """The nodes that were not removed. All processes of a server drain with the first one, also those that are new."""
    draining = {node.id for node in nodes if node.state is NodeState.DRAINING}
    current = [node for node in nodes if node.state is not NodeState.REMOVED]
    return [replace(node, state=NodeState.DRAINING) if node.machine in draining else node for node in current]


class GroupUsage(msgspec.Struct, frozen=True):
    """The last report of a group's leader."""

    leader: NodeId = 0
    size: int = 0
    entries_per_second: int = 0


class Overview(msgspec.Struct, frozen=True):
    """All nodes and groups, as one member sees them."""

    nodes: dict[NodeId, NodeView]
    keyspaces: tuple[Keyspace, ...]
    placements: Placements
    usage: dict[GroupId, GroupUsage] = {}
    stalled: frozenset[tuple[GroupId, NodeId]] = frozenset()  # Group and target of recent moves without progress.
    buckets: tuple[Bucket, ...] = ()
    ring: Ring = NO_RING
    forked: frozenset[NodeId] = frozenset()  # The nodes with another lineage, also removed ones.
    degraded: frozenset[NodeId] = frozenset()  # See `NodeHealth.avoided`. They get only what no other node can take.

    @property
    def has_data_nodes(self) -> bool:
        return not all(view.node.is_member for view in self.nodes.values())

    @property
    def placed_keyspaces(self) -> list[Keyspace]:
        return [keyspace for keyspace in self.keyspaces if keyspace.number in self.placements.keyspaces]

    @property
    def is_cut_off(self) -> bool:
        """True if most machines don't report. Then the fault is more likely here, or in the network.

        Lost data nodes without replicas don't count. Otherwise they would add up over time, and end all repairs.
        """
        holders = {node for placement in self.placements.groups.values() for node in placement.nodes}
        needed = {view.node.machine for node, view in self.nodes.items() if node in holders or view.node.is_member}
        heard = {self.nodes[node].node.machine for node in self.alive(self.nodes)}
        return len(heard) < len(needed - heard)

    def alive(self, nodes: Iterable[NodeId]) -> list[NodeId]:
        return [node for node in nodes if node in self.nodes and self.nodes[node].contact is Contact.ALIVE]

    def intact(self, group: GroupId, nodes: Iterable[NodeId]) -> list[NodeId]:
        """The nodes that are alive, and whose replicas of this group have their logs."""
        return [node for node in self.alive(nodes) if group not in self.nodes[node].damaged]

    def may_have_quorum(self, placement: Placement) -> bool:
        """True if most replicas are alive, before or after the change. A removed member runs while groups need it."""
        removed = {node for node in placement.nodes if node not in self.nodes} - self.forked
        return any(
            2 * (len(removed.intersection(nodes)) + len(self.intact(placement.group, nodes))) > len(nodes)
            for nodes in (placement.source, placement.target)
        )

    def possible_replicas(self, wanted: int) -> int:
        """The number of replicas for which there are machines."""
        return min(wanted, len({node.node.machine for node in self.nodes.values() if node.takes_replicas}))

    def usage_of(self, group: GroupId) -> GroupUsage:
        return self.usage.get(group) or GroupUsage()

    def name(self, node: NodeId) -> str:
        return self.nodes[node].name if node in self.nodes else f"{node:x}"

    def names(self, nodes: Iterable[NodeId]) -> str:
        return ", ".join(sorted(map(self.name, nodes)))
