"""Requests in HTTP/2 that are not gRPC calls, from a client that sends raw frames."""

from __future__ import annotations

import asyncio
import base64
import json
from collections import defaultdict

import hpack
import pytest

from ostraka.api import etcd
from ostraka.server.connections.sockets import bind
from ostraka.server.connections.wrong_scheme import Only
from ostraka.transport.http2 import PREFACE, ErrorCode
from ostraka.transport.http2 import frames as f
from ostraka.transport.tls import Credentials
from tests.certificates import Authority
from tests.server.connections.tls_settings import alice, config
from tests.server.ports import PUT, STATUS, Port, a_port
from tests.transport.http2.wire import GREETING, call, cut, data, headers, request


class Response:
    def __init__(self) -> None:
        self.fields: dict[str, str] = {}
        self.body = b""
        self.ended = False
        self.reset: int | None = None


class Client:
    """A client that never enlarges its windows by itself."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.responses: defaultdict[int, Response] = defaultdict(Response)
        self._decoder = hpack.Decoder()
        writer.write(PREFACE + GREETING)

    def send(self, stream: int, method: str, path: str, *more: tuple[str, str], ends: bool = True) -> None:
        self.writer.write(headers(stream, request(path, *more, pseudo_method=method, content_type=None), ends=ends))

    async def response(self, stream: int, until=lambda response: response.ended) -> Response:
        while not until(self.responses[stream]):
            head = await self.reader.readexactly(9)
            [(kind, flags, number, payload)] = cut(head + await self.reader.readexactly(int.from_bytes(head[:3])))
            response = self.responses[number]
            if kind == f.HEADERS:
                response.fields |= dict(self._decoder.decode(payload))
            elif kind == f.DATA:
                response.body += payload
            elif kind == f.RST_STREAM:
                response.reset = f.read_uint32(payload)
            response.ended |= kind == f.RST_STREAM or (kind in (f.HEADERS, f.DATA) and bool(flags & f.END_STREAM))
        return self.responses[stream]


async def connect(port: Port) -> Client:
    return Client(*await port.open())


async def test_one_connection_carries_pages_and_grpc_calls():
    async with a_port() as port:
        client = await connect(port)
        client.send(1, "GET", "/version")
        client.writer.write(call(3, b"", request(STATUS)))
        client.send(5, "HEAD", "/version")
        client.send(7, "GET", "/nowhere")
        version, status, head, nowhere = [await client.response(stream) for stream in (1, 3, 5, 7)]
        assert version.fields[":status"] == "200" and "etcdserver" in json.loads(version.body)
        assert "connection" not in version.fields and version.reset is None
        assert status.fields["grpc-status"] == "0"
        assert (head.fields[":status"], head.body, nowhere.fields[":status"]) == ("200", b"", "404")
        await port.until(lambda: port.listener.connections == 1)


@pytest.mark.parametrize("has_length", [False, True])
async def test_a_body_arrives_in_parts(has_length):
    value = bytes(range(256)) * 1000
    body = json.dumps({"key": "aw==", "value": base64.b64encode(value).decode()}).encode()
    async with a_port() as port:
        client = await connect(port)
        client.send(1, "POST", "/v3/kv/put", *[("content-length", str(len(body)))] * has_length, ends=False)
        for start in range(0, len(body), 16_000):
            client.writer.write(data(1, body[start : start + 16_000]))
        client.writer.write(data(1, b"", ends=True))
        await port.until(lambda: port.world.engine.proposed)
        port.world.engine.decide()
        assert (await client.response(1)).fields[":status"] == "200"
        client.writer.write(f.window_update(0, 1 << 20))
        client.send(3, "POST", "/v3/kv/range", ends=False)
        client.writer.write(data(3, b'{"key": "aw==", "serializable": true}', ends=True) + f.window_update(3, 1 << 20))
        assert base64.b64decode(json.loads((await client.response(3)).body)["kvs"][0]["value"]) == value


@pytest.mark.medium
async def test_a_response_waits_for_a_slow_client():
    async with a_port() as port:
        for key in range(40):
            port.world.decided(PUT, etcd.PutRequest(key=b"k%d" % key, value=bytes(100_000)))
        client = await connect(port)
        client.send(1, "POST", "/v3/kv/range", ends=False)
        client.writer.write(data(1, b'{"key": "aw==", "range_end": "bA==", "serializable": true}', ends=True))
        await client.response(1, lambda response: len(response.body) == f.DEFAULT_WINDOW)
        for _ in range(500):
            await asyncio.sleep(0)
        [protocol] = port.listener.grpc
        assert 0 < protocol.connection.streams[1].unsent < 1 << 20
        client.writer.write(f.window_update(0, 8 << 20) + f.window_update(1, 8 << 20))
        assert len(json.loads((await client.response(1)).body)["kvs"]) == 40


@pytest.mark.parametrize("how", ["reset", "disconnect"])
async def test_a_watch_ends_with_its_stream(how):
    async with a_port() as port:
        client = await connect(port)
        client.send(1, "POST", "/v3/watch", ends=False)
        client.writer.write(data(1, b'{"create_request": {"key": "aw=="}}'))
        await client.response(1, lambda response: b"created" in response.body)
        assert port.world.watch.streams
        if how == "reset":
            client.writer.write(f.rst_stream(1, ErrorCode.CANCEL))
        else:
            client.writer.close()
        await port.until(lambda: not port.world.watch.streams and not port.listener.http1.connections)


@pytest.mark.parametrize(("method", "path"), [("GET", "/version HTTP/1.1"), ("G T", "/"), ("GET", "/\xe4")])
async def test_a_request_that_http_1_can_not_express_is_reset(method, path):
    async with a_port() as port:
        client = await connect(port)
        client.send(1, method, path)
        client.send(3, "GET", "/version")
        assert (await client.response(1)).reset == ErrorCode.PROTOCOL_ERROR
        assert (await client.response(3)).fields[":status"] == "200"


async def test_a_member_that_is_not_ready_answers_health_checks_and_no_calls():
    async with a_port() as port:
        port.world.member.ready = False
        port.listener.http1 = None
        client = await connect(port)
        await port.until(lambda: any(each.is_early for each in port.listener.undecided))
        client.send(1, "GET", "/livez")
        client.send(3, "GET", "/readyz")
        client.writer.write(call(5, b"", request(STATUS)))
        assert [(await client.response(stream)).fields[":status"] for stream in (1, 3)] == ["200", "503"]
        assert (await client.response(5)).fields["grpc-status"] == "14"
        assert port.listener.http1 is None, "health checks don't load the HTTP/1.1 server"


async def test_a_port_for_monitoring_serves_nothing_else():
    async with a_port() as port:
        port.listener._ticker.cancel()
        await port.listener.start([], [sock := bind("127.0.0.1", 0)])
        port.address = sock.getsockname()
        client = await connect(port)
        client.send(1, "GET", "/metrics")
        client.send(3, "POST", "/v3/kv/range")
        client.writer.write(call(5, b"", request(STATUS)))
        assert [(await client.response(stream)).fields[":status"] for stream in (1, 3)] == ["200", "404"]
        assert (await client.response(5)).fields["grpc-status"] == "12"


@pytest.mark.parametrize(("allowed", "status"), [("alice", "200"), ("bob", "400")])
async def test_a_client_with_both_versions_gets_http_2_and_the_rules_for_certificates(tmp_path, allowed, status):
    authority = Authority(tmp_path)
    authority.issue("server", ["127.0.0.1"])
    authority.issue("alice")
    tls = config(authority, allowed_cns=(allowed,))
    async with a_port(credentials=Credentials(tls)) as port:
        port.tls = alice(authority)
        port.tls.set_alpn_protocols(["http/1.1", "h2"])
        client = await connect(port)
        assert client.writer.get_extra_info("ssl_object").selected_alpn_protocol() == "h2"
        client.send(1, "GET", "/version")
        assert (await client.response(1)).fields[":status"] == status


async def test_an_early_error_does_not_reset_the_stream():
    """Some versions of curl would report the reset in place of the response."""
    async with a_port() as port:
        client = await connect(port)
        client.send(1, "POST", "/nowhere", ends=False)
        client.writer.write(data(1, bytes(16_000)) * 10)
        assert (await client.response(1)).fields[":status"] == "404"
        client.writer.write(data(1, bytes(16_000)) * 10 + data(1, b"", ends=True))
        client.send(3, "GET", "/version")
        await client.response(3)
        [protocol] = port.listener.grpc
        connection = protocol.connection
        assert client.responses[1].reset is None and not connection.streams
        assert (connection.consumed, connection.incomplete_bytes) == (20 * 16_000, 0)


@pytest.mark.parametrize(("only", "http", "grpc"), [(Only.GRPC, 404, "0"), (Only.HTTP, 200, "14")])
async def test_a_port_may_serve_only_grpc_or_only_http(only, http, grpc):
    async with a_port() as port:
        port.listener._ticker.cancel()
        await port.listener.start([sock := bind("127.0.0.1", 0)], only={sock: only})
        port.address = sock.getsockname()
        client = await connect(port)
        client.send(1, "GET", "/version")
        client.writer.write(call(3, b"", request(STATUS)))
        assert (await client.response(1)).fields[":status"] == str(http)
        assert (await client.response(3)).fields["grpc-status"] == grpc
        assert (await port.http("GET /health?serializable=true"))[0] == http
