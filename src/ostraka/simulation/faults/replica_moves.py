"""Moves of replicas that the planner has no reason for, and keyspaces that gain groups however small they are."""

from __future__ import annotations

from functools import partial
from typing import Final

from ostraka.database.commands import AddDataGroup, BeginPlacement, Command, encode
from ostraka.model.ids import MILLISECOND, roll
from ostraka.model.requests import Request
from ostraka.simulation.faults.faults import MemberChanges, RecurringFault
from ostraka.simulation.simulation import Simulation

MAX_GROUPS: Final = 4  # A keyspace with this many groups gains no more.


class ReplicaMoves(RecurringFault):
    name = "replicas move, and keyspaces gain groups"
    mean_interval = 700 * MILLISECOND

    def inject(self, world: Simulation) -> None:
        member = world.members[self._pick(world.nodes)]
        if world.destroyed or any(isinstance(fault, MemberChanges) for fault in world.faults):
            return  # Random nodes could be those that are gone.
        if member.group is None or member.keyspaces is None or not member.keyspaces.placer.placements.groups:
            return
        placed = member.keyspaces.placer.placements.groups
        placement = placed[self._pick(list(placed))]
        others = list(world.all_nodes)
        nodes = tuple([others.pop(roll(self._rng, len(others))) for _ in placement.target[: len(others)]])
        command: Command = BeginPlacement(placement.group, placement.version, nodes, "a fault")
        # The loss of a zone must not hit a new group twice while its creation is on the way.
        is_spread = not world.scenario.zones or len({world.members[node].zone for node in nodes}) == len(nodes)
        for keyspace in member.keyspaces.known() if is_spread else ():
            if placement.group in keyspace.data and len(keyspace.data) < MAX_GROUPS and roll(self._rng, 4) == 0:
                command = AddDataGroup(keyspace.number, len(keyspace.data), nodes)
                world.counts["a further group"] += 1
        member.post(partial(member.group.propose, Request(encode(command)), lambda reply, error: None))
