"""Execution of the steps of coordinators on the groups of a keyspace, wherever their replicas are: see `routes`.

It needs only the node's clock, so servers and the simulator use the same code.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import takewhile
from typing import Any, Final, TypeVar

from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown, TimedOut
from ostraka.model.ids import Duration, GroupId, Instant
from ostraka.model.requesters import Committer
from ostraka.node.basics.clock import Clock
from ostraka.node.scheduling.scheduler import ROWS_PER_TURN
from ostraka.node.sharding.local_replica import rows_in, shortened
from ostraka.node.sharding.long_proposals import LongProposals
from ostraka.node.sharding.reservations import RESERVATION_TIMEOUT
from ostraka.node.sharding.routes import MUST_WAIT, ROUND_PAUSE, Done, GroupRoute, Routes
from ostraka.node.tasks.runner import Resumable, Task
from ostraka.node.tasks.steps import Pause, Waits
from ostraka.sharding.commands import FoundAt, HasLocks, IsNewest, IsQueued, ReadAt, decode_reply, encode
from ostraka.sharding.steps import (
    Applied,
    ClockPassed,
    Granted,
    GroupReadIndex,
    HasLeader,
    PauseWork,
    Propose,
    Released,
    RunQuery,
    Start,
    Step,
    Together,
    WaitForSignal,
    Work,
)
from ostraka.sharding.tickets import Ticket

T = TypeVar("T")

Abort = Callable[[Exception], None]
"""Called with an unexpected error in the work of a client's call."""


class Payer:
    """The call for which a work runs."""

    def __init__(self, only_reads: bool) -> None:
        self.only_reads: Final = only_reads

    def charge(self, began: int, applied: Duration) -> None:
        """Pay for the time since `Scheduler.begin`, and for the time of applying a proposal."""
        raise NotImplementedError

    def take_turn(self, is_long: bool, resume: Done) -> None:
        """Call `resume` when the work may read its next page. `is_long`: it has read a full one."""
        raise NotImplementedError


class StepRunner:
    """Runs any number of works at the same time, each until its time limit."""

    def __init__(self, routes: Routes) -> None:
        self.host: Final = routes.host
        self.clock: Final[Clock] = routes.host.clock
        self.routes: Final = routes
        self.long_proposals: Final = LongProposals(routes)
        self._timeout: Final = routes.timeout
        self._running: Final[dict[_Run, Instant]] = {}  # The time limit of each work, the earliest first.
        self._alarm: Final = Task(self.host, self._time_out_late_works)
        self.is_stopped = False

    def run(
        self,
        work: Work[T],
        done: Callable[[T | None, OstrakaError | None], None],
        abort: Abort | None = None,
        payer: Payer | None = None,
        committer: Committer | None = None,
    ) -> None:
        """Run a work. `done` gets its result or error, maybe before this call returns.

        `abort` gets an unexpected error, and then the work ends with `OutcomeUnknown`. None: the error is raised.
        """
        if self.host.suspension:  # Not at once, since feeds and waiters for locks would try again at once.
            refused = partial(done, None, NotExecuted(self.host.suspension))
            self.clock.call_at(self.clock.now() + ROUND_PAUSE, partial(self.host.attempt, refused))
            return
        self._begin(_Run(self, work, done, abort, payer, committer))

    def start(self, work: Work[Any], abort: Abort | None) -> None:
        """Run the work of a `Start`. On a suspended node it times out: unlike a refusal, that runs its clean-up."""
        self._begin(_Run(self, work, _ignore, abort))

    def _begin(self, run: _Run) -> None:
        self._running[run] = self.clock.now() + self._timeout
        if self._alarm.steps is None:
            self._alarm.start()
        run.resume(0)

    def stop(self) -> None:
        """Let all works time out, also those that they start, since the groups are about to end."""
        self.is_stopped = True
        self.long_proposals.clear()
        for run in list(self._running):
            run.time_out()

    def renew(self, run: _Run) -> None:
        """Let a work's time limit begin again."""
        if self._running.pop(run, None) is not None:
            self._running[run] = self.clock.now() + self._timeout

    def ended(self, run: _Run) -> None:
        """Forget a work that has ended."""
        self._running.pop(run, None)

    def _time_out_late_works(self) -> Waits[None]:
        while self._running:
            yield Pause(next(iter(self._running.values())) - self.clock.now())
            for run in list(takewhile(self._is_late, self._running)):
                self.ended(run)
                run.time_out()

    def _is_late(self, run: _Run) -> bool:
        return self._running[run] <= self.clock.now()


