"""The record of one run in the database, with its lock.

The owner of the lock writes the record. Others may only cancel or retry the run, or add an event. The owner notices
that at its next write, and decides again.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from ostraka.client import (
    AsyncClient,
    AsyncTransaction,
    CreateRevision,
    Delete,
    Get,
    KeyValue,
    ModRevision,
    Put,
    RangeResult,
    Txn,
    TxnResult,
    Value,
)
from ostraka.client.connections.outcomes import after_effect, is_temporary
from ostraka.client.layers import calls_of, is_closed
from ostraka.client.locks import wait_for_any, wait_for_event
from ostraka.client.ttl_leases import write_with_ttls
from ostraka.errors import (
    Interrupted,
    KeyNotFound,
    LeaseNotFound,
    NoSpace,
    OstrakaError,
    OutcomeUnknown,
    Refused,
    TooLarge,
    TooManyOperations,
)
from ostraka.recipes.base import (
    MAX_FAILURE_BYTES,
    RESTART_PAUSE,
    RETRY_PAUSE,
    commit,
    once_more_if_cancelled,
    seconds_until,
)
from ostraka.recipes.saga_lock import RunLock
from ostraka.recipes.saga_records import RECORDS, RUNNING, Progress, decode, encode
from ostraka.transport import clocks

FAILURE_HEADROOM: Final = 2 * MAX_FAILURE_BYTES + 200  # Bytes by which a record must be able to grow, for a failure.
MIN_WATCHED_PAUSE: Final = 1.0  # Seconds. A shorter pause is not worth the requests of a watch.
MIN_RELEASING_SLEEP: Final = 1.0  # Seconds. A shorter sleep may end during its write, and then the owner goes on.


class StoredRun:
    """The reads and writes of one record."""

    def __init__(self, client: AsyncClient, key: str, lock: RunLock, keep_finished: int | None = None) -> None:
        """`keep_finished`: the TTL of a finished record."""
        self._keep_finished: Final = keep_finished
        self.client: Final = client
        self.key: Final = key
        self.lock: Final = lock
        self.progress = Progress()  # As it is in the database.
        self.revision = 0  # The revision of the record; 0: there is none yet.
        self._own_changes: Final[set[str]] = set()  # The `change` of each record that this process has sent.
        # Only the server knows its limit. A request that reads from `key` up to here leaves headroom for later saves.
        self._padded_end: Final = key.encode() + bytes(FAILURE_HEADROOM + 2 * len(lock.name) + 200)

    async def lock_and_load(self, may_wait: bool) -> bool:
        """Take the lock, and read the record. Returns False if there is none. See `RunLock.acquire`."""
        pair = await self.lock.acquire(self.key, may_wait)
        if pair is not None:
            self._note(pair)
        return pair is not None

    async def create(self, progress: Progress) -> None:
        """Write the first record without the lock, unless there is one. Then that one is loaded."""
        txn = self.client.txn().when(ModRevision(self.key) == 0).then(Put(self.key, encode(self._changed(progress))))
        for response in (await txn.otherwise(Get(self.key, self._padded_end)).commit()).responses:
            if isinstance(response, RangeResult):
                self._note(response.kvs[0])

    async def create_in(self, transaction: AsyncTransaction, progress: Progress) -> None:
        """As `create`, in a transaction."""
        if (pair := await transaction.get(self.key)) is None:
            await self.put_in(transaction, lambda _: progress)
        else:
            self._note(pair)

    def _note(self, pair: KeyValue) -> None:
        self.revision, self.progress = pair.mod_revision, decode(pair.value)

    async def edit(self, change: Callable[[Progress], Progress], has_grown: bool = False) -> Progress:
        """Apply a function without the lock, until it changes nothing. Returns the record. Raises KeyNotFound.

        `has_grown`: the record must leave headroom for a failure.
        """
        is_doubtful = False
        while True:
            with after_effect(f"{self.key} may have been changed") if is_doubtful else contextlib.nullcontext():
                self._note_for_edit(await self.client.get(self.key))
                if (changed := change(self.progress)) == self.progress:
                    return changed
                txn = Txn().when(ModRevision(self.key) == self.revision).then(Put(self.key, encode(changed)))
                if has_grown:
                    txn = txn.when(Value(self.key) != self._padded_end)
                done, was_repeated = await commit(self.client, txn)
            if done.succeeded:
                return changed
            is_doubtful |= was_repeated

    async def edit_in(self, transaction: AsyncTransaction, change: Callable[[Progress], Progress]) -> Progress:
        """As `edit` with `has_grown`, in a transaction."""
        pairs = (await transaction.range(self.key, self._padded_end)).kvs
        self._note_for_edit(next((pair for pair in pairs if pair.key == self.key.encode()), None))
        if (changed := change(self.progress)) != self.progress:
            await transaction.put(self.key, encode(changed))
        return changed

    def _note_for_edit(self, pair: KeyValue | None) -> None:
        if pair is None:
            raise KeyNotFound(f"there is no run {self.key}: `ostraka saga` lists the runs")
        try:
            self._note(pair)
        except (ValueError, msgspec.DecodeError) as error:
            raise Refused(f"{self.key} is not the record of a run, and was not changed: {error}") from None

    async def sleep(self) -> None:
        """Wait until the run wakes up, or until its record changes, as after an event or a cancellation."""
        if seconds := seconds_until(self.progress.wake_at):
            await wait_for_any(clocks.sleep(seconds), self._await_change())

    async def pause(self, seconds: float) -> None:
        """Wait between two attempts, until the lock is lost or the record changes."""
        if seconds < MIN_WATCHED_PAUSE:
            await self.lock.lost.wait(seconds)
        else:
            await wait_for_any(self.lock.lost.wait(seconds), self._await_change())

    async def _await_change(self) -> None:
        while not is_closed(self.client):
            try:
                listing = await self.client.range(self.key, keys_only=True)
                if [pair.mod_revision for pair in listing.kvs] != [self.revision]:
                    return
                await wait_for_event(calls_of(self.client), listing.revision, self.key, puts=True)
            except OstrakaError:  # The outage may end before the sleep does.
                await clocks.sleep(RESTART_PAUSE)

    def require_lock(self) -> None:
        if self.lock.lost.is_set():
            raise Interrupted(f"another process continues {self.key}, since the lock is lost: {self.lock.lost.reason}")

    async def put_in(self, transaction: AsyncTransaction, change: Callable[[Progress], Progress]) -> Progress | None:
        """Change the record in a transaction, and return it. None: the run was cancelled, or has another owner."""
        current = self.progress
        end = self._padded_end if current.state == RUNNING else None
        pairs = (await transaction.range(self.key, end, keys_only=True)).kvs
        if next((pair.mod_revision for pair in pairs if pair.key == self.key.encode()), 0) != self.revision:
            if (edited := await transaction.get(self.key)) is None:
                return None
            current = decode(edited.value)
            if current.change != self.progress.change or current.failure != self.progress.failure:
                return None
        await transaction.put(self.key, record := encode(self._changed(change(current))))
        return decode(record)

    async def save(self, progress: Progress, writes: Sequence[Put | Delete] = (), has_grown: bool = False) -> bool:
        """Write the record and a step's writes in one transaction. `has_grown`: it must leave headroom for a failure.

        It also releases the lock if the run is finished, or begins a long sleep.
        Returns False, and loads the record instead, if the run was started or edited meanwhile.
        Raises Interrupted if the lock is lost: then another process continues the saga.
        """
        return await once_more_if_cancelled(partial(self._write, self._changed(progress), writes, has_grown))

    async def return_attempt(self) -> None:
        """Take back an attempt that this process has begun and not ended: a deploy must not use up attempts.

        A cancelled commit may still be on its way. Then either this write stops it, or this write finds its record.
        """
        while (last := self.progress).change in self._own_changes and last.crashes and not last.is_waiting:
            await self._write(self._changed(replace(last, attempts=last.attempts - 1, crashes=0)), (), False)

    def _changed(self, progress: Progress) -> Progress:
        self._own_changes.add(change := secrets.token_hex(8))
        return replace(progress, change=change)

    async def _write(self, progress: Progress, writes: Sequence[Put | Delete], has_grown: bool) -> bool:
        value = encode(progress)
        txn = self.client.txn().when(
            CreateRevision(self.lock.key) == self.lock.token, ModRevision(self.key) == self.revision
        )
        if has_grown:  # Only the server knows its limit.
            txn = txn.when(Value(self.lock.key) != bytes(FAILURE_HEADROOM))
        ttl = self._keep_finished if progress.is_finished else None
        is_last = progress.is_finished or seconds_until(progress.wake_at) > MIN_RELEASING_SLEEP

        async def commit_with(leases: Mapping[int, int]) -> TxnResult:
            saving = txn.then(Put(self.key, value, leases.get(ttl or 0, 0)), *writes)
            if is_last:
                with contextlib.suppress(TooLarge, TooManyOperations):  # The step's writes leave no space for it.
                    if (released := await saving.then(Delete(self.lock.key)).commit()).succeeded:
                        self.lock.note_released()
                    return released
            return await saving.commit()

        unknown: OutcomeUnknown | None = None
        while True:  # The repetition is safe, since it compares the record's revision.
            try:
                # Runs that end at about the same time share a lease, since each lease needs the servers' memory.
                shared = {ttl: [RECORDS.encode()]} if ttl else {}
                done = await (write_with_ttls(calls_of(self.client), shared, commit_with) if ttl else commit_with({}))
                pair = None if done.succeeded else await self.client.get(self.key)
                break
            except OstrakaError as error:
                # The lease of a finished record may expire before a slow write arrives. That must not undo the run.
                may_repeat = is_temporary(error) or isinstance(error, LeaseNotFound)
                if not may_repeat or is_closed(self.client):
                    raise error if unknown is None or isinstance(error, NoSpace) else unknown from None
                unknown = error if isinstance(error, OutcomeUnknown) else unknown
            self.require_lock()
            await clocks.sleep(RETRY_PAUSE)
        if done.succeeded:
            self.revision, self.progress = done.revision, decode(value)
            return True
        if pair is not None and pair.mod_revision != self.revision:
            stored = decode(pair.value)
            is_saved = stored.change == progress.change  # An attempt with an unknown outcome was executed.
            is_edited = stored.change == self.progress.change if self.revision else unknown is None
            if is_edited or stored.change in self._own_changes:
                self.revision, self.progress = pair.mod_revision, stored
                if is_saved and is_last:  # That attempt has released the lock, too.
                    self.lock.is_held = False
                return is_saved
        written = "this step may have been written" if unknown else "nothing of this step was written"
        raise Interrupted(f"another process continues {self.key}: {written}")
