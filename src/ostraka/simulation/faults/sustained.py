"""Sustained faults: a machine stays degraded until the faults end. `oracles.service` bounds what clients may notice.

Follows:  TigerBeetle's liveness mode: the faults of a minority stay, and the healthy majority must serve.

The strength chooses the sick node. 3: the leader of the first ledger, or else of the members. 2: the follower of that
group which leads most other groups. 1: any node.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import ClassVar, Final

from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, SECOND, Duration, Instant, NodeId
from ostraka.simulation.cluster.disk import SYNC_TIME
from ostraka.simulation.faults.faults import Fault
from ostraka.simulation.simulation import Simulation
from ostraka.simulation.trace import FaultInjected


class SustainedFault(Fault):
    """A sustained fault of one node, or of all nodes alike."""

    hits_all: ClassVar[bool] = False
    hits_disks: ClassVar[bool] = False  # Only needed with `hits_all`.
    stalls: ClassVar[bool] = False  # True: the node runs, but can serve nothing. It must refuse calls.
    added_latency: ClassVar[Duration] = 0  # The time that the fault may add to a call.
    lock_ttl: ClassVar[int] = 5  # Seconds. Locks with this TTL must survive the fault.
    bandwidth: ClassVar[int] = 0  # Of the victims' links, in bytes per second. If it is set, clients write a burst.
    absence: ClassVar[Duration] = 0  # The time for which the victims get no frames at first.

    victims: tuple[NodeId, ...] = ()
    began: Instant = 0
    ended_at: Instant = 0

    def begin(self, world: Simulation) -> None:
        self.began = world.now
        self.victims = tuple(world.all_nodes) if self.hits_all else (self._choose(world),)
        world.trace.add(FaultInjected, self.name, 1)
        for node in self.victims:
            world.note(f"n{node}: {self.name}")
            self.inject_at(world, node)

    def inject_at(self, world: Simulation, node: NodeId) -> None:
        raise NotImplementedError

    def end(self, world: Simulation) -> None:
        super().end(world)
        self.ended_at = world.now
        for node in self.victims:
            world.members[node].disk.faults.latency = SYNC_TIME
            world.members[node].disk.faults.added_latency = 0
            world.members[node].disk.resume()

    def repeat(self, world: Simulation, period: Duration, act: Callable[[], None]) -> None:
        if not self.ended:
            act()
            world.at(world.now + period, partial(self.repeat, world, period, act))

    def _choose(self, world: Simulation) -> NodeId:
        groups = {node: host.groups for node in world.all_nodes if (host := world.members[node].host) is not None}
        first = min(
            [group_id for held in groups.values() for group_id in held if group_id != DEFAULT_GROUP] or [DEFAULT_GROUP]
        )
        roles = {node: held[first].role for node, held in groups.items() if first in held}
        candidates = [node for node, role in roles.items() if role == ("leader" if self.strength == 3 else "follower")]
        if self.strength == 1 or not candidates:
            return self._pick(world.all_nodes)
        return max(candidates, key=lambda node: sum(group.role == "leader" for group in groups[node].values()))


class HungDisk(SustainedFault):
    name = "a disk hangs"
    stalls = True

    def inject_at(self, world: Simulation, node: NodeId) -> None:
        world.members[node].disk.stall()


class SickDisk(SustainedFault):
    name = "the syncs of a disk take up to a second"

    def inject_at(self, world: Simulation, node: NodeId) -> None:
        world.members[node].disk.faults.latency = self._between(100 * MILLISECOND, 500 * MILLISECOND)


class StutteringDisk(SustainedFault):
    name = "a disk hangs for 3 s of every 5"
    period = 5 * SECOND

    def inject_at(self, world: Simulation, node: NodeId) -> None:
        def hang() -> None:
            world.members[node].disk.stall()
            world.at(world.now + 3 * SECOND, world.members[node].disk.resume)

        self.repeat(world, self.period, hang)


class FilledDisk(SustainedFault):
    name = "another program fills a disk"

    def inject_at(self, world: Simulation, node: NodeId) -> None:
        world.members[node].low_space_until = sys.maxsize

    def end(self, world: Simulation) -> None:
        super().end(world)
        for node in self.victims:
            world.members[node].low_space_until = world.now


class StutteringNode(SustainedFault):
    name = "a process pauses for 3 s of every 5"

    def inject_at(self, world: Simulation, node: NodeId) -> None:
        self.repeat(world, 5 * SECOND, partial(world.pause, node, 3 * SECOND))


class ThrottledNode(SustainedFault):
    name = "a process runs a tenth of the time"

    def inject_at(self, world: Simulation, node: NodeId) -> None:
        def throttle() -> None:
            if not self.ended:
                period = self._between(50 * MILLISECOND, 150 * MILLISECOND)
                world.pause(node, 9 * period // 10)
                world.at(world.now + period, throttle)

        throttle()


class ThinLink(SustainedFault):
    name = "a node misses a burst of writes, and returns over thin and long links"
    bandwidth, absence, added_latency = 1_000_000, 3 * SECOND, SECOND

    def inject_at(self, world: Simulation, node: NodeId) -> None:
        links = [link for other in world.all_nodes if other != node for link in ((node, other), (other, node))]
        world.network.faults.bandwidths.update(dict.fromkeys(links, self.bandwidth))
        world.network.faults.link_delays.update(dict.fromkeys(links, self.strength * 25 * MILLISECOND))
        if self.absence:
            world.network.cut(links)
            world.at(world.now + self.absence, partial(world.network.heal, links))

    def end(self, world: Simulation) -> None:
        super().end(world)
        world.network.faults.bandwidths.clear()
        world.network.faults.link_delays.clear()


class ThinLinks(ThinLink):
    name = "a burst of writes meets thin and long links between all nodes"
    hits_all, absence, added_latency = True, 0, 3 * SECOND


class SickDisks(SustainedFault):
    name = "the syncs of all disks take up to 0.7 s"
    hits_all, hits_disks, added_latency = True, True, 5 * SECOND

    def inject_at(self, world: Simulation, node: NodeId) -> None:
        faults = world.members[node].disk.faults
        if self.strength == 3:
            faults.added_latency = 700 * MILLISECOND
        else:
            faults.latency = self.strength * 175 * MILLISECOND


class StutteringDisks(StutteringDisk):
    name = "all disks hang together for 3 s of every 10"
    hits_all, hits_disks, added_latency = True, True, 3 * SECOND
    lock_ttl = 10  # No node can renew a lease during the hang, which may begin just before a renewal.
    period = 10 * SECOND


class StutteringNodes(SustainedFault):
    name = "all processes pause together for 2 s of every 5"
    hits_all, added_latency = True, 2 * SECOND

    def inject_at(self, world: Simulation, node: NodeId) -> None:
        self.repeat(world, 5 * SECOND, partial(world.pause, node, 2 * SECOND))


class ThrottledNodes(ThrottledNode):
    name = "all processes run a tenth of the time"
    hits_all, added_latency = True, 2 * SECOND


SUSTAINED_FAULTS: Final[tuple[type[SustainedFault], ...]] = (
    *(HungDisk, SickDisk, StutteringDisk, FilledDisk, StutteringNode, ThrottledNode, ThinLink),
    *(SickDisks, StutteringDisks, StutteringNodes, ThrottledNodes, ThinLinks),
)
"""The faults from which the workload `service` draws one."""
