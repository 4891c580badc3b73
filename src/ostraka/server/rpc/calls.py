"""The calls under way: their counts, their timeouts, and their replies and refusals."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from google.protobuf.message import DecodeError

from ostraka.database.error_messages import CORRUPT
from ostraka.errors import (
    FutureRevision,
    NotExecuted,
    NotLeader,
    OstrakaError,
    OutcomeUnknown,
    Outdated,
    Overloaded,
    RecoveringLog,
)
from ostraka.model import refusal_texts
from ostraka.model.consistency import ReadLevel
from ostraka.model.effects import Why
from ostraka.model.ids import Duration, Instant
from ostraka.model.requesters import GONE, NO_DEADLINE, NOT_SENT, RESERVE_DIVISOR
from ostraka.model.requests import Request
from ostraka.node.basics.clock import Clock
from ostraka.node.basics.metrics import Histogram
from ostraka.node.group_parts.open_requests import ReplyCallback
from ostraka.server.rpc.backpressure import LARGE_REPLY_BYTES, SMALL_REPLY_BYTES, note_long_reply
from ostraka.server.rpc.flows import flows_of
from ostraka.server.rpc.keyspaces.interface import ServedKeyspace
from ostraka.server.rpc.steps import CallRefused, Reply
from ostraka.translation.refusals import (
    CONNECTION_LOST,
    DEPARTING,
    DEPARTURE_REASON,
    LEADER_CHANGED,
    LEADER_FAILED,
    LOG_RECOVERY,
    NO_LEADER,
    SERVER_STOPPED,
    SHORTAGE,
    STALL_REASON,
    STALLED,
    TIMED_OUT,
    TOO_LARGE,
    TOO_MANY_REQUESTS,
    Refusal,
)
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.headers import RequestHead
from ostraka.transport.http2.server import ServerCall

if TYPE_CHECKING:
    from ostraka.node.sharding.open_keyspace import OpenKeyspace
    from ostraka.server.rpc.admission.transit import SentWrite
    from ostraka.server.rpc.admission.writes import WriteWindow
    from ostraka.server.rpc.member import Member

MESSAGE_OVERHEAD_BYTES: Final = 512 << 10  # Bytes of a message beyond the largest request, as in etcd.
MAX_DETAIL_LENGTH: Final = 1024  # Characters of the trailer `ostraka-detail`. Clients limit the size of trailers.
CANCELLED: Final[Refusal] = (Status.CANCELLED, "context canceled")
STATUS_CODES: Final = max(Status) + 1


Parsed = TypeVar("Parsed")


class Call(Protocol):
    """A call that can be refused: a `ServerCall`, or that of a simulated client."""

    head: RequestHead

    def attempt(self, act: Callable[..., object], /, *arguments: Any) -> None: ...
    def fail(self, code: int, message: str, trailers: Iterable[tuple[str, str]] = ()) -> None: ...


class MethodStats:
    """The metrics of one gRPC method: its started calls, its handled calls by status, and the durations of unary ones.

    Each `Rpc` refers to the stats of its method, and takes the method's `path` and the clock's `now` from there.
    """

    __slots__ = ("failures", "handled", "now", "path", "started", "successes")

    def __init__(self, path: str, clock: Clock) -> None:
        self.path = path
        self.now: Callable[[], Instant] = clock.now
        self.started = 0
        self.handled = [0] * STATUS_CODES
        self.successes = Histogram()
        self.failures = Histogram()

    def count_batch(self, calls: int, took: Duration) -> None:
        """Count successful calls that were answered together, without an `Rpc` for each."""
        self.started += calls
        self.handled[0] += calls
        self.successes.observe(took * 1e-9, calls)


class Rpc:
    """A call, with what the router has found out about it."""

    __slots__ = (
        "call",
        "cost",
        "flow",
        "is_applied",
        "is_held",
        "is_long_read",
        "keyspace",
        "level",
        "member",
        "mirror_loaded",
        "request",
        "sent",
        "size",
        "stats",
        "window",
        "writes",
    )

    def __init__(self, member: Member, stats: MethodStats, call: ServerCall, size: int) -> None:
        self.member = member
        self.stats = stats  # The path and the metrics of its method.
        self.call = call
        self.size = size  # Bytes of the request.
        self.keyspace: ServedKeyspace = member.served.default
        self.level: ReadLevel | None = None  # None: the call names none.
        self.mirror_loaded = 0  # For a read of a closed mirror: the `MirrorProgress.loaded` that it relies on.
        self.writes = False  # True if it may have changed something. Then no error may say that nothing was done.
        self.is_held = False  # See `Committer`.
        self.request: Any = None  # The parsed request of a unary call, once its handler has it.
        self.flow = flows_of(call.server, member.host.accounts).of(call, member.access)
        self.cost: Duration = 0  # The time that was charged for its slices, and for applying it.
        self.is_long_read = False  # True once it has asked for a slot.
        self.window: WriteWindow | None = None  # The one that it waits for, or has passed.
        self.sent: SentWrite | None = None  # Its bytes in the window. They stay on their way if the caller leaves.
        self.is_applied = False  # True once a write has its reply, so that `cost` is complete.
        self.flow.account.calls += 1
        self.flow.account.received += size
        stats.started += 1
        if member.audit is not None:
            member.audit.begin(self)

    @property
    def sharded(self) -> OpenKeyspace:
        """The keyspace of a call that is known to have a sharded one."""
        return self.keyspace.sharded

    def check_size(self, reserve: int = 0) -> None:
        """Raise CallRefused if the request is too large for the log. `reserve`: bytes by which the limit is lower."""
        most = max(self.member.max_request_bytes - reserve, 0)
        if self.size > most:
            raise CallRefused(TOO_LARGE, f"a request of {self.size} bytes, where at most {most} are allowed")

    def begin_write(self) -> None:
        """Begin to change a sharded keyspace or a bucket. Raises CallRefused: see `write_fence`."""
        if self.member.fence.alarms:
            raise CallRefused((CORRUPT.code, CORRUPT.message))
        self.writes = True

    def send_before(self) -> Instant:
        """See `Requester`."""
        call = self.call
        if call.over:
            return GONE
        deadline = call.deadline
        return NO_DEADLINE if deadline is None else deadline - (deadline - call.started) // RESERVE_DIVISOR

    def propose(self, request: Request, on_reply: ReplyCallback) -> None:
        """Propose the caller's request in the default group."""
        access = self.member.access
        if access.enabled or self.call.client_name:  # Without a user, the call can't be repeated for one.
            on_reply = access.repeating(self.call, request, on_reply, self)
        self.writes = True
        self.is_held = False
        self.member.group.propose(request, on_reply, self)

    def reply(self, message: Reply, now: Instant = 0) -> None:
        """End the call with its reply. `now`: the time, if the caller has just read the clock."""
        call, stats, size, unread = self.call, self.stats, size_of(message), self.member.unread
        if self.member.audit is not None:
            self.member.audit.replied(call, message)
        if (unread.total or size > LARGE_REPLY_BYTES) and not unread.has_capacity(call, size, self.is_long_read):
            if not self.writes:
                self.refuse(TOO_MANY_REQUESTS)
                return
            if size > SMALL_REPLY_BYTES:
                self.refuse(TIMED_OUT, f"it was executed, but there is no room for a reply of {size} bytes")
                return
        stats.handled[0] += 1
        now = now or stats.now()
        took = now - call.started
        stats.successes.observe(took * 1e-9)
        self.flow.account.sent += size
        if self.writes:
            self._settle(now)
            self.is_applied = True
        self._end(0, took)
        if isinstance(message, bytes):
            call.reply(message)
        else:
            call.reply_in_parts(message)
        if size > SMALL_REPLY_BYTES or call.outbox is not None:
            unread.total += size
            if self.is_long_read:
                note_long_reply(call)

    def refuse(self, refusal: Refusal, detail: str = "", error: str = "") -> None:
        """End the call with an error: see `refuse`."""
        now = self.stats.now()
        if self.writes:
            self._settle(now)
        self._end(refusal[0], now - self.call.started)
        self.report_refusal(refusal, self.request, error)
        refuse(self.call, self.stats, refusal, detail, error)

    def report_refusal(self, refusal: Refusal, request: Any, error: str = "") -> None:
        """See `Member.report_refusal`."""
        self.member.report_refusal(self.call, self.stats.path, refusal, request, error)

    def note_result(self, result: object) -> None:
        """See `AuditLog.note_result`."""
        if self.member.audit is not None:
            self.member.audit.note_result(self.call, result)

    def refuse_for_shortage(self, reason: str) -> None:
        """End a call that has waited at a gate in vain."""
        if self.call.over:
            self.refuse(CANCELLED)
            return
        error = NotExecuted if self.member.is_stopping else Overloaded
        self.refuse(SHORTAGE, f"nothing was done: {reason}; try again later, and see `ostraka top`", error.__name__)

    def _settle(self, now: Instant) -> None:
        """Charge the time of applying a write."""
        applied = self.member.host.apply_costs.take_for(self.size)
        self.flow.account.charge(applied, now)
        self.cost += applied

    def _end(self, status: int, took: Duration) -> None:
        if self.window is not None:
            self.window.finish(self)
        if self.call.over:
            self.flow.account.abandoned += 1
            status = Status.CANCELLED
        if took >= self.member.slow_call_time and self.call.unary is not None:
            for report in self.member.on_slow_call:
                report(self, status, took)


