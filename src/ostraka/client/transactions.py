"""Interactive transactions. The client keeps their state, and the servers keep none.

All reads see the snapshot of the first one. The client keeps the writes until the end. Then it sends them in one
request, with all keys and ranges that were read. The cluster commits the transaction only if these are unchanged since
the snapshot.

This module begins and ends a transaction. `transaction_view` has its reads and writes, and `attempts` its retries.

Follows:  the service `ostraka.v1.Transactions` in api/protocols/keyspaces.proto.
Evidence: tests/client/transactions/test_transactions.py, which compares random transactions with a dict.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from contextlib import nullcontext, suppress
from typing import Any, Concatenate, Final, ParamSpec, Protocol, Self, TypeVar

from ostraka.api import etcd
from ostraka.client import outside_writes
from ostraka.client.attempts import Attempts
from ostraka.client.awaited import awaited_in, cancelled_tasks, waiting_task
from ostraka.client.commit_sessions import CommitSessions
from ostraka.client.connections.calls import Calls
from ostraka.client.connections.inline import to_loop
from ostraka.client.connections.outcomes import SIZE_ADVICE
from ostraka.client.durations import Seconds
from ostraka.client.kv import RANGE, AsyncBasicKV
from ostraka.client.lease import check_ttl
from ostraka.client.operations import Key, as_bytes
from ostraka.client.own_writes import Write, add_to_value
from ostraka.client.savepoints import Savepoint
from ostraka.client.tracing import NO_SPAN
from ostraka.client.transaction_view import TransactionView
from ostraka.client.ttl_leases import write_with_ttls
from ostraka.errors import (
    Conflict,
    LeaseNotFound,
    NotExecuted,
    NotOwner,
    NotSupported,
    OstrakaError,
    OutcomeUnknown,
    Refused,
    SelfConflict,
    TooLarge,
)

RESERVE: Final = "/ostraka.v1.Transactions/Reserve"
MANY_DELETIONS: Final = 1000  # Deleted keys from which the advice for a too large commit is to delete in parts.
MAX_OWN_CONFLICTS: Final = 4  # Maximum executions that each conflict with another write of their own.
RESERVE_AFTER: Final = 4  # Conflicts after which a reservation in a sharded keyspace also locks its keys.
MAX_HOT_KEYS: Final = 1024  # A client that knows more hot keys forgets them all.

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class Ownership(Protocol):
    """A lock or a leadership: its key, and the create revision of that key."""

    @property
    def key(self) -> bytes: ...
    @property
    def token(self) -> int: ...


class Layer(Protocol):
    """The state that a layer keeps for one transaction: see `row_transaction`."""

    @property
    def afterwards(self) -> Mapping[bytes, Any]:
        """Writes that follow a successful end, by key. Each has a coroutine method `store`."""


_awaited: Final = awaited_in(lambda transaction, _: transaction)
_awaited_read: Final = awaited_in(lambda transaction, _: transaction, is_read=True)


class AsyncTransaction(TransactionView):
    """A transaction, created by `AsyncClient.transaction`. It reads one snapshot, and its own writes.

    It commits at the end of `async with`. An exception in the block discards it.

    Raises Conflict if another transaction has changed what this one has read: nothing was written, so run it again.
    Raises OutcomeUnknown only if no member could tell the outcome before the client's timeout.
    Raises Refused, and writes nothing, if a write or a `require` has not ended, or if another task waits for a read.
    """

    put = _awaited(AsyncBasicKV.put)
    delete = _awaited(AsyncBasicKV.delete)
    get = _awaited_read(AsyncBasicKV.get)
    get_prefix = _awaited_read(AsyncBasicKV.get_prefix)
    range = _awaited_read(AsyncBasicKV.range)
    _read_page = _awaited_read(TransactionView._read_page)

    def __init__(self, calls: Calls, attempts: Attempts, sessions: CommitSessions | None = None) -> None:
        super().__init__(calls)
        self._is_sharded = calls.is_sharded  # At the port of a keyspace, only a refused commit shows it.
        self._sessions: Final = sessions or CommitSessions(calls)
        self._attempts: Final = attempts
        self._reservation = 0  # The number of the reservation; 0: none.
        self._expected: Final[list[tuple[Any, list[Savepoint]]]] = []  # See `_expect`.
        self._readers: Final[dict[Any, asyncio.Task[Any] | None]] = {}  # The reads among them, and their callers.
        self._layers: Final[dict[str, Layer]] = {}
        self._outside_writes: Final = outside_writes.OutsideWrites(calls)
        self._span = NO_SPAN
        self.revision = 0
        """The revision of the transaction's writes, after its commit. 0: it has written nothing."""

    def _after_fork(self) -> None:
        super()._after_fork()
        self._reservation = 0  # Only the parent commits it.

    def _choose_snapshot(self, revision: int) -> None:
        super()._choose_snapshot(revision)
        self._attempts.first_revision = self._attempts.first_revision or revision

    async def __aenter__(self) -> Self:
        if self._open is not None:
            raise NotExecuted("a transaction can be used only once: create a new one with transaction()")
        self._open = True
        granted, self._attempts.granted = self._attempts.granted, None
        if (last := self._attempts.last_commit) is not None and self._attempts.failed:
            granted = await self._reserve(last.revision, last.reads, [write.key for write in last.writes])
        if granted is not None:
            self._snapshot, self._reservation = granted.header.revision, granted.reservation
            self._granted = {pair.key: pair for pair in granted.kvs}
        self._span = self._calls.span("Transaction")
        self._span.activate()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *exception: object) -> None:
        """Commit, unless the block has raised an exception."""
        try:
            await self._leave(kind)
        except BaseException as error:
            kind = type(error)
            raise
        finally:
            self._span.__exit__(kind)

    def _discard(self) -> None:
        """Refuse further use, in the thread that has left the block. An interrupt may have skipped `__aexit__`."""
        self._open = False
        self._span.deactivate()

    async def _leave(self, kind: type[BaseException] | None) -> None:
        if (self._layers and self._final_writes()) or self._sessions.slots.has(self._attempts):
            await to_loop()  # After the commit, a move could fail with the claim that nothing was executed.
        if kind is None:
            self._check_open()
        keeps_reservation = False
        try:
            refusal = await self._final_refusal() if kind is None else None
            self._open = False
            await self._end(kind if refusal is None else Refused)
        except Conflict:
            self._refuse_own_conflict()
            keeps_reservation = True  # Others wait for it, so its next attempt must not queue behind them.
            raise
        finally:
            self._open = False
            self._expected.clear()
            self._readers.clear()
            final_writes = self._final_writes() if self._layers and kind is None else []
            self._layers.clear()  # They refer to this object, and the cycle would keep both in memory.
            if not keeps_reservation:
                self._sessions.slots.release(self._attempts)
        if refusal is not None:
            raise Refused(f"the transaction wrote nothing, since {refusal}")
        # An error must not hide a commit. Later readers try these writes again.
        with suppress(OstrakaError) if self.revision else nullcontext():
            for write in final_writes:
                await write.store()

    def _final_writes(self) -> list[Any]:
        return [write for layer in self._layers.values() for write in layer.afterwards.values()]

    def _expect(self, call: Coroutine[Any, Any, Any], is_read: bool = False) -> None:
        """Commit only if this call has ended by then, or is a read for which no other task waits.

        A caller without a loop is blocking, so it waits anyway.
        """
        if self._open and asyncio._get_running_loop() is not None:
            self._expected.append((call, self._savepoints.current()))
            if is_read:
                self._readers[call] = asyncio.current_task()

    async def _final_refusal(self) -> str | None:
        """As `_refusal`, but cancelled calls end first: `Task.cancel` only begins that."""
        if any(call.cr_frame for call, _ in self._expected):
            await to_loop()  # Their tasks are there.
        refusal = self._refusal()
        if refusal is not None and (tasks := cancelled_tasks(call for call, _ in self._expected if call.cr_frame)):
            await asyncio.wait(tasks, timeout=self._calls.timeout)
            return self._refusal()
        return refusal

    def _refusal(self) -> str | None:
        """The reason why a commit would have only a part of the program's writes and checks."""
        reads = {}
        for call, savepoints in self._expected:
            if call.cr_frame is not None and not any(savepoint.has_failed for savepoint in savepoints):
                if call not in self._readers:
                    return f"its call of {call.__name__}() has not ended: await each call before the transaction ends"
                reads[call] = self._readers[call]
        if reads and (task := waiting_task(reads)) is not None:
            name = getattr(task.get_coro(), "__name__", "a coroutine")
            return f"the task of {name}() still waits for a read, and may write next: await or cancel that task"
        if self._savepoints.has_failed_writes:
            return (
                "a transactional function has raised an error in it, and its writes can't be separated from the calls "
                "of other tasks or threads: let them take turns, or don't catch the error"
            )
        return None

    def _refuse_own_conflict(self) -> None:
        """Raise SelfConflict if the function keeps causing its conflict, so that a retry would only repeat its writes.

        One conflict proves nothing: a function that creates a missing key finds it in its next execution.
        """
        if not (spoiled := self._outside_writes.conflicting(self._snapshot, self._reads)):
            return
        earlier = self._attempts.own_conflicts
        again = [key for start, key in spoiled.items() if any(start in conflicts for conflicts in earlier)]
        if again or len(earlier) == MAX_OWN_CONFLICTS:
            key, *_ = again or spoiled.values()
            raise SelfConflict(
                f"the function read the key {key[:64]!r} in its transaction, and changed it outside of it. The "
                f"transaction wrote nothing, but the other writes of {self._attempts.failed + 1} executions remain. "
                "Make all writes with the transaction, and pass it to other transactional functions"
            ) from None
        earlier.append(set(spoiled))

    async def _end(self, kind: type[BaseException] | None) -> None:
        if kind is None and self._writes:
            await self._commit()
        elif self._reservation and (kind is None or issubclass(kind, Exception)):  # A cancelled task must end at once.
            with suppress(OstrakaError):  # Then the reservation expires.
                empty = etcd.CommitRequest(request=self._attempts.request, reservation=self._reservation)
                await self._sessions.commit(empty)

    @_awaited
    async def add(self, key: Key, amount: int, *, ttl: Seconds | None = None) -> None:
        """Add to the whole number that a key has as decimal text. A missing key counts as 0, and a lease stays.

        `ttl`: the key is deleted after these seconds, unless it has a TTL or a lease already. This reads the key.

        In the default keyspace, this causes no conflict, unless the transaction also reads the key. This call or the
        commit raises Refused if the value is no such number, or if the sum needs more than 64 bits.
        """
        self._check_open()
        if type(amount) is not int:
            raise TypeError(f"add() takes a whole number, not {amount!r}")
        if ttl is not None:
            ttl = check_ttl(ttl)
        name = as_bytes(key)
        last = self._writes.get(name, Write(None, amount=0))
        if last.amount is None:
            self._store(name, last._replace(value=add_to_value(name, last.value, amount)))
        else:
            self._store(name, Write(b"", amount=int(add_to_value(name, None, last.amount + amount))))
        if ttl is not None:
            await self._compute_sums([name], None)
            if not ((write := self._writes[name]).lease or write.ttl):
                self._store(name, write._replace(ttl=ttl))

    @_awaited
    async def require(self, held: Ownership) -> None:
        """Commit only if this lock or leadership is still held then. Acquire it before, in the same keyspace.

        Raises NotOwner if it is lost. After a later loss, the commit raises Conflict.
        """
        pair = await self.get(held.key) if held.key else None
        if pair is None or pair.create_revision != held.token:
            raise NotOwner(f"the lock or leadership {held.key!r} is lost, or was not acquired before the transaction")

    async def _reserve(self, snapshot: int, reads: Any, writes: list[bytes]) -> Any:
        """Wait for the keys of an attempt with this snapshot. Returns the `ReserveResponse`."""
        await to_loop()
        attempts, hot_keys = self._attempts, self._sessions.hot_keys
        await self._sessions.slots.acquire(attempts)
        request = etcd.ReserveRequest(
            first_revision=attempts.first_revision,
            request=attempts.request,
            reads=reads,
            writes=writes,
            without_locks=attempts.failed < RESERVE_AFTER,
        )
        try:
            granted = await self._calls.unary(RESERVE, request, writes=False)
        except (NotExecuted, OutcomeUnknown):  # The attempt goes on. It may have a reservation, which its commit ends.
            granted = etcd.ReserveResponse(reservation=0 if self._is_sharded else 1)
        if len(hot_keys) > MAX_HOT_KEYS:
            hot_keys.clear()
        hot_keys.difference_update(read.key for read in reads)
        hot_keys.update(pair.key for pair in granted.kvs if pair.mod_revision > snapshot)
        return granted

    def _read_ranges(self) -> list[Any]:
        return [etcd.KeyRange(key=key, range_end=end) for key, end in self._reads]

    async def _reserve_hot_keys(self) -> None:
        """Wait in order before the first commit, since it would probably fail, or make the holder's commit fail."""
        granted = await self._reserve(self._snapshot, self._read_ranges(), list(self._writes))
        self._reservation = granted.reservation
        for pair in granted.kvs:
            if pair.mod_revision > self._snapshot:
                self._attempts.granted = granted
                raise Conflict(f"the key {pair.key[:64]!r} was changed after this transaction had read it")

    async def _commit(self) -> None:
        if self._is_sharded:  # The groups of a sharded keyspace can't add.
            await self._compute_sums(list(self._writes), None)
        is_hot = any(key in self._sessions.hot_keys for key, _ in self._reads)
        if is_hot and self._attempts.is_retried and not self._attempts.failed:
            await self._reserve_hot_keys()
        keys_by_ttl: dict[int, list[bytes]] = {}
        for key, write in self._writes.items():
            if write.ttl:
                keys_by_ttl.setdefault(write.ttl, []).append(key)
        try:
            self.revision = await write_with_ttls(self._calls, keys_by_ttl, self._send_commit)
        except LeaseNotFound:
            await self._check_kept_leases()
            raise
        except NotSupported:
            if all(write.amount is None for write in self._writes.values()):
                raise
            self._is_sharded = True
            await self._commit()
        else:
            outside_writes.record(self._calls, self._writes, self.revision)

    async def _check_kept_leases(self) -> None:
        """Raise Conflict if a key that keeps its lease has expired. A sharded keyspace checks leases before reads."""
        for lease, key in {write.lease: key for key, write in self._writes.items() if write.keeps_lease}.items():
            response = await self._calls.unary(RANGE, etcd.RangeRequest(key=key, keys_only=True), writes=False)
            if not response.kvs or response.kvs[0].lease != lease:
                raise Conflict(f"the key {key[:64]!r} has expired after this transaction had read it") from None

    async def _send_commit(self, leases: Mapping[int, int]) -> int:
        """Commit, and return the revision. `leases`: one for each TTL."""
        self._attempts.last_commit = request = etcd.CommitRequest(
            revision=self._snapshot,
            first_revision=self._attempts.first_revision,
            request=self._attempts.request,
            reads=self._read_ranges(),  # Only now: an unfinished read may have replaced an `add` by a read and a put.
            writes=[
                etcd.Write(
                    key=key,
                    value=value or b"",
                    delete=value is None,
                    lease=leases[ttl] if ttl else lease,
                    add=amount is not None,
                    amount=amount or 0,
                )
                for key, (value, lease, ttl, amount, _) in self._writes.items()
            ],
            reservation=self._reservation,
        )
        try:
            return int((await self._sessions.commit(request)).header.revision)
        except Refused as error:
            if isinstance(error.__cause__, OutcomeUnknown):
                raise error.__cause__ from None  # This call was refused, but an earlier one may have been executed.
            deletions = sum(write.delete for write in request.writes)
            if isinstance(error, TooLarge) and deletions >= max(MANY_DELETIONS, len(request.writes) // 2):
                cause = str(error).removesuffix(f": {SIZE_ADVICE}")
                raise TooLarge(
                    f"{cause}: the transaction deletes {deletions} keys, and wrote nothing. Mark their parent row as "
                    "deleted, then delete them in parts outside of the transaction, as with "
                    "items.where(owner=…).delete(), and the parent last"
                ) from None
            raise


AsyncFunction = Callable[Concatenate[AsyncTransaction, Arguments], Coroutine[Any, Any, Result]]
"""A function for `AsyncClient.transactional`."""
AsyncMethod = Callable[Concatenate[Any, AsyncTransaction, Arguments], Coroutine[Any, Any, Result]]
