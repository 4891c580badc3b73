"""The records of the runs of sagas: their format, their status for people, and the changes that need no lock."""

from __future__ import annotations

import contextlib
from datetime import UTC, datetime
from typing import Any, Final

import msgspec
from msgspec.structs import asdict, replace

from ostraka.client import KeyValue
from ostraka.model import key_layouts
from ostraka.model.ids import SECOND
from ostraka.recipes.base import seconds_until, time_after

RECORDS: Final = key_layouts.SAGAS.decode()
DATA: Final = ""  # The name of the saga's data among the results. No step has it.

RUNNING, UNDOING, DONE, UNDONE = "running", "undoing", "done", "undone"
SLEEPING, WAITING, UNREADABLE = "sleeping", "waiting", "unreadable"  # Only a `RunStatus` has these states.
STATES: Final = (RUNNING, SLEEPING, WAITING, UNDOING, DONE, UNDONE, UNREADABLE)
CANCELLED: Final = "the run was cancelled"
NEVER: Final = (1 << 63) - 1  # The `wake_at` of a wait without a timeout.

# Older releases drop unknown fields when they rewrite a record. So waits and events are in fields that they keep.
# The slash tells them from the names of steps.
WAIT: Final = "/wait for "
"""With an event's name, an entry of `steps`. Older releases lack this step, so they don't continue the run."""
EVENT: Final = "/event "
"""With an event's name, the key of its `StoredEvent` in `tagged`."""

_NOT_WAITING: Final[dict[str, Any]] = {"error": "", "error_traceback": "", "is_waiting": False, "needs_retry": False}
_FENCE: Final = msgspec.msgpack.encode([":of a newer Ostraka (upgrade this program)"])
"""In the stored runs of releases 0.4.0 to 0.12.0, this takes the place of the tagged data. It is only read."""
_FENCED_DATA: Final = "/"  # The name of the real tagged data beside the fence.


class Progress(msgspec.Struct):
    """The record of a saga in the database, in JSON."""

    state: str = RUNNING
    data: Any = None
    results: dict[str, Any] = {}  # The steps that are completed and not undone, in their order.
    failure: str = ""  # The reason why the saga is undone. While it is running: it is cancelled.
    change: str = ""  # A random id of the last change by an owner of the lock. Other changes keep it.
    following: str = ""  # The next step. Empty: none, or an older client has written the record.
    tagged: dict[str, bytes] = {}  # The data and results that JSON would change, with their types: see `values.tagged`.
    error: str = ""  # The error of the current step's last attempt, or the reason why the run waits.
    wake_at: int = 0  # The run sleeps until this time, in nanoseconds since 1970.
    steps: list[str] = []  # The steps of all programs that have worked on the run. Older releases record none.
    undos: list[str] = []  # The steps that have an `undo`.
    typed: list[str] = []  # The data and results that fitted their annotations when they were saved.
    attempts: int = 0  # The attempts of the current step that have begun.
    crashes: int = 0  # The number of the last attempts whose end was not saved. A running attempt counts.
    began_at: int = 0  # The time of the first of these attempts. 0: the step has had no effect.
    is_waiting: bool = False  # The last program that has tried could not continue the run.
    needs_retry: bool = False  # The current step has succeeded, but could not be encoded.
    error_traceback: str = ""  # The traceback of `error`.
    failure_traceback: str = ""  # The traceback of `failure`.
    started_at: int = 0  # The time of the first record. 0: an older release has written this one.
    ended_at: int = 0
    trace: str = ""  # The context in which the run was started: see `tracing.saved_context`.
    data_digest: str = ""  # That of the first data: see `saga_digest`. Empty: an older release has written the record.
    is_retried: bool = False  # `retry` was called since the last attempt has begun.

    @property
    def is_finished(self) -> bool:
        """True if the run is done or undone."""
        return self.state not in (RUNNING, UNDOING)

    @property
    def step_names(self) -> list[str]:
        """The `steps` without the waits."""
        return [step for step in self.steps if not step.startswith(WAIT)]

    @property
    def awaited(self) -> str:
        """The name of the event that the run waits for. Empty: none. Its timeout is `wake_at`."""
        if self.state != RUNNING:
            return ""
        names = (step.removeprefix(WAIT) for step in self.steps if step.startswith(WAIT))
        return next((name for name in names if EVENT + name not in self.tagged), "")

    def without_attempts(self) -> Progress:
        """This record before the first attempt of a step."""
        ready = replace(self, error="", is_waiting=False, needs_retry=False, is_retried=False)
        return replace(ready, attempts=0, crashes=0, began_at=0, wake_at=0)


class StoredEvent(msgspec.Struct, frozen=True):
    """The value of an event, in the two forms of a step's result. It is stored in JSON."""

    value: Any
    tagged: bytes  # Empty: JSON does not change the value.
    digest: str  # It tells a repetition from another value: see `saga_digest`.


def events_of(progress: Progress) -> dict[str, StoredEvent]:
    """The events of a run by their names."""
    return {
        key.removeprefix(EVENT): msgspec.json.decode(event, type=StoredEvent)
        for key, event in progress.tagged.items()
        if key.startswith(EVENT)
    }


def checked_event_name(name: str) -> str:
    """Return the name of an event. Raises ValueError."""
    if not isinstance(name, str) or not name:
        raise ValueError(f'the name of an event is a text, such as "payment", not {name!r}')
    return name


def encode(progress: Progress) -> bytes:
    """The JSON of a record."""
    return msgspec.json.encode(progress)


