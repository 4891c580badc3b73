"""The planner: a pure function from an overview of the cluster to the next changes of placements.

Follows:  TiKV's placement driver, for the order of goals; Cidon et al., "Copysets" (ATC '13).
Departs:  it counts replicas and leaders, and does not weigh them. `sharding.balancing` gives the groups of a keyspace
          similar data and load. So even counts mean even nodes, and a changing load moves no replica.
Evidence: tests/node/placement/test_planner.py.

The goals, in this order: enough replicas on different machines; free disk; different zones, among them the first
zone for leaders; enough groups; even replicas; leaders in their zones; even leaders. No change harms an earlier goal. A
change for an even count lowers a sum of squares: that of a keyspace's counts on the nodes, or else that of the nodes'
totals. So all movement ends.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import permutations
from typing import Final

from ostraka.database.commands import AddDataGroup, BeginPlacement, Command, Keyspace, SetFullNodes
from ostraka.model.ids import GroupId, NodeId
from ostraka.model.placement import MAX_GROUPS, Placement, ReplicaState
from ostraka.node.placement.overview import AMPLE_SHARE, FULL_SHARE, Contact, Overview
from ostraka.node.placement.ring import leave_blocker

MAX_TRANSFERS: Final = 1
"""Maximum number of replicas that a node sends or receives at a time. The repair of a loss may add one more."""
GROWTH_BYTES: Final = 1 << 20
GROWTH_ENTRIES_PER_SECOND: Final = 20
"""A keyspace gains groups only if one of its groups has this size, or this load."""
GROWTH_GROUPS: Final = MAX_GROUPS // 2
"""Keyspaces gain groups only on nodes with fewer groups. The others are left for new keyspaces and for repairs."""

_NEW_KEYSPACE: Final = 0  # The number of a keyspace that is about to be created.


def plan(overview: Overview) -> list[Command]:
    """The commands to propose now."""
    return [] if overview.is_cut_off else _Plan(overview).make()


def first_nodes(overview: Overview, groups: int, replicas: int) -> list[tuple[NodeId, ...]]:
    """The nodes for the groups of a new keyspace. There are fewer groups if the nodes have no space for all."""
    planned, chosen = _Plan(overview), list[tuple[NodeId, ...]]()
    while len(chosen) < groups and (nodes := planned.new_group(_NEW_KEYSPACE, replicas, MAX_GROUPS, planned.usable)):
        chosen.append(nodes)
    return chosen


def blockers(overview: Overview, nodes: Sequence[NodeId]) -> dict[NodeId, str]:
    """The reasons why these nodes can give no more data away. Nodes that can, or that are empty, are left out."""
    if not nodes or overview.is_cut_off:
        return dict.fromkeys(nodes, "most nodes don't report")
    planned = _Plan(overview)
    return {node: reasons[0] for node in nodes if (reasons := planned.blockers(node)) and all(reasons)}


class _Counts:
    """The number of replicas, or of leaders, on each node: for each keyspace, and in total."""

    def __init__(self) -> None:
        self.total: Final = Counter[NodeId]()
        self._by_keyspace: Final = Counter[tuple[int, NodeId]]()

    def add(self, keyspace: int, nodes: Iterable[NodeId], count: int) -> None:
        for node in nodes:
            self.total[node] += count
            self._by_keyspace[keyspace, node] += count

    def of(self, keyspace: int, node: NodeId) -> tuple[int, int]:
        return self._by_keyspace[keyspace, node], self.total[node]

    def is_uneven(self, keyspace: int, source: NodeId, target: NodeId) -> bool:
        """True if the target would have less than the source has now, even after a move."""
        own, total = self.of(keyspace, target)
        return (own + 1, total + 1) < self.of(keyspace, source)


class _Plan:
    """One round of planning. Its counts are those after all changes, also those of this round."""

    def __init__(self, overview: Overview) -> None:
        self._overview: Final = overview
        self._nodes: Final = overview.nodes
        self.usable: Final = [node for node, view in overview.nodes.items() if view.takes_replicas]
        self._targets: Final = overview.alive(self.usable)
        self._healthy: Final = [node for node in self._targets if node not in overview.degraded]
        self._commands: Final[list[Command]] = []
        placements = overview.placements
        self._keyspaces: Final = overview.placed_keyspaces
        self._keyspace_of: Final = {group: keyspace.number for keyspace in self._keyspaces for group in keyspace.groups}
        self._wanted: Final = {number: settings.replicas for number, settings in placements.keyspaces.items()}
        self._replicas: Final = _Counts()
        self.leaders: Final = _Counts()
        self._shared: Final = Counter[tuple[NodeId, ...]]()  # The number of groups that two nodes have in common.
        self._transfers: Final = Counter[NodeId]()
        self._incoming: Final = Counter[NodeId]()  # Bytes.
        self._outgoing: Final = Counter[NodeId]()  # Bytes.
        everywhere = sum(len(keyspace.groups) for keyspace in overview.keyspaces) - len(placements.groups)
        # The groups on each node, with the default one and with leaving replicas.
        self._held: Final = Counter({node: 1 + everywhere * view.node.is_member for node, view in self._nodes.items()})
        self._movable: Final = {
            placement.group: placement
            for placement in placements.groups.values()
            if overview.may_have_quorum(placement)
        }
        for placement in placements.groups.values():
            self._count(self._keyspace_of[placement.group], placement.target, 1)
            self._held.update(placement.nodes)
        for placement in self._movable.values():
            joining = [
                node for node in placement.nodes_in(ReplicaState.JOINING) if not self._has_stalled(placement, node)
            ]
            self._count_transfers(placement, joining, placement.nodes_in(ReplicaState.LEAVING))

    def make(self) -> list[Command]:
        overview = self._overview
        full = self._full_nodes()
        if full != overview.placements.full_nodes:
            self._commands.append(SetFullNodes(full))
        for placement in [placement for placement in self._movable.values() if placement.is_changing]:
            self._cancel_if_stuck(placement)
        for placement in sorted(self._idle(), key=lambda placement: len(overview.alive(placement.nodes))):
            self._repair(placement)
        if any(view.contact is Contact.SILENT for view in self._nodes.values()):
            return self._commands  # A restart must move nothing.
        for placement in self._idle():
            self._spread_over_zones(placement)
        for keyspace in self._keyspaces:
            self._grow(keyspace)
        for keyspace in self._keyspaces:
            self._even_out_replicas(keyspace)
        if not self._commands and not any(placement.is_changing for placement in self._movable.values()):
            self._even_out_leaders()
        return self._commands

    # Enough replicas, and free disk.

    def _full_nodes(self) -> tuple[NodeId, ...]:
        """The nodes that must get no more puts.

        Others without space use up their reserve while their data moves away. If they fail, their groups go on.
        """
        full = [node for node, view in self._nodes.items() if not view.free_bytes and view.contact is not Contact.DEAD]
        sources = [set(placement.source) for placement in self._overview.placements.groups.values()]
        needed = {node for source in sources if 2 * len(source.intersection(full)) >= len(source) for node in source}
        alive = self._overview.alive(full)
        return tuple([node for node in full if node in needed or (node in alive and any(self.blockers(node)))])

    def blockers(self, node: NodeId) -> list[str]:
        """For each replica of a node, and for its part of the buckets: the reason why it can't leave now, or ""."""
        overview = self._overview
        reasons = [
            self._blocker(placement, node)
            for placement in overview.placements.groups.values()
            if node in placement.nodes
        ]
        return [*reasons, leave_blocker(overview, node)] if node in overview.ring.holders else reasons

    def _blocker(self, placement: Placement, node: NodeId) -> str:
        others, number = [other for other in placement.target if other != node], self._keyspace_of[placement.group]
        group = (
            f"{placement.group} of {next(keyspace.name for keyspace in self._keyspaces if keyspace.number == number)}"
        )
        if not self._overview.may_have_quorum(placement):
            return f"group {group} has no quorum"
        if any(self._has_stalled(placement, joining) for joining in placement.nodes_in(ReplicaState.JOINING)):
            return f"the move of group {group} makes no progress"
        is_spare = node not in placement.target or len(others) >= self._wanted[number]
        if is_spare or self._best_targets(placement, others, FULL_SHARE):
            return ""
        possible = self._ranked(_NEW_KEYSPACE, others, [other for other in self.usable if other not in placement.nodes])
        if not possible:
            return f"no other machine is left for group {group}"
        example = f"{self._overview.name(possible[0])} {self._refusal(placement, possible[0], FULL_SHARE)}"
        return f"no other node can take group {group} ({example})"

    def _has_stalled(self, placement: Placement, node: NodeId) -> bool:
        return (placement.group, node) in self._overview.stalled

    def _cancel_if_stuck(self, placement: Placement) -> None:
        """Go back to the earlier replicas if the change waits for a node that does not answer, drains or stalls."""
        alive, target = self._overview.alive(placement.nodes), placement.target
        kept = [node for node in target if node in alive or (node in placement.source and node in self._nodes)]
        added = [replica.node for replica in placement.replicas if replica.since == placement.version]
        useless = [node for node in added if node not in self.usable or self._has_stalled(placement, node)]
        kept = [node for node in kept if node not in useless]
        if len(kept) < len(target) or 2 * len(set(alive) & set(target)) <= len(target):
            kept += [node for node in alive if node not in target]
            # A leader carries out any change. Without a living majority of the new replicas, the group would stop.
            if 2 * len(self._overview.alive(kept)) > len(kept) and tuple(kept) != target:
                self._cancel(placement, kept)

    def _cancel(self, placement: Placement, kept: Sequence[NodeId]) -> None:
        """Give a silent replica up only if the group stays complete.

        Reports are old, so a kept node may have died. A smaller group would then have no quorum for good, although the
        silent replica returns.
        """
        missing = min(len(placement.target), self._wanted[self._keyspace_of[placement.group]]) - len(kept)
        dropped = [view for node, view in self._nodes.items() if node in placement.nodes and node not in kept]
        if missing <= 0 or not any(view.contact is Contact.SILENT for view in dropped):
            self._begin(placement, kept, "the last change is canceled")
        elif missing == 1:
            self._move(placement, kept, self._best_targets(placement, kept, FULL_SHARE), "the last change is stuck")

    def _repair(self, placement: Placement) -> None:
        """Remove, add or replace one replica, if their number is wrong, or a node can't keep its replica."""
        nodes, wanted = placement.nodes, self._wanted[self._keyspace_of[placement.group]]
        worst = max(nodes, key=lambda node: self._need_to_leave(placement, node))
        others, defect = [node for node in nodes if node != worst], self._defect(worst, nodes)
        if len(nodes) > wanted:
            if 2 * len(self._overview.alive(others)) <= len(others):  # The group would stop.
                worst = min((worst, *others), key=lambda node: bool(self._overview.alive([node])))
                others = [node for node in nodes if node != worst]
            self._begin(placement, others, f"the keyspace has {wanted} replicas")
        elif defect and (targets := self._best_targets(placement, others, FULL_SHARE)):
            self._move(placement, others, targets, f"{self._overview.name(worst)} {defect}")
        elif (worst not in self._nodes or self._shares_machine(worst, nodes)) and others:
            self._begin(placement, others, f"{self._overview.name(worst)} {defect}")
        elif len(nodes) < wanted:
            self._move(placement, nodes, self._best_targets(placement, nodes, FULL_SHARE), "a replica is missing")

    def _defect(self, node: NodeId, group: Sequence[NodeId] = ()) -> str:
        """The reason why this node must give its replicas away, or that of a group on these nodes, or ""."""
        view = self._nodes.get(node)
        if view is None:
            return "was removed"
        if view.contact is Contact.DEAD:
            return "is dead"
        if not view.takes_replicas:
            return "drains"
        if self._shares_machine(node, group):  # A move between two processes was canceled.
            return "shares its machine with another replica"
        return "is full" if view.free_share(-self._on_disk(self._outgoing, node)) < FULL_SHARE else ""

    def _on_disk(self, moving: Counter[NodeId], node: NodeId) -> int:
        """The moving bytes that change this node's free space."""
        return sum(moving[process] for process in self._nodes[node].sharing or (node,))

    def _shares_machine(self, node: NodeId, group: Sequence[NodeId]) -> bool:
        machines = [self._nodes[member].node.machine for member in group if member in self._nodes]
        return machines.count(self._nodes[node].node.machine) > 1

    def _need_to_leave(self, placement: Placement, node: NodeId) -> tuple[object, ...]:
        is_gone, is_down = node not in self._nodes, not self._overview.alive([node])
        number = self._keyspace_of[placement.group]
        crowding = self._crowding(number, node, [other for other in placement.nodes if other != node])
        return is_gone, bool(self._defect(node, placement.nodes)), is_down, crowding, self._replicas.of(number, node)

    # Zones, groups, and even counts.

    def _spread_over_zones(self, placement: Placement) -> None:
        crowded = max(placement.nodes, key=lambda node: self._need_to_leave(placement, node))
        others = [node for node in placement.nodes if node != crowded]
        number = self._keyspace_of[placement.group]
        neighbours = self._crowding(number, crowded, others)
        if not neighbours and not self._leader_zones(number):
            return
        if any(self._crowding(number, node, others) < neighbours for node in self._targets):
            targets = self._best_targets(placement, others, AMPLE_SHARE, self._healthy)
            better = [node for node in targets if self._crowding(number, node, others) < neighbours]
            reason = "two replicas are in one zone" if neighbours else "no replica is in the zone for leaders"
            self._move(placement, others, better, reason)

    def _grow(self, keyspace: Keyspace) -> None:
        """Add groups to a keyspace that is in use, until each node can lead one."""
        wanted, usage = self._wanted[keyspace.number], map(self._overview.usage_of, keyspace.groups)
        is_used = any(
            load.size >= GROWTH_BYTES or load.entries_per_second >= GROWTH_ENTRIES_PER_SECOND for load in usage
        )
        if not is_used or self.is_small(wanted):
            return
        with_headroom = [node for node in self._healthy if self._nodes[node].has_space(0, AMPLE_SHARE)]
        for groups in range(len(keyspace.groups), len(with_headroom)):
            if not (nodes := self.new_group(keyspace.number, wanted, GROWTH_GROUPS, with_headroom)):
                break
            self._commands.append(AddDataGroup(keyspace.number, groups, nodes))

    def _even_out_replicas(self, keyspace: Keyspace) -> None:
        number, counts = keyspace.number, self._replicas
        for source in sorted(self._targets, key=lambda node: counts.of(number, node), reverse=True):
            emptier = [node for node in self._healthy if counts.is_uneven(number, source, node)]
            for placement in self._idle(keyspace.groups) if emptier else ():
                if source in placement.nodes:
                    others = [node for node in placement.nodes if node != source]
                    neighbours = self._crowding(number, source, others)
                    allowed = [node for node in emptier if self._crowding(number, node, others) <= neighbours]
                    targets = self._best_targets(placement, others, AMPLE_SHARE, allowed)
                    if self._move(placement, others, targets, f"{self._overview.name(source)} has more than its share"):
                        break

    def _even_out_leaders(self) -> None:
        for keyspace in self._keyspaces:
            if self._leader_zones(keyspace.number):
                self._move_leaders_to_their_zones(keyspace)
            while self._pass_leadership(keyspace):
                pass

    def _move_leaders_to_their_zones(self, keyspace: Keyspace) -> None:
        for placement in self._idle(keyspace.groups):
            fit = self._fit_to_lead(keyspace.number, placement.nodes)
            if fit and placement.leader not in fit:
                self._prefer(placement, min(fit, key=lambda node: self.leaders.of(keyspace.number, node)))

    def _pass_leadership(self, keyspace: Keyspace) -> bool:
        """Let a busy node lead one group less, and an idle one a group more. False: that is not possible.

        The two may have no group in common. Then each node on a path between them passes one group on.
        """
        led, number = defaultdict[NodeId, list[Placement]](list), keyspace.number
        for placement in self._idle(keyspace.groups):
            led[placement.leader].append(placement)
        paths: dict[NodeId, list[tuple[Placement, NodeId]]] = {}  # A node that a busier one has reached is of no use.
        for source in sorted(led, key=lambda node: self.leaders.of(number, node), reverse=True):
            reached = [] if source in paths else [source]
            paths.setdefault(source, [])
            for node in reached:
                if self.leaders.is_uneven(number, source, node):
                    for placement, leader in paths[node]:
                        self._prefer(placement, leader)
                    return True
                for placement in led[node]:
                    for other in [
                        candidate for candidate in self._fit_to_lead(number, placement.nodes) if candidate not in paths
                    ]:
                        paths[other] = [*paths[node], (placement, other)]
                        reached.append(other)
        return False

    # The choice of nodes.

    def is_small(self, wanted: int) -> bool:
        """True if a keyspace with this number of replicas has all its groups on every node."""
        return len(self.usable) <= self._overview.possible_replicas(wanted)

    def new_group(self, keyspace: int, wanted: int, max_groups: int, among: Sequence[NodeId]) -> tuple[NodeId, ...]:
        """Choose and count the nodes of a new group; (): too few have space. Nodes with a defect come last."""
        nodes: list[NodeId] = []
        for _ in range(self._overview.possible_replicas(wanted)):
            ranked = self._ranked(keyspace, nodes, [node for node in among if self._held[node] < max_groups])
            if not ranked:
                return ()
            nodes.append(
                min(
                    ranked,
                    key=lambda node: (node not in self._targets, bool(self._defect(node)), node not in self._healthy),
                )
            )
        fit = self._fit_to_lead(keyspace, nodes)
        nodes.sort(key=lambda node: (node not in fit, self.leaders.of(keyspace, node)))
        self._count(keyspace, nodes, 1)
        self._held.update(nodes)
        return tuple(nodes)

    def _best_targets(
        self, placement: Placement, others: Sequence[NodeId], free_share: float, among: Sequence[NodeId] | None = None
    ) -> list[NodeId]:
        """The nodes that are equally good for a replica beside these others. `free_share` must be left there."""
        keyspace, among = self._keyspace_of[placement.group], self._targets if among is None else among
        fitting = [node for node in among if not self._refusal(placement, node, free_share)]
        ranked = self._ranked(keyspace, others, fitting)
        ranked = [node for node in ranked if node not in self._overview.degraded] or ranked
        ranks = [(self._crowding(keyspace, node, others), self._replicas.of(keyspace, node)[0]) for node in ranked]
        return [node for node, rank in zip(ranked, ranks, strict=True) if rank == ranks[0]]

    def _refusal(self, placement: Placement, node: NodeId, free_share: float) -> str:
        """The reason why this node can't get a replica of a group, or ""."""
        if node in placement.nodes:
            return "has it already"
        if self._nodes[node].contact is not Contact.ALIVE:
            return "does not answer"
        if self._held[node] >= MAX_GROUPS:
            return f"has the maximum of {MAX_GROUPS} groups"
        if self._has_stalled(placement, node):
            return "got no data in the last attempt"
        size = self._on_disk(self._incoming, node) + self._overview.usage_of(placement.group).size
        return "" if self._nodes[node].has_space(size, free_share) else "has too little room"

    def _ranked(self, keyspace: int, others: Sequence[NodeId], among: Iterable[NodeId]) -> list[NodeId]:
        """The nodes on other machines, the best first.

        Among equal ones, those win that share the most groups with the others. With few distinct sets of nodes, the
        loss of several nodes seldom hits the majority of a group.
        """

        def rank(node: NodeId) -> tuple[object, ...]:
            shared = sum(self._shared[node, other] for other in others)
            return self._crowding(keyspace, node, others), self._replicas.of(keyspace, node), -shared

        machines = {self._nodes[node].node.machine for node in others if node in self._nodes}
        return sorted([node for node in among if self._nodes[node].node.machine not in machines], key=rank)

    def _crowding(self, keyspace: int, node: NodeId, others: Iterable[NodeId]) -> int:
        """The number of the others that are in this node's zone. -1: only it is in the first zone for leaders."""
        if node not in self._nodes:
            return 0
        zone, zones = (
            self._nodes[node].node.zone,
            [self._nodes[other].node.zone for other in others if other in self._nodes],
        )
        return zones.count(zone) or -(zone in self._leader_zones(keyspace)[:1])

    def _leader_zones(self, keyspace: int) -> tuple[str, ...]:
        settings = self._overview.placements.keyspaces.get(keyspace)
        return () if settings is None else settings.leader_zones

    def _fit_to_lead(self, keyspace: int, nodes: Sequence[NodeId]) -> list[NodeId]:
        """The healthy ones of these nodes: those in the best zone for leaders that has any, or else all."""
        healthy = [node for node in nodes if node in self._healthy]
        for zone in self._leader_zones(keyspace):
            if in_zone := [node for node in healthy if self._nodes[node].node.zone == zone]:
                return in_zone
        return healthy

    # Commands.

    def _idle(self, groups: Iterable[GroupId] | None = None) -> list[Placement]:
        """The groups that can begin a change. Each has one at a time."""
        placements = [self._movable.get(group) for group in (self._movable if groups is None else groups)]
        return [placement for placement in placements if placement is not None and not placement.is_changing]

    def _move(self, placement: Placement, kept: Sequence[NodeId], targets: Sequence[NodeId], reason: str) -> bool:
        """Add a replica on the first target that is not busy, and remove those that are not kept. False: not now."""
        is_urgent = len(self._overview.alive(placement.nodes)) <= len(kept)
        limit = MAX_TRANSFERS + is_urgent
        free = [node for node in targets if self._transfers[node] < limit]
        if not free or self._transfers[self._sender(placement, kept)] >= limit:
            return False
        self._count_transfers(placement, free[:1], [node for node in placement.nodes if node not in kept])
        self._held[free[0]] += 1
        self._begin(placement, [*kept, free[0]], reason)
        return True

    def _prefer(self, placement: Placement, leader: NodeId) -> None:
        self._begin(placement, sorted(placement.nodes, key=lambda node: node != leader), "")

    def _begin(self, placement: Placement, nodes: Sequence[NodeId], reason: str) -> None:
        self._movable.pop(placement.group, None)
        self._count(self._keyspace_of[placement.group], placement.target, -1)
        self._count(self._keyspace_of[placement.group], nodes, 1)
        self._commands.append(BeginPlacement(placement.group, placement.version, tuple(nodes), reason))

    def _count(self, keyspace: int, nodes: Sequence[NodeId], count: int) -> None:
        self._replicas.add(keyspace, nodes, count)
        self.leaders.add(keyspace, nodes[:1], count)
        for pair in permutations(nodes, 2):
            self._shared[pair] += count

    def _sender(self, placement: Placement, kept: Sequence[NodeId]) -> NodeId:
        """The node that will probably lead the group during a change, and send its state."""
        return (self._overview.alive([*kept, *placement.source]) or placement.nodes)[0]

    def _count_transfers(self, placement: Placement, joining: Sequence[NodeId], leaving: Sequence[NodeId]) -> None:
        size = self._overview.usage_of(placement.group).size
        for node in joining:
            sender = self._sender(placement, [holder for holder in placement.source if holder not in leaving])
            self._transfers.update((node, sender))
            self._incoming[node] += size
        for node in leaving:
            self._outgoing[node] += size
