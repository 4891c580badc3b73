"""Interactive transactions. The client keeps their state, and the servers keep none.

All reads see the snapshot of the first one. The client keeps the writes until the end. Then it sends them in one
request, with all keys and ranges that were read. The cluster commits the transaction only if these are unchanged since
the snapshot.

Follows:  the service `ostraka.v1.Transactions` in api/protocols/keyspaces.proto.
Evidence: tests/client/transactions/test_transactions.py, which compares random transactions with a dict.
"""

from __future__ import annotations

import asyncio
import copy
import random
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from operator import attrgetter
from typing import Any, Concatenate, Final, NamedTuple, ParamSpec, Protocol, Self, TypeVar

from ostraka.api import etcd
from ostraka.api.mapped_ranges import mapped_pairs, mapping_metadata
from ostraka.client import outside_writes
from ostraka.client.awaited import awaited_in, cancelled_tasks, waiting_task
from ostraka.client.connections import forks
from ostraka.client.connections.calls import UNCOUNTED, Calls, secrets
from ostraka.client.connections.inline import is_inline, to_loop
from ostraka.client.durations import Seconds
from ostraka.client.kv import COMMIT, DELETE, RANGE, TXN, AsyncBasicKV, AsyncScan
from ostraka.client.lease import check_ttl
from ostraka.client.levels import Level
from ostraka.client.operations import LAST_KEY, Key, as_bytes
from ostraka.client.results import KeyValue, Order, SortBy, key_value
from ostraka.client.savepoints import Savepoint, Savepoints
from ostraka.client.session import REQUEST_WINDOW, SessionPool
from ostraka.client.tracing import NO_SPAN
from ostraka.client.ttl_leases import write_with_ttls
from ostraka.client.write_queue import WriteQueue
from ostraka.errors import (
    Compacted,
    Conflict,
    FutureRevision,
    KeyNotFound,
    LeaseNotFound,
    NotExecuted,
    NotOwner,
    NotSupported,
    OstrakaError,
    OutcomeUnknown,
    Overloaded,
    Refused,
    SelfConflict,
)
from ostraka.model.decimal_text import add_to_text

RESERVE: Final = "/ostraka.v1.Transactions/Reserve"
UNCOMMITTED: Final = (1 << 62) - 1
"""The revision of a transaction's own writes in its reads, until it commits. It is greater than all others."""

MAX_ATTEMPTS: Final = 50  # Maximum number of executions of a function with `transactional`.
MAX_OWN_CONFLICTS: Final = 4  # Maximum executions that each conflict with another write of their own.
RESERVE_AFTER: Final = 4  # Conflicts after which a reservation in a sharded keyspace also locks its keys.
FIRST_RETRY_PAUSE: Final = 0.005  # Maximum seconds of a pause, if reservations fail. It doubles with each conflict.
MAX_RETRY_PAUSE: Final = 0.25  # Maximum seconds before any execution.
MAX_RESERVING: Final = 16  # Transactions of one client that await or hold a reservation.
SLOT_TIMEOUT: Final = 4.0  # Seconds after which members have ended a reservation: two to await it, and two to hold it.
MAX_RUNNING_COMMITS: Final = REQUEST_WINDOW  # More would only wait at the members, while their timeouts run.
MAX_HOT_KEYS: Final = 1024  # A client that knows more hot keys forgets them all.

MAX_CONCURRENT_READS: Final = 1000
"""Maximum number of concurrent requests for one query whose range contains keys that the transaction has written."""

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")

_SORT_FIELDS: Final[dict[int, str]] = {
    SortBy.KEY: "key",
    SortBy.VERSION: "version",
    SortBy.CREATE_REVISION: "create_revision",
    SortBy.MOD_REVISION: "mod_revision",
    SortBy.VALUE: "value",
}


class SnapshotCompacted(Compacted, Conflict):
    """A compaction has removed a transaction's snapshot. As after any conflict, another attempt may succeed."""


