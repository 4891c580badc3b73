"""Barriers: clients wait until one client lets them pass, or until a number of clients have arrived.

Follows:  `recipe.Barrier` and `recipe.DoubleBarrier` of etcd's Go client, with the same keys, so that Go programs can
          take part.
Departs:  a client that arrives while others still leave waits for the next round, and a round whose last client has
          died is cleaned up by the others. In Go, both can block a double barrier forever.
Evidence: tests/client/recipes/test_recipes.py, tests/simulation/programs/test_recipes.py.
"""

from __future__ import annotations

import asyncio
from typing import Final, Self

from ostraka.client import AsyncClient, AsyncLoss, CreateRevision, Delete, Get, Order, Put, SortBy, Txn, Version
from ostraka.client.connections.outcomes import after_effect
from ostraka.client.durations import Seconds, in_seconds
from ostraka.client.layers import calls_of, in_background
from ostraka.client.locks import AsyncQueuedKey, is_contender, time_limit, timeout_error, wait_for_any, wait_for_event
from ostraka.client.operations import Key, as_bytes
from ostraka.errors import NotOwner, OstrakaError, Refused
from ostraka.model.key_layouts import BARRIER_READY, BARRIER_WAITERS
from ostraka.recipes.base import WAIT_TIMEOUT, time_for_requests
from ostraka.recipes.clients import async_client


class AsyncBarrier:
    """A barrier, which is one key: while it exists, clients wait. It remains when the client that has closed it dies.

    barrier = AsyncBarrier(client, "migration")
    await barrier.close()      # In the program that prepares the work
    await barrier.wait()       # In all others
    await barrier.open()
    """

    def __init__(self, client: AsyncClient, name: Key, *, timeout: Seconds | None = WAIT_TIMEOUT) -> None:
        """`timeout`: maximum seconds to wait; None: no limit."""
        self.name: Final = as_bytes(name)
        self.lost = AsyncLoss()
        """Another client has opened the barrier after this one had closed it."""
        self._client: Final = async_client(client, self)
        self._timeout: Final = timeout
        self._watching: asyncio.Task[None] | None = None  # Runs while this client keeps the barrier closed.

    async def close(self) -> None:
        """Close the barrier: clients then wait at it. If it is already closed, it stays closed."""
        self._stop_watching()
        await self._client.txn().when(Version(self.name) == 0).then(Put(self.name)).commit()
        self.lost = AsyncLoss()
        with after_effect(f"the barrier {self.name!r} is closed"):
            self._watching = in_background(self._client, self._watch(self.lost))

    async def open(self) -> None:
        """Open the barrier: all clients pass."""
        self._stop_watching()
        await self._client.delete(self.name)

    async def wait(self) -> None:
        """Wait until the barrier is open. Raises TimeoutError."""
        async with time_limit(time_for_requests(self._timeout, self._client), self.name):
            if in_seconds(self._timeout) != 0:
                await self._until_open()
            elif await self._client.get(self.name) is not None:
                raise timeout_error(self.name, 0)

    async def _until_open(self) -> None:
        created = 0  # Another create revision shows that the barrier was open between two reads.
        while (listing := await self._client.range(self.name)).kvs and created in (0, listing.kvs[0].create_revision):
            created = listing.kvs[0].create_revision
            await wait_for_event(calls_of(self._client), listing.revision, self.name)

    async def _watch(self, lost: AsyncLoss) -> None:
        """Set `lost` when the barrier is open, or if nobody can tell."""
        try:
            await self._until_open()
            lost.set("another client has opened the barrier")
        except OstrakaError as error:
            lost.set(f"the barrier may be open: {error}")

    def _stop_watching(self) -> None:
        if self._watching is not None:
            self._watching.cancel()
            self._watching = None


