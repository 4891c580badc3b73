"""Sagas: sequences of steps in several systems, in which each step can be undone.

Each step takes effect at once. If a later one fails, the completed steps are undone, the last one first. A record in
the database has the saga's progress. If the process dies, another one continues from there.

Follows:  Garcia-Molina and Salem, "Sagas", SIGMOD '87, with backward recovery.
Departs:  a step that has failed is undone, too, since another system may have executed it. It is repeated first.
Evidence: tests/client/test_saga.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import secrets
from collections.abc import Callable
from typing import Any, Final, get_type_hints

import msgspec

from ostraka.client import AsyncClient, AsyncLock, CreateRevision, Delete, ModRevision, Put, Value
from ostraka.client.outcomes import after_effect, is_temporary
from ostraka.errors import ConfigurationError, Interrupted, NoSpace, OstrakaError, OutcomeUnknown, Undone
from ostraka.model.shapes import Shape
from ostraka.model.tagged import decode_tagged, encode_tagged
from ostraka.recipes.base import RETRY_PAUSE

FIRST_RETRY_PAUSE: Final = 0.1  # Seconds before a failed step is repeated. The pause doubles for each further attempt.
MAX_RETRY_PAUSE: Final = 10.0  # Maximum seconds before an attempt.
MAX_FAILURE_BYTES: Final = 1000  # Maximum length of the reason in a record. JSON's escapes may double it.

_DATA: Final = ""  # The name of the saga's data among the results. No step has it.

RUNNING, UNDOING, DONE, UNDONE = "running", "undoing", "done", "undone"


class Impossible(Exception):
    """A step can never succeed, and none of its attempts has had an effect. Steps raise this error.

    The step is neither repeated nor undone. The steps before it are undone.
    """


class Step:
    """One execution of a step, or of its undoing."""

    def __init__(self, request_id: str, data: Any, results: dict[str, Any], result: Any, token: int) -> None:
        self.id: Final = request_id
        """The request id, the same in each repetition. Other systems need it to execute the request only once."""
        self.data: Final = data
        """The saga's data, as given to `run`."""
        self.results: Final = results
        """The results of the completed steps, by their names."""
        self.result: Final = result
        """The result of a step that is undone. None: the step has failed, and may have been executed in part."""
        self.token: Final = token
        """The fencing token, which increases when another process continues the saga. Systems can refuse lower ones."""
        self._writes: Final[list[Put | Delete]] = []

    def put(self, key: str | bytes, value: str | bytes) -> None:
        """Set a key when this step is completed. This happens exactly once, together with the saga's progress."""
        self._writes.append(Put(key, value))

    def delete(self, key: str | bytes) -> None:
        """Delete a key when this step is completed: see `put`."""
        self._writes.append(Delete(key))


Action = Callable[[Step], Any]
"""A coroutine function, or an ordinary function, which runs in a thread."""


class StepDefinition:
    """A step of a saga, made by `Saga.step`."""

    def __init__(self, do: Action) -> None:
        self.name: Final[str] = getattr(do, "__name__", "")
        self.do: Final = _checked(do)
        self.compensation: Action | None = None

    def undo(self, compensation: Action) -> Action:
        """Register the function that undoes this step. It must also work if the step has done nothing."""
        self.compensation = _checked(compensation)
        return compensation

    @property
    def result_type(self) -> Any:
        """The annotation of the result."""
        with contextlib.suppress(NameError, TypeError):  # For example, it is imported only for type checkers.
            return get_type_hints(self.do, include_extras=True).get("return", Any)
        return Any


class Progress(msgspec.Struct):
    """The record of a saga in the database, in JSON."""

    state: str = RUNNING
    data: Any = None
    results: dict[str, Any] = {}  # The steps that are completed and not undone, in their order.
    failure: str = ""  # The reason why the saga is undone.
    change: str = ""  # A random id of the last change. It shows if a change with an unknown outcome was executed.
    following: str = ""  # The step that may have begun. Empty: none, or an older client has written the record.
    tagged: dict[str, bytes] = {}  # The data and results that JSON would change, with their types: see `model.tagged`.