class Attempts:
    """The attempts of one transaction. They share their age and a request id, so the cluster commits only one."""

    def __init__(self, is_retried: bool = False) -> None:
        self.is_retried: Final = is_retried  # Another attempt follows a conflict.
        self.granted: Any = None  # The `ReserveResponse` that the first attempt has left to the second one.
        self.request: Final = secrets.randbytes(16)
        self.first_revision = 0  # The snapshot of the first attempt that has read; older transactions have priority.
        self.failed = 0  # The number of attempts that ended with a conflict.
        self.own_conflicts: Final[list[set[bytes]]] = []  # For each conflict with its own writes: the spoiled reads.
        self.last_commit: Any = None  # The request of the last attempt.

    def pause_after(self, conflict: Conflict) -> float:
        """The seconds to wait before the next attempt. Raises Conflict if this was the last one."""
        self.failed += 1
        if self.failed == MAX_ATTEMPTS:
            raise Conflict(
                f"{conflict}; all {MAX_ATTEMPTS} attempts had a conflict, so the transaction wrote nothing. "
                "Any writes of the function outside of it remain, also those of its threads"
            ) from conflict
        if self.failed == 1 or (self.last_commit is not None and self.last_commit.reservation):
            return 0.0  # The next attempt waits for its reservation.
        return random.uniform(0, min(FIRST_RETRY_PAUSE * 2 ** (self.failed - 1), MAX_RETRY_PAUSE))


class ReservationSlots:
    """Limits the reservations of one client. Additional transactions wait here, in order.

    Members drop reservations that are too many, or wait too long. The commits of these transactions would wait for the
    holder, and keep the client's other commits from their turns.
    """

    def __init__(self) -> None:
        self._free: Final = asyncio.Semaphore(MAX_RESERVING)
        self._timers: Final[dict[Attempts, asyncio.TimerHandle]] = {}

    async def acquire(self, attempts: Attempts) -> None:
        """Wait for a slot, or renew it. It expires, since its function may wait for another transaction."""
        if attempts in self._timers:
            self._timers[attempts].cancel()
        else:
            await self._free.acquire()
        self._timers[attempts] = asyncio.get_running_loop().call_later(SLOT_TIMEOUT, self.release, attempts)

    def has(self, attempts: Attempts) -> bool:
        return attempts in self._timers

    def release(self, attempts: Attempts) -> None:
        """Free this transaction's slot, if it has one."""
        if (timer := self._timers.pop(attempts, None)) is not None:
            timer.cancel()
            self._free.release()


class CommitSessions:
    """Sends the commits of one client through its pool of sessions, so that the default keyspace executes each once.

    Commits that wait for a reservation can take all turns of a queue. So those that end one have their own.
    """

    def __init__(self, calls: Calls) -> None:
        self._calls: Final = calls
        self.pool: Final = SessionPool(calls)  # The client also uses it for its other writes.
        self._unreserved_queue: Final = WriteQueue(MAX_RUNNING_COMMITS)
        self._reserved_queue: Final = WriteQueue(MAX_RUNNING_COMMITS)
        self.slots = ReservationSlots()
        self.hot_keys: Final[set[bytes]] = set()  # They had been changed when their last reservation was granted.
        forks.register(self)

    def _after_fork(self) -> None:
        self.slots = ReservationSlots()

    async def commit(self, request: etcd.CommitRequest) -> Any:
        """Send a `CommitRequest` until its outcome is known."""
        if self._calls.has_session:
            return await self._calls.unary(COMMIT, request, repeatable=True)
        if not self._calls.is_sharded:
            queue = self._reserved_queue if request.reservation else self._unreserved_queue
            return await self.pool.write(queue, COMMIT, request, None)
        await self.pool.fence_given_up(self._calls.timeout)
        try:
            return await self._calls.unary(COMMIT, request, repeatable=True)  # The keyspace remembers its id.
        except BaseException as error:
            if not isinstance(error, NotExecuted):
                self.pool.given_up.add_commit(request)
            raise

    async def txn(self, make: Callable[[int], etcd.TxnRequest]) -> Any:
        """Send a `TxnRequest` until its outcome is known. It has no id, so it needs a session in each keyspace.

        `make` gets the id of that session, or 0 if it is not known.
        """
        if self._calls.has_session:
            return await self._calls.unary(TXN, make(0), repeatable=True)
        return await self.pool.write(self._unreserved_queue, TXN, make, None)


