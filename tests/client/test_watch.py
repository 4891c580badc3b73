"""Watches, with Ostraka, etcd and scripted servers."""

from __future__ import annotations

import asyncio
import gc
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from typing import Any

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, Client, Put, watch
from ostraka.client.watch import WATCH, Bookmark, Event, EventKind
from ostraka.errors import EventsLost, NotExecuted, PermissionDenied, Refused, Unavailable
from ostraka.transport.http2 import Status
from ostraka.transport.http2.server import ServerCall
from ostraka.transport.keys import make_keys
from tests.timeouts import FOR_BULK_WORK

from .proxy import Proxy
from .scripted import Server, header, put_done


def summary(event: Event) -> tuple[str, bytes, bytes, int]:
    return event.kind.name, event.key, event.value, event.revision


async def test_changes_come_in_order(endpoint: str) -> None:
    async with AsyncClient([endpoint]) as client, client.watch(prefix="w/", prev_kv=True) as changes:
        first = (await client.put("w/a", "1")).revision
        await client.put("other", "x")
        await client.put("w/a", "2")
        await client.delete(prefix="w/")
        events = [await anext(changes) for _ in range(3)]
        assert [summary(event) for event in events] == [
            ("PUT", b"w/a", b"1", first),
            ("PUT", b"w/a", b"2", first + 2),
            ("DELETE", b"w/a", b"", first + 3),
        ]
        assert [event.is_create for event in events] == [True, False, False]
        assert [event.previous and event.previous.value for event in events] == [None, b"1", b"2"]
        assert changes.revision == first + 3
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.05):
                await anext(changes)
        await client.put("w/b", "3")
        assert (await anext(changes)).key == b"w/b"


async def test_a_watch_sees_all_later_changes(endpoint: str) -> None:
    async with AsyncClient([endpoint]) as client, AsyncClient([endpoint]) as other:
        for number in range(5):  # The first watch also has to connect.
            changes, more = client.watch("w"), client.watch("w")
            await client.put("w", str(number))
            for each in (changes, more):
                assert (await anext(each)).value == b"%d" % number
                await each.close()
        changes = await client.watch("w")
        await other.put("w", "others")
        assert (await anext(changes)).value == b"others"


def test_a_blocking_watch_sees_all_later_changes(endpoint: str) -> None:
    with Client([endpoint]) as client, Client([endpoint]) as other:
        for number in range(5):
            changes = client.watch("w")
            other.put("w", str(number))
            assert next(changes).value == b"%d" % number


async def test_a_watch_without_a_server_fails_like_other_calls(tmp_path: Path, closed_endpoints: list[str]) -> None:
    make_keys(tmp_path, ["a", "b", "c", "d"])
    for keys in (None, tmp_path / "cluster.pub"):
        async with AsyncClient(closed_endpoints, cluster_keys=keys) as client:
            with pytest.raises(Unavailable) as expected:
                await client.put("k")
            changes = client.watch("k")
            for attempt in (anext(changes), anext(changes), client.watch("k").__aenter__()):
                with pytest.raises(Unavailable) as raised:
                    await attempt
                assert str(raised.value) == str(expected.value)


def test_a_blocking_watch_fails_when_it_is_created_without_a_server(closed_endpoints: list[str]) -> None:
    with Client(closed_endpoints) as client, pytest.raises(Unavailable):
        client.watch("k")


async def test_a_watch_can_start_at_a_past_revision_and_filter_events(endpoint: str) -> None:
    async with AsyncClient([endpoint]) as client:
        first = (await client.put("w/a", "1")).revision
        await client.delete("w/a")
        await client.put("w/b", "2")
        async with client.watch(prefix="w/", start_revision=first, puts=False) as deletes:
            assert summary(await anext(deletes)) == ("DELETE", b"w/a", b"", first + 1)
        async with client.watch("w/a", "w/c", start_revision=first, deletes=False) as puts:
            assert [(await anext(puts)).key for _ in range(2)] == [b"w/a", b"w/b"]
        async for event in client.watch("w/b", start_revision=first):
            assert summary(event) == ("PUT", b"w/b", b"2", first + 2)
            break
        async with client.watch("w/a", start_revision=first + 5) as future:
            for number in range(5):
                await client.put("w/a", str(number))
            assert [(await anext(future)).revision for _ in range(3)] == [first + 5, first + 6, first + 7]


