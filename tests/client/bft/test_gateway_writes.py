"""A plain Python client behind the gateway: its writes share signatures, and none replaces a later one."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient
from ostraka.client.bft.gateway import Gateway
from ostraka.client.bft.replies import Replies
from ostraka.client.kv import PUT
from ostraka.errors import OutcomeUnknown
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        member = cluster.add("--consensus=pbft", f"--cluster-keys={tmp_path}/keys/cluster.pub")
        cluster.run("keys", "init", tmp_path / "keys", member)
        member.flags.append(f"--node-key={tmp_path}/keys/{member}.key")
        member.flags.append(f"--initial-cluster={member}={member.peer_url}")
        cluster.start()
        yield cluster


@asynccontextmanager
async def gateways(cluster, count=1):
    """The endpoints of gateways with the same user key."""
    keys = cluster.directory / "keys"
    options = {"cluster_keys": keys / "cluster.pub", "user_key": keys / f"{cluster.nodes[0]}.key"}
    await asyncio.sleep(3)  # The member raises the command version.
    async with AsyncExitStack() as stack:
        endpoints = []
        for _ in range(count):
            verifying = await stack.enter_async_context(AsyncClient(cluster.endpoints, **options))
            listener = await stack.enter_async_context(await Gateway(verifying._calls).serve("127.0.0.1", 0))
            endpoints.append(f"127.0.0.1:{listener.sockets[0].getsockname()[1]}")
        yield endpoints


@pytest.fixture
def signed(monkeypatch):
    """All signed requests. One that contains "old" reaches the member only with `deliver_old`."""

    async def record(replies, request, deadline):
        is_held = b"old" in request.payload and deadline is not None
        requests.append((replies, request))
        if is_held:
            await asyncio.sleep(1)
            raise OutcomeUnknown("no reply")
        return await agreed(replies, request, deadline or asyncio.get_running_loop().time() + 5)

    requests, agreed = [], Replies.agreed
    monkeypatch.setattr(Replies, "agreed", record)
    return requests


async def deliver_old(signed):
    replies, request = next(each for each in reversed(signed) if b"old" in each[1].payload)
    await replies.agreed(request, None)


def test_concurrent_puts_share_a_signature(cluster, signed):
    async def program():
        async with gateways(cluster) as endpoints, AsyncClient(endpoints) as client:
            await asyncio.gather(*(client.put(f"k{number}", "burst") for number in range(50)))
            assert len((await client.get_prefix("k")).kvs) == 50

    asyncio.run(program())
    assert sum(b"burst" in request.payload for _, request in signed) <= 2  # The first may go alone.


@pytest.mark.parametrize("count", [1, 2])
def test_a_cancelled_write_does_not_replace_a_later_one(cluster, signed, count):
    async def program():
        async with gateways(cluster, count) as endpoints, AsyncClient(endpoints) as client, client.session() as session:
            await client.put("k")
            for old, new in [(client, client), (client, session), (session, client)]:
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(old.put("k", "old"), 0.1)
                await new.put("k", "new")
                await deliver_old(signed)
                assert (await client.get("k")).value == b"new", (old, new)

    asyncio.run(program())


@pytest.mark.parametrize("count", [1, 2])
def test_a_command_leaves_no_session_of_its_own(cluster, signed, count):
    async def program():
        async with gateways(cluster, count) as endpoints:
            for _ in range(4):
                async with AsyncClient(endpoints) as client:
                    await client._write_last(PUT, etcd.PutRequest(key=b"k"), None)

    asyncio.run(program())
    assert 0 < len({request.client for _, request in signed} - {0}) <= count
    assert sum(not request.client for _, request in signed) <= count, "each gateway opens only its own session"
