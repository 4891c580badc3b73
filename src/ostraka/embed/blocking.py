"""`Node` and `replicate` for threads. The member runs in the background thread that all blocking clients share."""

from __future__ import annotations

import atexit
from collections.abc import Callable
from concurrent.futures import CancelledError
from contextlib import suppress
from typing import Any, Final, Generic, Self, TypeVar, overload

from ostraka.client import Client
from ostraka.client.durations import Seconds
from ostraka.client.handles import Acquisition, Holder, guard_block, guarded_exit
from ostraka.client.threads import ThreadShare
from ostraka.embed import node
from ostraka.embed.marks import Replicable
from ostraka.errors import ConfigurationError, NotExecuted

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

    _wrapped_class: type[node.Node] = node.Node

    def __init__(self, *objects: Replicated[Any] | Replicable, **options: Any) -> None:
        """See `ostraka.Node`."""
        self._objects: Final = node._checked_objects(objects, Replicated, "ostraka.blocking")
        self._wrapped: Final = self._wrapped_class(*(obj._wrapped for obj in self._objects), **options)
        self._thread: ThreadShare | None = None
        self._client: Client | None = None
        self._holder: Final = Holder(self._wrapped)

    def __enter__(self) -> Self:
        if self._thread is None:  # Otherwise `start` refuses, and the node must keep running.
            self._guard = guard_block(self, self.close)
        return self.start()

    @guarded_exit
    def __exit__(self, *exception: object) -> None:
        try:
            if self._thread is not None and not self._wrapped.is_forked and (not exception or exception[0] is None):
                self._thread.wait(self._wrapped._require_unchanged())
        finally:
            self.close()
            self._guard = None

    def start(self) -> Self:
        """See `ostraka.Node.start`."""
        thread = ThreadShare()
        acquisition = Acquisition()
        try:
            thread.wait(self._holder.acquire(acquisition, self._wrapped.start))
            for obj in self._objects:
                obj._thread = thread
            atexit.register(self.close)  # A clean stop saves the objects for the next code.
            self._thread = thread
        except BaseException:
            self._holder.abandon(acquisition)
            thread.wait(self._holder.clean_up())  # The next node needs the directory.
            thread.leave()
            raise
        return self

    def wait_until_ready(self) -> None:
        """See `ostraka.Node.wait_until_ready`."""
        self._running().wait(self._wrapped.wait_until_ready())

    def close(self) -> None:
        """See `ostraka.Node.close`."""
        try:
            self._close()
        except BaseException:  # An interrupt must not leave the member running.
            self._close()
            raise

    def _close(self) -> None:
        thread = self._thread
        if thread is None or self._wrapped.is_forked:
            return
        if self._client is not None:
            self._client.close()
        with suppress(NotExecuted, CancelledError):  # Another thread has closed it meanwhile.
            thread.wait(self._wrapped.close())
        atexit.unregister(self.close)
        self._thread = None
        thread.leave()

    def client(self) -> Client:
        """The client of this member, over a Unix socket. It is closed with the node."""
        endpoints = self._wrapped.client().endpoints
        if self._client is None:
            client = Client(endpoints, timeout=self._wrapped._client_timeout)
            if self._wrapped._is_shared:
                client._wrapped._expect_restarts()
            self._client = client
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