async def test_a_watch_reports_lost_events_and_continues_after_them(endpoint: str) -> None:
    async with AsyncClient([endpoint]) as client:
        first = (await client.put("w", "1")).revision
        for number in range(2, 6):
            last = (await client.put("w", str(number))).revision
        await client.compact(last - 1)
        async with client.watch("w", start_revision=first) as changes:
            with pytest.raises(EventsLost) as raised:
                await anext(changes)
            assert (raised.value.first, raised.value.last) == (first, last - 2)
            assert [(await anext(changes)).value for _ in range(2)] == [b"4", b"5"]
        async with client.watch("w", start_revision=last - 1) as changes:
            assert (await anext(changes)).value == b"4"


async def test_the_revision_of_a_watch_advances_after_all_events_of_a_transaction(endpoint: str) -> None:
    async with AsyncClient([endpoint]) as client, client.watch(prefix="w/", bookmarks=True) as changes:
        done = await client.txn().then(*[watch_put(number) for number in range(5)]).commit()
        await client.put("other")
        revisions = []
        for _ in range(5):
            item = await anext(changes)
            assert isinstance(item, Event)
            revisions.append((item.revision, changes.revision))
        assert revisions == [(done.revision, done.revision - 1)] * 4 + [(done.revision, done.revision)]
        await changes.request_progress()
        item = await anext(changes)
        assert isinstance(item, Bookmark) and item.revision >= done.revision and changes.revision == item.revision


def watch_put(number: int) -> Any:
    return Put(f"w/{number}")


@pytest.mark.slow
async def test_a_slow_reader_misses_no_event_and_delays_no_other_watch(endpoint: str) -> None:
    async with AsyncClient([endpoint], timeout=FOR_BULK_WORK) as client:
        async with client.watch(prefix="w/") as slow, client.watch(prefix="w/") as quick:
            value = bytes(64 << 10)

            async def read() -> None:
                for _ in range(200):
                    await anext(quick)

            reading = asyncio.create_task(read())
            for number in range(200):
                await client.put(f"w/{number:03}", value)
            await reading
            assert slow._stream is not None and slow._stream._size < watch.MAX_BUFFERED_BYTES + (4 << 20)
            keys = [(await anext(slow)).key for _ in range(200)]
        assert keys == [b"w/%03d" % number for number in range(200)]
        await client.delete(prefix="w/")


@pytest.mark.slow
async def test_lost_connections_cause_no_lost_or_doubled_event(endpoint: str) -> None:
    async with AsyncExitStack() as stack:
        proxies = [await stack.enter_async_context(Proxy(endpoint, Random(number), 15)) for number in (1, 2)]
        client = await stack.enter_async_context(AsyncClient([endpoint]))
        watcher = await stack.enter_async_context(AsyncClient([proxy.endpoint for proxy in proxies]))
        changes = await stack.enter_async_context(watcher.watch(prefix="w/"))

        def is_finished(count: int) -> bool:
            return count >= 300 and sum(proxy.lost_answers for proxy in proxies) > 2

        async def write() -> list[int]:
            revisions: list[int] = []
            while not is_finished(len(revisions)):
                assert len(revisions) < 10_000, "the proxies lose too few connections"
                revisions.append((await client.put(f"w/{len(revisions) % 7}", str(len(revisions)))).revision)
            await client.put("w/end", "end")
            return revisions

        writing = asyncio.create_task(write())
        values = []
        while (event := await anext(changes)).value != b"end":
            values.append(event)
        assert [event.revision for event in values] == await writing
        assert [event.value for event in values] == [b"%d" % number for number in range(len(values))]


