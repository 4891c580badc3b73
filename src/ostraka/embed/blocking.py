"""`Node` and `replicate` for threads. The member runs in the background thread that all blocking clients share."""

from __future__ import annotations

import atexit
from collections.abc import Callable
from typing import Any, Final, Generic, Self, TypeVar, overload

from ostraka.client import Client
from ostraka.client.durations import Seconds
from ostraka.client.threads import ThreadShare
from ostraka.embed import node
from ostraka.embed.marks import Replicable
from ostraka.errors import ConfigurationError

T = TypeVar("T")
Marked = TypeVar("Marked", bound=Replicable)


class Replicated(Generic[T]):
    """The blocking version of `ostraka.Replicated`. Any thread may call its methods."""

    def __init__(self, wrapped: node.Replicated[T]) -> None:
        self._wrapped: Final = wrapped
        self._thread: ThreadShare | None = None

    def at(self, level: str = "", max_staleness: Seconds = 0.0, token: str = "") -> Replicated[T]:
        """See `ostraka.Replicated.at`."""
        other = Replicated(self._wrapped.at(level, max_staleness, token))
        other._thread = self._thread
        return other

    def __getattr__(self, name: str) -> Callable[..., Any]:
        async def result(arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
            return await getattr(self._wrapped, name)(*arguments, **named)

        def call(*arguments: Any, **named: Any) -> Any:
            self._wrapped._running()  # Raises NotExecuted if the node does not run.
            assert self._thread is not None, "set when the node was started"
            return self._thread.wait(result(arguments, named))

        self._wrapped._method(name)  # Raises AttributeError.
        setattr(self, name, call)  # Later calls don't come here.
        return call


@overload
def replicate(  # type: ignore[overload-overlap]
    cls: type[Marked], *, name: str = "", level: str = "linearizable", client: Client | None = None
) -> Marked: ...
@overload
def replicate(
    cls: type[T], *, name: str = "", level: str = "linearizable", client: Client | None = None
) -> Replicated[T]: ...
def replicate(cls: type[T], *, name: str = "", level: str = "linearizable", client: Client | None = None) -> Any:
    """Replicate an object of this class: see `ostraka.replicate`."""
    if client is None:
        return Replicated(node.replicate(cls, name=name, level=level))
    if not isinstance(client, Client):
        raise ConfigurationError("ostraka.blocking.replicate needs a blocking Client: use ostraka.replicate instead")
    replicated = Replicated(node.replicate(cls, name=name, level=level, client=client._wrapped))
    replicated._thread = client._thread
    return replicated


class Node:
    """The blocking version of `ostraka.Node`.

        with ostraka.blocking.Node() as node:
            node.client().put("hello", "world")

    It has the same arguments and methods.
    """

    def __init__(self, *objects: Replicated[Any] | Replicable, **options: Any) -> None:
        """See `ostraka.Node`."""
        self._objects: Final = node._checked_objects(objects, Replicated, "ostraka.blocking")
        self._wrapped: Final = node.Node(*(each._wrapped for each in self._objects), **options)
        self._thread: ThreadShare | None = None
        self._client: Client | None = None

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *exception: object) -> None:
        try:
            if self._thread is not None and not self._wrapped.is_forked and (not exception or exception[0] is None):
                self._thread.wait(self._wrapped._require_unchanged())
        finally:
            self.close()

    def start(self) -> Self:
        """See `ostraka.Node.start`."""
        thread = ThreadShare()
        try:
            thread.wait(self._wrapped.start())
        except BaseException:
            thread.leave()
            raise
        self._thread = thread
        atexit.register(self.close)  # A clean stop saves the objects for the next code.
        for each in self._objects:
            each._thread = thread
        return self

    def wait_until_ready(self) -> None:
        """See `ostraka.Node.wait_until_ready`."""
        self._running().wait(self._wrapped.wait_until_ready())

    def close(self) -> None:
        """See `ostraka.Node.close`."""
        if self._thread is None or self._wrapped.is_forked:
            return
        atexit.unregister(self.close)
        if self._client is not None:
            self._client.close()
        thread, self._thread = self._thread, None
        thread.wait(self._wrapped.close())
        thread.leave()

    def client(self) -> Client:
        """The client of this member, over a Unix socket. It is closed with the node."""
        endpoints = self._wrapped.client().endpoints
        self._client = self._client or Client(endpoints, timeout=self._wrapped._client_timeout)
        self._client._wrapped._calls.endpoints.expects_restart = self._wrapped._is_shared
        return self._client

    @property
    def is_leader(self) -> bool:
        """See `ostraka.Node.is_leader`."""
        return self._wrapped.is_leader

    @property
    def token(self) -> str:
        """See `ostraka.Node.token`."""
        return self._wrapped.token

    def add(self, address: str, timeout: Seconds = 30.0) -> None:
        """See `ostraka.Node.add`."""
        self._running().wait(self._wrapped.add(address, timeout))

    def _running(self) -> ThreadShare:
        self._wrapped.client()  # Raises NotExecuted if the node does not run.
        assert self._thread is not None, "it runs"
        return self._thread
