"""A node's part in placement: it reports, changes the groups that it leads, and plans if it leads the default group."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

from ostraka.database.commands import (
    AddDataGroup,
    BeginPlacement,
    Command,
    Done,
    FindNode,
    Keyspace,
    ListKeyspaces,
    ListNodes,
    NodeState,
    RemoveDataGroup,
    SetNodeState,
    decode_reply,
    encode,
)
from ostraka.database.features import Feature
from ostraka.errors import OstrakaError
from ostraka.model.ids import Duration, GroupId, NodeId
from ostraka.model.placement import KeyspaceSettings, Placement, Placements, ReplicaState
from ostraka.model.requests import Members, Request
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.placement.findings import state_of
from ostraka.node.placement.overview import UNKNOWN_FREE_BYTES, Overview, current_nodes
from ostraka.node.placement.planner import plan
from ostraka.node.placement.reconfiguration import reconfigure
from ostraka.node.placement.reports import Reports
from ostraka.node.placement.shrinking import surplus_groups
from ostraka.node.tasks.runner import Task
from ostraka.sharding.balancing import Spreading

IDLE_ROUNDS: Final = 5
"""While only sizes and loads change, an idle planner runs once in this many rounds."""
_NO_ZONES: Final = KeyspaceSettings(0, 0)


class Placer:
    """Follows the newest placements that this node knows. It is idle without placed keyspaces and data nodes."""

    def __init__(self, host: Host, catalog: Group, election_timeout: Duration) -> None:
        self.reports: Final = Reports(host, catalog, election_timeout)
        self.placements = Placements()
        self.routes: dict[GroupId, tuple[NodeId, ...]] = {}  # The nodes to ask, the preferred leader first.
        self.has_data_nodes = False
        self.machines = 0  # The number of machines that take replicas.
        self._host: Final = host
        self._catalog: Final = catalog
        self._interval: Final = self.reports.interval  # The time between two rounds.
        self._task: Final = Task(host, self._round, every=self._interval)
        self._is_needed = False
        self._idle_facts: object = None  # The facts for which the planner has last found nothing to do.
        self._proposed = 0  # The number of the planner's unanswered commands.
        catalog.change_checks.append(self._member_change_refusal)

    def follow(self, placements: Placements) -> None:
        """Take a new state of the catalog. Call this also when a replica was opened."""
        host, self.placements = self._host, placements
        self.routes = {group: _route(placement) for group, placement in placements.groups.items()}
        settings_by_group = self._settings_by_group()
        own = self._catalog.query(FindNode(host.identity.member))
        for group, placement in self._local_replicas():
            for replica in placement.replicas:
                group.ids.learn(replica.node, replica.since)
                if replica.node != host.identity.member:
                    host.links.need(replica.node)  # The configuration of a new replica does not name its leader.
            settings = settings_by_group.get(group.id, _NO_ZONES)
            if placement.leader == host.identity.member:  # A former one with an older catalog has a lower priority.
                group.priority.set(1 + len(settings.leader_zones) + placement.version)
            else:  # If the preferred leader fails, the next best zone takes over without waiting for the planner.
                group.priority.set(0 if own is None else settings.zone_priority(own.zone))
        self._reconfigure()
        nodes = current_nodes(self._catalog.query(ListNodes()))
        self.has_data_nodes = not all(node.is_member for node in nodes)
        self.machines = len({node.machine for node in nodes if node.state is NodeState.ACTIVE})
        was_needed, self._is_needed = (
            self._is_needed,
            bool(placements.groups or placements.full_nodes or self.has_data_nodes),
        )
        if self._is_needed and not was_needed:
            self.reports.forget()
            self._task.wake()

    def overview(self) -> Overview:
        """All nodes and groups. Only a member knows the reports."""
        if not self._is_needed:
            self.reports.forget()
        return self.reports.overview()

    def can_move(self, keyspace: Keyspace) -> bool:
        """True if there are more machines than this keyspace needs."""
        settings = self.placements.keyspaces.get(keyspace.number)
        return settings is not None and settings.replicas < self.machines

    def spreading(self, keyspace: Keyspace) -> Spreading:
        """The condition on which a keyspace's ranges are balanced."""
        settings = self.placements.keyspaces.get(keyspace.number)
        if settings is None or not settings.spreads_on_demand:
            return Spreading.ALWAYS
        nodes = {node for group in keyspace.groups for node in self.placements.groups[group].target}
        if len(nodes) <= settings.replicas:
            return Spreading.NEVER
        return Spreading.FOR_SPACE

    def min_free_bytes(self, group: GroupId) -> int:
        """The reported free space of a group's fullest node, as bytes of files."""
        placement = self.placements.groups.get(group)
        if placement is None:
            return UNKNOWN_FREE_BYTES
        free_bytes = min(map(self.reports.free_bytes, placement.target))
        # Under a quota, reports count the data without compression. This node's own figures give the ratio.
        in_files, reported = self._host.headroom(), self.reports.space()[1]
        return (
            free_bytes * in_files // reported if in_files and in_files < reported < UNKNOWN_FREE_BYTES else free_bytes
        )

    def surplus(self, keyspace: Keyspace) -> tuple[GroupId, ...]:
        return surplus_groups(keyspace, self.placements, self._catalog.query(ListNodes()))

    def remove_group(self, keyspace: Keyspace, group: GroupId) -> None:
        """Remove a retired group from the catalog."""
        self._proposed += 1
        event = f"the keyspace {keyspace.name} has given up its group {group}, since nodes have left"
        self._catalog.propose(Request(encode(RemoveDataGroup(group))), partial(self._answered, event))

    def lacks_space(self, keyspace: Keyspace, alarmed: Sequence[NodeId]) -> bool:
        """True if this keyspace must refuse puts. `alarmed`: the members with the alarm NOSPACE."""
        placements = self.placements
        if not (alarmed or placements.full_nodes) or keyspace.number not in placements.keyspaces:
            return bool(alarmed)
        holders = (node for group in keyspace.groups for node in placements.groups[group].nodes)
        return self.has_full_node(holders, self.can_move(keyspace), alarmed)

    def has_full_node(self, holders: Iterable[NodeId], can_move: bool, alarmed: Sequence[NodeId]) -> bool:
        """True if data on these nodes must not grow.

        The planner decides that. An alarm is faster, and counts if the data has no other location, or if the default
        group would fail with the full members.
        """
        members = self._catalog.meta.members.everyone()
        if not set(members).issuperset(alarmed):  # A client has raised it.
            return True
        is_spared = can_move and 2 * len(alarmed) < len(members)
        return not {*self.placements.full_nodes, *(() if is_spared else alarmed)}.isdisjoint(holders)

    def _settings_by_group(self) -> dict[GroupId, KeyspaceSettings]:
        """The settings of each placed group's keyspace."""
        placed = self.placements.keyspaces
        keyspaces = [keyspace for keyspace in self._catalog.query(ListKeyspaces()) if keyspace.number in placed]
        return {group: placed[keyspace.number] for keyspace in keyspaces for group in keyspace.groups}

    def _local_replicas(self) -> list[tuple[Group, Placement]]:
        placed = self.placements.groups
        return [(group, placed[group.id]) for group in self._host.groups.values() if group.id in placed]

    def _round(self) -> None:
        if not self._is_needed:
            return
        self.reports.send(self.placements)
        self._reconfigure()
        if self._catalog.role == "leader" and not self._proposed and not self._host.suspension:
            self._plan(self.overview())

    def _plan(self, overview: Overview) -> None:
        states = [
            (node, state_of(view), view.takes_replicas, not view.free_bytes) for node, view in overview.nodes.items()
        ]
        facts = overview.placements, states, overview.degraded, self._host.clock.now() // (IDLE_ROUNDS * self._interval)
        commands = [] if facts == self._idle_facts else plan(overview)
        self._idle_facts = None if commands else facts
        for command in commands:
            self._proposed += 1
            self._catalog.propose(Request(encode(command)), partial(self._answered, _event(overview, command)))

    def _reconfigure(self) -> None:
        for group, placement in self._local_replicas():
            reconfigure(self._host, self._catalog, group, placement)

    def _answered(self, event: str, reply: bytes | None, error: OstrakaError | None) -> None:
        self._proposed -= 1  # After a failure, the next round plans again.
        if event and reply is not None and decode_reply(reply) == Done():
            self._host.timeline.record("replica", event)

    def prepare_removal(self, member: NodeId) -> str:
        """Mark a voter as draining. Returns the reason why its removal must wait for that, or "".

        The removal commits later. Meanwhile, a new keyspace or the first bucket could give the member the only copy
        of a key.
        """
        catalog, members = self._catalog, self._catalog.meta.members
        node = catalog.query(FindNode(member))
        if node is None or node.state is not NodeState.ACTIVE or member not in members.voters:
            return ""
        others = Members(tuple([node for node in members.everyone() if node != member]))
        if not catalog.supports(Feature.PLACEMENT) or self._member_change_refusal(others):
            return ""  # Older members know no draining, and a removal that will be refused must change nothing.
        catalog.propose(Request(encode(SetNodeState(member, NodeState.DRAINING))), lambda reply, error: None)
        return f"member {member:x} may still get new data; nothing was removed; try again"

    def _member_change_refusal(self, members: Members) -> str:
        """The reason why these can't be the members now, or "". A removed member may be switched off at any time."""
        removed = set(self._catalog.meta.members.everyone()).difference(members.everyone())
        if not removed or not self._is_needed:
            return ""
        overview = self.overview()
        ending = {node for node, view in overview.nodes.items() if view.node.machine in removed}
        for placement in overview.placements.groups.values():
            if not all(_can_lose(overview, nodes, ending) for nodes in (placement.source, placement.target)):
                return (
                    f"group {placement.group} of a sharded keyspace would have no quorum without "
                    f"{overview.names(ending.intersection(placement.nodes))}; nothing was done; try again when its "
                    "other replicas are complete and running, or first move this one with `ostraka node drain`"
                )
        if additional := overview.alive(ending - removed):
            return (
                f"its further processes {overview.names(additional)} would end with this member; nothing was done; "
                "first remove them with `ostraka node remove`"
            )
        return ""


