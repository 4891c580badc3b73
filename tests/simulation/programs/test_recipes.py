"""The recipes keep their promises while processes and members are paused, killed, and cut off from each other."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest
from msgspec.structs import replace

from ostraka.client import AsyncLoss
from ostraka.model.ids import SECOND
from ostraka.recipes import saga
from ostraka.recipes.saga_records import signalled
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.fault_plan import PlannedFault
from ostraka.simulation.faults.faults import Crashes, Partitions, Pauses
from tests.seeds import IS_SOAK, until_seen

from .recipe_programs import PROGRAMS, Locking
from .waiting_sagas import Signalling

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


def simulate_signals(seed, nodes=3, faults=FAULTS, seconds=3):
    world = World(seed, workload=Signalling, nodes=nodes, faults=faults)
    world.run(seconds * SECOND)
    return world.counts


@pytest.mark.slow
@pytest.mark.timeout(900)  # For all seeds of `make soak`.
def test_signals_race_with_timeouts_cancellations_crashes_and_lost_replies():
    counts = Counter()
    wanted = [
        "a run that is done with its event",
        "a run that is undone with its event",
        "a run that timed out",
        "an event after the run was given up",
        "an event with another value",
        "a lost reply",
        "a fault of a program: kill",
    ]
    for seed in until_seen(range(40 if IS_SOAK else 3), counts, wanted):
        counts.update(simulate_signals(seed))
    assert all(counts[what] for what in wanted), counts


def accept_any_event(name, event, progress):
    """As `signalled`, but even after a timeout or a cancellation."""
    changed = signalled(name, event, replace(progress, state="running", failure=""))
    return replace(changed, state=progress.state, failure=progress.failure)


def retry_only_in_a_pause(progress):
    return replace(progress, wake_at=0) if progress.attempts else progress


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "faulty", "finding"),
    [
        ("signalled", accept_any_event, "not ended once|missed the event|both the event and the timeout"),
        ("retried", retry_only_in_a_pause, "runs have not ended"),
    ],
)
def test_the_simulator_finds_a_saga_that_loses_a_request(name, faulty, finding, monkeypatch):
    monkeypatch.setattr(saga, name, faulty)
    with pytest.raises(SeedFailed, match=finding):
        for seed in range(10):
            simulate_signals(seed, nodes=1, faults=[], seconds=2)
