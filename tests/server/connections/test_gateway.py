"""The JSON gateway on the client port, with a scripted group or scripted services."""

from __future__ import annotations

import asyncio
import base64
import json

import pytest

from ostraka.api import etcd
from ostraka.errors import NotLeader
from ostraka.model.requests import Members
from ostraka.server.connections import gateway
from ostraka.server.connections.browsers import BrowserRules
from ostraka.server.connections.gateway import MAX_HELD_BYTES
from ostraka.server.connections.http import KeyspacePort
from ostraka.server.rpc.admission import large_requests
from ostraka.server.rpc.backpressure import MAX_UNREAD_TOTAL
from ostraka.transport.http2 import Status
from ostraka.transport.http2.server import Route, ServerCall
from tests.server.http_client import http
from tests.server.ports import LARGE_PUT, PUT, Port, a_port
from tests.server.scripted import CLUSTER, ME, OTHER

WATCH = "/etcdserverpb.Watch/Watch"


async def test_a_put_and_a_range_are_answered():
    async with a_port() as port:
        client = await http(port)
        status, text = await client.post("/v3/kv/put", {"key": "aw==", "value": "dg==", "nonsense": 1})
        header = f'"cluster_id":"{CLUSTER}","member_id":"{ME}","revision":"2","raft_term":"3"'
        assert (status, text) == (200, f'{{"header":{{{header}}}}}')
        for path in ("/v3/kv/range", "/v3beta/kv/range", "/v3alpha/kv/range"):
            status, text = await client.post(path, {"key": "aw==", "limit": "5"})
            kv = {"key": "aw==", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "dg=="}
            assert (status, json.loads(text)["kvs"], json.loads(text)["count"]) == (200, [kv], "1")


async def test_keys_and_values_can_be_plain_text_on_request():
    async with a_port() as port:
        client = await http(port)
        assert (await client.post("/v3/kv/put?utf8=1", {"key": "schlüssel", "value": "\udcff"}))[0] == 200
        _, text = await client.post("/v3/kv/range?utf8=1", {"key": "schlüssel"})
        assert '"key":"schlüssel"' in text and '"value":"\\udcff"' in text
        _, text = await client.post("/v3/kv/range", {"key": base64.b64encode("schlüssel".encode()).decode()})
        assert json.loads(text)["kvs"][0]["value"] == base64.b64encode(b"\xff").decode()


async def test_an_empty_body_is_an_empty_request():
    async with a_port() as port:
        client = await http(port)
        for body in ("", "{}", " \n"):
            assert (await client.post("/v3/cluster/member/list", body))[0] == 200
            status, text = await client.post("/v3/kv/put", body)
            said = "etcdserver: key is not provided"
            assert (status, json.loads(text)) == (400, {"error": said, "code": 3, "message": said})


async def test_our_additions_to_etcds_errors_are_in_details():
    async with a_port() as port:
        client = await http(port)
        status, text = await client.post(
            "/v3/kv/put", {"key": "aw==", "value": base64.b64encode(bytes(1_572_864)).decode()}
        )
        assert status == 400 and "at most 1572864 are allowed" in json.loads(text)["details"][0]


@pytest.mark.parametrize(
    ("request_", "status", "text"),
    [
        ("GET /v3/kv/put", 405, "Method Not Allowed\n"),
        ("DELETE /v3/kv/put", 405, "Method Not Allowed\n"),
        ("OPTIONS /v3/kv/put", 200, ""),
        ("POST /v3/kv/nothing", 404, "Not Found\n"),
        ("POST /v3/kv/put/", 404, "Not Found\n"),
        ("POST /v4/kv/put", 404, "404 page not found\n"),
    ],
)
async def test_wrong_methods_and_paths_are_refused(request_, status, text):
    async with a_port() as port:
        found, headers, body = await port.http(request_)
        assert found == status and (text in body if text else not body)
        assert ("allow" in headers) == (" /v3/kv/put" in request_ and not request_.endswith("/"))


@pytest.mark.parametrize(
    ("headers", "status", "text"),
    [
        ("grpc-timeout: x\r\n", 400, "invalid grpc-timeout: x"),
        ("grpc-metadata-te: x\r\n", 400, "'te' can't be a metadata key"),
        ("grpc-metadata-hasleader: true\r\n", 503, "etcdserver: no leader"),
    ],
)
async def test_headers_are_checked(headers, status, text):
    async with a_port() as port:
        if "hasleader" in headers:
            port.world.lose_leader()
        found, body = await (await http(port)).post("/v3/kv/range", {"key": "aw=="}, headers)
        assert found == status and text in body


