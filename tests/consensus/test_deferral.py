"""Events for which `can_wait` is true have no effect if a replica handles them alone."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

import msgspec
import pytest

from ostraka.consensus.multipaxos import MULTIPAXOS
from ostraka.consensus.raft import RAFT
from ostraka.consensus.raft.roles import Leader, ProgressState
from ostraka.model.effects import Effect, Send
from ostraka.model.engine import Consensus
from ostraka.model.events import Event, Receive, Saved
from ostraka.testing.engine_cluster import EngineCluster
from tests.seeds import IS_SOAK

pytestmark = pytest.mark.slow


class Watched:
    """A replica that is checked in each step."""

    def __init__(self, consensus: Consensus, replica: Any, seen: Counter[str]) -> None:
        self.can_wait, self.replica, self.seen = consensus.can_wait, replica, seen

    def __getattr__(self, name: str) -> Any:
        return getattr(self.replica, name)

    def step(self, happened: Sequence[Event], now: int) -> list[Effect]:
        replica = self.replica
        alone = len(happened) == 1 and (replica.deadline is None or now < replica.deadline)
        waits = alone and self.can_wait(replica, happened[0])
        deadline = replica.deadline
        # Raft's leader may send a probe in any step.
        progress = replica.role.progress if isinstance(replica.role, Leader) else {}
        probed = {peer for peer in progress if progress[peer].state is not ProgressState.REPLICATE}
        effects: list[Effect] = replica.step(happened, now)
        if waits:
            came_of_it = [each for each in effects if not (isinstance(each, Send) and probed.issuperset(each.to))]
            assert not came_of_it, f"{replica.status().role}: {happened[0]} had the effects {came_of_it}"
            assert deadline is None or replica.deadline is None or replica.deadline >= deadline, "an earlier deadline"
            self.seen[f"{replica.status().role}: {type(happened[0]).__name__}"] += 1
        return effects


@pytest.mark.parametrize("seed", range(12 if IS_SOAK else 3))  # Three seeds have each size, and one has spares.
@pytest.mark.parametrize("engine", [RAFT, MULTIPAXOS], ids=lambda engine: engine.name)
def test_an_event_that_can_wait_has_no_effect(engine: Consensus, seed: int) -> None:
    seen: Counter[str] = Counter()

    def restore(*made: Any, **how: Any) -> Any:
        return Watched(engine, engine.restore(*made, **how), seen)

    watched = msgspec.structs.replace(engine, restore=restore)
    cluster = EngineCluster(watched, seed, nodes=(3, 5, 1)[seed % 3], spare=2 * (seed % 2))
    cluster.faults.slowest_save = 5
    rng = cluster.random
    for turn in range(150):
        cluster.faults.loss = 0.05 * (turn % 20 > 14)
        for n in cluster.members:
            if rng.random() < 0.3:
                cluster.propose(n, rng.randint(1, 3))
            if rng.random() < 0.2:
                cluster.read(n)
        cluster.run(rng.choice((3, 20, 300)))
    if seed % 3 != 2:
        assert seen[f"follower: {Saved.__name__}"] > 20 and seen[f"leader: {Receive.__name__}"] > 20, seen
