"""Faults of single network links: flapping, delays, lags, low capacity, replays, and failing connections."""

from __future__ import annotations

from functools import partial

from ostraka.model.ids import MILLISECOND, SECOND, Duration, NodeId, roll
from ostraka.simulation.faults.faults import Fault, RecurringFault
from ostraka.simulation.simulation import Simulation


class Flapping(RecurringFault):
    name = "some links fail and recover, faster than an election takes"
    mean_interval = 100 * MILLISECOND

    def inject(self, world: Simulation) -> None:
        links = [(a, b) for a in world.all_nodes for b in world.all_nodes if a != b and roll(self._rng, 4) == 0]
        world.network.cut(links)
        world.at(world.now + self._between(5 * MILLISECOND, 80 * MILLISECOND), partial(world.network.heal, links))


class SlowLinks(Fault):
    name = "some links are slower than others"

    def begin(self, world: Simulation) -> None:
        longest = (3, 15, 60)[self.strength - 1] * MILLISECOND
        pairs = [(a, b) for a in world.all_nodes for b in world.all_nodes if a != b]
        world.network.faults.link_delays = {link: roll(self._rng, longest) for link in pairs if roll(self._rng, 3) == 0}

    def end(self, world: Simulation) -> None:
        world.network.faults.link_delays = {}


class Lags(RecurringFault):
    name = "a member lags behind"
    mean_interval = 1500 * MILLISECOND

    def inject(self, world: Simulation) -> None:
        """Delay all frames to a follower, or those from one member, until the next occurrence."""
        node = self._pick([node for node in world.all_nodes if not world.leads(node)] or world.all_nodes)
        senders = world.all_nodes if roll(self._rng, 3) else [self._pick(world.all_nodes)]
        lag = self._between(20 * MILLISECOND, 300 * MILLISECOND)
        world.network.faults.lags = {(sender, node): lag for sender in senders}

    def end(self, world: Simulation) -> None:
        super().end(world)
        world.network.faults.lags = {}


class DelayedRequests(Fault):
    name = "requests of Python clients are delayed, and may arrive after their retries"

    def begin(self, world: Simulation) -> None:
        world.network.faults.request_delay = self._delay

    def _delay(self) -> Duration:
        is_delayed = not self.ended and roll(self._rng, 100) < (2, 6, 15)[self.strength - 1] and self.occurs()
        return self._between(0, 2 * SECOND) if is_delayed else 0


class NarrowPaths(Fault):
    name = "links hold few frames, and lose further ones"

    def begin(self, world: Simulation) -> None:
        world.network.faults.link_capacity = (20, 6, 2)[self.strength - 1]

    def end(self, world: Simulation) -> None:
        world.network.faults.link_capacity = 0


class Replays(Fault):
    name = "old frames arrive again"

    def begin(self, world: Simulation) -> None:
        world.network.faults.replay_permille = (10, 50, 200)[self.strength - 1]
        world.network.faults.may_replay = self.occurs

    def end(self, world: Simulation) -> None:
        world.network.faults.replay_permille = 0


class ClosedPorts(Fault):
    name = "the port of a dead process refuses connections"

    def begin(self, world: Simulation) -> None:
        world.network.faults.closes_port = lambda: roll(self._rng, 3) < self.strength and self.occurs()


class ConnectionFault(RecurringFault):
    """A fault of the connections of one member, which is the leader in most cases."""

    mean_interval = 900 * MILLISECOND

    def inject(self, world: Simulation) -> None:
        leaders = [node for node in world.all_nodes if world.leads(node)]
        node = self._pick(leaders if leaders and roll(self._rng, 3) else world.all_nodes)
        if peers := [peer for peer in world.all_nodes if peer != node]:
            self.disconnect(world, node, peers)

    def disconnect(self, world: Simulation, node: NodeId, peers: list[NodeId]) -> None:
        raise NotImplementedError

    def _reconnect(self, world: Simulation, node: NodeId, peer: NodeId, within: Duration) -> None:
        duration = self._between(MILLISECOND, within)
        world.at(world.now + duration, partial(world.network.heal, [(node, peer), (peer, node)]))


class WrongSuspicions(ConnectionFault):
    name = "a member pauses briefly, and some others take it for silent"

    def disconnect(self, world: Simulation, node: NodeId, peers: list[NodeId]) -> None:
        duration = self._between(MILLISECOND, 80 * MILLISECOND)  # Often it returns in the middle of the election.
        world.pause(node, duration)
        for peer in peers:
            if roll(self._rng, 4):
                world.at(world.now + self._between(0, duration // 2), partial(self._suspect, world, peer, node))

    def _suspect(self, world: Simulation, judge: NodeId, node: NodeId) -> None:
        member = world.members[judge]
        if member.server is not None and member.group is not None:
            member.post(partial(member.server.silence_detector.suspect, abs(node)))


class ClosedConnections(ConnectionFault):
    name = "a proxy before a member's port restarts, so the member must call the others"

    def disconnect(self, world: Simulation, node: NodeId, peers: list[NodeId]) -> None:
        for peer in peers:
            world.network.cut([(peer, node)], refused=True)
            world.network.cut([(node, peer)])
            self._reconnect(world, node, peer, within=4 * MILLISECOND)


class RefusedConnections(ConnectionFault):
    name = "two living members refuse each other's connections"

    def disconnect(self, world: Simulation, node: NodeId, peers: list[NodeId]) -> None:
        peer = self._pick(peers)
        world.network.cut([(node, peer), (peer, node)], refused=True)
        self._reconnect(world, node, peer, within=300 * MILLISECOND)


class HalfOpenConnections(ConnectionFault):
    name = "a connection ends, and only one of its members notices"

    def disconnect(self, world: Simulation, node: NodeId, peers: list[NodeId]) -> None:
        peer = self._pick(peers)
        unaware = self._pick([node, peer])
        for link in ((node, peer), (peer, node)):
            world.network.cut([link], noticed=link[0] != unaware)
        self._reconnect(world, node, peer, within=300 * MILLISECOND)
