"""Requesters: a request that was not sent ends with its caller.

A caller whose put has timed out may write a newer value elsewhere. If the old put still waited in some queue, it could
replace that value seconds later. So a request carries its requester, and each queue asks it before the request leaves.

A PBFT member repeats a signed batch until all its callers have left, or for five election timeouts. Then their outcome
is unknown, and it never sends the batch again. A member that hears no quorum also forgets the batches of others.

Evidence: tests/server/rpc/test_abandoned_calls.py.
"""

from __future__ import annotations

from typing import Final, Protocol

from ostraka.model.ids import Instant

GONE: Final[Instant] = -(1 << 61)
NO_DEADLINE: Final[Instant] = 1 << 61
RESERVE_DIVISOR: Final = 20  # The last twentieth of a call's timeout is left for the way of its refusal.
NOT_SENT: Final = "the request could not be sent while its caller waited, so it was dropped"


class Requester(Protocol):
    """The caller of a request. The node's own requests, such as clean-ups, have none."""

    def send_before(self) -> Instant:
        """The time from which the request must not be sent. `GONE`: the caller waits no more."""


class Committer(Requester, Protocol):
    """The requester of a write that takes effect by one proposal, after steps that change no data."""

    is_held: bool  # True while no such proposal can take effect. A refusal may then say "not executed".


class SendDeadline:
    """A requester on another node, of which only the deadline is known."""

    def __init__(self, instant: Instant) -> None:
        self._instant: Final = instant

    def send_before(self) -> Instant:
        return self._instant


def has_left(requester: Requester | None, now: Instant) -> bool:
    """True if this requester's request must not be sent any more."""
    return requester is not None and requester.send_before() <= now
