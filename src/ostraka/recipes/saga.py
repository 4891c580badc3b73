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
import itertools
import secrets
from collections.abc import Callable
from functools import partial
from typing import Any, Final, Generic

import msgspec
from msgspec.structs import replace

from ostraka.client import (
    AsyncClient,
    AsyncElection,
    AsyncLock,
    AsyncTransaction,
    Client,
    CreateRevision,
    Delete,
    Get,
    ModRevision,
    Put,
    Transaction,
    Value,
)
from ostraka.client.connections.outcomes import after_effect, is_temporary
from ostraka.errors import (
    ConfigurationError,
    Interrupted,
    NoSpace,
    NotOwner,
    NotSupported,
    OstrakaError,
    OutcomeUnknown,
    TooLarge,
    Undone,
)
from ostraka.recipes.base import (
    MAX_FAILURE_BYTES,
    RETRY_PAUSE,
    backoff,
    error_text,
    seconds_until,
    through_outages,
    time_after,
)
from ostraka.recipes.clients import for_both_clients, own_transaction, unwrapped
from ostraka.recipes.saga_records import (
    DATA,
    DONE,
    RECORDS,
    RUNNING,
    SLEEPING,
    STATES,
    UNDOING,
    UNDONE,
    Progress,
    RecordValues,
    RunStatus,
    decode,
    is_finished,
    status_of,
)
from ostraka.recipes.saga_steps import Action, Data, Impossible, Step, StepDefinition, call, is_async, takes_transaction
from ostraka.recipes.saga_worker import SagaWorker

FIRST_RETRY_PAUSE: Final = 0.1  # Seconds before a failed step is repeated. The pause doubles for each further attempt.
MAX_RETRY_PAUSE: Final = 10.0  # Maximum seconds before an attempt.
FAILURE_ROOM: Final = 2 * MAX_FAILURE_BYTES + 100  # Bytes by which a record must be able to grow, for a failure.

__all__ = ["Action", "Impossible", "Progress", "RunStatus", "Saga", "Step", "StepDefinition"]