def size_of(reply: Reply) -> int:
    """The size of a reply in bytes."""
    return len(reply) if isinstance(reply, bytes) else sum(map(len, reply))


DROPPED: Final[Refusal] = (Status.UNAVAILABLE, refusal_texts.NOT_EXECUTED + NOT_SENT)

LOGIN_DETAILS: Final = {
    refusal_texts.PERMISSION_DENIED: "nothing was done: no role of this user permits the call",
    refusal_texts.INVALID_TOKEN: "nothing was done: log in again",
    refusal_texts.AUTH_OLD_REVISION: "nothing was done: users or roles have changed, so log in again",
    refusal_texts.USER_EMPTY: "nothing was done: log in, or name a user",
}
"""Additions to etcd's errors about users: the outcome of the request, and the next step."""


def refuse(call: Call, stats: MethodStats, refusal: Refusal, detail: str = "", error: str = "") -> None:
    """End the call with an error. `detail`: additional text for the trailer `ostraka-detail`.

    `error`: the name of a class in `ostraka.errors`, for the trailer `ostraka-error`.
    """
    detail = _as_trailer(detail) if detail else LOGIN_DETAILS.get(refusal[1], "")
    if refusal == STALLED and not error:
        detail, error = f"nothing was done: {STALL_REASON}", NotExecuted.__name__
    elif refusal == DEPARTING:
        detail, error = f"nothing was done: {DEPARTURE_REASON}", NotExecuted.__name__
    stats.handled[refusal[0]] += 1
    if isinstance(call, ServerCall):
        stats.failures.observe((stats.now() - call.started) * 1e-9)
    trailers = [(name, text) for name, text in (("ostraka-detail", detail), ("ostraka-error", error)) if text]
    call.fail(*refusal, trailers)