async def test_an_unreferenced_watch_is_ended(endpoint: str) -> None:
    async with AsyncClient([endpoint]) as client:
        async for _ in client.watch("w", start_revision=(await client.put("w")).revision):
            break
        gc.collect()
        (channel,) = [each.channel for each in client._calls.endpoints.each]
        assert channel is not None
        while channel.http2.streams:
            await asyncio.sleep(0.005)


def test_a_watch_outlives_the_last_reference_to_its_client(endpoint: str) -> None:
    client = Client(endpoint)
    changes, inner = client.watch("w"), client._wrapped
    del client
    with Client(endpoint) as other:
        other.put("w", "1")
    assert next(changes).value == b"1"
    changes._thread.wait(inner.close())


async def test_closing_ends_the_iteration(endpoint: str) -> None:
    async with AsyncClient([endpoint]) as client:
        changes = client.watch("w")
        await changes.__aenter__()

        async def read() -> list[Event]:
            return [event async for event in changes]

        reading = asyncio.create_task(read())
        await asyncio.sleep(0.02)
        await changes.close()
        assert await reading == []
        assert [event async for event in changes] == []
        orphan = client.watch("w")
        await orphan.__aenter__()
        waiting = asyncio.create_task(anext(orphan))
        await asyncio.sleep(0.02)
    with pytest.raises(NotExecuted):
        await waiting


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"key": "a", "start_revision": -1}, ValueError),
        ({"key": "a", "puts": False, "deletes": False}, ValueError),
        ({"key": "a", "prefix": "b"}, TypeError),
        ({}, TypeError),
    ],
)
def test_invalid_arguments_are_refused(options: dict[str, Any], error: type[Exception]) -> None:
    with pytest.raises(error):
        AsyncClient(["h:1"]).watch(**options)


# Scripted servers.


class Watched(Server):
    """A scripted server for watches. `asked`: the create requests that it has received."""

    def __init__(self, cluster: int = 1) -> None:
        super().__init__()
        self.cluster = cluster
        self.streams: list[ServerCall] = []
        self.asked: list[Any] = []
        self.refusal: tuple[int, str] | None = None
        self.mute = False  # True: it does not confirm the creation of watches.
        self.router.stream(WATCH, self._open)

    def _open(self, call: ServerCall) -> Watched:
        if self.refusal is not None:
            call.fail(*self.refusal)
        else:
            self.streams.append(call)
        return self

    def on_message(self, message: bytes) -> None:
        self.asked.append(etcd.WatchRequest.FromString(message).create_request)
        if self.streams and not self.mute:
            self.send(created=True)

    def send(self, revision: int = 7, **fields: Any) -> None:
        """Send a response on the last stream."""
        head = header(revision)
        head.cluster_id = self.cluster
        self.streams[-1].send(etcd.WatchResponse(header=head, **fields).SerializeToString())
        for connection in self.connections:
            connection.flush()

    def send_events(self, *revisions: int) -> None:
        """Send one event for each revision."""
        kvs = [etcd.KeyValue(key=b"k", value=b"v", mod_revision=each, create_revision=2) for each in revisions]
        self.send(events=[etcd.Event(kv=kv) for kv in kvs])

    def end(self, status: int, text: str) -> None:
        self.streams[-1].fail(status, text)
        for connection in self.connections:
            connection.flush()

    def on_half_close(self) -> None: ...
    def on_cancel(self) -> None: ...
    def on_drained(self) -> None: ...


async def test_after_a_reconnection_a_watch_continues_at_the_next_revision() -> None:
    async with Watched() as server, AsyncClient([server.endpoint]) as client, client.watch("k") as changes:
        assert server.asked[-1].start_revision == 0 and server.asked[-1].progress_notify
        assert server.streams[-1].head.metadata["hasleader"] == "true"
        await server.hang_up()
        reading = asyncio.create_task(anext(changes))
        while len(server.asked) < 2:
            await asyncio.sleep(0.005)
        assert server.asked[-1].start_revision == 8, "the watch was created at revision 7"
        server.send_events(7, 8, 9, 9)
        assert (await reading).revision == 8
        assert [(await anext(changes)).revision for _ in range(2)] == [9, 9]
        server.send(20)  # A periodic progress notification.
        server.send(30, watch_id=-1)  # The answer to a progress request, which some servers send too early.
        server.end(Status.UNAVAILABLE, "etcdserver: no leader")
        reading = asyncio.create_task(anext(changes))
        while len(server.asked) < 3:
            await asyncio.sleep(0.005)
        assert server.asked[-1].start_revision == 21 and changes.revision == 30
        server.send_events(21)
        assert (await reading).revision == 21


