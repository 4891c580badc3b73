"""Bursts of writes in sessions, on whole clusters in virtual time: their timeouts, and their outcomes after faults."""

import asyncio
import time
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass
from random import Random

import pytest

from ostraka.client import AsyncClient
from ostraka.client.session import REQUEST_WINDOW
from ostraka.errors import NotExecuted, OutcomeUnknown
from tests.seeds import share
from tests.virtual.cluster import virtual_cluster
from tests.virtual.system.world import OWN_ADDRESS

pytestmark = pytest.mark.medium
KINDS = ("insert", "commit", "session", "put")


@dataclass
class Row:
    id: int
    text: str = ""


@asynccontextmanager
async def writer(cluster, kind, timeout):
    """A function that makes one write of this kind with a number. It has been used with -2 and -1."""
    async with AsyncClient(cluster.endpoints, timeout=timeout) as client:
        rows, session = client.collection("rows", Row, key="id"), client.session()

        async def write(number, text=""):
            if kind == "insert":
                await rows.insert(Row(number, text))
            elif kind == "commit":
                async with client.transaction() as t:
                    await t.put(f"key/{number}", text)
            else:
                await (session if kind == "session" else client).put(f"key/{number}", text)

        await write(-2)
        await write(-1)  # From now on, an insert is a single request.
        yield write


def versions(cluster, kind):
    """For each number of a burst: how often its write was executed."""
    client = cluster.client()
    if kind == "insert":
        found = {row.id: 1 for row in client.collection("rows", Row, key="id").scan()}
    else:
        found = {int(pair.key[4:]): pair.version for pair in client.get_prefix("key/", keys_only=True).kvs}
    assert found.pop(-2) == found.pop(-1) == 1
    return Counter(found)


@pytest.mark.parametrize("kind", KINDS)
def test_a_burst_at_a_suspended_member_ends_after_one_timeout(tmp_path, kind):
    async def run():
        async with writer(cluster, kind, timeout=1) as write:
            node.pause()
            began = time.monotonic()
            errors = await asyncio.gather(*map(write, range(1200)), return_exceptions=True)
            assert time.monotonic() - began < 1.1
            node.resume()
            await asyncio.sleep(2)
            return errors

    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1)
        [node] = cluster.nodes
        errors = asyncio.run(run())
        unknown = {number for number, error in enumerate(errors) if not isinstance(error, NotExecuted)}
        assert all(isinstance(errors[number], OutcomeUnknown) for number in unknown)
        assert len(unknown) == REQUEST_WINDOW
        assert set(versions(cluster, kind)) <= unknown


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["insert", "commit", "session"])
def test_a_burst_on_a_slow_link_takes_many_timeouts_and_succeeds(tmp_path, kind):
    async def run():
        async with writer(cluster, kind, timeout=1) as write:
            cluster.platform.world.network.links[OWN_ADDRESS, cluster.nodes[0].address].rate = 200_000
            began = time.monotonic()
            await asyncio.gather(*(write(number, "x" * 500) for number in range(1000)))
            assert time.monotonic() - began > 3

    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1)
        asyncio.run(run())
        assert versions(cluster, kind) == Counter(range(1000))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(share(3)))
@pytest.mark.parametrize("kind", KINDS)
def test_lost_replies_a_failover_and_cancellations_lose_and_double_no_write(tmp_path, kind, seed):
    async def run():
        async with writer(cluster, kind, timeout=10) as write:
            for node in cluster.nodes:
                links[OWN_ADDRESS, node.address].delay = 0.02
            writes = [asyncio.create_task(write(number)) for number in range(1200)]
            for fault in rng.sample([lose_replies, leader.kill, lambda: cancel_some(writes)], 3):
                await asyncio.sleep(rng.uniform(0.005, 0.015))
                assert not all(each.done() for each in writes)
                fault()
            return await asyncio.gather(*writes, return_exceptions=True)

    def lose_replies():
        follower = next(each for each in cluster.nodes if each is not leader)
        links[follower.address, OWN_ADDRESS].is_cut = True

    def cancel_some(writes):
        for each in rng.sample(writes, 200):
            each.cancel()

    rng = Random(f"{kind} {seed}")
    with virtual_cluster(tmp_path, seed) as cluster:
        cluster.found(3)
        leader, links = cluster.leader(), cluster.platform.world.network.links
        results = asyncio.run(run())
        for link in links.values():
            link.is_cut = False
        executed = versions(cluster, kind)
    assert set(map(type, results)) == {type(None), asyncio.CancelledError}
    assert all(executed[number] == 1 for number, result in enumerate(results) if result is None)
    assert set(executed.values()) == {1}
