"""Checks of placed groups: their replicas execute the same entries, and at the end all are in their places."""

from __future__ import annotations

from functools import partial
from typing import Final

from ostraka.model.ids import SECOND, Duration, GroupId, Index, NodeId
from ostraka.model.machine import Outcome
from ostraka.model.placement import ADDED_LOGS, Placements
from ostraka.model.requests import Entry
from ostraka.node.group import Group
from ostraka.node.placement.findings import missing_replicas
from ostraka.node.placement.overview import Contact
from ostraka.node.placement.planner import plan
from ostraka.simulation.cluster.base import BaseCluster

SETTLING_TIMEOUT: Final[Duration] = 15 * SECOND
AVOIDING_TIMEOUT: Final[Duration] = 60 * SECOND  # The additional time in which `reports.AVOIDED_TIMEOUTS` pass.


class PlacementOracle:
    """Observes the placed replicas of all nodes."""

    def __init__(self, world: BaseCluster) -> None:
        self.newest = Placements()  # The newest placements that any node has seen.
        self._world: Final = world
        self._observed: Final[dict[tuple[NodeId, GroupId], Group]] = {}
        self._last: Final[dict[NodeId, tuple[int, list[Group]]]] = {}  # Most turns change neither.
        self._entries: Final[dict[tuple[GroupId, Index], object]] = {}

    def observe(self, node: NodeId) -> None:
        """Begin to observe the replicas that a node has opened in its last turn."""
        member = self._world.members[node]
        if member.host is None or member.keyspaces is None:
            return
        placements = member.keyspaces.placer.placements
        if placements.version > self.newest.version:
            self.newest = placements
        groups = [*member.host.groups.values()]
        if self._last.get(node) == (placements.version, groups):
            return
        self._last[node] = placements.version, groups
        for group in groups:
            before = self._observed.get((node, group.id))
            if group is not before and group.id in placements.groups:
                self._observed[node, group.id] = group
                group.observers.append(partial(self._applied, node, group.id))
                if group.ids.since > (0 if before is None else before.ids.since):
                    self._world.counts["an added replica" if before is None else "a replica that came back"] += 1

    def _applied(self, node: NodeId, group: GroupId, entry: Entry, outcome: Outcome) -> None:
        content = entry.batches, entry.members
        first = self._entries.setdefault((group, entry.index), content)
        assert content == first, f"n{node} executes another entry {entry.index} of group {group} than others did"

    def wait_until_settled(self) -> None:
        """Check that all replicas are restored, and that all movement ends."""
        if self.newest.groups:
            wait = partial(self._world.wait_until, lambda: not self._unrest(), "replicas are in place")
            try:
                wait(self._avoided_node, SETTLING_TIMEOUT)
                wait(timeout=AVOIDING_TIMEOUT)
            except AssertionError as error:
                raise AssertionError(f"{error}\n  {self._unrest()}") from error

    def _avoided_node(self) -> str:
        """An excuse for as long as balancing avoids a node that was full."""
        running = [self._world.members[node].keyspaces for node in self._world.nodes]
        views = [
            view
            for keyspaces in running
            if keyspaces is not None
            for view in keyspaces.placer.overview().nodes.values()
        ]
        return "a node was full" if any(view.was_full for view in views) else ""

    def _unrest(self) -> str:
        """The first thing that is not settled, or ""."""
        world = self._world
        planner = next((world.members[node].keyspaces for node in world.nodes if world.leads(node)), None)
        if planner is None:
            return "no member leads"
        overview = planner.placer.overview()
        placed = overview.placements.groups
        if placed and (silent := [node for node, view in overview.nodes.items() if view.contact is Contact.SILENT]):
            return f"nodes are silent: {silent}"
        if commands := plan(overview):
            return f"the planner wants {commands}"
        usable = [node for node in world.all_nodes if node in overview.nodes and overview.nodes[node].takes_replicas]
        for group, missing in missing_replicas(overview).items():
            nodes = placed[group].nodes
            is_misplaced = missing or not set(usable).issuperset(nodes)
            if placed[group].is_changing or (is_misplaced and not set(nodes).issuperset(usable)):
                return f"{placed[group]} is not complete"
            used, zones = ({world.members[node].zone for node in node_ids} for node_ids in (nodes, usable))
            if len(used) < min(len(nodes), len(zones)):
                return f"{placed[group]} is only in the zones {sorted(used)}"
        return next(filter(None, [self._unrest_at(node, overview.placements) for node in world.all_nodes]), "")

    def _unrest_at(self, node: NodeId, placements: Placements) -> str:
        host = self._world.members[node].host
        if host is None:
            return f"n{node} is down"
        for placement in placements.groups.values():
            group = host.groups.get(placement.group)
            if (group is not None) != (node in placement.nodes):
                return f"n{node} does not follow {placement}"
            if group is not None and {*group.engine.status().members.voters} != {one.id for one in placement.replicas}:
                return f"n{node} has {group.status()}, and not {placement}"
        unused = host.log.log_ids() - {group.log_id for group in host.groups.values()}
        left = [group_id for group_id in unused if group_id > ADDED_LOGS or group_id in placements.groups]
        return f"n{node} keeps the logs {left} of deleted replicas" if left else ""