@pytest.mark.parametrize("origins", [("https://a.example", "https://b.example"), ("*",)])
async def test_pages_of_allowed_origins_may_call_it(origins):
    async with a_port(browsers=BrowserRules(origins)) as port:
        status, headers, _ = await port.http(
            "OPTIONS /v3/kv/range",
            "origin: https://a.example\r\naccess-control-request-method: POST\r\n"
            "access-control-request-headers: content-type\r\n",
        )
        assert status == 200 and headers["access-control-allow-origin"] in ("https://a.example", "*")
        assert headers["access-control-allow-headers"] == "content-type"
        for origin, expected in (("https://a.example", 200), ("http://evil.example", 200 if "*" in origins else 403)):
            answer = await (await http(port)).post("/v3/kv/range", {"key": "aw=="}, f"origin: {origin}\r\n")
            assert answer[0] == expected


async def test_the_gateway_may_be_off():
    async with a_port(has_gateway=False) as port:
        assert (await port.http("POST /v3/kv/range"))[0] == 404
        assert (await port.http("GET /version"))[0] == 200


async def test_a_token_and_a_deadline_reach_the_service():
    async with a_port() as port:
        calls: list[ServerCall] = []
        port.world.router.routes["/etcdserverpb.KV/Range"] = Route(lambda call, message: calls.append(call), None)
        client = await http(port)
        client.begin("/v3/kv/range", "{}", "authorization: secret\r\ngrpc-timeout: 10m\r\n")
        await port.until(lambda: calls)
        assert calls[0].metadata["token"] == "secret" and calls[0].deadline is not None
        status, text = await client.answer()
        assert (status, json.loads(text)["code"]) == (504, Status.DEADLINE_EXCEEDED)
        assert calls[0].over


async def test_a_disconnect_cancels_the_call(monkeypatch):
    monkeypatch.setattr("ostraka.server.connections.http.HALF_CLOSED_TICKS", 1)
    async with a_port() as port:
        calls: list[ServerCall] = []
        port.world.router.routes["/v3lockpb.Lock/Lock"] = Route(lambda call, message: calls.append(call), None)
        client = await http(port)
        client.begin("/v3/lock/lock", "{}")
        await port.until(lambda: calls)
        assert not calls[0].over
        client.writer.close()
        await port.until(lambda: calls[0].cancelled)
        await port.until(lambda: not port.listener.http1._gateway.exchanges)


async def test_requests_on_one_connection_are_answered_in_order():
    async with a_port() as port:
        client = await http(port)
        for number in range(40):
            assert (await client.post("/v3/kv/put?utf8=1", {"key": f"k{number}"}))[0] == 200
        status, text = await client.post("/v3/kv/range", {"key": "AA==", "range_end": "AA==", "count_only": True})
        assert (status, json.loads(text)["count"]) == (200, "40")
        assert len(port.listener.http1._gateway._idle) == 1


async def test_a_long_reply_is_sent_in_pieces():
    async with a_port() as port:
        client = await http(port)
        for number in range(4):
            await client.post("/v3/kv/put?utf8=1", {"key": f"k{number}", "value": "x" * 300_000})
        client.begin("/v3/kv/range?utf8=1", '{"key": "k", "range_end": "l"}')
        asked = asyncio.ensure_future(client.answer())
        while not asked.done():
            port.world.engine.decide()
            await asyncio.sleep(0)
        status, text = await asked
        assert status == 200 and [len(kv["value"]) for kv in json.loads(text)["kvs"]] == [300_000] * 4


@pytest.mark.medium
async def test_a_long_reply_is_written_no_faster_than_it_is_read():
    async with a_port() as port:
        port.world.decided("/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k", value=bytes(1_000_000)))
        deep = {"request_range": {"key": "aw==", "serializable": True}}
        client = await http(port)
        client.reader._transport.pause_reading()
        client.begin("/v3/kv/txn", json.dumps({"success": [deep] * 20}))
        here = port.listener.http1._gateway
        await port.until(lambda: sum(here.unread_bytes.values()) > 20_000_000)
        for _ in range(300):
            await asyncio.sleep(0)
        assert sum(here.unread_bytes.values()) > 20_000_000, "unread bytes are not counted"
        [protocol] = port.listener.http1._protocols()
        assert protocol.transport.get_write_buffer_size() < 4 << 20
        client.reader._transport.resume_reading()
        status, text = await client.answer()
        assert status == 200 and len(text) > 26_000_000
        await port.until(lambda: not sum(here.unread_bytes.values()))


