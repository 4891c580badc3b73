"""Queues whose items return if their worker dies.

A worker moves an item from the queue to a key of its own. When the work is done, it deletes that key, in one
transaction with the results. Each worker has a key with a lease. If that key disappears, the oldest living worker moves
the items back to their positions. After an error, an item moves to the delayed items, or to the failed ones.

Two kinds of items can't be moved, and stay in the queue while a worker has them. If the item is too large for the
transaction, the worker claims it with a key that has its lease. If the database is full, it can write nothing, so only
the oldest living worker takes items. A new worker can't write its key, and takes items if no other worker has one.

Follows:  `recipe.Queue` of etcd's Go client, with the same keys, so that Go programs can add and take items. In Go, an
          item is lost if its worker dies.
Departs:  items are ordered by the clock of the program that has added them, so that a returned item keeps its position.
          If the queue is empty, only one worker waits for its next item, and the others for the worker before them.
Evidence: tests/client/recipes/test_recipes.py, tests/simulation/programs/test_recipes.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable
from contextvars import Context
from functools import partial
from typing import Any, Final, Self

import msgspec

from ostraka.client import (
    AsyncClient,
    AsyncTransaction,
    Delete,
    Get,
    ModRevision,
    Put,
    Transaction,
    Txn,
    tracing,
)
from ostraka.client.connections import forks
from ostraka.client.connections.inline import to_loop
from ostraka.client.durations import Seconds, in_seconds
from ostraka.client.handles import NOT_ENTERED, MustBeEntered
from ostraka.client.layers import calls_of, in_background, work_of
from ostraka.client.lease import REVOKE_TIMEOUT, AsyncLease, not_entered
from ostraka.client.locks import (
    _range,
    time_limit,
    timeout_error,
    wait_for_any,
    wait_for_event,
)
from ostraka.client.operations import Key, Operation, ValueData, as_bytes
from ostraka.client.running_work import RunningWork, is_stopping
from ostraka.client.threads import ThreadShare
from ostraka.client.ttl_leases import write_with_ttls
from ostraka.errors import Compacted, Interrupted, Lost, NoSpace, NotOwner, OstrakaError
from ostraka.recipes.base import (
    MAX_DELAY,
    WAIT_TIMEOUT,
    Cancellation,
    backoff,
    commit,
    ended_by_close,
    error_text,
    log,
    may_pass,
    once_more_if_cancelled,
    require_ordinary,
    time_for_requests,
)
from ostraka.recipes.clients import async_client, awaited_in_transaction, own_transaction
from ostraka.recipes.queue_keys import ItemSearch, QueueKeys, count_items, failures_of, is_item, name_of
from ostraka.recipes.queue_worker import FULL_PAUSE, QueueWorker, TakenItem
from ostraka.recipes.user_calls import UserCall
from ostraka.transport import clocks

MAX_CONCURRENCY: Final = 10_000  # `work` has tasks for each item that it may take, even while there is none.
FAILED_PAGE: Final = 20  # Failed items in one request. Each may have a megabyte.
TRACE_TTL: Final = 3600  # Seconds for which a due item keeps its trace.
MAX_RETRY_DELAY: Final = 300.0  # Seconds. The delay after a failure doubles up to this limit.


class FailedItem(msgspec.Struct, frozen=True):
    """An item that has used all its attempts."""

    id: str
    """The item's name for `retry` and `discard`."""
    value: bytes
    """The value that was added."""
    attempts: int
    """The number of its attempts."""
    error: str
    """The error of the last one."""