class Saga:
    """A saga with its steps. Runs of it have ids, and any process with the same steps can continue each of them.

    trip = Saga("trip")

    @trip.step
    async def book_flight(step):
        return await airline.book(step.data["flight"], request_id=step.id)

    @book_flight.undo
    async def cancel_flight(step):
        await airline.cancel(request_id=step.id)

    results = await trip.run(client, "trip-17", {"flight": "LH 400"})
    """

    def __init__(self, name: str, *, attempts: int = 5, ttl: int = 10, data_type: Any = Any) -> None:
        """`attempts`: maximum number of attempts of a step, before the saga is undone.

        `ttl`: seconds after the death of a process until another one can continue its runs.
        `data_type`: the type of the runs' data, as an annotation.
        """
        if not name or "/" in name:
            raise ValueError(f"the name of a saga must not be empty, or contain a slash: {name!r}")
        self.name: Final = name
        self._attempts: Final = attempts
        self._ttl: Final = ttl
        self._data_type: Final = data_type
        self._steps: Final[dict[str, StepDefinition]] = {}

    def step(self, do: Action) -> StepDefinition:
        """Add a step, which is executed after those before it. It returns a value that JSON can represent, or None."""
        definition = StepDefinition(do)
        if not definition.name or definition.name in self._steps:
            raise ValueError(f"each step of the saga {self.name} needs a function with a name of its own")
        self._steps[definition.name] = definition
        return definition

    async def run(self, client: AsyncClient, run_id: str, data: Any = None) -> dict[str, Any]:
        """Run the saga to its end, and return the results of its steps by name.

        If the id was used before, the same run continues, and `data` has no effect. So this call can be repeated.
        Raises Undone if a step has failed and all others were undone. If undoing fails `attempts` times, raises its
        error; `resume` tries again. Raises OutcomeUnknown, such as `Interrupted`, if the run has begun and can't go on
        in this process. Raises ConfigurationError, and executes nothing, if the record does not fit the steps.
        """
        return await self._run(client, run_id, data)

    async def _run(self, client: AsyncClient, run_id: str, data: Any = None, begins: bool = True) -> dict[str, Any]:
        """Run the saga as `run` does. `begins`: begin a run that has no record; otherwise, do nothing for it."""
        async with client.lock(f"saga-locks/{self.name}/{run_id}", ttl=self._ttl) as lock:
            run = _Run(self, client, lock, f"sagas/{self.name}/{run_id}")
            if not await run.load():
                if not begins:
                    return {}
                await run.begin(data)
            self._require_fitting(run)
            with after_effect(f"the saga {self.name} {run_id} is not finished: run it again, or resume it"):
                while run.progress.state == RUNNING:
                    await self._go_on(run)
                while run.progress.state == UNDOING:
                    await self._go_back(run)
        progress = run.progress
        if progress.state == UNDONE:
            raise Undone(f"the saga {self.name} {run_id} was undone: {progress.failure}")
        return run.results()

    def _require_fitting(self, run: _Run) -> None:
        """Raise ConfigurationError unless this saga begins with the steps that an unfinished run has begun."""
        progress = run.progress
        begun = [*progress.results, *filter(None, [progress.following])]
        if progress.state == RUNNING:
            fits = begun == [*self._steps][: len(begun)]
        else:
            fits = progress.state != UNDOING or self._steps.keys() >= progress.results.keys()
        if not fits:
            raise ConfigurationError(
                f"{run.key} has begun the steps {', '.join(begun)}, but this saga has {', '.join(self._steps)}: "
                "finish the run with its former steps, and give a changed saga another name"
            )

    async def resume(self, client: AsyncClient) -> list[str]:
        """Continue all unfinished runs whose process has died, and return their ids.

        Call it at the start of a process and then regularly. Raises an ExceptionGroup with the errors of runs that
        could not be finished.
        """
        prefix, locks = f"sagas/{self.name}/", f"saga-locks/{self.name}/"
        continued, errors = [], []
        # All are read first: steps take so long that the revision of the scan could be compacted.
        for key in [pair.key async for pair in client.scan(prefix=prefix) if not _is_finished(pair.value)]:
            try:
                run_id = key.decode().removeprefix(prefix)
                if await client.election(locks + run_id).leader() is None:  # A lock has the keys of an election.
                    continued.append(run_id)
                    # Since the scan, another process may have finished and forgotten this run.
                    await self._run(client, run_id, begins=False)
            except Undone:
                pass
            except Exception as error:  # noqa: BLE001 - the steps are the user's.
                errors.append(error)
        if errors:
            raise ExceptionGroup(f"{len(errors)} runs of the saga {self.name} are not finished", errors)
        return continued

    async def forget(self, client: AsyncClient, run_id: str) -> None:
        """Delete the record of a finished run. After that, its id begins a new run."""
        key = f"sagas/{self.name}/{run_id}"
        found = await client.get(key)
        if found is None:
            return
        if not _is_finished(found.value):
            raise ValueError(f"the saga {self.name} {run_id} is not finished: run or resume it first")
        await client.txn().when(ModRevision(key) == found.mod_revision).then(Delete(key)).commit()

    async def _go_on(self, run: _Run) -> None:
        """Execute the next step, or begin to undo the saga."""
        progress = run.progress
        name = self._following(progress)
        if not name:
            await run.save(msgspec.structs.replace(progress, state=DONE))
            return
        try:
            step, result = await self._repeat(run, name, self._steps[name].do)
        except _Failed as failed:
            await run.fail(name, failed.error)
            return
        try:
            await run.save(run.with_value(run.with_value(progress, _DATA, step.data), name, result), step)
        except OutcomeUnknown:
            raise
        except Exception as error:  # noqa: BLE001 - it would fail again after each execution of the step.
            await run.fail(name, error, "its result or its writes can't be saved: ")

    async def _go_back(self, run: _Run) -> None:
        """Undo the last step that is not undone yet."""
        progress = run.progress
        if not progress.results:
            await run.save(msgspec.structs.replace(progress, state=UNDONE))
            return
        name = next(reversed(progress.results))
        step, compensation = None, self._steps[name].compensation
        if compensation is not None:
            try:
                step, _ = await self._repeat(run, name, compensation)
            except _Failed as failed:
                raise failed.error from failed.error.__cause__
        results, tagged = (
            {key: each[key] for key in each if key != name} for each in (progress.results, progress.tagged)
        )
        await run.save(msgspec.structs.replace(progress, results=results, tagged=tagged), step)

    def _following(self, progress: Progress) -> str:
        """The name of the next step. Empty: there is none."""
        steps = self._steps if progress.state == RUNNING else ()
        return next((name for name in steps if name not in progress.results), "")

    async def _repeat(self, run: _Run, name: str, act: Action) -> tuple[Step, Any]:
        """Call a function until it succeeds. Raises `_Failed` after the last attempt, and Interrupted."""
        attempt = 1
        while True:
            run.require_lock()
            step = run.new_step(name)
            try:
                return step, await _call(act, step)
            except Exception as error:  # noqa: BLE001 - the steps are the user's.
                if isinstance(error, Impossible) or attempt >= self._attempts:
                    run.require_lock()
                    raise _Failed(error) from None
            await run.lock.lost.wait(min(FIRST_RETRY_PAUSE * 2 ** min(attempt - 1, 64), MAX_RETRY_PAUSE))
            attempt += 1


