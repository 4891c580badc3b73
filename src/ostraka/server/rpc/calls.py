"""Handling of gRPC calls. All services use it to parse requests, to wait for the group, and to answer or refuse."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

from google.protobuf.message import DecodeError

from ostraka.api.packing import Packer
from ostraka.database.commands import Command, Failure, decode_reply, encode
from ostraka.errors import (
    FutureRevision,
    NotLeader,
    OstrakaError,
    OutcomeUnknown,
    Outdated,
    Overloaded,
    RecoveringLog,
)
from ostraka.model.ids import MILLISECOND, Duration, Instant
from ostraka.model.requests import Request
from ostraka.node.clock import Clock
from ostraka.node.group import Answer
from ostraka.node.metrics import Histogram
from ostraka.server.connections.backpressure import LARGE_REPLY_BYTES, SMALL_REPLY_BYTES, UnreadReplies
from ostraka.translation.refusals import (
    CONNECTION_LOST,
    LEADER_CHANGED,
    LEADER_FAILED,
    LOG_RECOVERY,
    NO_LEADER,
    SERVER_STOPPED,
    TIMED_OUT,
    TOO_LARGE,
    TOO_MANY_REQUESTS,
    Refusal,
)
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.headers import RequestHead
from ostraka.transport.http2.server import ServerCall, UnaryHandler

if TYPE_CHECKING:
    from ostraka.server.rpc.member import Member

MESSAGE_OVERHEAD_BYTES: Final = 512 << 10  # Bytes of a message beyond the largest request, as in etcd.
MAX_DETAIL_LENGTH: Final = 1024  # Characters of the trailer `ostraka-detail`. Clients limit the size of trailers.
VERSION_CHECK_INTERVAL: Final[Duration] = 50 * MILLISECOND
MAX_VERSION_CHECKS: Final = 60
"""Maximum number of checks of the cluster version before a call is refused. They take three seconds."""


class Call(Protocol):
    """A call that can be refused: a `ServerCall`, or that of a simulated client."""

    head: RequestHead

    def fail(self, code: int, message: str, trailers: Iterable[tuple[str, str]] = ()) -> None: ...


Pack = Callable[[Packer, Any, Any], bytes | Refusal]
"""Packs the response to a command, from the command's result and the command itself."""


INVALID_SESSION_METADATA: Final[Refusal] = (
    Status.INVALID_ARGUMENT,
    "ostraka: the metadata ostraka-client, ostraka-request and ostraka-acked must be whole numbers below 2^63, "
    "the first two of them above 0; nothing was done",
)
SESSIONS_NOT_SUPPORTED: Final[Refusal] = (
    Status.UNIMPLEMENTED,
    "ostraka: only the methods of the KV service are executed within sessions; nothing was done",
)
_LARGEST_ID: Final = (1 << 63) - 1


def request_of(member: Member, call: ServerCall, command: Command) -> Request | Refusal:
    """The request that executes a command for the caller, or the reason to refuse the call.

    It has a number in the client's session if the metadata gives one.
    """
    if member.access.enabled:
        permitted = member.access.for_caller(call, command)
        if not isinstance(permitted, Command):
            return permitted
        command = permitted
    payload, metadata = encode(command), call.head.metadata
    if not metadata or "ostraka-client" not in metadata:
        return Request(payload)
    ids = [metadata.get(name, "") for name in ("ostraka-client", "ostraka-request", "ostraka-acked")]
    if not all(each.isascii() and each.isdigit() and len(each) < 20 for each in ids):
        return INVALID_SESSION_METADATA
    client, number, acked = map(int, ids)
    if not (0 < client <= _LARGEST_ID and 0 < number <= _LARGEST_ID and acked <= _LARGEST_ID):
        return INVALID_SESSION_METADATA
    return Request(payload, client, number, acked)


def propose(member: Member, call: ServerCall, request: Request, answer: Answer) -> None:
    """Propose the request of a call."""
    if member.access.enabled or call.client_name:  # Without a user, the call can't be repeated for one.
        answer = member.access.repeating(call, request, answer)
    member.group.propose(request, answer)


