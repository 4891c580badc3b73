"""Delays on the links between programs with the Python client and members."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from ostraka.model.ids import MILLISECOND, SECOND, roll
from ostraka.simulation.faults.faults import RecurringFault
from ostraka.simulation.workloads.programs import Programs

if TYPE_CHECKING:
    from ostraka.simulation.cluster.world import World


class DelayedRequests(RecurringFault):
    name = "requests of clients are delayed"
    mean_interval = 600 * MILLISECOND

    def inject(self, world: World) -> None:
        """Hold back the data between some programs and one member. They may arrive after a retry at another member."""
        nodes, lasting = {self._pick(world.nodes)}, self._between(50 * MILLISECOND, 2 * SECOND)
        for process in world.workload.running() if isinstance(world.workload, Programs) else ():
            if roll(self._dice, 3) == 0:
                process.cut_off(nodes)
                world.at(world.now + lasting, partial(process.heal, nodes))