def _as_trailer(text: str) -> str:
    """A text that may quote a client, in printable ASCII with Python's escapes."""
    if not (text.isascii() and text.isprintable()):
        text = "".join([char if " " <= char <= "~" else ascii(char)[1:-1] for char in text[:MAX_DETAIL_LENGTH]])
    return text[:MAX_DETAIL_LENGTH].strip()


def abort_all(calls: list[ServerCall], error: Exception) -> None:
    """End the calls that share a state after an unexpected error in it. Without calls, the error stops the member."""
    if not calls:
        raise error
    for call in calls:
        call.abort(error)


def malformed(error: DecodeError) -> Refusal:
    """The refusal of a request that can't be parsed, with grpc-go's text."""
    return Status.INTERNAL, f"{refusal_texts.MALFORMED_REQUEST}: {error}"


class PendingCall:
    """A call that waits, at most for the request timeout: see `Member.expire_calls`."""

    __slots__ = ("_leader", "rpc")

    def __init__(self, rpc: Rpc) -> None:
        self.rpc = rpc
        self._leader = 0  # The leader when the timeout began.

    def start_timeout(self, now: Instant) -> None:
        """Begin the timeout."""
        member = self.rpc.member
        self._leader = member.group.leader
        member.pending_calls[self] = now + member.request_timeout

    def stop_timeout(self) -> bool:
        """End the timeout. Returns False if it has passed already."""
        return self.rpc.member.pending_calls.pop(self, None) is not None

    def time_out(self) -> None:
        """Refuse the call, since its timeout has passed."""
        self.end_wait(self.timeout_refusal())

    def drop_if_held(self) -> None:
        """Refuse a write that still waits for locks or groups. Its call is then over, so it will never be proposed."""
        if self.rpc.is_held and self.stop_timeout():
            self.end_wait(DROPPED)

    def end_wait(self, refusal: Refusal) -> None:
        self.rpc.call.attempt(self.rpc.refuse, refusal)

    def timeout_refusal(self) -> Refusal:
        """The refusal after a timeout, with its cause as far as it is known."""
        leader = self.rpc.member.group.leader
        if self.rpc.keyspace.name or (leader and leader == self._leader):
            return TIMED_OUT
        return LEADER_FAILED if leader else CONNECTION_LOST


def refusal_for_error(error: OstrakaError, failed: OstrakaError | None) -> Refusal:
    """The refusal for this error: etcd's, if it has one. `failed`: the error that ended this member, if any."""
    match error:
        case NotLeader():
            return NO_LEADER
        case RecoveringLog():
            return LOG_RECOVERY
        case Overloaded():
            return TOO_MANY_REQUESTS
        case OutcomeUnknown():
            return LEADER_FAILED
        case Outdated():
            return Status.UNAVAILABLE, f"ostraka: {error}"
        case FutureRevision():
            return Status.FAILED_PRECONDITION, f"ostraka: {error}"
        case _ if failed is not None:
            return SERVER_STOPPED
        case NotExecuted():
            return (
                LEADER_CHANGED
                if str(error) == Why.TRANSFERRING
                else (Status.UNAVAILABLE, f"{refusal_texts.NOT_EXECUTED}{error}")
            )
        case _:
            return Status.UNAVAILABLE, f"ostraka: the request may have been executed: {error}"


def parse_message(parse: Callable[[bytes], Parsed], message: bytes, end: Callable[[Refusal], None]) -> Parsed | None:
    """The parsed message of a stream, or None after `end` was called because it is malformed."""
    try:
        return parse(message)
    except DecodeError as error:
        end(malformed(error))
        return None
