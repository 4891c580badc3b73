"""Thread pools for a member that may outlive its program's main thread."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar

T = TypeVar("T")


class LastingPool(ThreadPoolExecutor):
    """Runs a job in the caller's thread once Python has stopped all pools, which it does before `atexit`."""

    _is_closed = False

    def submit(self, job: Callable[..., T], /, *arguments: Any, **named: Any) -> Future[T]:
        try:
            return super().submit(job, *arguments, **named)
        except RuntimeError as error:
            if self._is_closed or "schedule new futures" not in str(error):
                raise
        future: Future[T] = Future()
        try:
            future.set_result(job(*arguments, **named))
        except Exception as error:  # noqa: BLE001 - as in a thread of the pool.
            future.set_exception(error)
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        self._is_closed = True
        super().shutdown(wait, cancel_futures=cancel_futures)
