"""Loads rows from the disk in threads, so that the event loop later finds them in memory.

rocksdict holds the interpreter lock during a `get` and in all methods of iterators, even while it waits for the disk.
Only a `get` of a list of keys releases it. So threads can load single rows, but no ranges.

A thread costs several times as much as a read from the kernel's cache, and RocksDB can't tell which rows are there.
So threads are used only after the process has really read from the disk.
"""

from __future__ import annotations

import contextlib
import resource
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ostraka.model.ids import MILLISECOND, SECOND, Instant
from ostraka.storage.disk import Post
from ostraka.storage.pools import LastingPool
from ostraka.storage.table.table import Load

THREADS: Final = 8
MAX_WAITING_LOADS = 4096  # Above it, the event loop reads by itself, which slows down the clients.
CHECK_INTERVAL: Final = 2 * MILLISECOND  # Minimum time between two checks for reads from the disk.
COLD_TIME: Final = 2 * SECOND  # Threads are used for this time after the last read from the disk.


class _NotInMemory(Exception):
    """Ends a probe. Its arguments are a family and a key."""


class RocksPrefetcher:
    """The `table.Prefetcher` of a store on RocksDB."""

    def __init__(self, post: Post) -> None:
        self.is_probing = False  # While it is true, the store calls `require_in_memory` before each read of a row.
        self._post: Final = post
        self._workers: Final = LastingPool(THREADS, "ostraka-prefetch")
        self._waiting = 0
        self._blocks = _blocks_read()
        self._next_check: Instant = 0
        self._cold_until: Instant = 0

    def is_cold(self, now: Instant) -> bool:
        if now >= self._next_check:
            self._next_check = now + CHECK_INTERVAL
            if (blocks := _blocks_read()) != self._blocks:
                self._blocks, self._cold_until = blocks, now + COLD_TIME
        return now < self._cold_until and self._waiting < MAX_WAITING_LOADS

    def probe(self, read: Callable[[], object]) -> Load | None:
        self.is_probing = True
        try:
            read()
        except _NotInMemory as missing:
            return partial(self._begin, missing.args[0], missing.args[1])
        finally:
            self.is_probing = False
        return None

    def require_in_memory(self, family: Any, key: bytes) -> None:
        """End the probe if RocksDB must read a file for this row.

        The answer is only a hint: after an error, it says that the row doesn't exist.
        """
        may_exist, value = family.key_may_exist(key, True)
        if may_exist and value is None:
            raise _NotInMemory(family, key)

    def close(self) -> None:
        self._workers.shutdown(cancel_futures=True)

    def _begin(self, family: Any, key: bytes, done: Callable[[], None]) -> None:
        self._waiting += 1
        self._workers.submit(self._load, family, key, done)

    def _load(self, family: Any, key: bytes, done: Callable[[], None]) -> None:
        with contextlib.suppress(Exception):  # The read itself reports errors.
            family.get([key])
        with contextlib.suppress(RuntimeError):  # The event loop is closed, so no caller waits for the result.
            self._post(partial(self._loaded, done))

    def _loaded(self, done: Callable[[], None]) -> None:
        self._waiting -= 1
        done()


def _blocks_read() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_inblock