class Tally:
    """Counts of one method: its calls begun, its calls ended by gRPC status, and the durations of its unary calls."""

    __slots__ = ("failures", "handled", "now", "path", "started", "successes", "unread")

    def __init__(self, path: str, unread: UnreadReplies[Any], clock: Clock) -> None:
        self.path = path
        self.unread = unread
        self.now: Callable[[], Instant] = clock.now
        self.started = 0
        self.handled = [0] * (max(Status) + 1)
        self.successes = Histogram()
        self.failures = Histogram()


def finish(call: ServerCall, tally: Tally, message: bytes, executed: bool = False, now: Instant = 0) -> None:
    """End the call with its reply. `now`: the time, if the caller has read the clock for many calls.

    `executed`: the request has changed something. So if the reply can't be sent, the error must not say that nothing
    was done.
    """
    size, unread = len(message), tally.unread
    if (unread.total or size > LARGE_REPLY_BYTES) and not unread.has_room(call, size):
        if not executed:
            refuse(call, tally, TOO_MANY_REQUESTS)
            return
        if size > SMALL_REPLY_BYTES:
            refuse(call, tally, TIMED_OUT, f"it was executed, but there is no room for a reply of {size} bytes")
            return
    tally.handled[0] += 1
    tally.successes.observe(((now or tally.now()) - call.started) * 1e-9)
    call.reply(message)
    if size > SMALL_REPLY_BYTES or call.outbox is not None:
        unread.total += size


LOGIN_DETAILS: Final = {
    "etcdserver: permission denied": "nothing was done: no role of this user permits the call",
    "etcdserver: invalid auth token": "nothing was done: log in again",
    "etcdserver: revision of auth store is old": "nothing was done: users or roles have changed, so log in again",
    "etcdserver: user name is empty": "nothing was done: log in, or name a user",
}
"""Additions to etcd's errors about users: the outcome of the request, and the next step."""


def refuse(call: Call, tally: Tally, refusal: Refusal, detail: str = "", error: str = "") -> None:
    """End the call with an error. `detail`: additional text for the trailer `ostraka-detail`.

    `error`: the name of a class in `ostraka.errors`, for the trailer `ostraka-error`.
    """
    detail = _as_trailer(detail) if detail else LOGIN_DETAILS.get(refusal[1], "")
    tally.handled[refusal[0]] += 1
    if isinstance(call, ServerCall):
        tally.failures.observe((tally.now() - call.started) * 1e-9)
    trailers = [(name, text) for name, text in (("ostraka-detail", detail), ("ostraka-error", error)) if text]
    call.fail(*refusal, trailers)


def _as_trailer(text: str) -> str:
    """A text that may quote a client, in printable ASCII with Python's escapes."""
    escaped = "".join([each if " " <= each <= "~" else ascii(each)[1:-1] for each in text[:MAX_DETAIL_LENGTH]])
    return escaped[:MAX_DETAIL_LENGTH].strip()


def answer(call: ServerCall, tally: Tally, result: bytes | Refusal) -> None:
    """End the call with a reply or with a refusal."""
    if isinstance(result, bytes):
        finish(call, tally, result)
    else:
        refuse(call, tally, result)


def abort_all(calls: list[ServerCall], error: Exception) -> None:
    """End the calls that share a state after an unexpected error in it. Without calls, the error stops the member."""
    if not calls:
        raise error
    for call in calls:
        call.abort(error)


def malformed(error: DecodeError) -> Refusal:
    """The refusal of a request that can't be parsed, with grpc-go's text."""
    return Status.INTERNAL, f"grpc: error unmarshalling request: {error}"


