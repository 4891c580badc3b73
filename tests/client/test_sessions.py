"""In a session, each write is executed once, even if connections, replies and members fail."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import AsyncExitStack
from random import Random
from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, Client, Get, Put, Value, Version
from ostraka.client.session import REGISTER, REQUEST_WINDOW
from ostraka.errors import NotExecuted, NotSupported, OutcomeUnknown, SessionExpired
from ostraka.harness.cluster import SERVE, Cluster
from ostraka.transport.http2 import ErrorCode, Status
from ostraka.transport.http2.server import ServerCall
from tests.timeouts import DURING_FAULTS

from .conftest import FAST
from .proxy import Proxy
from .scripted import Server, after, fails, position_of, put_done

WORKERS, INCREMENTS = 8, 100  # Concurrent counters, and increments of each in one round.
MIN_LOST_ANSWERS = 50  # The test continues until the proxies have lost this number of replies.
EVICTED = fails(
    Status.UNAVAILABLE,
    "ostraka: no such session, or it was evicted: the request may have been executed before; begin a new session",
)


@pytest.fixture
def three(virtual_time: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A running cluster with three nodes."""
    with Cluster(tmp_path_factory.mktemp("three") / "cluster", 3, command=SERVE, flags=FAST) as cluster:
        cluster.start()
        yield cluster


async def count_up(session: Any, key: str, times: int, first: int = 0) -> int:
    """Increment a counter repeatedly, each time on condition of its last value. Returns the number of refusals."""
    refused = 0
    for number in range(first, first + times):
        condition = Value(key) == str(number) if number else Version(key) == 0
        step = session.txn().when(condition).then(Put(key, str(number + 1))).otherwise(Get(key))
        refused += not (await step.commit(timeout=30)).succeeded
    return refused


@pytest.mark.slow
async def test_lost_replies_cause_no_lost_or_doubled_increment(three: Cluster) -> None:
    rng = Random(1)
    async with AsyncExitStack() as stack:
        proxies = [await stack.enter_async_context(Proxy(endpoint, rng, 10)) for endpoint in three.endpoints]
        client = await stack.enter_async_context(AsyncClient([proxy.endpoint for proxy in proxies]))
        session = await stack.enter_async_context(client.session())
        keys = [f"counter/{number}" for number in range(WORKERS)]
        refused, total = [0] * WORKERS, 0
        while sum(proxy.lost_answers for proxy in proxies) < MIN_LOST_ANSWERS:
            more = await asyncio.gather(*(count_up(session, key, INCREMENTS, total) for key in keys))
            refused, total = [one + other for one, other in zip(refused, more, strict=True)], total + INCREMENTS
    async with AsyncClient(three.endpoints) as client:
        counters = await client.get_prefix("counter/")
    assert refused == [0] * WORKERS, "a retried increment was executed again"
    assert [(int(pair.value), pair.version) for pair in counters.kvs] == [(total, total)] * WORKERS


async def test_the_puts_of_a_plain_client_are_executed_once_although_replies_are_lost(three: Cluster) -> None:
    async with (
        Proxy(three.endpoints[0], Random(2), 6) as proxy,
        AsyncClient([proxy.endpoint], timeout=DURING_FAULTS) as client,
    ):
        count = 0
        while proxy.lost_answers < 8:
            await client.put("repeat")
            count += 1
        assert (await client.get("repeat")).version == count


@pytest.mark.slow
async def test_sessions_watches_and_locks_survive_restarts_of_all_members(three: Cluster) -> None:
    """The watch gets each increment once, and the lock is never lost."""
    async with (
        AsyncClient(three.endpoints) as client,
        client.session() as session,
        client.watch("survivor") as changes,
        client.lock("survivors", ttl=30) as lock,
    ):
        counting = asyncio.create_task(count_up(session, "survivor", 300))
        for node in three.nodes:
            await asyncio.to_thread(node.kill)
            three.launch(node)
            await asyncio.to_thread(three.await_ready)
        assert await counting == 0
        assert (await client.get("survivor")).version == 300
        assert [int((await anext(changes)).value) for _ in range(300)] == list(range(1, 301))
        assert not lock.lost.is_set()
        assert [pair.key for pair in (await client.get_prefix("survivors/")).kvs] == [lock.key]


def test_sessions_for_threads(three: Cluster) -> None:
    with Client(three.endpoints) as client, client.session() as session:
        revision = session.put("threads", "1").revision
        assert session.get("threads").mod_revision == revision
        assert session.txn().when(Version("threads") == 1).then(Put("threads", "2")).commit().succeeded
        assert session.delete(prefix="threads").deleted == 1
        assert session.compact(revision) > revision


