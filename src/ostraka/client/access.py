"""Access to the inside of a blocking client, for Ostraka's own tools and for recipes."""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Sequence
from typing import Any

from ostraka.client.asynchronous import AsyncClient
from ostraka.client.blocking import Client
from ostraka.client.blocking_kv import Transaction
from ostraka.client.connections.calls import Calls
from ostraka.client.threads import Result, ThreadShare


def async_client_of(client: Client) -> AsyncClient:
    """The client for asyncio that does the work of a blocking one."""
    return client._wrapped


def thread_of(client: Client) -> ThreadShare:
    """The client's share of the background thread, for a blocking wrapper."""
    return client._thread


def calls_of(client: Client) -> Calls:
    """The connections of a client, for a coroutine that `wait_for` runs."""
    return client._wrapped._calls


def wait_for(client: Client, coroutine: Coroutine[Any, Any, Result]) -> Result:
    """Run a coroutine in the event loop of a client, and return its result."""
    return client._thread.wait(coroutine)


def put_many(transaction: Transaction, pairs: Iterable[tuple[bytes, bytes]]) -> None:
    """Set these keys to these values, in a transaction that only the caller's thread uses."""
    transaction._wrapped._put_all(pairs)


def arguments_of(client: Client) -> dict[str, Any]:
    """The keyword arguments that a client was created with, completed from its configuration."""
    return dict(client._wrapped._arguments)


def another_client(client: Client, endpoints: Sequence[str] = (), **changes: Any) -> Client:
    """A new client with the same settings and login, except for these."""
    return Client(endpoints or calls_of(client).endpoints.names, **arguments_of(client) | changes)
