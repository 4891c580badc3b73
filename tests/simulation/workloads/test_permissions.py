"""Tests of users whose permissions change while they read and write, in simulated clusters with faults.

Each command and each read must be allowed by the user's permissions at its point of the log. Mutants show that the
checks find bugs. `OSTRAKA_SEEDS` sets the number of seeds; `make soak` raises it.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable

import pytest

from ostraka.consensus.engines import ENGINES
from ostraka.database.access import auth
from ostraka.database.execution import handlers, users
from ostraka.model.ids import SECOND
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.faults import Crashes
from ostraka.simulation.faults.upgrades import Upgrades
from tests.seeds import long_search, until_seen
from tests.simulation.mutations import rewrite

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("OSTRAKA_SEEDS", "600")) // 20
FAULT_DURATION = 4 * SECOND
MUST_SEE = (
    "AuthDone",
    "a permitted read",
    "a refused read",
    "etcdserver: permission denied",
    "etcdserver: user name is empty",
)
Patch = pytest.MonkeyPatch


def test_permissions_hold_while_they_change(record_property: Callable[[str, object], None]) -> None:
    counts: Counter[str] = Counter()
    for seed in until_seen(range(SEEDS), counts, MUST_SEE):
        engine = ENGINES["multipaxos" if seed % 3 == 0 else "raft"]
        faults = (Crashes,) if seed % 4 == 1 else None  # Under drawn faults, few runs get as far as enabling auth.
        world = World(seed, consensus=engine, workload="permissions", faults=faults)
        world.run(FAULT_DURATION)
        counts += world.counts
    seen = ", ".join(f"{counts[what]} × {what}" for what in MUST_SEE)
    record_property("table", f"{seed + 1} simulated clusters with users saw {seen}")
    assert all(counts[what] for what in MUST_SEE), seen


def test_members_without_users_are_upgraded() -> None:
    """Members of version 1 are upgraded, while clients already ask for users and permissions."""
    too_new = "ostraka: the payload is no command that this version knows; nothing was done"
    for seed in range(10):  # Until a run has the case.
        world = World(seed, nodes=3, workload="permissions", faults=(Upgrades, Crashes))
        world.run(FAULT_DURATION)
        if world.counts[too_new]:
            break
    assert world.counts["AuthDone"] and world.counts[too_new]


# ---- Mutants ---------------------------------------------------------------------------------------------------------


def checks_when_the_request_arrives(patch: Patch) -> None:
    """A mutant: members trust the check of the member that received the command."""
    rewrite(patch, users, "execute_for", "context.auth.command_error(caller, command) or ", "")


def accepts_commands_without_a_user(patch: Patch) -> None:
    rewrite(patch, handlers, "choose", "if context.auth.enabled:", "if False:")


def keeps_permissions_of_a_deleted_role(patch: Patch) -> None:
    rewrite(patch, auth, "AuthState._changed", "self._granted.clear()", "pass")


def ignores_the_branch_not_taken(patch: Patch) -> None:
    rewrite(patch, auth, "AuthState._txn_error", "command.success + command.failure", "command.success")


MUTANTS: tuple[Callable[[Patch], None], ...] = (
    checks_when_the_request_arrives,
    accepts_commands_without_a_user,
    keeps_permissions_of_a_deleted_role,
    ignores_the_branch_not_taken,
)


@long_search
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.__name__)
def test_a_mutant_is_found(mutant: Callable[[Patch], None], monkeypatch: Patch) -> None:
    mutant(monkeypatch)
    for seed in range(20):
        try:
            World(seed, workload="permissions", faults=(Crashes,)).run(FAULT_DURATION)
        except SeedFailed:
            return
    raise AssertionError("not found in 20 seeds")
