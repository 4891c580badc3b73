"""The client port with real sockets and a scripted group."""

from __future__ import annotations

import asyncio
import gc
import json
import socket
from types import SimpleNamespace

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient
from ostraka.errors import NotLeader, StorageError
from ostraka.server.connections.detector import FIRST_BYTES_TICKS
from ostraka.server.connections.grpc_protocol import GrpcProtocol
from ostraka.server.rpc.admission import large_requests
from ostraka.transport.http2 import PREFACE, Status
from ostraka.transport.http2.client import ClientConnection, Outcome
from ostraka.transport.http2.server import ServerCall, ServerConnection
from ostraka.transport.http2.stream import HALF_CLOSED_REMOTE
from tests.server.ports import LARGE_PUT, PUT, RANGE, STATUS, Grpc, Port, a_port
from tests.server.scripted import LEADER_TIMEOUT, ME

pytestmark = pytest.mark.real("the kernel's sockets and buffers")


async def test_the_python_client_reaches_a_unix_socket(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with a_port(host="unix://localhost:2379"), AsyncClient(["unix://localhost:2379"]) as client:
        assert (await client.status()).leader == ME


@pytest.mark.parametrize("host", ["127.0.0.1", "unix://client.sock"])
async def test_one_port_speaks_both_protocols(host, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with a_port(host=host) as port:
        client = await port.grpc()
        outcomes = client.send(STATUS, etcd.StatusRequest())
        await client.answered(outcomes)
        assert etcd.StatusResponse.FromString(outcomes[0].body).leader == ME
        status, headers, body = await port.http("GET /version")
        assert (status, headers["content-type"], body) == (
            200,
            "application/json",
            '{"etcdserver":"3.6.11","etcdcluster":"3.6.0","storage":"3.6.0"}',
        )


async def test_the_first_bytes_may_arrive_one_by_one():
    async with a_port() as port:
        reader, writer = await port.open()
        client = ClientConnection("x", lambda: None, 0)
        outcomes: list[Outcome] = []
        client.unary(STATUS, b"", outcomes.append, 0)
        for byte in client.take():
            writer.write(bytes([byte]))
            await writer.drain()
            await asyncio.sleep(0)
        grpc = Grpc(reader, writer)
        grpc.http2 = client
        await grpc.answered(outcomes)
        assert outcomes[0].status == 0


@pytest.mark.parametrize(
    "start", [b"P", b"PR", b"PRI * HTTP/1.1\r\n\r\n", b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\n\r\n"]
)
async def test_a_request_that_resembles_the_preface_is_http_1(start):
    async with a_port() as port:
        reader, writer = await port.open()
        writer.write(start)
        if len(start) < 3:
            writer.write(b"X")
        writer.write(b"\r\n\r\n")
        assert (await reader.readline()).startswith(b"HTTP/1.1 ")


async def test_a_silent_connection_is_closed():
    async with a_port() as port:
        reader, _ = await port.open()
        await port.until(lambda: port.listener.undecided)
        for silent in port.listener.undecided:
            port.listener.undecided[silent] = FIRST_BYTES_TICKS
        assert await reader.read() == b""


async def test_health_has_etcds_format():
    async with a_port() as port:
        asked = asyncio.create_task(port.http("GET /health"))
        await port.until(lambda: port.world.engine.reads)
        port.world.engine.decide()
        status, headers, body = await asked
        assert (status, body) == (200, '{"health":"true","reason":""}')
        assert headers["content-type"].startswith("text/plain")
        asked = asyncio.create_task(port.http("GET /health"))
        await port.until(lambda: port.world.engine.reads)
        port.world.engine.refuse(NotLeader("nobody"))
        assert await asked == (
            503,
            (await asked)[1],
            '{"health":"false","reason":"RANGE ERROR:etcdserver: no leader"}\n',
        )


async def test_without_a_leader_only_the_serializable_check_succeeds():
    async with a_port() as port:
        port.world.group.leader = 0
        status, _, body = await port.http("GET /health")
        assert (status, json.loads(body)) == (503, {"health": "false", "reason": "RAFT NO LEADER"})
        assert (await port.http("GET /health?serializable=true"))[::2] == (200, '{"health":"true","reason":""}')
        assert (await port.http("GET /livez"))[::2] == (200, "ok\n")


async def test_a_failed_disk_is_not_healthy():
    async with a_port() as port:
        port.world.host.failed = StorageError("sync failed")
        for path in ("/health", "/health?serializable=true", "/livez", "/readyz"):
            status, _, body = await port.http(f"GET {path}")
            assert status == 503 and "sync failed" in body


@pytest.mark.parametrize(
    ("request_", "status", "text"),
    [
        ("GET /nowhere", 404, "404 page not found"),
        ("POST /health", 405, "Method Not Allowed"),
        ("POST /v3/kv/put", 400, "etcdserver: key is not provided"),
        ("GET http://host:1/version", 200, "etcdserver"),
        ("GET HTTPS://host/version?a=b", 200, "etcdserver"),
        ("GET http://host", 404, "404 page not found"),
    ],
)
async def test_other_pages_are_answered(request_, status, text):
    async with a_port() as port:
        found, _, body = await port.http(request_)
        assert found == status and text in body


async def test_metrics_have_etcds_names():
    async with a_port() as port:
        port.world.host.metrics.observe_sync("wal.batch", 0.0003)
        port.world.host.metrics.observe_sync("table.flush", 0.5)
        client = await port.grpc()
        await client.answered(client.send(STATUS, etcd.StatusRequest()))
        for key in (b"a", b"b"):
            port.world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=key))
        port.world.decided("/etcdserverpb.KV/DeleteRange", etcd.DeleteRangeRequest(key=b"a", range_end=b"c"))
        port.world.call("/grpc.health.v1.Health/Watch", etcd.HealthCheckRequest())
        port.world.server.lost("gone")
        status, headers, body = await port.http("GET /metrics")
        assert status == 200 and headers["content-type"].startswith("text/plain")
        lines = body.splitlines()
        for line in (
            "etcd_server_has_leader 1",
            "etcd_server_is_leader 1",
            "etcd_mvcc_db_total_size_in_bytes 4096",
            'etcd_disk_wal_fsync_duration_seconds_bucket{le="0.0002"} 0',
            'etcd_disk_wal_fsync_duration_seconds_bucket{le="0.0004"} 1',
            'etcd_disk_wal_fsync_duration_seconds_bucket{le="+Inf"} 1',
            "etcd_disk_wal_fsync_duration_seconds_count 1",
            "etcd_disk_backend_commit_duration_seconds_sum 0.5",
            'grpc_server_started_total{grpc_method="Status",grpc_service="etcdserverpb.Maintenance",'
            'grpc_type="unary"} 1',
            'grpc_server_handled_total{grpc_code="Canceled",grpc_method="Watch",grpc_service="grpc.health.v1.Health",'
            'grpc_type="server_stream"} 1',
            'etcd_server_client_requests_total{client_api_version="unknown",type="stream"} 1',
            "etcd_mvcc_put_total 2",
            "etcd_mvcc_delete_total 2",
            "etcd_debugging_mvcc_events_total 4",
        ):
            assert line in lines, line
        for name in (
            "etcd_server_leader_changes_seen_total",
            "etcd_server_proposals_committed_total",
            "etcd_server_proposals_applied_total",
            "etcd_server_proposals_pending",
            "etcd_server_proposals_failed_total",
            "etcd_network_peer_sent_bytes_total",
            'ostraka_loop_lateness_seconds_bucket{le="+Inf"}',
            "etcd_network_client_grpc_received_bytes_total",
            "process_resident_memory_bytes",
            'grpc_server_handled_total{grpc_code="OK"',
        ):
            assert any(line.startswith(name) for line in lines), name


@pytest.mark.slow
async def test_a_slow_reader_gets_limited_memory():
    """A client requests 300 MiB and reads nothing. The server buffers little, and continues when the client reads."""
    async with a_port() as port:
        port.world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k", value=bytes(1 << 20)))
        client = await port.grpc()
        await client.answered(client.send(STATUS, etcd.StatusRequest()))
        [protocol] = port.listener.grpc
        ask = etcd.RangeRequest(key=b"k", serializable=True)
        outcomes = [client.send(RANGE, ask) for _ in range(300)]
        stats = port.world.member.stats_of(RANGE)
        await port.until(lambda: stats.started == 300 or not protocol.is_reading)
        connection = protocol.connection
        held = sum(map(len, connection.out)) + sum(stream.unsent for stream in connection.streams.values())
        assert held <= 2 << 20, f"{held} bytes wait for a client that does not read"
        for outcome in outcomes:
            await client.answered(outcome)
        assert {outcome[0].status for outcome in outcomes} == {Status.OK}
        assert protocol.is_reading


async def test_large_values_wait_for_one_another_and_none_is_refused(monkeypatch):
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 300_000)
    async with a_port() as port:
        client = await port.grpc()
        request = etcd.PutRequest(key=b"k", value=bytes(100_000)).SerializeToString()
        outcomes: list[Outcome] = []
        for _ in range(20):
            client.http2.unary("/etcdserverpb.KV/Put", request, outcomes.append, 0)
        client.writer.write(client.http2.take())
        answered = asyncio.create_task(client.answered(outcomes, 20))
        most = 0
        while not answered.done():
            await asyncio.sleep(0)
            most = max(most, len(port.world.engine.proposed))
            if most >= 3:
                port.world.engine.decide()
        assert most == 3
        assert {outcome.status for outcome in outcomes} == {Status.OK}