class _Failed(Exception):
    """The last attempt of a step has raised `error`. A step may raise the same errors as the saga itself."""

    def __init__(self, error: Exception) -> None:
        self.error: Final = error


class _Run:
    """One run of a saga in this process, which holds its lock."""

    def __init__(self, saga: Saga, client: AsyncClient, lock: AsyncLock, key: str) -> None:
        self.lock: Final = lock
        self.key: Final = key
        self.progress = Progress()  # As it is in the database.
        self._saga: Final = saga
        self._client: Final = client
        self._revision = 0  # The revision of the record; 0: there is none yet.
        self._types: Final = {_DATA: saga._data_type} | {name: each.result_type for name, each in saga._steps.items()}
        self._home: Final[str] = next((getattr(each.do, "__module__", "") for each in saga._steps.values()), "")

    async def load(self) -> bool:
        """Read the record. Returns False if there is none."""
        found = await self._client.get(self.key)
        if found is not None:
            self._revision, self.progress = found.mod_revision, _decode(found.value)
        return found is not None

    async def begin(self, data: Any) -> None:
        """Write the first record. Raises TypeError or ValueError if the data can't be saved."""
        if self._types[_DATA] is not Any:
            data = msgspec.json.decode(msgspec.json.encode(data), type=self._types[_DATA])
        await self.save(self.with_value(self.progress, _DATA, data))

    # Data and results. Steps get them only from the record, so a first run sees the same as a resumed one.

    def with_value(self, progress: Progress, name: str, value: Any) -> Progress:
        """A record with this result or data. Raises TypeError or ValueError if JSON can't represent it."""
        shape = Shape(value)
        plain = msgspec.json.decode(msgspec.json.encode(value))
        tagged = {key: each for key, each in progress.tagged.items() if key != name}
        if not shape.is_restored(value, self._typed(name, plain)):
            with contextlib.suppress(TypeError):  # Its class can't be named. Then all steps get the value of JSON.
                tagged[name] = encode_tagged(value, self._home)
        changed = {"data": plain} if name == _DATA else {"results": progress.results | {name: plain}}
        return msgspec.structs.replace(progress, tagged=tagged, **changed)

    def results(self) -> dict[str, Any]:
        return {name: self._value(name) for name in self.progress.results}

    def new_step(self, name: str) -> Step:
        results = self.results()
        result = results.pop(name, None)
        return Step(f"{self.key}/{name}", self._value(_DATA), results, result, self.lock.token)

    def _value(self, name: str) -> Any:
        """A new copy of a result or of the data. Raises ConfigurationError."""
        progress = self.progress
        if name not in progress.tagged:
            return self._typed(name, progress.data if name == _DATA else progress.results[name])
        try:
            return decode_tagged(progress.tagged[name], self._home)
        except TypeError as error:
            raise ConfigurationError(f"{self.key} can't be read: {error}") from None

    def _typed(self, name: str, plain: Any) -> Any:
        """A copy of a value of JSON, with its declared type if it fits that. The result of a failed step does not."""
        encoded = msgspec.json.encode(plain)
        try:
            return msgspec.json.decode(encoded, type=self._types.get(name, Any))
        except (TypeError, msgspec.ValidationError):
            return msgspec.json.decode(encoded)

    # The record.

    def require_lock(self) -> None:
        if self.lock.lost.is_set():
            raise Interrupted(f"another process continues {self.key}, since the lock is lost: {self.lock.lost.reason}")

    async def fail(self, name: str, error: Exception, prefix: str = "") -> None:
        """Begin to undo the saga, because this step has failed."""
        text = f"{name}: {prefix}{type(error).__name__}: {error}"[:MAX_FAILURE_BYTES]
        text = "".join(each if each.isprintable() else " " for each in text)
        failure = text.encode()[:MAX_FAILURE_BYTES].decode(errors="ignore")
        results = self.progress.results | ({} if isinstance(error, Impossible) else {name: None})
        await self.save(msgspec.structs.replace(self.progress, state=UNDOING, failure=failure, results=results))

    async def save(self, progress: Progress, step: Step | None = None) -> None:
        """Write the record and the step's writes in one transaction, if this process still holds the lock.

        Raises Interrupted if the lock is lost: then another process continues the saga.
        """
        change, following = secrets.token_hex(8), self._saga._following(progress)
        value = msgspec.json.encode(msgspec.structs.replace(progress, change=change, following=following))
        txn = self._client.txn().when(
            CreateRevision(self.lock.key) == self.lock.token, ModRevision(self.key) == self._revision
        )
        if progress.state == RUNNING:  # Only the server knows its limit. This leaves room in it for a failure's record.
            txn = txn.when(Value(self.lock.key) != bytes(2 * MAX_FAILURE_BYTES + 100))
        txn = txn.then(Put(self.key, value), *(step._writes if step else ()))
        unknown: OutcomeUnknown | None = None
        while True:  # The repetition is safe, since it compares the record's revision.
            try:
                done = await txn.commit()
                found = None if done.succeeded or unknown is None else await self._client.get(self.key)
                break
            except OstrakaError as error:
                if not is_temporary(error) or self._client._calls.endpoints.closed:
                    raise error if unknown is None or isinstance(error, NoSpace) else unknown from None
                unknown = error if isinstance(error, OutcomeUnknown) else unknown
            self.require_lock()
            await asyncio.sleep(RETRY_PAUSE)
        if done.succeeded:
            self._revision = done.revision
        elif found is not None and found.value == value:  # An attempt with an unknown outcome was executed.
            self._revision = found.mod_revision
        else:
            written = "this step may have been written" if unknown else "nothing of this step was written"
            raise Interrupted(f"another process continues {self.key}: {written}")
        self.progress = _decode(value)


def _checked(act: Action) -> Action:
    if inspect.isgeneratorfunction(act) or inspect.isasyncgenfunction(act):
        raise TypeError(f"{act.__name__} would never be executed, because it has `yield`: return the result")
    return act


async def _call(act: Action, step: Step) -> Any:
    """Call a step's function. An ordinary one runs in a thread, because the event loop must renew the lock."""
    is_async = inspect.iscoroutinefunction(act) or inspect.iscoroutinefunction(inspect.unwrap(act))
    result = act(step) if is_async else await asyncio.to_thread(_in_thread, act, step)
    return await result if inspect.isawaitable(result) else result


def _in_thread(act: Action, step: Step) -> Any:
    try:
        return act(step)
    except StopIteration as error:  # A future can't hold this exception, and would never end.
        raise RuntimeError("the step has raised StopIteration") from error


def _is_finished(record: bytes) -> bool:
    with contextlib.suppress(msgspec.DecodeError):
        return _decode(record).state in (DONE, UNDONE)
    return False


_decode: Final[Callable[[bytes], Progress]] = msgspec.json.Decoder(Progress).decode
