"""The times that a keyspace's groups take for this node's steps. They tell which groups are slow."""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import MILLISECOND, SECOND, Duration, GroupId, Instant
from ostraka.model.window import QUEUE_DELAY
from ostraka.node.basics.clock import Clock

SLOW_STEP_TIME: Final[Duration] = 2 * QUEUE_DELAY  # Well above the delay that a full window adds on purpose.
SLOW_PERIOD: Final[Duration] = 2 * SECOND  # A group stays slow for this time after such a step, so retries find it so.
REVIEW_INTERVAL: Final[Duration] = 50 * MILLISECOND


class StepTimes:
    """A group is *slow* while one of its steps takes long, and *failing* if such a step has ended with an error."""

    def __init__(self, clock: Clock) -> None:
        self._clock: Final = clock
        self._open: Final[dict[object, tuple[GroupId, Instant]]] = {}  # With their starts, the oldest first.
        self._slow_until: Final[dict[GroupId, Instant]] = {}
        self._failing: Final[set[GroupId]] = set()
        self._slow: set[GroupId] = set()
        self._next_review: Instant = 0

    def begin(self, step: object, group: GroupId) -> None:
        self._open[step] = group, self._clock.now()

    def end(self, step: object, _result: object, error: Exception | None) -> None:
        group, began = self._open.pop(step)
        now = self._clock.now()
        if error is None:
            self._failing.discard(group)
        if now - began >= SLOW_STEP_TIME:
            self._slow_until[group] = now + SLOW_PERIOD
            if error is not None:
                self._failing.add(group)

    def is_failing(self, group: GroupId) -> bool:
        return group in self._failing

    def slow_groups(self) -> set[GroupId]:
        now = self._clock.now()
        if now >= self._next_review:
            self._next_review = now + REVIEW_INTERVAL
            self._slow = {group for group, until in self._slow_until.items() if now < until}
            for group, began in self._open.values():
                if now - began < SLOW_STEP_TIME:
                    break
                self._slow.add(group)
        return self._slow
