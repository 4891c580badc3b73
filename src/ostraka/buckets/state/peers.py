"""The other replicas: which ones can be reached, and how far their clocks differ."""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from ostraka.model.ids import SECOND, Count, Duration, Instant, NodeId
from ostraka.model.window import Window

PEER_TIMEOUT: Final = 3 * SECOND
"""A replica that has sent nothing for this time counts as unreachable. Each sends a message every second."""
MAX_MESSAGE_BYTES = 4 << 20
"""The size of rows after which a message ends, however large the window is."""
MAX_FORWARDS: Final = 10_000
"""The maximum number of forwarded requests that are remembered, to recognise messages that arrive twice."""
MAX_SKEW: Final = 60 * SECOND
"""The maximum difference between this member's time of day and that of the others."""
_MAX_DELAY: Final = 1 * SECOND
"""The assumed maximum delay of a message. A peer has all that were sent longer than this before its last one."""


class Peers:
    """The state of the other replicas, as this one knows it."""

    def __init__(self, now: Instant) -> None:
        self._started: Instant = now
        self._heard: Final[dict[NodeId, Instant]] = {}
        self._down: Final[set[NodeId]] = set()
        self.avoided: frozenset[NodeId] = frozenset()  # Degraded nodes. The driver sets it.
        self.missed_since: Final[dict[NodeId, Instant]] = {}  # For each peer that may lack recent writes: since when.
        self.handed_over: Final[dict[NodeId, Count]] = {}  # The last epoch in which the member had all its data.
        self.incarnations: Final[dict[NodeId, Count]] = {}  # The last `Beat.life` of each peer.
        self.windows: Final = defaultdict[NodeId, Window](Window)  # The time that rows take to or from each peer.
        self._forwards: Final[dict[tuple[NodeId, Count], None]] = {}  # The last forwarded requests.
        # For each set of owners: those that have answered first, and when all were asked. See `quorum_reads`.
        self.quickest: Final[dict[tuple[NodeId, ...], tuple[set[NodeId], Instant]]] = {}
        self._skews: Final[dict[NodeId, Duration]] = {}
        self._offset: Duration | None = None  # The time of day minus the monotonic clock.

    def heard(self, node: NodeId, now: Instant) -> None:
        if not self.is_reachable(node, now):  # Until the timeout it got messages, unless the link was down.
            self.has_missed(node, self._heard.get(node, 0) + PEER_TIMEOUT)
        self._heard[node] = now
        self._down.discard(node)

    def has_missed(self, node: NodeId, since: Instant) -> None:
        """Note that a peer may lack the writes since this time."""
        self.missed_since[node] = min(since, self.missed_since.get(node, since))

    def message_bytes(self, node: NodeId) -> int:
        """The size of rows after which a message to this peer ends. The rest follows after its response."""
        return min(self.windows[node].size, MAX_MESSAGE_BYTES)

    def is_first(self, node: NodeId, number: Count) -> bool:
        """Note a forwarded request. Returns False if it has come before."""
        if (node, number) in self._forwards:
            return False
        self._forwards[node, number] = None
        if len(self._forwards) > MAX_FORWARDS:
            del self._forwards[next(iter(self._forwards))]
        return True

    def link_down(self, node: NodeId) -> None:
        self.has_missed(node, self._heard.get(node, 0) - _MAX_DELAY)
        self._down.add(node)
        self.incarnations.pop(node, None)  # It may restart, and would then ignore a request for its former incarnation.
        self.windows.pop(node, None)

    def link_up(self, node: NodeId) -> None:
        self._down.discard(node)

    def stood_still(self, now: Instant) -> None:
        """Give all peers time to be heard again: this replica has received nothing, because it did not run."""
        self._started = now

    def is_reachable(self, node: NodeId, now: Instant) -> bool:
        return node not in self._down and now - max(self._heard.get(node, 0), self._started) < PEER_TIMEOUT

    def silence(self, node: NodeId, now: Instant) -> Duration:
        """The time since the last message from this peer."""
        return now - self._heard.get(node, 0)

    def set_time(self, wall_clock: int, now: Instant) -> None:
        """Note this member's time of day."""
        self._offset = wall_clock - now

    def time_of_day(self, now: Instant) -> int:
        """This member's time of day; 0: unknown."""
        return 0 if self._offset is None else now + self._offset

    def agreed_time(self, now: Instant) -> int:
        """This member's time of day, or that of most others if the two differ by more than `MAX_SKEW`."""
        return self.time_of_day(now) - self.skew(now)

    def compare_clock(self, node: NodeId, wall_clock: int, now: Instant) -> None:
        """Note the time of day in a message from a peer."""
        if wall_clock and self._offset is not None:
            self._skews[node] = wall_clock - self.time_of_day(now)

    def skew(self, now: Instant) -> Duration:
        """The difference between this clock and the median of all reachable members; 0 up to `MAX_SKEW`."""
        if all(-MAX_SKEW <= skew <= MAX_SKEW for skew in self._skews.values()):
            return 0
        skews = sorted([0, *[skew for node, skew in self._skews.items() if self.is_reachable(node, now)]])
        median: Duration = min(skews[len(skews) // 2], skews[(len(skews) - 1) // 2], key=abs)
        return -median if abs(median) > MAX_SKEW else 0
