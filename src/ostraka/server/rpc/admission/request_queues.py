"""Requests that must not overtake an earlier one of their connection, which waits.

Only the creation of a watch waits in this way, and at most for a heartbeat: see `services.watch.barriers`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from ostraka.transport.http2.server import ServerConnection

MAX_QUEUED_BYTES: Final = 1 << 20
"""Maximum memory of a connection's queued requests. Above it, the oldest ones wait no longer."""


class _Queue:
    def __init__(self) -> None:
        self.requests: Final = deque[tuple[Callable[[], None], Callable[[], bool], int]]()
        self.size = 0


class RequestQueues:
    """The queues of all connections."""

    def __init__(self) -> None:
        self.by_connection: Final[dict[ServerConnection, _Queue]] = {}  # It has no empty queue.

    def add(
        self,
        connection: ServerConnection,
        handle: Callable[[], None],
        must_wait: Callable[[], bool] = lambda: False,
        size: int = 0,
    ) -> None:
        """Call `handle` after the connection's earlier requests. `size`: its memory in bytes.

        Call `advance` once `must_wait` has become false.
        """
        queue = self.by_connection.setdefault(connection, _Queue())
        queue.requests.append((handle, must_wait, size))
        queue.size += size
        self.advance(connection)

    def advance(self, connection: ServerConnection) -> None:
        """Handle the connection's requests, up to the first one that must wait."""
        while (queue := self.by_connection.get(connection)) is not None:
            handle, must_wait, size = queue.requests[0]
            if must_wait() and queue.size <= MAX_QUEUED_BYTES:
                return
            queue.requests.popleft()
            queue.size -= size
            if not queue.requests:
                del self.by_connection[connection]
            handle()
