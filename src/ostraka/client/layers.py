"""The interface of the client for its layers: collections and recipes.

A layer stores its data in ordinary keys. It uses the client's documented methods and the functions of this module, and
no private member. These are functions, because users would see a method of the client as part of its public interface.

Follows:  FoundationDB's layers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, ParamSpec, TypeVar

from ostraka.client.commit_sessions import CommitSessions
from ostraka.client.connections.calls import Calls
from ostraka.client.kv import AsyncKV
from ostraka.client.operations import Key
from ostraka.client.running_work import RunningWork
from ostraka.client.transactions import AsyncFunction, AsyncTransaction
from ostraka.client.watch import AsyncWatch

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class LayerClient(AsyncKV):
    """The base class of `AsyncClient`: keys, transactions and watches.

    Collections know only this class, since `AsyncClient` imports them.
    """

    _calls: Calls
    _commit_sessions: CommitSessions
    _work: RunningWork

    def transaction(self) -> AsyncTransaction:
        raise NotImplementedError

    def transactional(
        self, function: AsyncFunction[Arguments, Result]
    ) -> Callable[Arguments, Coroutine[Any, Any, Result]]:
        raise NotImplementedError

    def watch(self, *, prefix: Key, start_revision: int, prev_kv: bool = False, bookmarks: Any) -> AsyncWatch[Any]:
        raise NotImplementedError

    async def _transact(self, function: Callable[[AsyncTransaction], Awaitable[Result]]) -> Result:
        raise NotImplementedError


def calls_of(client: LayerClient) -> Calls:
    """The client's connections, for requests that it has no method for, and for leases, locks and watches."""
    return client._calls


def commit_sessions_of(client: LayerClient) -> CommitSessions:
    """The sessions in which the cluster executes each commit of the client once."""
    return client._commit_sessions


def work_of(client: LayerClient) -> RunningWork:
    """The work that the client stops, and waits for, before it closes its connections."""
    return client._work


def is_closed(client: LayerClient) -> bool:
    """True if the client is closed. Its errors then look like those of an outage, but no retry can succeed."""
    return client._calls.endpoints.closed


def in_background(client: LayerClient, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Start a task, which is cancelled when the client is closed. Raises NotExecuted if it is already closed."""
    return client._calls.in_background(work)


def streams_of(watch: AsyncWatch[Any]) -> int:
    """The number of times that a watch was created at a member. Above 1, it has reconnected."""
    return watch._streams


def decode_ahead(watch: AsyncWatch[Any]) -> Awaitable[None]:
    """Prepare the events that have arrived for the watch's `pop`. It never waits."""
    return watch._decode_ahead()


def transact(client: LayerClient, function: Callable[[AsyncTransaction], Awaitable[Result]]) -> Awaitable[Result]:
    """Run a function of the layer in a new transaction, and again after each conflict.

    It is cheaper than `transactional`, which inspects the signature of a user's function.
    """
    return client._transact(function)
