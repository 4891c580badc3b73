"""Transactions on a real cluster are executed once, even if connections, replies and members fail."""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, suppress
from random import Random
from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, Client
from ostraka.errors import OutcomeUnknown, Unavailable
from ostraka.harness.cluster import Cluster, MemberProcess
from ostraka.harness.proxies import Proxied
from tests.client.conftest import FAST
from tests.client.proxy import Proxy
from tests.conftest import CONSENSUS
from tests.timeouts import DURING_FAULTS, WHILE_STARTING

WORKERS = 6
MIN_LOST_ANSWERS = 20  # The test continues until the proxies have lost this number of replies.

pytestmark = [
    pytest.mark.slow,
    pytest.mark.real("proxies with a thread and sockets of their own"),
    pytest.mark.skipif(CONSENSUS == "pbft", reason="three PBFT members survive no fault"),
    pytest.mark.parametrize("keyspace", ["bank", "default"]),
]


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Proxied]:
    """A running cluster with three members, and a keyspace whose accounts are in two groups."""
    with Proxied(tmp_path_factory.mktemp("three") / "cluster", 3, CONSENSUS, FAST) as cluster:
        cluster.start()
        with Client(cluster.endpoints, timeout=WHILE_STARTING) as client:
            request = etcd.KeyspaceCreateRequest(name="bank", sharded=True, splits=[b"worker/3"])
            while not client.call("/ostraka.v1.Keyspaces/List", etcd.KeyspaceListRequest()).keyspaces:
                with suppress(OutcomeUnknown):  # With the short election timeout, a stall can change the leader.
                    client.call("/ostraka.v1.Keyspaces/Create", request)
        yield cluster


@pytest.fixture
def three(running: Proxied, keyspace: str) -> Proxied:
    """The cluster, with all its members ready, and without the accounts of earlier tests."""
    running.await_ready()
    with Client(running.endpoints, keyspace=keyspace, timeout=DURING_FAULTS) as client, client.session() as session:
        session.delete("\0", "\0")
    return running


async def earn(client: AsyncClient, account: str, times: int) -> None:
    """Move money from the bank to an account, 1 at a time. Repeat what was certainly not executed."""

    @client.transactional
    async def move(t: Any) -> None:
        for name, change in (("bank", -1), (account, 1)):
            pair = await t.get(name)
            await t.put(name, str(int(pair.value if pair else 0) + change))

    while times:
        try:
            await move()
            times -= 1
        except Unavailable:  # All connections were closed at the same time, before anything was sent.
            await asyncio.sleep(0.1)


async def balances(cluster: Cluster, keyspace: str) -> dict[str, int]:
    """The money on each account."""
    async with AsyncClient(cluster.endpoints, keyspace=keyspace, timeout=DURING_FAULTS) as client:
        return {pair.key.decode(): int(pair.value) for pair in (await client.get_prefix("")).kvs}


async def test_lost_replies_cause_no_lost_or_doubled_transfer(three: Cluster, keyspace: str) -> None:
    rng, total = Random(1), 0
    async with AsyncExitStack() as stack:
        proxies = [await stack.enter_async_context(Proxy(endpoint, rng, 15)) for endpoint in three.endpoints]
        endpoints = [proxy.endpoint for proxy in proxies]
        client = await stack.enter_async_context(AsyncClient(endpoints, keyspace=keyspace, timeout=DURING_FAULTS))
        while sum(proxy.lost_answers for proxy in proxies) < MIN_LOST_ANSWERS:
            await asyncio.gather(*(earn(client, f"worker/{number}", 5) for number in range(WORKERS)))
            total += 5
    expected = {f"worker/{number}": total for number in range(WORKERS)}
    assert await balances(three, keyspace) == {"bank": -total * WORKERS, **expected}


def kill(cluster: Proxied, node: MemberProcess) -> None:
    node.kill()
    cluster.launch(node)


def pause(cluster: Proxied, node: MemberProcess) -> None:
    node.signal(signal.SIGSTOP)
    time.sleep(2)
    node.signal(signal.SIGCONT)


def cut_off(cluster: Proxied, node: MemberProcess) -> None:
    cluster.partition([node])
    time.sleep(2)
    cluster.mend()


@pytest.mark.parametrize("fail", [kill, pause, cut_off])
async def test_a_failed_member_causes_no_lost_or_doubled_transfer(
    three: Proxied, keyspace: str, fail: Callable[[Proxied, MemberProcess], None]
) -> None:
    """The member leads one of the groups, and coordinates a third of the transactions."""
    accounts = [f"{fail.__name__}/{number}" for number in range(WORKERS)]
    async with AsyncClient(three.endpoints, keyspace=keyspace, timeout=DURING_FAULTS) as client:
        earning = [asyncio.create_task(earn(client, account, 20)) for account in accounts]
        await earn(client, f"{fail.__name__}/first", 1)
        await asyncio.to_thread(fail, three, three.nodes[0])
        await asyncio.gather(*earning)
    after = await balances(three, keyspace)
    assert [after[account] for account in accounts] == [20] * WORKERS
    assert sum(after.values()) == 0


async def test_a_transaction_succeeds_although_others_always_change_what_it_reads(
    three: Cluster, keyspace: str
) -> None:
    async with AsyncClient(three.endpoints, keyspace=keyspace, timeout=DURING_FAULTS) as client:

        async def write(key: str) -> None:
            while not is_over:  # A cancelled put could arrive in the next test.
                await client.put(key)

        @client.transactional
        async def count(t: Any) -> None:
            await t.put("keys", str((await t.get_prefix("busy/")).count))

        is_over = False
        writers = [asyncio.create_task(write(f"busy/{number}")) for number in range(WORKERS)]
        for _ in range(3):
            await count()
        is_over = True
        await asyncio.wait(writers)
