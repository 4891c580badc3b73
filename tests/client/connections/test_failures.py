"""Retries and errors of calls when servers fail. The servers are scripted."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import socket
import subprocess
import sys

import pytest

from ostraka.api import etcd
from ostraka.api.services import LOCAL_KEYS, METHODS, MIRROR_STATUS, SIGNED_MEMBERS
from ostraka.client import AsyncClient
from ostraka.client.connections import channel
from ostraka.client.connections.endpoints import parse_endpoint
from ostraka.errors import FutureRevision, NotExecuted, NotLeader, OutcomeUnknown, Unavailable
from ostraka.transport.http2 import ErrorCode, Status
from ostraka.transport.http2.server import ServerCall
from tests.client.scripted import NO_LEADER, Handler, Server, after, fails, found, hang_up, header, put_done
from tests.timeouts import NEVER_REACHED
from tests.virtual.coroutines import stall


def refuse_stream(call: ServerCall, message: bytes) -> None:
    """Refuse the request with REFUSED_STREAM: the server has not processed it."""
    call.connection.stream_error(call.id, ErrorCode.REFUSED_STREAM, "too busy")


def in_turn(*handlers: Handler) -> Handler:
    """A handler that passes each call to the next of these."""
    remaining = iter(handlers)

    def handle(call: ServerCall, message: bytes) -> None:
        next(remaining)(call, message)

    return handle


async def until(condition) -> None:
    """Wait for a condition."""
    while not condition():
        await asyncio.sleep(0.005)


async def test_a_call_without_a_server_fails_at_once_and_names_all_endpoints(closed_endpoints) -> None:
    first, second = closed_endpoints
    async with AsyncClient([first, second], timeout=NEVER_REACHED) as client:
        for call in (client.put("k"), client.get("k")):
            with pytest.raises(Unavailable) as raised:
                await call
            assert f"{first}: connection refused; {second}: connection refused" in str(raised.value)


async def test_unreachable_endpoints_are_skipped(closed_endpoints) -> None:
    first, last = closed_endpoints
    async with Server(put=put_done) as server, AsyncClient([first, server.endpoint, last]) as client:
        for _ in range(5):
            assert (await client.put("k")).revision == 2


async def test_calls_alternate_between_endpoints_and_return_after_a_reconnection() -> None:
    async with (
        Server(put=put_done) as one,
        Server(put=put_done) as other,
        AsyncClient([one.endpoint, other.endpoint]) as client,
    ):
        await client.put("k")
        await until(lambda: one.connections and other.connections)
        await asyncio.gather(*(client.put("k") for _ in range(20)))
        assert 8 <= len(one.calls) <= 13 and 8 <= len(other.calls) <= 13
        await one.hang_up()
        count = len(one.calls)
        while len(one.calls) == count:
            with contextlib.suppress(OutcomeUnknown):  # The client may not have noticed the closed connection.
                await client.put("k")
            await asyncio.sleep(0.005)


async def test_after_a_lost_connection_a_write_is_not_retried() -> None:
    async with (
        Server(put=hang_up) as one,
        Server(put=hang_up) as other,
        AsyncClient([one.endpoint, other.endpoint]) as client,
    ):
        for number in range(1, 5):
            with pytest.raises(OutcomeUnknown, match="may have been executed or not"):
                await client.put("k")
            assert len(one.calls) + len(other.calls) == number


async def test_a_read_is_retried_on_another_endpoint_after_a_lost_connection() -> None:
    async with (
        Server(range=hang_up) as one,
        Server(range=found) as other,
        AsyncClient([one.endpoint, other.endpoint]) as client,
    ):
        for _ in range(4):
            assert (await client.get("k")).value == b"v"
        await until(lambda: one.calls)


@pytest.mark.parametrize("path", [MIRROR_STATUS, SIGNED_MEMBERS, LOCAL_KEYS])
async def test_a_call_by_its_path_is_retried_if_it_only_reads(path: str) -> None:
    async with Server() as server, AsyncClient([server.endpoint]) as client:
        server.router.unary(path, in_turn(hang_up, lambda call, message: call.reply(b"")))
        assert await client.call(path, METHODS[path].request()) == METHODS[path].response()


async def test_a_retried_stream_returns_nothing_of_its_first_attempt() -> None:
    def part(key: bytes) -> bytes:
        return etcd.RangeStreamResponse(range_response={"kvs": [{"key": key}]}).SerializeToString()

    def break_off(call: ServerCall, message: bytes) -> None:
        call.send(part(b"old"))
        asyncio.get_running_loop().call_later(0.1, hang_up, call, message)

    path = "/etcdserverpb.KV/RangeStream"
    async with Server() as server, AsyncClient([server.endpoint]) as client:
        server.router.unary(path, in_turn(break_off, lambda call, message: call.reply(part(b"new"))))
        reply = await client.call(path, etcd.RangeRequest(key=b"a", range_end=b"z"))
        assert [pair.key for pair in reply.range_response.kvs] == [b"new"]


@pytest.mark.parametrize("first", [refuse_stream, NO_LEADER, fails(Status.UNAVAILABLE, "etcdserver: leader changed")])
async def test_a_write_that_was_certainly_not_executed_is_retried(first) -> None:
    async with Server(put=after(3, first, put_done)) as server, AsyncClient([server.endpoint]) as client:
        assert (await client.put("k")).revision == 2
        assert len(server.calls) == 4


async def test_calls_are_retried_until_the_deadline_while_there_is_no_leader() -> None:
    async with Server(put=NO_LEADER, range=NO_LEADER) as server, AsyncClient([server.endpoint]) as client:
        for call in (client.put("k", timeout=0.2), client.get("k", timeout=0.2)):
            with pytest.raises(NotLeader, match="no leader"):
                await call
        assert len(server.calls) > 4


async def test_a_member_without_a_leader_is_avoided_for_a_while() -> None:
    async with (
        Server(put=NO_LEADER) as cut_off,
        Server(put=put_done) as other,
        AsyncClient([cut_off.endpoint, other.endpoint]) as client,
    ):
        cut_off.probe = NO_LEADER
        for _ in range(200):
            await client.put("k")
        assert len(other.calls) == 200 and len(cut_off.calls) == 1
        cut_off.put = cut_off.probe = put_done
        for _ in range(40):
            await client.put("k")
            await asyncio.sleep(0.1)
        assert len(cut_off.calls) > 5


async def test_a_hanging_server_is_avoided_and_its_reads_go_to_another() -> None:
    async with (
        Server() as silent,
        Server(put=put_done, range=found) as other,
        AsyncClient([silent.endpoint, other.endpoint], timeout=2.0) as client,
    ):
        silent.probe = lambda call, message: None
        readers = [asyncio.create_task(client.get("k")) for _ in range(2)]
        while not all(each.connected for each in client._calls.endpoints.each):
            await asyncio.sleep(0)
        readers += [asyncio.create_task(client.get("k")) for _ in range(6)]
        while not silent.calls:
            await asyncio.sleep(0)
        stall(1.1)
        assert {kv.value for kv in await asyncio.gather(*readers)} == {b"v"}
        silent.calls.clear()
        stall(0.4)  # Less than the reads had to wait, so the server is still avoided.
        writes = [asyncio.create_task(client.put("k")) for _ in range(5)]
        while not silent.calls and not all(write.done() for write in writes):
            await asyncio.sleep(0)
        assert not silent.calls


async def test_a_write_without_a_reply_has_an_unknown_outcome_at_its_deadline() -> None:
    async with Server() as server, AsyncClient([server.endpoint], timeout=0.1) as client:
        with pytest.raises(OutcomeUnknown, match="no answer in time"):
            await client.put("k")
        with pytest.raises(NotExecuted, match="no answer in time"):
            await client.get("k")
        await until(lambda: server.cancelled == 2)
        server.put = put_done
        await client.put("k", timeout=5)
        assert len(server.connections) == 1, "the connection is reused"


async def test_a_short_deadline_is_kept_while_a_long_call_is_pending() -> None:
    async with Server() as server, AsyncClient([server.endpoint]) as client:
        long = asyncio.create_task(client.put("k", timeout=50))
        await until(lambda: server.calls)
        with pytest.raises(OutcomeUnknown):
            await client.put("k", timeout=0.05)
        long.cancel()
        with pytest.raises(asyncio.CancelledError):
            await long


async def test_a_cancelled_call_is_cancelled_at_the_server_and_keeps_the_connection_open() -> None:
    async with Server(range=found) as server, AsyncClient([server.endpoint]) as client:
        for _ in range(20):
            call = asyncio.create_task(client.put("k"))
            await until(lambda: server.calls)
            call.cancel()
            with pytest.raises(asyncio.CancelledError):
                await call
            server.calls.clear()
        await until(lambda: server.cancelled == 20)
        await client.get("k")
        assert len(server.connections) == 1


async def test_cancelling_a_call_during_the_connection_does_not_affect_other_calls() -> None:
    async with Server(put=put_done) as server, AsyncClient([server.endpoint]) as client:
        server.silent = True
        impatient, patient = asyncio.create_task(client.put("k")), asyncio.create_task(client.put("k"))
        await until(lambda: server.connections)
        impatient.cancel()
        with pytest.raises(asyncio.CancelledError):
            await impatient
        server.speak()
        assert (await patient).revision == 2 and len(server.calls) == 1


async def test_pings_detect_a_dead_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(channel, "PING_AFTER", 0.05)
    monkeypatch.setattr(channel, "PING_TIMEOUT", 0.05)
    async with Server() as server, AsyncClient([server.endpoint], timeout=NEVER_REACHED) as client:
        slow = asyncio.create_task(client.put("k"))
        await until(lambda: server.calls)
        await asyncio.sleep(0.3)
        assert not slow.done(), "a slow server that answers pings stays connected"
        server.silent = True
        with pytest.raises(OutcomeUnknown, match="did not answer for"):
            await slow
        with pytest.raises(Unavailable):
            await client.put("k", timeout=0.2)
        server.put = put_done
        server.speak()
        await client.put("k")


async def test_a_graceful_shutdown_of_a_server_fails_no_call() -> None:
    async with (
        Server() as one,
        Server(put=put_done) as other,
        AsyncClient([one.endpoint, other.endpoint]) as client,
    ):
        calls = [asyncio.create_task(client.put("k")) for _ in range(10)]
        await until(lambda: len(one.calls) >= 4)
        one.connections[0].http2.shutdown()
        one.connections[0].flush()
        for call in one.calls:
            put_done(call, b"")
        one.connections[0].flush()
        assert [(await call).revision for call in calls] == [2] * 10
        one.put = put_done
        await asyncio.gather(*(client.put("k") for _ in range(10)))


async def test_closing_a_client_ends_its_pending_calls(closed_endpoints) -> None:
    async with Server() as server:
        client = AsyncClient([server.endpoint, closed_endpoints[0]])
        write, read = asyncio.create_task(client.put("k")), asyncio.create_task(client.get("k"))
        await until(lambda: len(server.calls) == 2)
        await client.close()
        with pytest.raises(OutcomeUnknown):
            await write
        with pytest.raises(NotExecuted):
            await read
        for call in (client.put("k"), client.get("k")):
            with pytest.raises(NotExecuted, match="this client is closed"):
                await call
        await until(lambda: not server.connections)
        await client.close()


async def test_a_closed_client_begins_no_watch() -> None:
    async with AsyncClient(["127.0.0.1:1"]) as client:
        pass
    with pytest.raises(NotExecuted, match="this client is closed"):
        await client.watch("k")
    gc.collect()  # A coroutine that was never awaited would cause a warning.


async def test_closing_a_client_while_it_connects() -> None:
    with socket.create_server(("127.0.0.1", 0), backlog=0) as sock:
        client = AsyncClient([f"127.0.0.1:{sock.getsockname()[1]}"])
        write = asyncio.create_task(client.put("k"))
        await asyncio.sleep(0.05)
        await client.close()
        with pytest.raises(NotExecuted):
            await write


async def test_sync_adds_and_removes_members_but_keeps_the_given_endpoints() -> None:
    async with Server(put=put_done) as given, Server(put=put_done) as learnt:

        def members(call: ServerCall, message: bytes) -> None:
            urls = [f"http://{learnt.endpoint}", "unix://somewhere"]
            call.reply(etcd.MemberListResponse(members=[etcd.Member(ID=1, clientURLs=urls)]).SerializeToString())

        given.members = members
        async with AsyncClient([given.endpoint], sync_every=0.01) as client:
            await client.put("k")
            await until(lambda: client.endpoints == [learnt.endpoint, given.endpoint])
            while not learnt.calls:
                await client.put("k")
                await asyncio.sleep(0.001)
            nobody = etcd.MemberListResponse().SerializeToString()
            given.members = learnt.members = lambda call, message: call.reply(nobody)
            await until(lambda: client.endpoints == [given.endpoint])
            await until(lambda: not learnt.connections)
            await client.put("k")


async def test_a_client_works_in_one_event_loop_only() -> None:
    async with Server(put=put_done) as server, AsyncClient([server.endpoint]) as client:
        await client.put("k")
        with pytest.raises(NotExecuted, match="another event loop"):
            await asyncio.to_thread(asyncio.run, client.put("k"))


async def test_an_unclosed_client_causes_a_resource_warning() -> None:
    client = AsyncClient(["127.0.0.1:1"])
    with pytest.raises(Unavailable):
        await client.put("k")
    with pytest.warns(ResourceWarning, match="a client was not closed"):
        del client
        gc.collect()


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("h:1", ("h", 1, None)),
        ("http://h:2379/", ("h", 2379, False)),
        ("https://h:2379/", ("h", 2379, True)),
        ("[::1]:5", ("::1", 5, None)),
        ("127.0.0.1:65535", ("127.0.0.1", 65535, None)),
        ("unix://a/b", ("unix://a/b", 0, False)),
        ("unixs://a/b", ("unix://a/b", 0, True)),
    ],
)
def test_valid_endpoints(text: str, address: tuple[str, int, bool | None]) -> None:
    assert parse_endpoint(text) == address


@pytest.mark.parametrize("wrong", [" , ", [], ["localhost"], ["ftp://h:1"], ["unix://"], ["h:x"], ["h:99999"], [":1"]])
def test_invalid_endpoints_are_refused(wrong) -> None:
    with pytest.raises(ValueError, match="endpoint"):
        AsyncClient(wrong)


WITH_GEVENT = """
import gevent.monkey
gevent.monkey.patch_all()
import gevent, socket, sys
from ostraka.client import Client

