"""Answers calls with the results of their handlers, and carries out the `steps` of handlers that wait."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from ostraka.database.commands import Failure, decode_reply, encode
from ostraka.database.error_messages import FUTURE_REVISION
from ostraka.errors import Conflict, FutureRevision, OstrakaError, Refused
from ostraka.model.requests import Request
from ostraka.node.tasks.runner import Resumable
from ostraka.server.auth.access import refusal_of
from ostraka.server.rpc.admission.payer import CallPayer
from ostraka.server.rpc.calls import PendingCall, Rpc
from ostraka.server.rpc.closed_mirrors import unless_reloaded
from ostraka.server.rpc.steps import (
    CallRefused,
    CallTimedOut,
    Coordinate,
    Pause,
    Propose,
    ReadIndex,
    Result,
    Steps,
    StopTimeout,
    Wait,
)
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.errors import Status


def answer(rpc: Rpc, result: Result | Steps[Result]) -> None:
    """Answer a call with this result, or run the steps that lead to one."""
    if result is None:
        return
    if isinstance(result, (bytes, list)):
        rpc.reply(result)
    elif isinstance(result, tuple):
        rpc.refuse(result)
    elif isinstance(result, Failure):
        rpc.refuse((result.code, result.message))
    else:
        _RunningHandler(rpc, result).resume(0)


class _Timeout(PendingCall):
    """The request timeout of a handler."""

    __slots__ = ("_handler",)

    def __init__(self, rpc: Rpc, handler: Resumable) -> None:
        super().__init__(rpc)
        self._handler = handler
        self.start_timeout(rpc.member.host.clock.now())

    def end_wait(self, refusal: Refusal) -> None:
        self._handler.resume(self._handler.number, None, CallTimedOut(refusal))


class _RunningHandler(Resumable):
    """A handler that waits for a step."""

    def __init__(self, rpc: Rpc, steps: Steps[Result]) -> None:
        super().__init__(steps)
        self._rpc = rpc
        self._kind: type | None = None  # The class of the current step.
        self._timeout: _Timeout | None = None
        self._committer: Rpc | None = None

    def advance(self, value: Any, error: Exception | None) -> None:
        super().advance(decode_reply(value) if error is None and self._kind is Propose else value, error)

    def returned(self, result: Any) -> None:
        self._stop_timeout()
        answer(self._rpc, result)

    def failed(self, error: Exception, is_of_step: bool) -> None:
        self._stop_timeout()
        self._rpc.call.attempt(partial(self._refuse, is_of_step), error)

    def _refuse(self, is_of_step: bool, error: Exception) -> None:
        rpc = self._rpc
        if isinstance(error, CallRefused):
            rpc.refuse(error.refusal, error.detail, error.error)
        elif not (is_of_step and isinstance(error, OstrakaError)):  # Any other may be wrong about what was done.
            rpc.call.abort(error)
        elif self._kind is Coordinate:
            refuse_sharded(rpc, error)
        else:
            rpc.refuse(rpc.member.refusal(error))

    def _stop_timeout(self) -> None:
        if self._timeout is not None:
            self._timeout.stop_timeout()
            self._timeout = None

    def begin(self, step: Any, done: Callable[..., None]) -> None:
        rpc, member, self._kind = self._rpc, self._rpc.member, type(step)
        clock = member.host.clock
        if type(step) is StopTimeout or (type(step) is Wait and not step.has_timeout):
            self._stop_timeout()
        elif type(step) is not Pause and self._timeout not in member.pending_calls:
            self._timeout = _Timeout(rpc, self)

        if type(step) is Coordinate:  # Faster than `match`.
            work = unless_reloaded(rpc, step.work) if rpc.mirror_loaded else step.work
            if isinstance(step.payer, CallPayer):
                step.payer.timeout = self._timeout
            if rpc.is_held:  # A refused decision leaves it False, yet the next work must also end with its caller.
                self._committer = rpc
            rpc.sharded.run(work, done, self._abort, step.payer or CallPayer(rpc), self._committer)
        elif type(step) is ReadIndex:
            member.group.read_index(done)
        elif type(step) is Wait:
            step.begin(done)
        elif type(step) is Propose:
            rpc.writes = True
            if step.for_caller:
                rpc.propose(Request(encode(step.command)), done)
            else:
                member.group.propose(Request(encode(step.command)), done, rpc)
        elif type(step) is not Pause:
            done()
        elif step.duration:
            clock.call_at(clock.now() + step.duration, done)
        else:
            clock.call_soon(done)

    def _abort(self, error: Exception) -> None:
        self.number += 1
        self._stop_timeout()
        self._rpc.call.abort(error)


def refuse_sharded(rpc: Rpc, error: OstrakaError) -> None:
    """Refuse a call whose work on a sharded keyspace has failed."""
    refusal, text = rpc.member.refusal(error), str(error)
    if isinstance(error, Conflict):
        refusal = Status.ABORTED, f"ostraka: {text}"
    elif isinstance(error, FutureRevision):
        refusal = refusal_of(FUTURE_REVISION)
    elif isinstance(error, Refused):
        refusal = Status.FAILED_PRECONDITION, f"ostraka: {text.removeprefix('ostraka: ')}"
    rpc.refuse(refusal, "" if text in refusal[1] else text)
