"""Locks, read-write locks, semaphores and elections, with a time limit for each wait.

Follows:  etcd's Go client: `concurrency.Mutex`, `concurrency.Election` and `recipe.RWMutex` have the same keys, so that
          Go programs can take part. Each client waits for one older key only, so that a release wakes only one client.
          A released write lock wakes all readers that follow it, because all of them get the lock.
Departs:  etcd has no semaphore. Here, the first client in a queue waits for a free slot, and the others for the client
          before them. A token of a semaphore fences only its slot, since other slots have owners, too.
Evidence: tests/client/recipes/test_recipes.py, tests/simulation/programs/test_recipes.py.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from operator import attrgetter
from typing import Final, Self

from ostraka.client import (
    AsyncClient,
    AsyncLeadership,
    CreateRevision,
    Delete,
    Get,
    KeyValue,
    Put,
    RangeResult,
    Txn,
    locks,
)
from ostraka.client.durations import Seconds
from ostraka.client.layers import calls_of
from ostraka.client.locks import is_contender, wait_for_any, wait_for_event
from ostraka.client.operations import Key, as_bytes
from ostraka.errors import Interrupted, NotExecuted, NotOwner
from ostraka.model.key_layouts import LOCK_BLOCKERS, READERS, SEMAPHORE_QUEUE, SEMAPHORE_SLOTS, WRITERS
from ostraka.recipes.base import RESTART_PAUSE, WAIT_TIMEOUT, await_user, log, through_outages
from ostraka.recipes.clients import async_client
from ostraka.transport import clocks


class AsyncLock(locks.AsyncLock):
    """A lock that one client holds at a time: like `AsyncClient.lock`, but with a time limit.

    async with AsyncLock(client, "reports") as lock:
        await store(report, lock.token)       # The store must refuse lower tokens than the highest so far.
    """

    def __init__(
        self, client: AsyncClient, name: Key, *, ttl: Seconds = 10, timeout: Seconds | None = WAIT_TIMEOUT
    ) -> None:
        """`ttl`: seconds after the death of the owner until another client gets the lock.

        `timeout`: maximum seconds to wait for it; None: no limit.
        """
        super().__init__(calls_of(async_client(client, self)), name, ttl, None)
        self._timeout = timeout


class AsyncReadWriteLock:
    """A lock that one writer or any number of readers hold. Clients get it in the order of their requests.

    lock = AsyncReadWriteLock(client, "table")
    async with lock.read(): ...
    async with lock.write() as held: ...      # `held` has a `token` and a `lost` event, as every lock.
    """

    def __init__(
        self, client: AsyncClient, name: Key, *, ttl: Seconds = 10, timeout: Seconds | None = WAIT_TIMEOUT
    ) -> None:
        """The arguments are those of `AsyncLock`."""
        self.name: Final = as_bytes(name)
        self._client: Final = async_client(client, self)
        self._ttl: Final = ttl
        self._timeout: Final = timeout

    def read(self) -> AsyncLock:
        """A lock that excludes writers. Enter or acquire it."""
        return _PartOfLock(self._client, self.name, READERS, self._ttl, self._timeout)

    def write(self) -> AsyncLock:
        """A lock that excludes readers and other writers. Enter or acquire it."""
        return _PartOfLock(self._client, self.name, WRITERS, self._ttl, self._timeout)


class _PartOfLock(AsyncLock):
    """The read lock or the write lock of an `AsyncReadWriteLock`."""

    def __init__(self, client: AsyncClient, name: bytes, folder: bytes, ttl: Seconds, timeout: Seconds | None) -> None:
        super().__init__(client, name + b"/" + folder.removesuffix(b"/"), ttl=ttl, timeout=timeout)
        self._blocking_prefixes: Final = [name + b"/" + blocker for blocker in LOCK_BLOCKERS[folder]]

    def _blocks(self, pair: KeyValue) -> bool:
        return any(is_contender(prefix, pair) for prefix in self._blocking_prefixes)

    @property
    def _blockers(self) -> bytes:
        return min(self._blocking_prefixes, key=len)  # The others begin with it.


class AsyncSemaphore(AsyncLock):
    """A semaphore with a number of slots. Each slot is held by one client at a time.

    async with AsyncSemaphore(client, "downloads", 3) as held:
        await download(url, held.slot, held.token)        # The token fences former owners of the same slot.
    """

    def __init__(
        self,
        client: AsyncClient,
        name: Key,
        slots: int,
        *,
        ttl: Seconds = 10,
        timeout: Seconds | None = WAIT_TIMEOUT,
    ) -> None:
        """`slots`: the number of slots, the same for all clients. The other arguments are those of `AsyncLock`."""
        if slots < 1:
            raise ValueError(f"a semaphore has one slot or more, not {slots!r}")
        super().__init__(client, name, ttl=ttl, timeout=timeout)
        self.slot = -1
        """The number of the held slot, from 0."""
        self._slot_prefix: Final = self.name + b"/" + SEMAPHORE_SLOTS
        self._slots: Final = [self._slot_prefix + b"%d" % number for number in range(slots)]

    @property
    def prefix(self) -> bytes:
        """The common prefix of all keys in the queue for a slot."""
        return self.name + b"/" + SEMAPHORE_QUEUE

    async def _await_turn(self) -> int:
        """Wait to be the first in the queue, and then for a free slot."""
        while not self._may_wait:
            if (spare := await self._spare_slot()) is None:
                self._require_time()
            elif await self._take(spare):
                return self.token
        while True:
            await super()._await_turn()
            listing = await self._read(Get(prefix=self._slot_prefix))
            taken = {pair.key for pair in listing.kvs}
            free = next((slot for slot in self._slots if slot not in taken), None)
            if free is None:
                slot_released = wait_for_event(self._calls, listing.revision, prefix=self._slot_prefix)
                await wait_for_any(slot_released, self.lost.wait())
            elif await self._take(free):
                if self.lost.is_set():
                    raise NotOwner(f"a slot of {self.name!r} was lost: {self.lost.reason}")
                return self.token

    async def _is_locked(self) -> bool:
        return await self._spare_slot() is None

    async def _spare_slot(self) -> bytes | None:
        """A free slot that the clients before this one in the queue don't need."""
        pairs = (await self._read_once(Get(prefix=self.name + b"/", keys_only=True))).kvs
        queue = [pair.key for pair in sorted(pairs, key=attrgetter("create_revision")) if self._blocks(pair)]
        ahead = queue.index(self.key) if self.key in queue else len(queue)
        taken = {pair.key for pair in pairs}
        return next(iter([slot for slot in self._slots if slot not in taken][ahead:]), None)

    async def _take(self, slot: bytes) -> bool:
        """Exchange the position in the queue for a slot. Returns False if one of them is gone."""
        assert self._lease is not None, "the lease was granted before"
        lease = self._lease.id
        free, first = CreateRevision(slot) == 0, CreateRevision(self.key) == self.token
        txn = Txn().when(free, first).then(Put(slot, self._value, lease), Delete(self.key)).otherwise(Get(slot))
        done = await self._commit(txn)
        token = done.revision
        if not done.succeeded:
            response = done.responses[0]
            assert isinstance(response, RangeResult), "the server answers each operation with its own kind"
            if not response.kvs or response.kvs[0].lease != lease:
                return False
            token = response.kvs[0].create_revision  # An earlier attempt was executed.
        self.key, self.token, self.slot = slot, token, self._slots.index(slot)
        return True


