"""The pipeline that all calls pass before their handlers get them.

1. The call is counted, as it becomes an `Rpc`.
2. It is delayed if necessary: a write until the earlier watches of its connection have begun, and then a call for data
   by its caller's cap, or by background work that is overdue.
3. It is checked. `Guard` authorizes it, and the keyspace that it names is found. This member may lag behind: the client
   may just have got its token, or created its keyspace, at another member. So a refused call is checked again after a
   read index. After a start, local reads wait until this member has caught up: see `catching_up` and `closed_mirrors`.
4. Its consistency level and its request are parsed. It is admitted, if this member can serve it now: see
   `Member.admission_refusal`.
5. A costly or large write passes the `WriteWindow`. If it has to wait there, it continues with step 3.
6. Its handler runs, and the call is answered with the result: see `steps`.

The methods of `Pipeline` are in this order. Most calls wait for nothing, and go from `serve` straight to `_handle`.

Evidence: tests/server/services/test_services.py, tests/server/auth/test_access.py,
tests/server/services/sharding/test_sharded_keyspaces.py.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from google.protobuf.message import DecodeError

from ostraka.api.policies import POLICIES
from ostraka.api.services import KEYSPACE, KEYSPACE_PORT, METHODS
from ostraka.database.mirror.steps import FINISHED
from ostraka.node.basics.backlog import MAX_WRITE_GAP
from ostraka.server.auth.guard import Guard
from ostraka.server.rpc.admission.transit import MAX_UNCOUNTED_BYTES
from ostraka.server.rpc.admission.writes import MAX_EARLY_PARSE_BYTES, WriteWindow
from ostraka.server.rpc.calls import CANCELLED, Rpc, malformed
from ostraka.server.rpc.catching_up import catch_up
from ostraka.server.rpc.closed_mirrors import require_served
from ostraka.server.rpc.finished_sources import awaits_changes
from ostraka.server.rpc.keyspaces.interface import requires_leader
from ostraka.server.rpc.member import Member, ServedBy
from ostraka.server.rpc.options import (
    OPENING,
    OPENING_CHECK_INTERVAL,
    SHARDED_METHODS,
    describes_keyspace,
    has_levels,
    keyspace_named_by,
    level_of,
    missing_keyspace_refusal,
    not_sharded,
    port_refusal,
    restore_refusal,
)
from ostraka.server.rpc.runner import answer
from ostraka.server.rpc.steps import CallRefused, Pause, ReadIndex, Result, Steps, Wait
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.headers import RequestHead
from ostraka.transport.http2.server import Receiver, Router, ServerCall, StreamHandler, UnaryHandler

Handler = Callable[[Rpc, Any], Any]
"""Serves a unary call with its parsed request. Returns a `Result` or `Steps[Result]`, or raises CallRefused."""

FindEarlierResult = Callable[[Rpc, bytes], Steps[Result]]
"""Finds the result of an earlier attempt of a call, whose user has no permission for its sharded keyspace any more.

It returns None if there was none, so that outsiders don't learn of the keyspace.
"""

MAX_OPENING_CHECKS: Final = 150
"""Maximum number of checks if a keyspace is open, before a call is refused. They take three seconds."""

_CHECK_RESTORE_THEMSELVES: Final = ("etcdserverpb.KV", "ostraka.v1.Transactions", "ostraka.v1.Mirror")
"""The services whose calls the pipeline lets pass while the default keyspace is restored.

