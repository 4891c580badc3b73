"""The session of a client that signs its requests: the cluster executes each command once.

Evidence: tests/client/bft/test_quorum_calls.py, tests/simulation/workloads/test_verifying.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from ostraka.client.bft.batches import Batches
from ostraka.client.bft.replies import RETRY_PAUSE, Replies, ReplyCollector
from ostraka.client.bft.trusted_members import TrustedMembers
from ostraka.client.connections.calls import Calls
from ostraka.client.connections.outcomes import error_of
from ostraka.client.session import ClusterSession
from ostraka.database import error_messages
from ostraka.database.access.signed_commands import CloseSession, DescribeCluster, ListConsents, OpenSession, is_read
from ostraka.database.commands import (
    Command,
    CommitTransaction,
    DeleteRange,
    Failure,
    LeaseGrant,
    LeaseRenew,
    Put,
    RegisterSession,
    Reply,
    SessionBegun,
    SessionOutdated,
    Txn,
    decode_reply,
    encode,
)
from ostraka.errors import NotExecuted, OstrakaError, OutcomeUnknown, Unauthenticated
from ostraka.model import refusal_texts
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.model.requests import Request, to_sign
from ostraka.model.signing import domain
from ostraka.transport.http2.client import Outcome
from ostraka.transport.keys import NodeKey

CLOSE_TIMEOUT: Final = 0.5  # Seconds.
REGISTER_TIMEOUT: Final = 1.0  # Seconds for one member to register a session, before command version 13.
UPGRADE_CHECK_INTERVAL: Final = 5.0  # Seconds between checks if the cluster has reached command version 13.

NO_SUCH_USER: Final = (
    f"{refusal_texts.USER_EMPTY}: nothing was done; this cluster has users, and none has the key of this client: "
    "give a user's key as user_key, or as --user-key"
)
_NO_SESSION: Final = (error_messages.SESSION_UNKNOWN, error_messages.SESSION_KEY_MISMATCH)

Numbers = tuple[int, int, int]
"""A request's session, its number there, and the last acknowledged number."""


class _Session(ClusterSession):
    def __init__(self, client: int, key: NodeKey, is_current: bool) -> None:
        super().__init__(client)
        self.key: Final = key
        self.is_current: Final = is_current  # False for a session from before command version 13.
        self.is_confirmed = is_current  # False while only one member has named its id.
        self.given_up: set[int] = set()  # The numbers of writes that have ended without an answer, and are not fenced.

    def forget_fenced(self, number: int, acked: int) -> None:
        """Record that the cluster has processed a request with these numbers."""
        self.given_up = {other for other in self.given_up if other > acked and other != number}

    async def wait_for_capacity_until(self, deadline: float) -> None:
        """Wait for a free slot in the window. Raises NotExecuted at the deadline."""
        async with _before_sending(deadline):
            await self.wait_for_room()


