"""A client has learned to avoid its distant endpoints, and then only watches. Then the near ones can't serve."""

import asyncio
import threading
import time
from contextlib import AsyncExitStack

import pytest

from ostraka.client import AsyncClient
from ostraka.transport.http2 import Status
from tests.client.connections.distant import Watching
from tests.virtual.cluster import virtual_cluster
from tests.virtual.system.world import OWN_ADDRESS

NO_LEADER = Status.UNAVAILABLE, "etcdserver: no leader"
OVERLOADED = Status.RESOURCE_EXHAUSTED, "etcdserver: too many requests"
MAX_DELAY = 10  # Virtual seconds.


class Failing(Watching):
    """With a `refusal`, it ends each watch. It still passes probes, as a member that lacks only one range would."""

    refusal = None
    confirms = False  # True: it creates the watch first.

    def on_message(self, message):
        if self.refusal is None:
            super().on_message(message)
            return
        if self.confirms:
            super().on_message(b"")
        asyncio.get_running_loop().call_later(0.01, self.end, self.watches[-1])

    def end(self, watch):
        watch.fail(*self.refusal)
        for connection in self.connections:
            connection.flush()


@pytest.mark.parametrize(
    ("near_count", "refusal", "confirms"),
    [(1, NO_LEADER, False), (2, NO_LEADER, False), (2, NO_LEADER, True), (1, OVERLOADED, False)],
)
async def test_a_watch_leaves_near_endpoints_that_fail(near_count, refusal, confirms):
    near, distant = [Failing() for _ in range(near_count)], Watching()
    distant.round_trip = 0.04
    async with AsyncExitStack() as stack:
        endpoints = [(await stack.enter_async_context(server)).endpoint for server in (*near, distant)]
        client = await stack.enter_async_context(AsyncClient(endpoints))
        for _ in range(20):
            await client.get("k")
            await asyncio.sleep(0.1)
        watch = await stack.enter_async_context(client.watch("k"))
        assert [endpoint.is_avoided for endpoint in client._calls.endpoints.each] == [False] * near_count + [True]

        for server in near:
            server.refusal, server.confirms = refusal, confirms
            for stream in server.watches:
                server.end(stream)
        assert (await asyncio.wait_for(anext(watch), MAX_DELAY)).revision == 8


@pytest.mark.medium
def test_a_watch_leaves_a_near_member_that_is_cut_off_from_its_peers(tmp_path):
    with virtual_cluster(tmp_path) as cluster:
        near, *others = cluster.found(3)
        for node in others:
            cluster.platform.world.network.links[OWN_ADDRESS, node.address].delay = 0.04
        client = cluster.client()
        for _ in range(20):
            client.get("k")
            time.sleep(0.1)
        with client.watch("k") as watch:
            time.sleep(8)  # The pause between two probe rounds grows, so none is due during the fault.
            assert [endpoint.is_avoided for endpoint in client._wrapped._calls.endpoints.each] == [False, True, True]
            cluster.isolate(near)
            cluster.client(cluster.leader(*others)).put("k", "1")
            limit = threading.Timer(MAX_DELAY, watch.close)
            limit.start()
            event = next(watch, None)
            limit.cancel()
            assert event is not None and event.value == b"1"