class PendingCall:
    """A call that waits for an answer of the consensus group. Each subclass handles this answer."""

    __slots__ = ("call", "leader", "member", "tally")

    def __init__(self, member: Member, tally: Tally, call: ServerCall) -> None:
        self.member = member
        self.tally = tally
        self.call = call
        self.leader = member.group.leader
        member.pending_calls[self] = call.connection.now + member.request_timeout

    def ended(self) -> bool:
        """Stop waiting, since the answer has come. Returns True if the call was already refused after its timeout."""
        return self.member.pending_calls.pop(self, None) is None

    def answered(self, reply: bytes | None, error: OstrakaError | None) -> None:
        """Handle the group's answer to a proposal: the state machine's reply, or an error."""
        if self.ended():
            return
        try:
            if reply is None:
                assert error is not None, "there must be a reply or an error"
                refuse(self.call, self.tally, self.member.refusal(error))
            else:
                self.replied(decode_reply(reply))
        except Exception as unexpected:  # noqa: BLE001
            self.abort(unexpected)

    def replied(self, done: Any) -> None:
        """Handle the state machine's reply. Subclasses that propose override this."""
        raise AssertionError(f"{type(self).__name__} proposes nothing")

    def ready(self, error: OstrakaError | None) -> None:
        """Read the local state, which is recent enough now, or refuse the call if the read index has failed."""
        if self.ended():
            return
        try:
            if error is not None:
                self.refuse(self.member.refusal(error))
            else:
                self.read()
        except Exception as unexpected:  # noqa: BLE001
            self.abort(unexpected)

    def read(self) -> None:
        """Read the local state, which is recent enough. Subclasses that use a read index override this."""
        raise AssertionError(f"{type(self).__name__} reads nothing")

    def refuse(self, refusal: Refusal) -> None:
        """End the waiting call with this refusal."""
        refuse(self.call, self.tally, refusal)

    def abort(self, error: Exception) -> None:
        """End the waiting call after an unexpected error."""
        self.ended()
        self.call.abort(error)

    def time_out(self) -> None:
        """Refuse the call, since its timeout has passed."""
        try:
            self.refuse(self.timeout_refusal())
        except Exception as error:  # noqa: BLE001
            self.abort(error)

    def timeout_refusal(self) -> Refusal:
        """The refusal after a timeout, with its cause as far as it is known."""
        leader = self.member.group.leader
        if not leader:
            return CONNECTION_LOST
        return TIMED_OUT if leader == self.leader else LEADER_FAILED


def refusal_of(error: OstrakaError, failed: OstrakaError | None) -> Refusal:
    """The refusal that etcd gives for this error. `failed`: the error that ended this member, if any."""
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
        case _:
            return LEADER_CHANGED if failed is None else SERVER_STOPPED


def local_handler(
    member: Member, path: str, kind: Any, respond: Callable[[Any], bytes | Refusal], learner: bool = False
) -> Callable[[ServerCall, bytes], None]:
    """A handler for a method that this member answers from its own state. `respond` gets the parsed request.

    `learner`: True if learners serve the method, too.
    """
    tally = member.tally(path)

    def handle(call: ServerCall, message: bytes) -> None:
        ask = parse_request(member, tally, call, kind, message, learner)
        if ask is not None:
            answer(call, tally, respond(ask))

    return handle


def command_handler(
    member: Member,
    path: str,
    kind: Any,
    command_of: Callable[[Any], Command | Refusal],
    pack: Pack,
    refused_as: Status | None = None,
    acknowledge: Callable[[Answer, bytes | None, OstrakaError | None], None] | None = None,
) -> Callable[[ServerCall, bytes], None]:
    """A handler for a method that becomes one command in the log.

    `command_of` gets the parsed request. `refused_as`: the status for all errors of the database, in place of their own
    status. `acknowledge` gets the answer to the command, and passes it on when the client may know it.
    """
    tally = member.tally(path)

    def handle(call: ServerCall, message: bytes) -> None:
        ask = parse_request(member, tally, call, kind, message)
        if ask is None:
            return
        command = TOO_LARGE if len(message) > member.max_request_bytes else command_of(ask)
        if not isinstance(command, Command):
            refuse(call, tally, command)
            return
        if "ostraka-client" in call.head.metadata:
            refuse(call, tally, SESSIONS_NOT_SUPPORTED)
            return
        permitted = member.access.for_caller(call, command)
        if not isinstance(permitted, Command):
            refuse(call, tally, permitted if refused_as is None else (refused_as, permitted[1]))
            return
        ordering = _CommandCall(member, tally, call, command, pack, refused_as)
        answered = ordering.answered if acknowledge is None else partial(call.attempt, acknowledge, ordering.answered)
        propose(member, call, Request(encode(permitted)), answered)

    return handle


