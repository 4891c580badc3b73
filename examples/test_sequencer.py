"""A test of your own engine. The simulator knows none of its invariants, but checks all replies to clients."""

import pytest

from ostraka.simulation.faults.faults import Crashes, Duplicates, Losses, Partitions
from ostraka.simulation.plugin import MakeWorld
from sequencer import ENGINE

pytestmark = pytest.mark.slow


def test_the_sequencer_loses_nothing(ostraka_world: MakeWorld) -> None:
    world = ostraka_world(consensus=ENGINE, faults=[Crashes, Partitions, Losses, Duplicates])
    world.run()
    assert world.counts["answered"]
