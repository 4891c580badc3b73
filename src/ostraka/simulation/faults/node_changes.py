"""Changes of the nodes that hold replicas: they join, drain, are removed and die, alone or with their whole zone."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import partial
from typing import Final

from ostraka.buckets.placement import Placement
from ostraka.buckets.ring_changes import drop
from ostraka.database.commands import (
    ChangeRing,
    Command,
    ListBuckets,
    ListNodes,
    NodeState,
    ReadStatus,
    SetNodeState,
    encode,
)
from ostraka.database.features import Feature
from ostraka.model.ids import MILLISECOND, Duration, Instant, NodeId, Rng, roll
from ostraka.model.placement import DEFAULT_REPLICAS
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.simulation.cluster.settings import REPAIR_AFTER
from ostraka.simulation.faults.faults import RecurringFault
from ostraka.simulation.simulation import Simulation

MAX_JOINED: Final = 1  # The number of data nodes by which the cluster may grow.
OPERATOR_INTERVAL: Final[Duration] = 300 * MILLISECOND  # The time between two commands that replace a lost node.


class NodeChanges(RecurringFault):
    """All nodes that die are in one zone, since a new group may get a node whose death is not known yet."""

    name = "nodes join, drain and die"
    mean_interval = 750 * MILLISECOND

    def __init__(self, strength: int, rng: Rng) -> None:
        super().__init__(strength, rng)
        self._zone_index: Final = roll(rng, 1000)
        self._zone_loss = 2 + roll(rng, 6)  # From this occurrence on, each tries to lose the zone. 0: it was lost.
        self._had_outage = False

    def inject(self, world: Simulation) -> None:
        catalog = _newest_catalog(world)
        if catalog is None or not catalog.query(ReadStatus()).knows(Feature.DATA_NODES):
            return
        zones = sorted({member.zone for member in world.members.values()})
        zone = [node for node in world.living_nodes if world.members[node].zone == zones[self._zone_index % len(zones)]]
        data_nodes = [candidate for candidate in zone if candidate in world.data_nodes.ids]
        if zone and zones[1:] and 0 < self._zone_loss <= self.occurrences:
            self._lose_zone(world, catalog, zone)
        match roll(self._rng, 5):
            case 0 | 1 if len(world.data_nodes.ids) < world.scenario.data_nodes + MAX_JOINED:
                world.counts["a data node that joined"] += 1
                world.add_data_node()
            case 2 if data_nodes:
                world.counts["a data node lost for good"] += self._lose(world, catalog, [self._pick(data_nodes)])
            case _:
                self._change_state(world, catalog)

    def _lose_zone(self, world: Simulation, catalog: Group, zone: Sequence[NodeId]) -> None:
        """Destroy the zone. If that is not safe, cut it off for so long that its nodes count as dead."""
        if self._lose(world, catalog, zone):
            world.counts["a zone lost for good"] += 1
            self._zone_loss = 0
        elif not self._had_outage and self.occurrences > self._zone_loss:
            world.counts["a zone cut off"] += 1
            self._had_outage = True
            links = [(a, b) for a in world.all_nodes for b in world.all_nodes if (a in zone) != (b in zone)]
            world.network.cut(links)
            world.at(world.now + self._between(REPAIR_AFTER, 3 * REPAIR_AFTER), partial(world.network.heal, links))

    def _lose(self, world: Simulation, catalog: Group, nodes: Sequence[NodeId]) -> bool:
        """Destroy these nodes. False: the cluster might not survive that."""
        left = set(world.living_nodes).difference(nodes)
        if not (_members_survive(world, catalog, left) and _data_survives(world, catalog, left)):
            return False
        world.damage_limits.forbid()  # A damaged replica would be the second loss of its group.
        due = world.now + self._between(0, 3 * REPAIR_AFTER)  # So the cluster's own repair is often first.
        for node in nodes:
            world.destroy(node)
            if node in world.nodes or catalog.query(ListBuckets()).ring or roll(self._rng, 2):
                Replacement(world, self._rng, node, OPERATOR_INTERVAL).begin(due)
        return True

    def _change_state(self, world: Simulation, catalog: Group) -> None:
        """Drain any node. If one drains already, wait for it, remove it, or let it take replicas again."""
        living = world.living_nodes
        records = catalog.query(ListNodes())
        draining = [record.id for record in records if record.state is NodeState.DRAINING]
        # Late commands must not drain all nodes.
        active = sum([record.state is NodeState.ACTIVE for record in records])
        command = SetNodeState(self._pick(living), NodeState.DRAINING, active)
        for node in [candidate for candidate in draining if candidate in living][:1]:
            is_empty = all(node not in holders for holders, _ in _replica_sets(world, catalog))
            if not is_empty and roll(self._rng, 4):
                return
            world.counts["a drained node"] += is_empty
            is_spare = node in world.data_nodes.ids and len(world.data_nodes.ids) >= world.scenario.data_nodes
            command = SetNodeState(node, NodeState.REMOVED if is_empty and is_spare else NodeState.ACTIVE)
        world.counts[f"a node that becomes {command.state.name.lower()}"] += 1
        world.members[catalog.status().id].post(partial(_propose, catalog, command))

    def end(self, world: Simulation) -> None:
        super().end(world)
        world.network.heal()


class Replacement:
    """An operator drops a lost node from the ring, and removes it. A member gets a successor."""

    def __init__(self, world: Simulation, rng: Rng, lost: NodeId, interval: Duration) -> None:
        """`interval`: the time between two commands."""
        self._world: Final = world
        self._rng: Final = rng
        self._lost: Final = lost
        self._interval: Final = interval
        self._size: Final = len(world.nodes)

    def begin(self, due: Instant) -> None:
        """Begin at this time, or when the faults end."""
        world = self._world
        world.member_churn.replacing.add(self._lost)
        if world.now >= due or world.faults_ended:
            self.attempt()
        else:
            world.at(world.now + self._interval, partial(self.begin, due))

    def attempt(self) -> None:
        """Give the next command, again and again until all is done."""
        world, lost, members = self._world, self._lost, self._world.member_churn.members.everyone()
        is_member, catalog = world.members[lost].is_member, _newest_catalog(world)
        is_known = lost in members if is_member else catalog is None or lost in _current_nodes(catalog)
        rings = [buckets.known().ring for node in world.nodes if (buckets := world.members[node].buckets) is not None]
        is_dropped = any(lost in ring.lost for ring in rings if ring) or (catalog is not None and not any(rings))
        if is_known and not (is_dropped and is_member):
            node = world.nodes[roll(self._rng, len(world.nodes))]
            world.members[node].post(partial(self._remove, node))
        elif is_member and (is_known or len(members) < self._size):
            world.member_churn.replace(lost)
        else:
            world.member_churn.replacing.discard(lost)
            return
        world.at(world.now + self._interval, self.attempt)

    def _remove(self, asked: NodeId) -> None:
        group = self._world.members[asked].group
        if group is None:
            return
        ring = group.query(ListBuckets()).ring
        if ring is not None and self._lost not in ring.lost:
            _propose(group, ChangeRing(drop(ring, self._lost)))
        elif not self._world.members[self._lost].is_member:
            _propose(group, SetNodeState(self._lost, NodeState.REMOVED))


def _propose(group: Group, command: Command) -> None:
    group.propose(Request(encode(command)), lambda reply, error: None)


def _newest_catalog(world: Simulation) -> Group | None:
    """The default group of a running member that has executed all decided entries."""
    groups = [world.members[node].group for node in world.nodes]
    return next((group for group in groups if group is not None and group.applied == world.oracle.length), None)


def _current_nodes(catalog: Group) -> set[NodeId]:
    """The nodes that have been started, and were not removed."""
    return {record.id for record in catalog.query(ListNodes()) if record.disk and record.state is not NodeState.REMOVED}


def _members_survive(world: Simulation, catalog: Group, left: set[NodeId]) -> bool:
    """True if the default group can go on with these nodes, and its planner does not take itself for cut off."""
    limits, current, lost = world.damage_limits, _current_nodes(catalog), set(world.nodes) - left
    if limits.damaged or not limits.max_lost or any(world.members[node].has_lost_its_disk for node in world.nodes):
        return False
    is_known = current.issuperset(world.nodes) and (current | left).issuperset(world.all_nodes)
    return is_known and len(lost) <= limits.max_lost and 2 * len(left & current) > len(current)


def _data_survives(world: Simulation, catalog: Group, left: set[NodeId]) -> bool:
    """True if these nodes have a quorum of each placed group, and a copy of each write to a bucket."""
    lost = world.destroyed | set(world.all_nodes) - left
    if (
        world.oracle.placement.newest.groups
        and world.scenario.zones < DEFAULT_REPLICAS
        and len(lost & _current_nodes(catalog)) > 1
    ):
        return False  # With so few zones, two nodes whose deaths are not known yet could found a group.
    if any(bucket.sloppy and len(lost) >= bucket.durable_write for bucket in catalog.query(ListBuckets()).buckets):
        return False  # Any nodes may have taken the place of the owners.
    return all(len(set(holders) - left) <= spare for holders, spare in _replica_sets(world, catalog))


def _replica_sets(world: Simulation, catalog: Group) -> Iterator[tuple[Collection[NodeId], int]]:
    """The nodes of each group and partition, before and after its change, with the number that may be lost."""
    for group in world.oracle.placement.newest.groups.values():
        yield from [(nodes, int(len(nodes) > 2)) for nodes in (group.source, group.target)]
    listing = catalog.query(ListBuckets())
    if listing.ring is None:
        return
    placement = Placement(listing.ring)
    for bucket in listing.buckets:
        for owners in placement.layout(bucket):
            yield from [(nodes, bucket.durable_write - 1) for nodes in (owners.now, owners.before)]
