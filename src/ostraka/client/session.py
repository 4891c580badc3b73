"""Sessions: the cluster executes each request of a session once, even if it is sent several times.

Follows:  Ongaro, "Consensus: Bridging Theory and Practice", §6.3.
Departs:  if the cluster has evicted the session, the client registers a new one. This is safe only if the request was
          sent once. Otherwise it may have been executed, and ends with `SessionExpired`.
Evidence: tests/client/test_sessions.py, with a proxy that loses replies.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple, Self

from ostraka.api import etcd
from ostraka.client.connections import forks
from ostraka.client.connections.backoff import retry_overloaded
from ostraka.client.connections.calls import FIRST_RETRY_PAUSE, Calls, secrets
from ostraka.client.connections.inline import is_inline, loop_time, to_loop
from ostraka.client.connections.shared_member import describe_process
from ostraka.client.durations import Seconds
from ostraka.client.kv import TXN, AsyncKV
from ostraka.client.levels import Level
from ostraka.client.write_queue import WriteQueue
from ostraka.errors import NotSupported, OstrakaError, OutcomeUnknown, SessionExpired, Unavailable
from ostraka.model.consistency import SessionToken

REGISTER: Final = "/ostraka.v1.Sessions/Register"
REQUEST_WINDOW: Final = 128
"""Maximum difference between the numbers of the oldest and the newest pending request."""
LARGE_REPLY_BYTES: Final = 4 << 10  # Larger replies are acknowledged when a shared node's client is closed.
ACKNOWLEDGE_TIMEOUT: Final = 0.5  # Seconds by which that may delay the closing.

Write = Callable[[str, Any, Seconds | None], Coroutine[Any, Any, Any]]
"""Sends a request to a path, with a timeout, and returns the reply."""


class ClusterSession:
    """A session that the cluster has registered: its id, and the numbers of its requests, which begin with 1."""

    def __init__(self, client: int) -> None:
        self.client: Final = client
        self.key_of_large_reply = b""  # A key of the last write with a large reply; empty: there was none.
        self._last = 0
        self._open: dict[int, None] = {}  # Numbers of pending requests, ascending.
        self._room = asyncio.Event()

    @property
    def has_room(self) -> bool:
        """True if the next request fits in the window."""
        return not self._open or self._last + 1 - next(iter(self._open)) < REQUEST_WINDOW

    async def wait_for_room(self) -> None:
        """Wait until the next request fits in the window."""
        while not self.has_room:
            self._room.clear()
            await self._room.wait()

    def begin_request(self) -> tuple[int, int]:
        """The number of the next request, and `acked`: replies up to this number are not needed any more.

        The request may be sent repeatedly, but only until `end_request`.
        """
        self._last += 1
        self._open[self._last] = None
        return self._last, next(iter(self._open)) - 1

    def end_request(self, number: int) -> None:
        del self._open[number]
        self._room.set()

    @contextmanager
    def request(self) -> Iterator[tuple[int, int]]:
        """`begin_request` and `end_request` as a context."""
        number, acked = self.begin_request()
        try:
            yield number, acked
        finally:
            self.end_request(number)


class PerSession(NamedTuple):
    """A request that depends on the session in which it is sent. `make` gets that session's id, for each attempt."""

    make: Callable[[int], Any]


class _Registration(NamedTuple):
    """A call that registers a session. Other writes of the session wait for it."""

    deadline: float
    ended: asyncio.Event


