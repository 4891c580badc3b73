"""Work that must end before its client or queue closes, because it holds a lock or an item.

Evidence: tests/client/recipes/test_stopping.py.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextvars import ContextVar, copy_context
from typing import Any, Final, TypeVar

from ostraka.client.connections import forks
from ostraka.client.handles import to_the_end

Result = TypeVar("Result")

_callers: Final[ContextVar[tuple[object, ...]]] = ContextVar("callers", default=())
"""A mark of each unit of work from which this code was called."""


class Stopped(Exception):
    """The work was cancelled or not begun, because its client or queue closes."""


def is_stopping() -> bool:
    """True if this task was cancelled. It may still be saving the result of a thread, but must begin nothing new."""
    return (task := asyncio.current_task()) is not None and task.cancelling() > 0


class RunningWork:
    """Tasks that may take long to end after their cancellation, since they wait for a thread of the user."""

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[Any], object] = {}  # Each with its mark.
        self.is_stopped = False
        forks.register(self)

    def _after_fork(self) -> None:
        self._tasks = {}

    async def run(self, work: Coroutine[Any, Any, Result], is_slow: Callable[[], bool] = bool) -> Result:
        """Await work that `stop` cancels. Raises Stopped.

        If the caller is cancelled, so is the work. The caller then waits for its end, unless it `is_slow`.
        """
        if self.is_stopped:
            work.close()
            raise Stopped
        context, mark = copy_context(), object()
        context.run(_callers.set, (*_callers.get(), mark))
        self._tasks[task := asyncio.create_task(work, context=context)] = mark
        task.add_done_callback(self._forget)
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            _cancel_once(task)
            if not is_slow():
                await asyncio.wait([task])
            raise
        if task.cancelled():
            raise Stopped
        return task.result()

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self._tasks.pop(task, None)
        if not task.cancelled():
            task.exception()  # Its caller may be gone.

    async def stop_from_inside(self) -> bool:
        """True if the work itself calls this.

        In that case all work is cancelled, and another caller must wait for its end.
        """
        forks.reset_if_forked()
        if is_inside := any(mark in _callers.get() for mark in self._tasks.values()):
            self.is_stopped = True
            for task in self._tasks:
                _cancel_once(task)
        return is_inside

    async def stop(self) -> None:
        """Refuse new work, cancel the current work, and wait for its end. Call `stop_from_inside` first.

        A cancellation, as by a second signal, is raised only after that end: a thread would run on without its lock.
        """
        forks.reset_if_forked()
        self.is_stopped = True
        if tasks := [*self._tasks]:
            for task in tasks:
                _cancel_once(task)
            await to_the_end(asyncio.gather(*tasks, return_exceptions=True))


def _cancel_once(task: asyncio.Task[Any]) -> None:
    """Cancel a task at most once.

    A second cancellation would interrupt it while it saves its result and releases its lock.
    """
    if not task.cancelling():
        task.cancel()