async def one_large_value_waits(port: Port) -> Grpc:
    """Send two large values. The second one waits for the first one."""
    client = await port.grpc()
    for _ in range(2):
        client.send(PUT, LARGE_PUT)
    await port.until(lambda: port.listener.grpc)
    [protocol] = port.listener.grpc
    await port.until(lambda: [call.state for call in protocol.connection.streams.values()] == [HALF_CLOSED_REMOTE] * 2)
    assert len(port.world.engine.proposed) == 1
    return client


async def test_small_requests_never_wait_for_large_ones(monkeypatch):
    """Some clients end each request with an empty frame, so that it comes in several frames."""
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 20_000)
    async with a_port() as port:
        for client in (await one_large_value_waits(port), await port.grpc()):
            outcomes: list[Outcome] = []
            call = client.http2.stream(STATUS, SimpleNamespace(on_message=[].append, on_end=outcomes.append), 0)
            call.send(b"")
            call.half_close()
            for _ in range(90):
                client.http2.unary(STATUS, b"", outcomes.append, 0)
            client.writer.write(client.http2.take())
            await client.answered(outcomes, 91)
        assert len(port.world.engine.proposed) == 1


async def test_a_large_request_in_small_parts_is_not_read_while_others_wait(monkeypatch):
    monkeypatch.setattr(large_requests, "MAX_WAITING_BYTES", 1)
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 20_000)
    async with a_port() as port:
        await one_large_value_waits(port)
        slow = await port.grpc()
        outcomes: list[Outcome] = []
        slow.http2.unary(PUT, LARGE_PUT.SerializeToString(), outcomes.append, 0)
        data = slow.http2.take()
        for start in range(0, len(data), 1000):
            slow.writer.write(data[start : start + 1000])
            for _ in range(5):
                await asyncio.sleep(0)
        assert not list(port.listener.grpc)[1].is_reading
        for _ in range(3):
            await port.until(lambda: port.world.engine.proposed)
            port.world.engine.decide()
        await slow.answered(outcomes)