def _can_lose(overview: Overview, nodes: Sequence[NodeId], ending: set[NodeId]) -> bool:
    """True if a group on these nodes goes on without the ending ones.

    Half of it is enough only if waiting can't help: the ending nodes are down, or no other could take their replicas.
    """
    if ending.isdisjoint(nodes):
        return True
    left = [node for node in nodes if node in overview.nodes and node not in ending]
    if not overview.alive(ending.intersection(nodes)):
        return 2 * len(left) >= len(nodes)
    machines = {
        view.node.machine for node, view in overview.nodes.items() if view.takes_replicas and node not in ending
    }
    has_spare = bool(machines - {overview.nodes[node].node.machine for node in left})
    return 2 * len(overview.alive(left)) >= len(nodes) + has_spare


def _route(placement: Placement) -> tuple[NodeId, ...]:
    """The nodes that serve a group. One that joins or leaves is outside the group for a while, and gets no replies."""
    voters = placement.nodes_in(ReplicaState.VOTER)
    if 2 * len(voters) > len(placement.source):
        return voters
    return (*placement.source, *placement.nodes_in(ReplicaState.JOINING))


def _event(overview: Overview, command: Command) -> str:
    """A sentence for the operator about a command of the planner; "": it needs none."""
    if isinstance(command, AddDataGroup):
        name = next(keyspace.name for keyspace in overview.keyspaces if keyspace.number == command.keyspace)
        return f"the keyspace {name} gains its group number {command.groups + 1}, on {overview.names(command.nodes)}"
    if isinstance(command, BeginPlacement) and command.reason:
        before = overview.names(overview.placements.groups[command.group].target)
        name = next(keyspace.name for keyspace in overview.keyspaces if command.group in keyspace.groups)
        after = overview.names(command.nodes)
        return f"group {command.group} of {name} moves from {before} to {after}: {command.reason}"
    return ""
