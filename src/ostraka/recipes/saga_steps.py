"""The steps of a saga: their definitions, their argument, and the calls of their functions."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, get_type_hints

from ostraka.client import AsyncTransaction, Delete, Put, Transaction
from ostraka.recipes.base import await_user, time_after

if TYPE_CHECKING:
    import typing_extensions  # Type checkers have it. `typing` has defaults since Python 3.13.

    Data = typing_extensions.TypeVar("Data", default=Any)
else:
    Data = TypeVar("Data")


class Impossible(Exception):
    """A step can never succeed, and none of its attempts has had an effect. Steps raise this error.

    The step is neither repeated nor undone. The steps before it are undone.
    """


class Step(Generic[Data]):
    """One execution of a step, or of its undoing."""

    def __init__(self, request_id: str, data: Data, results: dict[str, Any], result: Any, token: int) -> None:
        self.id: Final = request_id
        """The request id, the same in each repetition. Other systems need it to execute the request only once."""
        self.data: Final[Data] = data
        """The saga's data, as given to `run` or `start`."""
        self.results: Final = results
        """The results of the completed steps, by their names."""
        self.result: Final = result
        """The result of a step that is undone. None: the step has failed, and may have been executed in part."""
        self.token: Final = token
        """The fencing token, which increases when another process continues the saga. Systems can refuse lower ones."""
        self._writes: Final[list[Put | Delete]] = []
        self._sleep = 0.0

    def sleep_after(self, seconds: float) -> None:
        """Let the run sleep when this step is completed. The time is saved, and no process is needed until then."""
        time_after(seconds)  # Raises ValueError.
        self._sleep = seconds

    def put(self, key: str | bytes, value: str | bytes) -> None:
        """Set a key when this step is completed. This happens exactly once, together with the saga's progress."""
        self._writes.append(Put(key, value))

    def delete(self, key: str | bytes) -> None:
        """Delete a key when this step is completed: see `put`."""
        self._writes.append(Delete(key))


Action = (
    Callable[[Step[Data]], Any]
    | Callable[[Step[Data], AsyncTransaction], Awaitable[Any]]
    | Callable[[Step[Data], Transaction], Any]
)
"""A coroutine function, or an ordinary function, which runs in a thread. It may also take a transaction."""


class StepDefinition(Generic[Data]):
    """A step of a saga, made by `Saga.step`."""

    def __init__(self, do: Action) -> None:
        self.name: Final[str] = getattr(do, "__name__", "")
        self.do: Final = _checked(do)
        self.compensation: Action | None = None

    def undo(self, compensation: Action[Data]) -> Action[Data]:
        """Register the function that undoes this step. It must also work if the step has done nothing."""
        self.compensation = _checked(compensation)
        return compensation

    @property
    def result_type(self) -> Any:
        """The annotation of the result."""
        with contextlib.suppress(NameError, TypeError):  # For example, it is imported only for type checkers.
            return get_type_hints(self.do, include_extras=True).get("return", Any)
        return Any


def _checked(act: Action) -> Action:
    if inspect.isgeneratorfunction(act) or inspect.isasyncgenfunction(act):
        raise TypeError(f"{act.__name__} would never be executed, because it has `yield`: return the result")
    return act


def is_async(act: Callable[..., Any]) -> bool:
    """True for a coroutine function, also behind a decorator."""
    return inspect.iscoroutinefunction(act) or inspect.iscoroutinefunction(inspect.unwrap(act))


def takes_transaction(act: Callable[..., Any]) -> bool:
    """True if a function needs a second argument, and its decorators accept one."""

    def accepts(count: int, follow_wrapped: bool) -> bool:
        try:
            inspect.signature(act, follow_wrapped=follow_wrapped).bind(*range(count))
        except (TypeError, ValueError):
            return False
        return True

    return accepts(2, False) and accepts(2, True) and not accepts(1, True)


async def call(act: Callable[..., Any], *arguments: object) -> Any:
    """Call a step's function. An ordinary one runs in a thread, because the event loop must renew the lock."""
    if is_async(act):
        result = act(*arguments)
    else:
        # The loop's own pool has few threads. Slow steps would delay the others, and the lookups of members' names.
        thread = ThreadPoolExecutor(1, "ostraka-step")
        running = thread.submit(contextvars.copy_context().run, _in_thread, act, *arguments)
        thread.shutdown(wait=False)
        result = await await_user(asyncio.wrap_future(running))
    return await await_user(result) if inspect.isawaitable(result) else result


def _in_thread(act: Callable[..., Any], *arguments: object) -> Any:
    try:
        return act(*arguments)
    except StopIteration as error:  # A future can't hold this exception, and would never end.
        raise RuntimeError("the step has raised StopIteration") from error
