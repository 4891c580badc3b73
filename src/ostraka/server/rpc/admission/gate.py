"""Admission control at one gate: calls wait for a concurrency slot, which is a share of a scarce resource.

All gates have the order of a `FairQueue`, and refuse a call only at its own deadline. A long queue would begin each
call just before its deadline, and finish none. So calls that would probably end too late let all others go first.

Estimates change only the order of calls. So a wrong estimate costs time, but a call that could still wait is never
refused because of it.

Follows:  Kubernetes' API Priority and Fairness (KEP-1040): seats, and fair queues before them.
Evidence: tests/server/rpc/test_admission.py, tests/simulation/workloads/test_overload.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.model.ids import MILLISECOND, Duration, Instant
from ostraka.model.requesters import NO_DEADLINE, RESERVE_DIVISOR
from ostraka.node.basics.clock import Timer
from ostraka.node.host_core import HostCore
from ostraka.node.scheduling.accounts import Account, Flow
from ostraka.node.scheduling.fair_queue import FairQueue
from ostraka.node.scheduling.scheduler import TURN_TIME
from ostraka.server.rpc.calls import Rpc
from ostraka.transport.http2.server import ServerCall

CHECK_INTERVAL: Final[Duration] = MILLISECOND  # Capacity can also come with time, so a gate with waiters checks for it.
LATE_STAYS: Final = 3  # A call is late if it has less time left than this many usual stays, which vary widely.
MAX_HELD_BYTES = 128 << 20  # The requests of all waiting calls. `LargeRequests` has its own limit.
CAPPED: Final = "an operator has capped this caller"


def averaged(average: Duration, sample: Duration) -> Duration:
    """A moving average of about the last four samples, so that one pause of the process does not decide."""
    return average + (sample - average) // 4


class AdmissionRequest:
    """A call that may have to wait. If it does, it gets either `begin`, or `refuse` with the reason."""

    def __init__(
        self, call: ServerCall, flow: Flow, begin: Callable[[], None], refuse: Callable[[str], None], size: int = 1
    ) -> None:
        self.call: Final = call
        self.flow: Final = flow
        self.begin: Final = begin
        self.refuse: Final = refuse
        self.size = size  # In the gate's unit. 0: it takes no slot.
        self.lane = 0  # See `FairQueue`.
        self.held_bytes = 0
        self.since: Instant = 0  # The start of its wait, and later that of its slot.
        self.timer: Timer | None = None
        self.refused_at: Instant = NO_DEADLINE
        self.shortage = ""  # The reason of that refusal.


class RpcAdmissionRequest(AdmissionRequest):
    """A call that has entered the pipeline."""

    def __init__(self, rpc: Rpc, begin: Callable[[], None], size: int = 1) -> None:
        super().__init__(rpc.call, rpc.flow, begin, rpc.refuse_for_shortage, size)
        self.rpc: Final = rpc
        self.held_bytes = rpc.size


class WaitingCalls:
    """All waiting calls of a node. A wait also ends at the call's deadline, or when its caller has gone."""

    def __init__(self, host: HostCore) -> None:
        self.host: Final = host
        self.calls: Final[dict[AdmissionRequest, Gate | None]] = {}
        self.waited: Duration = 0  # The sum of all finished waits.
        self.refused = 0
        self._held_bytes = 0

    def add(self, admission_request: AdmissionRequest, gate: Gate | None, shortage: str) -> None:
        """`gate`: None if it waits in the scheduler. `shortage`: the reason of a refusal."""
        call, clock = admission_request.call, self.host.clock
        self.calls[admission_request] = gate
        admission_request.since = clock.now()
        admission_request.flow.account.waiting += 1
        admission_request.shortage = CAPPED if admission_request.flow.account.cap else shortage
        refuse = partial(self._refuse, admission_request, admission_request.shortage)
        call.open_inbox().on_answered[admission_request] = partial(clock.call_soon, refuse)
        if call.deadline is not None:
            admission_request.refused_at = call.deadline - (call.deadline - call.started) // RESERVE_DIVISOR
            admission_request.timer = clock.call_at(admission_request.refused_at, refuse)
        self._held_bytes += admission_request.held_bytes
        # A caller's first waiter stays, so that one caller can't shut out the others.
        if self._held_bytes > MAX_HELD_BYTES and admission_request.flow.account.waiting > 1:
            clock.call_soon(partial(self._refuse, admission_request, "waiting calls fill their memory"))

    def begin(self, admission_request: AdmissionRequest) -> None:
        """Let a call go on, unless its wait has ended."""
        call, scheduler = admission_request.call, self.host.scheduler
        if call.over:
            self._refuse(admission_request, "its caller has gone")
        elif self.host.clock.now() >= admission_request.refused_at:
            # After a long turn, a slot can come before the timer.
            self._refuse(admission_request, admission_request.shortage)
        elif admission_request in self.calls:
            self._remove(admission_request)
            call.connection.now = admission_request.since  # Its request timeout begins now.
            began = scheduler.begin()
            call.attempt(admission_request.begin)
            scheduler.finish(admission_request.flow, began)

    def refuse_all(self, reason: str) -> None:
        for admission_request in list(self.calls):
            self._refuse(admission_request, reason)

    def _refuse(self, admission_request: AdmissionRequest, reason: str) -> None:
        if admission_request not in self.calls:
            return
        self._remove(admission_request)
        if not admission_request.call.over:
            self.refused += 1
            admission_request.flow.account.refused += 1
        admission_request.call.attempt(admission_request.refuse, reason)

    def _remove(self, admission_request: AdmissionRequest) -> None:
        now = self.host.clock.now()
        self.waited += now - admission_request.since
        admission_request.since = now
        admission_request.flow.account.waiting -= 1
        self._held_bytes -= admission_request.held_bytes
        admission_request.call.open_inbox().on_answered.pop(admission_request, None)
        if admission_request.timer is not None:
            admission_request.timer.cancel()
            admission_request.timer = None
        gate = self.calls.pop(admission_request)
        if gate is not None:
            gate.end_wait(admission_request)


