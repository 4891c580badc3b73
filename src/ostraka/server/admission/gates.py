"""The gates of a node: one for each thing of which it can be short. Small calls and renewals need none of these."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from ostraka.model.engine import Settings
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.node.scheduling.accounts import CAP_BURST, Account, Flow
from ostraka.node.scheduling.apply_costs import BUSY_LOAD, CHEAP_WRITE_TIME, LONG_REST_FACTOR
from ostraka.node.scheduling.scheduler import BYSTANDER_MEMORY, CHEAP_CALL_TIME, LONG_TURN_TIME, MAX_STREAK
from ostraka.server.admission.gate import CHECK_INTERVAL, Applicant, Gate
from ostraka.server.rpc.backpressure import has_unread_reply
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.flows import flows_of
from ostraka.transport.http2.frames import DEFAULT_FRAME_SIZE
from ostraka.transport.http2.server import ServerCall

if TYPE_CHECKING:
    from ostraka.server.rpc.member import Member

LONG_READS_PER_CALLER: Final = 2  # More at a time would only end later, and hold more memory.
MAX_LONG_READS: Final = 8  # Of all callers together.
MAX_READ_SEATS: Final = 32  # The others are for short reads, and for times when long ones wait for other nodes.
MAX_KNOWN_RANGES: Final = 1000

MAX_LARGE_REQUEST_BYTES = 8 << 20
"""Total size in bytes of the large requests in progress. When it is reached, further ones wait."""
assert Settings().max_uncommitted >= 8 * MAX_LARGE_REQUEST_BYTES, "the leader also gets the other members' requests"

UNKNOWN_WRITE_TIME: Final[Duration] = MILLISECOND // 2  # The least estimate for a flow without a recent measurement.
MAX_SCAN_REQUEST_BYTES: Final = 2 << 10  # A costly write up to this size scans a range, instead of bringing data.
ESTIMATE_LIFETIME: Final[Duration] = SECOND
MAX_REST: Final[Duration] = SECOND  # A write may seem long because the whole process stood still.
WINDOW_GROWTH_DIVISOR: Final = 16  # A window grows by this part of the time for which its next write has waited.
MAX_WINDOW_GROWTH: Final[Duration] = 32 * MILLISECOND
MAX_WRITE_BACKLOG: Final[Duration] = 200 * MILLISECOND  # The estimated time of all costly writes in progress.


class LongReads(Gate):
    """Reads of more than one piece, in any keyspace. A read that must wait drops its keys, and begins again."""

    def __init__(self, member: Member) -> None:
        super().__init__(member.host, "this node has more long reads than it can finish in time")
        self._memory: Final = member.host.read_memory
        self._lacks_memory = False
        self._known: Final[set[int]] = set()  # Hashes of the queries that have waited since the queue was empty.
        self._last_admitted: Instant = 0

    def is_known(self, query: object) -> bool:
        """True if the same query is waiting, so that its first piece would be wasted."""
        return bool(self._known) and hash(query) in self._known

    def admit(self, rpc: Rpc, query: object, begin: Callable[[], None], has_begun: bool = False) -> bool:
        """True if the read may go on. Otherwise it waits for `begin`, or is refused.

        `query`: None if it is short. `has_begun`: a stream has left its seat while its client was reading.
        """
        if self.has_seat(rpc.call):
            return True
        flow = rpc.flow
        applicant = Applicant(rpc.call, flow, begin, rpc.refuse_for_shortage)
        is_short = query is None or (0 < flow.read_time < CHEAP_CALL_TIME and not self.is_known(query))
        applicant.is_light = has_begun or (is_short and flow.is_light(self.host.clock.now()))
        rpc.is_long_read = query is not None
        if self.enter(applicant):
            return True
        if not is_short and len(self._known) < MAX_KNOWN_RANGES:
            self._known.add(hash(query))
        return False

    def wait_for_memory(self, rpc: Rpc, begin: Callable[[], None]) -> None:
        """Let a read wait until the other large ones have ended. If it began again at once, none might ever end."""
        self._lacks_memory = True
        self.leave(rpc.call)
        self.wait(Applicant(rpc.call, rpc.flow, begin, rpc.refuse_for_shortage))

    def has_room(self, applicant: Applicant, now: Instant) -> bool:
        account = applicant.flow.account
        if self.used >= MAX_READ_SEATS or (account.capped_until > now + CAP_BURST):
            return False
        if applicant.is_light:
            return True
        self._lacks_memory = self._lacks_memory and self._memory.is_scarce
        if self._lacks_memory:
            return False
        own = self.used_by.get(account, 0) + account.conversions
        if own < LONG_READS_PER_CALLER and self.used < (MAX_LONG_READS if own else 2 * MAX_LONG_READS):
            return True
        # The seats may belong to reads that wait for other nodes, or to very long ones.
        interval = CHEAP_CALL_TIME if self.host.scheduler.is_idle else MAX_STREAK
        has_spare = self.used < MAX_READ_SEATS - MAX_LONG_READS and not self._memory.is_scarce
        return has_spare and now - self._last_admitted >= interval

    def is_ready(self, applicant: Applicant) -> bool:
        return not has_unread_reply(applicant.call.connection)

    def admitted(self, applicant: Applicant, now: Instant) -> None:
        self._last_admitted = now

    def advanced(self) -> None:
        if not self.queue.size:
            self._known.clear()


class CostlyWrites(Gate):
    """Writes that may take long to apply. They enter the log no faster than this node can apply them.

    In the log, nothing can overtake them any more, not even a renewal.
    """

    def __init__(self, member: Member) -> None:
        super().__init__(member.host, "this node gets more writes than it can apply in time", member.request_timeout)
        self._free_at: Instant = 0  # The estimated time at which the admitted writes are applied.
        self._round_trip: Duration = 0  # The time of a write while no queue delays it.

    def expects(self, rpc: Rpc) -> bool:
        """True for a request that looks like the waiting ones of its flow. Parsing it before a refusal is a waste."""
        flow = rpc.flow
        return flow.waiting > 0 and 4 * abs(rpc.size - flow.write_bytes) < flow.write_bytes

    def is_ready(self, applicant: Applicant) -> bool:
        """Writes that still arrive are read first. In the socket, they would miss their deadlines unnoticed."""
        flow, now = applicant.flow, self.host.clock.now()
        return not flow.has_input or now - min(flow.write_arrived, self._free_at) > LONG_TURN_TIME

    def admit(self, rpc: Rpc, begin: Callable[[], None]) -> bool:
        """True if the write may go on. Otherwise it waits for `begin`, or is refused."""
        flow, now = rpc.flow, self.host.clock.now()
        rpc.may_be_costly = True
        flow.write_bytes, flow.write_arrived = rpc.size, now
        is_flood = flow.has_input or flow.waiting or (self._is_busy(flow.account, now) and self._has_bystander(now))
        if _estimate(flow, now) < CHEAP_WRITE_TIME and not is_flood:
            return True
        applicant = Applicant(rpc.call, flow, begin, rpc.refuse_for_shortage)
        applicant.request_bytes = rpc.size
        is_cheap = (flow.write_time if flow.write_measured else flow.account.write_time) < CHEAP_CALL_TIME
        applicant.is_light = is_cheap and flow.is_light(now)
        return self.enter(applicant)

    def has_room(self, applicant: Applicant, now: Instant) -> bool:
        flow, costs = applicant.flow, self.host.apply_costs
        estimate, own = _estimate(flow, now), self.used_by.get(flow.account, 0)
        if not self.used:  # All are applied, perhaps earlier than estimated.
            self._free_at = min(self._free_at, now)
        if not estimate or (applicant.is_light and flow.write_measured and not own):
            return True
        if self.used >= MAX_WRITE_BACKLOG * (1 if own else 2):
            return False
        if now - self._free_at > MAX_WRITE_BACKLOG + 4 * LONG_REST_FACTOR * estimate:
            return True  # The clients of other members must not starve this one's.
        measured = flow.account.write_measured
        is_guess = not measured or now - measured > ESTIMATE_LIFETIME
        if costs.backlogs or (is_guess and own > estimate):
            return False
        is_light = applicant.is_light and flow.account.is_light(now)
        if is_light or not self._has_bystander(now):
            return self._free_at <= now + LONG_TURN_TIME
        if own and own + estimate > self._window(applicant, now) and self._is_busy(flow.account, now):
            return False
        rest = costs.costly_time // 4
        if _is_long_scan(applicant, estimate) and self.queue.size > 0 and now - self.crowded_since > SECOND:
            # Rests must not cause the first refusals, so only a caller whose calls fail anyway gets them.
            rest = LONG_REST_FACTOR * costs.costly_burst if self.is_overloaded(flow.account) else 0
        return max(self._free_at, costs.costly_ended + min(rest, MAX_REST)) <= now

    def _window(self, applicant: Applicant, now: Instant) -> Duration:
        """The estimated time of the writes that a caller may have in progress beside a bystander.

        More than a round trip's work waits in front of the bystander, but gives larger and so cheaper batches. So the
        window grows with the queue, before calls fail. If most of them fail anyway, it grows less.
        """
        waited = now - applicant.arrived if applicant.arrived else 0
        most = MAX_WINDOW_GROWTH // (4 if self.is_overloaded(applicant.flow.account) else 1)
        return max(self._round_trip // 2, MILLISECOND) + min(waited // WINDOW_GROWTH_DIVISOR, most)

    def _has_bystander(self, now: Instant) -> bool:
        return self.host.scheduler.has_bystander(now) or now - self.host.apply_costs.foreign_write_at < BYSTANDER_MEMORY

    def _is_busy(self, account: Account, now: Instant) -> bool:
        """False if the writes in progress mostly wait for something else, such as a lock or a distant member."""
        return self.host.apply_costs.is_busy(now) or account.load.at(now) > BUSY_LOAD

    def finished(self, account: Account, since: Instant) -> None:
        now = self.host.clock.now()
        if not self._round_trip or now - since < self._round_trip:
            self._round_trip = now - since
        elif not (self.used or self._is_busy(account, now)):
            self._round_trip += min(now - since - self._round_trip, self._round_trip) // 8

    def admitted(self, applicant: Applicant, now: Instant) -> None:
        estimate = _estimate(applicant.flow, now)
        applicant.size = max(estimate, CHEAP_WRITE_TIME)  # The estimate lacks the time for parsing and answering.
        self._free_at = max(self._free_at, now - CHECK_INTERVAL) + estimate
        if _is_long_scan(applicant, estimate):
            # The calls that a rest has displaced don't count. Otherwise, rests would keep their caller overloaded.
            rested = now - self.host.apply_costs.costly_ended
            self.count_losses(applicant.flow.account, -min(rested // estimate, LONG_REST_FACTOR))


def _is_long_scan(applicant: Applicant, estimate: Duration) -> bool:
    return estimate > CHEAP_CALL_TIME and applicant.request_bytes <= MAX_SCAN_REQUEST_BYTES


def _estimate(flow: Flow, now: Instant) -> Duration:
    """The time that a flow's next costly write will take."""
    if not flow.write_measured:
        return max(flow.account.write_time, UNKNOWN_WRITE_TIME)
    is_recent = now - flow.write_measured < ESTIMATE_LIFETIME
    return flow.write_time if is_recent else max(flow.write_time, UNKNOWN_WRITE_TIME)