class AsyncDoubleBarrier(AsyncQueuedKey):
    """A barrier at which a number of clients begin together, and end together.

    async with AsyncDoubleBarrier(client, "benchmark", 3) as barrier:    # Waits until three clients have entered.
        ...
    # Here, all three have left.

    A client that dies counts as one that has left.
    """

    def __init__(
        self,
        client: AsyncClient,
        name: Key,
        clients: int,
        *,
        ttl: Seconds = 10,
        timeout: Seconds | None = WAIT_TIMEOUT,
    ) -> None:
        """`clients`: the number of clients. `ttl`: seconds after which a client that has died counts as left.

        `timeout`: maximum seconds for entering, and for leaving; None: no limit; 0: the client's timeout.
        """
        super().__init__(calls_of(async_client(client, self)), name, ttl, None)
        self._timeout = timeout
        self._leave_timeout: Final = time_for_requests(timeout, async_client(client, self))
        self._clients: Final = clients
        self._ready: Final = self.name + b"/" + BARRIER_READY
        self._opened = 0  # The revision at which this round has begun. Its clients have older keys.
        self._read_at = 0  # The revision of the last read.

    @property
    def prefix(self) -> bytes:
        """The common prefix of the keys of all clients."""
        return self.name + b"/" + BARRIER_WAITERS

    async def enter(self) -> None:
        """Wait until all clients have entered. Raises TimeoutError; Refused if there are too many clients."""
        await self._acquire()

    async def __aenter__(self) -> Self:
        await self.enter()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *exception: object) -> None:
        if kind is None:
            await self.leave()
        else:
            await self._release()

    async def _await_turn(self) -> int:
        with after_effect(f"others may have counted this client at {self.name!r}, which has now left"):
            revision, entered = await self._await_round()
        if not revision:
            raise Refused(f"{self.name!r} is for {self._clients} clients, and {entered} have entered")
        return revision

    async def _await_round(self) -> tuple[int, int]:
        """Wait until the round begins. Returns the revision (0: the round is full), and the number of clients."""
        while True:
            if self.lost.is_set():
                raise NotOwner(f"the place at {self.name!r} was lost: {self.lost.reason}")
            listing = await self._read(Get(prefix=self.name + b"/"))
            opened = next((pair.create_revision for pair in listing.kvs if pair.key == self._ready), 0)
            waiting = sorted(pair.create_revision for pair in listing.kvs if is_contender(self.prefix, pair))
            if self.token not in waiting:
                raise NotOwner(f"the key of this client at {self.name!r} was deleted by another client")
            if opened > self.token or (not opened and len(waiting) >= self._clients):
                if waiting.index(self.token) >= self._clients:
                    return 0, len(waiting)
                if opened:
                    self._opened = opened
                    return listing.revision, len(waiting)
                is_waiting = CreateRevision(self.key) == self.token  # A late attempt must not begin the next round.
                await self._commit(Txn().when(is_waiting, Version(self._ready) == 0).then(Put(self._ready)))
            elif opened and waiting[0] > opened:
                await self._end_round(opened)  # The clients of the last round have died.
            else:  # In the last round, the oldest key is the last one to go.
                awaited = next(pair.key for pair in listing.kvs if pair.create_revision == waiting[0])
                changed = wait_for_event(self._calls, listing.revision, awaited if opened else self._ready, puts=True)
                await wait_for_any(changed, self.lost.wait())

    async def leave(self) -> None:
        """Wait until all clients have left. Raises TimeoutError; after any error, this client has left."""
        if self._lease is None:  # After a fork, the key is that of the parent.
            return
        try:
            with after_effect(f"this client has left {self.name!r}, but others may still be there"):
                async with time_limit(self._leave_timeout, self.name):
                    await self._await_others()
        finally:
            await self._release()

    async def _await_others(self) -> None:
        while remaining := await self._remaining():
            if remaining[0] != self.key:
                awaited = remaining[0]  # The oldest key is the last one to go.
                await self._stop_loss_watch()
                await self._commit(Txn().when(CreateRevision(self.key) == self.token).then(Delete(self.key)))
            elif len(remaining) > 1:
                awaited = remaining[-1]
            else:
                break
            await wait_for_event(self._calls, self._read_at, awaited)
        await self._end_round(self._opened, Delete(self.key))

    async def _remaining(self) -> list[bytes]:
        """The keys of this round's clients that have not left, the oldest first."""
        order, by = Order.ASCEND, SortBy.CREATE_REVISION
        listing = await self._read(Get(prefix=self.prefix, order=order, sort_by=by, max_create_revision=self._opened))
        self._read_at = listing.revision
        return [pair.key for pair in listing.kvs if is_contender(self.prefix, pair)]

    async def _end_round(self, opened: int, *operations: Delete) -> None:
        """Let the next round begin."""
        await self._commit(Txn().when(CreateRevision(self._ready) == opened).then(Delete(self._ready), *operations))
