"""A gate: the place where calls wait for a seat, which stands for a part of something scarce.

All gates have the order of a `FairQueue`, and refuse a call only at its own deadline. A long queue would begin each
call just before its deadline, and finish none. So calls that would probably end too late let all others go first.

Follows:  Kubernetes' API Priority and Fairness (KEP-1040): seats, and fair queues before them.
Evidence: tests/server/rpc/test_admission.py, tests/simulation/workloads/test_overload.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.model.ids import MILLISECOND, Duration, Instant
from ostraka.model.requesters import NO_DEADLINE, RESERVE_DIVISOR
from ostraka.node.clock import Timer
from ostraka.node.host_core import HostCore
from ostraka.node.scheduling.accounts import Account, Flow
from ostraka.node.scheduling.fair_queue import FairQueue
from ostraka.node.scheduling.scheduler import TURN_TIME
from ostraka.server.rpc.calls import Rpc
from ostraka.transport.http2.server import ServerCall

CHECK_INTERVAL: Final[Duration] = MILLISECOND  # Room can also come with time, so a gate with waiters checks for it.
LATE_STAYS: Final = 3  # A call is late if it has less time left than this many usual stays, which vary widely.
MAX_HELD_BYTES = 128 << 20  # The requests of all waiting calls. `LargeRequests` has its own limit.
CAPPED: Final = "an operator has capped this caller"


def averaged(average: Duration, sample: Duration) -> Duration:
    """A moving average of about the last four samples, so that one pause of the process does not decide."""
    return average + (sample - average) // 4


class Applicant:
    """A call that may have to wait. If it does, it gets either `begin`, or `refuse` with the reason."""

    def __init__(
        self, call: ServerCall, flow: Flow, begin: Callable[[], None], refuse: Callable[[str], None], size: int = 1
    ) -> None:
        self.call: Final = call
        self.flow: Final = flow
        self.begin: Final = begin
        self.refuse: Final = refuse
        self.size = size  # In the gate's unit. 0: it takes no seat.
        self.lane = 0  # See `FairQueue`.
        self.held_bytes = 0
        self.since: Instant = 0  # The start of its wait, and later that of its seat.
        self.timer: Timer | None = None
        self.refused_at: Instant = NO_DEADLINE
        self.shortage = ""  # The reason of that refusal.


class RpcApplicant(Applicant):
    """A call that has entered the pipeline."""

    def __init__(self, rpc: Rpc, begin: Callable[[], None], size: int = 1) -> None:
        super().__init__(rpc.call, rpc.flow, begin, rpc.refuse_for_shortage, size)
        self.rpc: Final = rpc
        self.held_bytes = rpc.size


class WaitingCalls:
    """All waiting calls of a node. A wait also ends at the call's deadline, or when its caller has gone."""

    def __init__(self, host: HostCore) -> None:
        self.host: Final = host
        self.calls: Final[dict[Applicant, Gate | None]] = {}
        self.waited: Duration = 0  # The sum of all finished waits.
        self.refused = 0
        self._held_bytes = 0

    def add(self, applicant: Applicant, gate: Gate | None, shortage: str) -> None:
        """`gate`: None if it waits in the scheduler. `shortage`: the reason of a refusal."""
        call, clock = applicant.call, self.host.clock
        self.calls[applicant] = gate
        applicant.since = clock.now()
        applicant.flow.account.waiting += 1
        applicant.shortage = CAPPED if applicant.flow.account.cap else shortage
        refuse = partial(self._refuse, applicant, applicant.shortage)
        call.open_inbox().on_answered[applicant] = partial(clock.call_soon, refuse)
        if call.deadline is not None:
            applicant.refused_at = call.deadline - (call.deadline - call.started) // RESERVE_DIVISOR
            applicant.timer = clock.call_at(applicant.refused_at, refuse)
        self._held_bytes += applicant.held_bytes
        # A caller's first waiter stays, so that one caller can't shut out the others.
        if self._held_bytes > MAX_HELD_BYTES and applicant.flow.account.waiting > 1:
            clock.call_soon(partial(self._refuse, applicant, "waiting calls fill their memory"))

    def begin(self, applicant: Applicant) -> None:
        """Let a call go on, unless its wait has ended."""
        call, scheduler = applicant.call, self.host.scheduler
        if call.over:
            self._refuse(applicant, "its caller has gone")
        elif self.host.clock.now() >= applicant.refused_at:  # After a long turn, a seat can come before the timer.
            self._refuse(applicant, applicant.shortage)
        elif applicant in self.calls:
            self._remove(applicant)
            call.connection.now = applicant.since  # Its request timeout begins now.
            began = scheduler.begin()
            call.attempt(applicant.begin)
            scheduler.finish(applicant.flow, began)

    def refuse_all(self, reason: str) -> None:
        for applicant in list(self.calls):
            self._refuse(applicant, reason)

    def _refuse(self, applicant: Applicant, reason: str) -> None:
        if applicant not in self.calls:
            return
        self._remove(applicant)
        if not applicant.call.over:
            self.refused += 1
            applicant.flow.account.refused += 1
        applicant.call.attempt(applicant.refuse, reason)

    def _remove(self, applicant: Applicant) -> None:
        now = self.host.clock.now()
        self.waited += now - applicant.since
        applicant.since = now
        applicant.flow.account.waiting -= 1
        self._held_bytes -= applicant.held_bytes
        applicant.call.open_inbox().on_answered.pop(applicant, None)
        if applicant.timer is not None:
            applicant.timer.cancel()
            applicant.timer = None
        gate = self.calls.pop(applicant)
        if gate is not None:
            gate.end_wait(applicant)


