"""The recipes for threads. Each class wraps one for asyncio: see `ostraka.client.threads`.

Callbacks run in threads of their own, so they may use the client.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import inspect
import threading
import time
import weakref
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime
from functools import partial
from typing import Any, TypeVar, cast

from ostraka.client import Client, blocking
from ostraka.client.access import thread_of
from ostraka.client.blocking import Held, QueuedKey
from ostraka.client.connections import forks
from ostraka.client.durations import Seconds
from ostraka.client.operations import Key, Put, ValueData
from ostraka.client.threads import BlockingContext, BlockingWrapper, acquiring, releasing
from ostraka.client.threads import blocking as as_blocking
from ostraka.errors import Interrupted, NotExecuted
from ostraka.recipes import barriers, configuration, counter, locks, mirror, periodic, queue, registry
from ostraka.recipes.base import RESTART_PAUSE, WAIT_TIMEOUT, log
from ostraka.recipes.clients import blocking_in_transaction, inner_client
from ostraka.recipes.mirror import Change

OnChange = Callable[[Change], None]


class Lock(blocking.Lock):
    """The blocking version of `AsyncLock`."""

    def __init__(self, client: Client, name: Key, *, ttl: Seconds = 10, timeout: Seconds | None = WAIT_TIMEOUT) -> None:
        """See `AsyncLock`."""
        super().__init__(locks.AsyncLock(inner_client(client, self), name, ttl=ttl, timeout=timeout), thread_of(client))


class ReadWriteLock(BlockingWrapper[locks.AsyncReadWriteLock]):
    """The blocking version of `AsyncReadWriteLock`."""

    def __init__(self, client: Client, name: Key, *, ttl: Seconds = 10, timeout: Seconds | None = WAIT_TIMEOUT) -> None:
        """See `AsyncReadWriteLock`."""
        super().__init__(
            locks.AsyncReadWriteLock(inner_client(client, self), name, ttl=ttl, timeout=timeout), thread_of(client)
        )

    def read(self) -> blocking.Lock:
        """A lock that excludes writers. Enter or acquire it."""
        return blocking.Lock(self._wrapped.read(), self._thread)

    def write(self) -> blocking.Lock:
        """A lock that excludes readers and other writers. Enter or acquire it."""
        return blocking.Lock(self._wrapped.write(), self._thread)


class Semaphore(blocking.Lock):
    """The blocking version of `AsyncSemaphore`."""

    def __init__(
        self, client: Client, name: Key, slots: int, *, ttl: Seconds = 10, timeout: Seconds | None = WAIT_TIMEOUT
    ) -> None:
        """See `AsyncSemaphore`."""
        self._semaphore = locks.AsyncSemaphore(inner_client(client, self), name, slots, ttl=ttl, timeout=timeout)
        super().__init__(self._semaphore, thread_of(client))

    @property
    def slot(self) -> int:
        """The number of the held slot, from 0."""
        return self._semaphore.slot


class Election(blocking.Election):
    """The blocking version of `AsyncElection`."""

    def __init__(self, client: Client, name: Key, *, ttl: Seconds = 10, timeout: Seconds | None = WAIT_TIMEOUT) -> None:
        """See `AsyncElection`."""
        self._election = locks.AsyncElection(inner_client(client, self), name, ttl=ttl, timeout=timeout)
        super().__init__(self._election, thread_of(client))

    def lead(
        self,
        function: Callable[[blocking.Leadership], object],
        value: Key = b"",
        *,
        stop_on: type[BaseException] | tuple[type[BaseException], ...] = (),
    ) -> None:
        """Run a function in this thread whenever this program leads: see `AsyncElection.lead`.

        A thread can't be cancelled. So the function must return at the loss: pause with `leadership.lost.wait(60)`.
        An exception from a signal's handler looks like a failure of the function, so name its class in `stop_on`.
        """
        if inspect.iscoroutinefunction(function):
            raise TypeError("Election.lead would not await this function: use AsyncElection, or omit `async`")
        endpoints = self._election._calls.endpoints
        try:
            while True:
                with blocking.Leadership(self._election._candidate(value), self._thread) as leadership:
                    try:
                        function(leadership)
                    except stop_on:
                        raise
                    except Exception:  # noqa: BLE001 - the function is the user's.
                        log.exception("the leader of %r has failed, and campaigns again", self.name)
                    else:
                        if not leadership.lost.is_set():
                            with contextlib.suppress(Interrupted):  # Only the release has found the loss.
                                leadership.resign()
                                return
                time.sleep(RESTART_PAUSE)
        except (NotExecuted, concurrent.futures.CancelledError):
            if not endpoints.closed:
                raise


class Barrier(Held[barriers.AsyncBarrier]):
    """The blocking version of `AsyncBarrier`."""

    def __init__(self, client: Client, name: Key, *, timeout: Seconds | None = WAIT_TIMEOUT) -> None:
        """See `AsyncBarrier`."""
        super().__init__(barriers.AsyncBarrier(inner_client(client, self), name, timeout=timeout), thread_of(client))

    close = as_blocking(barriers.AsyncBarrier.close)
    open = as_blocking(barriers.AsyncBarrier.open)
    wait = as_blocking(barriers.AsyncBarrier.wait)


class DoubleBarrier(QueuedKey[barriers.AsyncDoubleBarrier], BlockingContext[barriers.AsyncDoubleBarrier]):
    """The blocking version of `AsyncDoubleBarrier`."""

    def __init__(
        self, client: Client, name: Key, clients: int, *, ttl: Seconds = 10, timeout: Seconds | None = WAIT_TIMEOUT
    ) -> None:
        """See `AsyncDoubleBarrier`."""
        barrier = barriers.AsyncDoubleBarrier(inner_client(client, self), name, clients, ttl=ttl, timeout=timeout)
        super().__init__(barrier, thread_of(client))

    enter = acquiring(barriers.AsyncDoubleBarrier.enter)
    leave = releasing(barriers.AsyncDoubleBarrier.leave)


class Item(Held[queue.AsyncItem], BlockingContext[queue.AsyncItem]):
    """The blocking version of `AsyncItem`."""

    @property
    def value(self) -> bytes:
        """The value that was added."""
        return self._wrapped.value

    @property
    def token(self) -> int:
        """The fencing token: larger than that of every earlier worker."""
        return self._wrapped.token

    @property
    def attempt(self) -> int:
        """The number of this attempt, from 1."""
        return self._wrapped.attempt

    wait = acquiring(queue.AsyncItem.wait)
    done = blocking_in_transaction(queue.AsyncItem.done)
    give_back = releasing(queue.AsyncItem.give_back)


class Queue(BlockingContext[queue.AsyncQueue]):
    """The blocking version of `AsyncQueue`."""

    def __init__(
        self,
        client: Client,
        name: Key,
        *,
        ttl: Seconds = 10,
        timeout: Seconds | None = WAIT_TIMEOUT,
        attempts: int | None = 10,
        retry_delay: Seconds = 1.0,
        share_when_full: bool = False,
    ) -> None:
        """See `AsyncQueue`."""
        wrapped = queue.AsyncQueue(
            inner_client(client, self),
            name,
            ttl=ttl,
            timeout=timeout,
            attempts=attempts,
            retry_delay=retry_delay,
            share_when_full=share_when_full,
        )
        super().__init__(wrapped, thread_of(client))

    def item(self, value: ValueData, *, delay: Seconds = 0.0) -> Put:
        """An operation that adds an item, for a `Txn` of your own."""
        return self._wrapped.item(value, delay=delay)

    def take(self) -> Item:
        """The next item. Enter it to wait for it."""
        return Item(self._wrapped.take(), self._thread)

    def work(self, function: Callable[[Item], object], *, concurrency: int = 16) -> None:
        """Call a function for each item, until the queue or its client is closed: see `AsyncQueue.work`."""
        wrap = partial(Item, thread=self._thread)
        self._thread.wait(self._wrapped._work_on(function, concurrency, self._thread, wrap))

    close = releasing(queue.AsyncQueue.close)
    put = blocking_in_transaction(queue.AsyncQueue.put)
    length = as_blocking(queue.AsyncQueue.length)
    failed = as_blocking(queue.AsyncQueue.failed)
    retry = as_blocking(queue.AsyncQueue.retry)
    discard = as_blocking(queue.AsyncQueue.discard)


class JobRun(Item):
    """The blocking version of `AsyncJobRun`."""

    @property
    def due(self) -> datetime:
        """The due time, in UTC. It is the same in each attempt."""
        return cast("periodic.AsyncJobRun", self._wrapped).due


class PeriodicJob(BlockingContext[periodic.AsyncPeriodicJob]):
    """The blocking version of `AsyncPeriodicJob`."""

    def __init__(
        self,
        client: Client,
        name: Key,
        *,
        every: Seconds | None = None,
        cron: str = "",
        zone: str = "UTC",
        missed: periodic.Missed = "all",
        ttl: Seconds = 10,
        attempts: int | None = 10,
        retry_delay: Seconds = 1.0,
    ) -> None:
        """See `AsyncPeriodicJob`."""
        wrapped = periodic.AsyncPeriodicJob(
            inner_client(client, self),
            name,
            every=every,
            cron=cron,
            zone=zone,
            missed=missed,
            ttl=ttl,
            attempts=attempts,
            retry_delay=retry_delay,
        )
        super().__init__(wrapped, thread_of(client))

    def work(self, function: Callable[[JobRun], object]) -> None:
        """Store this schedule for all programs, and call a function for each run, as `Queue.work` does."""
        self._thread.wait(self._wrapped._work_on(function, self._thread, partial(JobRun, thread=self._thread)))

    close = releasing(periodic.AsyncPeriodicJob.close)
    next_due = as_blocking(periodic.AsyncPeriodicJob.next_due)


class Counter(Held[counter.AsyncCounter]):
    """The blocking version of `AsyncCounter`."""

    def __init__(self, client: Client, name: Key, *, timeout: Seconds | None = WAIT_TIMEOUT) -> None:
        """See `AsyncCounter`."""
        super().__init__(counter.AsyncCounter(inner_client(client, self), name, timeout=timeout), thread_of(client))

    get = as_blocking(counter.AsyncCounter.get)
    add = as_blocking(counter.AsyncCounter.add)


AnyMirror = TypeVar("AnyMirror", bound=mirror.AsyncMirror)


class Mirror(Held[AnyMirror], BlockingContext[AnyMirror]):
    """The blocking version of `AsyncMirror`. `lost`: the context was left, or the watch has failed."""

    @property
    def revision(self) -> int:
        """The revision of the last change that the copy contains."""
        return self._current().revision

    @property
    def lost(self) -> blocking.Loss:
        """The end of the updates."""
        return blocking.Loss(self._current().lost, self._thread)

    def _current(self) -> AnyMirror:
        """The copy. After a fork, its first use starts the updates in this process."""
        forks.reset_if_forked()
        if self._wrapped._is_inherited:
            self._thread.wait(self._wrapped._follow_in_child())
        return self._wrapped

    def _filled(self) -> AnyMirror:
        """The copy for a reader. Without `with`, its updates last from the first read until this object is dropped."""
        if self._wrapped._is_unused:
            self._thread.wait(self._wrapped._start())
            weakref.finalize(self, self._wrapped._abandon)
        return self._current()


class Configuration(Mirror[configuration.AsyncConfiguration], Mapping[str, str]):
    """The blocking version of `AsyncConfiguration`."""

    def __init__(
        self, client: Client, prefix: Key, on_change: OnChange | None = None, *, timeout: Seconds | None = WAIT_TIMEOUT
    ) -> None:
        """See `AsyncConfiguration`."""
        call = None if on_change is None else in_thread(on_change)
        settings = configuration.AsyncConfiguration(inner_client(client, self), prefix, call, timeout=timeout)
        super().__init__(settings, thread_of(client))

    def __getitem__(self, name: str) -> str:
        return self._filled()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._filled())

    def __len__(self) -> int:
        return len(self._filled())

    def snapshot(self) -> dict[str, str]:
        """All settings at one revision. Between two reads of single settings, a transaction may change both."""
        return self._filled().snapshot()


class Registration(QueuedKey[registry.AsyncRegistration], BlockingContext[registry.AsyncRegistration]):
    """The blocking version of `AsyncRegistration`."""


class Registry(Mirror[registry.AsyncRegistry]):
    """The blocking version of `AsyncRegistry`."""

    def __init__(
        self, client: Client, service: Key, on_change: OnChange | None = None, *, timeout: Seconds | None = WAIT_TIMEOUT
    ) -> None:
        """See `AsyncRegistry`."""
        call = None if on_change is None else in_thread(on_change)
        super().__init__(
            registry.AsyncRegistry(inner_client(client, self), service, call, timeout=timeout), thread_of(client)
        )

    def register(self, address: str, metadata: Any = None, *, ttl: Seconds = 10) -> Registration:
        """Register an instance while the returned context is entered: see `AsyncRegistry.register`."""
        return Registration(self._wrapped.register(address, metadata, ttl=ttl), self._thread)

    def instances(self) -> list[registry.Instance]:
        """The instances, the oldest first."""
        return self._filled().instances()


def in_thread(callback: OnChange) -> mirror.OnChange:
    """Run a callback in a thread, so that it can't block the loop of the client, and may use the client."""

    async def call(change: Change) -> None:
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[None] = loop.create_future()

        def settle(error: Exception | None) -> None:
            if ended.done():  # The configuration was closed meanwhile.
                return
            if error is None:
                ended.set_result(None)
            else:
                ended.set_exception(error)

        def run() -> None:
            error: Exception | None = None
            try:
                callback(change)
            except BaseException as raised:  # noqa: BLE001 - the callback is the user's, and `AsyncMirror` logs this.
                error = RuntimeError("the callback has raised an exception")  # A future can't hold every exception.
                error.__cause__ = raised
            if not loop.is_closed():
                loop.call_soon_threadsafe(settle, error)

        threading.Thread(target=run, name="ostraka-callback", daemon=True).start()
        await ended

    return call
