"""Tests of a member that loses its table after it has installed a snapshot, and before its log has recorded that.

Its old log then looks whole. So it must not have told others about the snapshot.
"""

from __future__ import annotations

from collections import Counter

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, roll
from ostraka.simulation.cluster.recoverability import Damage
from ostraka.simulation.cluster.world import World
from ostraka.simulation.faults.faults import Fault
from tests.seeds import until_seen

pytestmark = pytest.mark.slow


LOSS = "a lost snapshot"
VICTIM = 3
SHORT_LOG = Settings(
    heartbeat=10 * MILLISECOND, election_timeout=100 * MILLISECOND, tail=1, compact_every=1, checkpoint_every=8
)


class LostSnapshot(Fault):
    """A member is cut off until it needs a snapshot. Then its log stalls, and a little later its table is damaged."""

    name = "an installed snapshot is lost"

    def begin(self, world: World) -> None:
        links = [(a, b) for a in world.nodes for b in world.nodes if a != b and VICTIM in (a, b)]
        world.at(roll(self._rng, 100 * MILLISECOND), lambda: world.network.cut(links))
        world.at(700 * MILLISECOND, world.network.heal)
        note = world.note

        def watch(text: str) -> None:
            note(text)
            if text.startswith(f"n{VICTIM} installed the snapshot") and not self.ended:
                world.note = note
                world.members[VICTIM].disk.stall()
                self.soon(world, self.restart if roll(self._rng, 2) else self.lose_table)

        world.note = watch

    def soon(self, world: World, action) -> None:
        world.at(world.now + roll(self._rng, 60 * MILLISECOND), lambda: action(world))

    def restart(self, world: World) -> None:
        world.crash(VICTIM)
        self.soon(world, self.lose_table)

    def lose_table(self, world: World) -> None:
        world.counts[LOSS] += 1
        world.damage_limits.record(VICTIM, Damage.TABLE)
        world.members[VICTIM].store_is_damaged = True
        world.crash(VICTIM)
        world.members[VICTIM].disk.resume()


def run(seed: int, engine: str) -> World:
    nodes = 4 if engine == "pbft" else 3
    calls = 400 if engine == "multipaxos" else 40  # Multi-Paxos always keeps its last 32 slots.
    world = World(seed, consensus=ENGINES[engine], nodes=nodes, calls=calls, faults=[LostSnapshot], settings=SHORT_LOG)
    world.run(1000 * MILLISECOND)
    return world


@pytest.mark.parametrize("engine", ["raft", "multipaxos", "pbft"])
def test_no_promise_is_lost_with_the_snapshot(engine: str) -> None:
    counts: Counter[str] = Counter()
    for seed in until_seen(range(30), counts, [LOSS], times=5):
        counts += run(seed, engine).counts
    assert counts[LOSS] >= 5
