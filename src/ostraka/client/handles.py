"""The release of handles whose callers are cancelled or interrupted.

A handle is something that a program holds, such as a lock, a lease or an item of a queue. Most are renewed in the
background, so a forgotten one would stay held as long as its process lives. Each part here builds on the one before:

- `to_the_end`: a task is cancelled only at an `await`. So the classes for asyncio undo a cancelled acquisition
  themselves, and complete a release that has begun.
- `Holder`: a signal's handler can raise in a thread after the loop has acquired the handle, or before it has begun the
  release. Only the loop knows how far the call has come, so the thread leaves the cleanup to it.
- `guarded_exit`: the handler can even raise at the first instruction of `__exit__`, which no `try` covers.

Evidence: tests/client/leases/test_handles.py.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
import weakref
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, TypeVar, cast

from ostraka.client.connections import forks
from ostraka.errors import OstrakaError
from ostraka.text import escaping_logger

Result = TypeVar("Result")
Exit = TypeVar("Exit", bound=Callable[..., None])

NOT_ENTERED: Final = "it was not acquired yet: use it in `with` or `async with`"
"""The reason why a new handle counts as lost."""

log = escaping_logger("ostraka.client")


class MustBeEntered:
    """Base of the results of calls that sound like actions, such as `campaign()`. Dropping one unused is logged."""

    # A `__del__` would also run for each used handle, and Python would ignore an interrupt in it.
    _warning: weakref.finalize[..., Any] | None = None

    def _warn_unless_entered(self, omission: str, call: str) -> None:
        self._warning = weakref.finalize(self, log.warning, "%s: use `%s` in `with` or `async with`", omission, call)

    def _mark_entered(self) -> None:
        if self._warning is not None:
            self._warning.detach()


async def to_the_end(release: Awaitable[object]) -> None:
    """Await a release in a task of its own. A cancellation of the caller is raised only after its end."""
    task = asyncio.ensure_future(release)
    cancellation = None
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancellation = error
    failure = None if task.cancelled() else task.exception()  # The end of its client or loop cancels it.
    if cancellation is not None:
        raise cancellation from failure
    if failure is not None:
        raise failure


@dataclass(slots=True)
class Acquisition:
    """One attempt of a thread to hold a handle."""

    task: asyncio.Task[Any] | None = None  # The task that is acquiring or releasing the handle.
    is_abandoned: bool = False
    guard: object = None  # The result of `guard_block`, until the release begins.
    handled: BaseException | None = field(default_factory=sys.exception)  # The thread was in this one's handler.

    async def run(self, call: Callable[[], Awaitable[Result]]) -> Result:
        """Await a call whose end a cleanup must wait for."""
        self.task = asyncio.current_task()
        try:
            return await call()
        finally:
            self.task = None


class Holder:
    """Tracks which acquisition holds a handle, and releases the handle if that one is abandoned.

    A release after every exception would be wrong. If two threads share a lock object, the second one is refused, and
    would release the lock of the first one.
    """

    def __init__(self, handle: AbstractAsyncContextManager[Any, None]) -> None:
        self._handle: Final = handle
        self.current: Acquisition | None = None  # It has succeeded, and no release has begun. Only the loop sets it.
        self._abandoned: deque[Acquisition] = deque()
        self._cleanup: asyncio.Task[None] | None = None
        forks.register(self)

    def _after_fork(self) -> None:
        self.current = self._cleanup = None
        self._abandoned = deque()

    async def acquire(self, acquisition: Acquisition, call: Callable[[], Awaitable[Result]]) -> Result:
        """Await a call that acquires the handle, unless it raises or returns False."""
        await self.clean_up()  # A program may try again at once, with the same object.
        if acquisition.is_abandoned:
            raise asyncio.CancelledError
        result = await acquisition.run(call)
        if result is not False:
            self.current = acquisition
        return result

    async def release(self, acquisition: Acquisition | None, call: Callable[[], Awaitable[None]]) -> None:
        """Await a call that releases the handle. Once begun, it must do so even if it is cancelled."""
        await self.clean_up()
        if acquisition is not None and acquisition.is_abandoned:
            return  # The cleanup has released it. A second release could hit the next acquisition.
        self._end_current()
        await (call() if acquisition is None else acquisition.run(call))

    def abandon(self, acquisition: Acquisition) -> None:
        """Give up an acquisition, from any thread. Let the loop `clean_up` afterwards."""
        acquisition.is_abandoned = True
        self._abandoned.append(acquisition)

    async def clean_up(self) -> None:
        """Undo the abandoned acquisitions."""
        while self._abandoned:
            if self._cleanup is None or self._cleanup.done():
                self._cleanup = asyncio.create_task(self._undo_oldest())
            await asyncio.shield(self._cleanup)

    async def _undo_oldest(self) -> None:
        acquisition = self._abandoned[0]
        try:
            if acquisition.task is not None:
                if not acquisition.task.cancelling():
                    acquisition.task.cancel()
                await asyncio.wait([acquisition.task])
            if acquisition is self.current:
                self._end_current()
                with suppress(OstrakaError):  # The client is closed, so nothing is renewed.
                    await self._handle.__aexit__(asyncio.CancelledError, asyncio.CancelledError(), None)
        finally:
            self._abandoned.popleft()

    def _end_current(self) -> None:
        if self.current is not None:
            self.current.guard = None
            self.current = None


class _LastLookup(threading.local):
    bound_exit: weakref.ref[partial[None]] | None = None


_last_lookup: Final = _LastLookup()


class _GuardedExit:
    def __init__(self, method: Callable[..., None]) -> None:
        self._method: Final = method

    def __get__(self, handle: object, owner: type | None = None) -> Callable[..., None]:
        if handle is None:
            return self._method
        bound = partial(self._method, handle)  # Python would drop a bound method before it calls it.
        _last_lookup.bound_exit = weakref.ref(bound)
        return bound


def guarded_exit(method: Exit) -> Exit:
    """Mark the `__exit__` of a class whose `__enter__` calls `guard_block`."""
    return cast(Exit, _GuardedExit(method))


def guard_block(handle: object, clean_up: Callable[[], None]) -> object:
    """Call `clean_up` at the end of the `with` statement that is entering this handle, if the result is kept so long.

    Python runs a signal's handler at the next call. So if a block ends with a long operation, such as `a @ b`, the
    handler raises at the very start of `__exit__`. But a `with` statement looks `__exit__` up just before it calls
    `__enter__`, and drops it when it ends, in whatever way. A weak reference reports that. One to the handle would not
    do: tracebacks keep the handle, and `client.lock(name).acquire()` holds a lock without keeping its object.

    Drop the result in a normal exit, since Python would ignore an interrupt during `clean_up`.
    """
    looked_up = _last_lookup.bound_exit
    _last_lookup.bound_exit = None
    bound = None if looked_up is None else looked_up()
    if bound is None or bound.args[0] is not handle:  # The program calls `__enter__` itself.
        return None
    process = os.getpid()  # A fork drops the statements of all other threads.
    return weakref.ref(bound, lambda _: clean_up() if os.getpid() == process else None)
