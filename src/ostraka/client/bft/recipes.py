"""Handlers of etcd's Lock and Election services for the gateway. Their replies are confirmed by f + 1 members.

Follows:  `server.services.locks.lock` and `server.services.locks.election`, with the same replies.
Departs:  the header of a campaign's reply always has the revision of the leader's key, even if the key existed before.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any, Final

from google.protobuf.message import DecodeError

from ostraka.api import etcd
from ostraka.api.services import METHODS
from ostraka.client.bft.quorum_calls import QuorumCalls
from ostraka.client.connections.outcomes import is_temporary
from ostraka.client.kv import RANGE
from ostraka.client.lease import GRANT, AsyncLease
from ostraka.client.locks import RETRY_PAUSE, AsyncQueuedKey
from ostraka.client.operations import Get
from ostraka.client.results import KeyValue, Order, SortBy, key_value
from ostraka.client.watch import AsyncWatch, Event, create_request
from ostraka.database.error_messages import PERMISSION_DENIED
from ostraka.errors import EventsLost, Lost, OstrakaError, Refused
from ostraka.model import refusal_texts
from ostraka.translation.elections import CAMPAIGN, OBSERVE, leader_response
from ostraka.translation.locks import FENCING_TOKEN, LOCK, SESSION_EXPIRED, SESSION_TTL, key_prefix
from ostraka.transport import clocks
from ostraka.transport.http2.errors import Status
from ostraka.transport.http2.server import Router, ServerCall

MAX_UNSENT_BYTES: Final = 1 << 20
"""Maximum size of the unsent data of an observer, in bytes. Above it, the observer gets only the latest leader."""


class Recipes:
    """The handlers of the methods Lock, Campaign and Observe. `translations` has the other methods."""

    def __init__(self, calls: QuorumCalls) -> None:
        self._calls: Final = calls

    def register(self, router: Router) -> None:
        router.unary(LOCK, self.acquire)
        router.unary(CAMPAIGN, self.acquire)
        router.stream(OBSERVE, lambda call: Observer(self._calls, call))

    def acquire(self, call: ServerCall, message: bytes) -> None:
        """Acquire a lock or a leadership, and then reply."""
        request = parsed(call, message)
        if request is None:
            return
        acquiring = self._calls.in_background(self._acquire(call, request))

        def cancel() -> None:
            acquiring.cancel()

        call.on_cancel = cancel

    async def _acquire(self, call: ServerCall, request: etcd.LockRequest | etcd.CampaignRequest) -> None:
        calls = self._calls
        value = request.value if isinstance(request, etcd.CampaignRequest) else b""
        try:
            # As in etcd, a lease that is created here lives for a minute, and is not renewed.
            lease = request.lease or (await calls.unary(GRANT, etcd.LeaseGrantRequest(TTL=SESSION_TTL))).ID
            entry = AsyncQueuedKey(calls, request.name, SESSION_TTL, AsyncLease(calls, SESSION_TTL, lease), value)
            revision = await entry.wait_until_owner()
        except OstrakaError as error:
            call.fail(*refusal_of(calls, error))
            return
        if call.path == CAMPAIGN:
            leader = etcd.LeaderKey(name=request.name, key=entry.key, rev=entry.token, lease=lease)
            response = calls.packer.header(entry.token) + etcd.CampaignResponse(leader=leader).SerializeToString()
        else:
            response = calls.packer.header(revision) + etcd.LockResponse(key=entry.key).SerializeToString()
        call.send(response)
        call.finish(trailers=((FENCING_TOKEN, str(entry.token)),))


class Observer:
    """The handler of a call of Observe: a `Receiver`. It sends each new leader, and each new value of a leader."""

    def __init__(self, calls: QuorumCalls, call: ServerCall) -> None:
        self._calls: Final = calls
        self._call: Final = call
        self._observing: asyncio.Task[None] | None = None
        self._drained: Final = asyncio.Event()

    def on_message(self, message: bytes) -> None:
        """Observe the election that the request names."""
        request: etcd.LeaderRequest | None = parsed(self._call, message)
        if request is not None and self._observing is None:
            self._observing = self._calls.in_background(self._observe(request.name))

    def on_half_close(self) -> None:
        """Implement `Receiver.on_half_close`."""

    def on_cancel(self) -> None:
        """Implement `Receiver.on_cancel`."""
        if self._observing is not None:
            self._observing.cancel()

    def on_drained(self) -> None:
        """Implement `Receiver.on_drained`."""
        self._drained.set()

    async def _observe(self, name: bytes) -> None:
        sent = b"", 0  # Key and revision of the last leader that was sent.
        while True:
            try:
                async for revision, pair in self._leaders(name):
                    if (pair.key, pair.mod_revision) != sent:
                        sent = pair.key, pair.mod_revision
                        await self._send_leader(revision, pair)
            except EventsLost:
                continue  # Read the leader again.
            except OstrakaError as error:
                if not is_temporary(error):
                    self._call.fail(*refusal_of(self._calls, error))
                    return
                await clocks.sleep(RETRY_PAUSE)

    async def _leaders(self, name: bytes) -> AsyncIterator[tuple[int, KeyValue]]:
        """Yield the leader's key-value pair, now and after each change, until the key is deleted.

        Each pair comes with the store's revision.
        """
        calls, prefix = self._calls, key_prefix(name)
        oldest = Get(prefix=prefix, limit=1, order=Order.ASCEND, sort_by=SortBy.CREATE_REVISION)
        listing = await calls.unary(RANGE, oldest.message(), writes=False)
        leader = b""
        for pair in listing.kvs:
            leader = pair.key
            yield listing.header.revision, key_value(pair)
        request = create_request(None, None, prefix, listing.header.revision + 1, False, True, True)
        async with AsyncWatch[Event](calls, request, False) as changes:
            async for event in changes:
                if event.is_put and leader in (b"", event.key):
                    leader = event.key
                    yield event.revision, event.kv
                elif event.key == leader:
                    return

    async def _send_leader(self, revision: int, pair: KeyValue) -> None:
        while self._call.unsent > MAX_UNSENT_BYTES:
            self._drained.clear()
            await self._drained.wait()
        self._call.send(leader_response(self._calls.packer, revision, pair))


def parsed(call: ServerCall, message: bytes) -> Any:
    """Decode a request. If it is malformed, the call ends with an error, and the result is None."""
    try:
        return METHODS[call.path].request.FromString(message)
    except DecodeError as error:
        call.fail(Status.INTERNAL, f"{refusal_texts.MALFORMED_REQUEST}: {error}")
        return None


def refusal_of(calls: QuorumCalls, error: OstrakaError) -> tuple[int, str]:
    """The gRPC status and message for this error. They are those of etcd, if it has the same error."""
    if isinstance(error, Lost):
        return SESSION_EXPIRED.code, SESSION_EXPIRED.message
    if str(error).startswith(f"{calls.name}: {PERMISSION_DENIED.message}"):
        return Status.UNKNOWN, PERMISSION_DENIED.message  # Without the explanation, since etcd's clients compare it.
    if isinstance(error, Refused):
        return Status.UNKNOWN, str(error).removeprefix(f"{calls.name}: ")
    return Status.UNAVAILABLE, f"ostraka: {error}"