async def test_a_small_request_is_read_behind_many_waiting_large_ones(monkeypatch):
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 20_000)
    async with a_port() as port:
        client = await one_large_value_waits(port)
        for _ in range(10):
            client.send(PUT, LARGE_PUT)
        await client.answered(client.send(STATUS, etcd.StatusRequest()))
        assert len(port.world.engine.proposed) == 1


async def test_no_large_value_waits_without_a_leader(monkeypatch):
    """The group refuses each one after a while. One after the other, that would take minutes."""
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 20_000)
    async with a_port() as port:
        client = await one_large_value_waits(port)
        port.world.group.leader = 0
        port.world.member.expire_calls(port.world.clock.now() + LEADER_TIMEOUT)
        port.world.engine.refuse(NotLeader("no leader"))
        client.send(PUT, LARGE_PUT)
        await port.until(lambda: len(port.world.engine.proposed) == 2)


async def test_large_values_do_not_wait_for_candidates(monkeypatch):
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 20_000)
    async with a_port() as port:
        client = await port.grpc()
        campaign = etcd.CampaignRequest(name=b"n", value=bytes(20_000))
        _, second = (client.send("/v3electionpb.Election/Campaign", campaign) for _ in range(2))
        answered = asyncio.create_task(client.answered(client.send(PUT, LARGE_PUT)))
        while not answered.done():
            await asyncio.sleep(0)
            port.world.engine.decide()
        assert not second, "the second candidate waits until the first one resigns"


