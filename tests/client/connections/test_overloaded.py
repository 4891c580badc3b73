"""Each kind of call waits for an overloaded server until its deadline. The servers are scripted."""

import asyncio
from hashlib import sha256

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient
from ostraka.client.backup import SNAPSHOT, download_backup
from ostraka.client.buckets import CHANGE
from ostraka.client.session import REGISTER
from ostraka.client.watch import WATCH
from ostraka.errors import OutcomeUnknown, Overloaded
from ostraka.transport.http2 import Status
from tests.client.scripted import Server, after, fails, found, hang_up, header, position_of, put_done

TOO_MANY = fails(Status.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
TIMEOUT = 5.0  # The client's default.


def shortage(call, message):
    call.fail(Status.UNAVAILABLE, "there is no connection available", [("ostraka-error", "Overloaded")])


def empty(call, message):
    call.reply(b"")


def server_with(wrap):
    """A server whose handlers are wrapped, except that of new sessions."""
    server = Server(put=wrap(put_done), range=wrap(found), commit=wrap(empty))
    server.router.unary(REGISTER, lambda call, _: call.reply(etcd.RegisterResponse(client=7).SerializeToString()))
    server.router.unary(CHANGE, wrap(empty))
    server.router.unary("/etcdserverpb.Lease/LeaseGrant", wrap(empty))
    return server


async def commit(client):
    async with client.transaction() as transaction:
        await transaction.put("k", "v")


CALLS = {
    "put": lambda client: client.put("k"),
    "get": lambda client: client.get("k"),
    "weak get": lambda client: client.get("k", consistency="eventual"),
    "session": lambda client: client.session().put("k"),
    "commit": commit,
    "bucket": lambda client: client.bucket("b").counter("k").add(1),
    "any method": lambda client: client.call("/etcdserverpb.Lease/LeaseGrant", etcd.LeaseGrantRequest(TTL=5)),
}


@pytest.mark.parametrize("refusal", [TOO_MANY, shortage])
@pytest.mark.parametrize("kind", CALLS)
async def test_a_refused_call_is_retried(kind, refusal):
    answered = []

    def wrap(handler):
        return after(5, refusal, lambda *request: answered.append(handler(*request)))

    async with server_with(wrap) as server, AsyncClient([server.endpoint]) as client:
        await CALLS[kind](client)
    assert len(answered) == 1


@pytest.mark.parametrize("kind", CALLS)
async def test_retries_back_off_and_end_at_the_deadline(kind):
    times = []

    def refuse(call, message):
        times.append(asyncio.get_running_loop().time())
        shortage(call, message)

    async with server_with(lambda _: refuse) as server, AsyncClient([server.endpoint]) as client:
        with pytest.raises(Overloaded):
            await CALLS[kind](client)
    assert 0.75 * TIMEOUT < times[-1] - times[0] < TIMEOUT
    assert len(times) < 30


async def test_a_retry_goes_to_the_next_endpoint():
    async with (
        Server(put=shortage) as busy,
        Server(put=put_done) as free,
        AsyncClient([busy.endpoint, free.endpoint]) as client,
    ):
        for _ in range(4):
            await client.put("k")
        assert busy.calls and len(free.calls) == 4


async def test_a_read_whose_retry_times_out_reports_the_overload():
    async with Server(range=after(1, shortage, lambda *_: None)) as server, AsyncClient([server.endpoint]) as client:
        with pytest.raises(Overloaded):
            await client.get("k")


def numbers(server):
    return [position_of(call.metadata["ostraka-request"]) for call in server.calls]


async def test_a_session_takes_a_new_number_since_the_cluster_may_have_stored_the_refusal():
    async with server_with(lambda done: after(2, TOO_MANY, done)) as server, AsyncClient([server.endpoint]) as client:
        await client.session().put("k")
        assert numbers(server) == [1, 2, 3]


async def test_after_a_lost_reply_a_session_keeps_its_number():
    server = server_with(lambda done: after(1, hang_up, after(2, shortage, done)))
    async with server, AsyncClient([server.endpoint]) as client:
        await client.session().put("k")
        assert numbers(server) == [1, 1, 1, 1]


@pytest.mark.parametrize("kind", ["session", "commit", "bucket"])
async def test_refusals_do_not_hide_a_lost_reply(kind):
    async with server_with(lambda _: after(1, hang_up, shortage)) as server, AsyncClient([server.endpoint]) as client:
        with pytest.raises(OutcomeUnknown):
            await CALLS[kind](client)


class Stream:
    """Passes each message of a stream to a handler."""

    def __init__(self, call, handler):
        self.on_message = lambda message: handler(call, message)
        self.on_half_close = self.on_cancel = self.on_drained = lambda: None


async def test_a_refused_watch_is_retried():
    def create(call, message):
        call.send(etcd.WatchResponse(header=header(2), created=True).SerializeToString())
        event = etcd.Event(kv=etcd.KeyValue(key=b"k", mod_revision=3))
        call.send(etcd.WatchResponse(header=header(3), events=[event]).SerializeToString())

    handler = after(3, shortage, create)
    async with Server() as server, AsyncClient([server.endpoint]) as client:
        server.router.stream(WATCH, lambda call: Stream(call, handler))
        async with client.watch("k") as watch:
            assert (await anext(watch)).key == b"k"


async def test_a_refused_backup_is_retried(tmp_path):
    content = b"data" + sha256(b"data").digest()
    reply = etcd.SnapshotResponse(blob=content).SerializeToString()
    async with Server() as server, AsyncClient([server.endpoint]) as client:
        server.router.unary(SNAPSHOT, after(3, TOO_MANY, lambda call, _: call.reply(reply)))
        with (tmp_path / "backup").open("wb") as file:
            await download_backup(client._calls, file)
    assert (tmp_path / "backup").read_bytes() == content
