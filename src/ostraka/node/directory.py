"""The directory: a node's knowledge of the other nodes, by which `Links` calls and admits them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from ostraka.database.commands import ListMembers, ListNodes, ListPlacements, MemberAddress, Node, NodeState
from ostraka.errors import StorageError
from ostraka.model.ids import GroupId, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.divergence.probation import Probation
from ostraka.node.group import Group
from ostraka.node.host_core import HostCore
from ostraka.transport.urls import is_valid


class Directory:
    """The directory of a host that knows only its initial addresses."""

    def __init__(self, addresses: Mapping[NodeId, str]) -> None:
        self.probation: Probation | None = None  # Frames of other nodes are dropped until the probation ends.
        self.data_nodes: Mapping[NodeId, Node] = {}  # Also the removed ones.
        self.removed: frozenset[NodeId] = frozenset()  # Former members and data nodes.
        self.zones: Mapping[NodeId, str] = {}  # Only of the nodes that have one.
        self._addresses = addresses

    def address_of(self, node: NodeId) -> str | None:
        """A node's peer URL, if it is known."""
        return self._addresses.get(node)

    def placed_groups(self) -> set[GroupId]:
        """The groups that have a placement. All others follow the members."""
        return set()

    def check_disk(self, member: NodeId, disk: int, answer: Callable[[str], None]) -> None:
        """Answer with the reason why this member may not use this disk, or with "". Only members answer."""


class CatalogDirectory(Directory):
    """A directory that follows the state of the default group."""

    def __init__(self, host: HostCore, group: Group, initial: Mapping[NodeId, str]) -> None:
        """`initial`: the addresses for members that have no recorded one."""
        super().__init__(initial)
        self._host: Final = host
        self._group: Final = group
        self._initial: Final = initial
        self._read()
        group.notice_observers.append(self._applied)
        group.on_installed.append(self._read)

    def placed_groups(self) -> set[GroupId]:
        return set(self._group.query(ListPlacements()).groups)

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        if outcome.members_changed:
            self._read()

    def _read(self) -> None:
        try:
            nodes, members = self._group.query(ListNodes()), self._group.query(ListMembers())
        except StorageError as failure:
            self._host.fail(failure)
            return
        self.data_nodes = {node.id: node for node in nodes if not node.is_member}
        self.removed = frozenset([node.id for node in nodes if node.state is NodeState.REMOVED])
        self.zones = {node.id: node.zone for node in nodes if node.zone}
        recorded: list[tuple[NodeId, MemberAddress | Node]] = [*members.addresses, *self.data_nodes.items()]
        urls = [*self._initial.items(), *[(node, record.peer_urls[0]) for node, record in recorded if record.peer_urls]]
        self._addresses = {node: url for node, url in urls if not self._group.byzantine or is_valid(url)}