class SignedSession:
    """Opens a session when it is needed, and executes commands in it."""

    def __init__(self, calls: Calls, members: TrustedMembers, key: NodeKey | None) -> None:
        """`key`: that of the user; None: a random one."""
        self._calls: Final = calls
        self._members: Final = members
        self._key: Final = key or _random_key()
        self._replies: Final = Replies(calls, members)
        self._session: _Session | None = None
        self._unfenced: Final[dict[_Session, None]] = {}  # The sessions with given-up writes, also replaced ones.
        self._opening: Final = asyncio.Lock()
        self._fencing: Final = asyncio.Lock()
        self._next_check = 0.0
        # Writes may wait for a reservation, whose holder must be able to read, and to keep its leases.
        self._reads, self._renewals = (Batches(calls, self._execute_alone) for _ in range(2))
        self._writes = Batches(calls, partial(self._execute_alone, writes_keys=True))

    async def execute(self, command: Command, deadline: float) -> Reply | Outcome:
        """The agreed reply to a command, or a refusal after which it is never executed. Raises OstrakaError."""
        payload, only_reads = encode(command), is_read(command)
        if self._session is not None and self._session.is_worn_out:
            self._session = None
        batches = self._batches_for(command)
        reply: Reply | Outcome | None = None
        writes_keys = not only_reads and isinstance(command, Put | DeleteRange | Txn | CommitTransaction)
        if writes_keys:
            await self.fence_given_up(deadline)
        if batches is not None and (session := await self._current_session(deadline)).is_current:
            # A batch outlives its callers. So a write waits here, where it ends with its caller.
            if batches is self._writes:
                await self._calls.endpoints.next(self._calls.loop, deadline)
                await session.wait_for_capacity_until(deadline)
            reply = await batches.execute(payload, deadline)
        while reply is None or (only_reads and reply in (*_NO_SESSION, error_messages.REPLY_DISCARDED)):
            reply = await self._execute_alone(payload, deadline, writes_keys)
        return reply

    async def fence_given_up(self, deadline: float, is_own: bool = True) -> None:
        """Make sure that no write that was given up is executed after the next one: see `client.given_up_writes`.

        `is_own`: the next write is in this session, so it can acknowledge them.
        """
        if not (self._writes.has_given_up or self._unfenced):
            return
        async with _before_sending(deadline), self._fencing:
            await self._writes.wait_for_given_up()
            while (session := self._next_to_fence(is_own)) is not None:
                number = max(session.given_up)
                acked = min(session.acked, number - 1)
                empty = self._signed(Request(b"", session.client, number, acked), session.key)
                try:
                    reply = await self._replies.agreed(empty, deadline)  # This uses up the number.
                except OutcomeUnknown as error:
                    raise NotExecuted(f"the request was not sent: {error}") from None
                if isinstance(reply, Outcome):
                    raise error_of("the members", reply, writes=False)
                session.forget_fenced(number, acked)

    def _next_to_fence(self, is_own: bool) -> _Session | None:
        for session in list(self._unfenced):
            if not session.given_up:
                del self._unfenced[session]
            elif not (is_own and session is self._session and max(session.given_up) <= session.acked):
                return session
        return None

    def _batches_for(self, command: Command) -> Batches | None:
        if is_read(command):
            return None if isinstance(command, DescribeCluster | ListConsents) else self._reads
        if isinstance(command, Put | Txn | LeaseGrant) or (isinstance(command, DeleteRange) and not command.range_end):
            return self._writes
        return self._renewals if isinstance(command, LeaseRenew) else None

    async def _execute_alone(self, payload: bytes, deadline: float, writes_keys: bool = False) -> Reply | Outcome:
        while True:
            session = await self._current_session(deadline)
            await session.wait_for_capacity_until(deadline)
            with session.request() as (number, acked):
                try:
                    reply = await self.execute_as(payload, (session.client, number, acked), deadline, session.key)
                except (OutcomeUnknown, asyncio.CancelledError):
                    if writes_keys:
                        session.given_up.add(number)
                        self._unfenced[session] = None
                    raise
            if not isinstance(reply, Outcome):
                session.forget_fenced(number, acked)
            is_outdated = reply == error_messages.POSITION_TAKEN or (not session.is_current and _lacks_user(reply))
            if reply not in _NO_SESSION and not is_outdated:
                session.is_confirmed = True
                return reply
            if self._session is session:
                self._session = None
            if session.is_confirmed and not is_outdated:  # Otherwise a faulty member has invented the session.
                return reply

    async def execute_as(
        self, payload: bytes, numbers: Numbers, deadline: float, key: NodeKey | None = None
    ) -> Reply | Outcome:
        """Execute a command under this number of a session."""
        await self._members.find_cluster(deadline)
        await self._calls.endpoints.next(self._calls.loop, deadline)  # Without a connection, the outcome is certain.
        refusal = await self._replies.agreed(self._signed(Request(payload, *numbers), key), deadline)
        if not isinstance(refusal, Outcome):
            return refusal
        # A faulty member could still propose the request. So its number is used up with one that does nothing.
        reply = await self._replies.agreed(self._signed(Request(b"", *numbers), key), deadline)
        if isinstance(reply, Outcome):
            raise OutcomeUnknown(f"the members refuse all requests ({reply.message})")
        return refusal if reply == error_messages.UNKNOWN_COMMAND else reply

    def _signed(self, request: Request, key: NodeKey | None = None) -> Request:
        key = key or self._key
        signature = key.sign(domain(self._members.voters.cluster, DEFAULT_GROUP) + to_sign(request))
        return msgspec.structs.replace(request, signature=key.public + signature)

    async def _current_session(self, deadline: float) -> _Session:
        """The open session. Raises NotExecuted."""
        if self._session is not None and (self._session.is_current or self._opening.locked()):
            return self._session
        async with _before_sending(deadline), self._opening:
            moment = self._calls.loop.time()
            if self._session is None or (not self._session.is_current and moment >= self._next_check):
                self._next_check = moment + UPGRADE_CHECK_INTERVAL
                if client := await self.open(deadline):
                    self._session = _Session(client, self._key, True)
            self._session = self._session or await self._register(deadline)
            return self._session

    async def open(self, deadline: float) -> int:
        """Open a new session, and return its id; 0 before command version 13. Raises NotExecuted."""
        reply: Reply = SessionOutdated(0)
        while isinstance(reply, SessionOutdated):
            reply = await self._try_to_open(reply.index, deadline)
        return reply.client if isinstance(reply, SessionBegun) else 0

    async def current_index(self, deadline: float) -> int:
        """A log index after all completed requests. Raises NotExecuted."""
        reply = await self._try_to_open(1 << 62, deadline)  # The refusal names the index.
        if not isinstance(reply, SessionOutdated):
            raise NotExecuted("this needs a newer command version: upgrade all members, and try again")
        return reply.index

    async def _try_to_open(self, index: int, deadline: float) -> Reply:
        await self._members.find_cluster(deadline)
        command = OpenSession(secrets.randbits(63), index)
        try:
            reply = await self._replies.agreed(self._signed(Request(encode(command))), deadline)
        except OutcomeUnknown as error:
            raise NotExecuted(f"no session was begun, so the request was not sent: {error}") from None
        if _lacks_user(reply):
            raise Unauthenticated(NO_SUCH_USER)
        if isinstance(reply, Outcome):
            raise error_of("the members", reply, writes=False)
        return reply

    async def _register(self, deadline: float) -> _Session:
        """Register a session at one member. With a new key, that member can't name an older session of this client."""
        loop, key = self._calls.loop, _random_key()
        while True:
            request = self._signed(Request(encode(RegisterSession(secrets.randbits(63)))), key)
            replies = ReplyCollector(self._calls, self._members, request, loop.time() + REGISTER_TIMEOUT)
            await replies.ask(await self._calls.endpoints.next(loop, deadline))
            for reply in replies.replies:
                with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
                    if isinstance(begun := decode_reply(reply), SessionBegun) and 0 < begun.client < 1 << 63:
                        return _Session(begun.client, key, False)

    async def close(self) -> None:
        """End the session, if the cluster answers soon."""
        if self._session is not None and self._session.is_current:
            with contextlib.suppress(OstrakaError):
                await self._execute_alone(encode(CloseSession()), self._calls.loop.time() + CLOSE_TIMEOUT)


@contextlib.asynccontextmanager
async def _before_sending(deadline: float) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout_at(deadline + RETRY_PAUSE):  # An error of the step itself has the reasons.
            yield
    except TimeoutError:
        raise NotExecuted("too few members have answered in time; the request was not sent") from None


def _lacks_user(reply: Reply | Outcome) -> bool:
    return isinstance(reply, Failure | Outcome) and reply.message == refusal_texts.USER_EMPTY


def _random_key() -> NodeKey:
    return NodeKey(Ed25519PrivateKey.from_private_bytes(secrets.token_bytes(32)))
