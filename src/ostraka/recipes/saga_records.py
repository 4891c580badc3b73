"""The records of the runs of sagas: their format, their data and results, and their status for people."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from ostraka.client import KeyValue, typed_json
from ostraka.errors import ConfigurationError
from ostraka.model.ids import SECOND
from ostraka.model.shapes import Shape
from ostraka.model.tagged import decode_tagged, encode_tagged
from ostraka.recipes.base import seconds_until

RECORDS: Final = "sagas/"  # The key of a record continues with the saga's name, a slash, and the run's id.
DATA: Final = ""  # The name of the saga's data among the results. No step has it.

RUNNING, UNDOING, DONE, UNDONE = "running", "undoing", "done", "undone"
SLEEPING, UNREADABLE = "sleeping", "unreadable"  # Only a `RunStatus` has these states.
STATES: Final = (RUNNING, SLEEPING, UNDOING, DONE, UNDONE, UNREADABLE)


class Progress(msgspec.Struct):
    """The record of a saga in the database, in JSON."""

    state: str = RUNNING
    data: Any = None
    results: dict[str, Any] = {}  # The steps that are completed and not undone, in their order.
    failure: str = ""  # The reason why the saga is undone.
    change: str = ""  # A random id of the last change. It shows if a change with an unknown outcome was executed.
    following: str = ""  # The step that may have begun. Empty: none, or an older client has written the record.
    tagged: dict[str, bytes] = {}  # The data and results that JSON would change, with their types: see `model.tagged`.
    error: str = ""  # The error of the present step's last attempt.
    wake_at: int = 0  # The run sleeps until this time, in nanoseconds since 1970.


decode: Final[Callable[[bytes], Progress]] = msgspec.json.Decoder(Progress).decode


def is_finished(record: bytes) -> bool:
    """True if this run is done or undone."""
    with contextlib.suppress(ValueError, msgspec.DecodeError):
        return decode(record).state in (DONE, UNDONE)
    return False


class RunStatus(msgspec.Struct, frozen=True):
    """The status of one run of a saga."""

    saga: str
    """The name of the saga."""
    id: str
    """The id of the run."""
    state: str
    """running, sleeping, undoing, done or undone. unreadable: another program has written its key."""
    step: str = ""
    """The step that is executed or undone next."""
    error: str = ""
    """The last error of that step, or else the reason why the run is undone."""
    wakes_at: datetime | None = None
    """The end of its sleep."""


def status_of(record: KeyValue) -> RunStatus:
    """The status of the run with this record."""
    saga, _, run_id = record.key.decode(errors="backslashreplace").removeprefix(RECORDS).partition("/")
    try:
        progress = decode(record.value)
        wakes_at = datetime.fromtimestamp(progress.wake_at / SECOND, UTC) if seconds_until(progress.wake_at) else None
    except (ValueError, OverflowError, OSError, msgspec.DecodeError) as error:
        return RunStatus(saga, run_id, UNREADABLE, error=str(error))
    step = next(reversed(progress.results), "") if progress.state == UNDOING else progress.following
    state = SLEEPING if wakes_at else progress.state
    return RunStatus(saga, run_id, state, step, progress.error or progress.failure, wakes_at)


class RecordValues:
    """The data and results in a record. Steps get them only from there, so a resumed run sees the same as a first."""

    def __init__(self, key: str, types: dict[str, Any], home: str) -> None:
        """`types`: the annotations of the data and of each result. `home`: the module of the steps."""
        self._key: Final = key
        self._types: Final = types
        self._home: Final = home

    def first(self, data: Any) -> Progress:
        """The first record of a run. Raises TypeError or ValueError if the data can't be saved."""
        if self._types[DATA] is not Any:
            given, data = data, typed_json.decode(typed_json.encode(data), self._types[DATA])
            typed_json.require_kept(given, data)
        return self.with_value(Progress(), DATA, data)

    def with_value(self, progress: Progress, name: str, value: Any) -> Progress:
        """A record with this result or data. Raises TypeError or ValueError if JSON can't represent it."""
        shape = Shape(value)
        plain = msgspec.json.decode(typed_json.encode(value))
        tagged = {key: each for key, each in progress.tagged.items() if key != name}
        if not shape.is_restored(value, restored := self._typed(name, plain)):
            try:
                tagged[name] = encode_tagged(value, self._home)
            except TypeError:  # Its class can't be named. Then all steps get the value of JSON.
                if name == DATA:
                    restored = self._decode(DATA, plain)  # A step may have changed the data so that it does not fit.
                if lost := _models(shape) - _models(Shape(restored)):
                    raise TypeError(f"declare {min(lost)} with data_type=, or annotate the step's result") from None
                typed_json.require_kept(value, restored)
        changed = {"data": plain} if name == DATA else {"results": progress.results | {name: plain}}
        return msgspec.structs.replace(progress, tagged=tagged, **changed)

    def results(self, progress: Progress) -> dict[str, Any]:
        """New copies of all results."""
        return {name: self.value(progress, name) for name in progress.results}

    def value(self, progress: Progress, name: str) -> Any:
        """A new copy of a result or of the data. Raises ConfigurationError."""
        if name not in progress.tagged:
            return self._data(progress) if name == DATA else self._typed(name, progress.results[name])
        try:
            return decode_tagged(progress.tagged[name], self._home)
        except TypeError as error:
            raise ConfigurationError(f"{self._key} can't be read: {error}") from None

    def _data(self, progress: Progress) -> Any:
        try:
            return self._decode(DATA, progress.data)
        except (ValueError, msgspec.ValidationError) as error:  # With a dict, the steps would fail, and undo the run.
            raise ConfigurationError(f"{self._key} does not fit data_type; new fields need defaults: {error}") from None

    def _typed(self, name: str, plain: Any) -> Any:
        """A copy of a value of JSON, with its declared type if it fits that. The result of a failed step does not."""
        try:
            return self._decode(name, plain)
        except (TypeError, ValueError, msgspec.ValidationError):
            return msgspec.json.decode(msgspec.json.encode(plain))

    def _decode(self, name: str, plain: Any) -> Any:
        return typed_json.decode(msgspec.json.encode(plain), self._types.get(name, Any))


def _models(shape: Shape) -> set[str]:
    """The names of pydantic's models in a value."""
    return {kind.__name__ for level in shape.types for kind in level if typed_json.is_model(kind)}
