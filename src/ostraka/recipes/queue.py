"""Queues whose items return if their worker dies.

A worker moves an item from the queue to a key of its own. When the work is done, it deletes that key, in one
transaction with the results. Each worker has a key with a lease. If that key disappears, the oldest living worker moves
the items back to their places.

Two kinds of items can't be moved, and stay in the queue while a worker has them. If the item is too large for the
transaction, the worker claims it with a key that has its lease. If the database is full, it writes nothing, so other
workers may take the same item. Only the first `done` succeeds.

Follows:  `recipe.Queue` of etcd's Go client, with the same keys, so that Go programs can add and take items. In Go, an
          item is lost if its worker dies.
Departs:  items are ordered by the clock of the program that has added them, so that a returned item keeps its place. If
          the queue is empty, only one worker waits for its next item, and the others for the worker before them.
Evidence: tests/client/test_recipes.py, tests/simulation/test_recipes.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import re
import secrets
import time
from collections.abc import Awaitable, Callable, Container
from typing import Final, Self

from ostraka.client import AsyncClient, AsyncLoss, CreateRevision, Delete, Get, KeyValue, ModRevision, Put, Txn, Version
from ostraka.client.lease import REVOKE_TIMEOUT, AsyncLease
from ostraka.client.locks import (
    LEASE_ID,
    RETRY_PAUSE,
    AsyncLock,
    AsyncQueuedKey,
    is_key_of,
    time_limit,
    wait_for_any,
    wait_for_event,
)
from ostraka.client.operations import Key, Operation, ValueData, as_bytes, prefix_end
from ostraka.client.results import RangeResult
from ostraka.errors import Interrupted, Lost, NoSpace, NotOwner, OstrakaError, TooLarge
from ostraka.recipes.base import WAIT_TIMEOUT, commit

FULL_PAUSE: Final = 1.0  # Seconds between two attempts while the database is full.

_ITEM: Final = re.compile(rb"\d+-[0-9a-f]{8}|\d{19}")  # The end of an item's key, in our format or in Go's.

log = logging.getLogger("ostraka.recipes")


class AsyncQueue:
    """A queue for any number of producers and workers. Each item is given to one worker at a time.

    async with AsyncQueue(client, "thumbnails") as queue:
        await queue.put("cat.jpg")
        async with queue.take() as item:                        # Waits for an item.
            small = resize(item.value)
            await item.done(Put("thumbnails/cat", small))       # Both happen, or nothing.
    """

    def __init__(self, client: AsyncClient, name: Key, *, ttl: int = 10, timeout: float | None = WAIT_TIMEOUT) -> None:
        """`ttl`: seconds after the death of a worker until its items return.

        `timeout`: maximum seconds to wait for an item; None: no limit.
        """
        self.name: Final = as_bytes(name)
        self._client: Final = client
        self._ttl: Final = ttl
        self._timeout: Final = timeout
        self._worker: _Worker | None = None
        self._closings = 0  # The number of calls of `close`. A take that has begun before one of them ends.
        self._unclaimed: Final[dict[bytes, _Taken]] = {}  # The items that were taken from a full database, by key.
        self._taking: Final = asyncio.Lock()  # One task at a time takes an item.

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Take no more items. Those that are not done return to the queue, and waiting takes raise Lost."""
        self._closings += 1
        for taken in self._unclaimed.values():
            taken.lost.set("its queue is closed")
        self._unclaimed.clear()
        await self._stop_worker()

    async def _stop_worker(self) -> None:
        worker, self._worker = self._worker, None
        if worker is not None:
            await worker.stop()

    def item(self, value: ValueData) -> Put:
        """An operation that adds an item, for a transaction of your own."""
        return Put(self.name + b"/%d-%s" % (time.time_ns(), secrets.token_hex(4).encode()), value)

    async def put(self, value: ValueData) -> None:
        """Add an item. Raises OutcomeUnknown if it may have been added, and NotExecuted if it was not."""
        await self._client.commit(Txn().then(self.item(value)))

    def take(self) -> AsyncItem:
        """The next item. Enter it to wait for it."""
        return AsyncItem(self)

    async def _take(self) -> _Taken:
        """Wait for an item, and take it."""
        closings = self._closings
        async with self._taking:
            while closings == self._closings:
                try:
                    if self._worker is None or self._worker.lost.is_set():
                        await self._stop_worker()
                        self._worker = await self._start_worker(closings)
                        continue
                    return await self._worker.take()
                except Lost:  # This worker has lost its lease, and begins again.
                    continue
                except NoSpace:
                    if (taken := await self._take_unclaimed()) is not None:
                        return taken
                await asyncio.sleep(FULL_PAUSE)
        raise NotOwner(f"the queue {self.name!r} was closed")

    async def _start_worker(self, closings: int) -> _Worker | None:
        """A new worker. None: the queue was closed meanwhile."""
        worker = _Worker(self._client, self.name, self._ttl, self._unclaimed)
        await worker.start()
        if closings == self._closings:
            return worker
        await worker.stop()
        return None

    async def _take_unclaimed(self) -> _Taken | None:
        """Take the first item without a write. None: there is none."""

        async def read(query: Get) -> RangeResult:
            return await self._client.range(query.key, query.end, limit=query.limit)

        search = _Search(read, self.name, self._unclaimed)
        while (pair := await search.next()) is not None:
            if await self._client.get(_claim_of(self.name, pair)) is None:
                log.warning("the database is full, so other workers of %r may take the same item", self.name)
                self._unclaimed[pair.key] = taken = _Taken(None, pair, b"", search.revision)
                self._client._calls.in_background(self._watch_unclaimed(taken))
                return taken
        return None

    async def _watch_unclaimed(self, taken: _Taken) -> None:
        """Set `lost` when another worker has finished or moved an item that is still in the queue."""
        client, pair, revision = self._client, taken.pair, taken.token
        while not taken.lost.is_set():
            try:
                await wait_for_any(wait_for_event(client._calls, revision, pair.key), taken.lost.wait())
                if taken.lost.is_set():
                    return
                found = await client.range(pair.key, keys_only=True)
            except OstrakaError:
                await asyncio.sleep(FULL_PAUSE)
                continue
            if not found.kvs or found.kvs[0].mod_revision != pair.mod_revision:
                taken.lost.set("it is done, or another worker has reserved it")
            revision = found.revision


