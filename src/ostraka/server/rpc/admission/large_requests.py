"""The limit for the memory of large requests that are in progress."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from ostraka.model.engine import Settings
from ostraka.model.ids import Instant
from ostraka.node.scheduling.accounts import Account, Flow
from ostraka.server.rpc.admission.gate import CAPPED, AdmissionRequest, Gate, WaitingCalls
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.flows import flows_of
from ostraka.transport.http2.frames import DEFAULT_FRAME_SIZE
from ostraka.transport.http2.server import ServerCall

if TYPE_CHECKING:
    from ostraka.server.rpc.member import Member

MAX_LARGE_REQUEST_BYTES = 8 << 20
"""Total size in bytes of the large requests in progress. When it is reached, further ones wait."""
MAX_WAITING_BYTES = 3 * MAX_LARGE_REQUEST_BYTES
"""The waiting large requests of one caller. Up to this size, the node still reads the renewals behind them."""
MAX_SET_ASIDE_BYTES = 4 * MAX_LARGE_REQUEST_BYTES
"""The large writes that need a slow group, and have given up their slots. Their window limits those in the log."""
assert Settings().max_uncommitted >= 8 * MAX_LARGE_REQUEST_BYTES, "the leader also gets the other members' requests"


class Reader(Protocol):
    """A connection that can stop reading its input."""

    def continue_reading(self) -> None: ...


class LargeRequests(Gate):
    """Requests of more than one frame. Without a limit, they would fill the log's queue, which then refuses others."""

    def __init__(self, member: Member, waiting: WaitingCalls) -> None:
        super().__init__(waiting, "this node gets more large requests than it can finish in time")
        self.scale = 1.0  # Factor for the limit. Below 1 on small volumes, which large requests could fill.
        self._member: Final = member
        self._readers: Final[dict[Reader, Flow]] = {}  # Connections that are not read while requests wait.
        self._waiting_bytes: Final[dict[Account, int]] = {}
        self._all_waiting_bytes = 0
        self._set_aside_bytes = 0

    def handle(self, call: ServerCall, message: bytes) -> None:
        """Handle this request now, or later if it is large and too many bytes are in progress."""
        if len(message) > DEFAULT_FRAME_SIZE:  # Some clients end each request with a frame of its own.
            flow = flows_of(call.server, self.host.accounts).of(call, self._member.access)
            if flow.account.cap and self._all_waiting_bytes >= MAX_WAITING_BYTES:
                flow.account.refused += 1
                self._deny(call, f"{CAPPED}, and waiting requests fill their memory")
                return
            admission_request = AdmissionRequest(
                call, flow, partial(call.handle, message), partial(self._deny, call), len(message)
            )
            if not self.enter(admission_request):
                return
        call.handle(message)

    def set_aside(self, call: ServerCall) -> bool:
        """Free the slot of a call that will take long, if it has one. Returns False if such calls fill their memory."""
        holder = self.slots.get(call)
        if holder is None:
            return True
        if self._set_aside_bytes >= MAX_SET_ASIDE_BYTES * self.scale:
            return False
        self.leave(call)
        self._set_aside_bytes += holder.size
        call.open_inbox().on_answered[self] = partial(self._free_set_aside, holder.size)
        return True

    def _free_set_aside(self, size: int) -> None:
        self._set_aside_bytes -= size

    def must_wait(self, reader: Reader, flow: Flow) -> bool:
        """True if a connection with an incomplete request must not be read, until its `continue_reading` is called."""
        must_wait = self._is_crowded(flow)
        if must_wait:
            self._readers[reader] = flow
        return must_wait

    def forget(self, reader: Reader) -> None:
        """Forget a connection that has ended."""
        self._readers.pop(reader, None)

    def has_capacity(self, admission_request: AdmissionRequest, now: Instant) -> bool:
        return True  # The limit depends on the caller.

    def is_ready(self, admission_request: AdmissionRequest) -> bool:
        """Without any leader, none waits, since each is refused."""
        limit = MAX_LARGE_REQUEST_BYTES * self.scale
        if self.used < limit:
            return True
        # The requests with slots may wait for their caller's cap, which must not stop other callers.
        account = admission_request.flow.account
        if self.used < 1.5 * limit and all(holder.flow.account is not account for holder in self.slots.values()):
            return True
        return not (self._member.has_leader or any(keyspace.has_leader() for keyspace in self._member.served.all()))

    def wait(self, admission_request: AdmissionRequest) -> None:
        super().wait(admission_request)
        account = admission_request.flow.account
        self._waiting_bytes[account] = self._waiting_bytes.get(account, 0) + admission_request.size
        self._all_waiting_bytes += admission_request.size

    def end_wait(self, admission_request: AdmissionRequest) -> None:
        super().end_wait(admission_request)
        account = admission_request.flow.account
        self._all_waiting_bytes -= admission_request.size
        self._waiting_bytes[account] -= admission_request.size
        if not self._waiting_bytes[account]:
            del self._waiting_bytes[account]
        for reader in [waiter for waiter, flow in self._readers.items() if not self._is_crowded(flow)]:
            del self._readers[reader]
            reader.continue_reading()

    def _is_crowded(self, flow: Flow) -> bool:
        """Waiters take memory. All together may have twice as much as one caller, which so can't stop the others."""
        if flow.account.cap:
            return False  # Its renewals would wait for too long. `handle` refuses its requests instead.
        own = self._waiting_bytes.get(flow.account, 0)
        return own >= MAX_WAITING_BYTES or self._all_waiting_bytes >= 2 * MAX_WAITING_BYTES

    def _deny(self, call: ServerCall, reason: str) -> None:
        Rpc(self._member, self._member.stats_of(call.path), call, 0).refuse_for_shortage(reason)
