"""Time limits that allow for clock drift, and for members that are slower than this one."""

from __future__ import annotations

from typing import Final

from ostraka.model.ids import Duration

MILLION: Final = 1_000_000

SLOWDOWN_FACTOR: Final = 4
"""Other members may need up to this many times as long as this member for the same work."""

MAX_EXTRA_TIMEOUTS: Final = 10
"""Maximum extra time for slower members, in election timeouts."""


def outlasting(lease: Duration, drift: int) -> Duration:
    """Return the time to wait by this member's clock until a lease has ended by all clocks. `drift`: in ppm."""
    return lease + -(-lease * drift // MILLION)


def with_slower_members(duration: Duration, election_timeout: Duration) -> Duration:
    """Return the time by which to extend timeouts after this member was busy for the time `duration`.

    The other members may be busy with the same work, and may need longer.
    """
    return duration + min(SLOWDOWN_FACTOR * duration, MAX_EXTRA_TIMEOUTS * election_timeout)
