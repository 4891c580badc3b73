"""Loads rows from the disk in threads, so that the event loop later finds them in memory.

rocksdict holds the interpreter lock during a `get` and in all methods of iterators, even while it waits for the disk.
Only a `get` of a list of keys releases it. So threads can load rows by their keys, but no ranges.

A thread costs several times as much as a read from the kernel's cache, and RocksDB can't tell which rows are there.
So threads are used only after the process has really read from the disk.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.model.ids import MILLISECOND, SECOND, Instant
from ostraka.storage.disk import Post
from ostraka.storage.pools import LastingPool
from ostraka.storage.rocks.families import Families
from ostraka.storage.table.table import MAX_LOADS_PER_KEY, Load, NextKey
from ostraka.system.resources import blocks_read

THREADS: Final = 8
MAX_WAITING_LOADS = 4096  # Above it, the event loop reads by itself, which slows down the clients.
CHECK_INTERVAL: Final = 2 * MILLISECOND  # Minimum time between two checks for reads from the disk.
COLD_TIME: Final = 2 * SECOND  # Threads are used for this time after the last read from the disk.

LIST_TIME_PER_BLOCK: Final = MILLISECOND // 8
"""Lists use threads for this time after each 512 bytes from the disk: without a break from 4 MB/s on.

The threads cost a list extra CPU time, which a few stray reads don't repay.
"""


class _NotInMemory(Exception):
    """Ends a probe. Its argument is the key of the row."""


class RocksPrefetcher:
    """The `table.Prefetcher` of a store on RocksDB."""

    def __init__(self, families: Families, post: Post) -> None:
        self.is_probing = False  # While it is true, the store calls `require_in_memory` before each read of a row.
        self._families: Final = families
        self._post: Final = post
        self._workers: Final = LastingPool(THREADS, "ostraka-prefetch")
        self._waiting = 0
        self._blocks = blocks_read()
        self._next_check: Instant = 0
        self._cold_until: Instant = 0
        self._lists_cold_until: Instant = 0

    def is_cold(self, now: Instant) -> bool:
        if now >= self._next_check:
            self._next_check = now + CHECK_INTERVAL
            if (blocks := blocks_read()) != self._blocks:
                until = max(self._lists_cold_until, now) + (blocks - self._blocks) * LIST_TIME_PER_BLOCK
                self._blocks, self._cold_until = blocks, now + COLD_TIME
                self._lists_cold_until = min(until, self._cold_until)
        return now < self._cold_until and self._waiting < MAX_WAITING_LOADS

    def is_cold_for_lists(self, now: Instant) -> bool:
        return self.is_cold(now) and now < self._lists_cold_until

    def probe(self, read: Callable[[], object]) -> Load | None:
        self.is_probing = True
        try:
            read()
        except _NotInMemory as missing:
            return partial(self.load_all, [missing.args[0]], _no_next_key)
        finally:
            self.is_probing = False
        return None

    def require_in_memory(self, key: bytes) -> None:
        """End the probe if RocksDB must read a file for this row."""
        if not self.is_in_memory(key):
            raise _NotInMemory(key)

    def is_in_memory(self, key: bytes) -> bool:
        """The result is only a hint: after an error, RocksDB says that the row doesn't exist."""
        may_exist, value = self._families.family_of(key).key_may_exist(key, True)
        return not may_exist or value is not None

    def load_all(self, keys: list[bytes], next_key: NextKey, done: Callable[[], None]) -> None:
        if not keys:
            self._post(done)
            return
        # A multi-get reads its rows one after the other, so each thread gets a share.
        shares = [keys[first::THREADS] for first in range(min(len(keys), THREADS))]
        running = set(range(len(shares)))
        self._waiting += len(shares)
        for number, share in enumerate(shares):
            self._workers.submit(self._load, share, next_key, partial(self._loaded, running, number, done))

    def close(self) -> None:
        self._workers.shutdown(cancel_futures=True)

    def _load(self, keys: list[bytes], next_key: NextKey, done: Callable[[], None]) -> None:
        with contextlib.suppress(Exception):  # The read itself reports errors.
            for _ in range(MAX_LOADS_PER_KEY):
                keys = [key for row in self._get_all(keys) if row and (key := next_key(row))]
                if not keys:
                    break
        with contextlib.suppress(RuntimeError):  # The event loop is closed, so no caller waits for the result.
            self._post(done)

    def _get_all(self, keys: list[bytes]) -> list[bytes | None]:
        family_of = self._families.family_of
        rows: list[bytes | None] = []
        for family in self._families.all():
            if own := [key for key in keys if family_of(key) is family]:
                rows += family.get(own)
        return rows

    def _loaded(self, running: set[int], number: int, done: Callable[[], None]) -> None:
        self._waiting -= 1
        running.remove(number)
        if not running:
            done()


def _no_next_key(row: bytes) -> None:
    return None