class _Search:
    """A search for the items of a queue, in their order. Other keys may have the same prefix."""

    def __init__(self, read: Callable[[Get], Awaitable[RangeResult]], queue: bytes, skipped: Container[bytes]) -> None:
        self.revision = 0  # The revision of the first read. Later changes may have been missed.
        self._read: Final = read
        self._prefix: Final = queue + b"/"
        self._skipped: Final = skipped
        self._start = self._prefix + b"0"

    async def next(self) -> KeyValue | None:
        """The next item; None after the last one."""
        while True:
            found = await self._read(Get(self._start, self._prefix + b":", limit=1))  # ":" follows the digits.
            self.revision = self.revision or found.revision
            if not found.kvs:
                return None
            [pair] = found.kvs
            name, slash, _ = pair.key.removeprefix(self._prefix).partition(b"/")
            self._start = prefix_end(self._prefix + name + slash) if slash else pair.key + b"\0"
            if is_key_of(self._prefix, pair.key, _ITEM) and pair.key not in self._skipped:
                return pair


class _Taken:
    """An item that was taken. `worker` is None and `key` is empty if the database was full."""

    def __init__(self, worker: _Worker | None, pair: KeyValue, key: bytes, token: int, is_moved: bool = False) -> None:
        self.worker: Final = worker
        self.pair: Final = pair  # The item in the queue.
        self.key: Final = key  # The worker's key for this item.
        self.token: Final = token
        self.is_moved: Final = is_moved  # False: the item is still in the queue.
        self.lost: Final = AsyncLoss(worker.lost if worker else None)

    def removal(self) -> Txn:
        """A transaction that removes the item, if it is still held."""
        txn = Txn()
        if self.key:
            txn = txn.when(CreateRevision(self.key) == self.token).then(Delete(self.key))
        if not self.is_moved:
            txn = txn.when(ModRevision(self.pair.key) == self.pair.mod_revision).then(Delete(self.pair.key))
        return txn


