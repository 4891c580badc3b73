"""Stalled disks: a leader steps down if its disk finishes no sync for too long, unless each quorum needs it.

It also stays if its peers report that they are no faster. It waits for two election timeouts, and for one more per
8 MiB of undecided requests: by default, up to ten in all.

Follows:  Ongaro's thesis §10.2.1: a leader may commit entries that are not on its own disk.
Departs:  in the thesis, a leader with a stalled disk continues to lead, so its own clients wait for ever. A busy disk
          must not count as stalled, because a change of the leader fails all pending requests.
Evidence: tests/consensus/test_disk_stall.py, tests/simulation/faults/test_stalled_disks.py.
"""

from __future__ import annotations

from typing import Final

from ostraka.consensus.shared.state import (
    Leadership,
)
from ostraka.model.ids import Duration

DISK_STALL_TIMEOUTS = 2
"""Minimum time that a leader waits for its disk's next sync, in election timeouts."""

SLOW_SAVES_PER_TIMEOUT: Final = 8
"""Divisor of the election timeout.

A follower whose save takes longer than the result also answers before its saves end.
"""

UNDECIDED_BYTES_PER_TIMEOUT: Final = 8 << 20
"""Bytes of undecided requests that add one election timeout to a leader's wait for its disk.

No quorum has saved these requests yet, so another leader would probably not be faster."""


def stall_timeout(leader: Leadership | None, election_timeout: Duration) -> Duration:
    """Return the time without a finished sync after which the disk counts as stalled."""
    extra = 0 if leader is None else leader.batches.undecided // UNDECIDED_BYTES_PER_TIMEOUT
    return (DISK_STALL_TIMEOUTS + extra) * election_timeout
