"""Rounds of point reads on a node that lacks replicas. A round costs one call to the ledger, and one to each group.

The groups answer at different times, so their clients come back in ever smaller numbers for each turn, until each read
has calls of its own. So under load, new reads wait until half of the last round is answered.

Evidence: tests/node/remote/test_read_rounds.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ostraka.model.ids import MILLISECOND, Duration
from ostraka.node.clock import Clock, Timer

MIN_READS_TO_WAIT: Final = 16
"""New reads wait only while at least this many are unanswered."""
MAX_ROUND_WAIT: Final[Duration] = 100 * MILLISECOND
"""The maximum length of this wait, since a group may not answer at all."""

Ended = Callable[[int], None]
"""Gets the number of a round's reads that have just ended."""


class ReadRounds:
    """The rounds of one kind of reads in one keyspace."""

    def __init__(self, clock: Clock, begin: Callable[[list[Any], Ended], None]) -> None:
        """`begin` gets the reads of a round."""
        self._clock: Final = clock
        self._begin: Final = begin
        self._waiting: list[Any] = []
        self._under_way = self._number = 0
        self._awaited = 0  # The next round waits for this many reads of the last one.
        self._timer: Timer | None = None
        self._is_due = False

    def add(self, read: Any) -> None:
        self._waiting.append(read)
        if len(self._waiting) == 1:
            self._schedule()

    def _schedule(self) -> None:
        if self._is_due or not self._waiting:
            return
        if self._awaited <= 0 or self._under_way < MIN_READS_TO_WAIT:
            self._is_due = True
            self._clock.call_soon(self._next_round)
        elif self._timer is None:
            self._timer = self._clock.call_at(self._clock.now() + MAX_ROUND_WAIT, self._stop_waiting)

    def _stop_waiting(self) -> None:
        self._awaited = 0
        self._schedule()

    def _next_round(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        reads, self._waiting, self._timer, self._is_due = self._waiting, [], None, False
        self._number += 1
        self._under_way += len(reads)
        self._awaited = (len(reads) + 1) // 2
        self._begin(reads, partial(self._ended, self._number))

    def _ended(self, number: int, count: int) -> None:
        self._under_way -= count
        if number == self._number:
            self._awaited -= count
        self._schedule()