class Gate:
    """The waiters and the slots of one resource. Subclasses say when there is capacity."""

    def __init__(self, waiting: WaitingCalls, shortage: str) -> None:
        """`shortage`: the reason of a refusal."""
        self.host: Final = waiting.host
        self.slots: Final[dict[ServerCall, AdmissionRequest]] = {}  # The oldest first.
        self.used = 0  # The sizes of all slots.
        self._waiting: Final = waiting
        self._shortage: Final = shortage
        self._queue: Final[FairQueue[AdmissionRequest]] = FairQueue()
        self._late: Final[FairQueue[AdmissionRequest]] = FairQueue()  # They get the slots that no other call wants.
        self._usual_stay: Duration = 0  # The recent time for which calls have kept their slots.
        self._abandoned_by: Account | None = None  # The caller who has just given up an admitted call.
        self._check_is_due = False
        self._admission_is_due = False

    # Subclasses define these.

    def has_capacity(self, admission_request: AdmissionRequest, now: Instant) -> bool:
        """False if this call must wait, and so must all behind it."""
        raise NotImplementedError

    def is_ready(self, admission_request: AdmissionRequest) -> bool:
        """False if this call must wait, while those of other lanes may pass it."""
        return True

    def admitted(self, admission_request: AdmissionRequest, now: Instant) -> None:
        """Called when an admission request gets its slot."""

    def ended(self, call: ServerCall) -> None:
        """Called when an admitted call has its reply, or its caller has gone."""
        self.leave(call)

    def released(self, admission_request: AdmissionRequest, stay: Duration) -> None:
        """Called when an admission request has left its slot."""

    # The way of a call.

    @property
    def waiters(self) -> int:
        return self._queue.size + self._late.size

    def enter(self, admission_request: AdmissionRequest) -> bool:
        """True if the call has its slot at once, without `begin`. Otherwise it waits."""
        if admission_request.call in self.slots:
            return True
        now = self.host.clock.now()
        if not self.waiters and self.is_ready(admission_request) and self.has_capacity(admission_request, now):
            admission_request.since = now
            self._grant_slot(admission_request, now)
            return True
        self.wait(admission_request)
        return False

    def wait(self, admission_request: AdmissionRequest) -> None:
        self._queue.add(admission_request.flow, admission_request.lane, admission_request)
        self._waiting.add(admission_request, self, self._shortage)
        self._admit_soon()

    def end_wait(self, admission_request: AdmissionRequest) -> None:
        """Called when a waiter begins, or is refused."""
        self._queue.discard(admission_request)
        self._late.discard(admission_request)

    def leave(self, call: ServerCall) -> None:
        """Free a call's slot, if it has one. The end of the call does this, too."""
        admission_request = self.slots.pop(call, None)
        if admission_request is None:
            return
        call.open_inbox().on_answered.pop(self, None)
        stay = self.host.clock.now() - admission_request.since
        self.used -= admission_request.size
        self._usual_stay = averaged(self._usual_stay, stay)
        if call.cancelled and call.deadline is None and self.waiters:
            self._abandoned_by = admission_request.flow.account
        self.released(admission_request, stay)
        if self.waiters:
            self._admit_soon()

    def _grant_slot(self, admission_request: AdmissionRequest, now: Instant) -> None:
        call = admission_request.call
        if call.over:
            return
        self.admitted(admission_request, now)
        if admission_request.size:
            self.slots[call] = admission_request
            self.used += admission_request.size
            call.open_inbox().on_answered[self] = partial(self.ended, call)

    def _admit_soon(self) -> None:
        if not self._admission_is_due:
            self._admission_is_due = True
            self.host.clock.call_soon(self._admit)

    def _check(self) -> None:
        self._check_is_due = False
        self._admit()

    def _admit(self) -> None:
        self._admission_is_due = False
        clock = self.host.clock
        began = now = clock.now()
        while self._advance(now):
            now = clock.now()
            if now - began >= TURN_TIME:
                self._admit_soon()
                return
        if self.waiters and not self._check_is_due and not self.host.stopped:
            self._check_is_due = True
            clock.call_at(clock.now() + CHECK_INTERVAL, self._check)

    def _advance(self, now: Instant) -> bool:
        """Admit the next waiter, or put it among the late ones. Returns False if none can move."""
        queue = self._queue
        admission_request = queue.first(self.is_ready)
        if admission_request is None:
            queue = self._late
            admission_request = queue.first(self.is_ready)
        if admission_request is None or not self.has_capacity(admission_request, now):
            return False
        if admission_request.flow.account is self._abandoned_by:
            # HTTP clients don't tell their timeouts. If only the oldest calls began, each might be given up halfway.
            self._abandoned_by = None
            admission_request = self._newest_like(admission_request, queue, now)
        if queue is self._queue and self._is_late(admission_request.call, now):
            queue.discard(admission_request)
            self._late.add(admission_request.flow, admission_request.lane, admission_request)
            return True
        queue.take(admission_request)
        queue.charge(admission_request.size)
        self._grant_slot(admission_request, now)
        self._waiting.begin(admission_request)
        return True

    def _newest_like(
        self, first: AdmissionRequest, queue: FairQueue[AdmissionRequest], now: Instant
    ) -> AdmissionRequest:
        for waiter in queue.newest_first():
            if waiter.flow.account is first.flow.account and self.is_ready(waiter) and self.has_capacity(waiter, now):
                return waiter
        return first

    def _is_late(self, call: ServerCall, now: Instant) -> bool:
        """The usual stay may be that of much longer calls. So no call is late in the first half of its timeout."""
        if call.deadline is None:
            return False
        return call.deadline - now < min(LATE_STAYS * self._usual_stay, now - call.started)
