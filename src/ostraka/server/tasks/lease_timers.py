"""Lease timers with PBFT: each voter measures all TTLs with its own clock, and reports the leases that are over.

A timer begins when this member has applied the renewal, which is after the owner has sent it. So a correct member never
reports a lease early, whatever the primary does. `database.cluster.expiry_reports` counts the reports.

Evidence: tests/server/tasks/test_lease_timers.py, tests/simulation/faults/test_faulty_nodes.py.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left
from itertools import pairwise
from typing import Final

import msgspec

from ostraka.database.cluster.expiry_reports import ExpiryReports, ReadExpiryReports
from ostraka.database.commands import LeaseId, LeasesOver, encode
from ostraka.database.lease import MAX_HEAP_CHECKS
from ostraka.model.ids import SECOND, Duration, Index
from ostraka.node.group import Group
from ostraka.node.host import Host
from ostraka.node.tasks.runner import Task, spawn
from ostraka.node.tasks.steps import Pause, Waits, proposal

CHECKS_PER_TIMEOUT: Final = 8  # Checks in one election timeout.
PRECISION: Final = 64  # A timer may be late by its TTL divided by this number.

_KEY: Final = b"lease clock"  # A row among the descriptors.
_decode: Final = msgspec.msgpack.Decoder(tuple[Duration, list[tuple[Index, Duration]]]).decode


class LeaseClock:
    """The time in which this member has seen the cluster work, and the times at which it had applied its entries.

    It is stored, so that a restart does not begin all timers again. An outdated copy only makes them late.
    """

    def __init__(self, stored: bytes | None) -> None:
        self.now, self._applied = (0, []) if stored is None else _decode(stored)

    def note(self, applied: Index) -> None:
        if not self._applied or applied > self._applied[-1][0]:
            self._applied.append((applied, self.now))

    def time_of(self, index: Index) -> Duration:
        """A time at which this entry had been applied."""
        at = bisect_left(self._applied, (index,))
        return self._applied[at][1] if at < len(self._applied) else self.now

    def take_back(self, limit: Duration) -> None:
        """Return to the time of the last entry, but by no more than `limit`."""
        if self._applied:
            self.now = max(self._applied[-1][1], self.now - limit)

    def thin_out(self) -> None:
        """Keep fewer times of older entries, so that their number grows only with the logarithm of the age."""
        times, kept = self._applied, self._applied[:1]
        for time, later in pairwise(times[1:]):
            if (later[1] - kept[-1][1]) * PRECISION > self.now - later[1]:
                kept.append(time)
        self._applied = kept + times[1:][-1:]

    def encode(self) -> bytes:
        return encode((self.now, self._applied))


class LeaseTimers:
    """The timers of one member."""

    def __init__(self, host: Host, group: Group, election_timeout: Duration, max_leases: int) -> None:
        """`max_leases`: the limit for one report."""
        self._host: Final = host
        self._group: Final = group
        self._timeout: Final = election_timeout
        self._max_leases: Final = max_leases
        self._clock: Final = LeaseClock(host.descriptors.get(_KEY))
        self._checked_at, self._checks, self._leader = host.clock.now(), 0, group.leader
        self._due: dict[LeaseId, Duration] = {}  # The next look at each lease. A renewal is noticed only then.
        self._heap: list[tuple[Duration, LeaseId]] = []  # The same, with outdated entries.

    def start(self) -> None:
        """Check the timers now, and then regularly."""
        Task(self._host, self._check, every=self._timeout // CHECKS_PER_TIMEOUT).start()

    def _check(self) -> None:
        now = self._host.clock.now()
        passed, self._checked_at = now - self._checked_at, now
        if (reports := self._group.query(ReadExpiryReports())) is not None:
            self._advance(min(passed, self._timeout))  # After a stall, renewals may wait in the sockets.
            self._start_timers(reports)
            spawn(self._host, self._report(), key=self)

    def _advance(self, passed: Duration) -> None:
        """Count only time with a primary, since owners can't renew without one. Its failure is noticed late."""
        clock, group = self._clock, self._group
        if group.leader != self._leader:
            clock.take_back(self._timeout if self._leader else 0)
        elif group.leader:
            clock.now += passed
        clock.note(group.applied)
        self._leader, self._checks = group.leader, self._checks + 1
        if self._checks % CHECKS_PER_TIMEOUT == 0:
            clock.thin_out()
            if self._due:
                self._host.descriptors.put(_KEY, clock.encode())
                self._host.descriptors.commit()

    def _report(self) -> Waits[None]:
        group = self._group
        while self._host.identity.member in group.meta.members.voters:
            reports = group.query(ReadExpiryReports())
            if reports is None:
                return
            if over := self._take_over(reports):
                yield proposal(group, LeasesOver(over, group.applied))
            elif not self._heap or self._heap[0][0] > self._clock.now:
                return
            yield Pause(0)

    def _start_timers(self, reports: ExpiryReports) -> None:
        for lease in reports.take_granted():
            self._look_again(lease, self._clock.now)
        if len(self._heap) > 2 * len(reports.leases) + MAX_HEAP_CHECKS:  # Most of these leases were revoked.
            self._due = {lease: due for lease, due in self._due.items() if reports.leases.get(lease) is not None}
            self._heap = sorted([(due, lease) for lease, due in self._due.items()])

    def _look_again(self, lease: LeaseId, when: Duration) -> None:
        self._due[lease] = when
        heapq.heappush(self._heap, (when, lease))

    def _take_over(self, reports: ExpiryReports) -> tuple[LeaseId, ...]:
        """The next leases whose time is over, and that need a report of this member."""
        over: list[LeaseId] = []
        now = self._clock.now
        for _ in range(MAX_HEAP_CHECKS):
            if not self._heap or self._heap[0][0] > now or len(over) == self._max_leases:
                break
            due, lease = heapq.heappop(self._heap)
            if self._due.get(lease) != due:
                continue
            del self._due[lease]
            if (reported := reports.leases.get(lease)) is None:
                continue
            renewal = reports.renewal_of(lease)
            end = self._clock.time_of(renewal.index) + reported.ttl * SECOND
            self._look_again(lease, end if end > now else now + self._timeout)
            # A lease with enough reports remains if its keys need several entries.
            if end <= now and (self._host.identity.member not in renewal.reporters or reports.is_over(lease)):
                over.append(lease)
        return tuple(over)
