"""Answers calls with the results of their handlers, and carries out the `steps` of handlers that wait."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from ostraka.database.commands import Failure, decode_reply, encode
from ostraka.database.error_messages import FUTURE_REVISION
from ostraka.errors import Conflict, FutureRevision, OstrakaError, Refused
from ostraka.model.requests import Request
from ostraka.server.auth.access import refusal_of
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
    Step,
    Steps,
    StopTimeout,
    Wait,
)
from ostraka.transport.http2.errors import Status


def answer(rpc: Rpc, result: Result | Steps[Result]) -> None:
    """Answer a call with this result, or run the steps that lead to one."""
    if result is None:
        return
    if isinstance(result, bytes):
        rpc.reply(result)
    elif isinstance(result, tuple):
        rpc.refuse(result)
    elif isinstance(result, Failure):
        rpc.refuse((result.code, result.message))
    else:
        _RunningHandler(rpc, result).resume(0)


class _RunningHandler(PendingCall):
    """A handler that waits for a step."""

    __slots__ = ("_kind", "_number", "_steps")

    def __init__(self, rpc: Rpc, steps: Steps[Result]) -> None:
        super().__init__(rpc)
        self._steps = steps
        self._kind: type | None = None  # The class of the present step.
        self._number = 0  # The number of the present step. Late results of earlier steps are ignored.

    def resume(self, number: int, value: Any = None, error: Exception | None = None) -> None:
        """Continue the handler with the result or the error of the step with this number."""
        if number != self._number:
            return
        self._number += 1
        error = value if isinstance(value, OstrakaError) else error
        try:
            self._advance(value, error)
        except Exception as unexpected:  # noqa: BLE001
            self._abort(unexpected)
        if error is not None:
            error.__traceback__ = None  # The traceback refers to the error; this cycle would keep the request.

    def time_out(self) -> None:
        self.resume(self._number, None, CallTimedOut(self.timeout_refusal()))

    def _advance(self, value: Any, error: Exception | None) -> None:
        rpc = self.rpc
        if error is None and self._kind is Propose:
            value = decode_reply(value)
        try:
            step = self._steps.send(value) if error is None else self._steps.throw(error)
        except StopIteration as end:
            self.stop_timeout()
            answer(rpc, end.value)
        except CallRefused as refused:
            self.stop_timeout()
            rpc.refuse(refused.refusal, refused.detail, refused.error)
        except OstrakaError as raised:
            if raised is not error:  # An error that is not the step's may be wrong about what was done.
                raise raised
            self.stop_timeout()
            if self._kind is Coordinate:
                refuse_sharded(rpc, raised)
            else:
                rpc.refuse(rpc.member.refusal(raised))
        else:
            self._kind = type(step)
            self._begin(step, partial(self.resume, self._number))

    def _begin(self, step: Step, done: Callable[..., None]) -> None:
        rpc, member = self.rpc, self.rpc.member
        clock = member.host.clock
        if type(step) is StopTimeout or (type(step) is Wait and not step.has_timeout):
            self.stop_timeout()
        elif type(step) is not Pause and self not in member.pending_calls:
            self.start_timeout(clock.now())

        if type(step) is Coordinate:  # Faster than `match`.
            rpc.sharded.run(unless_reloaded(rpc, step.work) if rpc.mirror_loaded else step.work, done, self._abort)
        elif type(step) is ReadIndex:
            member.group.read_index(done)
        elif type(step) is Wait:
            step.begin(done)
        elif type(step) is Propose:
            rpc.writes = True
            if step.for_caller:
                rpc.propose(Request(encode(step.command)), done)
            else:
                member.group.propose(Request(encode(step.command)), done)
        elif type(step) is not Pause:
            done()
        elif step.duration:
            clock.call_at(clock.now() + step.duration, done)
        else:
            clock.call_soon(done)

    def _abort(self, error: Exception) -> None:
        self._number += 1
        self.stop_timeout()
        self.rpc.call.abort(error)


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