class Ownership(Protocol):
    """A lock or a leadership: its key, and the create revision of that key."""

    @property
    def key(self) -> bytes: ...
    @property
    def token(self) -> int: ...


class _Write(NamedTuple):
    """The last write of a key."""

    value: bytes | None  # None: the key is deleted.
    lease: int = 0
    ttl: int | None = None
    amount: int | None = None  # The number that the cluster adds to the key. Then `value` has no meaning.
    keeps_lease: bool = False  # `lease` is the one that the key has in the snapshot.


_awaited: Final = awaited_in(lambda transaction, _: transaction)
_awaited_read: Final = awaited_in(lambda transaction, _: transaction, is_read=True)


class AsyncTransaction(AsyncBasicKV):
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

    def __init__(self, calls: Calls, attempts: Attempts, sessions: CommitSessions | None = None) -> None:
        self._calls = calls
        self._is_sharded = calls.is_sharded  # At the port of a keyspace, only a refused commit shows it.
        self._sessions: Final = sessions or CommitSessions(calls)
        self._attempts: Final = attempts
        self._open: bool | None = None  # None: it has not begun. False: it has ended.
        self._snapshot = 0  # The revision of the first read, at which all others read, too.
        self._first_read: Final = asyncio.Lock()
        self._reservation = 0  # The number of the reservation; 0: none.
        self._reads: Final[dict[tuple[bytes, bytes], None]] = {}  # All keys and ranges that were read.
        self._writes: Final[dict[bytes, _Write]] = {}
        self._savepoints: Final = Savepoints(self._writes)
        self._expected: Final[list[tuple[Any, list[Savepoint]]]] = []  # See `_expect`.
        self._readers: Final[dict[Any, asyncio.Task[Any] | None]] = {}  # The reads among them, and their callers.
        self._before: Final[dict[bytes, Any]] = {}  # Written keys as they are in the snapshot; None: missing there.
        self._granted: dict[bytes, Any] = {}  # The pairs of the snapshot that came with the reservation.
        self._pairs: Final[dict[bytes, KeyValue | None]] = {}  # The results of `_value` from the snapshot.
        self._loaded: Final[dict[bytes, KeyValue | None]] = {}  # Pairs of the snapshot that are not yet read.
        self._mapping: tuple[tuple[str, str], ...] = ()  # The metadata of `_load_with_first_read`.
        self._maps_pages = False  # True if the later pages of its scans have that metadata, too.
        self._afterwards: Final[dict[bytes, Any]] = {}  # Writes of collections that follow a successful end, by key.
        self._exclusive: Final = asyncio.Lock()  # For changes that take several calls, if tasks share the transaction.
        self._outside_writes: Final = outside_writes.OutsideWrites(calls)
        self._span = NO_SPAN
        self.revision = 0
        """The revision of the transaction's writes, after its commit. 0: it has written nothing."""
        forks.register(self)

    def _after_fork(self) -> None:
        self._open, self._reservation = False, 0  # Only the parent commits it.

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
        if self._afterwards or self._sessions.slots.has(self._attempts):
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
            if not keeps_reservation:
                self._sessions.slots.release(self._attempts)
        if refusal is not None:
            raise Refused(f"the transaction wrote nothing, since {refusal}")
        # An error must not hide a commit. Later readers try these writes again.
        with suppress(OstrakaError) if self.revision else nullcontext():
            for write in list(self._afterwards.values()) if kind is None else ():  # An unfinished read may add more.
                await write.store()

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
        last = self._writes.get(name, _Write(None, amount=0))
        if last.amount is None:
            self._store(name, last._replace(value=_sum(name, last.value, amount)))
        else:
            self._store(name, _Write(b"", amount=int(_sum(name, None, last.amount + amount))))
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

    async def _value(self, key: bytes) -> bytes | None:
        """The value of a key that gets no `add`, or None. Unlike `get`, it asks the cluster at most once."""
        self._check_open()
        if key in self._writes:
            self._savepoints.before_read((key,))
            return self._writes[key].value
        if key not in self._pairs:
            self._pairs[key] = self._take_loaded(key) if key in self._loaded else await super().get(key)
        return None if (pair := self._pairs[key]) is None else pair.value

    async def _get_all(self, keys: Sequence[bytes]) -> list[KeyValue | None]:
        """The pairs of different keys, usually with one request. Own writes may be missing from them."""
        await self._load(keys)
        values = {key: self._take_loaded(key) for key in keys if key in self._loaded}
        if rest := [key for key in keys if key not in values]:
            await to_loop()
            values.update(zip(rest, await asyncio.gather(*map(super().get, rest)), strict=True))
        return [values[key] for key in keys]

    async def _load(self, keys: Sequence[bytes]) -> None:
        """Fetch keys for `_value` and `_get_all` with one request. Only those that are used count as read.

        The request names no revision, since a sharded keyspace would then read its keys one by one. So it may show keys
        that have changed since the snapshot. These are read again when they are needed.
        """
        self._check_open()
        keys = [key for key in keys if key not in self._loaded and key not in self._granted]
        if len(keys) < 2:
            return
        request = etcd.TxnRequest()
        for key in keys:
            request.success.add().request_range.key = key
        async with self._first_read if not self._snapshot else nullcontext():
            try:
                reply = await self._calls.unary(TXN, request, writes=False, retries_overloaded=False)
            except (Refused, Overloaded):  # For example, `--max-txn-ops` is low, or the values are large.
                return
            self._snapshot = self._snapshot or reply.header.revision
            self._attempts.first_revision = self._attempts.first_revision or self._snapshot
        for key, response in zip(keys, reply.responses, strict=True):
            pair = key_value(kvs[0]) if (kvs := response.response_range.kvs) else None
            if (reply.header.revision if pair is None else pair.mod_revision) <= self._snapshot:
                self._loaded[key] = pair

    async def _ranges(self, queries: Sequence[etcd.RangeRequest]) -> list[Any]:
        """Answer several queries after the first read, usually with one request."""
        self._check_open()
        if len(queries) > 1 and not any(map(self._written_keys, queries)):
            request = etcd.TxnRequest()
            for query in queries:
                request.success.add(request_range=query).request_range.revision = self._snapshot
            with suppress(Refused, Compacted, FutureRevision):  # Single queries succeed, or raise the usual errors.
                reply = await self._calls.unary(TXN, request, writes=False)
                self._reads.update(((query.key, query.range_end), None) for query in queries)
                return [response.response_range for response in reply.responses]
        return [await self._range(query, None) for query in queries]

    def _load_with_first_read(self, prefix: bytes, additional_key: bytes) -> None:
        """Ask for the mapped keys of the first range: see `api.mapped_ranges`. `_load` skips those that have come."""
        self._mapping = mapping_metadata(prefix, additional_key)

    def _take_loaded(self, key: bytes) -> KeyValue | None:
        self._reads[key, b""] = None
        return self._loaded.pop(key)

    def _revision_of(self, key: bytes) -> int:
        """The revision of the last change of a key whose `_value` is known; 0: it is missing."""
        return UNCOMMITTED if key in self._writes else getattr(self._pairs[key], "mod_revision", 0)

    def _set(self, key: bytes, value: bytes | None) -> None:
        """Put or delete (None) a key, without reading it."""
        self._check_open()
        self._store(key, _Write(value))

    def _store(self, key: bytes, write: _Write) -> None:
        self._savepoints.before_write((key,))
        self._writes[key] = write

    def _without_later_writes(self) -> Self:
        """A view for reads, which count as this transaction's, but don't show what it writes from now on."""
        assert self._snapshot, "the view would choose another snapshot"
        view = copy.copy(self)
        vars(view)["_writes"] = dict(self._writes)
        return view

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
            raise

    async def _read(self, path: str, request: Any, timeout: Seconds | None, level: Level) -> Any:
        assert path == RANGE, "transactions have no other reads"
        _refuse_levels(level)
        return await self._range(request, timeout)

    def _new_scan(self, request: Any, timeout: Seconds | None, level: Level) -> AsyncScan:
        return _TransactionScan(self, request, timeout, level)

    @_awaited_read
    async def _read_page(self, request: Any, timeout: Seconds | None, level: Level) -> Any:
        _refuse_levels(level)
        return await self._range(request, timeout, is_page=True)

    async def _put(self, request: etcd.PutRequest, ttl: int | None, timeout: Seconds | None) -> Any:
        self._check_open()
        if request.ignore_lease and request.lease:
            raise Refused("a put with ignore_lease keeps the key's present lease: omit the new lease, or ignore_lease")
        if request.ignore_value and request.value:
            raise Refused("a put with ignore_value keeps the key's present value: omit the new value, or ignore_value")
        reply = etcd.PutResponse(header=etcd.ResponseHeader(revision=UNCOMMITTED))
        value, lease, keeps_lease = request.value, request.lease, False
        if request.prev_kv or request.ignore_value or request.ignore_lease:
            pairs = (await self._range(etcd.RangeRequest(key=request.key), timeout)).kvs
            if request.prev_kv and pairs:
                reply.prev_kv.CopyFrom(pairs[0])
            if not pairs and (request.ignore_value or request.ignore_lease):
                raise KeyNotFound(f"the key {request.key!r} does not exist, so its value or lease can't be kept")
            value = pairs[0].value if request.ignore_value else value
            if request.ignore_lease:
                last = self._writes.get(request.key, _Write(None, keeps_lease=bool(pairs[0].lease)))
                lease, ttl, keeps_lease = pairs[0].lease, last.ttl, last.keeps_lease
        self._store(request.key, _Write(value, lease, ttl, keeps_lease=keeps_lease))
        return reply

    async def _write(self, path: str, request: Any, timeout: Seconds | None) -> Any:
        assert path == DELETE, "`_put` handles puts"
        query = etcd.RangeRequest(key=request.key, range_end=request.range_end, keys_only=not request.prev_kv)
        pairs = (await self._range(query, timeout)).kvs
        self._before.update({pair.key: pair for pair in pairs if pair.key not in self._writes})
        self._savepoints.before_write([pair.key for pair in pairs])
        self._writes.update({pair.key: _Write(None) for pair in pairs})  # An interrupt leaves all or none.
        header = etcd.ResponseHeader(revision=UNCOMMITTED)
        return etcd.DeleteRangeResponse(header=header, deleted=len(pairs), prev_kvs=pairs if request.prev_kv else ())

    async def _range(self, request: Any, timeout: Seconds | None, is_page: bool = False) -> Any:
        """Answer a query, and record its range as read.

        `is_page`: it is a page of a scan, so changes after its last key are no conflict.
        """
        self._check_open()
        query = etcd.RangeRequest()
        query.CopyFrom(request)
        if query.revision not in (0, self._snapshot):  # Old revisions never change, so this can't cause a conflict.
            return await self._calls.unary(RANGE, query, timeout, writes=False)
        reply = await self._read_with_own_writes(query, timeout, is_page)
        if not (is_page and reply.more):
            self._reads[query.key, query.range_end] = None
        elif query.sort_order == Order.DESCEND:
            self._reads[reply.kvs[-1].key, query.range_end] = None
        else:
            self._reads[query.key, reply.kvs[-1].key + b"\0"] = None
        return reply

    async def _compute_sums(self, keys: list[bytes], timeout: Seconds | None) -> None:
        """Replace each `add` to one of these written keys by a read and a put."""
        for key in keys:
            if self._writes[key].amount is not None:
                pairs = (await self._read_snapshot(etcd.RangeRequest(key=key), timeout)).kvs
                self._reads[key, b""] = None
                if (amount := self._writes[key].amount) is not None:  # Another task may have written it meanwhile.
                    value, lease = (pairs[0].value, pairs[0].lease) if pairs else (None, 0)
                    self._store(key, _Write(_sum(key, value, amount), lease, keeps_lease=bool(lease)))

    async def _read_with_own_writes(self, query: etcd.RangeRequest, timeout: Seconds | None, is_page: bool) -> Any:
        if query.sort_target and not query.sort_order:
            query.sort_order = Order.ASCEND  # Otherwise the server would apply the limit before it sorts.
        written = self._written_keys(query)
        if written:
            self._savepoints.before_read(written)
        await self._compute_sums(written, timeout)
        own = {key: self._writes[key].value for key in written}
        if not own:
            return await self._read_snapshot(query, timeout, is_page)
        wider = etcd.RangeRequest()
        wider.CopyFrom(query)
        if query.limit > 0:
            wider.limit += len(own)  # Own writes may replace or delete that many keys.
        wider.keys_only = query.keys_only and query.sort_target != SortBy.VALUE
        response = await self._read_snapshot(wider, timeout, is_page)
        if len(response.kvs) == response.count or (is_page and not response.more):
            pairs = {pair.key: pair for pair in response.kvs}
            self._before.update((key, pairs.get(key)) for key in own)
        else:
            await self._read_before([key for key in own if key not in self._before], timeout)
        reply = with_own_writes(query, response, own, self._before)
        for pair in reply.kvs:
            if pair.key in own:
                pair.lease = self._writes[pair.key].lease
        return reply

    def _written_keys(self, query: etcd.RangeRequest) -> list[bytes]:
        """The written keys in the range of a query."""
        if not query.range_end:
            return [query.key] if query.key in self._writes else []
        last = query.range_end == LAST_KEY
        return [key for key in self._writes if query.key <= key and (last or key < query.range_end)]

    async def _read_before(self, keys: list[bytes], timeout: Seconds | None) -> None:
        """Read these keys of the snapshot, to know if the own writes have created or replaced them."""
        for first in range(0, len(keys), MAX_CONCURRENT_READS):
            await to_loop()
            some = keys[first : first + MAX_CONCURRENT_READS]
            queries = [etcd.RangeRequest(key=key, keys_only=True) for key in some]
            replies = await asyncio.gather(*(self._read_snapshot(query, timeout) for query in queries))
            for key, reply in zip(some, replies, strict=True):
                self._before[key] = reply.kvs[0] if reply.kvs else None

    async def _read_snapshot(self, query: etcd.RangeRequest, timeout: Seconds | None, is_page: bool = False) -> Any:
        if query.key in self._granted and query == etcd.RangeRequest(key=query.key):
            return etcd.RangeResponse(header={"revision": self._snapshot}, kvs=[self._granted[query.key]], count=1)
        mapping = self._mapping if not self._snapshot or (is_page and self._maps_pages) else ()
        metadata = (*UNCOUNTED, *mapping) if is_page else mapping
        read = partial(self._calls.unary, RANGE, query, timeout, writes=False, metadata=metadata)
        if not self._snapshot:
            # Inline, only a signal's handler can read meanwhile, and it would wait for the lock forever.
            async with nullcontext() if is_inline() else self._first_read:
                reply: Any = None if self._snapshot else await read()
                if not self._snapshot:
                    self._snapshot = reply.header.revision
                    self._attempts.first_revision = self._attempts.first_revision or self._snapshot
                    if mapping:
                        self._load_mapped(reply)
                    return reply
        query.revision = self._snapshot
        try:
            try:
                query.serializable = True  # A member that has the revision need not ask the others.
                reply = await read()
            except FutureRevision:
                query.serializable = False
                reply = await read()
        except Compacted as error:
            raise SnapshotCompacted(
                f"{error}: the transaction has taken too long, so its snapshot is gone, and nothing was written; "
                "run it again, with less time after its first read"
            ) from None
        reply.header.revision = self._snapshot
        if mapping:
            self._load_mapped(reply)
        return reply

    def _load_mapped(self, reply: Any) -> None:
        self._loaded.update({pair.key: pair for pair in map(key_value, mapped_pairs(reply))})

    def _check_open(self) -> None:
        if not self._open:
            raise NotExecuted("a transaction can only be used within its own `with` or `async with`, and process")