Reads and writes of keys make this check later, where it costs nothing. A mirror's steps bring the data.
"""


class Methods:
    """The methods of a member. Each service registers its own."""

    def __init__(self, member: Member) -> None:
        self.member: Final = member
        self.router: Final = Router()
        self.pipelines: Final[dict[str, Pipeline]] = {}

    def unary(
        self,
        path: str,
        handler: Handler,
        served_by: ServedBy | Callable[[Rpc, Any], ServedBy] = ServedBy.VOTERS,
        parse: Callable[[bytes], Any] | None = None,
        find_earlier_result: FindEarlierResult | None = None,
        may_be_costly: Callable[[Any], bool | None] | None = None,
    ) -> None:
        """Register a method with one request. `served_by` may depend on the call and its parsed request.

        `parse` replaces protobuf's parser. It raises DecodeError or CallRefused. `may_be_costly` gets the parsed
        request, and says if it needs a slot in the `WriteWindow`. False: only its bytes count there. None: it reads.
        """
        self.pipelines[path] = Pipeline(
            self.member, path, handler, served_by, parse, find_earlier_result, may_be_costly
        )
        self.router.unary(path, self.pipelines[path].serve)

    def stream(self, path: str, handler: Callable[[Rpc], Receiver], served_by: ServedBy = ServedBy.VOTERS) -> None:
        """Register a method with a stream of requests. Its receiver parses them, and ends the call."""
        self.router.stream(path, Pipeline(self.member, path, handler, served_by, None).open)


class Pipeline:
    """The way of one method's calls to its handler."""

    def __init__(
        self,
        member: Member,
        path: str,
        handler: Callable[..., Any],
        served_by: ServedBy | Callable[[Rpc, Any], ServedBy],
        parse: Callable[[bytes], Any] | None,
        find_earlier_result: FindEarlierResult | None = None,
        may_be_costly: Callable[[Any], bool | None] | None = None,
    ) -> None:
        assert path in POLICIES, f"add {path} to POLICIES in api/policies.py"
        self._member: Final = member
        self._stats: Final = member.stats_of(path)
        self._guard: Final = Guard(member.access, path)
        self._handler: Final = handler
        self._find_earlier_result: Final = find_earlier_result
        self._served_by: Final = served_by
        self._parse: Final = parse or METHODS[path].request.FromString
        self._is_sharded: Final = path in SHARDED_METHODS
        _, service, _ = path.split("/")
        self._needs_whole_data: Final = self._is_sharded and service not in _CHECK_RESTORE_THEMSELVES
        self._not_sharded: Final = not_sharded(path)
        delayed_by = POLICIES[path].delayed_by
        self._backlogs: Final = member.host.backlogs if delayed_by == "cap and backlog" else None
        self._is_for_data: Final = delayed_by != "nothing"
        self._may_cause_events: Final = POLICIES[path].scope == "keyspace" and POLICIES[path].kind == "write"
        self._queued: Final = member.gates.queues.by_connection
        self._may_be_costly: Final = may_be_costly

    # Step 1: the three entries.

    def serve(self, call: ServerCall, message: bytes) -> None:
        """Serve a unary call."""
        rpc = Rpc(self._member, self._stats, call, len(message))
        if self._may_cause_events and self._queued and call.server in self._queued:
            answer(rpc, self._serve_after_delays(rpc, message, follows_watch=True))
        elif self._is_for_data and self._is_slowed(rpc):
            answer(rpc, self._serve_after_delays(rpc, message, follows_watch=False))
        elif not self._passes_checks_now(rpc, message):
            answer(rpc, self._serve_after_checks(rpc, message))
        else:
            self._handle(rpc, message)

    def open(self, call: ServerCall) -> Receiver:
        """Serve a new stream. It skips the steps 2 and 5."""
        rpc, stream = Rpc(self._member, self._stats, call, 0), _WaitingStream(call)
        answer(rpc, self._serve_after_checks(rpc, b"", stream))
        return stream.receiver or stream

    def serve_within(self, stream: Rpc, call: ServerCall, message: bytes) -> None:
        """Serve a request that came on a stream, which has passed step 3 for it."""
        rpc = Rpc(self._member, self._stats, call, len(message))
        rpc.keyspace = stream.keyspace
        if self._is_slowed(rpc):
            answer(rpc, self._serve_within_after_delay(rpc, message))
        else:
            self._handle(rpc, message)

    # Step 2: the delays.

    def _serve_after_delays(self, rpc: Rpc, message: bytes, follows_watch: bool) -> Steps[Result]:
        if follows_watch:
            # A client may write without waiting until its watch is created. That watch must begin before the write.
            yield Wait(partial(self._member.gates.queues.add, rpc.call.server), has_timeout=False)
            if rpc.call.over:
                return CANCELLED
        # Only an authorized call waits: outsiders must not take the turns of others.
        if self._is_for_data and self._is_slowed(rpc) and self._refusal(rpc, message, False) is None:
            yield from self._wait_for_turn(rpc, message)
        elif self._passes_checks_now(rpc, message):
            self._handle(rpc, message)
            return None
        return (yield from self._serve_after_checks(rpc, message))

    def _serve_within_after_delay(self, rpc: Rpc, message: bytes) -> Steps[Result]:
        yield from self._wait_for_turn(rpc, message)
        self._handle(rpc, message)
        return None

    def _is_slowed(self, rpc: Rpc) -> bool:
        """True if a call may have to wait for its caller's cap, or for background work."""
        if self._backlogs is not None and (self._backlogs.write_gaps or self._backlogs.space_returns):
            return True
        return rpc.flow.account.cap > 0

    def _wait_for_turn(self, rpc: Rpc, message: bytes) -> Steps[None]:
        self._parse_early(rpc, message)
        member, backlogs = self._member, self._backlogs
        if rpc.flow.account.cap:
            yield Wait(partial(member.gates.pass_cap, rpc), has_timeout=False)
        if backlogs is not None:
            deadline = member.host.clock.now() + member.request_timeout // 2
            if rpc.keyspace.name in backlogs.write_gaps:
                yield Wait(partial(member.gates.pass_backlog, rpc), has_timeout=False)
            size = len(message)
            while backlogs.space_returns and member.space.nears_limit(size) and member.host.clock.now() < deadline:
                yield Pause(MAX_WRITE_GAP)

    def _parse_early(self, rpc: Rpc, message: bytes) -> None:
        """Let the log of slow requests name the keys of a call that may never reach its handler."""
        if len(message) <= MAX_EARLY_PARSE_BYTES:
            with suppress(DecodeError, CallRefused):  # `_handle` reports them.
                rpc.request = self._parse(message)

    # Step 3: the checks.

    def _passes_checks_now(self, rpc: Rpc, message: bytes) -> bool:
        """False: `_serve_after_checks` must decide, since the call has to wait or may be refused."""
        if self._refusal(rpc, message, False) is not None:
            return False
        return not (rpc.keyspace.is_behind(rpc.call.head) or _may_be_closed(rpc))

    def _serve_after_checks(self, rpc: Rpc, message: bytes, stream: _WaitingStream | None = None) -> Steps[Result]:
        """Wait until the call passes all checks, or is refused. Each wait can change their results, so all repeat."""
        is_current, pauses, serving = False, 0, self._member.served.default
        while True:
            if rpc.call.over:
                return CANCELLED
            if (refusal := self._member.suspension_refusal(rpc.call.head)) is not None:
                return refusal
            refusal = self._refusal(rpc, message, is_current)
            if rpc.keyspace.is_behind(rpc.call.head):
                yield from catch_up(rpc)
            elif refusal is None and _may_be_closed(rpc) and rpc.keyspace is not serving:
                yield from require_served(rpc)
                serving = rpc.keyspace
            elif refusal is None:
                break
            elif refusal == OPENING and pauses < MAX_OPENING_CHECKS:
                pauses += 1
                yield Pause(OPENING_CHECK_INTERVAL)
            elif is_current or refusal[0] == Status.UNIMPLEMENTED:
                rpc.request = message  # No handler will parse it, but a denial names its keys.
                is_denied = refusal[0] == Status.PERMISSION_DENIED
                return ((yield from self._earlier_result(rpc, message)) if is_denied else None) or refusal
            else:
                yield ReadIndex()
                is_current = True
        if stream is None:
            self._handle(rpc, message)
        else:
            self._handle_stream(rpc, stream)
        return None

    def _refusal(self, rpc: Rpc, message: bytes, is_current: bool) -> Refusal | None:
        """Authorize the call, and set its keyspace. `is_current`: it has waited for a read index."""
        call, signed = rpc.call, self._member.access.signed
        if signed is not None and (invalid := signed.token_refusal(call.head, message)) is not None:
            return invalid
        name = keyspace_named_by(call) if call.head.has_options else None
        if name is None or not (self._is_sharded or self._not_sharded is not None or describes_keyspace(call.head)):
            refusal = self._guard.refusal(call, message, is_current)
            return rpc.keyspace.refusal() if refusal is None and self._needs_whole_data else refusal
        refusal = self._not_sharded or self._guard.sharded_refusal(call, name)
        keyspace = self._member.served.get(name) if refusal is None else None
        if keyspace is None:
            rpc.keyspace = self._member.served.default
            return refusal or missing_keyspace_refusal(self._member, name)
        rpc.keyspace = keyspace
        return keyspace.refusal() or (restore_refusal(rpc) if keyspace.sharded.may_be_restoring else None)

    def _earlier_result(self, rpc: Rpc, message: bytes) -> Steps[Result]:
        rpc.keyspace = self._member.served.named_by(rpc.call.head)
        if self._find_earlier_result is None or not rpc.keyspace.name:
            return None
        return (yield from self._find_earlier_result(rpc, message))

    # Steps 4 to 6.

    def _handle(self, rpc: Rpc, message: bytes) -> None:
        try:
            if rpc.call.head.has_options and has_levels(rpc):
                rpc.level = level_of(self._member.cluster_id, rpc.call.head)
            may_be_costly = self._may_be_costly if rpc.window is None else None
            window = self._member.gates.window
            if may_be_costly and window.expects(rpc) and self._must_wait(window, rpc, message):
                return
            rpc.request = request = self._parse(message) if rpc.request is None else rpc.request
            self._admit(rpc, request)
            if may_be_costly is None or not self._waits_for_window(rpc, message, may_be_costly(request)):
                answer(rpc, self._handler(rpc, request))
        except DecodeError as error:
            rpc.refuse(malformed(error))
        except CallRefused as refused:
            rpc.refuse(refused.refusal, refused.detail, refused.error)

    def _handle_stream(self, rpc: Rpc, stream: _WaitingStream) -> None:
        self._admit(rpc, None)
        if awaits_changes(rpc.call.head) and rpc.keyspace.is_finished():
            raise CallRefused(FINISHED)
        stream.receiver = self._handler(rpc)
        rpc.call.resume()

    def _admit(self, rpc: Rpc, request: Any) -> None:
        """Raise CallRefused if this member does not serve the call now."""
        if not self._member.admits_all or (rpc.keyspace.name and requires_leader(rpc.call.head)):
            rule = self._served_by
            refusal = self._member.admission_refusal(rpc.call.head, rule(rpc, request) if callable(rule) else rule)
            if refusal is not None:
                raise CallRefused(refusal)

    def _waits_for_window(self, rpc: Rpc, message: bytes, is_costly: bool | None) -> bool:
        if is_costly is None or rpc.window is not None:
            return False
        if not is_costly and rpc.size <= MAX_UNCOUNTED_BYTES:
            return False
        window = self._member.gates.choose_window(rpc)
        if not is_costly and window.passes(rpc):
            return False
        return self._must_wait(window, rpc, message)

    def _must_wait(self, window: WriteWindow, rpc: Rpc, message: bytes) -> bool:
        return not window.admit(rpc, partial(self._continue_after_window, rpc, message))

    def _continue_after_window(self, rpc: Rpc, message: bytes) -> None:
        """The only way back in the pipeline: the caller may have lost a permission while its write waited."""
        is_within_stream = rpc.call.head.path != self._stats.path
        if is_within_stream:
            self._handle(rpc, message)
        else:
            answer(rpc, self._serve_after_checks(rpc, message))