class Gate:
    """The waiters and the seats of one resource. Subclasses say when there is room."""

    def __init__(self, waiting: WaitingCalls, shortage: str) -> None:
        """`shortage`: the reason of a refusal."""
        self.host: Final = waiting.host
        self.slots: Final[dict[ServerCall, Applicant]] = {}  # The oldest first.
        self.used = 0  # The sizes of all seats.
        self._waiting: Final = waiting
        self._shortage: Final = shortage
        self._queue: Final[FairQueue[Applicant]] = FairQueue()
        self._late: Final[FairQueue[Applicant]] = FairQueue()  # They get the seats that no other call wants.
        self._usual_stay: Duration = 0  # The recent time for which calls have kept their seats.
        self._abandoned_by: Account | None = None  # The caller who has just given up a seated call.
        self._check_is_due = False
        self._admission_is_due = False

    # Subclasses define these.

    def has_capacity(self, applicant: Applicant, now: Instant) -> bool:
        """False if this call must wait, and so must all behind it."""
        raise NotImplementedError

    def is_ready(self, applicant: Applicant) -> bool:
        """False if this call must wait, while those of other lanes may pass it."""
        return True

    def admitted(self, applicant: Applicant, now: Instant) -> None:
        """Called when an applicant gets its seat."""

    def ended(self, call: ServerCall) -> None:
        """Called when a seated call has its answer, or its caller has gone."""
        self.leave(call)

    def released(self, applicant: Applicant, stay: Duration) -> None:
        """Called when an applicant has left its seat."""

    # The way of a call.

    @property
    def waiters(self) -> int:
        return self._queue.size + self._late.size

    def enter(self, applicant: Applicant) -> bool:
        """True if the call has its seat at once, without `begin`. Otherwise it waits."""
        if applicant.call in self.slots:
            return True
        now = self.host.clock.now()
        if not self.waiters and self.is_ready(applicant) and self.has_capacity(applicant, now):
            applicant.since = now
            self._grant_slot(applicant, now)
            return True
        self.wait(applicant)
        return False

    def wait(self, applicant: Applicant) -> None:
        self._queue.add(applicant.flow, applicant.lane, applicant)
        self._waiting.add(applicant, self, self._shortage)
        self._admit_soon()

    def end_wait(self, applicant: Applicant) -> None:
        """Called when a waiter begins, or is refused."""
        self._queue.discard(applicant)
        self._late.discard(applicant)

    def leave(self, call: ServerCall) -> None:
        """Free a call's seat, if it has one. The end of the call does this, too."""
        applicant = self.slots.pop(call, None)
        if applicant is None:
            return
        call.open_inbox().on_answered.pop(self, None)
        stay = self.host.clock.now() - applicant.since
        self.used -= applicant.size
        self._usual_stay = averaged(self._usual_stay, stay)
        if call.cancelled and call.deadline is None and self.waiters:
            self._abandoned_by = applicant.flow.account
        self.released(applicant, stay)
        if self.waiters:
            self._admit_soon()

    def _grant_slot(self, applicant: Applicant, now: Instant) -> None:
        call = applicant.call
        if call.over:
            return
        self.admitted(applicant, now)
        if applicant.size:
            self.slots[call] = applicant
            self.used += applicant.size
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
        applicant = queue.first(self.is_ready)
        if applicant is None:
            queue = self._late
            applicant = queue.first(self.is_ready)
        if applicant is None or not self.has_capacity(applicant, now):
            return False
        if applicant.flow.account is self._abandoned_by:
            # HTTP clients don't tell their timeouts. If only the oldest calls began, each might be given up halfway.
            self._abandoned_by = None
            applicant = self._newest_like(applicant, queue, now)
        if queue is self._queue and self._is_late(applicant.call, now):
            queue.discard(applicant)
            self._late.add(applicant.flow, applicant.lane, applicant)
            return True
        queue.take(applicant)
        queue.charge(applicant.size)
        self._grant_slot(applicant, now)
        self._waiting.begin(applicant)
        return True

    def _newest_like(self, first: Applicant, queue: FairQueue[Applicant], now: Instant) -> Applicant:
        for each in queue.newest_first():
            if each.flow.account is first.flow.account and self.is_ready(each) and self.has_capacity(each, now):
                return each
        return first

    def _is_late(self, call: ServerCall, now: Instant) -> bool:
        """The usual stay may be that of much longer calls. So no call is late in the first half of its timeout."""
        if call.deadline is None:
            return False
        return call.deadline - now < min(LATE_STAYS * self._usual_stay, now - call.started)
