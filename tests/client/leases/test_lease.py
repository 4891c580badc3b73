"""Leases: renewal, revocation and loss, with Ostraka, etcd and scripted servers."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, Client, lease
from ostraka.client.lease import GRANT, KEEP_ALIVE, REVOKE
from ostraka.errors import LeaseExists, LeaseNotFound, NotExecuted, OutcomeUnknown
from ostraka.transport.http2 import ErrorCode, Status
from ostraka.transport.http2.server import ServerCall
from tests.client.scripted import Server, after, each_message, fails

TIME_TO_LIVE = "/etcdserverpb.Lease/LeaseTimeToLive"


async def until(condition: Any) -> None:
    """Wait for a condition."""
    while not condition():
        await asyncio.sleep(0.005)


@pytest.fixture
def renews_often(monkeypatch: pytest.MonkeyPatch) -> None:
    """Renew a lease of 60 s every 0.5 s. So it survives long pauses of the machine."""
    monkeypatch.setattr(lease, "RENEWALS_PER_TTL", 120)


@pytest.mark.medium
@pytest.mark.usefixtures("renews_often")
async def test_a_lease_keeps_its_keys_until_it_is_revoked(endpoint: str) -> None:
    async with AsyncClient([endpoint]) as client:
        async with client.lease(60) as held:
            await client.put("here", "I am", lease=held.id)
            assert held.ttl == 60 and not held.lost.is_set()
            assert not await held.lost.wait(1.1)
            while (await client.call(TIME_TO_LIVE, etcd.LeaseTimeToLiveRequest(ID=held.id))).TTL < 59:
                await asyncio.sleep(0.05)  # Without renewals, the server would count down from 58.
            found = await client.get("here")
            assert found is not None and found.lease == held.id
        assert held.lost.is_set() and "by its owner" in held.lost.reason
        assert await client.get("here") is None


@pytest.mark.usefixtures("renews_often")
async def test_a_lease_revoked_by_another_client_is_lost(endpoint: str) -> None:
    async with AsyncClient([endpoint]) as client, client.lease(60) as held:
        await client.call(REVOKE, etcd.LeaseRevokeRequest(ID=held.id))
        assert await held.lost.wait(30)
        assert "expired, or was revoked" in held.lost.reason
        with pytest.raises(LeaseNotFound):
            await client.put("here", lease=held.id)


def test_leases_for_threads(endpoint: str) -> None:
    with Client([endpoint]) as client:
        with client.lease(60) as held:
            client.put("here", "I am", lease=held.id)
            assert held.ttl == 60 and not held.lost.is_set() and not held.lost.wait(0.01)
        assert held.lost.wait() and held.lost.reason
        assert client.get("here") is None
        other = client.lease(60)
        other.__enter__()
        other.revoke()
        other.revoke()


class Clock:
    """The clock of the client. It stands still until `now` is changed."""

    def __init__(self, monkeypatch) -> None:
        self.now = 1000.0
        monkeypatch.setattr(lease, "clock", lambda: self.now)


class Leases(Server):
    """A scripted server that grants and renews leases. `grant` and `keep_alive` can be replaced."""

    def __init__(self) -> None:
        super().__init__()
        self.granted: list[Any] = []
        self.renewals = 0
        self.ttl = 1
        self.grant: Any = self._granted
        self.keep_alive: Any = self._renewed
        self.router.unary(GRANT, lambda call, message: self.grant(call, message))  # noqa: PLW0108
        self.router.stream(KEEP_ALIVE, each_message(lambda call, message: self.keep_alive(call, message)))  # noqa: PLW0108
        self.router.unary(REVOKE, lambda call, message: call.reply(b""))

    def _granted(self, call: ServerCall, message: bytes) -> None:
        self.granted.append(etcd.LeaseGrantRequest.FromString(message))
        call.reply(etcd.LeaseGrantResponse(ID=self.granted[-1].ID, TTL=self.ttl).SerializeToString())

    def _renewed(self, call: ServerCall, message: bytes) -> None:
        self.renewals += 1
        call.reply(etcd.LeaseKeepAliveResponse(ID=self.granted[-1].ID, TTL=self.ttl).SerializeToString())


class ProxiedRenewal:
    """As in etcd's `grpc-proxy`: the reply comes later, and the end of the request ends the stream with an error."""

    def __init__(self, server: Leases, call: ServerCall) -> None:
        self.server, self.call = server, call

    def on_message(self, message: bytes) -> None:
        asyncio.get_running_loop().call_soon(self.answer)

    def answer(self) -> None:
        self.call.send(etcd.LeaseKeepAliveResponse(TTL=60).SerializeToString())
        self.server.connections[0].flush()

    def on_half_close(self) -> None:
        self.server.renewals += 1
        self.call.finish(Status.CANCELLED, "context canceled")

    on_cancel = on_drained = lambda self: None