class AsyncQueue:
    """A queue for any number of producers and workers. Each item is given to one worker at a time.

    async with AsyncQueue(client, "thumbnails") as queue:
        await queue.put("cat.jpg")
        async with queue.take() as item:                        # Waits for an item.
            small = resize(item.value)
            await item.done(Put("thumbnails/cat", small))       # Both happen, or nothing.
    """

    def __init__(
        self,
        client: AsyncClient,
        name: Key,
        *,
        ttl: Seconds = 10,
        timeout: Seconds | None = WAIT_TIMEOUT,
        attempts: int | None = 10,
        retry_delay: Seconds = 1.0,
        share_when_full: bool = False,
    ) -> None:
        """`ttl`: seconds after the death of a worker until its items return.

        `timeout`: maximum seconds to wait for an item; 0: take one only if it is ready; None: no limit.
        `attempts`: an item moves to the `failed` items after this number of failures; None: never.
        `retry_delay`: seconds for which an item waits after its first error. It doubles up to five minutes.
        `share_when_full`: take items from a full database even if another worker may have them, too.
        """
        retry_delay = in_seconds(retry_delay)
        if (attempts is not None and attempts < 1) or not 0 <= retry_delay <= MAX_DELAY:
            raise ValueError(f"attempts must be 1 or more, and retry_delay from 0 to {MAX_DELAY:,} seconds")
        self.name: Final = as_bytes(name)
        self._keys: Final = QueueKeys(self.name)
        self._attempts: Final = attempts
        self._retry_delay: Final = retry_delay
        self._shares_when_full: Final = share_when_full
        self._client: Final = async_client(client, self)
        self._ttl: Final = ttl
        self._timeout: Final = timeout
        self._worker: QueueWorker | None = None
        self._closings = 0  # The number of calls of `close`. A take that has begun before one of them ends.
        self._unclaimed: dict[bytes, TakenItem] = {}  # Items in the queue that this object must skip, by key.
        self._work = RunningWork()
        self._taking = asyncio.Lock()  # One task at a time waits for an item.
        self._starting = asyncio.Lock()  # One task at a time starts the worker.
        forks.register(self)

    def _after_fork(self) -> None:
        self._worker, self._unclaimed, self._taking = None, {}, asyncio.Lock()
        self._starting = asyncio.Lock()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Take no more items. Those that are not done return to the queue, and waiting takes raise Lost.

        First, `work` stops, and this waits for its running functions.
        """
        if await self._work.stop_from_inside():
            Context().run(in_background, self._client, self.close())
            return
        try:
            await self._work.stop()
        finally:
            self._work = RunningWork()
            self._closings += 1
            for taken in self._unclaimed.values():
                taken.lost.set("its queue is closed")
            self._unclaimed.clear()
            with tracing.without_new_traces():
                await self._stop_worker()

    async def _stop_worker(self) -> None:
        worker, self._worker = self._worker, None
        if worker is not None:
            await worker.stop()

    def item(self, value: ValueData, *, delay: Seconds = 0.0) -> Put:
        """An operation that adds an item, for a `Txn` of your own."""
        return Put(self._keys.new(in_seconds(delay)), value)

    @awaited_in_transaction
    async def put(
        self, value: ValueData, *, delay: Seconds = 0.0, transaction: AsyncTransaction | Transaction | None = None
    ) -> None:
        """Add an item. Raises OutcomeUnknown if it may have been added, and NotExecuted if it was not.

        `delay`: seconds until a worker can take it. `transaction`: add it when this transaction commits.
        """
        item = self.item(value, delay=delay)
        joined = None if transaction is None else own_transaction(self._client, transaction)
        with self._new_span("send", "PRODUCER"):
            await self._save_trace(as_bytes(item.key), in_seconds(delay))
            await (self._client.commit(Txn().then(item)) if joined is None else joined.put(item.key, value))

    def _new_span(self, operation: str, kind: str, parent: str = "") -> tracing.Span:
        name = self.name.decode(errors="replace")
        attributes = {"system": "ostraka", "destination.name": name, "operation.name": operation}
        attributes["operation.type"] = operation
        return tracing.span(f"{operation} {name}", kind, {f"messaging.{k}": v for k, v in attributes.items()}, parent)

    async def _save_trace(self, item: bytes, delay: float) -> None:
        """Leave the current span for the item's worker. It expires, since workers without tracing don't delete it."""
        if parent := tracing.saved_context():
            key, ttl = self._keys.trace(item), TRACE_TTL + math.ceil(delay)
            with contextlib.suppress(OstrakaError):
                await write_with_ttls(
                    calls_of(self._client),
                    {ttl: [self._keys.ready]},
                    lambda leases: self._client.put(key, parent, lease=leases[ttl]),
                )

    async def length(self) -> int:
        """The number of items that are ready, delayed or taken, at one revision."""
        keys = self._keys
        while True:
            revision = (await self._client.range(keys.ready, count_only=True)).revision
            taken = self._client.scan(prefix=keys.taken, revision=revision, keys_only=True)
            with contextlib.suppress(Compacted):
                count = sum([keys.holder(pair.key) is not None async for pair in taken])
                for prefix in (keys.ready, keys.delayed):
                    count += await count_items(self._client, prefix, revision)
                return count

    async def failed(self, limit: int = 100) -> list[FailedItem]:
        """The first items that have used all their attempts. They stay until you `retry` or `discard` them."""
        items: list[FailedItem] = []
        async for pair in self._client.scan(prefix=self._keys.failed, page=FAILED_PAGE):
            if len(items) >= limit:
                break
            if is_item(self._keys.failed, pair.key):
                name = name_of(pair.key)
                error = await self._client.get(self._keys.errors + name)
                text = "" if error is None else error.value.decode(errors="replace")
                items.append(FailedItem(name.decode(), pair.value, failures_of(name), text))
        return items

    async def retry(self, item_id: str) -> None:
        """Move a failed item to the end of the queue, with all its attempts. If it is gone, nothing happens."""
        if (pair := await self._client.get(self._keys.failed + as_bytes(item_id))) is not None:
            txn = self._discarding(item_id).when(ModRevision(pair.key) == pair.mod_revision)
            await commit(self._client, txn.then(self.item(pair.value)))

    async def discard(self, item_id: str) -> None:
        """Delete a failed item. If it is gone, nothing happens."""
        await commit(self._client, self._discarding(item_id))

    def _discarding(self, item_id: str) -> Txn:
        return Txn().then(*(Delete(prefix + as_bytes(item_id)) for prefix in (self._keys.failed, self._keys.errors)))

    def take(self) -> AsyncItem:
        """The next item. Enter it to wait for it."""
        return AsyncItem(self)

    async def work(self, function: Callable[[AsyncItem], object], *, concurrency: int = 16) -> None:
        """Call a function for each item, until this call is cancelled, or the queue or its client is closed.

        The item is done when the function returns. After an exception, it is logged and tried again later. An ordinary
        function runs in a thread, and keeps its item until it has ended. `concurrency`: maximum items at a time.
        This raises only persistent errors, such as PermissionDenied.
        """
        await self._work_on(function, concurrency, None, lambda item: item)

    async def _work_on(
        self, function: Callable[[Any], object], concurrency: int, thread: ThreadShare | None, wrap: Callable[..., Any]
    ) -> None:
        """Run a worker.

        `thread`: the loop thread of a `Client`. `wrap`: converts an item to the function's argument.
        """
        if not isinstance(concurrency, int) or not 1 <= concurrency <= MAX_CONCURRENCY:
            raise ValueError(f"concurrency is a whole number from 1 to {MAX_CONCURRENCY:,}, not {concurrency!r}")
        require_ordinary(function)
        client, own_work = self._client, self._work

        async def serve(call: UserCall) -> None:
            while not (is_stopping() or own_work.is_stopped or work_of(client).is_stopped):
                item = self.take()
                await item.wait(math.inf)
                await item._process(partial(call.result, function, (wrap(item),)))

        async def serve_until_closed() -> None:
            """Run a worker until its queue or client closes. Both must wait for the function before they close."""
            loops = None if thread is None else thread.thread
            call = UserCall(calls_of(client), loops, f"an item of {self.name!r}", Cancellation())

            async def serve_queue() -> None:
                await own_work.run(serve(call))

            await work_of(client).run(serve_queue(), lambda: call.is_in_thread)

        with ended_by_close(calls_of(client)):
            await wait_for_any(*(serve_until_closed() for _ in range(concurrency)))

    async def _take(self, may_wait: bool) -> TakenItem:
        """Take an item, also through outages. Raises TimeoutError if none is ready, unless it `may_wait`."""
        closings, reported, calls = self._closings, None, calls_of(self._client)
        _ = calls.loop  # Raises NotExecuted in another event loop, which is no outage.
        async with self._taking if may_wait else contextlib.nullcontext():
            while closings == self._closings:
                try:
                    if (taken := await self._try_to_take(closings, may_wait)) is not None:
                        return taken
                except Lost:  # This worker has lost its lease, and begins again.
                    continue
                except OstrakaError as error:
                    if not may_pass(error) or calls.endpoints.closed:
                        raise
                    if type(error) is not reported:
                        reported = type(error)
                        log.warning("a worker of %r can take no item, and waits: %s", self.name, error)
                    await clocks.sleep(FULL_PAUSE)
        raise NotOwner(f"the queue {self.name!r} was closed")

    async def _try_to_take(self, closings: int, may_wait: bool) -> TakenItem | None:
        """Wait for an item until the first error. None: the queue was closed."""
        try:
            async with self._starting:
                if self._worker is None or self._worker.lost.is_set():
                    await self._stop_worker()
                    self._worker = await self._start_worker(closings)
            if self._worker is None:
                return None
            if (taken := await (self._worker.take() if may_wait else self._worker.take_first())) is not None:
                return taken
        except NoSpace:
            worker, oldest = self._worker, await self._client.election(self._keys.workers).leader()
            may_take = self._shares_when_full or oldest is None or (worker is not None and oldest.key == worker.key)
            if may_take and (taken := await self._take_unclaimed(worker)) is not None:
                return taken
            if may_wait:
                raise
        raise timeout_error(self.name, 0)

    async def _start_worker(self, closings: int) -> QueueWorker | None:
        """A new worker. None: the queue was closed meanwhile."""
        worker = QueueWorker(self._client, self._keys, self._ttl, self._attempts, self._unclaimed)
        await worker.start()
        if closings == self._closings:
            return worker
        await worker.stop()
        return None

    async def _take_unclaimed(self, worker: QueueWorker | None) -> TakenItem | None:
        """Take the first item without a write. None: there is none."""
        search = ItemSearch(calls_of(self._client), self._keys, self._unclaimed)
        while (pair := await search.next()) is not None:
            if await self._client.get(self._keys.claim(pair.key)) is None and pair.key not in self._unclaimed:
                log.warning("the database is full, so an item of %r is taken without a reservation", self.name)
                self._unclaimed[pair.key] = taken = TakenItem(worker, pair, b"", search.revision)
                in_background(self._client, self._watch_unclaimed(taken))
                return taken
        return None

    async def _return_later(self, taken: TakenItem, delay: float) -> None:
        """Keep an item that can't move to the delayed items, and then return it."""
        await clocks.sleep(delay)
        self._unclaimed.pop(taken.pair.key, None)
        if taken.worker is not None:
            await taken.worker.return_item(taken, taken.pair.key)

    async def _watch_unclaimed(self, taken: TakenItem) -> None:
        """Set `lost` when another worker has finished or moved an item that is still in the queue."""
        client, pair, revision = self._client, taken.pair, taken.token
        while not taken.lost.is_set():
            try:
                await wait_for_any(wait_for_event(calls_of(client), revision, pair.key), taken.lost.wait())
                if taken.lost.is_set():
                    return
                listing = await client.range(pair.key, keys_only=True)
            except OstrakaError:
                await clocks.sleep(FULL_PAUSE)
                continue
            if not listing.kvs or listing.kvs[0].mod_revision != pair.mod_revision:
                taken.lost.set("it is done, or another worker has reserved it")
            revision = listing.revision


