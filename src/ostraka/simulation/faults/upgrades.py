"""Rolling upgrades: members restart one by one with the next version, and some are downgraded again.

The simulated next version is the current version with one additional command. Members propose this command as soon as
they may. If a member with an older version executed it, its state would differ from the others, and the oracle would
detect this. Half of the clusters begin with version 1, whose members know no users and permissions.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from ostraka.database.commands import RELEASED_VERSIONS, DatabaseStatus, ReadStatus
from ostraka.model.ids import MILLISECOND, NodeId, roll
from ostraka.model.requests import Request
from ostraka.simulation.cluster.database import NEXT_VERSION, NEXT_VERSION_COMMAND
from ostraka.simulation.faults.faults import RecurringFault
from ostraka.simulation.simulation import Simulation

VERSIONS: Final = (*RELEASED_VERSIONS, NEXT_VERSION)


class Upgrades(RecurringFault):
    name = "members are restarted with another version"
    mean_interval = 900 * MILLISECOND

    def begin(self, world: Simulation) -> None:
        super().begin(world)
        if not world.now and roll(self._rng, 2) == 0:
            for node in world.nodes:
                world.members[node].version = 1

    def inject(self, world: Simulation) -> None:
        """Upgrade or downgrade one member.

        No member is downgraded after the cluster has begun to use the next version.
        """
        if any(self._use_next_version(world, node) for node in world.nodes):
            world.counts["a command of the next version"] += 1
            return
        old = [node for node in world.all_nodes if world.members[node].version < NEXT_VERSION]
        back = roll(self._rng, 8) == 0
        if not old and not back:
            return
        member = world.members[self._pick(world.nodes if back else old)]
        index = VERSIONS.index(member.version)
        member.version = VERSIONS[max(0, index - 1) if back else index + 1]
        world.note(f"n{member.node} restarts with version {member.version}")
        world.counts["a member with another version"] += 1
        world.crash(member.node)

    def _use_next_version(self, world: Simulation, node: NodeId) -> bool:
        """Propose the new command if this member knows that all members have the next version.

        Returns True if it was proposed.
        """
        group = world.members[node].group
        if group is None:
            return False
        overview: DatabaseStatus = group.query(ReadStatus())
        if overview.cluster_version < NEXT_VERSION:
            return False
        world.members[node].post(partial(group.propose, Request(NEXT_VERSION_COMMAND), lambda reply, error: None))
        return True
