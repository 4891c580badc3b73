"""The scheduler of a node's event loop. It runs the work for clients in short slices, and charges their accounts.

Each turn of the loop has only a little of this work. Consensus and timers never pass the scheduler, so they wait for
one turn at most. A slice runs at once if its turn has time left, and otherwise waits in a `FairQueue`.

Design: docs/decisions/0070-one-scheduler-with-accounts.md. Evidence: tests/node/test_scheduling.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.node.basics.clock import Clock
from ostraka.node.scheduling.accounts import NODE, Account, Accounts, Flow
from ostraka.node.scheduling.fair_queue import FairQueue

TURN_TIME: Final[Duration] = 4 * MILLISECOND  # The clients' time in a turn. Longer turns give larger batches.
SLICE_TIME: Final[Duration] = MILLISECOND // 2  # The time of one slice of long work.
ROWS_PER_TURN: Final = 250  # Reads end a turn after this many rows, since they gain nothing from longer turns.
ROWS_PER_CALL: Final = 20  # The fixed cost of a read, in rows.
MIN_PAGE_ROWS: Final = 100
MAX_PAGE_ROWS: Final = 1000
_UNCAPPED_LANE: Final = -1


def lane_of(used: Duration) -> int:
    """The lane of a call that has used this time. Each lane is for four times as much as the one before."""
    return ((used // SLICE_TIME).bit_length() + 1) // 2


class InputSource(Protocol):
    """A connection with input that is not processed yet."""

    def process_next(self) -> bool:
        """Process the next part, which is short. Returns False if there is no more input for now."""


class _Slice:
    def __init__(self, flow: Flow, lane: int, run: Callable[[], None]) -> None:
        self.flow: Final = flow
        self.lane: Final = lane
        self.run: Final = run


class Scheduler:
    """Shares the time of one event loop."""

    def __init__(self, clock: Clock, accounts: Accounts) -> None:
        self._clock: Final = clock
        self._now: Final[Callable[[], Instant]] = clock.now
        self.peers: Final = Flow(accounts.of(NODE, "peers"))  # Pays for the reads of other nodes' clients.
        self.background: Final = Flow(accounts.of(NODE, "background"))
        self.charged: Duration = 0  # The sum of all charges by `finish`.
        self.page_rows = MAX_PAGE_ROWS // 2  # The rows of a sharded keyspace that can be read in a slice.
        self._queue: Final[FairQueue[_Slice]] = FairQueue()
        self._capped: Final[dict[Account, FairQueue[_Slice]]] = {}  # The slices that wait for their callers' caps.
        self._sources: Final[dict[InputSource, Flow]] = {}
        self._is_running = False
        self._is_in_turn = False  # True if `_next_turn` will be called.
        self._turn_began: Instant = 0
        self._charged_before_turn: Duration = 0
        self._queue_time: Duration = 0  # The time of slices in this turn.
        self._rows = 0  # The rows that this turn has read.
        self._max_rows = ROWS_PER_TURN

    # Charges. Measurements may be nested: an outer one leaves out what inner ones have charged.

    def begin(self) -> int:
        """Begin a measurement. Returns the argument for `finish`."""
        return self._now() - self.charged

    def finish(self, flow: Flow, began: int, limit: Duration = SECOND) -> Duration:
        """Charge the time since `begin`, and return it. `limit`: a longer time means that the process was paused."""
        now = self._now()
        took = now - self.charged - began
        self.charged += took
        flow.account.charge(min(took, limit), now)
        return took

    def finish_input(self, flow: Flow, began: int, limit: Duration) -> Duration:
        """As `finish`, for the time of reading requests."""
        now = self._now()
        took = now - self.charged - began
        self.charged += took
        flow.account.charge_input(min(took, limit), now)
        return took

    def count_rows(self, rows: int) -> None:
        """Report the rows that a slice has read."""
        self._rows += rows

    def note_full_page(self, took: Duration) -> None:
        """Adapt `page_rows`. A state machine has no clock, so it can't end a page in time by itself."""
        change = self.page_rows // 8 * (1 if took < SLICE_TIME else -1)
        self.page_rows = min(max(self.page_rows + change, MIN_PAGE_ROWS), MAX_PAGE_ROWS)

    # Work.

    @property
    def is_idle(self) -> bool:
        return not (self._queue.size or self._is_running)

    def run(self, flow: Flow, work: Callable[[], None], used: Duration = 0) -> None:
        """Run a slice of work, in this call or later. `used`: the time of its call's earlier slices."""
        self._begin_turn()
        # The caller may be in the middle of anything, so no slice of another one may run in this call.
        if self.is_idle and self._has_capacity() and not self.must_wait_for_cap(flow.account):
            self._run_slice(flow, work)
        else:
            self.run_later(flow, work, used)

    def run_later(self, flow: Flow, work: Callable[[], None], used: Duration = 0) -> None:
        """As `run`, but never in this call."""
        self._add(_Slice(flow, lane_of(used), work))

    def run_uncapped(self, flow: Flow, work: Callable[[], None]) -> None:
        """As `run_later`, for work that a cap must not delay."""
        self._add(_Slice(flow, _UNCAPPED_LANE, work))

    def _add(self, work_slice: _Slice) -> None:
        self._queue.add(work_slice.flow, work_slice.lane, work_slice)
        self._begin_turn()

    # Input. A cap does not delay it, since it may have renewals.

    def may_run_now(self) -> bool:
        """True if a little input needs no place in the queue. The caller charges it."""
        self._begin_turn()
        return self.charged - self._charged_before_turn < TURN_TIME

    def enqueue(self, flow: Flow, source: InputSource) -> None:
        """Process all input of a source, from the next turn on."""
        if source not in self._sources:
            self._sources[source] = flow
            self.run_uncapped(flow, partial(self._process, source))

    def remove(self, source: InputSource) -> None:
        """Forget a source whose connection has ended."""
        self._sources.pop(source, None)

    def _process(self, source: InputSource) -> None:
        flow = self._sources.pop(source, None)
        if flow is None:
            return
        # If sources changed after each part, many would have half a message in memory, and none a whole one.
        until = self._now() + SLICE_TIME
        while source.process_next():
            if self._now() >= until:
                self.enqueue(flow, source)
                return

    # Caps.

    def must_wait_for_cap(self, account: Account) -> bool:
        return account.cap > 0 and (account in self._capped or account.capped_until > self._now())

    def _hold(self, work_slice: _Slice) -> None:
        account = work_slice.flow.account
        if account not in self._capped:
            self._capped[account] = FairQueue()
            self._release_when_paid(account, account.time)
        self._capped[account].add(work_slice.flow, work_slice.lane, work_slice)

    def _release_when_paid(self, account: Account, time_before: Duration) -> None:
        release = partial(self._release, account, time_before)
        if account.capped_until > self._now():
            self._clock.call_at(account.capped_until, release)
        else:
            self._clock.call_soon(release)

    def _release(self, account: Account, time_before: Duration) -> None:
        """Run the next slice of a capped caller. `time_before`: the account's time before the last one."""
        held = self._capped[account]
        held.charge(account.time - time_before)  # This includes work that has followed the slice, such as events.
        work_slice = held.first()
        if work_slice is None or not account.cap:
            for work in self._capped.pop(account).items():
                self._add(work)
            return
        held.take(work_slice)
        self._clock.call_soon(partial(self._release_when_paid, account, account.time))
        self._run_slice(work_slice.flow, work_slice.run)

    # Turns.

    def _begin_turn(self) -> None:
        if not self._is_in_turn:
            self._is_in_turn = True
            self._turn_began = self._now()
            self._charged_before_turn = self.charged
            self._queue_time = self._rows = 0
            self._max_rows = ROWS_PER_TURN
            self._clock.call_soon(self._next_turn)

    def _has_capacity(self) -> bool:
        return self._queue_time < TURN_TIME and self._rows < self._max_rows

    def _next_turn(self) -> None:
        self._is_in_turn = False
        queue = self._queue
        if not queue.size:
            return
        # Reads get as much time as the work that has passed the queue. With one slice, they would starve beside it.
        passed = min(self._now() - self._turn_began - self._queue_time, TURN_TIME)
        self._begin_turn()
        self._max_rows = ROWS_PER_TURN * max(passed // SLICE_TIME, 1)
        while (work_slice := queue.first()) is not None and self._has_capacity():
            queue.take(work_slice)
            if work_slice.lane != _UNCAPPED_LANE and self.must_wait_for_cap(work_slice.flow.account):
                self._hold(work_slice)
            else:
                # A longer time mostly means that the process was paused, which is no fault of this flow.
                queue.charge(min(self._run_slice(work_slice.flow, work_slice.run), TURN_TIME))

    def _run_slice(self, flow: Flow, work: Callable[[], None]) -> Duration:
        charged_before = self.charged
        began = self.begin()
        self._is_running = True
        try:
            work()
        finally:
            self._is_running = False
        self.finish(flow, began)
        took = self.charged - charged_before
        self._queue_time += took
        return took
