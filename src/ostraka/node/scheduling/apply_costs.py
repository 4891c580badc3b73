"""The time of applying writes, on its way from the groups to the accounts of their callers.

A log entry names no caller, and has the requests of many. So the node that answers a request charges for it.
"""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.node.scheduling.accounts import LIGHT_LOAD, Load

CHEAP_WRITE_TIME: Final[Duration] = MILLISECOND // 8
BUSY_LOAD: Final[Duration] = 3 * LIGHT_LOAD  # An eighth of the time.
LONG_REST_FACTOR: Final = 4
"""A bystander waits while the leader applies a write, and again while its own member does. After a rest of this
multiple of the write's time, most of its calls meet neither."""
POOL_BYTES: Final = 64 << 10  # A request of this size pays half of the pool.
MAX_POOL_TIME: Final[Duration] = 50 * MILLISECOND
REQUEST_OVERHEAD_BYTES: Final = 256
_LONG_AGO: Final[Instant] = -3600 * SECOND


class ApplyCosts:
    """The costs in all groups of one node."""

    def __init__(self) -> None:
        self.present: Duration = 0  # The time of the request that a group is answering now.
        self.pool: Duration = 0  # Uncharged time of work for several calls: sharded batches, and turns of buckets.
        self._load: Final = Load()
        self.backlogs = 0  # The number of groups that have paused between two entries.
        self.costly_time: Duration = 0  # The time of the last entry with costly requests, from any node.
        self.costly_burst: Duration = 0  # The same, with earlier ones that no long rest has followed.
        self.costly_ended: Instant = _LONG_AGO
        self.foreign_write_at: Instant = _LONG_AGO  # The last plain write by a client of another member.

    def is_busy(self, now: Instant) -> bool:
        """True if applying takes over an eighth of the time. The rest of a write's work takes several times as long."""
        return self._load.at(now) > BUSY_LOAD

    def note_entry(self, took: Duration, requests: int, now: Instant) -> None:
        self._load.value = self._load.at(now) + took
        if took > requests * CHEAP_WRITE_TIME and took > MILLISECOND:
            rested = max(now - took - self.costly_ended, 0)
            self.costly_burst = took + min(max(self.costly_burst - rested // LONG_REST_FACTOR, 0), 2 * took)
            self.costly_time = took
            self.costly_ended = now

    def share(self, took: Duration) -> None:
        """Let the next writes pay for this time. Background work adds to it, too, and must not pile up."""
        self.pool = min(self.pool + took, MAX_POOL_TIME)

    def take_present(self) -> Duration:
        took, self.present = self.present, 0
        return took

    def take_for(self, size: int) -> Duration:
        """The charge for a write of this size that ends now: its own time, or else a part of the pool."""
        if self.present or not self.pool:
            return self.take_present()
        part = self.pool * (size + REQUEST_OVERHEAD_BYTES) // (size + POOL_BYTES)
        self.pool -= part
        return part
