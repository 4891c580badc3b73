"""The longest order that explains a history: each step is possible, and the marked answer has no place."""

from __future__ import annotations

import random

import msgspec
import pytest

from ostraka.checkers import linearizability
from ostraka.checkers.history import Operation, Type, ends
from ostraka.checkers.linearization import _before, explain
from ostraka.checkers.models import MODELS, Impossible

pytestmark = pytest.mark.medium


CALLS = {
    "register": [("write", 1), ("write", 2), ("read", None), ("read", None)],
    "cas-register": [("write", 1), ("cas", (1, 2)), ("read", None), ("cas", (2, 1))],
    "queue": [("enqueue", 1), ("enqueue", 2), ("dequeue", None)],
    "counter": [("add", 1), ("add", 2), ("read", None)],
    "set": [("add", 1), ("add", 2), ("read", None)],
    "mutex": [("acquire", None), ("release", None)],
}


def random_history(name: str, rng: random.Random) -> list[Operation]:
    """A history of three processes. Each call takes effect at a random instant. A few answers are wrong or missing."""
    model = MODELS[name]
    state, found = model.initial, []
    calls: dict[int, int] = {}  # The instant of each process's open call.
    effects: dict[int, Operation] = {}  # The open calls that have taken effect.
    for now in range(60):
        process = rng.randrange(3)
        if process not in calls:
            calls[process] = now
        elif process not in effects:
            f, argument = rng.choice(CALLS[name])
            result = {"read": state, "dequeue": state[0] if name == "queue" and state else None}.get(f, argument)
            if rng.random() < 0.03:
                result = (2,) if name == "set" else 2
            effects[process] = each = Operation(process, f, argument, result, calls[process], None)
            after = model.step(state, each)
            if not isinstance(after, Impossible):
                state = after
            elif f not in ("read", "dequeue"):
                del calls[process], effects[process]  # It was refused.
        elif effects[process].type is Type.OK:
            each = effects[process]
            if rng.random() < 0.05:
                effects[process] = each = msgspec.structs.replace(each, result=None, type=Type.INFO)
            else:
                each = msgspec.structs.replace(each, answered=now)
                del calls[process], effects[process]
            found.append(each)
    return sorted(found, key=lambda each: each.called)


@pytest.mark.parametrize("name", CALLS)
def test_each_step_is_possible_and_the_marked_answer_has_no_place(name: str) -> None:
    rng, model, verdicts = random.Random(7), MODELS[name], set()
    for _ in range(150):
        history = random_history(name, rng)
        found = explain(history, model)
        holds = linearizability.check(history, model).holds
        verdicts.add(holds)
        assert holds == (not found.unexplained) and found.is_complete
        limit = ends(found.unexplained[0]) if found.unexplained else 1 << 300
        before = {(each.process, each.called): each for each in _before(history, limit, model)}
        state, moment = model.initial, 0
        for step in found.steps:
            operation = before.pop((step.process, step.called))
            state = model.step(state, operation)
            assert state == step.state, f"{operation} is impossible there"
            assert max(moment, step.called) <= step.moment < ends(operation)
            moment = step.moment
        assert not any(each.answered is not None for each in before.values()), "each answered call has a place"
        if found.unexplained:
            assert linearizability.check(_before(history, limit + 1, model), model).holds is False
    assert verdicts == {True, False}, "both kinds of histories were tried"
