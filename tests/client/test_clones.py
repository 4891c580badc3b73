"""Clones of a process, as from a snapshot, begin with the same session. None loses or doubles a write.

The rules of the cluster's side are in tests/database/test_timed_sessions.py.
"""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from copy import deepcopy

import pytest

from ostraka.client import AsyncClient, Put
from ostraka.client.connections.channel import Channel
from ostraka.client.kv import COMMIT, PUT, TXN
from ostraka.client.session import _WORN_OUT, MAX_IDLE_TIME, REGISTER, ClusterSession
from ostraka.model.ids import SECOND
from ostraka.model.request_numbers import END_OF_POSITION
from ostraka.server.tasks.reply_expiry import SEARCH_INTERVAL
from ostraka.transport import clocks
from ostraka.transport.http2 import Status
from ostraka.transport.http2.client import Outcome
from tests.client.conftest import create_keyspace
from tests.conftest import CONSENSUS

pytestmark = pytest.mark.parametrize("cluster", ["ostraka"], indirect=True)


@pytest.fixture(params=["default"] if CONSENSUS == "pbft" else ["default", "sharded"])
def keyspace(request, endpoint):
    if request.param == "sharded":
        create_keyspace(endpoint, [b"m"])
    return request.param


class Wire:
    """The attempts of all clients. It can lose the next requests, or their replies."""

    def __init__(self, monkeypatch):
        self.lost_requests = 0
        self.before_lost_reply = None
        self.registrations = 0
        unary = Channel.unary

        async def attempt(channel, path, *arguments):
            self.registrations += path == REGISTER
            is_write = path in (PUT, TXN, COMMIT)
            if is_write and self.lost_requests:
                self.lost_requests -= 1
                return Outcome(Status.UNAVAILABLE, "the connection is dead", answered=False)
            outcome = await unary(channel, path, *arguments)
            if is_write and (meanwhile := self.before_lost_reply):
                self.before_lost_reply = None
                await meanwhile()
                return Outcome(Status.UNAVAILABLE, "the reply is lost", answered=False)
            return outcome

        monkeypatch.setattr(Channel, "unary", attempt)


@pytest.fixture
def wire(monkeypatch):
    return Wire(monkeypatch)


def pooled(client):
    return client._commit_sessions.pool._sessions[0]


@asynccontextmanager
async def clones(count, endpoint, keyspace):
    """Clients that continue the session of a program after its first write."""
    async with AsyncExitStack() as stack:
        first, *others = [
            await stack.enter_async_context(AsyncClient(endpoint, keyspace=keyspace)) for _ in range(count + 1)
        ]
        await first.put("first")
        for other in others:
            pooled(other).session = deepcopy(pooled(first).session)
        yield others


async def versions(client, *keys):
    return [(await client.get(key)).version for key in keys]


async def test_equal_writes_of_clones_are_all_executed_also_after_a_dead_connection(endpoint, keyspace, wire):
    async with clones(4, endpoint, keyspace) as (*early, late):
        revisions = []
        for clone in early:  # Each meets the reply of the first one.
            wire.lost_requests = 1
            revisions.append((await clone.put("k")).revision)
        await asyncio.gather(*(early[0].put("k") for _ in range(20)))
        await early[0].put("k")
        wire.lost_requests = 1  # That reply is gone now.
        await late.txn().then(Put("k")).commit()
        assert len(set(revisions)) == 3 and await versions(late, "k") == [25]


async def test_a_clone_keeps_its_reply_while_another_one_writes(endpoint, keyspace, wire):
    async def write_much():
        for _ in range(3):
            await asyncio.gather(*(other.put("other") for _ in range(4)))

    async with clones(2, endpoint, keyspace) as (one, other):
        wire.before_lost_reply = write_much
        await one.put("one")
        assert await versions(one, "one", "other") == [1, 12]


@pytest.mark.medium
async def test_clones_write_after_the_replies_have_expired(endpoint, keyspace, wire, monkeypatch):
    monkeypatch.setattr("ostraka.database.sessions.REPLY_TIME", SECOND)
    async with clones(2, endpoint, keyspace) as (one, other):
        await asyncio.gather(*(one.put("k") for _ in range(5)))
        await asyncio.sleep(SEARCH_INTERVAL / SECOND + 2)
        wire.lost_requests = 5
        await asyncio.gather(*(other.put("k") for _ in range(5)))
        wire.lost_requests, before = 1, wire.registrations
        await one.put("k")
        assert await versions(one, "k") == [11] and wire.registrations == before


async def test_a_clone_after_a_long_pause_does_not_need_its_session(endpoint, wire, monkeypatch):
    async with clones(1, endpoint, "") as (clone,):
        pooled(clone).session = ClusterSession(7)  # The cluster has evicted it.
        later = clocks.time_ns() + MAX_IDLE_TIME + SECOND
        monkeypatch.setattr(clocks, "time_ns", lambda: later)
        wire.lost_requests = 1
        await clone.put("k")
        assert await versions(clone, "k") == [1]


async def test_a_session_is_replaced_before_its_positions_run_out(endpoint, wire):
    async with clones(1, endpoint, "") as (client,):
        session = pooled(client).session
        session.acked = session._last = _WORN_OUT | END_OF_POSITION
        await client.put("k")
        assert pooled(client).session is not session


async def test_the_ids_of_leases_and_commits_are_drawn_when_they_are_needed(endpoint, monkeypatch):
    """So clones don't share those of objects that were created before the snapshot."""
    async with AsyncClient(endpoint) as client:
        lease = client.lease(10)
        async with client.transaction() as transaction:
            await transaction.put("k", "v")
            monkeypatch.setattr("ostraka.client.connections.calls.secrets.getrandbits", lambda bits: 41, raising=False)
            monkeypatch.setattr("ostraka.client.connections.calls.secrets.randbytes", bytes, raising=False)
        async with lease:
            assert (lease.id, transaction._attempts.request) == (42, bytes(16))
