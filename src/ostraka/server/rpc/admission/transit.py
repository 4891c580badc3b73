"""A limit on a node's writes in transit (to the leader, to a quorum, and back), against head-of-line blocking.

A write that is quick to apply can still take long to cross a thin link, and renewals would queue behind it there. So
the window of writes is also full when more bytes would only add delay.

Evidence: tests/simulation/faults/test_writes_on_thin_links.py, tests/server/rpc/test_transit.py.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.model.window import MIN_WINDOW_BYTES, SMALL_MESSAGE_BYTES, Window

MAX_UNCOUNTED_BYTES: Final = 1 << 10  # Writes up to this size, such as those of locks, never wait for a link.
TRANSIT_TIMEOUT: Final[Duration] = SECOND  # For a small write. Each `MIN_WINDOW_BYTES` add as much.
SLOW_QUEUE_PERCENT: Final = 50
"""The delay that a queue may add to a slow group's write, relative to its time without a queue.

With syncs of 0.5 s, a single write takes 1.6 to 2.5 s. A fixed delay would take this variation for a queue, and the
window would never hold a second large write. On a full link, a second write adds 100 percent, so the window shrinks.
"""
MAX_TAKEOVER_BYTES: Final = 2 << 20
"""The capacity that a slow group gets without a measurement of its own.

Its log may take only one large entry for each sync. Steps that time out there are repeated, and lengthen the queue.
"""


class SentWrite:
    def __init__(self, size: int, since: Instant) -> None:
        self.size: Final = size
        self.since: Final = since


class Transit:
    """Counts the writes in transit. One that waits for something else, such as a lock, soon counts no more."""

    def __init__(self, is_for_slow_groups: bool = False) -> None:
        self._window: Final = Window(queue_percent=SLOW_QUEUE_PERCENT if is_for_slow_groups else 0)
        self._writes: Final[OrderedDict[SentWrite, None]] = OrderedDict()  # The oldest first.
        self._bytes = 0
        self._full_at: Instant = -1
        self._measured_at: Instant = -1
        self._last_duration: Duration = 0
        self._unmeasured_bytes = 0  # `Window` ignores small sizes, so they are added up.

    def take_over_from(self, other: Transit) -> None:
        """Get the capacity that writes had before they changed to this window.

        A window doubles once for each round trip. If it began small for a slow group, its waiters would time out.
        Only a newer measurement counts, and only while no write is here. Otherwise a full link could never shrink it.
        """
        if not self._writes and other._measured_at > self._measured_at:
            self._measured_at = other._measured_at
            self._window.grow_to(other._window, MAX_TAKEOVER_BYTES)

    def has_capacity(self, size: int, now: Instant) -> bool:
        while size > MAX_UNCOUNTED_BYTES and self._bytes >= self._window.size:
            self._full_at = now
            oldest = next(iter(self._writes))
            timeout = TRANSIT_TIMEOUT + TRANSIT_TIMEOUT * oldest.size // MIN_WINDOW_BYTES + self._last_duration
            if now - oldest.since < timeout:
                return False
            self._remove(oldest)
        return True

    def begin(self, size: int, now: Instant) -> SentWrite:
        write = SentWrite(size, now)
        self._writes[write] = None
        self._bytes += size
        return write

    def failed(self, write: SentWrite) -> None:
        if write in self._writes:
            self._remove(write)

    def applied(self, write: SentWrite, now: Instant) -> None:
        # A link keeps the order. So the writes that this one has overtaken are not on it.
        while write in self._writes:
            self._remove(next(iter(self._writes)))
        self._last_duration = now - write.since
        if self._full_at < write.since:
            return  # A window that was never full must not grow.
        self._unmeasured_bytes += write.size
        if self._unmeasured_bytes > SMALL_MESSAGE_BYTES:
            self._window.answered(self._unmeasured_bytes, self._last_duration)
            self._measured_at = now
            self._unmeasured_bytes = 0

    def _remove(self, write: SentWrite) -> None:
        del self._writes[write]
        self._bytes -= write.size