async def test_too_large_bodies_are_refused_before_their_end(monkeypatch):
    async with a_port() as port:
        client = await http(port)
        client.begin("/v3/kv/put", b"{" + b" " * 4_300_000)
        status, text = await client.answer()
        assert status == 429 and "grpc: received message larger than max" in text
        monkeypatch.setattr(gateway, "MAX_BODY_BYTES_TOTAL", 10)
        status, text = await (await http(port)).post("/v3/kv/put", '{"key":"aw=="}')
        assert status == 429 and "too many requests" in text
        assert port.listener.http1._gateway.body_bytes == 0


async def test_an_incomplete_body_times_out(monkeypatch):
    monkeypatch.setattr(gateway, "BODY_TIMEOUT", 0.01)
    async with a_port() as port:
        for path in ("/v3/kv/put", "/v3/watch"):
            client = await http(port)
            client.begin(path, None)
            client.chunk('{"key":')
            status, text = await client.answer()
            assert status == 504 and "did not come within" in text


async def test_large_requests_wait_for_one_another_and_are_not_read_meanwhile(monkeypatch):
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 20_000)
    monkeypatch.setattr(large_requests, "MAX_WAITING_BYTES", 1)
    monkeypatch.setattr(gateway, "BODY_TIMEOUT", 1.0)
    body = json.dumps({"key": "aw==", "value": base64.b64encode(bytes(20_000)).decode()})
    async with a_port() as port:
        clients = [await http(port) for _ in range(3)]
        for client in clients[:2]:
            client.begin("/v3/kv/put", body)
        await port.until(lambda: port.world.member.gates.large_requests.waiters and port.world.engine.proposed)
        assert len(port.world.engine.proposed) == 1
        clients[2].begin("/v3/kv/put", None)
        for part in (body[:20_000], body[20_000:], ""):
            clients[2].chunk(part)
            await port.until(lambda: port.listener.http1._gateway.body_bytes)
            await asyncio.sleep(0.01)
        assert port.listener.http1._gateway.body_bytes == 20_000
        answers = asyncio.gather(*[client.answer() for client in clients])
        while not answers.done():
            port.world.engine.decide()
            await asyncio.sleep(0)
        assert [status for status, _ in answers.result()] == [200, 200, 200]


@pytest.mark.medium
async def test_a_large_grpc_request_is_served_while_the_gateway_always_has_large_ones(monkeypatch):
    monkeypatch.setattr(large_requests, "MAX_LARGE_REQUEST_BYTES", 20_000)
    monkeypatch.setattr(large_requests, "MAX_WAITING_BYTES", 1)
    body = json.dumps({"key": "aw==", "value": base64.b64encode(bytes(20_000)).decode()})
    async with a_port() as port:

        async def put_for_ever() -> None:
            client = await http(port)
            while True:
                client.begin("/v3/kv/put", body)
                await client.answer()

        putting = [asyncio.create_task(put_for_ever()) for _ in range(4)]
        await port.until(lambda: port.world.member.gates.large_requests.waiters)
        grpc = await port.grpc()
        answered = asyncio.create_task(grpc.answered(grpc.send(PUT, LARGE_PUT)))
        while not answered.done():
            port.world.engine.decide()
            await asyncio.sleep(0.01)  # Meanwhile, each client of the gateway sends its next request.
        for task in putting:
            task.cancel()


async def test_a_member_without_state_reports_it():
    async with a_port() as port:
        port.world.member.ready = False
        status, text = await (await http(port)).post("/v3/kv/range", {"key": "aw==", "serializable": True})
        said = "ostraka: this member gets its state from the others, or compares it with theirs"
        assert (status, json.loads(text)) == (503, {"error": said, "code": 14, "message": said})


async def test_a_learner_refuses_requests_like_etcds():
    async with a_port() as port:
        port.world.engine.assume(Members((OTHER,), (ME,)))
        client = await http(port)
        said = "etcdserver: rpc not supported for learner"
        for path in ("/v3/kv/put", "/v3/kv/range", "/v3/maintenance/alarm", "/v3/cluster/member/list"):
            status, text = await client.post(path, {"key": "aw=="})
            assert (status, json.loads(text)) == (400, {"error": said, "code": 9, "message": said})
        assert (await client.post("/v3/kv/range", {"key": "aw==", "serializable": True}))[0] == 200
        assert (await client.post("/v3/maintenance/status", {}))[0] == 200


