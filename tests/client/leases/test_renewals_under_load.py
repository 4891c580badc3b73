"""A client's own calls never starve its renewals. Time is virtual."""

import asyncio
import time
from contextlib import AsyncExitStack, closing, suppress

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient
from ostraka.client.connections.channel import Channel
from ostraka.client.lease import GRANT, KEEP_ALIVE, REVOKE
from ostraka.errors import OutcomeUnknown
from ostraka.transport.http2.connection import CONNECTION_WINDOW
from ostraka.transport.http2.server import MAX_STREAMS
from ostraka.transport.http2.stream import STREAM_WINDOW
from tests.client.connections.distant import Distant
from tests.client.scripted import Server, each_message, put_done
from tests.timeouts import NEVER_REACHED
from tests.virtual.cluster import virtual_cluster
from tests.virtual.system.world import OWN_ADDRESS

RATE = 4_000_000  # Bytes per second, in each direction.


async def large_puts(client):
    value = bytes(100_000)
    await asyncio.gather(*(client.put("large", value) for _ in range(800)))


async def many_scans(client):
    async def scan():
        assert [len(pair.value) async for pair in client.scan(prefix="large")] == [50_000]

    await client.put("large", bytes(50_000))
    await asyncio.gather(*(scan() for _ in range(2500)))


@pytest.mark.slow
@pytest.mark.parametrize("work", [large_puts, many_scans])
def test_a_lock_outlives_the_calls_of_its_client_on_a_slow_link(tmp_path, work):
    async def run():
        async with AsyncClient(cluster.endpoints, timeout=NEVER_REACHED) as client, client.lock("migration") as lock:
            began = time.monotonic()
            await work(client)
            assert time.monotonic() - began > 15
            assert not lock.lost.is_set(), lock.lost.reason
            assert await client.get(lock.key)

    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1)
        links, address = cluster.platform.world.network.links, cluster.nodes[0].address
        links[OWN_ADDRESS, address].rate = links[address, OWN_ADDRESS].rate = RATE
        asyncio.run(run())


async def one_put(client):
    await client.put("large", bytes(300_000))


async def one_get(client):
    await client.get("large")


async def abandoned_put(client):
    with pytest.raises(OutcomeUnknown):
        await client.put("large", bytes(300_000), timeout=0.5)
    await asyncio.sleep(8)


class SlowProxy:
    """Accepts any amount of data, and passes it on at a rate for each connection. A virtual link has one for all."""

    def __init__(self, endpoint):
        self.target = endpoint.rsplit(":", 1)
        self.rate = float("inf")  # Bytes per second.

    async def serve(self, reader, writer):
        server_reader, server_writer = await asyncio.open_connection(*self.target, limit=1 << 24)
        with suppress(asyncio.CancelledError, OSError), closing(writer), closing(server_writer):
            await asyncio.gather(self.relay(reader, server_writer), self.relay(server_reader, writer))

    async def relay(self, reader, writer):
        while data := await reader.read(4000):
            await asyncio.sleep(len(data) / self.rate)
            writer.write(data)
        writer.close()


@pytest.mark.medium
@pytest.mark.parametrize("work", [one_put, one_get, abandoned_put])
def test_a_lease_outlives_one_message_that_takes_longer_than_its_ttl(tmp_path, work):
    async def run():
        proxy = SlowProxy(cluster.endpoints[0])
        server = await asyncio.start_server(proxy.serve, "127.0.0.1", 2379, limit=1 << 24)
        async with server, AsyncClient("127.0.0.1:2379", timeout=NEVER_REACHED) as client:
            await client.put("large", bytes(300_000))
            await asyncio.sleep(6)
            async with client.lease(5) as held:
                proxy.rate = 40_000
                began = time.monotonic()
                await work(client)
                assert time.monotonic() - began > 7
                assert not held.lost.is_set(), held.lost.reason

    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1)
        asyncio.run(run())


@pytest.mark.medium
def test_a_lease_outlives_unread_watches_that_fill_the_window(tmp_path):
    async def run():
        async with AsyncClient(cluster.endpoints) as writer, AsyncExitStack() as stack:
            client = await stack.enter_async_context(AsyncClient(cluster.endpoints))
            held = await stack.enter_async_context(client.lease(5))
            for _ in range(2 * CONNECTION_WINDOW // STREAM_WINDOW):
                await stack.enter_async_context(client.watch("large"))
            for _ in range(6):
                await writer.put("large", bytes(500_000))
            await asyncio.sleep(1)
            assert client._calls.endpoints.each[0].channel.http2.is_full()
            assert not await held.lost.wait(10), held.lost.reason

    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1)
        asyncio.run(run())


async def finished_put(client):
    await client.put("large", bytes(70_000))


async def answer_after_an_abandoned_put(client):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(client.put("large", bytes(70_000)), 0.0003)
    await client.get("small")


