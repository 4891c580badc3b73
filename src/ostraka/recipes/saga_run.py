"""The execution of one run in this process: its steps, their attempts, and their undoing."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final, cast

from msgspec.structs import replace

from ostraka.client import AsyncTransaction, Put, Transaction, tracing
from ostraka.client.awaited import as_coroutine_function
from ostraka.client.connections.calls import Calls
from ostraka.client.connections.outcomes import after_effect
from ostraka.client.layers import calls_of, work_of
from ostraka.client.lease import REVOKE_TIMEOUT
from ostraka.client.running_work import Stopped, is_stopping
from ostraka.client.threads import ThreadShare
from ostraka.client.transactional import noting_function
from ostraka.errors import (
    ConfigurationError,
    Interrupted,
    NotExecuted,
    NotOwner,
    NotSupported,
    OstrakaError,
    OutcomeUnknown,
    Refused,
    SelfConflict,
    TooLarge,
)
from ostraka.recipes.base import (
    error_text,
    is_async,
    log,
    once_more_if_cancelled,
    seconds_until,
    time_after,
    traceback_text,
)
from ostraka.recipes.saga_digest import digest_of
from ostraka.recipes.saga_records import DATA, DONE, RECORDS, RUNNING, UNDOING, UNDONE, Progress, awaiting
from ostraka.recipes.saga_steps import Impossible, Step, StepDefinition, takes_transaction
from ostraka.recipes.saga_store import StoredRun
from ostraka.recipes.saga_values import RecordValues
from ostraka.recipes.user_calls import ForwardedCalls, UserCall

MAX_LOCKED_PAUSE: Final = 10.0  # Seconds. In a longer pause between attempts, the run sleeps without its lock.
CRASHED: Final = "its process has ended, or has lost the run's lock"


class Unencodable(Exception):
    """A step has succeeded, but its result or the data can't be encoded. That is no reason to undo the run."""


class _Failed(Exception):
    """An attempt of a step has raised `error`. A step may raise the same errors as the saga itself."""

    def __init__(self, error: Exception, is_unsaved: bool = False) -> None:
        """`is_unsaved`: the step has returned, but can't be saved. This would happen after each attempt."""
        self.error: Final = error
        self.is_unsaved: Final = is_unsaved
        self.is_final: Final = is_unsaved or isinstance(error, Impossible | SelfConflict | Unencodable)

    def text(self, step: str) -> str:
        return error_text(self.error, f"{step}: " + "its result, data or writes can't be saved: " * self.is_unsaved)