async def test_without_a_leader_the_error_is_etcds():
    async with a_port() as port:
        client = await http(port)
        client.begin("/v3/kv/put", '{"key":"aw=="}')
        await port.until(lambda: port.world.engine.proposed)
        port.world.engine.refuse(NotLeader("nobody"))
        status, text = await client.answer()
        assert (status, json.loads(text)) == (
            503,
            {"error": "etcdserver: no leader", "code": 14, "message": "etcdserver: no leader"},
        )


class Echo:
    """A stream service that keeps its call and the requests for the test."""

    def __init__(self) -> None:
        self.call: ServerCall
        self.asked: list = []
        self.half_closed = self.cancelled = False

    def open(self, call: ServerCall) -> Echo:
        self.call = call
        return self

    def on_message(self, message: bytes) -> None:
        self.asked.append(etcd.WatchRequest.FromString(message))

    def on_half_close(self) -> None:
        self.half_closed = True

    def on_cancel(self) -> None:
        self.cancelled = True

    def on_drained(self) -> None:
        pass

    def say(self, **fields: object) -> None:
        self.call.send(etcd.WatchResponse(**fields).SerializeToString())


def echo_in(port: Port) -> Echo:
    echo = Echo()
    port.world.router.routes[WATCH] = Route(None, echo.open)
    return echo


async def test_a_stream_sends_and_receives_objects_one_by_one():
    async with a_port() as port:
        echo, client = echo_in(port), await http(port)
        client.begin("/v3/watch?utf8=1", None)
        client.chunk('{"create_request": {"key": "a{\\"}"}} {"cancel_')
        await port.until(lambda: len(echo.asked) == 1)
        assert echo.asked[0].create_request.key == b'a{"}'
        echo.say(created=True)
        assert (await client.head())[0] == 200
        assert await client.line() == '{"result":{"created":true}}\n'
        client.chunk('request": {"watch_id": 7}}')
        await port.until(lambda: len(echo.asked) == 2)
        assert echo.asked[1].cancel_request.watch_id == 7 and not echo.half_closed
        echo.say(watch_id=7, canceled=True)
        assert await client.line() == '{"result":{"watch_id":"7","canceled":true}}\n'
        client.chunk("")
        await port.until(lambda: echo.half_closed)
        assert not echo.cancelled  # As in etcd, a watch continues after the request body has ended.
        echo.say(watch_id=8)
        assert await client.line() == '{"result":{"watch_id":"8"}}\n'
        echo.call.finish()
        assert await client.rest() == ""
        assert (await client.post("/v3/kv/range", {"key": "aw=="}))[0] == 200  # The connection can still be used.


async def test_each_message_of_a_stream_is_one_chunk():
    """etcd3gw parses chunks, not lines."""
    async with a_port() as port:
        echo, client = echo_in(port), await http(port)
        client.begin("/v3/watch", '{"create_request": {}}')
        await port.until(lambda: echo.asked)
        events = [etcd.Event(kv=etcd.KeyValue(key=b"k%d" % number, value=bytes(1000))) for number in range(200)]
        for count in (1, 200):
            echo.say(events=events[:count])
        await client.head()
        for count in (1, 200):
            assert len(json.loads(await client.next_chunk())["result"]["events"]) == count


async def test_a_failed_stream_ends_with_its_error():
    async with a_port() as port:
        echo, client = echo_in(port), await http(port)
        for already in (0, 1):
            client.begin("/v3/watch", '{"create_request": {}}{"progress_request": {}}')
            await port.until(lambda: len(echo.asked) == 2)
            for _ in range(already):
                echo.say(created=True)
            echo.call.fail(Status.UNAVAILABLE, "etcdserver: no leader")
            status, text = await client.answer()
            assert status == (200 if already else 503)
            last = json.loads(text.splitlines()[-1])["error"]
            assert last == {
                "grpc_code": 14,
                "http_code": 503,
                "message": "etcdserver: no leader",
                "http_status": "Service Unavailable",
            }
            echo.asked.clear()


@pytest.mark.parametrize(
    ("body", "said"),
    [
        ("garbage", "an object must begin where the body says b'garbage'"),
        ("", "no whole one"),
        ('{"create_request":', "no whole one"),
        ("[]", "an object must begin where"),
        ('{"create_request": 5}', "WatchRequest.create_request must be an object"),
        ('{"create_request": {}} garbage', "an object must begin where the body says b'garbage'"),
        ('{"create_request": {}}{"cancel_request": 5}', "WatchRequest.cancel_request must be an object"),
    ],
)
async def test_a_wrong_object_ends_a_stream(body, said):
    async with a_port() as port:
        echo, client = echo_in(port), await http(port)
        client.begin("/v3/watch", None)
        for at in range(0, len(body), 7):
            client.chunk(body[at : at + 7])
        client.chunk("")
        status, text = await client.answer()
        assert status == 400 and said in text
        if echo.asked:
            await port.until(lambda: echo.cancelled)