async def test_many_watches_leave_room_for_other_calls() -> None:
    async with Watched() as server, AsyncClient([server.endpoint]) as client, AsyncExitStack() as watches:
        server.put = put_done
        await client.put("k")
        server.connections[0].http2.limit_streams(8)
        for _ in range(9):
            await watches.enter_async_context(client.watch("k"))
        await client.put("k", timeout=60)
        assert len(server.connections) == 2
        await watches.aclose()
        while len(server.connections) > 1:
            await asyncio.sleep(0)


async def test_cancelling_the_wait_for_an_event_does_not_end_the_watch() -> None:
    async with Watched() as server, AsyncClient([server.endpoint]) as client:
        server.mute = True
        changes = client.watch("k")
        reading = asyncio.create_task(anext(changes))
        while not server.asked:
            await asyncio.sleep(0)
        reading.cancel()
        await asyncio.wait([reading])
        server.send(created=True)
        server.send_events(8)
        assert (await anext(changes)).revision == 8 and len(server.asked) == 1
        closed = client.watch("k")
        reading = asyncio.create_task(anext(closed, None))
        while len(server.asked) < 2:
            await asyncio.sleep(0)
        await closed.close()
        assert await reading is None


async def test_a_watch_is_created_on_another_endpoint_if_one_has_no_leader_or_hangs() -> None:
    async with Watched() as one, Watched() as other:
        one.refusal = (Status.UNAVAILABLE, "etcdserver: no leader")
        async with AsyncClient([one.endpoint, other.endpoint]) as client:
            for _ in range(4):
                async with client.watch("k"):
                    pass
        one.refusal, one.mute = None, True
        async with AsyncClient([one.endpoint], timeout=0.1) as client:
            with pytest.raises(NotExecuted, match="not created in time"):
                await client.watch("k").__aenter__()
    async with AsyncClient([one.endpoint]) as client:
        with pytest.raises(Unavailable):
            await client.watch("k").__aenter__()


async def test_permanent_errors_end_a_watch() -> None:
    async with Watched() as server, AsyncClient([server.endpoint]) as client:
        async with client.watch("k") as changes:
            server.send(created=True, canceled=True, watch_id=-1, cancel_reason="etcdserver: permission denied")
            with pytest.raises(PermissionDenied):
                await anext(changes)
        async with client.watch("k") as changes:
            server.send(canceled=True)
            with pytest.raises(Refused, match="cancelled by the server"):
                await anext(changes)
        server.refusal = (Status.UNAUTHENTICATED, "etcdserver: invalid auth token")
        with pytest.raises(Refused, match="invalid auth token"):
            await client.watch("k").__aenter__()


async def test_a_watch_that_stays_refused_logs_the_reason_once(caplog) -> None:
    async with Watched() as server, AsyncClient([server.endpoint]) as client, client.watch("k") as changes:
        reading = asyncio.create_task(anext(changes))
        server.refusal = (Status.UNAVAILABLE, "this key was revoked")
        await server.hang_up()
        await asyncio.sleep(2)
        assert not caplog.text
        await asyncio.sleep(15)
        assert caplog.text.count("this key was revoked") == 1 and not reading.done()
        reading.cancel()


async def test_events_from_another_cluster_are_refused() -> None:
    async with Watched(1) as one, AsyncClient([one.endpoint]) as client, client.watch("k") as changes:
        one.cluster = 2
        one.send_events(8)
        with pytest.raises(Refused, match="another cluster"):
            await anext(changes)


def test_events_are_numbered_as_etcds() -> None:
    assert [int(kind) for kind in EventKind] == [etcd.Event.PUT, etcd.Event.DELETE]
