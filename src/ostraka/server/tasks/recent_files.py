"""The space that other files have recently taken from a node. No backup is deleted for it.

Such files are often temporary, like those of an undo or of `backup verify`. The start of a shortage would not tell
their age: on a disk that backups have filled, a small shortage may have lasted for hours.

Two cases can't wait. Once the margin that puts need is missing, all files count at once. And for history, they count
once the data has grown by a hundredth of the headroom, or a runaway would fill the disk before the compaction ends.

Evidence: tests/backup/test_pruning.py.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

from ostraka.model.ids import SECOND, Duration, Instant
from ostraka.server.rpc.member import Member

GRACE_PERIOD: Final[Duration] = 600 * SECOND  # Older files count as permanent.


class _Sample(NamedTuple):
    time: Instant
    capacity: int  # The bytes of the node's files, and those by which they can grow.
    data: int  # Bytes, including unflushed ones.


class RecentFiles:
    """Compares the node's capacity with the highest one of the grace period."""

    def __init__(self, member: Member, max_growth: float = float("inf")) -> None:
        """`max_growth`: the part of the headroom by which the data may grow before the grace period ends early."""
        self.size = 0  # Bytes.
        self._member: Final = member
        self._max_growth: Final = max_growth
        self._peaks: Final[deque[_Sample]] = deque()  # Each has a higher capacity than all later samples.

    def measure(self, headroom_beyond_puts: int) -> None:
        """Called after each check of the disk."""
        member, peaks = self._member, self._peaks
        used = member.space.state_size()
        data = used + member.host.store.unflushed_size()
        latest = _Sample(member.host.clock.now(), used + member.space.disk_headroom, data)
        while peaks and peaks[-1].capacity <= latest.capacity:
            peaks.pop()
        while peaks and self._has_expired(peaks[0], latest):
            peaks.popleft()
        peaks.append(latest)
        # Puts can't wait for the files to go.
        self.size = peaks[0].capacity - latest.capacity if headroom_beyond_puts >= 0 else 0

    def _has_expired(self, peak: _Sample, latest: _Sample) -> bool:
        has_grown = latest.data - peak.data > self._max_growth * max(self._member.space.disk_headroom, 1)
        return has_grown or latest.time - peak.time >= GRACE_PERIOD