class AsyncElection(locks.AsyncElection):
    """An election of a leader: like `AsyncClient.election`, but with a time limit.

    async with AsyncElection(client, "scheduler").campaign("host-1") as leadership:
        while not leadership.lost.is_set(): ...
    """

    def __init__(
        self, client: AsyncClient, name: Key, *, ttl: Seconds = 10, timeout: Seconds | None = WAIT_TIMEOUT
    ) -> None:
        """`ttl`: seconds after the death of the leader until another candidate leads.

        `timeout`: maximum seconds for which a candidate waits; None: no limit.
        """
        super().__init__(calls_of(async_client(client, self)), name, ttl, None)
        self._timeout: Final = timeout

    def campaign(self, value: Key = b"") -> AsyncLeadership:
        """A candidate with this value; enter it to wait for the leadership."""
        candidate = super().campaign(value)
        candidate._timeout = self._timeout
        return candidate

    async def lead(
        self,
        function: Callable[[AsyncLeadership], Awaitable[object]],
        value: Key = b"",
        *,
        stop_on: type[BaseException] | tuple[type[BaseException], ...] = (),
    ) -> None:
        """Run a function whenever this program leads. At the loss, cancel it, and campaign again, with no time limit.

        An exception of the function is logged, and gives up the leadership. This call ends when the function returns
        while it leads, or when the client is closed. It raises only persistent errors, such as PermissionDenied, and
        the function's exceptions of the classes in `stop_on`.
        """

        async def work(leadership: AsyncLeadership) -> None:
            await await_user(function(leadership))

        with contextlib.suppress(_ClientClosed):
            while True:
                async with self._candidate(value) as leadership:
                    try:
                        await wait_for_any(work(leadership), leadership.lost.wait())
                    except stop_on:
                        raise
                    except Exception:  # noqa: BLE001 - the function is the user's.
                        log.exception("the leader of %r has failed, and campaigns again", self.name)
                    else:
                        if not leadership.lost.is_set():
                            with contextlib.suppress(Interrupted):  # Only the release has found the loss.
                                await leadership.resign()
                                return
                await clocks.sleep(RESTART_PAUSE)

    def _candidate(self, value: Key) -> AsyncLeadership:
        return _PersistentCandidate(self._calls, self.name, self._ttl, None, value)


class _ClientClosed(NotExecuted):
    """The client was closed during a campaign."""


class _PersistentCandidate(AsyncLeadership):
    """A candidate that campaigns through outages, without a time limit."""

    async def __aenter__(self) -> Self:
        if await through_outages(self._calls, super().__aenter__) is None:
            raise _ClientClosed("this client is closed")
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self._release()  # After a loss, `lead` campaigns again.
