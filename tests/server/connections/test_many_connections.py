"""Many programs are served, and one that leaks connections locks nobody out."""

import sys

import pytest

from ostraka.api import etcd
from ostraka.server.basics.resources import connections_allowed, memory_bytes
from ostraka.server.connections.eviction import MAX_SWAPS_PER_TICK, ConnectionTable, Use
from tests.server.ports import STATUS, a_port

WATCH = b'{"create_request": {"key": "aw=="}}'


async def watch_over_http(port):
    reader, writer = await port.open()
    writer.write(b"POST /v3/watch HTTP/1.1\r\nhost: localhost\r\ncontent-length: %d\r\n\r\n%b" % (len(WATCH), WATCH))
    assert b"200" in await reader.readline()


async def call_over_grpc(port):
    client = await port.grpc()
    await client.answered(client.send(STATUS, etcd.StatusRequest()))
    return client


async def call_over_http(port):
    reader, writer = await port.open()
    writer.write(b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n")
    await reader.readuntil(b"etcdcluster")


@pytest.mark.medium
async def test_hundreds_of_watches_over_http_leave_room_for_other_requests():
    async with a_port(max_connections=1000) as port:
        for _ in range(300):
            await watch_over_http(port)
        assert (await port.http("GET /livez"))[0] == 200
    assert not port.listener.table.counts()


@pytest.mark.skipif(sys.platform != "linux", reason="it needs a second loopback address")
@pytest.mark.parametrize("leak", [call_over_grpc, call_over_http, watch_over_http])
@pytest.mark.real("connections from several addresses of the loopback")
async def test_an_address_that_leaks_connections_locks_nobody_out(leak):
    async with a_port(max_connections=10) as port:
        first = await call_over_grpc(port)
        port.source = "127.0.0.9"
        for _ in range(9):
            await leak(port)
        port.source = "127.0.0.1"
        await call_over_grpc(port)
        assert port.listener.table.counts() == {"127.0.0.1": 2, "127.0.0.9": 8}
        assert (await port.http("GET /livez"))[0] == 200
        await first.answered(first.send(STATUS, etcd.StatusRequest()))


async def test_ticks_skip_quiet_connections():
    async with a_port() as port:
        await call_over_grpc(port)
        port.skip_ticks(50)
        assert port.listener.grpc and not port.listener.active


class Connection:
    def __init__(self, table, address, use):
        self.use, self.is_open = lambda: use, True
        table.add(self, address)

    def abort(self):
        self.is_open = False


@pytest.mark.parametrize(
    ("others", "own", "closed"),
    [
        ([Use.BUSY, Use.RECENT, Use.BUSY], [Use.RECENT], [1]),
        ([Use.BUSY, Use.BUSY], [Use.BUSY], []),
        ([Use.BUSY, Use.BUSY, Use.BUSY], [Use.IDLE], [3]),
        ([Use.SILENT], [Use.BUSY, Use.RECENT], []),
        ([], [Use.BUSY, Use.IDLE, Use.UNUSED], [2]),
        ([Use.IDLE], [], [0]),
    ],
)
def test_the_least_used_connection_goes_and_never_that_of_a_smaller_address(others, own, closed):
    table = ConnectionTable(0)
    made = [Connection(table, address, use) for address, uses in (("b", others), ("a", own)) for use in uses]
    assert table.free_slot("a") == bool(closed)
    assert [place for place, each in enumerate(made) if not each.is_open] == closed


def test_reconnecting_clients_replace_each_other_slowly_but_probes_get_in():
    table = ConnectionTable(0)
    for _ in range(100):
        Connection(table, "a", Use.UNUSED)
    assert sum(table.free_slot("a") for _ in range(50)) == MAX_SWAPS_PER_TICK
    assert table.free_slot("b") and table.free_slot("a", is_urgent=True)
    table.tick()
    assert table.free_slot("a")


def test_the_limit_follows_open_files_and_memory(tmp_path):
    (tmp_path / "memory.max").write_text(str(1 << 28))
    assert connections_allowed(65_536, memory_bytes(tmp_path)) == 4096
    assert 10_000 < connections_allowed(65_536, 1 << 30) < connections_allowed(65_536, 1 << 32)
    assert 2 * connections_allowed(65_536, 1 << 40, forwards=True) < 65_536
    assert connections_allowed(1024, 1 << 40) == 512
