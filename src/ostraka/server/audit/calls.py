"""Describes an ended call as lines of the audit log: its outcome, its subject and its keys.

A refusal gets the class of error that the Python client raises for it. A line names only that class, since the text may
quote a value.

Evidence: tests/server/audit/test_calls.py.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

import msgspec
from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from ostraka import errors
from ostraka.api import etcd
from ostraka.api.services import METHODS, SIGNED_CHECKPOINT, SIGNED_EXECUTE
from ostraka.database import error_messages
from ostraka.database.access.signed_commands import is_read
from ostraka.database.commands import BatchDone, CommitTransaction, Deleting, Failure, Put, decode_reply
from ostraka.database.execution.signed import commands_in, decode_signed
from ostraka.errors import (
    NotExecuted,
    OstrakaError,
    OutcomeUnknown,
    Overloaded,
    PermissionDenied,
    Refused,
    Unauthenticated,
)
from ostraka.model import refusal_texts
from ostraka.model.requests import KEY_BYTES, Request
from ostraka.server.audit.keys import command_of, list_reads, list_writes, result_of, writes_of
from ostraka.server.audit.lines import EXECUTED, NOT_EXECUTED, UNKNOWN, Line, bounded
from ostraka.server.audit.methods import SIGNED, SUBJECTS, id_text, subject_of
from ostraka.server.monitoring.call_texts import login_name
from ostraka.server.rpc.calls import Rpc
from ostraka.translation.error_classes import BY_PART, BY_STATUS, BY_TEXT
from ostraka.translation.refusals import DEPARTING, STALLED, TOO_MANY_REQUESTS, Refusal
from ostraka.transport.http2.errors import Status

ErrorClass = type[OstrakaError]

_DENIALS: Final = (PermissionDenied.__name__, Unauthenticated.__name__)
_OF_UNKNOWN_OUTCOME: Final = frozenset(
    failure.message
    for failure in vars(error_messages).values()
    if isinstance(failure, Failure) and failure.outcome_unknown
)


class _ObjectCall(msgspec.Struct, array_like=True):
    """The start of `ObjectCallRequest.call`, without the arguments."""

    method: str


def error_for(refusal: Refusal, name: str = "") -> ErrorClass:
    """The error for the refusal of a write. `name`: the trailer `ostraka-error`."""
    status, text = refusal
    if text in _OF_UNKNOWN_OUTCOME:
        return OutcomeUnknown
    error_type = getattr(errors, name, None) or BY_TEXT.get(text)
    error_type = (
        error_type or next((error for part, error in BY_PART.items() if part in text), None) or BY_STATUS.get(status)
    )
    if error_type is not None:
        return error_type
    if refusal in (STALLED, DEPARTING, TOO_MANY_REQUESTS):
        return Overloaded if refusal == TOO_MANY_REQUESTS else NotExecuted
    # As in etcd, locks, elections and logins give the status UNKNOWN to plain refusals.
    return Refused if status == Status.UNKNOWN or text.endswith(refusal_texts.NOTHING_DONE) else OutcomeUnknown


def is_denial(error: ErrorClass) -> bool:
    return error.__name__ in _DENIALS


def set_failure(line: Line, error: ErrorClass, may_have_written: bool) -> None:
    if error is OutcomeUnknown and not may_have_written:  # Only the node knows that it has proposed nothing.
        error = NotExecuted
    line.outcome = UNKNOWN if may_have_written and not issubclass(error, NotExecuted) else NOT_EXECUTED
    line.error = error.__name__


def describe(line: Line, rpc: Rpc, reply: bytes | None, result: Any) -> list[Line]:
    """Complete the line of a listed method. `reply`: None if the call has failed. `result`: see `AuditLog.note_result`.

    A call that only reads has no line, and a batch of signed commands has several.
    """
    path = rpc.stats.path
    if path == SIGNED_EXECUTE and isinstance(rpc.request, tuple):
        return _describe_signed(line, rpc, rpc.request[0], reply)
    if path == SIGNED_CHECKPOINT and reply == b"":  # The caller has got nothing, and must ask again.
        return []
    request = _request_of(path, rpc.request)
    if isinstance(request, etcd.LockRequest | etcd.CampaignRequest) and result is not None and result.token:
        return [_describe_waiter(line, result, is_held=reply is not None)]

    response = None if reply is None else _response_of(path, reply)
    command = command_of(request)
    if _only_reads(command) and line.error not in _DENIALS:
        return []
    if isinstance(result, Deleting):  # Only its keys were not counted when the call ended.
        line.outcome, line.error, line.revision = EXECUTED, "", result.revision
    elif response is not None and hasattr(response, "header"):
        line.revision = response.header.revision
    if response is not None and (result is None or isinstance(result, Deleting)):
        result = result_of(response)
    list_writes(line, command, result if line.outcome == EXECUTED else None)
    if line.error in _DENIALS and not isinstance(command, Put):
        list_reads(line, path, command)
    if request is not None:
        line.subject = subject_of(SUBJECTS.get(line.method, {}), request, response) or None
        _add_particulars(line, rpc, request)
    return [line]


def describe_denial(line: Line, path: str, message: Any) -> list[Line]:
    """Complete the line of a denied read."""
    list_reads(line, path, message)
    request = _request_of(path, message)
    line.bucket = bounded(getattr(request, "bucket", ""))
    if isinstance(request, etcd.LeaseKeepAliveRequest | etcd.LeaseTimeToLiveRequest):
        line.subject = {"lease": id_text(request.ID)}
    return [line]


def _describe_waiter(line: Line, waiter: Any, is_held: bool) -> Line:
    """Complete the line of a `LockWaiter` that has put its key. A later refusal does not undo that revision."""
    line.outcome, line.revision = EXECUTED, waiter.token
    line.subject = None if is_held else {"held": False}
    list_writes(line, Put(waiter.key, lease=waiter.lease), None)
    return line


def _request_of(path: str, request: Any) -> Any:
    """The message or command in an `Rpc.request`; None if the call has ended before it was parsed, or is malformed."""
    if isinstance(request, bytes):
        with suppress(DecodeError):
            return METHODS[path].request.FromString(request)
        return None
    return request[0] if isinstance(request, tuple) else request


def _response_of(path: str, reply: bytes) -> Any:
    try:
        return METHODS[path].response.FromString(reply)
    except DecodeError:
        if METHODS[path].response is not etcd.TxnResponse:
            raise
    # protobuf parses at most 100 levels, and the response to nested transactions has one more than their request.
    # So its fields are parsed one by one.
    response: Any = etcd.TxnResponse()
    for field in UnknownFieldSet(Empty.FromString(reply)):
        if field.field_number == response.HEADER_FIELD_NUMBER:
            response.header.ParseFromString(field.data)
        elif field.field_number == response.SUCCEEDED_FIELD_NUMBER:
            response.succeeded = bool(field.data)
        elif field.field_number == response.RESPONSES_FIELD_NUMBER:
            response.responses.add().ParseFromString(field.data)
    return response


def _only_reads(command: Any) -> bool:
    """True for a read by a method that can also write."""
    if isinstance(command, CommitTransaction):
        return not command.writes
    if isinstance(command, etcd.AlarmRequest):
        return bool(command.action == etcd.AlarmRequest.GET)
    if isinstance(command, etcd.ObjectCallRequest):
        return not command.client and bool(command.call or command.checks_rollout)
    return is_read(command) and next(writes_of(command), None) is None


def _add_particulars(line: Line, rpc: Rpc, request: Any) -> None:
    """Add the fields that only one method has."""
    if isinstance(request, etcd.CommitRequest):
        line.request = bounded(request.request.hex())
    elif isinstance(request, etcd.BucketChangeRequest):
        line.bucket, line.request = bounded(request.bucket), bounded(request.request.hex())
    elif isinstance(request, etcd.ObjectCallRequest) and request.call:
        line.request = session_request(request.client, request.number) if request.client else ""
        with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            line.subject = {"call": bounded(msgspec.msgpack.decode(request.call, type=_ObjectCall).method)}
    elif isinstance(request, etcd.AuthenticateRequest):
        name = request.name or rpc.call.client_name
        line.user = bounded(name) if line.outcome == EXECUTED else ""
        if user := login_name(rpc.member.access.state, name):
            line.subject = {"user": bounded(user)}


def session_request(client: int, number: int) -> str:
    return f"{client}/{number}"


def _describe_signed(call: Line, rpc: Rpc, request: Request, reply: bytes | None) -> list[Line]:
    """A line for each command. The call itself succeeds even if they fail, since their errors are signed, too."""
    call.user = ""
    if rpc.writes:  # Only then has the signature been verified.
        key = request.signature[:KEY_BYTES]
        call.user, call.signer = bounded(rpc.member.access.state.caller_with(key).user), key.hex()
    call.request = session_request(request.client, request.number) if request.client else ""
    batch = commands_in(decode_signed(request.payload))
    done = None if reply is None else decode_reply(etcd.SignedReply.FromString(reply).reply)
    results = [decode_reply(data) for data in done.replies] if isinstance(done, BatchDone) else [done] * len(batch)

    lines = []
    for command, result in zip(batch, results, strict=False):
        method = f"Signed/{type(command).__name__}" if command else call.method
        line = msgspec.structs.replace(call, method=method)
        if isinstance(result, Failure):
            set_failure(line, error_for((result.code, result.message)), may_have_written=True)
        is_denied = line.error in _DENIALS
        if not is_denied and (type(command) not in SIGNED or _only_reads(command)):
            continue
        if line.outcome == EXECUTED:
            line.revision = getattr(result, "revision", 0)
        list_writes(line, command, result if line.outcome == EXECUTED else None)
        if is_denied:
            list_reads(line, SIGNED_EXECUTE, command)
        line.subject = subject_of(SIGNED.get(type(command), {}), command) or None
        lines.append(line)
        if is_denied and not rpc.writes:  # An outsider's batch must not fill the log.
            break
    return lines