def linearizable_handler(
    member: Member, path: str, kind: Any, respond: Callable[[ServerCall, Any], bytes | Refusal]
) -> Callable[[ServerCall, bytes], None]:
    """A handler for a linearizable read.

    `respond` gets the call and its parsed request once the local state is recent enough. It also checks permissions.
    """
    tally = member.tally(path)

    def handle(call: ServerCall, message: bytes) -> None:
        ask = parse_request(member, tally, call, kind, message)
        if ask is not None:
            member.group.read_index(_ReadCall(member, tally, call, ask, respond).ready)

    return handle


def when_available(member: Member, is_too_early: Callable[[], bool], handler: UnaryHandler) -> UnaryHandler:
    """A handler that first waits until the members of a new cluster have agreed on a sufficient command version."""
    clock = member.host.clock

    def handle(call: ServerCall, message: bytes, checks: int = MAX_VERSION_CHECKS) -> None:
        if checks and is_too_early() and not call.over:
            clock.call_at(
                clock.now() + VERSION_CHECK_INTERVAL, partial(call.attempt, handle, call, message, checks - 1)
            )
        else:
            handler(call, message)

    return handle


def parse_request(
    member: Member,
    tally: Tally,
    call: ServerCall,
    kind: Any,
    message: bytes,
    learner: bool = False,
    admitted: bool = False,
) -> Any:
    """The parsed request of a new call, or None if the call was refused.

    `learner`: True if learners serve the method, too. `admitted`: the caller has checked if this member serves it.
    """
    tally.started += 1
    try:
        ask = kind.FromString(message)
    except DecodeError as error:
        refuse(call, tally, malformed(error))
        return None
    refusal = None if admitted else member.admission_refusal(call, learner)
    if refusal is not None:
        refuse(call, tally, refusal)
        return None
    return ask


def parse_message(kind: Any, message: bytes, end: Callable[[Refusal], None]) -> Any:
    """The parsed message of a stream, or None after `end` was called because it is malformed."""
    try:
        return kind.FromString(message)
    except DecodeError as error:
        end(malformed(error))
        return None


class _CommandCall(PendingCall):
    __slots__ = ("command", "pack", "refused_as")

    def __init__(
        self,
        member: Member,
        tally: Tally,
        call: ServerCall,
        command: Command,
        pack: Pack,
        refused_as: Status | None,
    ) -> None:
        super().__init__(member, tally, call)
        self.command = command
        self.pack = pack
        self.refused_as = refused_as

    def replied(self, done: Any) -> None:
        if isinstance(done, Failure):
            status = done.code if self.refused_as is None else self.refused_as
            refuse(self.call, self.tally, (status, done.message))
        else:
            packed = self.pack(self.member.packer, done, self.command)
            if isinstance(packed, bytes):
                finish(self.call, self.tally, packed, True)
            else:
                refuse(self.call, self.tally, packed)


class _ReadCall(PendingCall):
    __slots__ = ("ask", "respond")

    def __init__(
        self,
        member: Member,
        tally: Tally,
        call: ServerCall,
        ask: Any,
        respond: Callable[[ServerCall, Any], bytes | Refusal],
    ) -> None:
        super().__init__(member, tally, call)
        self.ask = ask
        self.respond = respond

    def read(self) -> None:
        answer(self.call, self.tally, self.respond(self.call, self.ask))