async def test_a_paused_transport_pauses_its_connection():
    async with a_port() as port:
        client = await port.grpc()
        await client.answered(client.send(STATUS, etcd.StatusRequest()))
        [protocol] = port.listener.grpc
        protocol.pause_writing()
        stats = port.world.member.stats_of(STATUS)
        outcomes = client.send(STATUS, etcd.StatusRequest())
        for _ in range(50):
            await asyncio.sleep(0)
        assert stats.started == 1
        protocol.resume_writing()
        await client.answered(outcomes)


def held_by_connections() -> list[object]:
    return [each for each in gc.get_objects() if type(each) in (GrpcProtocol, ServerConnection, ServerCall)]


@pytest.mark.medium
@pytest.mark.parametrize("aborts", [False, True])
async def test_a_closed_connection_frees_its_memory_at_once(aborts):
    """The cyclic garbage collector runs too rarely: half-read replies are large."""
    async with a_port() as port:
        port.world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k", value=bytes(1 << 20)))
        ask = etcd.RangeRequest(key=b"k", serializable=True)
        gc.disable()
        before = held_by_connections()  # This list keeps the objects of earlier tests, so that their number stays.
        try:
            for _ in range(3):
                client = await port.grpc()
                await client.answered(client.send(STATUS, etcd.StatusRequest()))
                for _ in range(8):
                    client.send(RANGE, ask)
                await port.until(lambda: any(protocol.unread_bytes for protocol in port.listener.grpc))
                (next(iter(port.listener.grpc)).transport if aborts else client.writer.transport).abort()
                await port.until(lambda: not port.listener.connections)
            await port.until(lambda: len(held_by_connections()) == len(before))
        finally:
            gc.enable()


async def test_a_ping_is_answered_while_a_call_waits():
    async with a_port() as port:
        client = await port.grpc()
        client.send("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k"))
        await port.until(lambda: port.world.engine.proposed)
        answers: list[None] = []
        client.http2.ping(lambda: answers.append(None))
        client.writer.write(client.http2.take())
        await client.answered(answers)


async def test_stopping_lets_an_open_call_finish():
    async with a_port() as port:
        client = await port.grpc()
        outcomes = client.send("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k"))
        await port.until(lambda: port.world.engine.proposed)
        stopping = asyncio.create_task(port.listener.stop())
        await asyncio.sleep(0)
        port.world.engine.decide()
        await client.answered(outcomes)
        assert outcomes[0].status == 0
        await client.reader.read()
        client.writer.close()
        await stopping