class AsyncItem(MustBeEntered):
    """An item of a queue. At the end of `async with`, it is done; after an exception, it is tried again later.

    `value`, `token` (the fencing token: larger than that of every earlier worker) and `lost` are set on entering.
    """

    def __init__(self, queue: AsyncQueue) -> None:
        self._value: bytes | None = None  # None: the program has never waited for it.
        self._warn_unless_entered(f"nothing was taken from {queue.name!r}", "take()")
        self.attempt = 0
        """The number of this attempt, from 1."""
        self.token = 0
        self.lost = not_entered()
        self._queue: Final = queue
        self._span = tracing.NO_SPAN
        self._trace = b""  # The key with the span that has added the item, if there is one.
        self._taken: TakenItem | None = None
        self._transaction: AsyncTransaction | None = None  # The item is done if this transaction commits.
        self._is_rolled_back = False  # A savepoint has discarded the removal from that transaction.
        forks.register(self)

    def _after_fork(self) -> None:
        if self._taken is not None:
            self._end(forks.INHERITED)

    @property
    def value(self) -> bytes:
        """The value that was added. Raises NotOwner if the item was never entered."""
        if self._value is None:
            raise NotOwner(f"this item of {self._queue.name!r} has no value, because {NOT_ENTERED}")
        return self._value

    @value.setter
    def value(self, value: bytes) -> None:
        self._value = value

    async def __aenter__(self) -> Self:
        await self.wait()
        await self._begin_span()
        return self

    async def _begin_span(self) -> None:
        if tracing.is_on():
            queue, trace = self._queue, None
            try:
                with contextlib.suppress(OstrakaError), tracing.without_new_traces():
                    trace = await queue._client.get(queue._keys.trace(self._held().pair.key))
            except asyncio.CancelledError:
                await self._give_back()
                raise
            self._trace, parent = (trace.key, trace.value.decode(errors="replace")) if trace else (b"", "")
            self._span = queue._new_span("process", "CONSUMER", parent).__enter__()

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        try:
            if error is None and self._is_held():
                if self._transaction is None:
                    await once_more_if_cancelled(self.done)
                elif self._transaction._open and not self._is_rolled_back:
                    raise ValueError("the transaction of `done` must end before the item's block: begin it inside")
                else:
                    error = RuntimeError("the transaction of `done` has not committed")
        except Exception as raised:
            error = raised
            raise
        finally:
            await self._leave(error)

    async def _leave(self, error: BaseException | None) -> None:
        failure = error if isinstance(error, Exception) else None  # A cancellation is not the item's fault.
        if failure is not None:
            log.warning("attempt %d of an item of %r has failed", self.attempt, self._queue.name, exc_info=failure)
        try:
            if self._is_held():
                await self._give_back(error_text(failure) if failure else "")
            elif self._trace:
                with contextlib.suppress(OstrakaError):
                    await self._queue._client.delete(self._trace)
        finally:
            self._span.__exit__(None if error is None else type(error))

    async def _process(self, call: Callable[[AsyncLease | None], Awaitable[object]]) -> None:
        """Process this item as its `with` block would. `call`: runs the user's function, which needs this lease."""
        worker = self._held().worker
        await self._begin_span()
        try:
            await call(None if worker is None else worker._lease)
        except BaseException as error:
            await self._leave(error)
            if not isinstance(error, Exception):
                raise
        else:
            with contextlib.suppress(OstrakaError, ValueError):  # It is logged.
                await self.__aexit__(None, None, None)

    async def wait(self, timeout: Seconds | None = None) -> None:
        """Wait for the item. Raises TimeoutError after `timeout` seconds; None: that of the queue."""
        if self._is_held():
            raise NotOwner("this item was already taken: call `take` for the next one")
        self._mark_entered()
        self._value = self._value or b""
        queue = self._queue
        seconds = in_seconds(queue._timeout if timeout is None else timeout)
        with tracing.without_new_traces():
            async with time_limit(time_for_requests(seconds, queue._client), queue.name):
                self._taken = taken = await queue._take(may_wait=seconds != 0)
        self.value, self.token, self.attempt = taken.pair.value, taken.token, failures_of(taken.pair.key) + 1
        self.lost = taken.lost

    @awaited_in_transaction
    async def done(self, *operations: Operation, transaction: AsyncTransaction | Transaction | None = None) -> None:
        """Remove the item, and execute these operations in the same transaction.

        `transaction`: remove it when this transaction commits. After a Conflict, the item is still held. If this call
        fails, the item returns to the queue.

        Raises Lost if the item has returned to the queue: then nothing was executed. Raises OutcomeUnknown if the
        connection was lost, and then the item. After any other error, the item is still held.
        """
        await to_loop()
        taken = self._held()
        if not all(isinstance(operation, Operation) for operation in operations) or (
            operations and transaction is not None
        ):
            raise TypeError("done() takes either operations, such as Put(…), or a transaction: done(transaction=t)")
        if transaction is not None:
            await self._done_in(own_transaction(self._queue._client, transaction), taken)
            return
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
        alive = _range(result, 0).kvs if taken.is_moved else ()
        if not (worker and alive and alive[0].create_revision == worker.token):
            raise Interrupted(f"an item of {self._queue.name!r} is done, or has returned to the queue")
        # Other programs don't touch the items of a living worker, so an earlier attempt was executed.

    async def _done_in(self, transaction: AsyncTransaction, taken: TakenItem) -> None:
        if transaction is self._transaction and not self._is_rolled_back:
            return
        try:
            if not await taken.remove_in(transaction):
                raise NotOwner(f"an item of {self._queue.name!r} is lost, or was taken after the transaction began")
        except OstrakaError as error:  # If the caller catches it, the end of the block must not finish the item.
            await self._give_back(error_text(error))
            raise
        self._transaction = transaction
        self._is_rolled_back = False
        transaction._savepoints.on_rollback(self._note_rollback)

    def _note_rollback(self) -> None:
        self._is_rolled_back = True

    async def give_back(self) -> None:
        """Put the item at the end of the queue, without counting a failure. In an outage, this happens later."""
        await self._give_back()

    async def _give_back(self, error: str = "") -> None:
        queue, taken = self._queue, self._held()
        self._end("it was given back")
        self._trace = b""  # The next attempt needs it.
        failures = failures_of(taken.pair.key) + bool(error)
        delay = backoff(queue._retry_delay, failures, MAX_RETRY_DELAY) if error else 0.0
        new_key = queue._keys.new(delay, failures, taken.pair.key)
        if delay and not taken.is_moved:
            queue._unclaimed[taken.pair.key] = taken
            in_background(queue._client, queue._return_later(taken, delay))
        elif taken.worker is not None:
            returning = in_background(queue._client, taken.worker.return_item(taken, new_key, error))
            await asyncio.wait([returning], timeout=REVOKE_TIMEOUT)

    def _is_held(self) -> bool:
        if self._transaction is not None and self._transaction.revision and not self._is_rolled_back:
            self._end("it is done")
        return self._taken is not None

    def _held(self) -> TakenItem:
        if not self._is_held() or self._taken is None:
            reason = "it is already done or given back" if self.attempt else NOT_ENTERED
            raise NotOwner(f"this item is not held: {reason}")
        return self._taken

    def _end(self, reason: str) -> None:
        if self._taken is not None:
            self._queue._unclaimed.pop(self._taken.pair.key, None)
        self._taken = self._transaction = None
        self.lost.set(reason)
