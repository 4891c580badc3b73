"""A gate: the place where calls wait for a seat, which stands for a part of something scarce.

All gates have the same order, and the same rule for refusals. Refusals begin when calls can't end in time any more.
Without this rule, a long queue would begin each call just before its deadline, and finish none.

Follows:  Kubernetes' API Priority and Fairness (KEP-1040): seats, and fair queues before them.
Evidence: tests/server/rpc/test_admission.py, tests/simulation/test_overload.py.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.model.ids import MILLISECOND, Duration, Instant
from ostraka.node.host_core import HostCore
from ostraka.node.scheduling.accounts import Account, Flow
from ostraka.node.scheduling.fair_queue import FairQueue
from ostraka.node.scheduling.scheduler import CHEAP_CALL_TIME
from ostraka.transport.http2.server import MAX_STREAMS, ServerCall

CHECK_INTERVAL: Final[Duration] = MILLISECOND  # Room can also come with time, so a gate with waiters checks for it.
SWEEP_INTERVAL: Final[Duration] = 50 * MILLISECOND  # The interval of the search for waiters that are gone or late.
RESERVE_DIVISOR: Final = 20  # The last twentieth of a call's timeout is left for the way of its answer.
OVERLOAD_LOSSES: Final = 3  # A caller is overloaded if this many more of its recent waiters were lost than admitted.
MAX_LOSSES: Final = 200
MAX_OVERLOADED_WAITERS: Final = MAX_STREAMS // 4 * 3
"""Of one connection. With all its streams in use, further calls would wait in the client, and arrive too late."""
MAX_ABANDONED: Final = 3  # After a caller has abandoned this many seats, the longest of these calls is its timeout.


class Applicant:
    """A call that needs a seat. It gets either `begin`, or `refuse` with the reason."""

    def __init__(
        self, call: ServerCall, flow: Flow, begin: Callable[[], None], refuse: Callable[[str], None], size: int = 1
    ) -> None:
        self.call: Final = call
        self.flow: Final = flow
        self.begin: Final = begin
        self.refuse: Final = refuse
        self.size = size  # In the gate's unit. 0: it takes no seat.
        self.is_light = False
        self.request_bytes = 0
        self.arrived: Instant = 0


class Gate:
    """The waiters and the seats of one resource. Subclasses say when there is room."""

    def __init__(self, host: HostCore, shortage: str, max_wait: Duration = 0) -> None:
        """`shortage`: the reason of a refusal. `max_wait`: for calls without a deadline; 0: any time."""
        self.host: Final = host
        self.queue: Final[FairQueue[Applicant]] = FairQueue()
        self.used = 0  # The sizes of all seats.
        self.used_by: Final[dict[Account, int]] = {}
        self.crowded_since: Instant = 0  # Since then, the queue was never empty.
        self._shortage: Final = shortage
        self._max_wait: Final = max_wait
        self._seats: Final[dict[ServerCall, tuple[Account, int, Instant, bool]]] = {}
        self._usual_stay: Duration = 0  # The recent time for which heavy calls have kept their seats.
        self._abandoned: Final[dict[Account, list[Duration]]] = {}  # The ages of its last abandoned calls.
        self._abandoned_at: Instant = 0
        self._losses: Final[dict[Account, int]] = {}  # See `OVERLOAD_LOSSES`.
        self._swept: Instant = 0
        self._check_is_due = self._admission_is_due = False

    def has_room(self, applicant: Applicant, now: Instant) -> bool:
        raise NotImplementedError

    def is_ready(self, applicant: Applicant) -> bool:
        """False if this call's connection must wait, although its account has room."""
        return True

    def admitted(self, applicant: Applicant, now: Instant) -> None:
        """Called before an applicant gets its seat."""

    def finished(self, account: Account, since: Instant) -> None:
        """Called when a call has got its answer on a seat that it had since this time."""

    def advanced(self) -> None:
        """Called after waiters may have left the queue."""

    def has_seat(self, call: ServerCall) -> bool:
        return call in self._seats

    def is_overloaded(self, account: Account) -> bool:
        """True while most of a caller's waiting calls fail."""
        return self._losses.get(account, 0) >= OVERLOAD_LOSSES

    def count_losses(self, account: Account, change: int) -> None:
        losses = self._losses.pop(account, 0) + change
        if losses > 0:
            self._losses[account] = min(losses, MAX_LOSSES)

    def enter(self, applicant: Applicant) -> bool:
        """True if the call has its seat at once, without `begin`. Otherwise it waits."""
        now = self.host.clock.now()
        ahead = self.queue.light.size if applicant.is_light else self.queue.size
        if not ahead and self.has_room(applicant, now) and self.is_ready(applicant):
            self._seat(applicant, now)
            return True
        self.wait(applicant)
        return False

    def wait(self, applicant: Applicant) -> None:
        applicant.arrived = self.host.clock.now()
        if not self.queue.size:
            self.crowded_since = applicant.arrived
            self._usual_stay = 0
            self._abandoned.clear()
            self._losses.clear()
        applicant.flow.account.waiting += 1
        applicant.flow.waiting += 1
        if not applicant.is_light:
            applicant.flow.last_cost = CHEAP_CALL_TIME  # Its retries must not make it a bystander.
        self.queue.add(applicant.flow, applicant, applicant.is_light)
        self._admit_soon()

    def leave(self, call: ServerCall) -> None:
        """Free a call's seat, if it has one. The end of the call does this, too."""
        if call not in self._seats:
            return
        account, size, since, is_light = self._seats.pop(call)
        self.used -= size
        self.used_by[account] -= size
        if not self.used_by[account]:
            del self.used_by[account]
        if not call.cancelled:
            self.finished(account, since)
        elif call.deadline is not None and account.waiting:
            self.count_losses(account, 2)  # It has counted as admitted. It may have waited in its client before.
        if self.queue.size:
            self._admit_soon()
            if not is_light:
                self.note_stay(account, since, call.started if call.cancelled and call.deadline is None else None)

    def note_stay(self, account: Account, since: Instant, abandoned: Instant | None) -> None:
        """Learn from work that ends now. `abandoned`: the start of its call, if the caller has gone without notice."""
        now = self.host.clock.now()
        # One very long call must not make all others look late.
        self._usual_stay += min(now - since - self._usual_stay, self._usual_stay + SWEEP_INTERVAL) // 4
        # Calls that end together count once: a program has died, which says nothing about its caller's other programs.
        if abandoned is not None and account.waiting and now - self._abandoned_at >= CHEAP_CALL_TIME:
            self._abandoned_at = now
            self._abandoned[account] = [*self._abandoned.get(account, []), now - abandoned][-MAX_ABANDONED:]

    def refuse_all(self, reason: str) -> None:
        for applicant in self.queue.light.take_all() + self.queue.heavy.take_all():
            self._refuse(applicant, self.host.clock.now(), reason)
        self.advanced()

    def _seat(self, applicant: Applicant, now: Instant) -> None:
        self.admitted(applicant, now)
        call, account = applicant.call, applicant.flow.account
        if applicant.size and not call.over:
            self._seats[call] = account, applicant.size, now, applicant.is_light
            self.used += applicant.size
            self.used_by[account] = self.used_by.get(account, 0) + applicant.size
            call.open_inbox().on_answered[self] = partial(self.leave, call)

    def _admit_soon(self) -> None:
        if not self._admission_is_due:
            self._admission_is_due = True
            self.host.clock.call_soon(self._admit)

    def _check(self) -> None:
        self._check_is_due = False
        self._admit()

    def _admit(self) -> None:
        self._admission_is_due = False
        clock, scheduler = self.host.clock, self.host.scheduler
        began = now = clock.now()
        if now - self._swept >= SWEEP_INTERVAL:
            self._sweep(now)
        while (applicant := self.queue.take(partial(self._choose, now))) is not None:
            # The last waiter takes nobody's seat, so it may try.
            is_wanted = self.queue.size > 0 and not applicant.is_light
            if applicant.call.over or (is_wanted and self._is_late(applicant, now + 3 * self._usual_stay // 2)):
                self._refuse(applicant, now, self._shortage)
            else:
                self._end_wait(applicant, now, False)
                self._seat(applicant, now)
                applicant.call.connection.now = now  # Its request timeout begins now.
                measured = scheduler.begin()
                applicant.call.attempt(applicant.begin)
                scheduler.finish(applicant.flow, measured)
            now = clock.now()
            if now - began >= CHECK_INTERVAL:
                self._admit_soon()
                break
        self.advanced()
        if self.queue.size and not self._check_is_due and not self.host.stopped:
            self._check_is_due = True
            # With thousands of waiting accounts, even a check that admits none takes long.
            clock.call_at(now + CHECK_INTERVAL * (1 + len(self.queue.heavy.accounts) // 100), self._check)

    def _choose(self, now: Instant, flows: dict[Flow, deque[Applicant]]) -> Flow | None:
        for flow, waiting in flows.items():
            if self.is_ready(waiting[0]):
                return flow if self.has_room(waiting[0], now) else None
        return None

    def _sweep(self, now: Instant) -> None:
        self._swept = now + self.queue.size * MILLISECOND // 20  # A long queue is searched less often.
        for rotation in (self.queue.light, self.queue.heavy):
            for applicant in rotation.take_all():
                if applicant.call.over or self._is_late(applicant, now):
                    # Hundreds may be late at once, so their refusals take turns with other work.
                    self.host.scheduler.run(applicant.flow, self._drop(applicant, now, self._shortage))
                else:
                    rotation.add(applicant.flow, applicant)

    def _is_late(self, applicant: Applicant, end: Instant) -> bool:
        """True if the caller will probably be gone before it gets an answer that is sent at this time."""
        call, account = applicant.call, applicant.flow.account
        began, timeout = applicant.arrived, self._max_wait
        if call.deadline is not None:
            began, timeout = call.started, call.deadline - call.started
        elif len(ages := self._abandoned.get(account, [])) == MAX_ABANDONED:
            timeout = max(ages)  # Clients of HTTP have timeouts that they don't tell.
        reserve = timeout // RESERVE_DIVISOR
        if self.is_overloaded(account):
            if applicant.flow.waiting > MAX_OVERLOADED_WAITERS:
                return True
            # Some calls must fail anyway, so the others get a safe reserve. With half of the timeout, clients that
            # retry at once keep their caller overloaded only if they could not all be served in time.
            reserve = timeout // 2
        return timeout > 0 and end > began + timeout - reserve

    def _end_wait(self, applicant: Applicant, now: Instant, is_lost: bool) -> None:
        account = applicant.flow.account
        self.count_losses(account, 1 if is_lost else -1)
        applicant.flow.waiting -= 1
        account.waiting -= 1
        account.waited += now - applicant.arrived

    def _refuse(self, applicant: Applicant, now: Instant, reason: str) -> None:
        self._drop(applicant, now, reason)()

    def _drop(self, applicant: Applicant, now: Instant, reason: str) -> Callable[[], None]:
        """End a wait without a seat. Returns the function that tells the caller."""
        self._end_wait(applicant, now, True)
        if not applicant.call.over:
            applicant.flow.account.refused += 1
        return partial(applicant.call.attempt, applicant.refuse, reason)
