"""The data nodes of a simulated cluster: they join, and their copies of the catalog are checked."""

from __future__ import annotations

from functools import partial
from typing import Final

from ostraka.database.cluster import catalog
from ostraka.database.commands import (
    AddNode,
    FindNode,
    ListNodes,
    NodeState,
    ReadStatus,
    TokenRenew,
    encode,
)
from ostraka.database.features import Feature
from ostraka.errors import OstrakaError
from ostraka.model.ids import MILLISECOND, Duration, Index, NodeId, roll
from ostraka.model.requests import Request
from ostraka.node.catalog.follower import CatalogFollower
from ostraka.node.group import Group
from ostraka.simulation.cluster.base import BaseCluster
from ostraka.simulation.oracles.oracle import Oracle

INTERVAL: Final[Duration] = 100 * MILLISECOND  # Time between two attempts to join, and between two checked requests.


class DataNodes:
    """A copy of the catalog equals the members' rows at its version. A data node's request is executed at most once."""

    def __init__(self, world: BaseCluster, oracle: Oracle) -> None:
        self.ids: Final = world.data_node_ids
        self._oracle: Final = oracle
        self._world: Final = world
        self._rng: Final = world.rng("data nodes")
        self._catalogs: Final[dict[Index, dict[bytes, bytes]]] = {}

    def join(self, node: NodeId) -> None:
        """Let any member add this node, again and again until it has the catalog."""
        world = self._world
        if node not in self.ids or self.has_joined(node):
            return
        world.at(world.now + INTERVAL, partial(self.join, node))
        asked = world.members[world.nodes[roll(self._rng, len(world.nodes))]]
        if asked.group is not None and asked.group.query(ReadStatus()).knows(Feature.DATA_NODES):
            request = Request(encode(AddNode(world.members[node].describe())))
            asked.post(partial(asked.group.propose, request, lambda reply, error: None))
        elif world.faults_ended:
            world.upgrade_members(Feature.DATA_NODES.version)

    def has_joined(self, node: NodeId) -> bool:
        """True if this data node runs, and finds itself in its catalog."""
        group = self._world.members[node].group
        return group is not None and group.query(FindNode(node)) is not None

    def stop_unreachable(self) -> None:
        """Stop the removed data nodes that know no current member, as an operator would. Nobody can tell them."""
        world = self._world
        groups = [group for node in world.nodes if (group := world.members[node].group) is not None]
        removed = {
            record.id for group in groups for record in group.query(ListNodes()) if record.state is NodeState.REMOVED
        }
        for node in sorted(removed.intersection(self.ids)):
            if (peers := world.network.peers_of(node)) and peers.isdisjoint(world.nodes):
                world.members[node].removed = True
                world.crash(node)

    def are_registered(self) -> bool:
        """True without data nodes, or if all nodes know each other's zones. New data is then spread over all."""
        members = self._world.members
        zones = {node: members[node].zone for node in self._world.all_nodes}
        return not self.ids or all(
            group is not None and {record.id: record.zone for record in group.query(ListNodes())} == zones
            for group in [members[node].group for node in zones]
        )

    def applied(self, group: Group) -> None:
        """Remember the catalog of a member that has executed an entry."""
        if not self._oracle.has_one_lineage:
            return
        if (self.ids or self._catalogs) and group.applied not in self._catalogs:
            self._catalogs[group.applied] = catalog.rows(group.table)

    def check_copy(self, node: NodeId, group: Group) -> None:
        """Check the catalog of a data node."""
        version = _version(group)
        expected = self._catalogs.get(version)
        assert expected in (None, catalog.rows(group.table)), f"n{node} has a wrong catalog of version {version}"

    def are_current(self) -> bool:
        """True if all data nodes have the current catalog."""
        expected = self._catalogs.get(self._oracle.length)
        groups = [self._world.members[node].group for node in self.ids]
        return all(
            group is not None and not group.log_damage and catalog.rows(group.table) == expected for group in groups
        )

    def send_requests(self) -> None:
        """Let any data node read and propose in the default group, until the faults end."""
        world = self._world
        if self.ids and not world.faults_ended:
            world.at(world.now + INTERVAL, self.send_requests)
            member = world.members[self.ids[roll(self._rng, len(self.ids))]]
            if member.group is not None:
                member.post(partial(self._request, member.node, member.group, self._oracle.length))

    def _request(self, node: NodeId, group: Group, decided: Index) -> None:
        def answered(reply: bytes | None, error: OstrakaError | None) -> None:
            if error is None:
                assert _version(group) >= decided, f"n{node} reads a catalog without entry {decided}"
                self.check_copy(node, group)
                self._world.counts["a request of a data node"] += 1

        group.read_index(partial(answered, None))
        unique = Request(encode(TokenRenew((b"%d" % self._rng.getrandbits(64),))))
        self._oracle.effects.propose(group, unique, answered)


def _version(group: Group) -> Index:
    assert isinstance(group.engine, CatalogFollower), "it is the group of a data node"
    return group.engine.current_to
