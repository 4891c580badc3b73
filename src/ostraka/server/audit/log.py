"""The audit log of one node. It follows each call of a listed method from its start to its end.

Each call becomes an `Rpc`, which reports its start here, and usually its end. If a call ends in any other way, as after
an internal error, `_end_abandoned` still gives it a line. Only reads are answered in batches without an `Rpc`.

A forwarded call has its line at the node that executes it: the tunnel tells that node the caller.

Evidence: tests/server/audit/test_calls.py.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final

from msgspec.structs import replace

from ostraka.api import etcd
from ostraka.api.finding_kinds import FindingKind
from ostraka.api.services import KEYSPACE, METHODS
from ostraka.database.access.users import Caller
from ostraka.database.commands import Put
from ostraka.errors import Unauthenticated
from ostraka.model.ids import MILLISECOND, SECOND, Duration, Instant
from ostraka.node.host_core import Problem
from ostraka.node.tasks.runner import Task
from ostraka.server.audit.calls import ErrorClass, describe, describe_denial, error_for, is_denial, set_failure
from ostraka.server.audit.file import AuditFile
from ostraka.server.audit.keys import write_fields
from ostraka.server.audit.lines import EXECUTED, UNKNOWN, Line, PutLines, bounded, encode_lines, time_text
from ostraka.server.audit.methods import LISTED, method_of
from ostraka.server.monitoring.call_texts import shown_address
from ostraka.server.rpc.calls import Rpc
from ostraka.server.rpc.member import Member
from ostraka.server.rpc.options import DEFAULT, SHARDED_METHODS
from ostraka.server.rpc.steps import Reply
from ostraka.text import escaping_logger
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.headers import RequestHead
from ostraka.transport.http2.server import ServerCall

FLUSH_DELAY: Final[Duration] = 20 * MILLISECOND  # Lines are collected for this time, since waking a thread is costly.
HUNG_TIME: Final[Duration] = 5 * SECOND  # A write that takes longer is reported.
REPORT_TIME: Final[Duration] = 600 * SECOND  # A gap is reported for this time after its end.
MAX_CALLERS: Final = 1024  # Callers whose parts of lines are cached.

_Caller = tuple[RequestHead, str, str]  # With its user and its address.
_ExecutedPut = tuple[int, _Caller, Put, bytes]
"""A put with its time and its reply. Puts are so cheap that their lines must be made together, in one tight loop."""

_PUT: Final = "/etcdserverpb.KV/Put"
_IN_KEYSPACES: Final = SHARDED_METHODS | {path for path in METHODS if path.endswith("Permission")}
_SETTING_WRITES: Final = ("KV/", "Transactions/", "Buckets/Change")  # They change nothing before `Rpc.writes` is set.
_address_text: Final = lru_cache(MAX_CALLERS)(shown_address)
_parse_put_response: Final = etcd.PutResponse.FromString

log = escaping_logger("ostraka.server")


class AuditLog:
    """Makes the lines of one node, and reports those that its file has dropped."""

    def __init__(self, member: Member, name: str, file: AuditFile, wall_clock: Callable[[], int]) -> None:
        """`name`: that of the node."""
        self._member: Final = member
        self._access: Final = member.access
        self._clock: Final = member.host.clock
        self._name: Final = bounded(name)
        self._file: Final = file
        self._wall_clock: Final = wall_clock
        self._open: Final[dict[ServerCall, tuple[Rpc, str]]] = {}  # The calls without a line yet, with their users.
        self._results: Final[dict[ServerCall, Any]] = {}
        self._put_lines: Final[dict[_Caller, PutLines]] = {}
        self._lines: list[bytes | _ExecutedPut] = []
        self._has_failed = False
        self._progress: tuple[int, Instant] = (0, self._clock.now())  # The file's finished batches, and since when.
        self._gap: tuple[int, Instant] = (0, 0)  # The file's dropped lines, and since when.

    @property
    def dropped(self) -> int:
        """The lines that were dropped since the start."""
        return self._file.dropped

    def start(self) -> None:
        Task(self._member.host, self._check, every=SECOND).start()

    def close(self) -> None:
        """Give the calls that are still open their lines, since the node stops."""
        for call in list(self._open):
            self._end(call, None, None)
        self._flush()

    # The events of a call.

    def begin(self, rpc: Rpc) -> None:
        """Follow a new call, if its method is listed. Its user is found now, since the call may end the token."""
        if rpc.stats.path not in LISTED:
            return
        call, access = rpc.call, self._access
        if not (access.backup_token and access.is_own_backup(call.head)):
            self._open[call] = rpc, self._user_of(call) if access.signed is None else ""

    def forget(self, call: ServerCall) -> None:
        """Leave the line of a call to the node to which it is forwarded."""
        self._open.pop(call, None)

    def note_result(self, call: ServerCall, result: Any) -> None:
        """Keep the reply of a call's command, if the response does not tell what it has changed, or may never come."""
        if call in self._open:
            self._results[call] = result

    def replied(self, call: ServerCall, reply: Reply) -> None:
        """A call has succeeded, even if its caller has left."""
        opened = self._open.get(call)
        if opened is None:
            return
        rpc, user = opened
        if not isinstance(reply, bytes):
            reply = b"".join(reply)
        if type(rpc.request) is Put and (user or not self._access.enabled):
            del self._open[call]
            self._add((self._wall_clock(), (call.head, user, rpc.flow.address), rpc.request, reply))
        else:
            self._end(call, reply, None)

    def refused(self, call: ServerCall, path: str, refusal: Refusal, request: Any, error_name: str = "") -> None:
        """A call, or a request on a stream, has failed. `request`: see `named_ranges`."""
        error = error_for(refusal, error_name)
        if call in self._open:
            self._end(call, None, error)
        elif path not in LISTED and is_denial(error):
            line = self._line_of(call.head, path, method_of(path), self._proven_user(call, error), call.client_address)
            set_failure(line, error, may_have_written=False)
            self._add_described(line, lambda: describe_denial(line, path, request))

    # Lines.

    def _end(self, call: ServerCall, reply: bytes | None, error: ErrorClass | None) -> None:
        """Make the lines of a call. Without a reply or an error, its outcome is unknown."""
        rpc, user = self._open.pop(call)
        result = self._results.pop(call, None)
        try:
            # This node may have learned of a new token.
            if not user and self._access.enabled and rpc.request is not None:
                user = self._proven_user(call, error)
            path = rpc.stats.path
            line = self._line_of(call.head, path, LISTED[path], user, rpc.flow.address)
            if reply is not None:
                line.outcome = EXECUTED
            elif error is not None:
                set_failure(line, error, rpc.writes or not line.method.startswith(_SETTING_WRITES))
            self._add_described(line, lambda: describe(line, rpc, reply, result))
        except Exception as fault:  # noqa: BLE001
            self._drop(1, fault)

    def _add_described(self, line: Line, complete: Callable[[], list[Line]]) -> None:
        try:
            lines = [encoded for described in complete() for encoded in encode_lines(described)]
        except Exception as fault:  # noqa: BLE001
            lines = [self._without_description(line, fault)]
        for encoded in lines:
            self._add(encoded)

    def _without_description(self, line: Line, fault: Exception) -> bytes:
        """The line of a call whose description has failed. It counts as dropped, too, since its keys are missing."""
        [encoded] = encode_lines(replace(line, subject=None, keys=[], omitted_keys=0))
        self._drop(1, fault)
        return encoded

    def _drop(self, count: int, fault: Exception) -> None:
        """Count lines that can't be made. Such a fault must neither fail an executed call, nor stop the member."""
        self._file.drop(count)
        if not self._has_failed:
            log.error("a line of the audit log can't be made; please report it with the log", exc_info=fault)
        self._has_failed = True

    def _line_of(self, head: RequestHead, path: str, method: str, user: str, address: str) -> Line:
        line = Line(
            time=time_text(self._wall_clock()),
            node=self._name,
            user=user,
            address=_address_text(address),
            method=method,
            outcome=UNKNOWN,
            keys=[],
        )
        if path in _IN_KEYSPACES or method.startswith("Signed/"):
            line.keyspace = DEFAULT
        if head.has_options:
            metadata = head.metadata
            line.keyspace = line.keyspace and bounded(metadata.get(KEYSPACE, DEFAULT))
            if "ostraka-client" in metadata:
                line.request = bounded(f"{metadata['ostraka-client']}/{metadata.get('ostraka-request', '')}")
        return line

    def _user_of(self, call: ServerCall) -> str:
        """The user of a token, or else the name in the certificate. That is known even while users are disabled."""
        if not self._access.enabled:
            certificate = call.server.client_certificate  # A call of the JSON gateway has only this.
            name = call.client_name if certificate is None else certificate.user
            return name and bounded(name)
        caller = self._access.identify(call)
        return bounded(caller.user) if isinstance(caller, Caller) else ""

    def _proven_user(self, call: ServerCall, error: ErrorClass | None) -> str:
        """With PBFT, a token that was refused can name the key of any user."""
        is_forged = self._access.signed is not None and error is Unauthenticated
        return "" if is_forged else self._user_of(call)

    def _add(self, line: bytes | _ExecutedPut) -> None:
        if not self._lines:
            self._clock.call_at(self._clock.now() + FLUSH_DELAY, self._flush)
        self._lines.append(line)

    def _flush(self) -> None:
        lines, self._lines = self._lines, []
        try:
            if lines:
                self._file.append([line if isinstance(line, bytes) else self._encode_put(*line) for line in lines])
        except Exception as fault:  # noqa: BLE001
            self._drop(len(lines), fault)

    def _encode_put(self, time: int, caller: _Caller, put: Put, reply: bytes) -> bytes:
        lines = self._put_lines.get(caller)
        if lines is None:
            if len(self._put_lines) >= MAX_CALLERS:
                self._put_lines.clear()
            lines = self._put_lines[caller] = PutLines(self._put_line_of(*caller))
        try:
            return lines.encode(time, _parse_put_response(reply).header.revision, write_fields(put))
        except Exception as fault:  # noqa: BLE001
            return self._without_description(replace(self._put_line_of(*caller), time=time_text(time)), fault)

    def _put_line_of(self, head: RequestHead, user: str, address: str) -> Line:
        return replace(self._line_of(head, _PUT, method_of(_PUT), user, address), outcome=EXECUTED)

    # The checks of each second.

    def _check(self) -> None:
        self._end_abandoned()
        self._member.host.report("audit_log", self._problem())

    def _end_abandoned(self) -> None:
        """End the calls that are over, unless a handler still waits for their outcome."""
        waiting = {call.rpc.call for call in self._member.pending_calls}
        for call in [call for call in self._open if call.over and call not in waiting]:
            self._end(call, None, None)

    def _problem(self) -> Problem | None:
        file, now = self._file, self._clock.now()
        if not file.is_busy or file.finished_batches != self._progress[0]:
            self._progress = file.finished_batches, now
        if file.dropped != self._gap[0]:
            self._gap = file.dropped, now
        if (error := file.error) is not None:
            advice = "make room for the file of --audit-log, or repair its path; that needs no restart"
            return Problem(
                FindingKind.AUDIT_LOG, f"its audit log can't be written, so lines are dropped: {error.strerror}", advice
            )
        if now - self._progress[1] >= HUNG_TIME:
            advice = "check the disk of --audit-log, or the program that reads it"
            return Problem(
                FindingKind.AUDIT_LOG, "its audit log hangs, so lines are dropped once its queue is full", advice
            )
        if file.dropped and now - self._gap[1] < REPORT_TIME:
            advice = 'the lines with the field "dropped" tell their number and time'
            return Problem(FindingKind.AUDIT_LOG, "its audit log has lately dropped lines", advice)
        return None