class _Run(Resumable):
    """A work that is running, and the step that it waits for."""

    def __init__(
        self,
        runner: StepRunner,
        work: Work[Any],
        done: Done,
        abort: Abort | None,
        payer: Payer | None = None,
        committer: Committer | None = None,
    ) -> None:
        super().__init__(work)
        self._committer = committer
        self._abort = abort
        self._payer = payer
        self._page: RunQuery | None = None  # A read of a range that waits for its turn.
        self._limit = 0  # That of the last such read.
        self._has_turn = False  # True if the scheduler resumes the current step.
        self._is_long = False
        self._runner = runner
        self._done = done
        self._timed_out = False
        self._root: _Run | None = None  # For a child: the work that has the time limit.
        self._children: list[_Run] = []  # The works of the current `Together`.

    def time_out(self) -> None:
        """Raise TimedOut in the current step, and in all later ones that would wait."""
        self._timed_out = True
        if self._children:
            for child in self._children:
                child.time_out()
        elif self.steps is not None:
            self.resume(self.number, None, _timed_out())

    def advance(self, value: Any, error: Exception | None) -> None:
        payer, host = self._payer, self._runner.host
        if payer is None:
            self._advance(value, error)
            return
        began = host.scheduler.begin()
        page, self._page = self._page, None
        if page is not None and error is None:
            value = self._read_page(page, payer)
        elif isinstance(value, FoundAt):
            self._note_page(value)
        if value is not MUST_WAIT:
            self._advance(value, error)
        payer.charge(began, 0)

    def _read_page(self, step: RunQuery, payer: Payer) -> Any:
        """Returns the page, or `MUST_WAIT`. A write may hold locks, so it waits for a turn only after a full page."""
        query = step.query
        assert isinstance(query, ReadAt), "other queries need no turn"
        if payer.only_reads and not self._has_turn:
            self._page = step
            return self._wait_for_turn(payer)
        self._has_turn, self._limit = False, query.query.limit
        route = self._runner.routes.to(step.group)
        replica = route.local() if payer.only_reads else None
        if replica is not None and replica.load_page(query, partial(self._on_loaded, self.number, step.group)):
            return MUST_WAIT
        result = route.ask_now(shortened(query, self._runner.host.scheduler))
        if isinstance(result, FoundAt):
            self._note_page(result)
        return self._begin(step) if result is MUST_WAIT else result

    def _on_loaded(self, number: int, group: GroupId, query: ReadAt) -> None:
        if number == self.number:
            self._page = RunQuery(group, query)
            self._on_result(number, None)

    def _note_page(self, page: FoundAt) -> None:
        self._is_long = self._is_long or (bool(page.next) and not 0 < self._limit < page.count)
        self._runner.host.scheduler.count_rows(rows_in(page))

    def _wait_for_turn(self, payer: Payer) -> Any:
        if payer.only_reads and self._is_long:  # Other callers or a cap may slow it, but it makes progress.
            self._runner.renew(self._root or self)
        self._has_turn = True
        payer.take_turn(self._is_long, partial(self.resume, self.number))
        return MUST_WAIT

    def _advance(self, value: Any, error: Exception | None) -> None:
        """Run up to the next step that must wait. Most steps don't, so they take neither a number nor a callback."""
        runner, work = self._runner, self.steps
        assert work is not None, "only a step resumes it"
        # All works time out together. One that may still wait could otherwise spin: it starts a work, which fails at
        # once and gives its signal, and so it starts the next one.
        if runner.is_stopped or runner.host.suspension:
            self._timed_out = True
        while True:
            try:
                step: Step = work.send(value) if error is None else work.throw(error)
            except StopIteration as end:
                self._end(end.value, None)
                return
            except OstrakaError as raised:
                self._end(None, raised)
                return
            error = None
            if type(step) is RunQuery:  # Faster than `match`: these steps are frequent.
                query, payer = step.query, self._payer
                if payer is not None and type(query) is ReadAt and query.query.range_end and not self._timed_out:
                    if (value := self._read_page(step, payer)) is MUST_WAIT:
                        return
                    continue
                value = runner.routes.to(step.group).ask_now(query)
                if value is not MUST_WAIT:
                    continue
            if type(step) is Start:
                value = None
                runner.start(step.work, self._abort)
            elif self._timed_out:
                value, error = None, _timed_out()
            elif type(step) is Propose and not step.is_long:
                self._propose(step)
                return
            elif (value := self._begin(step)) is MUST_WAIT:
                return

    def _propose(self, step: Propose) -> None:
        requester = step.requester
        if step.commits and self._committer is not None:
            self._committer.is_held = False
            requester = self._committer
        route = self._runner.routes.to(step.group)
        route.propose(encode(step.command), partial(self._on_reply, self.number), requester)

    def failed(self, error: Exception, is_of_step: bool) -> None:
        if self._abort is None:
            raise error
        self._abort(error)
        if self.steps is not None:  # Its transaction is resolved like that of a member that has died.
            self.steps.close()
            self._end(None, OutcomeUnknown("an internal error has ended the request"))

    def _end(self, result: Any, error: OstrakaError | None) -> None:
        self.steps = None
        self._runner.ended(self)
        self._done(result, error)

    def _begin(self, step: Step) -> Any:
        """Begin any other step. Returns its result if it need not wait, else `MUST_WAIT`."""
        runner, number = self._runner, self.number
        match step:
            case WaitForSignal(signal, duration, subject):
                if self._committer is not None and isinstance(subject, Ticket):
                    subject.committer = self._committer
                if signal.happened:
                    return None
                resume = partial(self._on_result, number, None)
                if duration:
                    signal.listeners.append(runner.clock.call_at(runner.clock.now() + duration, resume).cancel)
                signal.listeners.append(resume)
            case RunQuery(group, query):
                runner.routes.to(group).ask(query, 0, partial(self.resume, number))
            case GroupReadIndex(group):
                runner.routes.to(group).read_index(partial(self.resume, number))
            case Applied(group, index):
                route = runner.routes.to(group)
                replica = route.local()
                if replica is None or replica.group.applied >= index:
                    route.require(index)  # The next query takes it along.
                    return None
                route.read_index(partial(self.resume, number))  # Other works can still read the local replica.
            case PauseWork(_, True) if self._payer is not None:
                self._runner.host.scheduler.count_rows(0 if self._limit and not self._is_long else ROWS_PER_TURN)
                return self._wait_for_turn(self._payer)
            case HasLeader(group):
                return runner.routes.to(group).has_leader
            case PauseWork(0):
                runner.clock.call_soon(partial(self._on_result, number, None))
            case PauseWork(duration):
                runner.clock.call_at(runner.clock.now() + duration, partial(self._on_result, number, None))
            case Released(group, holder, duration):
                return self._wait_while(runner.routes.to(group), HasLocks(holder), duration)
            case ClockPassed(ledger, timestamp, duration):
                return self._wait_while(runner.routes.to(ledger), IsNewest(timestamp), duration)
            case Granted(ledger, reservation):
                return self._wait_while(runner.routes.to(ledger), IsQueued(reservation), RESERVATION_TIMEOUT)
            case Together(works):
                if not works:
                    return []
                self._run_together(number, works)
            case Propose(group, command):
                runner.long_proposals.add(group, encode(command), partial(self._on_reply, number))
            case _:
                raise AssertionError(f"not a step: {step}")
        return MUST_WAIT

    def _wait_while(self, route: GroupRoute, query: Any, duration: Duration) -> Any:
        """Begin a step whose result is True as soon as a query returns False."""
        if route.ask_now(query) is False:
            return True
        number = self.number
        route.ask(query, duration, lambda result, error: self.resume(number, not result, error))
        return MUST_WAIT

    def _run_together(self, number: int, works: tuple[Work[Any], ...]) -> None:
        results: list[Any] = [None] * len(works)
        left = len(works)

        def done(index: int, result: Any, error: OstrakaError | None) -> None:
            nonlocal left
            results[index] = result if error is None else error
            left -= 1
            if not left:
                self._children = []
                self._on_result(number, results)

        self._children = [
            _Run(self._runner, work, partial(done, at), self._abort, self._payer, self._committer)
            for at, work in enumerate(works)
        ]
        for child in self._children:
            child._root = self._root or self
            child.resume(0)

    # Results of steps.

    def _on_result(self, number: int, result: Any) -> None:
        if not self._runner.host.stopped:
            self.resume(number, result)

    def _on_reply(self, number: int, reply: bytes | None, error: OstrakaError | None) -> None:
        host = self._runner.host
        applied = host.apply_costs.take_current()
        if self._payer is None:
            host.apply_costs.share(applied)
        else:
            self._payer.charge(host.scheduler.begin(), applied)
        self.resume(number, None if reply is None else decode_reply(reply), error)


def _ignore(result: Any, error: OstrakaError | None) -> None:
    """Ignore the result of a work that runs in the background."""


def _timed_out() -> TimedOut:
    return TimedOut("the groups did not answer in time, so the request was not executed; try again later")