class AsyncSession(AsyncKV):
    """A client's session: its writes are retried until their outcome is known, and executed once.

    It is created by `AsyncClient.session`. A write raises OutcomeUnknown only after its timeout, or if the cluster has
    evicted the session (`SessionExpired`): the cluster keeps the 10,000 sessions that were used last.
    """

    def __init__(self, calls: Calls, level: Level | None = None, token: str = "") -> None:
        """`level`: the default for reads. `token`: that of an earlier session, which this one continues."""
        self._calls = calls
        self._level: Final = level or Level()
        self._newest: SessionToken | None = SessionToken.parse(token) if token else None
        self._session: ClusterSession | None = None
        self._registration: _Registration | None = None
        forks.register(self)

    def _after_fork(self) -> None:
        # With the same session, the cluster would take the writes of one process for repetitions of the other's.
        self._session = None
        self._registration = None

    @property
    def token(self) -> str:
        """The newest revision that this session has written or read. "": it has made no request.

        Save it to continue the session later: `client.session(token=token, consistency="session")`.
        """
        return "" if self._newest is None else str(self._newest)

    def _record(self, reply: Any) -> Any:
        """Record the revision of a reply, and return the reply."""
        header, newest = reply.header, self._newest
        if newest is None or header.revision > newest.revision or header.cluster_id != newest.cluster:
            self._newest = SessionToken(header.cluster_id, header.revision)
        return reply

    async def __aenter__(self) -> Self:
        """Register the session in the cluster, unless its reads have a consistency level.

        Then its first write registers it, so that it can begin while only one member can be reached.
        """
        if not self._level.consistency:
            await self._ensure_session(None, loop_time() + self._calls.seconds_for(None))
        return self

    async def __aexit__(self, *exception: object) -> None:
        """Do nothing: the cluster evicts unused sessions."""

    async def _ensure_session(self, evicted: ClusterSession | None, deadline: float) -> ClusterSession:
        """The registered session. If it is `evicted`, a new one is registered.

        Raises NotExecuted, and NotSupported if the servers have no sessions.
        """
        # A lock would let one waiter pass in each turn of the loop, and so each write of a burst would need a sync.
        while (registration := self._registration) is not None:
            if registration.deadline <= deadline:
                await registration.ended.wait()  # It ends in time, so the writes of a burst need no timers.
                continue
            try:
                async with asyncio.timeout_at(deadline):
                    await registration.ended.wait()
            except TimeoutError as error:
                raise _not_sent(self._calls) from error
        if self._session is evicted:
            await self._register(deadline)
        assert self._session is not None, "it was registered above"
        return self._session

    async def _register(self, deadline: float) -> None:
        seconds = deadline - loop_time()
        if seconds <= 0:
            raise _not_sent(self._calls)
        self._registration = registration = _Registration(deadline, asyncio.Event())
        try:
            request = etcd.RegisterRequest(nonce=secrets.getrandbits(63))
            reply = await self._calls.unary(REGISTER, request, seconds, repeatable=True)
            self._session = ClusterSession(reply.client)
        except OutcomeUnknown as error:
            raise _not_sent(self._calls) from error
        except NotSupported as error:
            if self._calls.metadata:
                raise  # The members are not upgraded yet, and the error says so.
            raise NotSupported(f"{error}: only Ostraka's servers have sessions") from None
        finally:
            self._registration = None
            registration.ended.set()

    async def _read(self, path: str, request: Any, timeout: Seconds | None, level: Level) -> Any:
        await to_loop()
        level.complete(self._level, self.token)
        return self._record(await self._calls.read(path, request, timeout, level))

    async def _write(self, path: str, request: Any, timeout: Seconds | None) -> Any:
        await to_loop()
        return await self._write_here(path, request, timeout)

    def _write_here(self, path: str, request: Any, timeout: Seconds | None) -> Coroutine[Any, Any, Any]:
        """Write without a move to the loop. An inline caller must use the session alone, and not after an interrupt."""
        # The cluster may store a refusal as the reply to its number, so the retry needs a new one.
        return retry_overloaded(partial(self._write_once, path, request), self._calls.seconds_for(timeout))

    async def _write_once(self, path: str, request: Any, timeout: float) -> Any:
        deadline = loop_time() + timeout
        session = self._session or await self._ensure_session(None, deadline)
        while True:
            # Each coroutine or context of a pending write makes the garbage collections of a burst longer.
            if not session.has_room:
                await session.wait_for_room()
                deadline = loop_time() + timeout  # A burst that is larger than the window must not time out for that.
            seconds = max(deadline - loop_time(), FIRST_RETRY_PAUSE)
            message = request.make(session.client) if isinstance(request, PerSession) else request
            number, acked = session.begin_request()
            try:
                metadata = (
                    ("ostraka-client", str(session.client)),
                    ("ostraka-request", str(number)),
                    ("ostraka-acked", str(acked)),
                )
                reply = await self._calls.unary(
                    path, message, seconds, repeatable=True, metadata=metadata, retries_overloaded=False
                )
                if reply.ByteSize() > LARGE_REPLY_BYTES:
                    session.key_of_large_reply = next(_written_keys(message), b"")
                return self._record(reply)
            except SessionExpired as error:
                if error.__cause__ is not None:
                    raise  # An earlier attempt may have been executed.
            finally:
                session.end_request(number)
            session = await self._ensure_session(session, deadline)


def _not_sent(calls: Calls, reason: str = "no member has answered in time") -> Unavailable:
    advice = describe_process(calls.endpoints.each[0].name) or "; see `ostraka status`"
    return Unavailable(f"the write was not sent: {reason}{advice}")