class Saga(Generic[Data]):
    """A saga with its steps. Runs of it have ids, and any process with the same steps can continue each of them.

    trip = Saga("trip")

    @trip.step
    async def book_flight(step):
        return await airline.book(step.data["flight"], request_id=step.id)

    @book_flight.undo
    async def cancel_flight(step):
        await airline.cancel(request_id=step.id)

    results = await trip.run(client, "trip-17", {"flight": "LH 400"})

    With a `Client` for threads, call the same methods without `await`.
    """

    def __init__(self, name: str, *, attempts: int = 5, ttl: int = 10, data_type: type[Data] | None = None) -> None:
        """`attempts`: maximum number of attempts of a step, before the saga is undone.

        `ttl`: seconds after the death of a process until another one can continue its runs.
        `data_type`: the type of the runs' data, as an annotation.
        """
        if not name or "/" in name:
            raise ValueError(f"the name of a saga must not be empty, or contain a slash: {name!r}")
        self.name: Final = name
        self._attempts: Final = attempts
        self._ttl: Final = ttl
        self._data_type: Final = Any if data_type is None else data_type
        self._records: Final = f"{RECORDS}{name}/"
        self._steps: Final[dict[str, StepDefinition]] = {}

    def step(self, do: Action[Data]) -> StepDefinition[Data]:
        """Add a step, which is executed after those before it. It returns a value that JSON can represent, or None.

        A function with a second parameter gets a transaction, which commits together with the saga's progress.
        """
        definition: StepDefinition[Data] = StepDefinition(do)
        if not definition.name or definition.name in self._steps:
            raise ValueError(f"each step of the saga {self.name} needs a function with a name of its own")
        self._steps[definition.name] = definition
        return definition

    @for_both_clients
    async def run(self, client: AsyncClient | Client, run_id: str, data: Any = None) -> dict[str, Any]:
        """Run the saga to its end, and return the results of its steps by name.

        If the id was used before, the same run continues, and `data` has no effect. So this call can be repeated.
        Raises Undone if a step has failed and all others were undone. If undoing fails `attempts` times, raises its
        error; a worker tries again. Raises OutcomeUnknown, such as `Interrupted`, if the run has begun and can't go on
        in this process. Raises ConfigurationError, and executes nothing, if the record does not fit the steps.
        """
        self._require_usable(client)
        run = _Run(self, client, run_id)
        async with run.lock:
            if not await run.load():
                await run.save(run.values.first(data))
            await self._advance(run)
        while run.progress.state in (RUNNING, UNDOING):
            with after_effect(f"{run.key} is not finished: run it again, or resume it"):
                await asyncio.sleep(seconds_until(run.progress.wake_at))
                async with run.lock:
                    if not await run.load():
                        raise Interrupted(f"another process has finished and forgotten {run.key}")
                    await self._advance(run)
        if run.progress.state == UNDONE:
            raise Undone(f"the saga {self.name} {run_id} was undone: {run.progress.failure}")
        return run.values.results(run.progress)

    @for_both_clients
    async def start(
        self,
        client: AsyncClient | Client,
        run_id: str,
        data: Any = None,
        *,
        transaction: AsyncTransaction | Transaction | None = None,
    ) -> None:
        """Save a new run for the workers, and don't wait for it. If the id was used before, nothing happens.

        `transaction`: save it when this transaction commits.
        """
        run = _Run(self, client, run_id)
        record = run.encode(run.values.first(data))
        if transaction is None:
            txn = run.client.txn().when(ModRevision(run.key) == 0).then(Put(run.key, record))
            await txn.otherwise(Get(run.key, run.padded_end, keys_only=True)).commit()
        else:
            await run.put_in(own_transaction(run.client, transaction), record)

    @for_both_clients
    async def work(self, client: AsyncClient | Client, *, concurrency: int = 16) -> None:
        """Execute the runs that were started, that wake up, or whose process has died, until the client is closed.

        Any number of processes may call it. `concurrency`: maximum runs at a time in this one. Errors of runs and
        outages are logged. It raises only lasting errors, such as PermissionDenied.
        """
        self._require_usable(client)
        if concurrency < 1:
            raise ValueError(f"concurrency must be 1 or more, not {concurrency!r}")
        inner, resume = unwrapped(client), partial(self._resume, client)
        await through_outages(inner._calls, lambda: SagaWorker(inner, self._records, resume, concurrency).work())

    @for_both_clients
    async def runs(self, client: AsyncClient | Client, state: str = "") -> list[RunStatus]:
        """The runs of this saga in the order of their ids, with their states and last errors. `state`: only these."""
        if state and state not in STATES:
            raise ValueError(f"the state of a run is one of {', '.join(STATES)}, not {state!r}")
        found = (status_of(pair) async for pair in unwrapped(client).scan(prefix=self._records))
        return [each async for each in found if state in ("", each.state)]

    @for_both_clients
    async def resume(self, client: AsyncClient | Client) -> list[str]:
        """Do the present `work` once, one run after the other, and return the ids of these runs.

        Raises an ExceptionGroup with the errors of runs that could not be finished.
        """
        self._require_usable(client)
        continued, errors = [], []
        # All are read first: steps take so long that the revision of the scan could be compacted.
        found = (status_of(pair) async for pair in unwrapped(client).scan(prefix=self._records))
        for run_id in [each.id async for each in found if each.state not in (DONE, UNDONE, SLEEPING)]:
            try:
                if await self._resume(client, run_id):
                    continued.append(run_id)
            except Exception as error:  # noqa: BLE001 - the steps are the user's.
                errors.append(error)
        if errors:
            raise ExceptionGroup(f"{len(errors)} runs of the saga {self.name} are not finished", errors)
        return continued

    @for_both_clients
    async def forget(self, client: AsyncClient | Client, run_id: str) -> None:
        """Delete the record of a finished run. After that, its id begins a new run."""
        client, key = unwrapped(client), f"{self._records}{run_id}"
        found = await client.get(key)
        if found is None:
            return
        if not is_finished(found.value):
            raise ValueError(f"the saga {self.name} {run_id} is not finished: run or resume it first")
        await client.txn().when(ModRevision(key) == found.mod_revision).then(Delete(key)).commit()

    async def _resume(self, client: AsyncClient | Client, run_id: str) -> bool:
        """Continue a run. Returns False if another process has it."""
        run = _Run(self, client, run_id, _LockOrNothing)
        try:
            async with run.lock:
                if await run.load():  # Another process may have finished and forgotten it.
                    await self._advance(run)
        except _Busy:
            return False
        return True

    def _require_usable(self, client: AsyncClient | Client) -> None:
        for each in self._steps.values() if isinstance(client, AsyncClient) else ():
            for act in filter(None, (each.do, each.compensation)):
                if takes_transaction(act) and not is_async(act):
                    raise TypeError(f"the step {each.name} can't await its transaction: add `async`, or use a Client")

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

    async def _advance(self, run: _Run) -> None:
        """Execute or undo steps, until the run is finished or sleeps."""
        self._require_fitting(run)
        with after_effect(f"{run.key} is not finished: run it again, or resume it"):
            while run.progress.state in (RUNNING, UNDOING) and not seconds_until(run.progress.wake_at):
                await (self._go_on if run.progress.state == RUNNING else self._go_back)(run)

    async def _go_on(self, run: _Run) -> None:
        """Execute the next step, or begin to undo the saga."""
        name = self._following(run.progress)
        if not name:
            await run.save(replace(run.progress, state=DONE, wake_at=0))
            return
        do = self._steps[name].do
        try:
            await self._repeat(run, name, do)
        except _Failed as failed:
            has_no_effect = isinstance(failed.error, Impossible) or takes_transaction(do)
            results = run.progress.results | ({} if has_no_effect else {name: None})
            await run.save(replace(run.progress, state=UNDOING, failure=failed.text(name), error="", results=results))

    async def _go_back(self, run: _Run) -> None:
        """Undo the last step that is not undone yet."""
        if not run.progress.results:
            await run.save(replace(run.progress, state=UNDONE, wake_at=0))
            return
        name = next(reversed(run.progress.results))
        try:
            await self._repeat(run, name, self._steps[name].compensation or _nothing)
        except _Failed as failed:
            await run.save_error(failed.text(name))
            raise failed.error from failed.error.__cause__

    def _following(self, progress: Progress) -> str:
        """The name of the next step. Empty: there is none."""
        steps = self._steps if progress.state == RUNNING else ()
        return next((name for name in steps if name not in progress.results), "")

    async def _repeat(self, run: _Run, name: str, act: Callable[..., Any]) -> None:
        """Call a function until it succeeds, and save that. Raises `_Failed` after the last attempt, Interrupted."""
        for attempt in itertools.count(1):
            run.require_lock()
            try:
                return await (run.attempt_in_transaction if takes_transaction(act) else run.attempt)(name, act)
            except _Failed as failed:
                run.require_lock()
                if isinstance(failed.error, Impossible) or failed.is_unsaved or attempt >= self._attempts:
                    raise
                await run.save_error(failed.text(name))
            await run.lock.lost.wait(backoff(FIRST_RETRY_PAUSE, attempt, MAX_RETRY_PAUSE))


