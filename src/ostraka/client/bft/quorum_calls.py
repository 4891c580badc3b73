"""Calls to a PBFT cluster. A reply is accepted only if f + 1 members have signed the same one.

Follows:  Castro and Liskov, "Practical Byzantine Fault Tolerance" (OSDI '99), §4.1 "The Client".
Departs:  a request is sent to f + 1 members first, which forward it to the primary. If they are slow or disagree, it is
          sent to all members. Due to the session, the cluster executes it once, and the members keep the reply.
Evidence: tests/client/test_quorum_calls.py, with faulty members.

Reads go through consensus, like writes. Watches are in `quorum_watches`. Methods about a single member, such as its
status, raise NotSupported.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.api.packing import Packer
from ostraka.api.services import METHODS, SIGNED_EXECUTE
from ostraka.client.bft.quorum_watches import MemberWatch, QuorumWatch
from ostraka.client.connections.calls import MIN_ATTEMPT_TIMEOUT, Calls, StreamSource, observed
from ostraka.client.connections.channel import Metadata, now
from ostraka.client.connections.endpoints import Endpoint, Endpoints
from ostraka.client.connections.outcomes import error_of
from ostraka.client.levels import Level
from ostraka.client.session import ClusterSession
from ostraka.client.transactions import COMMIT, RESERVE
from ostraka.client.watch import WATCH
from ostraka.database import error_messages
from ostraka.database.commands import (
    Command,
    Compact,
    Failure,
    LeaseGrant,
    LeaseRenew,
    LeaseRenewed,
    LeaseRevoke,
    LeaseTimeToLive,
    RegisterSession,
    Reply,
    SessionBegun,
    decode_reply,
    encode,
)
from ostraka.errors import NotExecuted, NotSupported, OutcomeUnknown
from ostraka.model.ids import DEFAULT_GROUP, SECOND
from ostraka.model.requests import Request, to_sign
from ostraka.model.signing import domain, reply_to_sign
from ostraka.translation import elections, leases, locks, operations, transactions
from ostraka.translation.locks import owner_query
from ostraka.translation.refusals import Refusal
from ostraka.transport.http2.client import Caller, Outcome
from ostraka.transport.http2.errors import Status
from ostraka.transport.keys import NodeKey, is_valid_signature

FIRST_MEMBERS_TIMEOUT: Final = 0.5  # Seconds after which a request is sent to all members, not only to f + 1.
RETRY_PAUSE: Final = 0.05  # Seconds before a request to a member is repeated.

_encode = msgspec.msgpack.Encoder().encode


class Translation(NamedTuple):
    """The translation of a method: its request to a database command, and the reply to a message of etcd."""

    command: Callable[[Any], Command | Refusal]
    response: Callable[[Packer, Any, Any], bytes | Refusal]  # Makes the response from the reply and its command.
    refused_as: Status | None = None  # The gRPC status of all refusals; None: each refusal has its own.


def _renewed(packer: Packer, done: LeaseRenewed, asked: LeaseRenew) -> bytes:
    response = etcd.LeaseKeepAliveResponse(ID=asked.ids[0], TTL=done.ttls[0])
    return packer.header(done.revision) + bytes(response.SerializeToString())


TRANSLATIONS: Final[Mapping[str, Translation]] = {
    "/etcdserverpb.KV/Put": Translation(
        operations.put_of, lambda packer, done, _: packer.put_response(done.revision, done.previous)
    ),
    "/etcdserverpb.KV/Range": Translation(
        operations.range_of,
        lambda packer, done, _: packer.range_response(done.revision, done.kvs, done.more, done.count),
    ),
    "/etcdserverpb.KV/DeleteRange": Translation(
        operations.delete_of, lambda packer, done, _: operations.delete_response(packer, done)
    ),
    "/etcdserverpb.KV/Txn": Translation(
        operations.txn_of, lambda packer, done, _: operations.txn_response(packer, done)
    ),
    "/etcdserverpb.KV/Compact": Translation(
        lambda ask: Compact(ask.revision), lambda packer, done, _: packer.header(done.revision)
    ),
    "/etcdserverpb.Lease/LeaseGrant": Translation(
        lambda ask: LeaseGrant(ask.ID or secrets.randbits(62) + 1, ask.TTL), leases.grant_response
    ),
    "/etcdserverpb.Lease/LeaseRevoke": Translation(
        lambda ask: LeaseRevoke(ask.ID), lambda packer, done, _: packer.header(done.revision)
    ),
    "/etcdserverpb.Lease/LeaseKeepAlive": Translation(lambda ask: LeaseRenew((ask.ID,)), _renewed),
    "/etcdserverpb.Lease/LeaseTimeToLive": Translation(
        lambda ask: LeaseTimeToLive(ask.ID, ask.keys), leases.time_to_live_response
    ),
    COMMIT: Translation(transactions.commit_of, lambda packer, done, _: packer.header(done.revision)),
    RESERVE: Translation(transactions.reserve_of, lambda packer, done, _: transactions.reserve_response(packer)),
    locks.UNLOCK: Translation(locks.unlock_command, locks.unlock_response, Status.UNKNOWN),
    elections.PROCLAIM: Translation(elections.proclaim_command, elections.proclaim_response, Status.UNKNOWN),
    elections.RESIGN: Translation(elections.resign_command, elections.resign_response, Status.UNKNOWN),
    elections.LEADER: Translation(lambda ask: owner_query(ask.name), elections.leader_or_refusal, Status.UNKNOWN),
}
"""The translation of each method, by path. All correct members send the same reply to these methods."""


class QuorumCalls(Calls):
    """Calls whose replies f faulty members can't forge. Each client has its own key and session."""

    has_session = True

    def __init__(self, endpoints: Endpoints, timeout: float, keys: Mapping[str, bytes]) -> None:
        """`keys`: the public key of each member, by name. Raises ValueError if there are too few endpoints."""
        super().__init__(endpoints, timeout, lambda: None)
        self.members: Final = len(keys)
        self.faulty: Final = (len(keys) - 1) // 3  # f: the maximum number of faulty members.
        self.name: Final = f"{self.faulty + 1} members"
        if len(endpoints.each) <= self.faulty:
            raise ValueError(
                f"{self.faulty} of {len(keys)} members may be faulty, so {self.faulty + 1} must send the same reply: "
                f"give more endpoints than {len(endpoints.each)}, preferably those of all members"
            )
        self._keys: Final = frozenset(keys.values())
        self._last_key: Final[dict[Endpoint, bytes]] = {}  # The key of the last valid signature, which is tried first.
        self._own_key: Final = NodeKey(Ed25519PrivateKey.generate())
        self._domain = b""  # The prefix of all signed data; empty until the cluster's id is known.
        self.packer = Packer(0, 0, 0)  # The packer is replaced when the cluster's id is known.
        self.open_watches = 0
        self.unconfirmed_bytes: dict[Endpoint, dict[MemberWatch, int]] = {}
        """For each endpoint and watch: the size of the unconfirmed message, in bytes."""
        self._session: ClusterSession | None = None
        self._used_session: ClusterSession | None = None  # The last session in which a request was executed.
        self._session_lock = asyncio.Lock()

    def _after_fork(self) -> None:
        super()._after_fork()
        self._session, self._session_lock = None, asyncio.Lock()
        self.open_watches, self.unconfirmed_bytes = 0, {}

    async def unary(
        self,
        path: str,
        request: Any,
        timeout: float | None = None,
        *,
        writes: bool = True,
        repeatable: bool = False,
        metadata: Metadata = (),
    ) -> Any:
        """See `Calls.unary`. Each request is executed once, with or without `repeatable`."""
        await self._wait_until_ready(path, self.loop.time() + (self.timeout if timeout is None else timeout))
        return await self.agreed(path, request, timeout, writes)

    async def read(self, path: str, request: Any, timeout: float | None, level: Level) -> Any:
        """See `Calls.read`. Raises NotSupported, unless the read is linearizable."""
        if level.metadata():
            raise NotSupported(
                f"{self.faulty + 1} members must agree on each reply, so all reads are linearizable: omit consistency "
                "and max_staleness, or use a client without cluster_keys, which trusts a single member"
            )
        return await self.unary(path, request, timeout, writes=False)

    async def call_with_trailers(
        self, path: str, request: Any, timeout: float | None, metadata: Metadata = ()
    ) -> tuple[Any, Mapping[str, str]]:
        """As `call`. Members don't sign their trailers, so none are returned."""
        return await self.call(path, request, timeout), {}

    async def agreed(self, path: str, request: Any, timeout: float | None, writes: bool) -> Any:
        """The reply that f + 1 members agree on. Raises the same errors as `unary`."""
        attempt = self.outcome(path, request, timeout)
        if self.on_attempt is not None:
            attempt = observed(attempt, self.on_attempt(self.name, path, request, ()))
        outcome = await attempt
        if outcome.status:
            raise error_of(self.name, outcome, writes)
        return METHODS[path].response.FromString(outcome.body)

    async def for_stream(self, deadline: float) -> StreamSource:
        """See `Calls.for_stream`. The stream goes to all members. This waits until one is connected."""
        await self.endpoints.next(self.loop, deadline)
        return self

    def stream(self, path: str, caller: Caller, metadata: Metadata = ()) -> QuorumWatch:
        """Implement `StreamSource.stream`."""
        assert path == WATCH, f"{path} is no watch"
        return QuorumWatch(self, caller)

    def report_failure(self, now: float) -> None:
        """Do nothing: each `MemberWatch` handles its own failures."""

    async def outcome(self, path: str, request: Any, timeout: float | None = None) -> Outcome:
        """The outcome of a call, with etcd's status and message. Raises NotSupported, NotExecuted, OutcomeUnknown."""
        translation = TRANSLATIONS.get(path)
        if translation is None:
            raise NotSupported(
                f"{path} is about a single member, so {self.faulty + 1} members can't confirm it: use a client "
                "without cluster_keys, with the endpoint of this member"
            )
        deadline = self.loop.time() + (self.timeout if timeout is None else timeout)
        command = translation.command(request)
        if not isinstance(command, Command):
            return Outcome(*command, answered=True)
        while True:
            session = self._session or await self._ensure_session(deadline)
            await session.wait_for_room()
            with session.request() as (number, acked):
                reply = await self._agreed_reply(Request(encode(command), session.client, number, acked), deadline)
            if reply not in (error_messages.SESSION_UNKNOWN, error_messages.SESSION_KEY_MISMATCH):
                self._used_session = session
            elif self._used_session is not session:
                # A faulty member has invented this session: nothing was executed in it.
                self._forget(session)
                continue
            if reply == error_messages.UNKNOWN_COMMAND and path in (COMMIT, RESERVE):
                raise NotExecuted(f"{self.name}: {error_messages.NO_TRANSACTIONS_YET.message}")
            if isinstance(reply, Failure):
                if reply.outcome_unknown:
                    self._forget(session)
                status = reply.code if translation.refused_as is None else translation.refused_as
                return Outcome(status, reply.message, answered=True)
            answer = translation.response(self.packer, reply, command)
            if isinstance(answer, bytes):
                return Outcome(0, body=answer, answered=True)
            return Outcome(*answer, answered=True)

    def _forget(self, session: ClusterSession) -> None:
        if self._session is session:
            self._session = None

    async def _ensure_session(self, deadline: float) -> ClusterSession:
        """The session of this client. One member can register it: the other members refuse an invented session id."""
        failures: dict[str, str] = {}
        async with self._session_lock:
            while self._session is None:
                if not self._domain:
                    cluster = await self._cluster_id(deadline)
                    self._domain, self.packer = domain(cluster, DEFAULT_GROUP), Packer(cluster, 0, 0)
                request = self._signed(Request(encode(RegisterSession(secrets.randbits(63)))))
                endpoint = await self.endpoints.next(self.loop, deadline)
                timeout = min(deadline, self.loop.time() + 4 * FIRST_MEMBERS_TIMEOUT)
                replies = await self._request_reply(endpoint, request, timeout, failures)
                # A faulty member may send any bytes.
                with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):
                    reply = None if replies is None else decode_reply(replies[0])
                    if isinstance(reply, SessionBegun):
                        self._session = ClusterSession(reply.client)
                        break
                if self.loop.time() >= deadline:
                    raise NotExecuted(
                        f"no session was registered in time ({_failures_text(failures)}); the request was not sent"
                    )
            return self._session

    async def _cluster_id(self, deadline: float) -> int:
        """The cluster's id, confirmed by f + 1 members."""
        reported: Counter[int] = Counter()
        asked: set[Endpoint] = set()
        while self.loop.time() < deadline:
            endpoint = await self.endpoints.next(self.loop, deadline)
            if endpoint in asked:
                await asyncio.sleep(RETRY_PAUSE)
                continue
            assert endpoint.channel is not None, "`next` returns connected endpoints"
            wait = now() + int(FIRST_MEMBERS_TIMEOUT * SECOND)
            path = "/etcdserverpb.Maintenance/Status"
            outcome = await endpoint.channel.unary(path, b"", wait)
            if outcome.status == Status.OK:
                asked.add(endpoint)
                with contextlib.suppress(DecodeError):
                    cluster: int = etcd.StatusResponse.FromString(outcome.body).header.cluster_id
                    reported[cluster] += 1
                    if reported[cluster] > self.faulty:
                        return cluster
        raise NotExecuted("the members disagree on the id of the cluster; the request was not sent")

    def _signed(self, request: Request) -> Request:
        signature = self._own_key.public + self._own_key.sign(self._domain + to_sign(request))
        return msgspec.structs.replace(request, signature=signature)

    async def _agreed_reply(self, request: Request, deadline: float) -> Reply:
        """The reply that f + 1 members have signed. Raises OutcomeUnknown."""
        request = self._signed(request)
        failures: dict[str, str] = {}
        order = sorted(self.endpoints.each, key=lambda each: not each.connected)
        asked = {
            self.loop.create_task(self._request_reply(each, request, deadline, failures))
            for each in order[: self.faulty + 1]
        }
        waiting, rest = asked.copy(), order[self.faulty + 1 :]
        replies: dict[bytes, set[bytes]] = {}  # For each reply: the keys of the members that have signed it.
        try:
            while waiting:
                timeout = FIRST_MEMBERS_TIMEOUT if rest else None
                done, waiting = await asyncio.wait(waiting, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    if (answer := task.result()) is not None:
                        reply, key = answer
                        replies.setdefault(reply, set()).add(key)
                        if len(replies[reply]) > self.faulty:
                            return decode_reply(reply)
                if rest and (not done or not waiting or len(replies) > 1):
                    more = {
                        self.loop.create_task(self._request_reply(each, request, deadline, failures)) for each in rest
                    }
                    asked, waiting, rest = asked | more, waiting | more, []
        finally:
            for task in asked:
                task.cancel()
        raise OutcomeUnknown(
            f"no {self.faulty + 1} members sent the same reply in time ({_failures_text(failures)}): "
            "the request may have been executed"
        )

    async def _request_reply(
        self, endpoint: Endpoint, request: Request, deadline: float, failures: dict[str, str]
    ) -> tuple[bytes, bytes] | None:
        """The reply of one member, and the key that has signed it; None if there is no valid reply in time."""
        loop = self.loop
        body = etcd.SignedRequest(request=_encode(request)).SerializeToString()
        while (left := deadline - loop.time()) > 0:
            if not endpoint.connected:
                if endpoint.retry_at <= loop.time():
                    endpoint.connect(loop)
                failures[endpoint.name] = endpoint.failure or "no connection yet"
                await asyncio.sleep(min(RETRY_PAUSE, left))
                continue
            assert endpoint.channel is not None, "it is connected"
            attempt = max(left / 2, MIN_ATTEMPT_TIMEOUT)
            outcome = await endpoint.channel.unary(SIGNED_EXECUTE, body, now() + int(attempt * SECOND))
            if outcome.status == Status.OK:
                with contextlib.suppress(DecodeError):
                    answer = etcd.SignedReply.FromString(outcome.body)
                    key = self.signer_of(endpoint, reply_to_sign(request, answer.reply), answer.signature)
                    if key is not None:
                        return answer.reply, key
                failures[endpoint.name] = "its reply has no valid signature by a key in cluster.pub"
                return None
            failures[endpoint.name] = outcome.message or Status(outcome.status).name
            await asyncio.sleep(min(RETRY_PAUSE, left))
        return None

    def signer_of(self, endpoint: Endpoint, statement: bytes, signature: bytes) -> bytes | None:
        """Find the key of the member that has signed the statement. None if the signature is not valid."""
        for key in sorted(self._keys, key=lambda each: each != self._last_key.get(endpoint)):
            if is_valid_signature(key, self._domain + statement, signature):
                self._last_key[endpoint] = key
                return key
        return None


def _failures_text(failures: Mapping[str, str]) -> str:
    return "; ".join(f"{name}: {reason}" for name, reason in failures.items()) or "they disagree"
