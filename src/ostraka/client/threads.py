"""Blocking wrappers for the classes for asyncio, which run in the event loop of a background thread.

A blocking method passes the coroutine to this thread, and waits for the result. So both clients share one
implementation, all threads of an application share the connections, and leases are renewed while the application
computes. A call costs two thread switches. A separate client with blocking sockets would also need a thread, to renew
leases.

Under gevent's monkey patching the thread is a greenlet, and waiting lets other greenlets run.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import contextvars
import os
import threading
import weakref
from collections import deque
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any, Concatenate, Final, Generic, ParamSpec, Self, TypeVar, cast

from ostraka.client.connections.calls import forked
from ostraka.errors import NotExecuted

Arguments = ParamSpec("Arguments")
Answer = TypeVar("Answer")
Original = TypeVar("Original")


def blocking(
    method: Callable[Concatenate[Any, Arguments], Coroutine[Any, Any, Answer]],
) -> Callable[Concatenate[Any, Arguments], Answer]:
    """Convert a coroutine method to a blocking method of `BlockingWrapper`."""

    @wraps(method)
    def wait(self: BlockingWrapper[Any], *args: Arguments.args, **kwargs: Arguments.kwargs) -> Answer:
        return self._thread.wait(method(self._wrapped, *args, **kwargs))

    return cast(Callable[Concatenate[Any, Arguments], Answer], wait)


class LoopThread:
    """A thread with an event loop, for all clients of the process. It ends when the last client is closed."""

    def __init__(self) -> None:
        started: concurrent.futures.Future[tuple[asyncio.AbstractEventLoop, asyncio.Event]] = (
            concurrent.futures.Future()
        )
        self._jobs: Final[deque[_Job]] = deque()
        self._woken = False  # True if the loop will start the jobs.
        thread = threading.Thread(target=self._run, args=(started,), name="ostraka-client", daemon=True)
        thread.start()
        self.process: Final = os.getpid()
        self.users = 0  # The number of clients.
        self._thread: Final = thread
        self.loop, self._stopping = started.result()

    def leave(self) -> None:
        """Remove one client. The thread ends after the last one."""
        global _current
        with _lock:
            self.users -= 1
            if self.users or os.getpid() != self.process:  # After a fork, the thread does not exist in the child.
                return
            _current = None
        self.loop.call_soon_threadsafe(self._stopping.set)
        if threading.current_thread() is not self._thread:
            self._thread.join()

    def wait(self, coroutine: Coroutine[Any, Any, Answer]) -> Answer:
        """Run a coroutine in the loop, and return its result. An interrupt cancels it."""
        if os.getpid() != self.process:
            coroutine.close()
            raise forked(self.process)
        job = _Job(coroutine)
        self._jobs.append(job)
        try:
            try:
                if not self._woken:  # One wake-up starts all jobs that were added until then.
                    self._woken = True
                    self.loop.call_soon_threadsafe(self._start_jobs)
            except RuntimeError:  # The loop is closed.
                self._refuse_jobs()
            job.done.acquire()
        except BaseException:
            self.loop.call_soon_threadsafe(self._start_jobs)  # The interrupt may have come before the wake-up.
            self.loop.call_soon_threadsafe(job.cancel)
            raise
        if job.error is None:
            return cast(Answer, job.answer)
        try:
            raise job.error
        except StopAsyncIteration:
            raise StopIteration from None
        finally:
            job.error = None  # Breaks a reference cycle of the error, its traceback and this frame.

    def _start_jobs(self) -> None:
        if self._stopping.is_set():  # The loop ends, so a new task would not finish.
            self._refuse_jobs()
            return
        self._woken = False
        while self._jobs:
            self._jobs.popleft().begin(self.loop)

    def _refuse_jobs(self) -> None:
        """Refuse jobs that were added after the end of the loop, so that their threads don't wait forever."""
        self._woken = False
        with contextlib.suppress(IndexError):  # Two threads may do this at once.
            while True:
                self._jobs.popleft().refuse()

    def _run(self, started: concurrent.futures.Future[tuple[asyncio.AbstractEventLoop, asyncio.Event]]) -> None:
        with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
            stopping = asyncio.Event()
            started.set_result((runner.get_loop(), stopping))
            runner.run(_until(stopping))
        self._refuse_jobs()


class _Job:
    """A coroutine and its result. It takes half as much time as `asyncio.run_coroutine_threadsafe`."""

    __slots__ = ("answer", "context", "coroutine", "done", "error", "task")

    def __init__(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        self.coroutine = coroutine
        self.context = contextvars.copy_context()  # Otherwise it would get that of the thread that wakes the loop.
        self.answer: Any = None
        self.error: BaseException | None = None
        self.task: asyncio.Task[Any] | None = None
        self.done = threading.Lock()
        self.done.acquire()

    def begin(self, loop: asyncio.AbstractEventLoop) -> None:
        self.task = loop.create_task(self.coroutine, context=self.context)
        self.task.add_done_callback(self.ended)

    def ended(self, task: asyncio.Task[Any]) -> None:
        if task.cancelled():
            self.error = concurrent.futures.CancelledError()
        else:
            self.error = task.exception()
            if self.error is None:
                self.answer = task.result()
        self.done.release()

    def refuse(self) -> None:
        self.coroutine.close()
        self.error = NotExecuted("this client is closed")
        self.done.release()

    def cancel(self) -> None:
        if self.task is not None:
            self.task.cancel()


async def _until(stopping: asyncio.Event) -> None:
    await stopping.wait()


_lock = threading.RLock()  # Reentrant, since a garbage collection may close a client at any moment.
_current: LoopThread | None = None


def loop_thread() -> LoopThread:
    """Get the `LoopThread` of this process, and count one more client. The client must call `leave` at its end."""
    global _current
    with _lock:
        if _current is None or _current.process != os.getpid():
            _current = LoopThread()
        _current.users += 1
        return _current


def _after_fork() -> None:
    global _lock
    _lock = threading.RLock()  # Another thread may have held the lock at the fork.


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


class ThreadShare:
    """One client's use of the thread. It ends with `leave`, or when the client and all its objects are unreferenced."""

    def __init__(self) -> None:
        thread = loop_thread()
        self.wait: Final = thread.wait
        self.leave: Final = weakref.finalize(self, thread.leave)


class BlockingWrapper(Generic[Original]):
    """Base of the blocking classes. `_wrapped`: the object for asyncio, which is used only in the event loop."""

    def __init__(self, wrapped: Original, thread: ThreadShare) -> None:
        self._wrapped: Final = wrapped
        self._thread: Final = thread


Context = TypeVar("Context", bound=contextlib.AbstractAsyncContextManager[Any, None])


class BlockingContext(BlockingWrapper[Context]):
    """Base of the blocking classes that are used in a `with` statement."""

    def __enter__(self) -> Self:
        self._thread.wait(self._wrapped.__aenter__())
        return self

    def __exit__(self, *exception: Any) -> None:
        self._thread.wait(self._wrapped.__aexit__(*exception))