class Run:
    """One run of a saga, with the steps of this program. `thread`: that of a `Client`."""

    def __init__(
        self,
        stored: StoredRun,
        steps: Mapping[str, StepDefinition],
        data_type: Any,
        thread: ThreadShare | None,
        is_exact: bool = False,
    ) -> None:
        types = {DATA: data_type} | {name: step.result_type for name, step in steps.items()}
        home = next((getattr(step.do, "__module__", "") for step in steps.values()), "")
        self.values: Final = RecordValues(stored.key, types, home, is_exact)
        self.stored: Final = stored
        self._steps: Final = steps
        self._thread: Final = thread
        self._call: UserCall | None = None  # The last call of a step's function.
        self._is_prepared = False  # True if this process has saved the begin of an attempt that it has not made yet.
        self.cause: Exception | None = None  # The error that has undone the run in this process.

    @property
    def progress(self) -> Progress:
        return self.stored.progress

    def first(self, data: Any) -> Progress:
        """The first record. Raises TypeError or ValueError if the data can't be saved."""
        first, trace = self.values.first(data), tracing.saved_context()
        return self._with_steps(replace(first, started_at=time_after(0), trace=trace, data_digest=digest_of(data)))

    def require_same(self, data: Any) -> None:
        """Raise Refused if the loaded run has begun with other data. None stands for that data."""
        if data is not None and self.progress.data_digest and self.progress.data_digest != digest_of(data):
            raise Refused(
                f"{self.stored.key} has begun with other data, so this call did nothing: "
                "give new work a new id, or omit the data to continue that run"
            )

    async def begin(self, data: Any) -> None:
        """Save the first record, unless another process is faster."""
        if await self.stored.save(self._prepared(self.first(data)), has_grown=True):
            self._note_saved()
        else:
            self.require_same(data)

    # The lock.

    async def with_lock(self, work: Callable[[bool], Awaitable[None]], may_wait: bool = True) -> None:
        """Hold the lock during some work. After a cancellation, it stays held until the step's function has ended.

        The work learns if the run has a record, which is then loaded. Raises Busy unless it `may_wait`.
        """
        has_lock = False

        async def hold() -> None:
            nonlocal has_lock
            try:
                has_record = await self.stored.lock_and_load(may_wait)
                has_lock, self._is_prepared = True, False
                await work(has_record)
            finally:
                calls = calls_of(self.stored.client)
                if self.stored.lock.lease is not None and calls.open:  # With a closed client, the lock expires.
                    await once_more_if_cancelled(partial(asyncio.wait, [calls.in_background(self._release())]))

        try:
            await work_of(self.stored.client).run(hold(), lambda: self._call is not None and self._call.is_in_thread)
        except Stopped:
            if not has_lock:
                raise NotExecuted("this client is closed") from None
            raise Interrupted(f"this client stops, so another process must continue {self.stored.key}") from None

    async def _release(self) -> None:
        with contextlib.suppress(OstrakaError, TimeoutError):
            async with asyncio.timeout(REVOKE_TIMEOUT):
                await self.stored.return_attempt()
        await self.stored.lock.release()  # A loss is no error here, since each write has compared the token.

    # The order of the steps.

    async def advance(self, suspects: asyncio.Lock | None = None) -> None:
        """Execute or undo steps, until the run is finished or sleeps. Raises ConfigurationError if it must wait.

        `suspects`: a worker's lock for last attempts after crashes. A step that kills its process interrupts other
        runs, too. If they began together again, they would all fail with it.
        """
        while self.stored.lock.is_held and not self.progress.is_finished:  # A write may have released the lock.
            if is_stopping():
                raise asyncio.CancelledError
            completed = self.progress if self._is_prepared else await self._require_fitting()
            if seconds_until(self.progress.wake_at):
                return
            with after_effect(f"{self.stored.key} is not finished: run it again, or resume it"):
                await self._go_on(completed, suspects)

    async def _go_on(self, progress: Progress, suspects: asyncio.Lock | None) -> None:
        """Make one attempt, or change the run's state."""
        name, is_running = self._next_step(progress), progress.state == RUNNING
        is_prepared, self._is_prepared = self._is_prepared, False
        if is_running and progress.failure:
            await self._save(self._undoing(name, progress.failure))
        elif event := progress.awaited:  # Its sleep has ended. If the event is saved first, this save fails.
            failure = f"{next(reversed(progress.results))}: the event {event} did not arrive before its timeout"
            await self._save(self._undoing("", failure))
        elif is_prepared:
            await self._attempt(name, self._steps[name].do)
        elif not name:
            now = time_after(0)
            await self._save(replace(progress.without_attempts(), state=DONE if is_running else UNDONE, ended_at=now))
        elif is_running and progress.crashes and not self._steps[name].limits.allows_attempt(progress):
            await self._save(self._undoing(name, f"{name}: {CRASHED}, in attempt {progress.attempts}"))
        elif (act := self._steps[name].do if is_running else self._steps[name].compensation) is None:
            await self._save(_without_result(progress.without_attempts(), name))
        else:
            begun = _begun(progress)
            is_suspect = progress.crashes and not self._steps[name].limits.allows_attempt(begun)
            async with suspects if suspects and is_suspect else contextlib.nullcontext():
                if await self._save(begun):  # The attempt may kill the process.
                    await self._attempt(name, act)

    def _next_step(self, progress: Progress) -> str:
        """The name of the step to execute or undo. Empty: there is none."""
        if progress.state == RUNNING:
            return next((name for name in self._steps if name not in progress.results), "")
        return next(reversed(progress.results), "")

    def _undoing(self, name: str, failure: str, is_impossible: bool = False, traceback: str = "") -> Progress:
        """The record with which the undoing begins, after attempts of this step."""
        has_no_effect = not name or is_impossible or takes_transaction(self._steps[name].do)
        results = self.progress.results | ({} if has_no_effect else {name: None})
        undoing = replace(self.progress.without_attempts(), state=UNDOING, results=results)
        return undoing if undoing.failure else replace(undoing, failure=failure, failure_traceback=traceback)

    # Runs of other versions.

    async def _require_fitting(self) -> Progress:
        """The record for the next attempt. If this program must leave the run alone, the record gets the reason."""
        progress = self.progress
        try:
            if blocker := self._blocker(progress):
                raise ConfigurationError(f"{self.stored.key} {blocker}")
            completed = self.values.completed(progress)
        except ConfigurationError as error:
            if not progress.is_waiting and not seconds_until(progress.wake_at):
                with contextlib.suppress(OstrakaError):
                    await self.stored.save(replace(progress, is_waiting=True, error=error_text(error)))
            raise
        return replace(completed, is_waiting=False, error="") if progress.is_waiting else completed

    def _blocker(self, progress: Progress) -> str:
        """The reason why the steps of this program can't finish the run. Empty: they can."""
        steps, is_running = self._steps, progress.state == RUNNING
        begun = [*progress.results, *filter(None, [progress.following] * is_running)]
        if not (begun == [*steps][: len(begun)] if is_running else steps.keys() >= set(begun)):
            return (
                f"has begun the steps {', '.join(begun)}, but this saga has {', '.join(steps)}: "
                "finish the run with its former steps, and give a changed saga another name"
            )
        if is_running:
            needed = [] if progress.failure else progress.step_names
            missing = [f"the step {name}" for name in needed if name not in steps]
        else:
            missing = [
                f"the undo of {name}" for name in begun if name in progress.undos and not steps[name].compensation
            ]
        if missing:
            return f"needs {' and '.join(missing)}, which this program lacks: finish it with a version that has more"
        if progress.needs_retry:
            return f"waits after {progress.error}. Mend the step and `retry` the run, or `cancel` it"
        is_undo_crashing = not is_running and begun and progress.crashes >= steps[begun[-1]].limits.crashes
        if is_undo_crashing and not progress.is_retried:
            return f"can't undo {begun[-1]}: {CRASHED}, {progress.crashes} times. Mend the undo, and `retry` the run"
        return ""

    def _with_steps(self, progress: Progress) -> Progress:
        """The record with the steps of this program. Its earlier steps may count on its later ones."""
        undos = [name for name, step in self._steps.items() if step.compensation]
        return replace(
            progress,
            following=self._next_step(progress) if progress.state == RUNNING else "",
            steps=[*dict.fromkeys([*self._steps, *progress.steps])],
            undos=[*dict.fromkeys([*undos, *progress.undos])],
        )

    async def _save(self, progress: Progress) -> bool:
        """Save a record without a new result. Errors are left out if there is no space. See `StoredRun.save`."""
        try:
            return await self.stored.save(self._with_steps(progress))
        except TooLarge:
            return await self.stored.save(
                self._with_steps(replace(progress, error="", error_traceback="", failure_traceback=""))
            )

    # Attempts.

    def _prepared(self, progress: Progress) -> Progress:
        """The record with the begin of the next step, if that follows at once. So a step needs only one request."""
        follows = progress.state == RUNNING and progress.following and not (progress.wake_at or is_stopping())
        return _begun(progress) if follows else progress

    def _note_saved(self) -> None:
        """Call this after a result of `_prepared` is saved."""
        self._is_prepared = self.progress.attempts > 0

    async def _attempt(self, name: str, act: Callable[..., Any]) -> None:
        """Make an attempt whose begin is saved."""
        self.stored.require_lock()
        progress, saga = self.progress, self.stored.key.removeprefix(RECORDS).partition("/")[0]
        verb = "step" if progress.state == RUNNING else "undo"
        attributes: dict[str, str | int] = {"ostraka.saga": saga, "ostraka.step": name}
        attributes["ostraka.attempt"] = progress.attempts
        with tracing.span(f"{verb} {saga}.{name}", "INTERNAL", attributes, progress.trace) as span:
            try:
                return await (self._execute_in_transaction if takes_transaction(act) else self._execute)(name, act)
            except _Failed as error:
                failed = error
                span.fail(type(failed.error))
        level = logging.INFO if isinstance(failed.error, Impossible) else logging.WARNING  # That is a step's decision.
        what = f"attempt {progress.attempts} of the {verb} {name} of {self.stored.key}"
        log.log(level, "%s has failed", what, exc_info=failed.error)
        while not await self._after_failure(name, failed):
            continue

    async def _after_failure(self, name: str, failed: _Failed) -> bool:
        """Pause, or begin to undo the run. Raises the error of an undo after its last attempt.

        Returns False if another process has edited the record meanwhile. That may change the decision.
        """
        self.stored.require_lock()
        limits, error = self._steps[name].limits, failed.text(name)
        progress = replace(self.progress, crashes=0, error=error, error_traceback=traceback_text(failed.error))
        if not failed.is_final and limits.allows_attempt(progress):
            pause = limits.pause(progress)
            if pause > MAX_LOCKED_PAUSE:
                return await self._save(replace(progress, wake_at=time_after(pause)))
            if is_saved := await self._save(progress):
                await self.stored.pause(pause)
            return is_saved
        if isinstance(failed.error, Unencodable) and not progress.failure:  # Workers would repeat it without end.
            must_wait = not progress.is_retried
            return await self._save(replace(progress, is_waiting=must_wait, needs_retry=must_wait))
        if progress.state == RUNNING:
            is_impossible = isinstance(failed.error, Impossible)
            is_saved = await self._save(self._undoing(name, error, is_impossible, progress.error_traceback))
            self.cause = failed.error if self.progress.failure == error else None
            return is_saved
        if progress.is_retried:
            return await self._save(progress)
        if await self._save(replace(progress.without_attempts(), error=error)):
            raise failed.error from failed.error.__cause__
        return False

    async def _execute(self, name: str, act: Callable[..., Any]) -> None:
        """Call a step's function, and save the progress. Raises `_Failed`, OutcomeUnknown."""
        step, has_grown = self._new_step(name), self.progress.state == RUNNING
        try:
            result = await self._call_function(name, act, step)
        except Exception as error:  # noqa: BLE001 - the steps are the user's.
            raise _Failed(error) from None
        try:
            while not await self.stored.save(
                _with_end(self._after(name, step, result, self.progress)), step._writes, has_grown
            ):
                continue  # The run was cancelled meanwhile. The step's undo needs its result.
            self._note_saved()
        except OutcomeUnknown:
            raise
        except Exception as error:  # noqa: BLE001 - the results are the user's.
            raise _Failed(error, is_unsaved=True) from None

    async def _execute_in_transaction(self, name: str, act: Callable[..., Any]) -> None:
        """As `_execute`, but the function's transaction saves the progress."""
        may_commit, stored = False, self.stored
        self.values.events(self.progress)  # One may have come during the last step. An unknown class fails no step.

        @stored.client.transactional
        async def execute(transaction: AsyncTransaction) -> tuple[AsyncTransaction, Progress]:
            nonlocal may_commit
            may_commit = False
            await transaction.require(stored.lock)
            step = self._new_step(name)
            result = await self._call_with_transaction(name, act, step, transaction)
            for write in step._writes:
                await (
                    transaction.put(write.key, write.value) if isinstance(write, Put) else transaction.delete(write.key)
                )
            if (progress := await stored.put_in(transaction, partial(self._after, name, step, result))) is None:
                raise NotOwner(f"another process has changed {stored.key}")
            may_commit = True
            return transaction, progress

        try:
            committed, progress = await execute()
        except Exception as error:
            if may_commit and isinstance(error, OutcomeUnknown) and not isinstance(error, SelfConflict):
                raise  # The commit needs this lock. So the lock's next owner finds the outcome in the record.
            if may_commit and isinstance(error, NotSupported):
                raise  # An upgrade of the members can end this, so it is no reason to undo the saga.
            raise _Failed(error) from None
        stored.revision, stored.progress = committed.revision, progress
        self._note_saved()

    async def _call_with_transaction(
        self, name: str, act: Callable[..., Any], step: Step, transaction: AsyncTransaction
    ) -> Any:
        calls = transaction._calls
        noted = noting_function(calls, act)
        act = as_coroutine_function(noted) if is_async(act) else noted
        if self._thread is None:
            return await self._call_function(name, act, step, transaction)
        if not is_async(act):
            return await self._call_function(name, act, step, Transaction(transaction, self._thread))
        transaction._calls = cast(Calls, ForwardedCalls(calls))
        try:
            return await self._call_function(name, act, step, transaction)
        finally:
            transaction._calls = calls

    async def _call_function(self, name: str, act: Callable[..., Any], step: Step, *more: object) -> Any:
        thread = None if self._thread is None else self._thread.thread
        self._call = UserCall(calls_of(self.stored.client), thread, step.id, step.cancelled)
        return await self._call.result(act, (step, *more), self.stored.lock.lease, self._steps[name].limits.timeout)

    def _new_step(self, name: str) -> Step:
        progress, stored = self.progress, self.stored
        data, results = self.values.value(progress, DATA), self.values.results(progress)
        result, is_undo = results.pop(name, None), progress.state == UNDOING
        request_id, events = f"{stored.key}/{name}", self.values.events(progress)
        return Step(request_id, data, results, result, stored.lock.token, progress.attempts, is_undo, events)

    def _after(self, name: str, step: Step, result: Any, before: Progress) -> Progress:
        """The record after a step, or after its undoing. Raises Unencodable."""
        progress = replace(before.without_attempts(), wake_at=time_after(step._sleep) if step._sleep else 0)
        if progress.state == UNDOING:
            return _without_result(progress, name)
        try:
            progress = self.values.with_value(self.values.with_value(progress, DATA, step.data), name, result)
            for changed in (DATA, name):
                self.values.value(progress, changed)  # The next step must be able to read them.
        except Exception as error:  # Serializers and validators are the user's.
            raise Unencodable(error_text(error)) from error
        if progress.failure:
            progress = replace(progress, state=UNDOING, wake_at=0)
        elif step._awaited:
            progress = awaiting(progress, step._awaited, step._wait_timeout)
        return self._prepared(self._with_steps(progress))


def _begun(progress: Progress) -> Progress:
    """The record with the begin of an attempt, which counts as a crash until its end is saved."""
    due = replace(progress, wake_at=0, is_retried=False, began_at=progress.began_at or time_after(0))
    return replace(due, attempts=progress.attempts + 1, crashes=progress.crashes + 1)


def _with_end(progress: Progress) -> Progress:
    """The record after a step. If nothing follows, the run is done, and needs no further write."""
    if progress.state != RUNNING or progress.following or progress.wake_at:
        return progress
    return replace(progress, state=DONE, ended_at=time_after(0))


def _without_result(progress: Progress, name: str) -> Progress:
    results, tagged = (
        {key: mapping[key] for key in mapping if key != name} for mapping in (progress.results, progress.tagged)
    )
    return replace(progress, results=results, tagged=tagged)
