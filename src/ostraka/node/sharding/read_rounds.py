"""Rounds of point reads on a node that lacks replicas. A round costs one call to the ledger, and one to each group.

The groups answer at different times. If their clients got the replies at once, they would come back in ever smaller
numbers, until each read had calls and writes to sockets of its own. So under load, the replies of a round leave
together, and new reads wait until then. The next round also waits for these clients: see `returning_callers`.

Evidence: tests/node/remote/test_read_rounds.py.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ostraka.model.ids import MILLISECOND, Duration, GroupId, Instant
from ostraka.node.basics.clock import Clock, Timer
from ostraka.sharding.returning_callers import MAX_CALLER_WAIT, ReturningCallers

MIN_READS_TO_WAIT: Final = 16
"""Replies and new reads wait for a round only if at least this many reads are unanswered at its beginning."""
MAX_ROUND_WAIT: Final[Duration] = 250 * MILLISECOND
"""The maximum length of this wait, since a group may not answer at all."""


class Round:
    """The identity of a round, and the time from which its responses are overdue."""

    def __init__(self, began: Instant) -> None:
        self.began: Final = began
        self.deadline: Final = began + MAX_ROUND_WAIT
        self.answered = 0  # The number of reads whose replies leave together.


class ReadRounds:
    """The rounds of one kind of reads in one keyspace."""

    def __init__(self, clock: Clock, begin: Callable[[list[Any], Round], None]) -> None:
        """`begin` gets the reads of each new round."""
        self._clock: Final = clock
        self._begin: Final = begin
        self._waiting: list[Any] = []
        self._under_way = 0
        self._last = Round(0)
        self._awaited: Final[set[GroupId]] = set()  # The groups that have not answered the last round yet.
        self._silent: Final[set[GroupId]] = set()  # Groups whose response is overdue. They must not delay other groups.
        self._replies: list[Callable[[], None]] = []
        self._timer: Timer | None = None  # None: nothing waits for the last round.
        self._callers: Final = ReturningCallers()
        self._pause: Timer | None = None  # None: the next round does not wait for callers.

    def add(self, read: Any) -> None:
        self._waiting.append(read)
        if self._pause is not None:
            if self._callers.count(1):
                self._end_pause()
        elif len(self._waiting) == 1 and self._timer is None:
            self._clock.call_soon(self._next_round)

    def expect(self, round_: Round, groups: set[GroupId]) -> None:
        """Name the groups that a round is about to ask."""
        if round_ is self._last and self._timer is not None:
            self._awaited.update(groups - self._silent)
            if not self._awaited:
                self._stop_waiting()

    def answered(self, round_: Round, group: GroupId, count: int, reply: Callable[[], None]) -> None:
        """Call `reply` now or with the round's other replies. It ends `count` reads of this group."""
        self._under_way -= count
        if self._clock.now() < round_.deadline:
            self._silent.discard(group)
        if round_ is not self._last or self._timer is None:
            reply()
            return
        self._replies.append(reply)
        round_.answered += count
        self._awaited.discard(group)
        if not self._awaited:
            self._stop_waiting()

    def _stop_waiting(self) -> None:
        if self._timer is None:  # A timer that is due can't be canceled any more.
            return
        self._timer.cancel()
        self._silent.update(self._awaited)
        self._awaited.clear()
        replies, self._replies, self._timer = self._replies, [], None
        if self._last.answered >= MIN_READS_TO_WAIT and self._callers.begin_wait(self._last.answered):
            now = self._clock.now()
            self._pause = self._clock.call_at(now + min(now - self._last.began, MAX_CALLER_WAIT), self._end_pause)
        elif self._waiting:
            self._clock.call_soon(self._next_round)
        for reply in replies:
            reply()

    def _end_pause(self) -> None:
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None
            self._callers.end_wait()
            if self._waiting:
                self._clock.call_soon(self._next_round)

    def _next_round(self) -> None:
        reads, self._waiting = self._waiting, []
        self._under_way += len(reads)
        self._last = Round(self._clock.now())
        if self._under_way >= MIN_READS_TO_WAIT:
            self._timer = self._clock.call_at(self._last.deadline, self._stop_waiting)
        self._begin(reads, self._last)
