"""The gates at which a node's calls can wait before they begin. Renewals and probes pass none of them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from ostraka.errors import Overloaded
from ostraka.server.rpc.admission.gate import CAPPED, RpcAdmissionRequest, WaitingCalls
from ostraka.server.rpc.admission.large_requests import LargeRequests
from ostraka.server.rpc.admission.reads import LongReads
from ostraka.server.rpc.admission.request_queues import RequestQueues
from ostraka.server.rpc.admission.slow_groups import slow_group_of
from ostraka.server.rpc.admission.writes import SlowedWrites, WriteWindow
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.steps import CallRefused
from ostraka.translation.refusals import SHORTAGE

if TYPE_CHECKING:
    from ostraka.server.rpc.member import Member


class Gates:
    """All gates of one node."""

    def __init__(self, member: Member) -> None:
        self._host: Final = member.host
        self.waiting: Final = WaitingCalls(member.host)
        self.long_reads: Final = LongReads(self.waiting, member.host.read_memory)
        self.queues: Final = RequestQueues()
        self.window: Final = WriteWindow(self.waiting)
        self._slow_window: Final = WriteWindow(self.waiting, is_for_slow_groups=True)
        self.large_requests: Final = LargeRequests(member, self.waiting)
        self._slowed: dict[str, SlowedWrites] = {}
        member.on_stop.append(partial(self.waiting.refuse_all, "this node stops"))

    def choose_window(self, rpc: Rpc) -> WriteWindow:
        """The window for a parsed write: see `slow_groups`. Raises CallRefused if there is no memory for its wait."""
        group = slow_group_of(rpc, rpc.request)
        if not group:
            return self.window
        has_memory = self.large_requests.set_aside(rpc.call)
        # If the group is only slow, the write will succeed. Then it keeps its slot, which holds back its client.
        if not has_memory and rpc.keyspace.name and rpc.sharded.routes.times.is_failing(group):
            reason = f"writes that wait for the group {group} fill their memory"
            raise CallRefused(SHORTAGE, f"nothing was done: {reason}; see `ostraka doctor`", Overloaded.__name__)
        self._slow_window.transit.take_over_from(self.window.transit)
        return self._slow_window

    def pass_cap(self, rpc: Rpc, passed: Callable[[], None]) -> None:
        """Call `passed` when the caller's cap allows it."""
        admission_request = RpcAdmissionRequest(rpc, passed)
        pending = [admission_request]
        # The slice of a refused call stays in the scheduler until its turn. It must not keep the request in memory.
        rpc.call.open_inbox().on_answered[self] = pending.clear
        self.waiting.add(admission_request, None, CAPPED)
        self._host.scheduler.run(rpc.flow, partial(self._pass, pending))

    def _pass(self, pending: list[RpcAdmissionRequest]) -> None:
        if pending:
            self.waiting.begin(pending.pop())

    def pass_backlog(self, rpc: Rpc, passed: Callable[[], None]) -> None:
        """Call `passed` when the background work of the call's keyspace allows another write."""
        keyspace = rpc.keyspace.name
        if keyspace not in self._slowed:
            gaps = self._host.backlogs.write_gaps
            self._slowed = {name: gate for name, gate in self._slowed.items() if name in gaps or gate.waiters}
            self._slowed[keyspace] = SlowedWrites(self.waiting, keyspace)
        if self._slowed[keyspace].enter(RpcAdmissionRequest(rpc, passed, 0)):
            passed()
