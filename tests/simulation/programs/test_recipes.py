"""The recipes keep their promises while processes and members are paused, killed, and cut off from each other."""

from __future__ import annotations

import asyncio

import pytest

from ostraka.client import AsyncLoss
from ostraka.model.ids import SECOND
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.fault_plan import PlannedFault
from ostraka.simulation.faults.faults import Crashes, Partitions, Pauses

from .recipe_programs import PROGRAMS, Locking

pytestmark = pytest.mark.medium


# At strength 1, members fail often enough, and the recipes still do a lot.
FAULTS = [PlannedFault(fault, 1) for fault in (Partitions, Pauses, Crashes)]


@pytest.mark.slow
@pytest.mark.parametrize("workload", PROGRAMS, ids=lambda each: each.__name__)
def test_a_recipe_survives_partitions_and_pauses(workload):
    world = World(1, workload=workload, nodes=3, faults=FAULTS)
    world.run(3 * SECOND)
    assert {"a fault of a program: pause", "a fault of a program: cut"} <= world.counts.keys()


class Holding(Locking):
    """Programs that hold the lock nearly always, and are often suspended."""

    client_faults = ("pause",)

    async def use(self, number, owned, resource=None):
        await asyncio.sleep(0.3)


def test_the_simulator_finds_a_lock_that_does_not_notice_its_loss(monkeypatch):
    """Without a look at the clock, a suspended owner believes that it still holds the lock."""
    monkeypatch.setattr(AsyncLoss, "is_set", lambda loss: bool(loss._reason))
    with pytest.raises(SeedFailed, match="are owners"):
        for seed in range(10):
            World(seed, workload=Holding, nodes=1, faults=[]).run(5 * SECOND)
