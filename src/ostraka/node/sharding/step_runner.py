"""Execution of the steps of coordinators on the groups of a keyspace, wherever their replicas are: see `routes`.

It needs only the node's clock, so servers and the simulator use the same code.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Final, TypeVar

from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown, TimedOut
from ostraka.model.ids import Duration, Instant
from ostraka.node.clock import Clock
from ostraka.node.sharding.long_proposals import LongProposals
from ostraka.node.sharding.reservations import RESERVATION_TIMEOUT
from ostraka.node.sharding.routes import MUST_WAIT, ROUND_PAUSE, Done, GroupRoute, Routes
from ostraka.sharding.commands import HasLocks, IsNewest, IsQueued, decode_reply, encode
from ostraka.sharding.steps import (
    Applied,
    Ask,
    ClockPassed,
    Granted,
    Pause,
    Propose,
    ReadIndex,
    Released,
    Start,
    Step,
    Together,
    Wait,
    Work,
)

T = TypeVar("T")

Abort = Callable[[Exception], None]
"""Called with an unexpected error in the work of a client's call."""

_ENDED: Final = -1


class StepRunner:
    """Runs any number of works at the same time, each until its time limit."""

    def __init__(self, routes: Routes) -> None:
        self.host: Final = routes.host
        self.clock: Final[Clock] = routes.host.clock
        self.routes: Final = routes
        self.long_proposals: Final = LongProposals(routes)
        self._timeout: Final = routes.timeout
        self._running: Final[dict[_Run, Instant]] = {}  # The time limit of each work, the earliest first.
        self._alarm_is_set = False
        self.is_stopped = False

    def run(
        self, work: Work[T], done: Callable[[T | None, OstrakaError | None], None], abort: Abort | None = None
    ) -> None:
        """Run a work. `done` gets its result or error, maybe before this call returns.

        `abort` gets an unexpected error, and then the work ends with `OutcomeUnknown`. None: the error is raised.
        """
        if self.host.suspension:  # Not at once, since feeds and waiters for locks would try again at once.
            refused = partial(done, None, NotExecuted(self.host.suspension))
            self.clock.call_at(self.clock.now() + ROUND_PAUSE, partial(self.host.attempt, refused))
            return
        self._begin(_Run(self, work, done, abort))

    def start(self, work: Work[Any], abort: Abort | None) -> None:
        """Run the work of a `Start`. On a suspended node it times out: unlike a refusal, that runs its clean-up."""
        self._begin(_Run(self, work, _ignore, abort, is_late=bool(self.host.suspension)))

    def _begin(self, run: _Run) -> None:
        self._running[run] = self.clock.now() + self._timeout
        if not self._alarm_is_set:
            self._set_alarm()
        run.resume(None)

    def stop(self) -> None:
        """Let all works time out, also those that they start, since the groups are about to end."""
        self.is_stopped = True
        self.long_proposals.clear()
        for run in list(self._running):
            run.time_out()

    def ended(self, run: _Run) -> None:
        """Forget a work that has ended."""
        self._running.pop(run, None)

    def _set_alarm(self) -> None:
        self._alarm_is_set = True
        self.clock.call_at(next(iter(self._running.values())), self._on_alarm)

    def _on_alarm(self) -> None:
        """Let the works time out whose time limit has passed."""
        if self.host.stopped:
            return
        self._alarm_is_set = False
        now = self.clock.now()
        late = []
        for run, limit in self._running.items():
            if limit > now:
                break
            late.append(run)
        for run in late:
            self._running.pop(run, None)
            run.time_out()
        if self._running and not self._alarm_is_set:
            self._set_alarm()


