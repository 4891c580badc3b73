"""A test of your own state machine: `pytest --ostraka-seeds 100`. The fixture comes with the package."""

import pytest

from ostraka.simulation.faults.faults import Crashes, Partitions
from ostraka.simulation.plugin import MakeWorld
from tickets import Tickets

pytestmark = pytest.mark.slow


def test_no_seat_is_sold_twice(ostraka_world: MakeWorld) -> None:
    world = ostraka_world(workload=Tickets, nodes=3, faults=[Crashes, Partitions])
    world.run()
    assert world.counts["Decided"]