async def test_a_renewal_keeps_its_stream_open_until_the_reply_and_then_ends_it() -> None:
    async with Leases() as server, AsyncClient([server.endpoint]) as client:
        server.ttl = 60
        del server.router.routes[KEEP_ALIVE]
        server.router.stream(KEEP_ALIVE, lambda call: ProxiedRenewal(server, call))
        async with client.lease(60) as held:
            assert await held._renew()
            await until(lambda: server.renewals == 1)


async def test_the_time_to_live_counts_from_the_sending_of_the_last_successful_renewal(monkeypatch) -> None:
    clock = Clock(monkeypatch)
    async with Leases() as server, AsyncClient([server.endpoint]) as client:
        server.ttl = 60
        async with client.lease(60) as held:
            clock.now += 59
            assert not held.lost.is_set()
            sent: list[ServerCall] = []
            server.keep_alive = lambda call, message: sent.append(call)
            renewing = asyncio.create_task(held._renew())
            await until(lambda: sent)
            clock.now += 0.5  # The duration until the reply.
            server._renewed(sent[0], b"")
            server.connections[0].flush()
            assert await renewing
            clock.now += 59.4
            assert not held.lost.is_set()
            clock.now += 0.2
            assert held.lost.is_set() and "not renewed in time" in held.lost.reason, "60 s after it was sent"


async def test_a_stalled_process_still_detects_the_loss_of_its_lease(monkeypatch) -> None:
    """After a suspended process or machine continues, no timer of the event loop has run yet."""
    clock = Clock(monkeypatch)
    async with Leases() as server, AsyncClient([server.endpoint]) as client, client.lease(1) as held:
        clock.now += 1.01
        assert held.lost.is_set()
        before = server.renewals
        assert await held.lost.wait(5), "waiting tasks are notified"
        assert server.renewals == before, "a lost lease is not renewed"


async def test_a_lease_is_lost_when_its_renewals_fail() -> None:
    async with Leases() as server, AsyncClient([server.endpoint]) as client, client.lease(1) as held:
        await until(lambda: server.renewals >= 2)
        server.keep_alive = fails(Status.UNAVAILABLE, "etcdserver: no leader")
        assert not held.lost.is_set()
        assert await held.lost.wait(5)
        assert "could not be renewed for 1 s" in held.lost.reason and "no leader" in held.lost.reason


async def test_a_failed_renewal_is_retried_before_the_lease_expires() -> None:
    async with Leases() as server, AsyncClient([server.endpoint]) as client, client.lease(1) as held:
        failures = [fails(Status.UNKNOWN, "lease: not a primary lessor"), lambda call, message: None]
        for failure in failures:
            count = server.renewals
            server.keep_alive = after(1, failure, server._renewed)
            await until(lambda count=count: server.renewals > count or held.lost.is_set())
            assert not held.lost.is_set()


def hang_up(call: ServerCall, message: bytes) -> None:
    """Close the connection without a reply."""
    call.connection.close(ErrorCode.INTERNAL_ERROR, "dies")


async def test_a_lease_is_granted_once_even_if_the_reply_is_lost() -> None:
    async with Leases() as server, AsyncClient([server.endpoint]) as client:
        requested: list[Any] = []

        def grant(call: ServerCall, message: bytes) -> None:
            requested.append(etcd.LeaseGrantRequest.FromString(message).ID)
            if len(requested) == 1:
                server.granted.append(etcd.LeaseGrantRequest.FromString(message))
                hang_up(call, message)
            else:
                call.fail(Status.FAILED_PRECONDITION, "etcdserver: lease already exists")

        server.grant = grant
        server.ttl = 7
        async with client.lease(5) as held:
            assert held.ttl == 7 and requested == [held.id, held.id]
        requested.append(0)
        with pytest.raises(LeaseExists):
            await client.lease(5).__aenter__()
        server.grant = hang_up
        async with AsyncClient([server.endpoint], timeout=0.2) as hasty:
            with pytest.raises(OutcomeUnknown):
                await hasty.lease(5).__aenter__()


@pytest.mark.medium
async def test_a_closed_client_renews_no_leases(endpoint: str) -> None:
    async with AsyncClient([endpoint]) as client:
        held, lock = client.lease(60), client.lock("left", ttl=2)
        await held.__aenter__()
        await lock.acquire()
    assert "client is closed" in held.lost.reason and lock.lost.is_set()
    async with AsyncClient([endpoint]) as client, client.lock("left"):
        await client.call(REVOKE, etcd.LeaseRevokeRequest(ID=held.id))


async def test_a_lease_that_is_not_granted_is_an_error() -> None:
    async with AsyncClient(["127.0.0.1:1"]) as client:
        with pytest.raises(NotExecuted):
            async with client.lease(5):
                raise AssertionError("it was never granted")
        for ttl in (0, -1, 10**10):
            with pytest.raises(ValueError, match="time to live"):
                client.lease(ttl)
