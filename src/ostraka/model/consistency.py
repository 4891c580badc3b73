"""Consistency levels of reads, and the tokens of sessions.

A member answers a read from its own state as soon as this state is recent enough for the read's level. Clients name the
level in the metadata of a call.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

import msgspec

from ostraka.model.ids import Duration

CONSISTENCY: Final = "ostraka-consistency"
MAX_STALENESS: Final = "ostraka-max-staleness"
SESSION: Final = "ostraka-session"
MAX_WAIT: Final = "ostraka-max-wait"
"""The metadata of calls that name a consistency level."""
STALENESS: Final = "ostraka-staleness"
"""The metadata of replies with the maximum age of the state that the member has read."""

LARGEST_NUMBER: Final = (1 << 63) - 1


class Consistency(StrEnum):
    """The consistency levels, the strongest first."""

    LINEARIZABLE = "linearizable"  # The newest committed state.
    BOUNDED = "bounded"  # All writes that were answered a given time before the read, or earlier.
    SESSION = "session"  # All writes that the session has made or seen.
    EVENTUAL = "eventual"  # The member's current state.


class SessionToken(msgspec.Struct, frozen=True):
    """The newest revision that a session has written or read. As text: `cdf818194e3a8c32-1234`."""

    cluster: int
    revision: int

    def __str__(self) -> str:
        return f"{self.cluster:x}-{self.revision}"

    @staticmethod
    def parse(text: str) -> SessionToken:
        """Parse a token. Raises ValueError."""
        cluster, _, revision = text.partition("-")
        if text.isascii() and revision.isdigit() and len(revision) < 20 and 0 < len(cluster) <= 16:
            try:
                token = SessionToken(int(cluster, 16), int(revision))
            except ValueError:
                pass
            else:
                if token.revision <= LARGEST_NUMBER and str(token) == text:
                    return token
        raise ValueError(f"{text[:60]!r} is not the token of a session: give one that a session returned, unchanged")


class ReadLevel(msgspec.Struct, frozen=True):
    """The consistency level of one read, with its limits."""

    consistency: Consistency
    max_staleness: Duration = 0  # For bounded reads.
    revision: int = 0  # For session and bounded reads: the state must have this revision, or a newer one.
    max_wait: Duration = 0  # Maximum time until the member's state is recent enough. 0: the default.
