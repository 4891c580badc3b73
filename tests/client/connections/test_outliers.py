"""The client's choice of endpoints, and its leases, with servers that are slow or silent. Time is virtual."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import pytest

from ostraka.client import AsyncClient
from ostraka.errors import OutcomeUnknown
from ostraka.transport.http2 import Status
from tests.client.connections.distant import Distant, Watching
from tests.client.scripted import fails


@asynccontextmanager
async def client_of(*servers, **options):
    async with AsyncExitStack() as stack:
        for server in servers:
            await stack.enter_async_context(server)
        yield await stack.enter_async_context(AsyncClient([each.endpoint for each in servers], **options))


async def durations(call, seconds, pause=0.1):
    """Repeat a call for this time. Returns the seconds that each has taken."""
    clock, took = asyncio.get_running_loop().time, []
    end = clock() + seconds
    while (began := clock()) < end:
        with suppress(OutcomeUnknown):
            await call("k")
        took.append(clock() - began)
        await asyncio.sleep(pause)
    return took


def count_calls(servers):
    counts = [len(each.calls) for each in servers]
    for each in servers:
        each.calls.clear()
    return counts


async def test_fast_endpoints_take_turns_and_get_no_probes():
    servers = [Distant(0.001, 0.002) for _ in range(3)]
    async with client_of(*servers) as client:
        await durations(client.put, 3)
        assert min(count_calls(servers)) >= 8 and not any(each.probes for each in servers)


@pytest.mark.medium
@pytest.mark.parametrize("way_to_leader", [0.03, 0.3])
async def test_calls_go_to_the_nearest_site(way_to_leader):
    servers = [Distant(round_trip, way_to_leader) for round_trip in (0.001, 0.03, 0.25)]
    async with client_of(*servers) as client:
        await durations(client.put, 5)
        count_calls(servers)
        await durations(client.put, 15)
        assert count_calls(servers)[1:] == [0, 0]


@pytest.mark.medium
@pytest.mark.parametrize("work", [0.1, 0.8, 1000])
async def test_a_slow_endpoint_gets_only_probes_until_it_recovers(work):
    slow, *_ = servers = [Distant(work=0.002) for _ in range(3)]
    async with client_of(*servers, timeout=1) as client:
        await durations(client.put, 1)
        count_calls(servers)
        slow.work = work
        await durations(client.put, 15, pause=0.25)
        assert count_calls(servers)[0] <= 2 and 1 <= slow.probes <= 5
        slow.work = 0.002
        await durations(client.put, 20, pause=0.25)
        assert count_calls(servers)[0] > 0


async def test_if_all_endpoints_are_slow_all_are_used_and_no_call_is_repeated():
    servers = [Distant(work=0.002) for _ in range(3)]
    async with client_of(*servers) as client:
        await durations(client.get, 1)
        count_calls(servers)
        for each in servers:
            each.work = 0.7
        took = await durations(client.get, 25)
        counts = count_calls(servers)
        assert max(took) < 0.8 and sum(counts) == len(took) and min(counts) >= len(took) // 5


@pytest.mark.parametrize("lucky_races", [1, 2])
async def test_an_endpoint_that_keeps_up_by_luck_soon_races_again(lucky_races):
    slow, *_ = servers = [Distant(work=0.002) for _ in range(3)]
    async with client_of(*servers) as client:
        for _ in range(2):  # When the endpoint becomes slow a second time, the pauses between races are short again.
            slow.work = 0.002
            await durations(client.put, 15, pause=0.5)
            lucky_probes = slow.probes + lucky_races
            while slow.probes < lucky_probes:  # Calls are slow, but the probes between them are not.
                slow.work = 0.03
                await client.put("k")
                slow.work = 0.002
                await asyncio.sleep(0.1)
            slow.work = 0.03
            assert max(await durations(client.put, 2)) >= slow.work
            assert max(await durations(client.put, 1)) < slow.work


async def test_races_become_rare_while_calls_stay_slow_at_all_endpoints():
    servers = [Distant() for _ in range(3)]

    async def fast_and_slow_put(key):
        for work in (0.002, 0.1):
            for each in servers:
                each.work = work
            await client.put(key)

    async with client_of(*servers) as client:
        await durations(fast_and_slow_put, 5)
        earlier = servers[0].probes
        await durations(fast_and_slow_put, 20)
        assert 4 <= servers[0].probes - earlier <= 5


async def test_a_read_leaves_a_silent_endpoint_long_before_its_timeout():
    servers = [Distant(work=0.002) for _ in range(3)]
    async with client_of(*servers, timeout=30) as client:
        await durations(client.get, 1)
        servers[0].silent = True
        took = sorted(await durations(client.get, 5))
        assert 0.25 < took[-1] < 1 and took[-2] < 0.1


async def test_a_repeated_attempt_leaves_a_silent_endpoint_too():
    servers = [Distant(work=0.002) for _ in range(3)]
    async with client_of(*servers, timeout=30) as client:
        await durations(client.get, 1)
        while count_calls(servers) != [0, 0, 1]:  # Then the first endpoint is next.
            await client.get("k")
        servers[0].range, servers[1].silent = fails(Status.UNAVAILABLE, "etcdserver: no leader"), True
        [took] = await durations(client.get, 0.01)
        assert count_calls(servers) == [1, 1, 1] and took < 0.6


async def test_a_write_stays_at_a_silent_endpoint_but_later_ones_go_elsewhere():
    servers = [Distant(work=0.002) for _ in range(3)]
    async with client_of(*servers) as client:
        await durations(client.put, 1)
        count_calls(servers)
        servers[0].silent = True
        took = sorted(await durations(client.put, 15))
        assert took[-1] >= 5 and took[-2] < 0.1 and sum(count_calls(servers)) == len(took)


async def test_an_endpoint_that_stalls_again_and_again_is_not_trusted_between_its_stalls():
    async def stall():
        while True:
            servers[0].silent = True
            await asyncio.sleep(3)
            servers[0].speak()
            await asyncio.sleep(2)

    servers = [Distant(work=0.002) for _ in range(3)]
    async with client_of(*servers) as client:
        await durations(client.put, 1)
        stalling = asyncio.create_task(stall())
        took = await durations(client.put, 25, pause=0.25)
        stalling.cancel()
        await asyncio.wait([stalling])
        assert sum(each > 1 for each in took) == 1


async def test_a_watch_stays_at_an_idle_endpoint_and_leaves_a_silent_one():
    servers, clock = [Watching() for _ in range(3)], asyncio.get_running_loop().time
    async with client_of(*servers) as client, client.watch("k") as changes:
        reading = asyncio.create_task(anext(changes))
        await asyncio.sleep(10)
        (chosen,) = [each for each in servers for _ in each.watches]
        assert not any(each.probes for each in servers)
        chosen.silent, began = True, clock()
        assert (await reading).revision == 8 and clock() - began < 2.5


@pytest.mark.parametrize("endpoints", [1, 3])
@pytest.mark.parametrize("work", [1.0, 3.0])
async def test_a_late_renewal_counts(endpoints, work):
    async with client_of(*[Distant(work=work) for _ in range(endpoints)]) as client, client.lease(5) as held:
        assert not await held.lost.wait(30)


async def test_a_lease_survives_two_silent_endpoints():
    servers = [Distant(work=0.002) for _ in range(3)]
    async with client_of(*servers) as client, client.lease(5) as held:
        await durations(client.put, 1)
        servers[0].silent = servers[1].silent = True
        assert not await held.lost.wait(30)


async def test_a_lease_is_lost_if_renewals_take_longer_than_it_lasts():
    async with client_of(Distant(work=4.5)) as client, client.lease(5) as held:
        assert await held.lost.wait(5.1)
