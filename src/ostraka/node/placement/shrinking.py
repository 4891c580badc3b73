"""The groups that a keyspace gives up after nodes have left. `sharding.retirement` empties them."""

from __future__ import annotations

from collections.abc import Sequence

from ostraka.database.commands import Keyspace, Node, NodeState
from ostraka.model.ids import GroupId
from ostraka.model.placement import Placements
from ostraka.node.placement.planner import GROWTH_GROUPS


def surplus_groups(keyspace: Keyspace, placements: Placements, nodes: Sequence[Node]) -> tuple[GroupId, ...]:
    """The groups to give up. A keyspace keeps one for each node, or as many for each node as it was created with.

    The planner never adds more than that, so the two don't undo each other's work. `nodes` has the removed ones, too.
    """
    active = sum(node.state is NodeState.ACTIVE for node in nodes)
    # A drain for maintenance should move no ranges. But the limit of groups on a node must not stop a drain.
    is_crowded = sum(len(placement.target) for placement in placements.groups.values()) > GROWTH_GROUPS * active
    staying = active if is_crowded else sum(node.state is not NodeState.REMOVED for node in nodes)
    if staying in (0, len(nodes)) or keyspace.number not in placements.keyspaces:
        return ()
    first = placements.keyspaces[keyspace.number].first_groups
    initial_nodes = {node for group in keyspace.groups[:first] for node in placements.groups[group].founders}
    return keyspace.groups[max(staying, min(first, first * staying // len(initial_nodes))) :]