def _written_keys(request: Any) -> Iterator[bytes]:
    """The keys of a request's puts and deletions, in all branches."""
    if isinstance(request, etcd.TxnRequest):
        for each in (*request.success, *request.failure):
            if kind := each.WhichOneof("request"):
                yield from _written_keys(getattr(each, kind))
    elif isinstance(request, etcd.PutRequest | etcd.DeleteRangeRequest):
        yield request.key


class InlineSession:
    """A session for inline writes. One caller at a time borrows it."""

    def __init__(self, calls: Calls, write_in_loop: Write) -> None:
        """`write_in_loop`: for the other callers."""
        self._calls: Final = calls
        self._write_in_loop: Final = write_in_loop
        self._free: Final = [AsyncSession(calls)]

    def write(self, path: str, request: Any, timeout: Seconds | None) -> Coroutine[Any, Any, Any]:
        # This does not wait for a direct connection: only inline calls count towards opening one.
        if is_inline() and not self._calls.direct.is_crowded:
            return self._write_inline(path, request, timeout)
        return self._write_in_loop(path, request, timeout)

    async def _write_inline(self, path: str, request: Any, timeout: Seconds | None) -> Any:
        session = self._borrow()
        if session is None:
            return await self._write_in_loop(path, request, timeout)
        try:
            return await session._write_here(path, request, timeout)
        except BaseException:
            if is_inline():  # An interrupt may have left a request's number open forever.
                session = AsyncSession(self._calls)
            raise
        finally:
            self._free.append(session)

    def _borrow(self) -> AsyncSession | None:
        try:
            return self._free.pop()
        except IndexError:
            return None


@dataclass(slots=True)
class _PooledSession:
    session: AsyncSession
    pending: int = 0  # The number of its writes that have not ended.


class SessionPool:
    """Sessions for independent writes. A burst or a slow write would fill the window of a single one."""

    def __init__(self, calls: Calls) -> None:
        self._calls: Final = calls
        self._after_fork()
        forks.register(self)

    def _after_fork(self) -> None:
        self._sessions: list[_PooledSession] = []
        self._queue = WriteQueue(self._calls.timeout)

    async def write(self, path: str, request: Any, timeout: Seconds | None) -> Any:
        await to_loop()
        forks.reset_if_forked()
        queue = self._queue
        try:
            seconds = await queue.acquire(None if timeout is None else self._calls.seconds_for(timeout))
        except TimeoutError:
            raise _not_sent(self._calls, "earlier writes of this client have not ended in time") from None
        pooled = self._with_room()
        pooled.pending += 1
        succeeded = False
        try:
            if pooled.session._session is None:
                seconds = await self._register(pooled.session, seconds)
            reply = await pooled.session._write_here(path, request, seconds)
            succeeded = True
            return reply
        finally:
            pooled.pending -= 1
            queue.release(succeeded)

    async def _register(self, session: AsyncSession, seconds: float) -> float:
        """Register a session within the seconds of a write, and return those that are left. Raises NotExecuted."""
        deadline = loop_time() + seconds
        queue = self._queue
        queue.pause()  # Waiting writes would overtake this one in the other sessions.
        try:
            await session._ensure_session(None, deadline)
        finally:
            queue.resume()
        return max(deadline - loop_time(), FIRST_RETRY_PAUSE)

    def _with_room(self) -> _PooledSession:
        # Each free place is reused at once, so a burst registers sessions only at its start.
        for each in self._sessions:
            if each.pending < REQUEST_WINDOW:
                registered = each.session._session
                if registered is None or registered.has_room:
                    return each
        self._sessions.append(_PooledSession(AsyncSession(self._calls)))
        return self._sessions[-1]


class WriteSessions(InlineSession):
    """All sessions for the writes of a shared node's client."""

    def __init__(self, calls: Calls) -> None:
        self._pool: Final = SessionPool(calls)
        super().__init__(calls, self._pool.write)

    async def acknowledge_large_replies(self) -> None:
        """Let the cluster discard large replies, if it answers soon. The client is closed afterwards.

        Only a session's next write acknowledges a reply. So this sends a deletion in a branch that is never taken.
        It names a key that the user has written, since permissions are checked for both branches.
        """
        forks.reset_if_forked()
        for_loop = [each.session for each in self._pool._sessions]
        deadline = loop_time() + ACKNOWLEDGE_TIMEOUT
        with suppress(OstrakaError, TimeoutError):
            for each in filter(None, (self._borrow(), *for_loop)):
                if each._session is not None and (key := each._session.key_of_large_reply):
                    request = etcd.TxnRequest(failure=[{"request_delete_range": {"key": key}}])
                    async with asyncio.timeout_at(deadline):
                        await each._write(TXN, request, ACKNOWLEDGE_TIMEOUT)
