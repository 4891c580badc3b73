"""Byzantine attacks on the whole node, and not only its engine: by frames, handshakes, commands, clocks and replies.

The oracles check that correct members keep running with equal states. The workloads check leases, permissions and
replies.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final, get_args

import msgspec

from ostraka.api.services import SIGNED_EXECUTE, SIGNED_WATCH
from ostraka.database import commands
from ostraka.database.commands import ListLeases, ReadStatus, encode
from ostraka.database.features import Feature
from ostraka.errors import Corruption, WrongIdentity
from ostraka.model.ids import DEFAULT_GROUP, MILLISECOND, SECOND, NodeId, roll
from ostraka.model.requests import Request
from ostraka.node.group import Group
from ostraka.server.basics.records import Report
from ostraka.simulation.cluster.member import SimulatedMember
from ostraka.simulation.faults.arbitrary import arbitrary
from ostraka.simulation.faults.byzantine_nodes import byzantine_nodes_of
from ostraka.simulation.faults.false_replies import FalseWatch, reply_falsely
from ostraka.simulation.faults.faults import Fault, RecurringFault
from ostraka.simulation.simulation import Simulation
from ostraka.transport.peers import wire

_OF_CLIENTS: Final = (*get_args(commands.ClientCommand), commands.LeaseRenew, commands.Calls)
"""Without users, every client may send these commands."""


class NodeAttack(RecurringFault):
    """The base of these faults: each running Byzantine node acts in a turn of its own process."""

    mean_interval = 100 * MILLISECOND

    def begin(self, world: Simulation) -> None:
        if not self.occurrences:
            byzantine_nodes_of(world)
            world.oracle.on_turn.append(partial(_check_running, world))
        super().begin(world)

    def inject(self, world: Simulation) -> None:
        for member in [world.members[node] for node in sorted(world.byzantine_nodes)]:
            if member.group is not None:
                world.counts[self.name] += 1
                member.post(partial(self.attack, world, member, member.group))

    def attack(self, world: Simulation, byzantine_node: SimulatedMember, group: Group) -> None:
        raise NotImplementedError


def _check_running(world: Simulation, node: NodeId) -> None:
    """Check that no Byzantine node stops a correct member. `MemberChurn` checks the removals."""
    host = world.members[node].host
    failure = None if host is None else host.failed
    assert not isinstance(failure, WrongIdentity | Corruption), f"n{node} was stopped: {failure}"


class FalseFrames(NodeAttack):
    """Byzantine nodes send frames of every kind, with arbitrary content: also reports, and the engine's messages."""

    name = "a member sends arbitrary frames"

    def attack(self, world: Simulation, byzantine_node: SimulatedMember, group: Group) -> None:
        kinds: tuple[Any, ...] = wire.AnyFrame, wire.AnyFrame, wire.ConsensusMessage, wire.Report
        for kind in kinds:
            frame = arbitrary(kind, self._rng)
            fields: dict[str, Any] = {"group": DEFAULT_GROUP} if hasattr(frame, "group") else {}
            if isinstance(frame, wire.ConsensusMessage):
                fields["message"] = arbitrary(world.consensus.message, self._rng)
            elif isinstance(frame, wire.Report):
                fields["content"] = encode(arbitrary(Report, self._rng))
            data = wire.encode(msgspec.structs.replace(frame, **fields))
            for node in world.nodes:
                world.network.transmit_unaltered((byzantine_node.node, node), data)


class FalseHandshakes(NodeAttack):
    """Byzantine nodes claim that the others were removed, have a wrong disk, are clones, or have another lineage."""

    name = "a member lies in its handshakes"

    def attack(self, world: Simulation, byzantine_node: SimulatedMember, group: Group) -> None:
        victim = world.members[self._pick(world.nodes)]
        if victim.group is None or (gate := victim.endpoint.gate) is None:
            return
        victim.endpoint.refused_by(byzantine_node.endpoint, ("", "another disk is registered")[roll(self._rng, 2)])
        greeting = arbitrary(wire.Greeting, self._rng)

        def greet(rejection: wire.Rejection) -> None:
            gate.rejection(byzantine_node.id, byzantine_node.disk_id, greeting)
            gate.refused(byzantine_node.id, greeting, rejection)

        victim.post(partial(greet, arbitrary(wire.Rejection, self._rng)))


class FalseCommands(NodeAttack):
    """Byzantine nodes submit the commands of members, with arbitrary content."""

    name = "a member submits arbitrary commands"

    def attack(self, world: Simulation, byzantine_node: SimulatedMember, group: Group) -> None:
        for _ in range(8 * _is_upgraded(group)):
            command = arbitrary(commands.AnyCommand, self._rng)
            if not isinstance(command, _OF_CLIENTS):
                submit(group, command)


class FalseClocks(NodeAttack):
    """Byzantine nodes' clocks jump ahead, mostly by less than backups notice. They claim that all leases are over."""

    name = "a member's clock runs away"

    def attack(self, world: Simulation, byzantine_node: SimulatedMember, group: Group) -> None:
        if _is_upgraded(group):
            step = world.config.settings.election_timeout
            byzantine_node.computer.jump(roll(self._rng, step) if roll(self._rng, 50) else 11 * SECOND)
            leases = group.query(ListLeases()).ids
            submit(group, commands.LeaseExpire(leases))
            submit(group, commands.LeasesOver(leases, 1 << 62))


class FalseReplies(NodeAttack):
    """Byzantine nodes lie to verifying clients, until their next restart."""

    name = "a member signs false replies"

    def attack(self, world: Simulation, byzantine_node: SimulatedMember, group: Group) -> None:
        assert byzantine_node.server is not None, "its process runs"
        routes = byzantine_node.server.router.routes
        routes[SIGNED_EXECUTE].unary = partial(reply_falsely, group, self._rng)
        routes[SIGNED_WATCH].stream = partial(FalseWatch, group)


def _is_upgraded(group: Group) -> bool:
    """True if the cluster has consents. Before that, leases and alarms trust single members."""
    return bool(group.query(ReadStatus()).knows(Feature.CONSENT))


def submit(group: Group, command: commands.Command) -> None:
    """Propose a command in the name of the group's member, unless no member could decode it."""
    try:
        commands.decode_command(payload := encode(command))
    except msgspec.DecodeError:
        return
    group.propose(Request(payload), lambda reply, error: None)


NODE_ATTACKS: Final[tuple[type[Fault], ...]] = (FalseFrames, FalseHandshakes, FalseCommands, FalseClocks, FalseReplies)
