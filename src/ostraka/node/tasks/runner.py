"""The runner of background work. It stops tasks with their host, pauses after errors, and shares the event loop.

A task runs in *rounds*, one at a time. A round is a plain function, or a generator of `steps`:

    Task(host, partial(sweep, group), every=SECOND).start()

Evidence: tests/node/test_tasks.py. Design: docs/decisions/0066-background-work-is-a-task.md.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import Any, Final

from ostraka.errors import NotExecuted, OstrakaError, StorageError
from ostraka.model.ids import MILLISECOND, Duration, Instant
from ostraka.node.basics.clock import Timer
from ostraka.node.host_core import HostCore
from ostraka.node.tasks.steps import Pause, Wait, Waits

MIN_REST: Final[Duration] = 3 * MILLISECOND
"""The time for requests between any two slices of long work, each of which takes about a millisecond."""


Round = Waits[Any] | Wait | None
"""The steps of a round, or its only one. None: it needs none."""


class Resumable:
    """A generator that waits for one step at a time. It is the core of tasks, and of the handlers of calls."""

    def __init__(self, steps: Generator[Any, Any, Any] | None) -> None:
        self.steps = steps
        self.number = 0  # The number of the current step. Late results of earlier steps are ignored.

    def resume(self, number: int, value: Any = None, error: Exception | None = None) -> None:
        """Continue with the result or the error of the step with this number."""
        if number != self.number:
            return
        self.number += 1
        error = value if isinstance(value, OstrakaError) else error
        try:
            self.advance(value, error)
        except Exception as raised:  # noqa: BLE001
            self.number += 1
            self.failed(raised, raised is error)
        if error is not None:
            error.__traceback__ = None  # The traceback refers to the error; this cycle would keep the request.

    def advance(self, value: Any, error: Exception | None) -> None:
        """Run up to the next step, and begin that."""
        assert self.steps is not None, "only a step resumes it"
        try:
            step = self.steps.send(value) if error is None else self.steps.throw(error)
        except StopIteration as end:
            self.returned(end.value)
        else:
            self.begin(step, partial(self.resume, self.number))

    def begin(self, step: Any, done: Callable[..., None]) -> None:
        raise NotImplementedError

    def returned(self, result: Any) -> None:
        raise NotImplementedError

    def failed(self, error: Exception, is_of_step: bool) -> None:
        raise NotImplementedError


class Task(Resumable):
    """Runs the rounds of one piece of background work, until it or its host stops."""

    def __init__(self, host: HostCore, work: Callable[[], Round], every: Duration = 0, retry: Duration = 0) -> None:
        """`every`: the time from the start of a round to that of the next; 0: only `start` and `wake` begin one.

        An `OstrakaError` ends its round, and the next follows after `retry`, by default after `every`. A `StorageError`
        stops the node.
        """
        super().__init__(None)
        self.every = every
        self._host: Final = host
        self._work: Final = work
        self._retry: Final = retry
        self._timer: Timer | None = None
        self._began: Instant = 0
        self._is_wanted = False  # True if a round must follow the current one at once.
        self._is_beginning_step = False
        self._is_stopped = False

    @property
    def is_running(self) -> bool:
        """True during a round."""
        return self.steps is not None and not self._is_stopped

    def start(self, delay: Duration = 0) -> Task:
        """Begin a round in this call, or after a delay. If one is running, the next follows it at once."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._is_stopped or self._host.stopped:
            return self
        if self.steps is not None:
            self._is_wanted = True
        elif delay:
            self._timer = self._host.clock.call_at(self._host.clock.now() + delay, self._start)
        else:
            self._is_wanted, self._began, self.steps = False, self._host.clock.now(), self._round()
            self.resume(self.number)
        return self

    def wake(self) -> None:
        """Begin a round soon. Any number of calls before it begins lead to one round."""
        if not self._is_wanted:
            self._is_wanted = True
            if self.steps is None:
                self._host.clock.call_soon(self._start_if_wanted)

    def stop(self) -> None:
        """End the current round at its next step, and begin no other."""
        self._is_stopped = True

    def _start(self) -> None:
        self.start()

    def _start_if_wanted(self) -> None:
        if self._is_wanted:
            self.start()

    def _round(self) -> Waits[None]:
        steps = self._work()
        if isinstance(steps, Wait):
            yield steps
        elif steps is not None:
            yield from steps

    def resume(self, number: int, value: Any = None, error: Exception | None = None) -> None:
        if self._is_stopped or self._host.stopped:
            if self.steps is not None and number == self.number:
                self.steps.close()
        elif self._is_beginning_step:  # A loop of steps that end at once must not block the event loop.
            self._host.clock.call_soon(partial(self.resume, number, value, error))
        else:
            super().resume(number, value, error)

    def begin(self, step: Any, done: Callable[..., None]) -> None:
        clock = self._host.clock
        if not isinstance(step, Pause):
            self._is_beginning_step = True
            try:
                step.begin(done)
            except NotExecuted as refusal:
                done(refusal)
            finally:
                self._is_beginning_step = False
        elif step.duration:
            clock.call_at(clock.now() + step.duration, done)
        else:
            clock.call_soon(done)

    def returned(self, result: Any) -> None:
        self.steps = None
        if self._is_wanted:
            self._host.clock.call_soon(self._start_if_wanted)
        elif self.every:
            self.start(max(self._began + self.every - self._host.clock.now(), 1))

    def failed(self, error: Exception, is_of_step: bool) -> None:
        self.steps, was_wanted, self._is_wanted = None, self._is_wanted, False
        if isinstance(error, StorageError):
            self._host.fail(error)
        elif self._retry or self.every:
            self.start(self._retry or self.every)
        elif was_wanted:
            self.wake()
        if not isinstance(error, OstrakaError):
            raise error


def spawn(host: HostCore, steps: Waits[Any] | Wait, key: object = None) -> None:
    """Run steps as a task of one round, which an error ends. Do nothing while a task with the same key runs."""
    if key is None:
        Task(host, lambda: steps).start()
    elif key not in host.task_keys:
        Task(host, partial(_with_key, host, steps, key)).start()


def _with_key(host: HostCore, steps: Waits[Any] | Wait, key: object) -> Waits[None]:
    host.task_keys.add(key)
    try:
        if isinstance(steps, Wait):
            yield steps
        else:
            yield from steps
    finally:
        host.task_keys.remove(key)


def rest(host: HostCore, pause: Duration = 0, share: int = 1) -> Waits[None]:
    """Wait between two slices of long work: for `pause`, but longer while other tasks rest, too, or the store stalls.

    `share` shortens the wait by this factor: see `backlog`. The next slice then waits in the scheduler.
    """
    pause = max(pause, MIN_REST * host.resting_tasks) // share
    host.resting_tasks += 1
    try:
        yield Pause(pause)
    finally:
        host.resting_tasks -= 1
    if host.store.stalled():
        yield Wait(host.unless_stalled)
    yield Wait(partial(host.scheduler.run_later, host.scheduler.background))