class AsyncItem:
    """An item of a queue. At the end of `async with`, it is done; after an exception, it goes to the end of the queue.

    `value`, `token` (the fencing token: larger than that of every earlier worker) and `lost` are set on entering.
    """

    def __init__(self, queue: AsyncQueue) -> None:
        self.value = b""
        self.token = 0
        self.lost = AsyncLoss()
        self._queue: Final = queue
        self._taken: _Taken | None = None

    async def __aenter__(self) -> Self:
        await self.wait()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *exception: object) -> None:
        try:
            if kind is None and self._taken is not None:
                await self.done()
        finally:
            if self._taken is not None:
                await self.give_back()

    async def wait(self, timeout: float | None = None) -> None:
        """Wait for the item. Raises TimeoutError after `timeout` seconds; None: that of the queue."""
        if self._taken is not None:
            raise NotOwner("this item was already taken: call `take` for the next one")
        async with time_limit(self._queue._timeout if timeout is None else timeout, self._queue.name):
            self._taken = taken = await self._queue._take()
        self.value, self.token = taken.pair.value, taken.token
        self.lost = taken.lost

    async def done(self, *operations: Operation) -> None:
        """Remove the item, and execute these operations in the same transaction.

        Raises Lost if the item has returned to the queue: then nothing was executed. Raises OutcomeUnknown if the
        connection was lost, and then the item. After any other error, the item is still held.
        """
        taken = self._held()
        worker = taken.worker
        txn = taken.removal().then(*operations)
        result, doubtful = await commit(self._queue._client, txn.otherwise(Get(worker.key)) if worker else txn)
        self._end("it is done")
        if result.succeeded:
            return
        if not doubtful:
            raise NotOwner(
                f"an item of {self._queue.name!r} has returned to the queue, or another worker has it, and nothing was "
                "done"
            )
        alive = _range(result.responses[0]).kvs if taken.is_moved else ()
        if not (worker and alive and alive[0].create_revision == worker.token):
            raise Interrupted(f"an item of {self._queue.name!r} is done, or has returned to the queue")
        # Other programs don't touch the items of a living worker, so an earlier attempt was executed.

    async def give_back(self) -> None:
        """Put the item at the end of the queue. If the members can't be reached, this happens later."""
        taken = self._held()
        self._end("it was given back")
        if taken.worker is not None:
            returning = taken.worker.return_item(taken, as_bytes(self._queue.item(b"").key))
            await asyncio.wait([self._queue._client._calls.in_background(returning)], timeout=REVOKE_TIMEOUT)

    def _held(self) -> _Taken:
        if self._taken is None:
            raise NotOwner("this item is not held: it was not taken yet, or is already done or given back")
        return self._taken

    def _end(self, reason: str) -> None:
        if self._taken is not None:
            self._queue._unclaimed.pop(self._taken.pair.key, None)
        self._taken = None
        self.lost.set(reason)