async def test_the_service_waits_for_a_slow_reader():
    async with a_port() as port:
        echo, client = echo_in(port), await http(port)
        client.reader._transport.pause_reading()
        client.begin("/v3/watch", '{"create_request": {}}')
        await port.until(lambda: echo.asked)
        sent = 0
        while not echo.call.unsent and sent < 60_000_000:
            echo.say(cancel_reason="x" * 100_000)
            sent += 100_000
            for _ in range(20):
                await asyncio.sleep(0)
        assert echo.call.unsent, "replies to a slow reader must wait in the service"
        here = port.listener.http1._gateway
        assert MAX_HELD_BYTES < sum(here.unread_bytes.values()) < MAX_HELD_BYTES + (4 << 20)
        port.world.member.unread.total = 1
        # Slow readers count towards the common limit.
        await port.until(lambda: port.world.member.unread.total > MAX_HELD_BYTES)
        port.world.member.unread.total = MAX_UNREAD_TOTAL
        client.reader._transport.resume_reading()
        await client.head()
        while sent:
            sent -= len(json.loads(await client.line())["result"]["cancel_reason"])
        await port.until(lambda: not sum(here.unread_bytes.values()))


@pytest.mark.medium
async def test_a_client_that_does_not_read_is_not_read_from():
    async with a_port() as port:
        echo, client = echo_in(port), await http(port)
        client.begin("/v3/watch", None)
        client.chunk('{"create_request": {}}')
        await port.until(lambda: echo.asked)
        echo.call.pause()
        line = '{"create_request": {"key": "' + "a" * 1_000_000 + '"}}'
        for _ in range(10):
            client.chunk(line)
        exchange = next(iter(port.listener.http1._gateway.exchanges))
        await port.until(lambda: exchange._call.unsent)
        for _ in range(100):
            await asyncio.sleep(0)
        assert exchange._call.unsent < 2_000_000
        echo.call.resume()
        await port.until(lambda: len(echo.asked) == 11)


async def test_stopping_ends_streams():
    async with a_port() as port:
        echo, client = echo_in(port), await http(port)
        client.begin("/v3/watch", '{"create_request": {}}')
        await port.until(lambda: echo.asked)
        echo.say(created=True)
        await client.head()
        await port.listener.stop()
        text = await client.rest()
        assert "the server is stopping" in text and echo.cancelled


async def test_the_port_of_a_keyspace_names_it_once_and_refuses_other_names():
    seen, sent = [], []

    async def app(scope, receive, send):
        seen.extend(scope["headers"])

    async def send(message):
        sent.append(message)

    rest, name = (b"accept", b"*/*"), (b"grpc-metadata-ostraka-keyspace", b"orders")
    for named in (b"orders", b"other"):
        headers = [(b"ostraka-keyspace", b"orders"), (name[0], named), rest]
        await KeyspacePort(app, "orders")({"headers": headers}, None, send)
    assert seen == [rest, name, (b"grpc-metadata-ostraka-keyspace-port", b"true")]
    assert sent[0]["status"] == 400 and b"serves only the keyspace orders" in sent[1]["body"]


async def test_a_reply_that_is_too_large_for_json_is_refused(monkeypatch):
    monkeypatch.setattr(gateway, "MAX_REPLY_BYTES", 50_000)
    async with a_port() as port:
        client = await http(port)
        assert (await client.post("/v3/kv/put?utf8=1", {"key": "k", "value": "v" * 60_000}))[0] == 200
        status, text = await client.post("/v3/kv/range?utf8=1", {"key": "k"})
        assert status == 429 and "larger than max" in text
        assert (await client.post("/v3/kv/range?utf8=1", {"key": "k", "keys_only": True}))[0] == 200


async def test_a_cap_does_not_delay_the_conversion_of_a_short_reply():
    async with a_port() as port:
        accounts = port.world.host.accounts
        accounts.set_caps({("address", "127.0.0.1"): 0.01})
        account = accounts.of("address", "127.0.0.1")
        account.capped_until = port.world.clock.now() + 10**12
        client = await http(port)
        client.begin("/v3/maintenance/status", "{}")
        assert (await client.answer())[0] == 200 and account.calls == 1