class Reader(Protocol):
    """A connection that can stop reading its input."""

    def continue_reading(self) -> None: ...


class LargeRequests(Gate):
    """Requests of more than one frame. Without a limit, they would fill the log's queue, which then refuses others."""

    def __init__(self, member: Member) -> None:
        super().__init__(member.host, "this node gets more large requests than it can finish in time")
        self.scale = 1.0  # Factor for the limit. Below 1 on small volumes, which large requests could fill.
        self._member: Final = member
        self._readers: Final[dict[Reader, Flow]] = {}  # Connections that are not read while requests wait.

    def handle(self, call: ServerCall, message: bytes) -> None:
        """Handle this request now, or later if it is large and too many bytes are in progress."""
        if len(message) > DEFAULT_FRAME_SIZE:  # Some clients end each request with a frame of its own.
            flow = flows_of(call.server, self.host.accounts).of(call, self._member.access)
            applicant = Applicant(call, flow, partial(call.handle, message), partial(self._deny, call), len(message))
            if not self.enter(applicant):
                return
        call.handle(message)

    def must_wait(self, reader: Reader, flow: Flow) -> bool:
        """True if a connection with an incomplete request must not be read, until its `continue_reading` is called."""
        must_wait = self._is_crowded(flow)
        if must_wait:
            self._readers[reader] = flow
        return must_wait

    def forget(self, reader: Reader) -> None:
        """Forget a connection that has ended."""
        self._readers.pop(reader, None)

    def has_room(self, applicant: Applicant, now: Instant) -> bool:
        """Without any leader, none waits, since each is refused."""
        # The requests with seats may wait at another gate, which must not stop other callers.
        factor = 1.0 if applicant.flow.account in self.used_by else 1.5
        if self.used < MAX_LARGE_REQUEST_BYTES * self.scale * factor:
            return True
        return not (self._member.has_leader or any(each.has_leader() for each in self._member.served.all()))

    def advanced(self) -> None:
        if self.queue.size < 2:  # Otherwise, each check would go through all readers.
            for reader in [each for each, flow in self._readers.items() if not self._is_crowded(flow)]:
                del self._readers[reader]
                reader.continue_reading()

    def _is_crowded(self, flow: Flow) -> bool:
        """Waiters take memory. So a caller can add one only if it has none, and if at most one other caller has."""
        waiting = self.queue.heavy.accounts
        return flow.account in waiting or len(waiting) > 1

    def _deny(self, call: ServerCall, reason: str) -> None:
        Rpc(self._member, self._member.tally(call.path), call, 0).refuse_for_shortage(reason)


