"""The oracle of the workload `contention`: a bound for each single call, since an average hides a starving caller."""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import MILLISECOND, Duration
from ostraka.simulation.oracles.service import TimedCall

ROUNDS_PER_TURN: Final = 4
"""The rounds of a log for which one writer keeps others waiting: read, lock, decide, and release."""


def check_waits(calls: list[TimedCall], turns: int, round_time: Duration) -> None:
    """Each call succeeds within this number of turns. `round_time`: the longest time to commit an entry."""
    bound = turns * ROUNDS_PER_TURN * round_time
    for call in calls:
        subject = f"{call.kind} at n{call.node}, called at {call.called // MILLISECOND} ms,"
        assert not call.error, f"{subject} has failed in a healthy cluster: {call.error}"
        assert call.lasted <= bound, (
            f"{subject} has taken {call.lasted // MILLISECOND} ms, but {turns} turns take {bound // MILLISECOND} ms"
        )
