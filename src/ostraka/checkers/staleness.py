"""Checker for bounded staleness: reads may be old, but only by a given time.

Each read must show a state that was current at some instant between its response and a given time before its call. All
other operations must be linearizable. So a history is correct if it is linearizable after the calls of its reads are
moved back by this time.

Follows:  Bailis et al., "Probabilistically Bounded Staleness for Practical Partial Quorums" (2012): t-visibility, with
          the probability 1.
Evidence: tests/checkers/test_staleness.py compares with a literal implementation of the definition.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from itertools import accumulate

import msgspec

from ostraka.checkers.history import Event, HistoryError, Operation, Type, where
from ostraka.checkers.linearizability import Verdict, check
from ostraka.checkers.models import Model, Register


def check_bounded(
    history: Sequence[Operation],
    moved_back: Callable[[int], int],
    model: Model | None = None,
    go_on: Callable[[], bool] = lambda: True,
    found: Callable[[str], object] = lambda why: None,
) -> Verdict:
    """Check that no read is too old. `moved_back`: subtracts the maximum staleness from the instant of a call.

    The other arguments are those of `linearizability.check`. The verdict's operations have their original calls.
    """
    model = model or Register()
    originals: dict[Operation, Operation] = {}
    moved = []
    for operation in history:
        if operation.type is Type.OK and model.observes(operation):
            earlier = msgspec.structs.replace(operation, called=moved_back(operation.called))
            originals[earlier] = operation
            operation = earlier
        moved.append(operation)
    moved.sort(key=lambda operation: operation.called)
    verdict = check(moved, model, go_on=go_on, found=found)
    return msgspec.structs.replace(
        verdict, culprits=tuple(originals.get(culprit, culprit) for culprit in verdict.culprits)
    )


def by_recorded_time(events: Sequence[Event], staleness: int) -> Callable[[int], int]:
    """The function `moved_back` for operations whose instants are positions of events.

    It needs the field `time` of all events, in nanoseconds. Raises HistoryError.
    """
    times: list[int] = []
    for number, event in enumerate(events):
        if event.time is None:
            raise HistoryError(f"{where(events, number)}: bounded staleness needs the time of each event")
        times.append(event.time)
    latest = list(accumulate(times, max))  # Several processes may have recorded the events slightly out of order.
    return lambda called: min(bisect_left(latest, times[called] - staleness), called)
