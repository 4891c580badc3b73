"""Changes of the nodes that hold replicas: they join, drain, are removed and die, alone or with their whole zone."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from ostraka.database.commands import ListNodes, NodeState, SetNodeState, encode
from ostraka.model.ids import MILLISECOND, SECOND, Duration, NodeId, roll
from ostraka.model.placement import DEFAULT_REPLICAS
from ostraka.model.requests import Request
from ostraka.simulation.faults.faults import MemberChanges, RecurringFault

if TYPE_CHECKING:
    from ostraka.simulation.cluster.world import World

MAX_JOINED: Final = 2  # The number of data nodes by which the cluster may grow.
ZONE_OUTAGE: Final[Duration] = (
    3 * SECOND
)  # Members of a lost zone return after this time. Their replicas are gone then.


class NodeChanges(RecurringFault):
    name = "nodes join, drain and die"
    mean_interval = 900 * MILLISECOND

    def inject(self, world: World) -> None:
        if not world.judge.placement.newest.groups:
            return
        node = self._pick(world.all_nodes)
        match roll(self._dice, 6):
            case 0 if len(world.data_nodes.ids) < world.scenario.data_nodes + MAX_JOINED:
                world.counts["a data node that joined"] += 1
                world.add_data_node()
            case 1 if node in world.data_nodes.ids:
                _lose(world, [node])
            case 2:
                zone = [each for each in world.all_nodes if world.members[each].zone == world.members[node].zone]
                world.counts["a lost zone"] += _lose(world, zone)
            case _:
                self._change_state(world, node)

    def _change_state(self, world: World, node: NodeId) -> None:
        """Drain this node. If one drains already, remove that one, or let it take replicas again."""
        leader = next((world.members[each] for each in world.nodes if world.leads(each)), None)
        if leader is None or leader.group is None:
            return
        draining = [each for each in leader.group.query(ListNodes()) if each.state is NodeState.DRAINING]
        command = SetNodeState(node, NodeState.DRAINING)
        for each in draining[:1]:
            is_used = any(each.id in group.nodes for group in world.judge.placement.newest.groups.values())
            stays = each.is_member or is_used or roll(self._dice, 3) or not _are_spare(world, [each.id])
            command = SetNodeState(each.id, NodeState.ACTIVE if stays else NodeState.REMOVED)
        world.counts[f"a node that becomes {command.state.name.lower()}"] += 1
        leader.post(partial(leader.group.propose, Request(encode(command)), lambda reply, error: None))


def _are_spare(world: World, nodes: Sequence[NodeId]) -> bool:
    """True if the others are most of all nodes, and enough for all replicas while one of them drains."""
    return len(world.all_nodes) - len(nodes) > max(DEFAULT_REPLICAS, len(world.destroyed) + len(nodes))


def _lose(world: World, nodes: Sequence[NodeId]) -> bool:
    """Destroy the data nodes among these, and pause the members. False: a group might not survive that."""
    lost, groups = {*world.destroyed, *nodes}, world.judge.placement.newest.groups.values()
    if world.damage_limits.damaged or any(isinstance(each, MemberChanges) for each in world.faults):
        return False
    if not _are_spare(world, nodes) or any(
        len(lost.intersection(each.nodes)) > 1 or min(len(each.source), len(each.target)) < DEFAULT_REPLICAS
        for each in groups
    ):
        return False
    world.damage_limits.only = ()  # A damaged replica would be the second loss of its group.
    for node in nodes:
        if node in world.data_nodes.ids:
            world.destroy(node)
        else:
            world.pause(node, ZONE_OUTAGE)
    return True