ticks = 0
def tick():
    global ticks
    while True:
        ticks += 1
        gevent.sleep(0.001)

ticker = gevent.spawn(tick)
with Client([sys.argv[1]]) as client, Client([sys.argv[1]]) as other:
    jobs = [gevent.spawn(each.put, f"gevent/{number}", str(number)) for number in range(50) for each in (client, other)]
    gevent.joinall(jobs, raise_error=True)
    assert client.range(prefix="gevent/", count_only=True).count == 50
    with client.transaction() as t:
        assert len([t.get(pair.key) for pair in client.scan(prefix="gevent/", page=20)]) == 50
    assert not client._wrapped._calls.direct._tasks, "a greenlet needs no connection of its own"
    before = ticks
    silent = socket.create_server(("127.0.0.1", 0))
    with Client([f"127.0.0.1:{silent.getsockname()[1]}"], timeout=60) as nobody:  # It is never reached.
        waiting = gevent.spawn(nobody.put, "k")
        while ticks < before + 20 and not waiting.ready():
            gevent.sleep(0.001)
        assert not waiting.ready(), "waiting blocked other greenlets"
        waiting.kill()
ticker.kill()
print("fine")
"""


@pytest.mark.slow
@pytest.mark.real("gevent in its own process")
def test_the_client_works_with_gevent(endpoint: str) -> None:
    done = subprocess.run(
        [sys.executable, "-c", WITH_GEVENT, endpoint], capture_output=True, text=True, timeout=60, check=False
    )
    assert done.stdout == "fine\n", done.stdout + done.stderr


async def test_a_scan_asks_again_if_a_member_lags_behind_the_first_page() -> None:
    """A serializable read does not wait until the member has the revision."""

    def page(call: ServerCall, message: bytes) -> None:
        ask = etcd.RangeRequest.FromString(message)
        kv = etcd.KeyValue(key=b"b" if ask.revision else b"a")
        call.reply(etcd.RangeResponse(header=header(7), kvs=[kv], more=not ask.revision).SerializeToString())

    future = fails(Status.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
    server = Server(range=after(1, page, after(2, future, page)))
    async with server, AsyncClient([f"127.0.0.1:{server.port}"]) as client:
        assert [pair.key async for pair in client.scan(prefix="", page=1, serializable=True)] == [b"a", b"b"]
        server.range = future
        with pytest.raises(FutureRevision):
            await anext(client.scan(prefix="", revision=99))


async def test_a_read_that_ends_with_a_timeout_has_the_reason_of_the_last_refusal() -> None:
    server = Server(range=after(1, NO_LEADER, lambda call, message: None))
    async with server, AsyncClient([f"127.0.0.1:{server.port}"], timeout=0.5) as client:
        with pytest.raises(NotLeader, match="no leader"):
            await client.get("k")