def _may_be_closed(rpc: Rpc) -> bool:
    return rpc.keyspace.name != "" and rpc.sharded.mirror is not None


class _WaitingStream:
    """A stream that is paused until it has passed the pipeline. Then its handler's receiver gets all events."""

    def __init__(self, call: ServerCall) -> None:
        self.receiver: Receiver | None = None
        call.pause()

    def on_message(self, message: bytes) -> None:
        assert self.receiver is not None, "the call is paused until then"
        self.receiver.on_message(message)

    def on_half_close(self) -> None:
        assert self.receiver is not None, "the call is paused until then"
        self.receiver.on_half_close()

    def on_cancel(self) -> None:
        if self.receiver is not None:
            self.receiver.on_cancel()

    def on_drained(self) -> None:
        if self.receiver is not None:
            self.receiver.on_drained()


def port_router(member: Member, router: Router, keyspace: str) -> Router:
    """The methods of a port that belongs to a keyspace: each call gets the keyspace's name as metadata."""
    port = Router()
    port.fields, port.on_error = router.fields, router.on_error

    def add_name(call: ServerCall) -> bool:
        """False: the call was refused."""
        head = call.head
        if refusal := port_refusal(keyspace, head.metadata.get(KEYSPACE, "")):
            Rpc(member, member.stats_of(head.path), call, 0).refuse(refusal)
            return False
        metadata = {**head.metadata, KEYSPACE: keyspace, KEYSPACE_PORT: "true"}
        call.head = RequestHead(head.path, metadata, head.encoding, head.content_length)
        return True

    def unary(serve: UnaryHandler, call: ServerCall, message: bytes) -> None:
        if add_name(call):
            serve(call, message)

    def stream(serve: StreamHandler, call: ServerCall) -> Receiver:
        return serve(call) if add_name(call) else _WaitingStream(call)

    for path, route in router.routes.items():
        if route.unary is not None:
            port.unary(path, partial(unary, route.unary))
        elif route.stream is not None:
            port.stream(path, partial(stream, route.stream))
    return port