@pytest.mark.parametrize("turns", range(6))
async def test_a_connection_that_is_accepted_during_the_stop_is_closed(turns):
    """The event loop needs several turns to accept a connection, and the stop may begin in any of them."""
    async with a_port() as port:
        with socket.create_connection(port.address):
            for _ in range(turns):
                await asyncio.sleep(0)
            await port.listener.stop()
            for _ in range(5):
                await asyncio.sleep(0)
            assert not port.listener.connections


async def test_stopping_loses_no_reply_despite_unread_bytes():
    """The unread bytes may be window updates. A socket closed with unread bytes would drop its outgoing data."""
    async with a_port() as port:
        port.world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k", value=bytes(1_000_000)))
        client = await port.grpc()
        client.reader._transport.pause_reading()
        outcomes = client.send(RANGE, etcd.RangeRequest(key=b"k", serializable=True))
        await port.until(lambda: port.listener.grpc)
        [protocol] = port.listener.grpc
        await port.until(lambda: protocol.connection.opened() and not protocol.connection.streams)
        protocol.transport.pause_reading()
        client.http2.ping(lambda: None)
        client.writer.write(client.http2.take())
        stopping = asyncio.create_task(port.listener.stop())
        await port.until(lambda: protocol.connection.closed)
        client.reader._transport.resume_reading()
        await client.answered(outcomes)
        assert outcomes[0].status == 0 and len(outcomes[0].body) > 1_000_000
        await client.reader.read()
        client.writer.close()
        await stopping


def test_the_preface_selects_the_protocol():
    assert PREFACE.startswith(b"PRI * HTTP/2.0\r\n\r\n")


