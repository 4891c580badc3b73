"""The arguments of functions and methods with `transactional`, and their calls within a transaction, for both clients.

Follows:  FoundationDB's decorator of the same name: a function that is given a transaction joins it.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, ParamSpec, Protocol, TypeVar, overload

from ostraka.client.connections.calls import Calls
from ostraka.client.transactions import AsyncTransaction
from ostraka.errors import OstrakaError

if TYPE_CHECKING:
    from ostraka.client.blocking_kv import Transaction

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result", covariant=True)
AnyTransaction = TypeVar("AnyTransaction", contravariant=True)

# No context variable: the tasks and threads that a function starts would inherit it.
_running: Final[set[tuple[Calls, object]]] = set()


class Transactional(Protocol[AnyTransaction, Arguments, Result]):
    """The type of a decorated function or method: its transaction is optional."""

    __name__: str

    @overload
    def __call__(self, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result: ...
    @overload
    def __call__(self, transaction: AnyTransaction, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result: ...


class TransactionParameter:
    """The parameter of a function that gets the transaction: the first one, or the one after `self` or `cls`."""

    def __init__(self, function: Callable[..., Any], kind: type, calls: Calls) -> None:
        """`kind`: the class of this client's transactions."""
        self._signature = inspect.Signature()
        with suppress(ValueError):  # Functions in C may have no signature.
            self._signature = inspect.signature(function)
        names = [*self._signature.parameters, "", ""]
        is_of_transaction = function is getattr(kind, getattr(function, "__name__", ""), None)  # As `Transaction.get`.
        self._position: Final = int(names[0] in ("self", "cls") and not is_of_transaction)
        self._name: Final = names[self._position]
        self._kind: Final = kind
        self._calls: Final = calls

    def given(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """The transaction that the caller passes, or None. Raises ValueError for that of another client."""
        given = args[self._position] if len(args) > self._position else kwargs.get(self._name)
        if not isinstance(given, self._kind):
            return None
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError:
            return None  # The function takes a second transaction.
        transaction = getattr(given, "_wrapped", given)
        assert isinstance(transaction, AsyncTransaction)
        if transaction._calls is not self._calls:  # It may be in another keyspace.
            raise ValueError("a function can only join a transaction of the client whose `transactional` it has")
        return given

    def insert(self, transaction: object, args: tuple[Any, ...]) -> tuple[Any, ...]:
        return *args[: self._position], transaction, *args[self._position :]


@contextmanager
def running_function(calls: Calls) -> Iterator[None]:
    """Note that this task or thread runs a function of this client."""
    caller = calls, _task_or_thread()
    is_outermost = caller not in _running
    try:
        _running.add(caller)
        yield
    finally:
        if is_outermost:
            _running.discard(caller)


def noting_function(calls: Calls, function: Callable[..., Any]) -> Callable[..., Any]:
    """A function with `running_function`, in whatever thread it is called, and in the task that awaits its result."""

    async def finish(result: Awaitable[Any]) -> Any:
        with running_function(calls):
            return await result

    def call(*args: Any) -> Any:
        with running_function(calls):
            result = function(*args)
        return finish(result) if inspect.isawaitable(result) else result

    return call


def is_in_function(calls: Calls) -> bool:
    """True if this task or thread runs a `transactional` function of this client, or a step with a transaction."""
    return bool(_running) and (calls, _task_or_thread()) in _running


def _task_or_thread() -> object:
    return (asyncio._get_running_loop() and asyncio.current_task()) or threading.current_thread()


async def run_joined(transaction: AsyncTransaction, function: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
    """Run a function as a part of a transaction. If it raises, discard its writes."""
    savepoints = transaction._savepoints
    savepoint = savepoints.begin(has_threads=False)
    try:
        with running_function(transaction._calls):
            result = await function()
    except BaseException:
        savepoint.has_failed = True
        savepoints.roll_back(savepoint)
        raise
    finally:
        savepoints.leave(savepoint)
    savepoints.release(savepoint)
    return result


def run_joined_blocking(transaction: Transaction, function: Callable[[], Any]) -> Any:
    """As `run_joined`, for threads."""
    savepoints = transaction._wrapped._savepoints

    async def roll_back() -> None:  # It takes turns with the calls of other threads.
        savepoints.roll_back(savepoint)

    savepoint = savepoints.begin(has_threads=True)
    try:
        with running_function(transaction._wrapped._calls):
            result = function()
    except BaseException:
        savepoint.has_failed = True
        with suppress(OstrakaError):  # The client is closed, so nothing commits.
            transaction._thread.run(roll_back())
        raise
    finally:
        savepoints.leave(savepoint)
    savepoints.release(savepoint)
    return result
