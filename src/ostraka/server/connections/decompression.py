"""Decompression of large messages, one at a time in the whole server.

A message of 2 KB may have 2 MB of content, which takes 10 ms to decompress. So many such messages could fill the memory
and keep other clients waiting. This queue decompresses them one after the other, in short steps. The scheduler
gives it a turn as it does to a busy client.
"""

from __future__ import annotations

from typing import Final, Protocol

from ostraka.node.scheduling.accounts import Flow
from ostraka.node.scheduling.scheduler import Scheduler


class CompressedInput(Protocol):
    """A connection with large compressed messages. It reads no further input until they are decompressed."""

    def decompress_next(self) -> bool:
        """Decompress the next part of a message. Returns False if no message is left."""


class DecompressionQueue:
    """The connections with large compressed messages, in the order of their arrival."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler: Final = scheduler
        self._connections: Final[dict[CompressedInput, None]] = {}

    def add(self, connection: CompressedInput, flow: Flow) -> None:
        """Put the connection at the end of the queue, unless it has a place already."""
        self._connections[connection] = None
        self._scheduler.enqueue(flow, self)

    def remove(self, connection: CompressedInput) -> None:
        """Remove a connection that has ended."""
        self._connections.pop(connection, None)

    def process_next(self) -> bool:
        """Decompress the next part of the first connection's messages. Returns False if the queue is empty."""
        first = next(iter(self._connections), None)
        if first is not None and not first.decompress_next():
            self._connections.pop(first, None)
        return bool(self._connections)