async def _nothing(step: Step) -> None:
    """Undo a step that has no function for it."""


class _Busy(Exception):
    """Another process holds the lock of a run."""


class _LockOrNothing(AsyncLock):
    """A lock that raises `_Busy` instead of waiting. Otherwise all workers would wait for the same runs."""

    async def acquire(self, timeout: float | None = None) -> None:
        await self._require_free()  # This saves the writes, unless two workers come at the same time.
        await super().acquire(timeout)

    async def _await_turn(self) -> int:
        await self._require_free()
        return await super()._await_turn()

    async def _require_free(self) -> None:
        owner = await AsyncElection(self._calls, self.name, self._ttl, None).leader()  # Both have the same keys.
        if owner is not None and owner.key != self.key:
            raise _Busy


class _Failed(Exception):
    """An attempt of a step has raised `error`. A step may raise the same errors as the saga itself."""

    def __init__(self, error: Exception, is_unsaved: bool = False) -> None:
        """`is_unsaved`: the step has returned, but can't be saved. This would happen after each attempt."""
        self.error: Final = error
        self.is_unsaved: Final = is_unsaved

    def text(self, step: str) -> str:
        return error_text(self.error, f"{step}: " + "its result or its writes can't be saved: " * self.is_unsaved)


class _Run:
    """One run of a saga in this process. Only the owner of its lock changes its record."""

    def __init__(
        self, saga: Saga, client: AsyncClient | Client, run_id: str, lock: type[AsyncLock] = AsyncLock
    ) -> None:
        self.client: Final = unwrapped(client)
        self.lock: Final = lock(self.client._calls, f"saga-locks/{saga.name}/{run_id}", saga._ttl, None)
        self.key: Final = f"{saga._records}{run_id}"
        # Only the server knows its limit. A request that reads from `key` up to here leaves room for later saves.
        self.padded_end: Final = self.key.encode() + bytes(FAILURE_ROOM + 2 * len(self.lock.name) + 200)
        self.progress = Progress()  # As it is in the database.
        types = {DATA: saga._data_type} | {name: each.result_type for name, each in saga._steps.items()}
        home = next((getattr(each.do, "__module__", "") for each in saga._steps.values()), "")
        self.values: Final = RecordValues(self.key, types, home)
        self._saga: Final = saga
        self._thread: Final = client._thread if isinstance(client, Client) else None
        self._revision = 0  # The revision of the record; 0: there is none yet.

    async def load(self) -> bool:
        """Read the record. Returns False if there is none."""
        found = await self.client.get(self.key)
        if found is not None:
            self._revision, self.progress = found.mod_revision, decode(found.value)
        return found is not None

    # Steps.

    async def attempt(self, name: str, act: Callable[..., Any]) -> None:
        """Call a step's function, and save the progress. Raises `_Failed`, OutcomeUnknown."""
        step = self.new_step(name)
        try:
            result = await call(act, step)
        except Exception as error:  # noqa: BLE001 - the steps are the user's.
            raise _Failed(error) from None
        try:
            await self.save(self.after(name, step, result), step)
        except OutcomeUnknown:
            raise
        except Exception as error:  # noqa: BLE001 - the results are the user's.
            raise _Failed(error, is_unsaved=True) from None

    async def attempt_in_transaction(self, name: str, act: Callable[..., Any]) -> None:
        """As `attempt`, but the function's transaction saves the progress."""
        may_commit = False

        @self.client.transactional
        async def execute(transaction: AsyncTransaction) -> tuple[AsyncTransaction, bytes]:
            nonlocal may_commit
            may_commit = False
            await transaction.require(self.lock)
            step, thread = self.new_step(name), None if is_async(act) else self._thread
            result = await call(act, step, transaction if thread is None else Transaction(transaction, thread))
            for each in step._writes:
                await (transaction.put(each.key, each.value) if isinstance(each, Put) else transaction.delete(each.key))
            record = self.encode(self.after(name, step, result))
            if not await self.put_in(transaction, record):
                raise NotOwner(f"another process has changed {self.key}")
            may_commit = True
            return transaction, record

        self.new_step(name)  # A record that this program can't read is no failure of the step.
        try:
            committed, record = await execute()
        except Exception as error:
            if may_commit and isinstance(error, OutcomeUnknown):
                raise  # The commit needs this lock. So the lock's next owner finds the outcome in the record.
            if may_commit and isinstance(error, NotSupported):
                raise  # An upgrade of the members can end this, so it is no reason to undo the saga.
            raise _Failed(error) from None
        self._revision, self.progress = committed.revision, decode(record)

    def new_step(self, name: str) -> Step:
        results = self.values.results(self.progress)
        result = results.pop(name, None)
        return Step(f"{self.key}/{name}", self.values.value(self.progress, DATA), results, result, self.lock.token)

    def after(self, name: str, step: Step, result: Any) -> Progress:
        """The record after a step, or after its undoing. Raises TypeError or ValueError if it can't be saved."""
        progress = replace(self.progress, error="", wake_at=time_after(step._sleep) if step._sleep else 0)
        if progress.state == RUNNING:
            return self.values.with_value(self.values.with_value(progress, DATA, step.data), name, result)
        results, tagged = (
            {key: each[key] for key in each if key != name} for each in (progress.results, progress.tagged)
        )
        return replace(progress, results=results, tagged=tagged)

    # The record.

    def require_lock(self) -> None:
        if self.lock.lost.is_set():
            raise Interrupted(f"another process continues {self.key}, since the lock is lost: {self.lock.lost.reason}")

    def encode(self, progress: Progress) -> bytes:
        change, following = secrets.token_hex(8), self._saga._following(progress)
        return msgspec.json.encode(replace(progress, change=change, following=following))

    async def put_in(self, transaction: AsyncTransaction, record: bytes) -> bool:
        """Write the record in a transaction. Returns False if another process has written it."""
        end = self.padded_end if self.progress.state == RUNNING else None
        found = (await transaction.range(self.key, end, keys_only=True)).kvs
        is_unchanged = next((each.mod_revision for each in found if each.key == self.key.encode()), 0) == self._revision
        if is_unchanged:
            await transaction.put(self.key, record)
        return is_unchanged

    async def save_error(self, error: str) -> None:
        """Save the error of an attempt, if the record has room for it. In an outage, this waits for the cluster."""
        with contextlib.suppress(TooLarge):
            await self.save(replace(self.progress, error=error))

    async def save(self, progress: Progress, step: Step | None = None) -> None:
        """Write the record and the step's writes in one transaction, if this process still holds the lock.

        Raises Interrupted if the lock is lost: then another process continues the saga.
        """
        value = self.encode(progress)
        txn = self.client.txn().when(
            CreateRevision(self.lock.key) == self.lock.token, ModRevision(self.key) == self._revision
        )
        if progress.state == RUNNING:  # Only the server knows its limit. This leaves room in it for a failure's record.
            txn = txn.when(Value(self.lock.key) != bytes(FAILURE_ROOM))
        txn = txn.then(Put(self.key, value), *(step._writes if step else ()))
        unknown: OutcomeUnknown | None = None
        while True:  # The repetition is safe, since it compares the record's revision.
            try:
                done = await txn.commit()
                found = None if done.succeeded or unknown is None else await self.client.get(self.key)
                break
            except OstrakaError as error:
                if not is_temporary(error) or self.client._calls.endpoints.closed:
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
        self.progress = decode(value)
