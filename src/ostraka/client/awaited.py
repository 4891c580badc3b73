"""Calls that a transaction must see finished before it commits: its writes and checks, but not its reads.

A coroutine without `await` never runs. So a debit would commit without its credit, or without the check of its lock.

Evidence: tests/client/transactions/test_missing_await.py.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Callable, Coroutine, Iterable
from functools import wraps
from typing import Any, TypeVar, cast

Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, Any]])


def awaited_in(transaction_of: Callable[[Any, dict[str, Any]], Any]) -> Callable[[Method], Method]:
    """A decorator for coroutine methods. `transaction_of`: gets `self` and the keywords, and may return None."""

    def decorate(method: Method) -> Method:
        @wraps(method)
        def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
            coroutine = method(self, *args, **kwargs)
            if (transaction := transaction_of(self, kwargs)) is not None:
                transaction._expect(coroutine)
            return coroutine

        return cast(Method, as_coroutine_function(call))

    return decorate


def cancelled_tasks(calls: Iterable[object]) -> set[asyncio.Task[Any]]:
    """The cancelled tasks that still wait for one of these calls."""
    wanted = set(calls)
    tasks = set()
    for task in asyncio.all_tasks() if wanted else ():
        awaited: object = task.get_coro() if task.cancelling() and task is not asyncio.current_task() else None
        while awaited is not None and awaited not in wanted:
            awaited = getattr(awaited, "cr_await", None)
        if awaited is not None:
            tasks.add(task)
    return tasks


def as_coroutine_function(function: Method) -> Method:
    """Mark a plain function that returns a coroutine, so that frameworks and mocks await its result."""
    if sys.version_info >= (3, 12):
        return inspect.markcoroutinefunction(function)
    # Python 3.11 knows only this flag. It does not change the execution: an instruction creates a coroutine.
    function.__code__ = function.__code__.replace(co_flags=function.__code__.co_flags | inspect.CO_COROUTINE)
    return function