class _Worker(AsyncQueuedKey):
    """A worker's key among those of all workers of a queue. The oldest worker returns the items of dead ones."""

    def __init__(self, client: AsyncClient, queue: bytes, ttl: int, skipped: Container[bytes]) -> None:
        """`skipped`: the keys of items that it must not take."""
        own = b"__" + queue  # Go's workers take every key that begins with the queue's name.
        super().__init__(client._calls, own + b"/workers", ttl, None)
        self._queue: Final = queue
        self._skipped: Final = skipped
        self._items: Final = queue + b"/"
        self._claims: Final = own + b"/claims/"
        self._searched_at = 0  # The revision at which the last search for an item has begun.
        self._taken: Final = own + b"/taken/"
        self._waiting: Final = own + b"/waiting"
        self._returning: asyncio.Task[None] | None = None
        self._taking: Final = asyncio.Lock()  # Held while one caller takes an item: see `_take`.

    async def start(self) -> None:
        await self._acquire()
        self._returning = self._calls.in_background(self._return_items())

    async def stop(self) -> None:
        if self._returning is not None:
            self._returning.cancel()
            await asyncio.wait([self._returning])
        await self._release()

    async def _await_turn(self) -> int:
        """All workers may take items at once."""
        return self.token

    async def take(self) -> _Taken:
        """Wait for the next item. Raises Lost if the lease is lost."""
        taken = await self._take_first()
        if taken is not None:
            return taken
        async with AsyncLock(self._calls, self._waiting, self._ttl, self._own_lease):
            while True:
                taken = await self._take_first()
                if taken is not None:
                    return taken
                if self.lost.is_set():
                    raise NotOwner(f"this worker is lost: {self.lost.reason}")
                added = wait_for_event(self._calls, self._searched_at, prefix=self._items, puts=True)
                returned = wait_for_event(self._calls, self._searched_at, prefix=self._claims)
                await wait_for_any(added, returned, self.lost.wait())

    @property
    def _own_lease(self) -> AsyncLease:
        if self._lease is None:
            raise NotOwner("the queue is closed")
        return self._lease

    async def _take_first(self) -> _Taken | None:
        """Take the first item. None: the queue is empty."""
        taking = asyncio.ensure_future(self._take_in_turn())
        try:
            return await asyncio.shield(taking)
        except asyncio.CancelledError:
            self._calls.in_background(self._undo(taking))
            raise

    async def _take_in_turn(self) -> _Taken | None:
        async with self._taking:
            search = _Search(self._read, self._queue, self._skipped)
            while (pair := await search.next()) is not None:
                key = self._taken + b"%x/" % self._own_lease.id + pair.key.removeprefix(self._items)
                try:
                    taken = await self._take(pair, key, is_moved=True)
                except TooLarge:
                    taken = await self._take(pair, _claim_of(self._queue, pair), is_moved=False)
                if taken is not None:
                    return taken
            self._searched_at = search.revision
        return None

    async def _take(self, pair: KeyValue, key: bytes, is_moved: bool) -> _Taken | None:
        """Move or claim this item, with this key. None: another worker has it. Raises Lost if the lease is lost."""
        mark = secrets.token_hex(8).encode()  # Distinguishes this claim from an earlier one of this worker.
        txn = Txn().when(
            CreateRevision(self.key) == self.token,
            ModRevision(pair.key) == pair.mod_revision,
            CreateRevision(_claim_of(self._queue, pair)) == 0,
        )
        put = Put(key, pair.value) if is_moved else Put(key, mark, self._own_lease.id)
        try:
            txn = txn.then(Delete(pair.key), put) if is_moved else txn.then(put)
            done = await self._commit(txn.otherwise(Get(key), Get(self.key)))
        except NoSpace:  # etcd executes the write that exceeds its quota, and an earlier attempt may have had space.
            own = (await self._read(Get(key))).kvs
            if not own:
                raise
        else:
            if done.succeeded:
                return _Taken(self, pair, key, done.revision, is_moved)
            own, worker = (_range(each).kvs for each in done.responses)
            if not worker:
                self.lost.set("its key was deleted by another client")
                raise NotOwner(f"this worker is lost: {self.lost.reason}")
        if own and own[0].value == put.value:  # An earlier attempt of this call has done it: no two calls overlap.
            return _Taken(self, pair, key, own[0].create_revision, is_moved)
        return None

    async def _undo(self, taking: asyncio.Task[_Taken | None]) -> None:
        """Return an item whose caller was cancelled to its place."""
        with contextlib.suppress(OstrakaError):
            taken = await taking
            if taken is not None:
                await self.return_item(taken, taken.pair.key)

    async def _return_items(self) -> None:
        """Return the items of dead workers, when this worker is the oldest one."""
        while not self.lost.is_set():
            try:
                await super()._await_turn()
                workers = await self._read(Get(prefix=self.prefix, keys_only=True))
                alive = {pair.key.removeprefix(self.prefix) for pair in workers.kvs}
                for pair in (await self._read(Get(prefix=self._taken, keys_only=True))).kvs:
                    worker, _, item = pair.key.removeprefix(self._taken).partition(b"/")
                    if worker not in alive and LEASE_ID.fullmatch(worker):  # Other keys belong to other queues.
                        unchanged = CreateRevision(pair.key) == pair.create_revision
                        txn = Txn().when(unchanged, Version(self.prefix + worker) == 0)
                        for found in (await self._read(Get(pair.key))).kvs:
                            await self._commit(txn.then(Delete(pair.key), Put(self._items + item, found.value)))
                died = wait_for_event(self._calls, workers.revision, prefix=self.prefix)
                await wait_for_any(died, self.lost.wait())
            except OstrakaError as error:
                await asyncio.sleep(FULL_PAUSE if isinstance(error, NoSpace) else RETRY_PAUSE)

    async def return_item(self, taken: _Taken, place: bytes) -> None:
        """Move an item of this worker to a key in the queue.

        If this fails until the worker's lease is lost, another worker returns the item.
        """
        txn = taken.removal().then(Put(place, taken.pair.value))
        if not taken.is_moved:  # It keeps its place.
            txn = Txn().when(CreateRevision(taken.key) == taken.token).then(Delete(taken.key))
        while True:
            try:
                await self._commit(txn)
                return
            except OstrakaError:
                if self.lost.is_set():
                    return
            await asyncio.sleep(FULL_PAUSE)


def _claim_of(queue: bytes, pair: KeyValue) -> bytes:
    """The key that exists while a worker has an item that is too large to move."""
    return b"__" + queue + b"/claims" + pair.key.removeprefix(queue)


def _range(response: object) -> RangeResult:
    assert isinstance(response, RangeResult), "the server answers each operation with its own kind"
    return response
