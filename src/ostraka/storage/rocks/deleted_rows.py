"""The removal of deleted rows that scans keep skipping.

RocksDB keeps a tombstone for each deleted row until a compaction reaches it. Queues and locks leave thousands of them
before their first key, and each read of this key skips them all. A compaction is expensive, too. So one begins only
when scans have lost as much time as the last one took. Time decides only when rows are removed, never a result.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from time import perf_counter
from typing import Any, Final

from ostraka.storage.rocks.library import rocksdict

SLOW_STEP_SECONDS = 0.0002
"""Seconds for one row above which a scan may have skipped many deleted ones."""

SCANS_PER_SAMPLE = 13
"""Number of scans of which one measures all its steps, and the others only the first.

A prime, since requests repeat.
"""

MIN_LOST_SECONDS = 0.05
"""The time that slow steps must take together before a removal."""

MIN_DELETED_ROWS: Final = 500
"""The number of deleted rows next to each other from which they are removed."""

Remove = Callable[[Any, bytes, bytes | None], Future[None]]
"""Begins to compact a column family between two keys. None: up to its end."""


class DeletedRows:
    """Collects the slow steps of all scans of a store."""

    def __init__(self) -> None:
        self.remove: Remove | None = None  # None while the store is only read.
        self.removal: Future[None] | None = None  # The last one.
        self.slow_step: Final = SLOW_STEP_SECONDS
        self._lost = self._began = self._cost = 0.0
        self._scans = 0

    def times_next_scan(self) -> bool:
        """True if the next scan is to measure all its steps. That slows it down."""
        self._scans += 1
        return self._scans % SCANS_PER_SAMPLE == 0

    def note(self, family: Any, start: bytes, end: bytes | None, seconds: float) -> None:
        """Report a slow step of a scan, which found no row between these keys."""
        if self.remove is None or (self.removal is not None and not self.removal.done()):
            return
        self._lost += seconds
        if self._lost >= max(MIN_LOST_SECONDS, self._cost):
            self._lost = 0.0
            if has_many_deleted(family, start, end):  # Otherwise, the step has waited for the disk or a processor.
                self._began = perf_counter()
                self.removal = self.remove(family, start, end)
                self.removal.add_done_callback(self._removed)

    def _removed(self, removal: Future[None]) -> None:
        self._cost = perf_counter() - self._began


def has_many_deleted(family: Any, start: bytes, end: bytes | None) -> bool:
    """True if `MIN_DELETED_ROWS` follow `start`. It reads no more than these. Raises RocksDB's errors."""
    return next_key(family, start, end or b"\xff") is None  # No key begins with this byte.


def next_key(family: Any, start: bytes, end: bytes) -> bytes | None:
    """The first key after `start`, or else `end`. None: `MIN_DELETED_ROWS` come first. Raises RocksDB's errors."""
    options = rocksdict.ReadOptions()
    options.set_max_skippable_internal_keys(MIN_DELETED_ROWS)
    options.set_background_purge_on_iterator_cleanup(True)
    options.set_iterate_upper_bound(end)
    rows = family.iter(options)
    rows.seek(start + b"\0")
    try:
        rows.status()
    except Exception as error:
        if "incomplete" not in str(error):
            raise
        return None
    key: bytes | None = rows.key()
    return key or end
