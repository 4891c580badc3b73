"""Tests of locks and leases in simulated clusters: a lock has one holder, and no lease ends too early or too late.

Mutants show that the checks find bugs. `OSTRAKA_SEEDS` sets the number of seeds; `make soak` raises it.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from ostraka.consensus.raft import new_entries
from ostraka.database import commands, lease
from ostraka.database.execution import leases as lease_commands
from ostraka.model.ids import MILLISECOND, SECOND
from ostraka.server.services.leases.renewals import LeaseRenewals
from ostraka.server.services.locks.lock_queue import LockQueue
from ostraka.server.tasks.lease_expiry import LeaseExpiry
from ostraka.simulation.cluster.world import WORKLOADS, SeedFailed, World
from ostraka.simulation.faults.faults import (
    Crashes,
    Fault,
    Partitions,
    Pauses,
    PowerCuts,
    RecurringFault,
    SlowDisks,
)
from ostraka.simulation.workloads.locks import Locks, WorkerLease
from tests.seeds import share, until_seen

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "150")) // 4
FAULT_DURATION = 4 * SECOND
MUST_SEE = (
    "a lease expired",
    "a lease lost",
    "a lock held",
    "a write fenced off",
    "a lock holder that stopped",
    "a renewal across a change of leader",
)
Patch = pytest.MonkeyPatch
Kinds = tuple[type[Fault], ...] | None


def test_locks_have_one_holder_and_leases_last(record_property: Callable[[str, object], None]) -> None:
    """Run the workload `Locks` with many seeds. Enough notable events must happen."""
    counts: Counter[str] = Counter()
    for seed in until_seen(range(SEEDS), counts, MUST_SEE):
        world = World(seed, workload="locks", faults=(Pauses,) if seed % 8 == 2 else None)  # Others rarely end a lease.
        world.run(FAULT_DURATION)
        counts += world.counts
    seen = ", ".join(f"{counts[what]} × {what}" for what in MUST_SEE)
    record_property("table", f"{seed + 1} simulated clusters with leases saw {seen}")
    assert all(counts[what] for what in MUST_SEE), seen


# ---- A lease that is never renewed, while leaders change -------------------------------------------------------------


class LeaderCrashes(RecurringFault):
    name = "the leader is killed"
    mean_interval = 1500 * MILLISECOND  # Mean interval at strength 1. The test uses strength 3.

    def inject(self, world: World) -> None:
        for node in world.nodes:
            if world.leads(node):
                world.counts["a leader killed"] += 1
                world.crash(node)


class UnrenewedLease(Locks):
    """A workload with a single lease of two seconds, which is never renewed."""

    def begin(self) -> None:
        # Corrected when the answer arrives. The answer may be lost if the leader crashes.
        self.granted_at = self._world.now
        self._request_lease(0)

    def _was_granted(self, lease: WorkerLease, node: int, called: int, result: object) -> None:
        if isinstance(result, commands.LeaseGranted):
            lease.granted = True
            self.granted_at = self._world.now

    def _new_lease(self, worker: int) -> WorkerLease:
        return WorkerLease(worker, 1, 2, 0, False)


def extra_lifetime(seed: int) -> int:
    """The time in nanoseconds by which the lease outlives its TTL, divided by the number of crashed leaders."""
    world = World(seed, nodes=3, faults=[LeaderCrashes], workload="silent")
    for fault in world.faults:
        fault.begin(world)
    for node in world.nodes:
        world.at(0, partial(world.members[node].boot))
    world.at(SECOND, world.workload.begin)
    end = 30 * SECOND
    while not world.counts["a lease expired"]:
        assert world.now < end, "the lease still exists after thirty seconds"
        world._process_until(world.now + 10 * MILLISECOND)
    workload: Any = world.workload
    life = world.now - workload.granted_at
    return max(life - 2 * SECOND, 0) // max(1, world.counts["a leader killed"])


@pytest.fixture
def unrenewed_lease(monkeypatch: Patch) -> None:
    monkeypatch.setitem(WORKLOADS, "silent", UnrenewedLease)


@pytest.mark.parametrize("seed", range(share(10)))
def test_a_change_of_leader_does_not_renew_a_lease(unrenewed_lease: None, seed: int) -> None:
    """Each change of leader may extend a lease, but only by the time without a leader and at most 200 ms."""
    assert extra_lifetime(seed) < 600 * MILLISECOND


# ---- Mutants ---------------------------------------------------------------------------------------------------------


def expires_renewed_leases(patch: Patch) -> None:
    patch.setattr(lease.Leases, "is_due", lambda leases, each, now: leases.get(each) is not None)


def renews_without_the_leader(patch: Patch) -> None:
    def ask(renewals: Any, each: int, renewed: Any) -> None:
        known = renewals._group.machine._context.leases.get(each)
        renewed(each, 1, known.ttl if known is not None else 0, None)

    patch.setattr(LeaseRenewals, "renew", ask)


def acknowledges_lost_renewals(patch: Patch) -> None:
    def failed(renewals: Any, asked: Any, error: Any) -> None:
        for each, waiting in asked.items():
            known = renewals._group.machine._context.leases.get(each)
            for _, renewed in waiting:
                renewed(each, 1, known.ttl if known is not None else 0, None)

    patch.setattr(LeaseRenewals, "_failed", failed)


def uses_the_local_clock(patch: Patch) -> None:
    patch.setattr(new_entries, "stamp", lambda replica, role: replica.now)


def forgets_renewals_at_a_restart(patch: Patch) -> None:
    def renew(leases: Any, each: int, now: int) -> int:
        known = leases.get(each)
        if known is None:
            return 0
        known.deadline = now + known.ttl * SECOND
        return int(known.ttl)

    patch.setattr(lease.Leases, "renew", renew)


def keeps_keys_of_expired_leases(patch: Patch) -> None:
    patch.setattr(lease_commands, "_delete_keys", lambda context, ended, keys, rest: None)


def grants_a_lock_to_everyone(patch: Patch) -> None:
    patch.setattr(LockQueue, "predecessor", lambda queue, waiter: b"")


def never_ends_a_lease(patch: Patch) -> None:
    patch.setattr(LeaseExpiry, "_expire", lambda expiry: None)


MUTANTS: dict[Callable[[Patch], None], tuple[int, Kinds]] = {
    expires_renewed_leases: (80, (SlowDisks,)),
    renews_without_the_leader: (40, (Partitions, Pauses)),
    acknowledges_lost_renewals: (60, (Partitions, Crashes)),
    uses_the_local_clock: (20, (Crashes,)),
    forgets_renewals_at_a_restart: (40, (Crashes, PowerCuts)),
    keeps_keys_of_expired_leases: (10, None),
    grants_a_lock_to_everyone: (10, None),
    never_ends_a_lease: (3, None),
}


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.__name__)
def test_a_mutant_is_found(mutant: Callable[[Patch], None], monkeypatch: Patch) -> None:
    mutant(monkeypatch)
    most, kinds = MUTANTS[mutant]
    for seed in range(most):
        try:
            World(seed, faults=kinds, workload="locks").run(FAULT_DURATION)
        except SeedFailed:
            return
    raise AssertionError(f"not found in {most} seeds")


def test_a_leader_that_does_not_log_the_time_is_found(unrenewed_lease: None, monkeypatch: Patch) -> None:
    """With this mutant, a lease never ends if leaders crash often enough."""
    init = LeaseExpiry.__init__

    def mutant(expiry: Any, host: Any, group: Any, election_timeout: int) -> None:
        init(expiry, host, group, election_timeout)
        expiry._max_idle_time = 10_000 * SECOND

    monkeypatch.setattr(LeaseExpiry, "__init__", mutant)
    with pytest.raises(AssertionError, match="the lease still exists after thirty seconds"):
        extra_lifetime(1)