class _TransactionScan(AsyncScan):
    """The keys that existed when the scan began, with the transaction's changes, whatever the size of its pages.

    Otherwise a loop that moves each key ahead would meet it again on a later page.
    """

    def __init__(
        self, transaction: AsyncTransaction, request: etcd.RangeRequest, timeout: Seconds | None, level: Level
    ) -> None:
        super().__init__(transaction, request, timeout, level)
        is_past = request.revision not in (0, transaction._snapshot)
        self._writes: Final = {} if is_past else transaction._writes
        self._earlier: Final = {key: self._writes.get(key) for key in transaction._written_keys(request)}

    async def __anext__(self) -> KeyValue:
        while True:
            pair = await super().__anext__()
            earlier = self._earlier.get(pair.key)
            if self._writes.get(pair.key) is earlier:
                return pair
            existed = pair.create_revision != UNCOMMITTED if earlier is None else earlier.value is not None
            if existed and (current := await self._kv.get(pair.key, timeout=self._timeout)) is not None:
                return pair if self._request.keys_only else current


def _sum(key: bytes, value: bytes | None, amount: int) -> bytes:
    total = add_to_text(b"0" if value is None else value, amount)
    if total is None:
        raise Refused(f"can't add to the key {key[:64]!r}: its value and the sum must be whole numbers of 64 bits")
    return total