async def test_servers_without_sessions_raise_not_supported(endpoint: str, is_etcd: bool) -> None:
    async with AsyncClient([endpoint]) as client:
        if not is_etcd:
            async with client.session() as session:
                assert (await session.put("k")).revision
            return
        with pytest.raises(NotSupported, match="only Ostraka's servers have sessions"):
            async with client.session():
                pass
        with pytest.raises(NotSupported):
            await client.session().put("k")
        assert await client.get("k") is None


class Scripted(Server):
    """A server that registers sessions. `ids`: for each call, its session and the positions of its numbers."""

    def __init__(self, put: Any) -> None:
        super().__init__(put=put)
        self.registered = 0
        self.router.unary(REGISTER, self._register)

    def _register(self, call: ServerCall, message: bytes) -> None:
        self.registered += 1
        call.reply(etcd.RegisterResponse(client=self.registered).SerializeToString())

    @property
    def ids(self) -> list[tuple[int, ...]]:
        return [
            (int(sent["ostraka-client"]), position_of(sent["ostraka-request"]), position_of(sent["ostraka-acked"]))
            for sent in (call.head.metadata for call in self.calls)
        ]


def hang_up(call: ServerCall, message: bytes) -> None:
    """Close the connection without a reply."""
    call.connection.close(ErrorCode.INTERNAL_ERROR, "dies")


async def test_retries_keep_the_request_number_and_new_requests_acknowledge_replies() -> None:
    async with Scripted(after(2, hang_up, put_done)) as server, AsyncClient([server.endpoint]) as client:
        async with client.session() as session:
            for _ in range(3):
                await session.put("k")
        assert server.ids == [(1, 1, 0)] * 3 + [(1, 2, 1), (1, 3, 2)]
        assert len({call.head.metadata["ostraka-request"] for call in server.calls}) == 3


async def test_a_pending_request_limits_the_number_of_later_requests() -> None:
    first_waits = after(1, lambda call, message: None, put_done)
    async with (
        Scripted(first_waits) as server,
        AsyncClient([server.endpoint]) as client,
        client.session() as session,
    ):
        calls = [asyncio.create_task(session.put("k")) for _ in range(REQUEST_WINDOW + 50)]
        while len(server.calls) < REQUEST_WINDOW:
            await asyncio.sleep(0.005)
        await asyncio.sleep(0.05)
        assert sorted(server.ids) == [(1, number, 0) for number in range(1, REQUEST_WINDOW + 1)]
        put_done(server.calls[0], b"")
        server.connections[0].flush()
        await asyncio.gather(*calls)
        assert len(server.calls) == REQUEST_WINDOW + 50
        assert {acked for _, number, acked in server.ids if number > REQUEST_WINDOW} >= {REQUEST_WINDOW}


async def test_an_evicted_session_is_replaced_if_no_request_was_lost() -> None:
    async with Scripted(after(1, EVICTED, put_done)) as server, AsyncClient([server.endpoint]) as client:
        async with client.session() as session:
            await asyncio.gather(session.put("k"), session.put("k"))
        assert server.registered == 2
        assert {ids[:2] for ids in server.ids} >= {(1, 1), (2, 1)}


async def test_after_a_lost_request_an_evicted_session_leaves_the_outcome_unknown() -> None:
    async with Scripted(after(1, hang_up, EVICTED)) as server, AsyncClient([server.endpoint]) as client:
        async with client.session() as session:
            with pytest.raises(SessionExpired) as raised:
                await session.put("k")
            assert isinstance(raised.value, OutcomeUnknown)
        assert server.registered == 1


@pytest.mark.parametrize(
    "refusal",
    [
        fails(Status.DATA_LOSS, "etcdserver: corrupt cluster"),
        fails(Status.INVALID_ARGUMENT, "etcdserver: request is too large"),
    ],
)
async def test_after_a_lost_request_one_members_refusal_leaves_the_outcome_unknown(refusal: Any) -> None:
    async with Scripted(after(1, hang_up, refusal)) as server, AsyncClient([server.endpoint]) as client:
        with pytest.raises(OutcomeUnknown):
            await client.session().put("k")


@pytest.mark.medium
async def test_a_session_retries_a_write_until_its_deadline() -> None:
    async with Scripted(hang_up) as server, AsyncClient([server.endpoint]) as client, client.session() as session:
        with pytest.raises(OutcomeUnknown):
            await session.put("k", timeout=0.3)
        assert len(server.calls) > 2
        await server.stop()
        while client._calls.endpoints.each[0].connected:  # The client has not noticed the closed connection yet.
            await asyncio.sleep(0.005)
        with pytest.raises(NotExecuted):
            await session.put("k", timeout=0.3)
