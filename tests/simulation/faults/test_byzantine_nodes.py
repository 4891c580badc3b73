"""Tests of traitors: Raft does not tolerate them, and the simulator must show this."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest

from ostraka.consensus.pbft import PBFT
from ostraka.model.ids import SECOND, NodeId, Rng
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.byzantine_nodes import Lies, Twins
from ostraka.simulation.faults.faults import Fault
from ostraka.simulation.oracles.raft import RaftOracle
from ostraka.simulation.trace import Digest, Event, Sent
from tests.seeds import with_long_searches

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def without_invariants(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable Raft's invariants. They need the logs of all members, but the judge does not observe traitors."""
    monkeypatch.setattr(RaftOracle, "after_turn", lambda judge, node, replica: None)


def drop_message(message: Any, to: NodeId, rng: Rng) -> Sequence[Any]:
    return ()


class DroppedMessages(Lies):
    lie = staticmethod(drop_message)


def run(seed: int, *kinds: type[Fault]) -> World:
    world = World(seed, nodes=3, faults=kinds)
    world.run()
    assert len(world.nodes) == 2 and len({abs(traitor) for traitor in world.byzantine_nodes}) == 1
    return world


def test_pbft_tolerates_dropped_messages() -> None:
    """PBFT tolerates a member that drops messages, even if all others must vote: three of four members are a quorum."""
    world = World(3, consensus=PBFT, nodes=4, faults=(DroppedMessages,))
    world.run()
    assert world.counts["a lie"] > 500


def undecodable(message: Any, to: NodeId, rng: Rng) -> Sequence[Any]:
    return (msgspec.structs.replace(message, **{message.__struct_fields__[0]: "nonsense"}),)


class UndecodableMessages(Lies):
    lie = staticmethod(undecodable)


def test_undecodable_messages_are_traced_and_tolerated() -> None:
    told: list[Event] = []
    World(3, consensus=PBFT, nodes=4, faults=(UndecodableMessages,), sink=told.append).run(SECOND // 2)
    assert any(isinstance(event, Sent) and event.message == "Garbled" for event in told)


@pytest.mark.parametrize("kind", with_long_searches([Twins, Lies], Twins))
def test_raft_does_not_tolerate_a_traitor(kind: type[Fault]) -> None:
    with pytest.raises(SeedFailed):
        for seed in range(12):
            run(seed, kind)


def test_a_run_with_traitors_is_deterministic() -> None:
    one, other = Digest(), Digest()
    for sink in (one, other):
        World(5, consensus=PBFT, nodes=4, faults=(Twins, DroppedMessages), sink=sink).run(SECOND // 2)
    assert str(one) == str(other)


def test_a_drawn_cluster_is_large_enough_for_the_named_traitors() -> None:
    for seed in range(20):
        assert len(World(seed, consensus=PBFT, faults=[Lies]).nodes) >= 4
        assert len(World(seed, faults=[Twins]).nodes) >= 3


def test_the_only_member_can_not_be_a_traitor() -> None:
    with pytest.raises(ValueError, match="use at least 4 nodes"):
        World(0, consensus=PBFT, nodes=1, faults=[Lies])
