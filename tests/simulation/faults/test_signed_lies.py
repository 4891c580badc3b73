"""Tests of PBFT with Byzantine members and clients. It tolerates one faulty member of four, and two of seven."""

from __future__ import annotations

from collections import Counter

import pytest

from ostraka.consensus.pbft import PBFT
from ostraka.model.ids import MILLISECOND
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.byzantine_nodes import Censors, Rollbacks, Twins, byzantine_nodes_of
from ostraka.simulation.faults.faults import Crashes, Fault, Partitions
from ostraka.simulation.faults.faulty_clients import FaultyClients
from ostraka.simulation.faults.signed_lies import SignedLies
from tests.seeds import with_long_searches
from tests.simulation.sweeps import SEEDS

pytestmark = pytest.mark.slow


MORE = SEEDS // 8 if SEEDS > 300 else 2
CHUNK = 250


def run(seed: int, nodes: int, *kinds: type[Fault]) -> World:
    world = World(seed, consensus=PBFT, nodes=nodes, faults=kinds)
    world.run(1000 * MILLISECOND)
    return world


@pytest.mark.parametrize(
    ("nodes", "kinds", "seen"),
    [
        (4, (Twins, Partitions), "a death"),
        (4, (SignedLies, Twins, Crashes), "a lie"),
        (4, (Rollbacks, Crashes), "a disk rolled back"),
        (4, (Censors, Crashes), "a request left out"),
        (4, (FaultyClients,), "a faulty client's request"),
        (7, (SignedLies, Twins), "a lie"),
    ],
)
def test_f_traitors_are_tolerated(nodes: int, kinds: tuple[type[Fault], ...], seen: str) -> None:
    """No acknowledged write is lost, honest members agree, and all of them serve clients after the faults."""
    world = run(0, nodes, *kinds)
    assert world.counts[seen]
    assert len({abs(traitor) for traitor in world.byzantine_nodes}) == (
        (nodes - 1) // 3 if kinds != (FaultyClients,) else 0
    )


@pytest.mark.parametrize("first", range(0, MORE, CHUNK))
@pytest.mark.parametrize("nodes", with_long_searches([4, 7], 7))
def test_byzantine_faults_among_all_others(nodes: int, first: int) -> None:
    """The faults of each run are drawn from the seed."""
    counts: Counter[str] = Counter()
    for seed in range(first, min(first + CHUNK, MORE)):
        world = World(seed, consensus=PBFT, nodes=nodes)
        world.run()
        counts += world.counts
    assert counts["a lie"] > 100


class TooManyTraitors(Fault):
    """Two traitors with twins, although PBFT tolerates only one.

    Each honest member is connected to one of the two pairs.
    """

    name = "f + 1 members are traitors"

    def begin(self, world: World) -> None:
        byzantine_nodes_of(world)
        world.make_byzantine(world.nodes[0])
        one, other = world.nodes
        for traitor in sorted(world.byzantine_nodes):
            world.add_twin(traitor)
        sides = (
            {one, *[node for node in world.byzantine_nodes if node > 0]},
            {other, *[-node for node in world.byzantine_nodes if node > 0]},
        )
        world.network.cut(
            [(a, b) for sources, targets in (sides, sides[::-1]) for a in sorted(sources) for b in sorted(targets)]
        )


def test_f_plus_1_traitors_are_not_tolerated() -> None:
    """With two traitors among four members, honest members may decide different entries. The judge must detect this."""
    with pytest.raises(SeedFailed, match=r"other entries|executes"):
        run(0, 4, TooManyTraitors)


@pytest.mark.parametrize("kind", with_long_searches([SignedLies, Twins], SignedLies))
def test_three_members_tolerate_no_traitor(kind: type[Fault]) -> None:
    with pytest.raises(SeedFailed, match=r"other entries|executes"):
        for seed in range(12):
            run(seed, 3, kind)
