"""Calls that a transaction must see finished before it commits: its writes and checks, and the reads of other tasks.

A coroutine without `await` never runs. So a debit would commit without its credit, or without the check of its lock.
A read changes nothing itself, but a task that waits for it may write next.

Evidence: tests/client/transactions/test_missing_await.py, test_forgotten_tasks.py.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from functools import wraps
from typing import Any, TypeVar, cast

Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, Any]])


def awaited_in(
    transaction_of: Callable[[Any, dict[str, Any]], Any], is_read: bool = False
) -> Callable[[Method], Method]:
    """A decorator for coroutine methods. `transaction_of`: gets `self` and the keywords, and may return None."""

    def decorate(method: Method) -> Method:
        @wraps(method)
        def call(self: Any, /, *args: Any, **kwargs: Any) -> Any:
            coroutine = method(self, *args, **kwargs)
            if (transaction := transaction_of(self, kwargs)) is not None:
                transaction._expect(coroutine, is_read)
            return coroutine

        return cast(Method, as_coroutine_function(call))

    return decorate


def cancelled_tasks(calls: Iterable[object]) -> set[asyncio.Task[Any]]:
    """The cancelled tasks that still wait for one of these calls."""
    wanted = set(calls)
    others = asyncio.all_tasks() - {asyncio.current_task()} if wanted else ()
    return {task for task in others if task.cancelling() and not wanted.isdisjoint(_coroutines_of(task))}


def waiting_task(reads: Mapping[Any, asyncio.Task[Any] | None]) -> asyncio.Task[Any] | None:
    """Another task that will go on after one of these unfinished reads. `reads`: each with the task that called it.

    The caller counts as waiting, since `gather` and `wait_for` run its read in an additional task.
    """
    tasks = asyncio.all_tasks()
    mere_reads = {task for task in tasks if task.get_coro() in reads}
    callers = {task for task in reads.values() if task is not None and not task.done()}
    for task in (tasks | callers) - mere_reads - {asyncio.current_task()}:
        awaits_read = getattr(task, "_fut_waiter", None) in mere_reads or reads.keys() & _coroutines_of(task)
        if (task in callers or awaits_read) and not task.cancelling():
            return task
    return None


def _coroutines_of(task: asyncio.Task[Any]) -> Iterator[object]:
    """A task's coroutine, the one that this awaits, and so on."""
    awaited: object = task.get_coro()
    while awaited is not None:
        yield awaited
        awaited = getattr(awaited, "cr_await", None)


def as_coroutine_function(function: Method) -> Method:
    """Mark a plain function that returns a coroutine, so that frameworks and mocks await its result."""
    if sys.version_info >= (3, 12):
        return inspect.markcoroutinefunction(function)
    # Python 3.11 knows only this flag. It does not change the execution: an instruction creates a coroutine.
    function.__code__ = function.__code__.replace(co_flags=function.__code__.co_flags | inspect.CO_COROUTINE)
    return function
