"""Checks and conversions of the two kinds of clients that recipes get: for asyncio, and for threads."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any, Concatenate, Final, ParamSpec, Protocol, TypeVar, cast, overload

from ostraka.client import AsyncClient, AsyncTransaction, Client, Transaction
from ostraka.client.access import async_client_of
from ostraka.client.awaited import awaited_in
from ostraka.client.layers import calls_of
from ostraka.client.threads import BlockingWrapper, ThreadShare

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result", covariant=True)


def async_client(client: AsyncClient | Client, recipe: object) -> AsyncClient:
    """The client of a recipe for asyncio. Raises TypeError for one for threads."""
    if isinstance(client, Client):
        name = type(recipe).__name__
        raise TypeError(f"{name} needs an AsyncClient: with a Client, use {name.removeprefix('Async')}")
    return client


def own_transaction(client: AsyncClient, transaction: AsyncTransaction | Transaction) -> AsyncTransaction:
    """A transaction that a recipe of this client can join. That of another client may be in another keyspace."""
    inner = transaction._wrapped if isinstance(transaction, Transaction) else transaction
    if not isinstance(inner, AsyncTransaction) or inner._calls.endpoints is not calls_of(client).endpoints:
        raise ValueError("the transaction must come from transaction() or transactional of the recipe's own client")
    return inner


def _given_transaction(_recipe: object, kwargs: dict[str, Any]) -> AsyncTransaction | None:
    transaction = kwargs.get("transaction")
    inner = transaction._wrapped if isinstance(transaction, Transaction) else transaction
    return inner if isinstance(inner, AsyncTransaction) else None


awaited_in_transaction: Final = awaited_in(_given_transaction)
"""A decorator for methods with the keyword `transaction`: that one commits only if the call was awaited."""


def inner_client(client: Client | AsyncClient, recipe: object) -> AsyncClient:
    """The client for asyncio inside the client of a recipe for threads."""
    if isinstance(client, AsyncClient):
        name = type(recipe).__name__
        raise TypeError(f"{name} is for threads, and needs a Client: with an AsyncClient, use Async{name}")
    return async_client_of(client)


def unwrapped(client: AsyncClient | Client) -> AsyncClient:
    """The client for asyncio behind either kind."""
    return async_client_of(client) if isinstance(client, Client) else client


def _share_for(wrapper: BlockingWrapper[Any], kwargs: dict[str, Any]) -> ThreadShare:
    """A call that joins a transaction takes turns with the transaction's own calls."""
    transaction = kwargs.get("transaction")
    return transaction._thread if isinstance(transaction, Transaction) else wrapper._thread


def blocking_in_transaction(
    method: Callable[Concatenate[Any, Arguments], Coroutine[Any, Any, Result]],
) -> Callable[Concatenate[Any, Arguments], Result]:
    """As `threads.blocking`, but the method begins inline if it is given a blocking `transaction`."""

    @wraps(method, updated=())  # It must not inherit the mark of a coroutine function.
    def run(self: BlockingWrapper[Any], *args: Any, **kwargs: Any) -> Any:
        share = _share_for(self, kwargs)
        execute = share.wait if share is self._thread else share.run
        return execute(method(self._wrapped, *args, **kwargs))

    return cast(Callable[Concatenate[Any, Arguments], Result], run)


class _ForBoth(Protocol[Arguments, Result]):
    @overload
    def __call__(
        self, client: AsyncClient, *args: Arguments.args, **kwargs: Arguments.kwargs
    ) -> Coroutine[Any, Any, Result]: ...
    @overload
    def __call__(self, client: Client, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result: ...


def for_both_clients(
    method: Callable[Concatenate[Any, AsyncClient | Client, Arguments], Coroutine[Any, Any, Result]],
) -> _ForBoth[Arguments, Result]:
    """Let a coroutine method block if its first argument is a client for threads."""

    awaited = awaited_in_transaction(method)

    @wraps(method)
    def run(self: object, client: AsyncClient | Client, *args: Any, **kwargs: Any) -> Any:
        coroutine = awaited(self, client, *args, **kwargs)
        return _share_for(client, kwargs).wait(coroutine) if isinstance(client, Client) else coroutine

    return cast("_ForBoth[Arguments, Result]", run)