class SlowedWrites(Gate):
    """The writes to a keyspace whose background work falls behind: see `node.tasks.backlog`."""

    def __init__(self, member: Member, keyspace: str) -> None:
        super().__init__(member.host, "background work must catch up with the writes", member.request_timeout // 4)
        self._keyspace: Final = keyspace
        self._free_at: Instant = 0

    def has_room(self, applicant: Applicant, now: Instant) -> bool:
        return self._free_at <= now

    def admitted(self, applicant: Applicant, now: Instant) -> None:
        gap = self.host.backlogs.write_gaps.get(self._keyspace, 0)
        self._free_at = max(self._free_at, now - CHECK_INTERVAL) + gap


class CappedCalls(Gate):
    """The calls of accounts that have used up their caps."""

    def __init__(self, member: Member, long_reads: LongReads) -> None:
        super().__init__(member.host, "an operator has capped this caller", member.request_timeout)
        self._long_reads: Final = long_reads

    def has_room(self, applicant: Applicant, now: Instant) -> bool:
        # Reads that have passed come first. Otherwise, the first pieces of new ones would use up the cap.
        account = applicant.flow.account
        return account.capped_until <= now and account not in self._long_reads.queue.heavy.accounts


class Gates:
    """All gates of one node."""

    def __init__(self, member: Member) -> None:
        self._member: Final = member
        self.long_reads: Final = LongReads(member)
        self.costly_writes: Final = CostlyWrites(member)
        self.large_requests: Final = LargeRequests(member)
        self.capped_calls: Final = CappedCalls(member, self.long_reads)
        self._slowed: dict[str, SlowedWrites] = {}
        member.on_stop.append(self._stop)

    def slowed_writes(self, keyspace: str) -> SlowedWrites:
        if keyspace not in self._slowed:
            gaps = self._member.host.backlogs.write_gaps
            self._slowed = {name: gate for name, gate in self._slowed.items() if name in gaps or gate.queue.size}
            self._slowed[keyspace] = SlowedWrites(self._member, keyspace)
        return self._slowed[keyspace]

    def _stop(self) -> None:
        gates: list[Gate] = [self.long_reads, self.costly_writes, self.large_requests, self.capped_calls]
        gates += self._slowed.values()
        for gate in gates:
            gate.refuse_all("this node stops")