@pytest.mark.slow
@pytest.mark.parametrize("work", [one_get, finished_put, answer_after_an_abandoned_put])
def test_an_outage_adds_no_connections_to_a_fleet(tmp_path, monkeypatch, work):
    connections = []
    connection_made = Channel.connection_made

    def count(channel, transport):
        connections.append(channel)
        connection_made(channel, transport)

    async def run():
        async with AsyncExitStack() as stack:
            fleet = [await stack.enter_async_context(AsyncClient(cluster.endpoints)) for _ in range(5)]
            await fleet[0].put("large", bytes(70_000))
            leases = [await stack.enter_async_context(client.lease(15)) for client in fleet]
            await asyncio.sleep(2.5)
            for client in fleet:
                await work(client)
            before = len(connections)
            for node in followers:
                node.pause()
            puts = asyncio.gather(*(client.put("small", "1", timeout=NEVER_REACHED) for client in fleet))
            await asyncio.sleep(7)
            for node in followers:
                node.resume()
            await asyncio.gather(puts, return_exceptions=True)
            await asyncio.sleep(8)
            assert not any(held.lost.is_set() for held in leases)
            assert len(connections) == before == 3 * len(fleet)

    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(3)
        followers = [node for node in cluster.nodes if node is not cluster.leader()]
        monkeypatch.setattr(Channel, "connection_made", count)
        asyncio.run(run())


def with_login_and_keyspace(cluster):
    cluster.found(3)
    cluster.run("keyspace", "create", "orders", "--sharded")
    cluster.run("user", "add", "root:secret")
    cluster.run("user", "grant-role", "root", "root")
    cluster.run("auth", "enable")
    return {"user": "root", "password": "secret", "keyspace": "orders"}


def with_pbft(cluster):
    keys = cluster.directory / "keys"
    members = [cluster.add("--consensus=pbft", f"--cluster-keys={keys}/cluster.pub") for _ in range(4)]
    cluster.run("keys", "init", keys, *members)
    initial = ",".join(f"{each}={each.peer_url}" for each in members)
    for each in members:
        each.flags += [f"--node-key={keys}/{each}.key", f"--initial-cluster={initial}"]
    cluster.start()
    return {"cluster_keys": keys / "cluster.pub"}


@pytest.mark.slow
@pytest.mark.parametrize("found", [with_login_and_keyspace, with_pbft])
def test_a_lock_outlives_connections_that_take_no_more_data(tmp_path, found):
    async def run():
        async with AsyncClient(cluster.endpoints, **options) as client, client.lock("migration", ttl=3) as lock:
            await asyncio.sleep(0.5)
            channels = [each.channel for each in client._calls.endpoints.each]
            for each in channels:
                each.pause_writing()
            assert not await lock.lost.wait(8), lock.lost.reason
            for each in channels:
                each.resume_writing()
            assert await client.get(lock.key)

    with virtual_cluster(tmp_path) as cluster:
        options = found(cluster)
        asyncio.run(run())


@pytest.mark.medium
async def test_a_lease_gets_second_connections_only_while_other_calls_hold_all_streams():
    def connections():
        return len(one.connections), len(other.connections)

    async with (
        Distant() as one,
        Distant() as other,
        AsyncClient([one.endpoint, other.endpoint], timeout=NEVER_REACHED) as client,
        client.lease(5) as held,
    ):
        assert not await held.lost.wait(6)
        assert connections() == (1, 1)
        one.put = other.put = None
        puts = asyncio.gather(*(client.put("k") for _ in range(2 * MAX_STREAMS)), return_exceptions=True)
        assert not await held.lost.wait(19)
        assert connections() == (2, 2)
        puts.cancel()
        await asyncio.wait([puts])
        assert not await held.lost.wait(10)
        assert connections() == (1, 1)


async def test_a_slow_server_gets_no_second_connection_from_an_idle_client():
    async with Distant(work=2) as server, AsyncClient([server.endpoint]) as client, client.lease(5) as held:
        server.probe = lambda call, message: call.reply(b"")
        for _ in range(10):
            assert not await held.lost.wait(1)
            assert len(server.connections) == 1


async def test_closing_the_client_closes_its_second_connection():
    async with Distant(work=2) as server:
        server.probe = lambda call, message: call.reply(b"")
        async with AsyncClient([server.endpoint]) as client:
            held = await client.lease(5).__aenter__()
            server.put = None
            put = asyncio.create_task(client.put("k", bytes(100_000)))
            assert not await held.lost.wait(3)
            assert len(server.connections) == 2
            put.cancel()
        await asyncio.sleep(0.1)
        assert not server.connections


class Limited(Server):
    """A server that answers this many renewals in a second, in order."""

    LEASE = etcd.LeaseKeepAliveResponse(TTL=5).SerializeToString()

    def __init__(self, rate):
        super().__init__(put=put_done)
        self.rate, self.busy_until = rate, 0.0
        self.router.stream(KEEP_ALIVE, each_message(self.renew))
        for path in (GRANT, REVOKE):
            self.router.unary(path, lambda call, message: call.reply(self.LEASE))

    def renew(self, call, message):
        loop = asyncio.get_running_loop()
        self.busy_until = max(self.busy_until, loop.time()) + 1 / self.rate
        loop.call_at(self.busy_until, self.answer, call)

    def answer(self, call):
        call.reply(self.LEASE)
        for connection in self.connections:
            connection.flush()


async def test_a_busy_client_does_not_flood_a_server_with_renewals_after_a_pause():
    async with Limited(rate=30) as server, AsyncClient([server.endpoint]) as client:
        leases = [await client.lease(5).__aenter__() for _ in range(30)]
        server.put = None
        put = asyncio.create_task(client.put("k", bytes(100_000), timeout=NEVER_REACHED))
        await asyncio.sleep(1)
        server.busy_until = asyncio.get_running_loop().time() + 1.5
        await asyncio.sleep(8)
        assert len(server.connections) == 2
        put.cancel()
        assert not any(each.lost.is_set() for each in leases)
