"""The scheduler of a node's event loop. It runs the work for clients in short pieces, and charges their accounts.

Each turn of the loop has only a little of this work. Consensus and timers never pass the scheduler, so they wait for
one turn at most. A piece runs at once if its turn has room, and otherwise waits in a `FairQueue`.

A *bystander* is a light flow that makes cheap calls. Its call needs several turns, and would wait for a piece in each.
So beside a bystander, turns are shorter, and heavy work pauses briefly after each of its calls.

Design: docs/decisions/0070-one-scheduler-with-accounts.md. Evidence: tests/node/test_scheduling.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.node.clock import Clock
from ostraka.node.scheduling.accounts import NODE, Accounts, Flow
from ostraka.node.scheduling.fair_queue import FairQueue

LONG_TURN_TIME: Final[Duration] = 4 * MILLISECOND  # The clients' time in a turn. Longer turns give larger batches.
SHORT_TURN_TIME: Final[Duration] = MILLISECOND // 2  # The time of queued work in a turn beside a bystander.
TIME_SLICE: Final[Duration] = MILLISECOND // 16  # The time for one source of input, before the next has its turn.
ROWS_PER_TURN: Final = 250  # Reads end a turn after this many rows, since they gain nothing from longer turns.
ROWS_PER_CALL: Final = 20  # The fixed cost of a read, in rows.
MIN_PAGE_ROWS: Final = 100
MAX_PAGE_ROWS: Final = 1000
CONSENSUS_TURNS: Final = 2  # The turns of the loop in which a group takes a step, and its results are sent.
CHEAP_CALL_TIME: Final[Duration] = 5 * MILLISECOND
MAX_STREAK: Final[Duration] = 2 * SECOND  # Then a long work lets the next one of its caller run.
BYSTANDER_MEMORY: Final[Duration] = 3 * SECOND  # A bystander counts for this time after its last call.
BYSTANDER_PAUSE: Final[Duration] = MILLISECOND  # The pause of heavy work after a bystander's call.
MAX_PAUSE_FACTOR: Final = 3  # Pauses last at most this multiple of the heavy work, which so keeps a quarter.
MAX_PAUSE: Final[Duration] = 100 * MILLISECOND  # A piece may seem long because the whole process stood still.
MIN_PAUSE: Final[Duration] = MILLISECOND // 2  # Shorter pauses are added up first, since timers count milliseconds.


class InputSource(Protocol):
    """A connection with input that is not processed yet."""

    def process_next(self) -> bool:
        """Process the next part, which is short. Returns False if there is no more input for now."""


class Scheduler:
    """Shares the time of one event loop."""

    def __init__(self, clock: Clock, accounts: Accounts) -> None:
        self._clock: Final = clock
        self._now: Final[Callable[[], Instant]] = clock.now
        self.peers: Final = Flow(accounts.of(NODE, "peers"))  # Pays for the reads of other nodes' clients.
        self.charged: Duration = 0  # The sum of all charges by `finish`.
        self.page_rows = MAX_PAGE_ROWS // 2  # The rows of a sharded keyspace that can be read in a short turn.
        self._turns_to_skip = 0
        self._queue: Final[FairQueue[tuple[Flow, Callable[[], None]]]] = FairQueue()
        self._sources: Final[dict[InputSource, Flow]] = {}
        self._is_running = False
        self._long_runner: Flow | None = None  # The flow whose long piece is running, until it has added the next one.
        self._is_in_turn = False  # True if `_next_turn` will be called.
        self._timer_is_set = False
        self._charged_before_turn: Duration = 0
        self._queue_time: Duration = 0  # The time of queued work in this turn.
        self._rows = 0  # The rows that this turn has read.
        self._bystander: Flow | None = None
        self._bystander_called: Instant = 0
        self._rested_at: Instant = 0  # The latest end of a pause.

    # Charges. Measurements may be nested: an outer one leaves out what inner ones have charged.

    def begin(self) -> int:
        """Begin a measurement. Returns the argument for `finish`."""
        return self._now() - self.charged

    def finish(self, flow: Flow, began: int, limit: Duration = SECOND) -> Duration:
        """Charge the time since `begin`, and return it. `limit`: a longer time means that the process stood still."""
        now = self._now()
        took = now - self.charged - began
        self.charged += took
        flow.charge(min(took, limit), now)
        return took

    def finish_input(self, flow: Flow, began: int, limit: Duration) -> Duration:
        """As `finish`, for the time of reading requests."""
        took = self.finish(flow, began, limit)
        if flow.account.cap and flow.account.waiting:
            flow.account.limit_input_debt(min(took, limit), self._now())
        return took

    def count_rows(self, rows: int) -> None:
        """Report the rows that a piece has read."""
        self._rows += rows

    def note_full_page(self, took: Duration) -> None:
        """Adapt `page_rows`. A state machine has no clock, so it can't end a page in time by itself."""
        change = self.page_rows // 8 * (1 if took < SHORT_TURN_TIME else -1)
        self.page_rows = min(max(self.page_rows + change, MIN_PAGE_ROWS), MAX_PAGE_ROWS)

    # Work that comes first.

    def give_way(self) -> None:
        """Let heavy reads skip the next turns, since a group has events. Their client may be at another node."""
        if self._rows >= ROWS_PER_TURN and self._queue.heavy.size:
            self._turns_to_skip = CONSENSUS_TURNS

    def note_call(self, flow: Flow, now: Instant) -> None:
        if flow.called_at == now:  # The calls of one read from a socket have the same time.
            return
        flow.called_at = now
        if flow.last_cost < CHEAP_CALL_TIME and flow.is_light(now):
            self._bystander = flow
            self._bystander_called = now

    def has_bystander(self, now: Instant) -> bool:
        flow = self._bystander
        if flow is not None and (now - self._bystander_called > BYSTANDER_MEMORY or not flow.is_light(now)):
            self._bystander = None  # Each heavy caller begins as a light one, and must not give way to itself.
        return self._bystander is not None

    # Work.

    @property
    def is_idle(self) -> bool:
        return not (self._queue.size or self._is_running)

    def run(self, flow: Flow, piece: Callable[[], None], is_long: bool = False) -> None:
        """Run a piece of work, in this call or later. `is_long`: it is a part of long work, so it overtakes none."""
        now = self._now()
        is_light = flow.is_light(now)
        self._begin_turn()
        if is_long:
            self._add_long(flow, piece)
            return
        # The caller may be in the middle of anything, so no piece of another one may run in this call.
        is_next = not self._queue.light.size if is_light else not (self._queue.size or self._pause_end(now))
        if is_next and not self._is_running and self._has_room(now):
            self._run_piece(flow, piece, not is_light)
        else:
            self._queue.add(flow, (flow, piece), is_light)

    def _add_long(self, flow: Flow, piece: Callable[[], None]) -> None:
        """A caller's long works run one after the other. If they took turns, all would end as late as the last."""
        account = flow.account
        if account.long_work is None:
            account.long_work = Flow(account, flow.address)
        continues = self._long_runner is flow and account.streak < MAX_STREAK
        if continues:
            self._long_runner = None
        self._queue.heavy.add(account.long_work, (flow, partial(self._run_long, flow, piece)), continues)

    def _run_long(self, flow: Flow, piece: Callable[[], None]) -> None:
        began = self._now()
        self._long_runner = flow
        piece()
        self._end_long(flow, self._now() - began)

    def _end_long(self, flow: Flow, took: Duration) -> None:
        flow.account.streak = flow.account.streak + took if self._long_runner is None else 0
        self._long_runner = None

    def may_run_now(self, flow: Flow, now: Instant) -> bool:
        """True if a little input needs no place in the queue. The caller charges it."""
        self._begin_turn()
        if self.charged - self._charged_before_turn >= LONG_TURN_TIME:
            return False
        return not (self._queue.size or self.has_bystander(now)) or flow.is_light(now)

    def enqueue(self, flow: Flow, source: InputSource) -> None:
        """Process all input of a source, from the next turn on."""
        if source not in self._sources:
            self._sources[source] = flow
            self._queue.add(flow, (flow, partial(self._process, source)), flow.is_light(self._now()))
            self._begin_turn()

    def remove(self, source: InputSource) -> None:
        """Forget a source whose connection has ended."""
        self._sources.pop(source, None)

    def _process(self, source: InputSource) -> None:
        flow = self._sources.pop(source, None)
        if flow is None:
            return
        # If sources changed after each part, many would have half a message in memory, and none a whole one.
        until = self._now() + TIME_SLICE
        while source.process_next():
            if self._now() >= until:
                flow.has_input = True
                self.enqueue(flow, source)
                return
        flow.has_input = False

    def _begin_turn(self) -> None:
        if not self._is_in_turn:
            self._is_in_turn = True
            self._charged_before_turn = self.charged
            self._queue_time = self._rows = 0
            self._clock.call_soon(self._next_turn)

    def _next_turn(self) -> None:
        if self._turns_to_skip and not self._queue.light.size and self._now() < self._rested_at:
            self._turns_to_skip -= 1
            self._charged_before_turn = self.charged
            self._clock.call_soon(self._next_turn)
            return
        self._turns_to_skip = 0
        self._is_in_turn = False
        self._run_queue()

    def _end_pause(self) -> None:
        self._timer_is_set = False
        self._run_queue()

    def _has_room(self, now: Instant) -> bool:
        turn_time = SHORT_TURN_TIME if self.has_bystander(now) else LONG_TURN_TIME
        return self._queue_time < turn_time and self._rows < ROWS_PER_TURN

    def _pause_end(self, now: Instant) -> Instant:
        """The time at which heavy work may continue; 0: now."""
        end = min(self._bystander_called + BYSTANDER_PAUSE, self._rested_at)
        return end if end - now >= MIN_PAUSE and self.has_bystander(now) else 0

    def _run_queue(self) -> None:
        queue = self._queue
        if not queue.size:
            return
        now = self._now()
        pause_end = self._pause_end(now)
        if pause_end and not queue.light.size:
            if not self._timer_is_set:
                self._timer_is_set = True
                self._clock.call_at(pause_end, self._end_pause)
            return
        self._begin_turn()
        while self._has_room(now):
            heavy_before = queue.heavy.size
            taken = queue.light.take() if pause_end else queue.take()
            if taken is None:
                return
            self._run_piece(taken[0], taken[1], queue.heavy.size < heavy_before)
        # Hundreds of new connections are all light. Their pieces must not take the quarter of the heavy work.
        if queue.light.size and self._now() >= self._rested_at and (overdue := queue.heavy.take()) is not None:
            self._run_piece(overdue[0], overdue[1], True)

    def _run_piece(self, flow: Flow, piece: Callable[[], None], is_heavy: bool) -> None:
        now, charged_before = self._now(), self.charged
        self._is_running = True
        try:
            piece()
        finally:
            self._is_running = False
        self.finish(flow, now - charged_before)
        took = self.charged - charged_before
        self._queue_time += took
        if is_heavy:
            owed = min(max(self._rested_at - now, 0), MAX_PAUSE_FACTOR * SHORT_TURN_TIME + MIN_PAUSE)
            self._rested_at = now + took + owed + min(MAX_PAUSE_FACTOR * took, MAX_PAUSE)