def decode(record: bytes) -> Progress:
    """The record in this JSON. Raises ValueError or msgspec.DecodeError."""
    progress = msgspec.json.decode(record, type=Progress)
    if progress.tagged.get(DATA) == _FENCE:
        del progress.tagged[DATA]
        if _FENCED_DATA in progress.tagged:
            progress.tagged[DATA] = progress.tagged.pop(_FENCED_DATA)
    return progress


def is_finished(record: bytes) -> bool:
    """True if this run is done or undone."""
    with contextlib.suppress(ValueError, msgspec.DecodeError):
        return decode(record).state in (DONE, UNDONE)
    return False


def cancelled(progress: Progress) -> Progress:
    """The record of a run that is to be undone. A step that may be running must end first, and is undone, too.

    A run with an event undoes at least its first step. Otherwise nobody would return a payment that came early.
    """
    if progress.state != RUNNING or progress.failure:
        return progress
    has_early_event = not progress.results and any(key.startswith(EVENT) for key in progress.tagged)
    may_have_begun = progress.began_at or not (progress.steps or seconds_until(progress.wake_at))
    state = RUNNING if may_have_begun or has_early_event else UNDOING
    return replace(progress, state=state, failure=CANCELLED, wake_at=0, **_NOT_WAITING)


def retried(progress: Progress) -> Progress:
    """The record of a run that no longer waits or pauses after an attempt. A `sleep_after` is kept.

    A running attempt may have missed the reason for the request. So if it fails, another one follows at once.
    """
    if progress.is_waiting:
        return replace(progress, crashes=0, **_NOT_WAITING)
    if progress.is_finished or not (progress.attempts or progress.error):  # An undo keeps only its last error.
        return progress
    return replace(progress, wake_at=0, is_retried=True)


def awaiting(progress: Progress, name: str, timeout: float | None) -> Progress:
    """The record of a run that goes on only with this event. If it has the event already, it does not sleep."""
    progress = replace(progress, steps=[*dict.fromkeys([*progress.steps, WAIT + name])])
    if not progress.awaited:
        return progress
    return replace(progress, wake_at=NEVER if timeout is None else time_after(timeout))


def signalled(name: str, event: StoredEvent, progress: Progress) -> Progress:
    """The record with an event. It stays as it is if it has this name, or if no step or not every undo could see it.

    No clock is read: an event wins against its timeout unless a worker has saved that first.
    """
    if progress.state != RUNNING or progress.failure or EVENT + name in progress.tagged:
        return progress
    wake_at = 0 if progress.awaited == name else progress.wake_at
    return replace(progress, tagged=progress.tagged | {EVENT + name: msgspec.json.encode(event)}, wake_at=wake_at)


class RunStatus(msgspec.Struct, frozen=True):
    """The status of one run of a saga."""

    saga: str
    """The name of the saga."""
    id: str
    """The id of the run."""
    state: str
    """One of running, sleeping, waiting, undoing, done, undone. unreadable: another program has written its key."""
    step: str = ""
    """The step that is executed or undone next."""
    error: str = ""
    """The reason why the run waits, or the last error of that step, or else the reason why the run is undone."""
    wakes_at: datetime | None = None
    """The end of its sleep, of its wait for an event, or of the pause after a failed attempt."""
    waits_for: str = ""
    """The name of the event until which it sleeps."""


class RunDetails(RunStatus, frozen=True):
    """The status of one run, with its values. They are plain JSON, so they need none of the program's classes."""

    steps: list[str] = []
    """All steps of the run."""
    attempts: int = 0
    """The attempts of the current step that have begun."""
    failure: str = ""
    """The reason why the run is undone."""
    data: Any = None
    """The run's data."""
    results: dict[str, Any] = {}
    """The results of the steps that are completed and not undone."""
    traceback: str = ""
    """The traceback of `error`, if a step has raised it."""
    started_at: datetime | None = None
    """The time of `run` or `start`. None: a release before 0.5.0 has worked on the run."""
    ended_at: datetime | None = None
    """The time at which it was done or undone."""
    events: dict[str, Any] = {}
    """The values of the events that were sent to it."""


def status_of(record: KeyValue) -> RunStatus:
    """The status of the run with this record."""
    saga, _, run_id = record.key.decode(errors="backslashreplace").removeprefix(RECORDS).partition("/")
    try:
        progress = decode(record.value)
        wakes_at = datetime.fromtimestamp(progress.wake_at / SECOND, UTC) if seconds_until(progress.wake_at) else None
    except (ValueError, OverflowError, OSError, msgspec.DecodeError) as error:
        return RunStatus(saga, run_id, UNREADABLE, error=str(error))
    step = next(reversed(progress.results), "") if progress.state == UNDOING else progress.following
    state = SLEEPING if wakes_at else WAITING if progress.is_waiting else progress.state
    if progress.wake_at == NEVER:
        wakes_at = None
    return RunStatus(saga, run_id, state, step, progress.error or progress.failure, wakes_at, progress.awaited)


def details_of(record: KeyValue) -> RunDetails:
    """The status and the values of the run with this record."""
    status = status_of(record)
    progress = Progress() if status.state == UNREADABLE else decode(record.value)
    details = {name: getattr(progress, name) for name in ("attempts", "failure", "data", "results")}
    details["steps"] = progress.step_names
    details["events"] = {name: event.value for name, event in events_of(progress).items()}
    details["traceback"] = progress.error_traceback if progress.error else progress.failure_traceback
    for name in ("started_at", "ended_at"):
        with contextlib.suppress(ValueError, OverflowError, OSError):
            details[name] = datetime.fromtimestamp(at / SECOND, UTC) if (at := getattr(progress, name)) else None
    return RunDetails(**asdict(status), **details)
