"""The roles of a replica, and the clock with which a backup checks time stamps.

Follows:  Castro and Liskov, OSDI '99, §4 (primary and backups), §4.4 (a replica between two views).
Departs:  a learner is a backup that never votes.
Evidence: tests/consensus/test_engine_contract.py.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import ClassVar

from ostraka.consensus.pbft.pacing import Pace
from ostraka.model.ids import ClusterTime, Duration, Index, Instant, NodeId
from ostraka.model.requests import Batch

BatchId = tuple[NodeId, int, int]
"""Identifies a batch: the node that made it, the number of starts of this node, and the number of the batch."""


@dataclass(slots=True)
class Backup:
    """A replica that takes part in a view, and is not its primary."""

    name: ClassVar[str] = "follower"


@dataclass(slots=True)
class Primary:
    """The replica that orders the requests of its view."""

    name: ClassVar[str] = "leader"
    next: Index  # The next index for a proposal.
    since: Instant  # The start of the view, by this replica's clock.
    clock: ClusterTime  # Cluster time at `since`.
    # Batches to be proposed, each with its origin's signature.
    batches: deque[tuple[Batch, bytes]] = field(default_factory=deque)
    pace: Pace = field(default_factory=Pace)
    taken: set[BatchId] = field(default_factory=set)  # Batches that are waiting or proposed, but not executed.
    last: bool = False  # True after the proposal of a new configuration: later entries of this view would be void.


@dataclass(slots=True)
class Changing:
    """A replica that has requested a new view, and waits for it. (§4.4)"""

    name: ClassVar[str] = "candidate"
    # The time at which the replica requests the next view. It is set once a quorum has requested this view. (§4.5.2)
    until: Instant | None = None


@dataclass(slots=True)
class Stopped:
    """A replica whose disk has failed. It sends nothing more, because it could forget its votes in a crash."""

    name: ClassVar[str] = "stopped"


Role = Primary | Backup | Changing | Stopped


@dataclass(slots=True)
class Clock:
    """A backup's estimate of cluster time, which shows whether a proposal has a wrong time stamp. (Trap 21)

    The estimate comes from the proposals that the backup has accepted. Cluster time advances with the primary's clock,
    and does not advance between views. Let the offset be cluster time minus the backup's clock. Apart from drift and
    delays, the offset never grows, and within a view it never shrinks.
    """

    slack: Duration  # Tolerance for message delays.
    drift: int  # Maximum clock drift, in ppm.
    most: tuple[ClusterTime, Instant] | None = None  # The estimated offset, and the time of the estimate.
    least: tuple[ClusterTime, Instant] | None = None  # The same, only from the proposals of this view.

    def begin_view(self) -> None:
        """Forget the lower limit of time stamps, because cluster time did not advance between the views."""
        self.least = None

    def stood_still(self, duration: Duration) -> None:
        """Reduce the lower limit of time stamps after a stall of this process, because proposals were handled late."""
        if self.least is not None:
            self.least = (self.least[0] - duration, self.least[1])

    def saw(self, stamp: ClusterTime, now: Instant) -> None:
        """Update the estimate after an accepted proposal."""
        self.most, self.least = self._follow(self.most, stamp - now, now), self._follow(self.least, stamp - now, now)

    def _follow(
        self, known: tuple[ClusterTime, Instant] | None, offset: ClusterTime, now: Instant
    ) -> tuple[ClusterTime, Instant]:
        """Move an estimate toward an offset, but no faster than clocks drift.

        If it took each offset, a primary could use the slack again with every proposal. If it kept its old time, a
        primary could save up the drift of a whole day for one jump.
        """
        if known is None:
            return offset, now
        step = self._margin(known[1], now) - self.slack
        return max(known[0] - step, min(offset, known[0] + step)), now

    def reached(self, stamp: ClusterTime, now: Instant) -> None:
        """Reset the estimate if an executed entry is far ahead of it: an earlier primary's cluster time was too low."""
        if self.most is not None and stamp - now > self.most[0] + self.slack:
            self.most = None

    def allows(self, stamp: ClusterTime, now: Instant) -> bool:
        """True if a correct primary could use this time stamp.

        With too high time stamps, leases would end early. With constant time stamps, they would never end.
        """
        if self.most is not None and stamp - now > self.most[0] + self._margin(self.most[1], now):
            return False
        return self.least is None or stamp - now >= self.least[0] - self._margin(self.least[1], now)

    def _margin(self, since: Instant, now: Instant) -> Duration:
        return self.slack + (now - since) * self.drift // 1_000_000
