"""The steps of a saga: their definitions, their limits, and their argument."""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, get_type_hints

from ostraka.client import AsyncTransaction, Delete, Put, Transaction
from ostraka.client.durations import Seconds, in_seconds
from ostraka.model.ids import SECOND
from ostraka.recipes.base import MAX_DELAY, Cancellation, backoff, checked_delay, require_ordinary, seconds_until
from ostraka.recipes.saga_records import RUNNING, Progress, checked_event_name

if TYPE_CHECKING:
    import typing_extensions  # Type checkers have it. `typing` has defaults since Python 3.13.

    Data = typing_extensions.TypeVar("Data", default=Any)
else:
    Data = TypeVar("Data")

_ONE_WAIT: Final = "a step can sleep, or wait for one event: give each further wait a step of its own"


class Impossible(Exception):
    """A step can never succeed, and none of its attempts has had an effect. Steps raise this error.

    The step is neither repeated nor undone. The steps before it are undone.
    """


class Step(Generic[Data]):
    """One execution of a step, or of its undoing."""

    def __init__(
        self,
        request_id: str,
        data: Data,
        results: dict[str, Any],
        result: Any,
        token: int,
        attempt: int = 1,
        is_undo: bool = False,
        events: dict[str, Any] | None = None,
    ) -> None:
        self.id: Final = request_id
        """The id of the step's request. An undo gets the same, so that it can name the request that it undoes."""
        self.idempotency_key: Final = f"{request_id}:undo" if is_undo else request_id
        """A key with which other systems execute a request once. It is the same in each attempt, but not in an undo."""
        self.attempt: Final = attempt
        """The number of this attempt, from 1."""
        self.cancelled: Final = Cancellation()
        """Set after the step's `timeout`, or when its worker or caller stops. The function may then return."""
        self.data: Final[Data] = data
        """The saga's data, as given to `run` or `start`."""
        self.results: Final = results
        """The results of the completed steps, by their names."""
        self.result: Final = result
        """The result of a step that is undone. None: the step has failed, and may have been executed in part."""
        self.events: Final = events or {}
        """The values of the events that the run had when this attempt began, by their names: see `Saga.signal`."""
        self.token: Final = token
        """The fencing token, which increases when another process continues the saga. Systems can refuse lower ones."""
        self._writes: Final[list[Put | Delete]] = []
        self._is_undo: Final = is_undo
        self._sleep = 0.0
        self._awaited = ""  # The name of an event.
        self._wait_timeout: float | None = None

    def sleep_after(self, seconds: Seconds) -> None:
        """Let the run sleep when this step is completed. The time is saved, and no process is needed until then."""
        seconds = checked_delay(in_seconds(seconds))
        if self._awaited:
            raise ValueError(_ONE_WAIT)
        self._sleep = seconds

    def wait_after(self, event: str, *, timeout: Seconds | None = None) -> None:
        """Let the run sleep when this step is completed, until it has an event with this name: see `Saga.signal`.

        The event may have come before. Later steps find its value in `events`.
        `timeout`: seconds after which this step has failed, so that the run is undone; None: no limit.
        """
        event = checked_event_name(event)
        seconds = None if timeout is None else checked_delay(in_seconds(timeout), "timeout")
        if self._is_undo:
            raise ValueError("an undo can't wait for an event, since a run that is being undone accepts none")
        if self._sleep or self._awaited not in ("", event):
            raise ValueError(_ONE_WAIT)
        self._awaited = event
        self._wait_timeout = seconds

    def put(self, key: str | bytes, value: str | bytes) -> None:
        """Set a key when this step is completed. This happens exactly once, together with the saga's progress."""
        self._writes.append(Put(key, value))

    def delete(self, key: str | bytes) -> None:
        """Delete a key when this step is completed: see `put`."""
        self._writes.append(Delete(key))


Action = (
    Callable[[Step[Data]], Any]
    | Callable[[Step[Data], AsyncTransaction], Awaitable[Any]]
    | Callable[[Step[Data], Transaction], Any]
)
"""A coroutine function, or an ordinary function, which runs in a thread. It may also take a transaction."""


@dataclass(frozen=True)
class StepLimits:
    """The limits of a step's attempts: see `Saga.step`. `crashes`: attempts in a row that may end their process."""

    attempts: int | None = 1
    crashes: int = 1
    retry_delay: float = 0.0
    max_retry_delay: float = 0.0
    retry_for: float | None = None
    timeout: float | None = None

    def __post_init__(self) -> None:
        for name in ("retry_delay", "max_retry_delay", "retry_for", "timeout"):
            if (seconds := getattr(self, name)) is not None:
                checked_delay(seconds, name)
        if self.timeout == 0 or (self.attempts is not None and self.attempts < 1):
            raise ValueError("the attempts and the timeout of a step must be greater than 0")

    def allows_attempt(self, progress: Progress) -> bool:
        """True if another attempt may follow those in this record."""
        if progress.is_retried:
            return True
        has_attempts = self.attempts is None or progress.attempts < self.attempts
        return has_attempts and progress.crashes < self.crashes and self._time_left(progress) > 0

    def pause(self, progress: Progress) -> float:
        """The seconds until the next attempt. There is no pause if the run was retried or cancelled meanwhile."""
        if progress.is_retried or (progress.state == RUNNING and progress.failure):
            return 0.0
        return min(backoff(self.retry_delay, progress.attempts, self.max_retry_delay), self._time_left(progress))

    def _time_left(self, progress: Progress) -> float:
        return MAX_DELAY if self.retry_for is None else seconds_until(progress.began_at + int(self.retry_for * SECOND))


class StepDefinition(Generic[Data]):
    """A step of a saga, made by `Saga.step`."""

    def __init__(self, do: Action, limits: StepLimits | None = None) -> None:
        self.limits: Final = limits or StepLimits()
        self.name: Final[str] = getattr(do, "__name__", "")
        self.do: Final = require_ordinary(do)
        self.compensation: Action | None = None

    def undo(self, compensation: Action[Data]) -> Action[Data]:
        """Register the function that undoes this step. It must also work if the step has done nothing."""
        self.compensation = require_ordinary(compensation)
        return compensation

    @property
    def result_type(self) -> Any:
        """The annotation of the result."""
        with contextlib.suppress(NameError, TypeError):  # For example, it is imported only for type checkers.
            return get_type_hints(self.do, include_extras=True).get("return", Any)
        return Any


def takes_transaction(act: Callable[..., Any]) -> bool:
    """True if a function needs a second argument, and its decorators accept one."""

    def accepts(count: int, follow_wrapped: bool) -> bool:
        try:
            inspect.signature(act, follow_wrapped=follow_wrapped).bind(*range(count))
        except (TypeError, ValueError):
            return False
        return True

    return accepts(2, False) and accepts(2, True) and not accepts(1, True)
