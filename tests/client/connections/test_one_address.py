"""A client whose only address leads to several servers. Time is virtual."""

import asyncio
from concurrent.futures import Future
from contextlib import asynccontextmanager
from itertools import chain, repeat
from unittest.mock import patch

import pytest

from ostraka.client import AsyncClient
from ostraka.client.lease import KEEP_ALIVE
from ostraka.client.watch import WATCH
from ostraka.errors import OstrakaError, OutcomeUnknown
from ostraka.transport import resolver
from tests.client.connections.distant import Watching
from tests.client.scripted import NO_LEADER, Connection, each_message


def clock():
    return asyncio.get_running_loop().time()


@asynccontextmanager
async def balanced(misses=0):
    """A client, its first server, the other one, and the server of each connection so far.

    `misses`: the number of further connections that go to the first server.
    """
    async with Watching() as first, Watching() as other:
        order, chosen = chain([first] * (1 + misses), repeat(other)), []

        def accept():
            chosen.append(next(order))
            return Connection(chosen[-1])

        balancer = await asyncio.get_running_loop().create_server(accept, "127.0.0.1", 0)
        try:
            async with AsyncClient(f"127.0.0.1:{balancer.sockets[0].getsockname()[1]}") as client:
                yield client, first, other, chosen
        finally:
            balancer.close()


@pytest.mark.parametrize("misses", [0, 1, 4])
async def test_a_lease_survives_a_silent_server(misses):
    async with balanced(misses) as (client, first, other, _), client.lease(5) as held:
        first.silent = True
        assert not await held.lost.wait(20)
        assert (len(first.connections), len(other.connections)) == (0, 1)


async def test_a_watch_stays_at_an_idle_server_and_leaves_a_silent_one():
    async with balanced() as (client, first, _, chosen), client.watch("k") as changes:
        reading = asyncio.create_task(anext(changes))
        await asyncio.sleep(10)
        assert chosen == [first] and not first.probes
        first.silent, began = True, clock()
        assert (await reading).revision == 8 and clock() - began < 2.5


@pytest.mark.parametrize("answers_late", [False, True])
async def test_reads_move_but_a_write_without_a_session_is_sent_once(answers_late):
    async with balanced() as (client, first, other, _):
        await client.put("k")
        first.silent, began = True, clock()
        writing = asyncio.create_task(client.put("k"))
        await client.get("k")
        assert clock() - began < 1
        if answers_late:
            first.speak()
        [result] = await asyncio.gather(writing, return_exceptions=True)
        assert isinstance(result, OutcomeUnknown) != answers_late
        assert [each.path for each in other.calls] == ["/etcdserverpb.KV/Range"]


@pytest.mark.parametrize("misses", [0, 3])
async def test_the_first_connection_passes_a_silent_server(misses):
    async with balanced(misses) as (client, first, other, _):
        first.silent = True
        await client.put("k")
        assert (len(first.calls), len(other.calls)) == (0, 1)


@pytest.mark.parametrize("was_connected", [False, True])
async def test_the_next_record_of_a_name_is_tried(was_connected):
    loop, records = asyncio.get_running_loop(), Future()
    async with Watching() as first, Watching() as other, AsyncClient("db.invalid:1") as client:
        records.set_result([first, other])
        connect = loop.create_connection
        loop.create_connection = lambda make, server, port, **tls: connect(make, "127.0.0.1", server.port)
        with patch.object(resolver, "_shared_lookup", lambda host: records):
            if was_connected:
                await client.get("k")
            first.silent, began = True, clock()
            await client.get("k")
        assert clock() - began < 1


@pytest.mark.parametrize("refuses", [False, True])
async def test_a_lease_leaves_a_server_that_is_cut_off_from_its_cluster(refuses):
    async with balanced(misses=1) as (client, first, _, _), client.lease(5) as held:
        first.work = 1000
        if refuses:
            first.probe = NO_LEADER
            del first.router.routes[KEEP_ALIVE]
            first.router.stream(KEEP_ALIVE, each_message(NO_LEADER))
        assert not await held.lost.wait(20)


async def test_a_watch_leaves_a_server_without_a_leader():
    async with balanced() as (client, first, other, _):
        first.probe = NO_LEADER
        del first.router.routes[WATCH]
        first.router.stream(WATCH, lambda call: NO_LEADER(call, b"") or first)
        async with client.watch("k"):
            assert other.watches


async def test_a_slow_call_opens_no_connection():
    async with balanced() as (client, first, _, chosen):
        first.range = lambda call, message: asyncio.get_running_loop().call_later(4, first.put, call, message)
        await client.get("k")
        assert chosen == [first] and len(first.calls) == 1


async def test_a_sole_server_that_pauses_keeps_its_calls_and_gets_few_connections():
    async with balanced(misses=100) as (client, first, _, chosen):
        await client.get("k")
        [connection] = first.connections
        for _ in range(10):
            first.silent = True
            asyncio.get_running_loop().call_later(1.1, first.speak)
            await client.get("k")
        assert first.connections == [connection] and len(first.calls) == 11 and len(chosen) <= 4


@pytest.mark.medium
@pytest.mark.parametrize(("outage", "most"), [("refuses", 15), ("waits", 35)])
async def test_a_cluster_without_a_leader_gets_few_connections(outage, most):
    async with balanced(misses=1000) as (client, first, _, chosen):
        await client.get("k")
        first.range = first.probe = NO_LEADER if outage == "refuses" else lambda call, message: None
        end = clock() + 50
        while clock() < end:
            with pytest.raises(OstrakaError):
                await client.get("k")
        assert len(chosen) <= most
