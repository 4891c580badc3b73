"""A limit for the memory of the keys and values that a member's requests have read, each alone and all together."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

from ostraka.errors import Overloaded
from ostraka.sharding.steps import Work

T = TypeVar("T")

MAX_READ_BYTES = 256 << 20
"""Approximate maximum size of the keys and values that one request reads, and that all requests hold together."""
SMALL_READ_BYTES = 2 << 20
"""A request with fewer bytes is never refused because of other requests."""


class ReadMemoryFull(Overloaded):
    """Other requests hold the memory that this one needs."""


class ReadMemory:
    """The memory of all running requests, in all keyspaces."""

    def __init__(self) -> None:
        self.used = 0

    @property
    def is_scarce(self) -> bool:
        """True if a request that was refused because of others should wait longer."""
        return self.used > MAX_READ_BYTES // 4

    def run(self, begin: Callable[[Share], Work[T]]) -> Work[T]:
        """Run a request. `begin` makes its work."""
        share = Share(self)
        try:
            return (yield from begin(share))
        finally:
            share.clear()


class Share:
    """The part of `ReadMemory` that one request uses."""

    def __init__(self, memory: ReadMemory) -> None:
        self.used = 0
        self.rows = 0  # The rows that it has read since it has let other requests run.
        self._memory: Final = memory

    def add(self, size: int) -> bool:
        """Count more bytes. Returns False if the request has too many. Raises Overloaded if all together have."""
        self.used += size
        self._memory.used += size
        if self.used > MAX_READ_BYTES:
            return False
        if self._memory.used > MAX_READ_BYTES and self.used > SMALL_READ_BYTES:
            raise ReadMemoryFull(
                "other large requests use the memory of this member; nothing was done: try again later"
            )
        return True

    def clear(self) -> None:
        """Return all bytes, since the request has dropped what it has read."""
        self._memory.used -= self.used
        self.used = 0
