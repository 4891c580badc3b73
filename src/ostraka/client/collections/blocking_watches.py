"""The blocking versions of `AsyncRowWatch` and `AsyncFollower`."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Self

from ostraka.client.collections.following import AsyncFollower, Restart, RowBatch
from ostraka.client.collections.row_types import Row
from ostraka.client.collections.watches import AsyncRowWatch
from ostraka.client.threads import BlockingContext, Result, ThreadShare, blocking, releasing
from ostraka.client.watch import Item
from ostraka.system.signals import may_run_handler


def _read(thread: ThreadShare, coroutine: Coroutine[Any, Any, Result]) -> Result:
    """Read rows or write one, inline if nothing else in this thread can interfere.

    Validators and conversions catch errors, so they would hide one of a signal's handler. A running loop would adopt
    the generators of a scan, and close them at its end.
    """
    if may_run_handler() or asyncio._get_running_loop() is not None:  # noqa: SLF001 - it is in asyncio's `__all__`.
        return thread.wait(coroutine)
    return thread.run(coroutine)


class RowWatch(BlockingContext[AsyncRowWatch[Item]]):
    """The changes of a collection's rows: use it with `with` and `for`, like a `Watch`."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Item:
        return _read(self._thread, self._wrapped.__anext__())

    @property
    def revision(self) -> int:
        """The revision up to which all changes have been returned. Resume at the next one."""
        return self._wrapped.revision

    @property
    def closed(self) -> bool:
        """True once the watch or its client is closed."""
        return self._wrapped.closed

    close = releasing(AsyncRowWatch.close)
    request_progress = blocking(AsyncRowWatch.request_progress)


class Follower(BlockingContext[AsyncFollower[Row]]):
    """The blocking version of `AsyncFollower`: iterate over it with `for`, in one thread at a time."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Restart | RowBatch[Row]:
        return self._thread.wait(self._wrapped.__anext__())

    close = releasing(AsyncFollower.close)