@pytest.mark.parametrize(
    ("said", "answers"),
    [
        (b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n", 1),
        (b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n" * 3, 3),
        (b"GET /version HTTP/1.0\r\n\r\n", 1),
        (b"GET /version HTTP/1.0\n\n", 1),
        (b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: 1\r\n\r\n?", 1),
        (b"POST /v3/kv/put HTTP/1.1\r\nhost: x\r\ncontent-length: 2\r\n\r\n?", 0),
    ],
    ids=["one", "three", "1.0", "by hand", "with a body", "half a body"],
)
async def test_a_client_that_closes_its_sending_side_gets_its_replies(said, answers):
    """`nc -N` and some health checks do that."""
    async with a_port() as port:
        reader, writer = await port.open()
        writer.write(said)
        writer.write_eof()
        assert (await reader.read()).count(b"HTTP/1.1 ") == answers


async def test_a_late_reply_reaches_a_client_that_closed_its_sending_side():
    async with a_port() as port:
        port.world.group.leader = ME
        reader, writer = await port.open()
        writer.write(b"GET /health HTTP/1.1\r\nhost: x\r\n\r\n")
        writer.write_eof()
        await port.until(lambda: port.world.engine.reads)
        for _ in range(3):
            port.listener.http1.tick()
            await asyncio.sleep(0)
        port.world.engine.reads.pop()(None)
        assert (await reader.read()).startswith(b"HTTP/1.1 200 ")


@pytest.mark.parametrize("start", [b"GET /hea", b"GET /version HTTP/1.1\r\nhost: x\r\n", b"POST /v3/kv"])
async def test_an_incomplete_request_times_out(start, monkeypatch):
    """Without a timeout, 256 such connections would make all later requests for /health fail."""
    monkeypatch.setattr("ostraka.server.connections.http.REQUEST_TICKS", 1)
    async with a_port() as port:
        reader, writer = await port.open()
        writer.write(start)
        assert await reader.read() == b""
        assert (await port.http("GET /version"))[0] == 200


async def test_an_idle_connection_is_closed_only_if_connections_are_scarce(monkeypatch):
    """Patroni sends a request every ten seconds, and treats a closed connection as an error."""
    monkeypatch.setattr("ostraka.server.connections.http.REQUEST_TICKS", 1)
    async with a_port() as port:
        reader, writer = await port.open()
        for _ in range(3):
            writer.write(b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n")
            await reader.readuntil(b"etcdcluster")
            for _ in range(10):
                port.listener.http1.tick()
                await asyncio.sleep(0)
        writer.write(b"GET /ver")
        assert (await reader.read()).endswith(b"}")  # The end of the last reply, and then the end of the connection.
        other, writer = await port.open()
        writer.write(b"GET /version HTTP/1.1\r\nhost: x\r\n\r\n")
        await other.readuntil(b"etcdcluster")
        port.listener.table.limit = 1
        port.skip_ticks(100)
        assert (await port.http("GET /version"))[0] == 200
        await other.read()


async def test_a_long_request_is_not_cut_off(monkeypatch):
    monkeypatch.setattr("ostraka.server.connections.http.REQUEST_TICKS", 0)
    async with a_port() as port:
        port.world.group.leader = ME
        asking = asyncio.ensure_future(port.http("GET /health"))
        await port.until(lambda: port.world.engine.reads)
        for _ in range(3):
            port.listener.http1.tick()
            await asyncio.sleep(0)
        port.world.engine.reads.pop()(None)
        assert (await asking)[0] == 200


@pytest.mark.medium
@pytest.mark.parametrize(("size", "each"), [(1 << 20, 8), (60 << 10, 200)])
async def test_all_slow_readers_share_limited_memory(size, each, monkeypatch):
    """Each client stays below its own limit, so only the common limit protects the memory."""
    most = 20 << 20
    monkeypatch.setattr("ostraka.server.rpc.backpressure.MAX_UNREAD_TOTAL", most)
    monkeypatch.setattr("ostraka.server.rpc.backpressure.MAX_STALLED_COUNTS", 1_000_000)
    async with a_port() as port:
        port.world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k", value=bytes(size)))
        ask = etcd.RangeRequest(key=b"k", serializable=True)
        stats = port.world.member.stats_of(RANGE)
        slow = [await port.grpc() for _ in range(most // size // each + 4)]
        outcomes = [client.send(RANGE, ask) for client in slow for _ in range(each)]
        protocols = port.listener.grpc
        await port.until(lambda: sum(protocol.unread_bytes for protocol in protocols) > 0)
        await asyncio.sleep(0.3)  # Some clients are paused, because they don't read.
        held = sum(protocol.unread_bytes for protocol in protocols)
        assert held <= most + (1 << 20), f"{held} bytes wait for clients that do not read"
        assert stats.handled[Status.RESOURCE_EXHAUSTED] > 0 or sum(stats.handled) < len(outcomes)
        for client, number in zip(slow, range(len(slow)), strict=True):
            for outcome in outcomes[number * each : (number + 1) * each]:
                await client.answered(outcome)
        await port.until(lambda: not port.world.member.unread.total)
        other = await port.grpc()
        again = other.send(RANGE, ask)
        await other.answered(again)
        assert again[0].status == Status.OK


async def test_grpc_waits_until_the_member_is_ready():
    """As with etcd, clients see no reply from such a server, and use another one."""
    async with a_port() as port:
        port.world.member.ready = False
        early, gone = await port.grpc(), await port.open()
        outcomes = early.send(RANGE, etcd.RangeRequest(key=b"k", serializable=True))
        gone[1].write(PREFACE)
        await port.until(lambda: sum(each.is_early for each in port.listener.undecided) == 2)
        gone[1].close()
        await port.until(lambda: len(port.listener.undecided) == 1)  # The server notices the disconnect.
        port.skip_ticks(FIRST_BYTES_TICKS + 2)
        assert outcomes == [] and not port.listener.grpc and len(port.listener.undecided) == 1
        assert (await port.http("GET /metrics"))[0] == (await port.http("GET /livez"))[0] == 200
        port.world.member.ready = True
        port.listener.serve_early_connections()
        await early.answered(outcomes)
        assert outcomes[0].status == 0
