"""The time of applying writes, on its way from the groups to the accounts of their callers.

A log entry names no caller, and has the requests of many. So the node that answers a request charges for it.

The state machine has no clock, so each entry's measured time is divided in proportion to the work that its requests
report.
"""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import MILLISECOND, Duration

POOL_BYTES: Final = 64 << 10  # A request of this size pays half of the pool.
MAX_POOL_TIME: Final[Duration] = 50 * MILLISECOND
REQUEST_OVERHEAD_BYTES: Final = 256


class ApplyCosts:
    """The costs in all groups of one node."""

    def __init__(self) -> None:
        self.current: Duration = 0  # The time of the request that a group is answering now.
        self.pool: Duration = 0  # Uncharged time of work for several calls: sharded batches, and turns of buckets.
        self.backlogs = 0  # The number of groups that have paused between two entries.

    def share(self, took: Duration) -> None:
        """Let the next writes pay for this time. Background work adds to it, too, and must not pile up."""
        self.pool = min(self.pool + took, MAX_POOL_TIME)

    def take_current(self) -> Duration:
        took, self.current = self.current, 0
        return took

    def take_for(self, size: int) -> Duration:
        """The charge for a write of this size that ends now: its own time, or else a part of the pool."""
        if self.current or not self.pool:
            return self.take_current()
        part = self.pool * (size + REQUEST_OVERHEAD_BYTES) // (size + POOL_BYTES)
        self.pool -= part
        return part
