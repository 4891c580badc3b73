"""The window of a transfer: the bytes that may be under way to one peer, and the time that they may take.

Follows:  LEDBAT, RFC 6817: the window follows the delay in queues, so that heartbeats behind the data arrive in time.
          RFC 6298: a timeout is a multiple of the measured time, and doubles with each repetition.
Evidence: tests/simulation/faults/test_thin_links.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import MILLISECOND, SECOND, Duration

SMALL_MESSAGE_BYTES: Final = 4 << 10
"""A message up to this size can be repeated at each heartbeat, and is not measured."""
MIN_WINDOW_BYTES: Final = 256 << 10
MAX_WINDOW_BYTES: Final = 16 << 20
QUEUE_DELAY: Final[Duration] = 250 * MILLISECOND  # The time that a larger window may add to each response.
FIRST_BYTE_TIME: Final[Duration] = 500  # The assumed time for one byte before any measurement: 2 MB/s.
MIN_BYTE_TIME: Final[Duration] = 50
TIMEOUT_FACTOR: Final = 4
MAX_TIMEOUT: Final[Duration] = 30 * SECOND


class Window:
    """The measured state of the way to one peer: its link, and its disk."""

    __slots__ = ("_base", "_byte_time", "_queue_delay", "_queue_percent", "size")

    def __init__(self, queue_delay: Duration = QUEUE_DELAY, queue_percent: int = 0) -> None:
        """A queue may add `queue_delay` to a response, or `queue_percent` of its time without a queue, if more."""
        self.size = MIN_WINDOW_BYTES
        self._queue_delay: Final = queue_delay
        self._queue_percent: Final = queue_percent
        self._base: Duration = 0  # The time of a response without a queue.
        self._byte_time = FIRST_BYTE_TIME

    def answered(self, size: int, took: Duration, in_flight: int = MAX_WINDOW_BYTES) -> None:
        """Learn from the time between sending this many bytes and their response.

        `in_flight`: all unanswered bytes. If they don't fill half of the window, the response says nothing about it.
        """
        if size <= SMALL_MESSAGE_BYTES or 2 * in_flight < self.size:
            return
        took = max(took, 1)
        self._byte_time = max(took // size, MIN_BYTE_TIME)
        if self.size == MIN_WINDOW_BYTES or took < self._base:  # The base can also rise, as on a disk that gets slow.
            self._base = took
        target = self._base + max(self._queue_delay, self._base * self._queue_percent // 100)
        # The responses to one window at most double it, or halve it.
        change = min(max(size * (target - took) // took, -size // 2), size)
        self.size = min(max(self.size + change, MIN_WINDOW_BYTES), MAX_WINDOW_BYTES)

    def grow_to(self, other: Window, limit: int) -> None:
        """Take the size of a larger window for the same way, up to `limit`, with the time by which it would shrink."""
        size = min(other.size, limit)
        if size > self.size:
            self.size = size
            self._base = other._base

    def timed_out(self, size: int) -> None:
        """Learn that this many bytes were not answered in time."""
        if size > SMALL_MESSAGE_BYTES:
            self.size = MIN_WINDOW_BYTES
            self._byte_time = min(max(2 * self._byte_time, FIRST_BYTE_TIME), MAX_TIMEOUT // size)

    def time_for(self, size: int) -> Duration:
        """The time to wait for this many bytes, in addition to the timeout of a small message."""
        return 0 if size <= SMALL_MESSAGE_BYTES else min(TIMEOUT_FACTOR * size * self._byte_time, MAX_TIMEOUT)
