"""Writes that a `transactional` function makes outside of its transaction. Each further execution would repeat them."""

from __future__ import annotations

import weakref
from collections.abc import Iterable
from contextvars import ContextVar
from typing import Final, NamedTuple

from ostraka.client.connections.calls import Calls
from ostraka.client.operations import LAST_KEY


class OutsideWrite(NamedTuple):
    keys: list[bytes]
    revision: int


class OutsideWrites:
    """A context for one execution of a function. It records the writes of this thread or task, and of its new tasks."""

    def __init__(self, calls: Calls) -> None:
        # A connection keeps the context of the call that has opened it, and must not keep a dropped client.
        self._calls: Final = weakref.ref(calls)
        self._is_running = False
        self._writes: Final[list[OutsideWrite]] = []

    def __enter__(self) -> None:
        self._is_running = True
        self._token = _executions.set((*_executions.get(), self))

    def __exit__(self, *exception: object) -> None:
        self._is_running = False  # A task that the function has started keeps the context.
        _executions.reset(self._token)

    def add(self, calls: Calls, write: OutsideWrite) -> None:
        own = self._calls() if self._is_running else None
        if own is not None and (calls is own or _keyspace(calls) == _keyspace(own)):
            self._writes.append(write)

    def conflicting(self, snapshot: int, reads: Iterable[tuple[bytes, bytes]]) -> dict[bytes, bytes]:
        """The ranges with a key that was written after the snapshot: the start of each, and that key."""
        written = {key for write in self._writes if write.revision > snapshot for key in write.keys}
        return {
            start: key
            for start, end in reads
            for key in (sorted(written) if end else written & {start})
            if start <= key and (end in (b"", LAST_KEY) or key < end)
        }


_executions: Final[ContextVar[tuple[OutsideWrites, ...]]] = ContextVar("executions", default=())


def record(calls: Calls, keys: Iterable[bytes], revision: int) -> None:
    """Report a successful write to all `transactional` functions from which it was called."""
    if executions := _executions.get():
        write = OutsideWrite(list(keys), revision)
        for execution in executions:
            execution.add(calls, write)


def _keyspace(calls: Calls) -> object:
    return calls.metadata, {endpoint.name for endpoint in calls.endpoints.each}