def _refuse_levels(level: Level) -> None:
    if level.consistency:
        raise ValueError("all reads of a transaction see one snapshot: omit consistency and max_staleness")


AsyncFunction = Callable[Concatenate[AsyncTransaction, Arguments], Coroutine[Any, Any, Result]]
"""A function for `AsyncClient.transactional`."""
AsyncMethod = Callable[Concatenate[Any, AsyncTransaction, Arguments], Coroutine[Any, Any, Result]]


def with_own_writes(
    query: etcd.RangeRequest, found: Any, own: Mapping[bytes, bytes | None], before: Mapping[bytes, Any]
) -> Any:
    """The result of a query, as a RangeResponse: the pairs `found` in the snapshot, changed by the own writes.

    `before`: the written keys as they are in the snapshot.
    """
    count = found.count
    pairs = [pair for pair in found.kvs if pair.key not in own]
    for key, value in own.items():
        old = before[key]
        count += (value is not None) - (old is not None)
        if value is not None:
            created, version = (UNCOMMITTED, 0) if old is None else (old.create_revision, old.version)
            pair = etcd.KeyValue(
                key=key, value=value, create_revision=created, mod_revision=UNCOMMITTED, version=version + 1
            )
            if _matches_filters(query, pair):
                pairs.append(pair)
    pairs.sort(key=attrgetter("key"))
    if query.sort_order:
        pairs.sort(key=attrgetter(_SORT_FIELDS[query.sort_target]), reverse=query.sort_order == Order.DESCEND)
    if query.count_only:
        return etcd.RangeResponse(header=found.header, count=count)
    more = found.more or 0 < query.limit < len(pairs)
    if more:
        del pairs[query.limit :]
    if query.keys_only:
        for pair in pairs:
            pair.value = b""
    return etcd.RangeResponse(header=found.header, kvs=pairs, more=more, count=count)


def _matches_filters(query: etcd.RangeRequest, pair: Any) -> bool:
    """True if the pair's revisions are within the query's bounds; 0 means no bound."""
    return all(
        (not low or revision >= low) and (not high or revision <= high)
        for revision, low, high in (
            (pair.mod_revision, query.min_mod_revision, query.max_mod_revision),
            (pair.create_revision, query.min_create_revision, query.max_create_revision),
        )
    )
