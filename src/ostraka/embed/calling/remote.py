"""Calls of replicated objects from a process that is no member. `service` answers them.

Each write is a request of a session, so it is repeated at any endpoint until its outcome is known.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

import msgspec

from ostraka.api import etcd
from ostraka.client.connections import forks
from ostraka.client.connections.calls import Calls
from ostraka.client.session import ClusterSession
from ostraka.embed.calling.calls import MAX_WAITING_CALLS, RETRY_PAUSE, Call, deliver
from ostraka.embed.calling.relay import RESULTS_LOST
from ostraka.embed.classes.definition import CorrectedCall, encode
from ostraka.embed.replica.results import decode_results
from ostraka.errors import (
    ConfigurationError,
    OstrakaError,
    OutcomeUnknown,
    Overloaded,
    Refused,
    SessionExpired,
    TimedOut,
    Unavailable,
)
from ostraka.model import refusal_texts
from ostraka.model.consistency import Consistency, ReadLevel, SessionToken
from ostraka.model.ids import SECOND
from ostraka.translation.error_classes import SessionTaken
from ostraka.transport import clocks

CALL: Final = "/ostraka.v1.Objects/Call"


class RemoteQueue:
    """Sends each call to a member. Implements `calls.Queue`."""

    def __init__(self, calls: Calls, secret: bytes = b"") -> None:
        self.refusal: OstrakaError | None = None
        self.seen = SessionToken(0, 0)  # The newest state that a reply has shown.
        self.blocker = ""  # The reason why no member runs, if this process knows it.
        self._calls: Final = calls
        self._secret: Final = secret
        self._after_fork()
        forks.register(self)

    def _after_fork(self) -> None:
        self._session: ClusterSession | None = None
        self._registering = asyncio.Lock()
        self._open = 0

    def call(self, call: Call) -> None:
        self._start(call, None)

    def read(self, call: Call) -> None:
        self._start(call, ReadLevel(Consistency.LINEARIZABLE))

    def read_at(self, level: ReadLevel, call: Call) -> None:
        self._start(call, self.in_session(level))

    def in_session(self, level: ReadLevel) -> ReadLevel:
        """A level whose session includes the calls of this queue, which any member may have answered."""
        if level.consistency is Consistency.EVENTUAL:
            return level
        return msgspec.structs.replace(level, revision=max(level.revision, self.seen.revision))

    def token(self) -> SessionToken:
        return self.seen

    def _start(self, call: Call, level: ReadLevel | None) -> None:
        _, method, encoded, _ = call
        deadline = self._calls.loop.time() + self._calls.timeout
        if self._open >= MAX_WAITING_CALLS:
            raise Overloaded(f"{MAX_WAITING_CALLS} calls wait for the cluster already; try again later")
        request = etcd.ObjectCallRequest(call=bytes(encoded), parameters=encode(method.parameters))
        if isinstance(encoded, CorrectedCall):
            request.plain_call = b"" if encoded.plain == encoded else encoded.plain
        if level is not None:
            request.level = encode(level)
        work = self._write(request, deadline) if level is None else self._send(request, deadline)
        self._open += 1
        self._calls.in_background(work).add_done_callback(partial(self._ended, call))

    def _ended(self, call: Call, task: asyncio.Task[Any]) -> None:
        self._open -= 1
        error = OutcomeUnknown("the client was closed during the call") if task.cancelled() else task.exception()
        _, method, encoded, _ = call
        if (
            isinstance(encoded, CorrectedCall)
            and isinstance(error, Refused)
            and refusal_texts.CHANGED_ARGUMENT in str(error)
        ):
            error = TypeError(
                f"{method.full_name}: with PBFT or old objects, {encoded.plain_refusal or encoded.refusal}"
            )
        if error is None and task.result().results:
            deliver([call], decode_results(task.result().results), {})
        elif not call[3].done():
            call[3].set_exception(error if isinstance(error, Exception) else OutcomeUnknown(RESULTS_LOST))

    async def session(self, deadline: float) -> ClusterSession:
        """The session of this process, which is registered at its first use."""
        async with self._registering:
            if self._session is None:
                self._session = ClusterSession((await self._send(etcd.ObjectCallRequest(), deadline)).client)
            return self._session

    async def check_rollout(self, deadline: float) -> None:
        """Wait until the member is ready. Raises ConfigurationError if its code can't load the objects."""
        reply = await self._send(etcd.ObjectCallRequest(checks_rollout=True), deadline)
        if reply.load_failure:
            raise ConfigurationError(reply.load_failure)

    async def _write(self, request: etcd.ObjectCallRequest, deadline: float) -> Any:
        if self._session is not None and self._session.is_worn_out:
            self._session = None
        while True:
            session = self._session or await self.session(deadline)
            await session.wait_for_room()
            with session.request() as (request.number, request.acked):
                request.client = session.client
                try:
                    return await self._send(request, deadline)
                except (SessionExpired, SessionTaken) as error:
                    if self._session is session:
                        self._session = None
                    if isinstance(error, SessionExpired) and error.__cause__ is not None:
                        raise  # An earlier attempt may have been executed.

    async def _send(self, request: etcd.ObjectCallRequest, deadline: float) -> Any:
        request.secret = self._secret
        failure: OstrakaError = TimedOut("earlier calls have used up the time of this one; nothing was done")
        while (left := deadline - self._calls.loop.time()) > 0:
            try:
                reply = await self._calls.unary(CALL, request, left, writes=bool(request.client), repeatable=True)
            except Unavailable as error:  # Another worker may be about to start the member.
                failure = error
                await clocks.sleep(RETRY_PAUSE / SECOND)
            else:
                self.blocker = ""
                if reply.cluster_id != self.seen.cluster or reply.index > self.seen.revision:
                    self.seen = SessionToken(reply.cluster_id, reply.index)
                return reply
        raise Unavailable(self.blocker) if self.blocker else failure
