"""The window of writes: it bounds the time that a node's writes in the log will take to apply.

In the log, nothing can overtake a write, not even a renewal. So writes wait before it, in a fair order. Writes of a few
single keys are not counted: applying one takes about as long as reading its request, which the scheduler shares.
The window also bounds the bytes on the node's links: see `transit`. A node has a second one for `slow_groups`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ostraka.model.ids import MILLISECOND, SECOND, Duration, GroupId, Instant
from ostraka.node.scheduling.accounts import MAX_DEBT, SimilarWrites
from ostraka.server.rpc.admission.gate import (
    CHECK_INTERVAL,
    LATE_STAYS,
    AdmissionRequest,
    Gate,
    RpcAdmissionRequest,
    WaitingCalls,
    averaged,
)
from ostraka.server.rpc.admission.slow_groups import needed_groups, slow_groups
from ostraka.server.rpc.admission.transit import MAX_UNCOUNTED_BYTES, Transit
from ostraka.server.rpc.calls import Rpc
from ostraka.transport.http2.server import ServerCall

WINDOW: Final[Duration] = 16 * MILLISECOND  # A smaller one gives smaller batches, in which each write costs more.
MIN_ESTIMATE: Final[Duration] = WINDOW // 256  # Bounds the number of writes, if they suddenly take much longer.
UNKNOWN_ESTIMATE: Final[Duration] = WINDOW // 8  # The least estimate without a recent measurement.
ESTIMATE_LIFETIME: Final[Duration] = SECOND
MAX_STAY: Final[Duration] = 250 * MILLISECOND  # After this time, a write waits for something else, such as a lock.
MAX_EARLY_PARSE_BYTES: Final = 1 << 10  # Parsing longer requests before their wait would make a refusal costly.
SIZE_LANES: Final = 64  # One for each bit length of a size. Each slow group has as many additional lanes.


class _Write(RpcAdmissionRequest):
    def __init__(self, rpc: Rpc, begin: Callable[[], None]) -> None:
        super().__init__(rpc, begin)
        self._needed: set[GroupId] | None = None
        self.is_misplaced = False  # True if it must choose its window again.
        self.similar: Final = rpc.flow.writes.setdefault(rpc.size.bit_length(), SimilarWrites())
        self.lane = rpc.size.bit_length() + SIZE_LANES * self.slow_group()

    def slow_group(self) -> GroupId:
        """A slow group that it needs; 0: none. An unparsed write may need any."""
        slow = slow_groups(self.rpc)
        if slow and self.rpc.request is not None:
            if self._needed is None:
                self._needed = needed_groups(self.rpc, self.rpc.request)
            slow = slow & self._needed
        return min(slow) if slow else 0

    def estimate(self, now: Instant) -> Duration:
        similar = self.similar
        if similar.measured_at is None:
            return max(self.flow.account.write_time, UNKNOWN_ESTIMATE)
        is_recent = now - similar.measured_at < ESTIMATE_LIFETIME
        return max(similar.time, MIN_ESTIMATE if is_recent else UNKNOWN_ESTIMATE)

    @property
    def lacks_leader(self) -> bool:
        """True if it will fail. Then it must not wait for others to fail first, so that its client can go elsewhere."""
        keyspace = self.rpc.keyspace
        return not (keyspace.has_leader() if keyspace.name else self.rpc.member.has_leader)

    def measure(self, now: Instant) -> None:
        similar, took = self.similar, self.rpc.cost
        similar.time = took if similar.measured_at is None else averaged(similar.time, took)
        similar.measured_at = now
        self.flow.account.write_time = similar.time


class WriteWindow(Gate):
    """The size of a slot is the estimated time of its write."""

    def __init__(self, waiting: WaitingCalls, is_for_slow_groups: bool = False) -> None:
        if is_for_slow_groups:
            shortage = "a group that this write needs is slow, or has no quorum"
        else:
            shortage = "this node gets more writes than it can apply in time"
        super().__init__(waiting, shortage)
        self._is_for_slow_groups: Final = is_for_slow_groups
        self._round_trip: Duration = MAX_STAY  # The time of a write that no other delays.
        self._limit: Duration = WINDOW
        self.transit: Final = Transit(is_for_slow_groups)
        self._lone: AdmissionRequest | None = None  # A write that has had the window to itself so far.

    def admit(self, rpc: Rpc, begin: Callable[[], None]) -> bool:
        """True if the write may go on. Otherwise it waits for `begin`, or is refused."""
        rpc.window = self
        return self.enter(_Write(rpc, begin))

    def passes(self, rpc: Rpc) -> bool:
        """True if a write that is quick to apply may go on without a slot. Otherwise it needs `admit`."""
        now = self.host.clock.now()
        if self.waiters or not self.transit.has_capacity(rpc.size, now):
            return False
        rpc.window = self
        rpc.sent = self.transit.begin(rpc.size, now)
        return True

    def finish(self, rpc: Rpc) -> None:
        """Called when a write has its result, also if its caller has gone."""
        if rpc.sent is not None:
            if rpc.is_applied:
                self.transit.applied(rpc.sent, rpc.stats.now())
            else:
                self.transit.failed(rpc.sent)
        if rpc.call.over:
            self.leave(rpc.call)

    def expects(self, rpc: Rpc) -> bool:
        """True if a long request is similar to writes in the full window. It waits unparsed, in less memory."""
        if not self.waiters or rpc.size <= MAX_EARLY_PARSE_BYTES or slow_groups(rpc):
            return False
        similar = rpc.flow.writes.get(rpc.size.bit_length())
        return similar is not None and similar.in_window > 0

    def is_ready(self, admission_request: AdmissionRequest) -> bool:
        assert isinstance(admission_request, _Write)
        # A group is known to be slow only after a while. The writes that have queued for it until then must leave, or
        # each of them would still hold up this window. So they pass without a slot, and the pipeline chooses again.
        admission_request.is_misplaced = bool(admission_request.slow_group()) != self._is_for_slow_groups
        if admission_request.is_misplaced:
            return True
        if not self.transit.has_capacity(admission_request.rpc.size, self.host.clock.now()):
            return admission_request.lacks_leader
        # A write is charged when it ends. So a burst passes its caller's cap, and must be slowed here.
        account = admission_request.flow.account
        return not account.cap or account.capped_until < self.host.clock.now() + MAX_DEBT // 2

    def has_capacity(self, admission_request: AdmissionRequest, now: Instant) -> bool:
        assert isinstance(admission_request, _Write)
        if admission_request.is_misplaced:
            admission_request.size = 0
            return True
        admission_request.size = min(admission_request.estimate(now), self._limit)
        self._release_blocked(now)
        # A lock would wait for a whole window before the log, and for another in it. So it has extra capacity.
        is_small = admission_request.similar.in_window + admission_request.size <= UNKNOWN_ESTIMATE
        return self.used < self._limit * (2 if is_small else 1) or admission_request.lacks_leader

    def _release_blocked(self, now: Instant) -> None:
        while self.used >= self._limit and not self.host.apply_costs.backlogs:
            oldest = next(iter(self.slots.values()))
            assert isinstance(oldest, _Write)
            # A long write is not blocked: the leader applies it first, and then this node.
            if now - oldest.since < MAX_STAY + LATE_STAYS * oldest.estimate(now):
                return
            self.leave(oldest.call)

    def admitted(self, admission_request: AdmissionRequest, now: Instant) -> None:
        assert isinstance(admission_request, _Write)
        if admission_request.is_misplaced:
            admission_request.rpc.window = None
            return
        admission_request.similar.in_window += admission_request.size
        if admission_request.rpc.size > MAX_UNCOUNTED_BYTES:
            admission_request.rpc.sent = self.transit.begin(admission_request.rpc.size, now)
        self._lone = None if self.slots or self.waiters else admission_request

    def ended(self, call: ServerCall) -> None:
        """An abandoned write is still in the log. Its `Rpc` leaves the window when it has its result."""
        if not call.cancelled:
            self.leave(call)

    def released(self, admission_request: AdmissionRequest, stay: Duration) -> None:
        assert isinstance(admission_request, _Write)
        admission_request.similar.in_window -= admission_request.size
        if admission_request.rpc.is_applied:
            admission_request.measure(admission_request.since + stay)
            self._note_round_trip(max(stay - admission_request.rpc.cost, 0), admission_request is self._lone)
        self._lone = None

    def _note_round_trip(self, took: Duration, was_alone: bool) -> None:
        """Writes on their way to distant members delay nobody, so the window grows by the time of that way."""
        if took < self._round_trip:
            self._round_trip = took
        elif was_alone:  # Slowly, since it may have waited for the writes of other nodes.
            self._round_trip = averaged(self._round_trip, min(took, MAX_STAY))
        self._limit = WINDOW + self._round_trip


class SlowedWrites(Gate):
    """The writes to a keyspace whose background work falls behind: see `node.basics.backlog`."""

    def __init__(self, waiting: WaitingCalls, keyspace: str) -> None:
        super().__init__(waiting, "background work must catch up with the writes")
        self._keyspace: Final = keyspace
        self._free_at: Instant = 0

    def has_capacity(self, admission_request: AdmissionRequest, now: Instant) -> bool:
        return self._free_at <= now

    def admitted(self, admission_request: AdmissionRequest, now: Instant) -> None:
        gap = self.host.backlogs.write_gaps.get(self._keyspace, 0)
        self._free_at = max(self._free_at, now - CHECK_INTERVAL) + gap
