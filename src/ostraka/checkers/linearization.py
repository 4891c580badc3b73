"""The longest order that explains a history, for people who want to see why a history is linearizable, or why not.

An order that explains a history also explains each earlier part of it. So there is a first response that no order
explains, and the part before this response has an order.

Evidence: tests/checkers/test_linearization.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgspec

from ostraka.checkers.history import Operation, Type, Value, ends
from ostraka.checkers.models import Independent, Model
from ostraka.checkers.search.counterexamples import OutOfTime
from ostraka.checkers.search.general_search import GeneralSearch
from ostraka.checkers.search.model_search import model_search
from ostraka.checkers.search.written_once import HOLDS, check_written_once


class Step(msgspec.Struct, frozen=True):
    """An operation in the order, with the instant at which it took effect."""

    called: int  # The instant of the operation's call, and its process: they identify the operation.
    process: Value
    moment: int  # It took effect after this instant, and before the next one.
    key: Value  # The key of its object; None if there is only one.
    state: Value  # The state of the object after it.


class Explanation(msgspec.Struct, frozen=True):
    """The order, and for each object the first operation whose response no order explains."""

    steps: tuple[Step, ...]
    unexplained: tuple[Operation, ...]
    is_complete: bool = True  # False if the time was not enough for all objects.


def explain(history: Sequence[Operation], model: Model, go_on: Callable[[], bool] = lambda: True) -> Explanation:
    """Find the longest order. When `go_on` returns False, the result lacks the remaining objects."""
    steps: list[Step] = []
    unexplained = []
    is_complete = True
    inner = model.model if isinstance(model, Independent) else model
    for key, part in model.parts(model.relevant(history)).items():
        try:
            first = _first_unexplained(part, inner, go_on)
            if first is not None:
                unexplained.append(first)
                part = _before(part, ends(first), inner)
            steps += _order(part, inner, key, go_on)
        except OutOfTime:
            is_complete = False
    steps.sort(key=lambda step: step.moment)  # Steps of one object at the same moment keep their order.
    return Explanation(tuple(steps), tuple(unexplained), is_complete)


def _before(history: Sequence[Operation], instant: int, model: Model) -> list[Operation]:
    """The history before this instant. Operations that were open then have no response."""
    begun = [
        operation
        for operation in history
        if operation.called < instant and (ends(operation) < instant or operation.type is not Type.FAIL)
    ]
    unknown: Final = {"answered": None, "result": None, "type": Type.INFO}
    cut = [
        operation if ends(operation) < instant else msgspec.structs.replace(operation, **unknown) for operation in begun
    ]
    return model.relevant(cut)


def _first_unexplained(part: Sequence[Operation], model: Model, go_on: Callable[[], bool]) -> Operation | None:
    """The operation with the first response that no order explains; None if all have an order. Raises OutOfTime."""
    answered = sorted([operation for operation in part if operation.answered is not None], key=ends)
    search = _refute(part, model, go_on)
    if search is None:
        return None
    if isinstance(search, GeneralSearch):
        return answered[search.explained()]
    low, high = 0, len(answered) - 1  # The response is among these.
    while low < high:
        middle = (low + high) // 2
        if _refute(_before(part, ends(answered[middle]) + 1, model), model, go_on) is None:
            low = middle + 1
        else:
            high = middle
    return answered[low]


def _refute(part: Sequence[Operation], model: Model, go_on: Callable[[], bool]) -> object | None:
    """None if this part has an order. Otherwise, the search that found none, or a reason for the violation."""
    reason = check_written_once(part, model)
    if reason is not None:
        return None if reason == HOLDS else reason
    search = model_search(part, model) or GeneralSearch(part, model)
    _run(search.run(), go_on)
    return None if search.found else search


def _run(search: Iterator[int], go_on: Callable[[], bool]) -> None:
    for _ in search:
        if not go_on():
            raise OutOfTime


def _order(part: Sequence[Operation], model: Model, key: Value, go_on: Callable[[], bool]) -> Iterator[Step]:
    """The steps of a part that has an order. Raises OutOfTime."""
    search = GeneralSearch(part, model)
    _run(search.run(), go_on)
    if not search.found:
        raise OutOfTime  # A user's own model may treat a call without a response otherwise.
    moment = 0
    for operation, state in search.order():
        moment = max(moment, operation.called)
        yield Step(operation.called, operation.process, moment, key, state)
