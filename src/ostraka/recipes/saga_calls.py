"""The calls of steps' functions. A function that blocks or exits must not stop the loop that renews all locks.

An ordinary function runs in a thread of its own. A coroutine function runs in the loop of an `AsyncClient`, which
belongs to the program. With a `Client`, it runs in a second loop.
"""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import signal
import threading
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from ostraka.client.connections.calls import Calls
from ostraka.client.threads import LoopThread, uses_greenlets
from ostraka.client.watch import _mark_retrieved
from ostraka.recipes.base import await_user, log
from ostraka.recipes.saga_steps import Step, is_async

BLOCKED_AFTER: Final = 1.0  # Seconds without an answer after which a loop for steps counts as blocked.
_PROBE_WAITS: Final = 10  # That time is waited in parts. So a pause of the whole process counts as only one of them.


class StepCall:
    """One call of a step's function. `task` ends only when the function has ended."""

    def __init__(self, thread: LoopThread | None, act: Callable[..., Any], step: Step, *more: object) -> None:
        """`thread`: that of a `Client`."""
        self._thread: Final = None if uses_greenlets() else thread  # All greenlets can have only one loop.
        self._step: Final = step
        self._awaiting: asyncio.Task[Any] | None = None
        self.is_in_thread = not is_async(act)  # True until an ordinary function has returned.
        self.task: Final = asyncio.create_task(self._call(partial(act, step, *more)))
        self.task.add_done_callback(_mark_retrieved)

    async def result(self, timeout: float | None) -> Any:
        """Wait for the function. Raises its error, or TimeoutError. If the caller is cancelled, it may still run."""
        try:
            await asyncio.wait([self.task], timeout=timeout)
        finally:
            if is_late := not self.task.done():
                self._cancel()
        if not is_late:
            return await await_user(self.task)
        log.warning("%s has exceeded its timeout, and fails when its function has ended", self._step.id)
        await asyncio.wait([self.task])  # Otherwise a refund could come before its payment.
        raise TimeoutError(f"the attempt took longer than {timeout:g} s")

    def _cancel(self) -> None:
        self._step.cancelled.set()
        if self._awaiting is self.task:
            self.task.cancel()
        elif self._awaiting is not None:
            self._awaiting.get_loop().call_soon_threadsafe(self._awaiting.cancel)

    async def _call(self, function: Callable[[], Any]) -> Any:
        if not self.is_in_thread:
            return await self._in_loop(function)
        # The loop's own pool has few threads. Slow steps would delay the others, and the lookups of members' names.
        thread = ThreadPoolExecutor(1, "ostraka-step")
        running = thread.submit(contextvars.copy_context().run, _in_thread, function)
        thread.shutdown(wait=False)
        try:
            result = await asyncio.wrap_future(running)
        finally:
            self.is_in_thread = not running.done()
        return await self._in_loop(lambda: result) if inspect.isawaitable(result) else result

    async def _in_loop(self, function: Callable[[], Any]) -> Any:
        if self._thread is None:
            return await self._await(function)
        loop = await _loop_for_steps(self._thread)
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._await(function), loop))

    async def _await(self, function: Callable[[], Any]) -> Any:
        self._awaiting = asyncio.current_task()
        try:
            result = None if self._step.cancelled.is_set() else function()
            return await result if inspect.isawaitable(result) else result
        except (SystemExit, KeyboardInterrupt) as error:
            if _is_from_signal(error):
                raise
            raise RuntimeError(f"the step has raised {error!r}") from error


def _in_thread(function: Callable[[], Any]) -> Any:
    try:
        return function()
    except (SystemExit, KeyboardInterrupt, StopIteration) as error:  # They would end the loop, or never arrive there.
        raise RuntimeError(f"the step has raised {error!r}") from error


def _is_from_signal(error: BaseException) -> bool:
    """True if Ctrl-C or a signal's handler wants to end the program. Handlers run inside any code, such as a step."""
    if threading.current_thread() is not threading.main_thread():
        return False
    handlers = {getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()}
    frames = traceback.walk_tb(error.__traceback__)
    return isinstance(error, KeyboardInterrupt) or any(frame.f_code in handlers for frame, _ in frames)


async def _loop_for_steps(thread: LoopThread) -> asyncio.AbstractEventLoop:
    """The first loop that no step blocks. A loop for each call would break steps that share a pool of connections."""
    for companion in thread.companions:
        answer = asyncio.wrap_future(asyncio.run_coroutine_threadsafe(asyncio.sleep(0), companion.loop))
        for _ in range(_PROBE_WAITS):
            await asyncio.wait([answer], timeout=BLOCKED_AFTER / _PROBE_WAITS)
            if answer.done():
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
