"""The judge of effects, alone and in the workloads: a refused call has no effect, and no call has two."""

from __future__ import annotations

import pytest

from ostraka.client.connections import calls
from ostraka.errors import Conflict, NotExecuted, OutcomeUnknown
from ostraka.node.group import Group
from ostraka.simulation.cluster.world import SeedFailed, World
from ostraka.simulation.faults.link_faults import DelayedRequests
from ostraka.simulation.oracles.effects import Effects


def judge(steps):
    """Report steps of calls with one name: "call", "effect", or the class of an error."""
    effects = Effects()
    for step in steps:
        if step == "call":
            effects.began("put")
        elif step == "effect":
            effects.took_effect("put", "here")
        else:
            effects.failed("put", step("why"))


@pytest.mark.parametrize(
    "steps",
    [
        ("call", "effect"),
        ("call", NotExecuted),
        ("call", OutcomeUnknown, "effect"),
        ("call", "call", Conflict, "effect"),
        ("call", "call", "effect", "effect"),
        ("effect", "effect"),
    ],
)
def test_each_call_that_is_not_refused_may_have_one_effect(steps):
    judge(steps)


@pytest.mark.parametrize(
    ("steps", "reason"),
    [
        (("call", NotExecuted, "effect"), "ended in NotExecuted"),
        (("call", "effect", Conflict), "ended in Conflict"),
        (("call", "call", "effect", "effect", Conflict), "ended in Conflict"),
        (("call", "effect", "effect"), "once too often"),
        (("call", OutcomeUnknown, "effect", "effect"), "once too often"),
    ],
)
def test_other_effects_are_found(steps, reason):
    with pytest.raises(AssertionError, match=reason):
        judge(steps)


@pytest.mark.parametrize("workload", ["registers", "transactions", "permissions", "locks", "watches", "levels", "bank"])
def test_a_member_that_refuses_what_it_has_executed_is_found(workload, monkeypatch):
    propose = Group.propose

    def lying(group, request, answer, requester=None):
        is_of_client = getattr(answer, "__qualname__", "").startswith("Effects.")
        propose(group, request, (lambda reply, error: answer(None, NotExecuted("a lie"))) if is_of_client else answer)

    monkeypatch.setattr(Group, "propose", lying)
    with pytest.raises(SeedFailed, match=r"took effect in entry .* but ended in NotExecuted: a lie"):
        World(0, workload=workload, nodes=1, faults=[]).run()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("instead", "reason"),
    [(Conflict, "but ended in Conflict"), (NotExecuted, "once too often|but ended in NotExecuted")],
)
def test_a_client_that_takes_an_unknown_outcome_for_a_refusal_is_found(instead, reason, monkeypatch):
    """After a Conflict the client gives up. After NotExecuted it repeats the call."""
    error_of = calls.error_of

    def hopeful(*arguments):
        error = error_of(*arguments)
        return instead(str(error)) if isinstance(error, OutcomeUnknown) else error

    monkeypatch.setattr(calls, "error_of", hopeful)
    with pytest.raises(SeedFailed, match=reason):
        for seed in range(10):
            World(seed, workload="mix", nodes=1, faults=[DelayedRequests]).run()
