"""Concurrency slots for reads of more than one slice, in any keyspace.

If many long reads shared the time, all would end as late as the last, and hold their keys until then. So only a few run
at a time. The others drop their keys, and begin again when they have a slot.

A read's length is not known in advance. But equal reads are equally long, and a read is short as long as it has used a
small part of the time of the long ones.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ostraka.database.commands import Range
from ostraka.model.ids import Duration, Instant
from ostraka.node.scheduling.scheduler import lane_of
from ostraka.server.rpc.admission.gate import CHECK_INTERVAL, AdmissionRequest, Gate, RpcAdmissionRequest, WaitingCalls
from ostraka.server.rpc.admission.slow_groups import slow_group_of
from ostraka.server.rpc.backpressure import is_stream, must_read_first
from ostraka.server.rpc.calls import Rpc
from ostraka.sharding.read_memory import ReadMemory
from ostraka.transport.http2.server import ServerCall

MAX_LONG_READS: Final = 8  # The slots of a node. A caller's equal reads share one of them.
IDLE_SLOT_FACTOR: Final = 4  # An idle node has this many times the slots, since its reads wait for other nodes.
SHORT_READ_DIVISOR: Final = 16  # A read needs no slot before it has used this part of a long one's time.
_STREAMS: Final = 1000  # A lane of their own, since they may wait for their client while other reads don't.


class _Read(RpcAdmissionRequest):
    def __init__(self, rpc: Rpc, query: object, begin: Callable[[], None]) -> None:
        super().__init__(rpc, begin)
        # Waiting reads have all used about the same time. Only a limit tells in advance that one is shorter.
        limit = query.limit if isinstance(query, Range) else 0
        self.lane = -limit.bit_length() if limit > 0 else lane_of(rpc.cost)
        if is_stream(rpc.call):
            self.lane = _STREAMS


class _Slots(Gate):
    """A number of slots."""

    def __init__(self, waiting: WaitingCalls, count: int, on_empty: Callable[[], object] | None = None) -> None:
        super().__init__(waiting, "this node has more long reads than it can finish in time")
        self.borrowed = 0  # Slots of replies that the JSON gateway is converting.
        self._count: Final = count
        self._on_empty: Final = on_empty
        self._last_admitted: Instant = 0
        self._last_cost: Duration = 0

    def longest(self) -> Duration:
        """The most time that a read with a slot has used, or the last one that has left."""
        return max([self._last_cost, *[holder.rpc.cost for holder in self.slots.values() if isinstance(holder, _Read)]])

    def has_capacity(self, admission_request: AdmissionRequest, now: Instant) -> bool:
        taken = self.used + self.borrowed
        if taken < self._count:
            return True
        is_idle = self.host.scheduler.is_idle and now - self._last_admitted >= CHECK_INTERVAL
        return is_idle and taken < IDLE_SLOT_FACTOR * self._count and not admission_request.flow.account.cap

    def is_ready(self, admission_request: AdmissionRequest) -> bool:
        return not must_read_first(admission_request.call)

    def admitted(self, admission_request: AdmissionRequest, now: Instant) -> None:
        self._last_admitted = now

    def released(self, admission_request: AdmissionRequest, stay: Duration) -> None:
        assert isinstance(admission_request, _Read)
        self._last_cost = admission_request.rpc.cost
        self._report_if_empty()

    def end_wait(self, admission_request: AdmissionRequest) -> None:
        super().end_wait(admission_request)
        self._report_if_empty()

    def _report_if_empty(self) -> None:
        if self._on_empty is not None and not (self.slots or self.waiters):
            self._on_empty()


class _Memory(Gate):
    """Reads that wait for memory, and then begin one by one. If all began at once, they would fill it again."""

    def __init__(self, waiting: WaitingCalls, shortage: str, is_full: Callable[[ServerCall], bool]) -> None:
        super().__init__(waiting, shortage)
        self._is_full: Final = is_full

    def has_capacity(self, admission_request: AdmissionRequest, now: Instant) -> bool:
        return True

    def is_ready(self, admission_request: AdmissionRequest) -> bool:
        return not self._is_full(admission_request.call) and all(
            holder.flow is not admission_request.flow for holder in self.slots.values()
        )


class LongReads:
    """The reads of one node. A read that must wait gets `begin` later, and then asks again."""

    def __init__(self, waiting: WaitingCalls, memory: ReadMemory) -> None:
        self.node: Final = _Slots(waiting, MAX_LONG_READS)
        self._slow: Final = _Slots(waiting, MAX_LONG_READS)  # For the reads that need a slow group.
        self._waiting: Final = waiting
        self._single: Final[dict[object, _Slots]] = {}  # One slot for each `_key`, and for each capped account.
        self._unread: Final = _Memory(waiting, "earlier replies still fill this connection", must_read_first)
        self._scarce: Final = _Memory(waiting, "other reads fill this node's memory", lambda _: memory.is_scarce)

    @property
    def lack_memory(self) -> bool:
        return self._scarce.waiters > 0

    def may_begin(self, rpc: Rpc, query: object, begin: Callable[[], None]) -> bool:
        """True if a read may have its first slice."""
        self._unread.leave(rpc.call)
        if self._single and _key(rpc, query) in self._single:
            return self.may_continue(rpc, query, begin)
        if must_read_first(rpc.call):
            self.leave(rpc, query)
            self._unread.wait(_Read(rpc, query, begin))
            return False
        return True

    def may_continue(self, rpc: Rpc, query: object, begin: Callable[[], None]) -> bool:
        """True if a read may have a further slice."""
        shared = self.node
        if rpc.call in self._slow.slots or slow_group_of(rpc, query):
            shared = self._slow
            self.node.leave(rpc.call)
        if rpc.call in shared.slots or rpc.call.over:
            return True
        rpc.is_long_read = True
        if not self._single_slot(_key(rpc, query)).enter(_Read(rpc, query, begin)):
            return False
        # A cap makes reads slow, so they must not hold the slots of other callers.
        account = rpc.flow.account
        slots = self._single_slot(account) if account.cap else shared
        return SHORT_READ_DIVISOR * rpc.cost < slots.longest() or slots.enter(_Read(rpc, query, begin))

    def _single_slot(self, key: object) -> _Slots:
        if key not in self._single:
            self._single[key] = _Slots(self._waiting, 1, partial(self._single.pop, key, None))
        return self._single[key]

    def leave(self, rpc: Rpc, query: object) -> None:
        """Free the slots of a read that waits for something else."""
        single = [self._single.get(_key(rpc, query)), self._single.get(rpc.flow.account)]
        for gate in [self.node, self._slow, self._scarce, *single]:
            if gate is not None:
                gate.leave(rpc.call)

    def wait_for_memory(self, rpc: Rpc, begin: Callable[[], None]) -> None:
        """Let a read wait until other large ones have ended. It keeps its slot, so that no new one takes the memory."""
        self._scarce.leave(rpc.call)
        self._scarce.wait(_Read(rpc, None, begin))


def _key(rpc: Rpc, query: object) -> object:
    return rpc.flow.account, rpc.keyspace.name, query
