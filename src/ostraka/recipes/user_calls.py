"""The calls of users' functions for steps and items. They must not block or end the loop that renews all leases.

An ordinary function runs in a thread of its own. A coroutine function runs in the loop of an `AsyncClient`, which
belongs to the program. With a `Client`, it runs in a second loop.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Final

from ostraka.api import etcd
from ostraka.client.connections.calls import KEEP_ALIVE, Calls
from ostraka.client.connections.direct import uses_greenlets
from ostraka.client.lease import RENEWALS_PER_TTL, AsyncLease
from ostraka.client.running_work import is_stopping
from ostraka.client.threads import STEP_THREAD, LoopThread, has_program_ended
from ostraka.client.watch import _mark_retrieved
from ostraka.errors import OstrakaError
from ostraka.recipes.base import Cancellation, await_user, is_async, log
from ostraka.recipes.child_processes import with_own_signals
from ostraka.system.signals import is_from_signal
from ostraka.transport import clocks

BLOCKED_AFTER: Final = 1.0  # Seconds without a response after which a loop for steps counts as blocked.
_PROBE_WAITS: Final = 10  # That time is waited in parts. So a pause of the whole process counts as only one of them.


class UserCall:
    """One call of a function that needs a lock or an item. Its caller keeps that until the function has ended."""

    def __init__(self, calls: Calls, thread: LoopThread | None, name: str, cancelled: Cancellation) -> None:
        """`thread`: that of a `Client`. `name`: for the log. `cancelled`: is set to ask the function to return."""
        self._calls: Final = calls
        self._thread: Final = None if uses_greenlets() else thread  # All greenlets can have only one loop.
        self._name: Final = name
        self._cancelled: Final = cancelled
        self._awaiting: asyncio.Task[Any] | None = None
        self._in_thread: Future[Any] | None = None

    @property
    def is_in_thread(self) -> bool:
        """True while an ordinary function runs."""
        return self._in_thread is not None and not self._in_thread.done()

    async def result(
        self,
        act: Callable[..., Any],
        arguments: tuple[Any, ...],
        lease: AsyncLease | None,
        timeout: float | None = None,
    ) -> Any:
        """Call the function, and wait for its end, also after a timeout or a cancellation. Raises its error.

        A thread that ignores a cancellation has done its whole work. So its result is returned, and the caller must
        check `is_stopping` after it has saved that.
        """
        if is_stopping():
            raise asyncio.CancelledError
        function = partial(act, *arguments)
        task = asyncio.create_task(self._in_loop(function) if is_async(act) else self._after(self._start(function)))
        task.add_done_callback(_mark_retrieved)
        try:
            await asyncio.wait([task], timeout=timeout)
            if not task.done():
                self._cancel(task)
                log.warning("%s has exceeded its timeout, and fails when its function has ended", self._name)
                await asyncio.wait([task])  # Otherwise a refund could come before its payment.
                raise TimeoutError(f"the attempt took longer than {timeout:g} s")
        except asyncio.CancelledError:
            is_late = self._cancelled.is_set()
            self._cancel(task)
            await self._await_end(task, lease)
            ended = self._in_thread
            if ended is None or not ended.done() or ended.cancelled() or is_late or self._cancelled.was_seen:
                raise
            if ended.exception() or inspect.isawaitable(ended.result()):
                raise
            return ended.result()
        return await await_user(task)

    def _cancel(self, task: asyncio.Task[Any]) -> None:
        self._cancelled.set()
        if self._awaiting is task:
            task.cancel()
        elif self._awaiting is not None:
            with suppress(RuntimeError):  # Its loop has ended.
                self._awaiting.get_loop().call_soon_threadsafe(self._awaiting.cancel)

    async def _await_end(self, task: asyncio.Task[Any], lease: AsyncLease | None) -> None:
        """Wait for the function's end.

        If the end of `asyncio.run` has cancelled the lease's task, renew the lease meanwhile.
        """
        pending: list[asyncio.Future[Any]] = [task]
        if self._in_thread is not None:
            log.info("%s is stopped when its function has ended", self._name)
            pending.append(asyncio.wrap_future(self._in_thread))
            pending[-1].add_done_callback(asyncio.Future.exception)  # Otherwise asyncio would log it.
        while self._calls.open and not all(future.done() for future in pending):
            with suppress(asyncio.CancelledError, OstrakaError):
                pause = 1.0 if lease is None else lease.ttl / RENEWALS_PER_TTL
                if lease is not None and lease.lost.is_set():
                    await self._calls.unary(KEEP_ALIVE, etcd.LeaseKeepAliveRequest(ID=lease.id), pause, writes=False)
            with suppress(asyncio.CancelledError):
                await asyncio.wait(pending, timeout=pause)

    def _start(self, function: Callable[[], Any]) -> Future[Any]:
        # The loop's own pool has few threads. Slow steps would delay the others, and the lookups of members' names.
        # Any pool would also make the function's child processes fail at their exit, where they wait for its threads.
        ended: Future[Any] = Future()
        self._in_thread = ended
        run = partial(contextvars.copy_context().run, _in_thread, function, ended)
        try:
            if not threading.main_thread().is_alive():  # Python would not wait for this thread.
                raise RuntimeError("the interpreter ends")
            threading.Thread(target=run, name=STEP_THREAD, daemon=False).start()
        except RuntimeError as error:  # The interpreter ends, or has no more threads. That is not the step's failure.
            if not has_program_ended():
                log.warning("%s can't begin: %s", self._name, error)
            ended.cancel()
            raise asyncio.CancelledError from None
        except (SystemExit, KeyboardInterrupt) as error:  # From a signal, while the start of the thread is awaited.
            if ended.cancel():
                raise
            asyncio.get_running_loop().call_soon(_raise, error)  # It must end the loop, but not the lock's owner.
        return ended

    async def _after(self, in_thread: Future[Any]) -> Any:
        result = await asyncio.wrap_future(in_thread)
        return await self._in_loop(lambda: result) if inspect.isawaitable(result) else result

    async def _in_loop(self, function: Callable[[], Any]) -> Any:
        if self._thread is None:
            return await self._await(function)
        loop = await _loop_for_steps(self._thread)
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._await(function), loop))

    async def _await(self, function: Callable[[], Any]) -> Any:
        self._awaiting = asyncio.current_task()
        try:
            with with_own_signals():
                result = None if self._cancelled.is_set() else function()
                return await result if inspect.isawaitable(result) else result
        except (SystemExit, KeyboardInterrupt) as error:
            if is_from_signal(error):
                raise
            raise RuntimeError(f"the step has raised {error!r}") from error


def _in_thread(function: Callable[[], Any], ended: Future[Any]) -> None:
    if ended.set_running_or_notify_cancel():
        try:
            ended.set_result(_without_exit(function))
        except BaseException as error:  # noqa: BLE001 - the functions are the user's.
            ended.set_exception(error)


def _without_exit(function: Callable[[], Any]) -> Any:
    try:
        with with_own_signals():
            return function()
    except (SystemExit, KeyboardInterrupt, StopIteration) as error:  # They would end the loop, or never arrive there.
        raise RuntimeError(f"the step has raised {error!r}") from error


def _raise(error: BaseException) -> None:
    raise error


async def _loop_for_steps(thread: LoopThread) -> asyncio.AbstractEventLoop:
    """The first loop that no step blocks. A loop for each call would break steps that share a pool of connections."""
    for companion in thread.companions:
        probe = asyncio.wrap_future(asyncio.run_coroutine_threadsafe(clocks.sleep(0), companion.loop))
        for _ in range(_PROBE_WAITS):
            await asyncio.wait([probe], timeout=BLOCKED_AFTER / _PROBE_WAITS)
            if probe.done():
                return companion.loop
        log.warning("an async step blocks its event loop, so another step gets another loop: omit its `async`")
    thread.companions.append(LoopThread("ostraka-steps"))
    return thread.companions[-1].loop


class ForwardedCalls:
    """The calls of a client, for a transaction that a step uses in another loop."""

    def __init__(self, calls: Calls) -> None:
        self._calls: Final = calls
        self._loop: Final = calls.loop

    def __getattr__(self, name: str) -> Any:
        return getattr(self._calls, name)

    async def unary(self, *arguments: Any, **options: Any) -> Any:
        call = self._calls.unary(*arguments, **options)
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(call, self._loop))