class _Run:
    """A work that is running, and the step that it waits for."""

    __slots__ = ("_abort", "_children", "_done", "_runner", "_timed_out", "_turn", "_work")

    def __init__(
        self,
        runner: StepRunner,
        work: Generator[Step, Any, Any],
        done: Done,
        abort: Abort | None,
        is_late: bool = False,
    ) -> None:
        self._abort = abort
        self._runner = runner
        self._work = work
        self._done = done
        self._turn = 0  # The number of the present step; `_ENDED` after the last one. Late results are ignored.
        self._timed_out = is_late or runner.is_stopped
        self._children: list[_Run] = []  # The works of the present `Together`.

    def resume(self, result: Any) -> None:
        """Continue the work with the result of its step."""
        self._advance(self._work.send, result)

    def time_out(self) -> None:
        """Raise TimedOut in the present step, and in all later ones that would wait."""
        if self._turn == _ENDED:
            return
        self._timed_out = True
        if self._children:
            for child in self._children:
                child.time_out()
        else:
            self._turn += 1
            self._advance(self._work.throw, _timed_out())

    def _advance(self, act: Callable[[Any], Step], value: Any) -> None:
        """Run the work up to the next step that must wait."""
        try:
            self._take_steps(act, value)
        except Exception as error:
            if self._abort is None:
                raise
            self._abort(error)
            if self._turn != _ENDED:  # Its transaction is resolved like that of a member that has died.
                self._work.close()
                self._end(None, OutcomeUnknown("an internal error has ended the request"))

    def _take_steps(self, act: Callable[[Any], Step], value: Any) -> None:
        runner = self._runner
        while True:
            try:
                step = act(value)
            except StopIteration as end:
                self._end(end.value, None)
                return
            except OstrakaError as error:
                self._end(None, error)
                return
            act, value = self._work.send, None
            if type(step) is Ask:  # Faster than `match`: these steps are frequent.
                value = runner.routes.to(step.group).ask_now(step.query)
                if value is not MUST_WAIT:
                    continue
            if type(step) is Start:
                runner.start(step.work, self._abort)
            elif self._timed_out:
                act, value = self._work.throw, _timed_out()
            elif type(step) is Propose and not step.is_long:
                self._turn += 1
                runner.routes.to(step.group).propose(encode(step.command), partial(self._on_reply, self._turn))
                return
            elif (value := self._begin(step)) is MUST_WAIT:
                return

    def _end(self, result: Any, error: OstrakaError | None) -> None:
        self._turn = _ENDED
        self._runner.ended(self)
        self._done(result, error)

    def _begin(self, step: Step) -> Any:
        """Begin any other step. Returns its result if it need not wait, else `MUST_WAIT`."""
        self._turn += 1
        runner, turn = self._runner, self._turn
        match step:
            case Wait(signal, duration):
                if signal.happened:
                    return None
                resume = partial(self._on_result, turn, None)
                if duration:
                    signal.listeners.append(runner.clock.call_at(runner.clock.now() + duration, resume).cancel)
                signal.listeners.append(resume)
            case Ask(group, query):
                runner.routes.to(group).ask(query, 0, partial(self._on_answer, turn))
            case ReadIndex(group):
                runner.routes.to(group).read_index(partial(self._on_answer, turn))
            case Applied(group, index):
                route = runner.routes.to(group)
                replica = route.local()
                if replica is None or replica.group.applied >= index:
                    route.require(index)  # The next query takes it along.
                    return None
                route.read_index(partial(self._on_answer, turn))  # Other works can still read the local replica.
            case Pause(0):
                runner.clock.call_soon(partial(self._on_result, turn, None))
            case Pause(duration):
                runner.clock.call_at(runner.clock.now() + duration, partial(self._on_result, turn, None))
            case Released(group, holder, duration):
                return self._wait_while(runner.routes.to(group), HasLocks(holder), duration)
            case ClockPassed(ledger, timestamp, duration):
                return self._wait_while(runner.routes.to(ledger), IsNewest(timestamp), duration)
            case Granted(ledger, reservation):
                return self._wait_while(runner.routes.to(ledger), IsQueued(reservation), RESERVATION_TIMEOUT)
            case Together(works):
                if not works:
                    return []
                self._run_together(turn, works)
            case Propose(group, command):
                runner.long_proposals.add(group, encode(command), partial(self._on_reply, turn))
            case _:
                raise AssertionError(f"not a step: {step}")
        return MUST_WAIT

    def _wait_while(self, route: GroupRoute, query: Any, duration: Duration) -> Any:
        """Begin a step whose result is True as soon as the answer to a query is False."""
        if route.ask_now(query) is False:
            return True
        turn = self._turn
        route.ask(query, duration, lambda answer, error: self._on_answer(turn, not answer, error))
        return MUST_WAIT

    def _run_together(self, turn: int, works: tuple[Work[Any], ...]) -> None:
        results: list[Any] = [None] * len(works)
        left = len(works)

        def done(place: int, result: Any, error: OstrakaError | None) -> None:
            nonlocal left
            results[place] = result if error is None else error
            left -= 1
            if not left:
                self._children = []
                self._on_result(turn, results)

        self._children = [_Run(self._runner, work, partial(done, at), self._abort) for at, work in enumerate(works)]
        for child in self._children:
            child.resume(None)

    # Results of steps.

    def _on_result(self, turn: int, result: Any) -> None:
        if turn == self._turn and not self._runner.host.stopped:
            self._advance(self._work.send, result)

    def _on_reply(self, turn: int, reply: bytes | None, error: OstrakaError | None) -> None:
        self._on_answer(turn, None if reply is None else decode_reply(reply), error)

    def _on_answer(self, turn: int, answer: Any, error: OstrakaError | None) -> None:
        if turn != self._turn:
            return
        if error is None:
            self._advance(self._work.send, answer)
        else:
            self._advance(self._work.throw, error)


def _ignore(result: Any, error: OstrakaError | None) -> None:
    """Ignore the result of a work that runs in the background."""


def _timed_out() -> TimedOut:
    return TimedOut("the groups did not answer in time, so the request was not executed; try again later")
