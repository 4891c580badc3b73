"""Stalled disks: a leader steps down if its disk finishes no save for too long.

Follows:  Ongaro's thesis §10.2.1: a leader may commit entries that are not on its own disk.
Departs:  the thesis has no such rule. Without it, the leader's own clients would wait for ever. A busy disk must not
          count as stalled, because a change of the leader fails all pending requests.
Evidence: tests/consensus/test_disk_stall.py, tests/simulation/test_stalled_disks.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.consensus.batching import BatchQueue
from ostraka.model.ids import Duration

DISK_STALL_TIMEOUTS = 2
"""Minimum time that a leader waits for its disk, in election timeouts."""

UNDECIDED_BYTES_PER_TIMEOUT: Final = 16 << 20
"""A leader waits one more election timeout for this many bytes of undecided requests.

No quorum has saved these requests, so the disks of other members are busy, too. Another leader would not be faster."""


def stall_timeout(queue: BatchQueue) -> Duration:
    """Return the maximum time that the leader with this queue waits until its disk finishes the next save."""
    timeouts = DISK_STALL_TIMEOUTS + queue.undecided // UNDECIDED_BYTES_PER_TIMEOUT
    return timeouts * queue.settings.election_timeout
