"""Blocking calls in the caller's thread follow the same rules as all others. The servers are scripted."""

import asyncio
import itertools
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from unittest import mock

import pytest

from ostraka.api import etcd
from ostraka.client import Client, threads
from ostraka.client.connections import direct
from ostraka.errors import NotExecuted, OutcomeUnknown
from ostraka.transport.http2 import Status
from tests.client.scripted import NO_LEADER, Server, after, fails, found, hang_up, put_done
from tests.timeouts import NEVER_REACHED

from .direct_calls import eager_connections, switches, until, until_direct


class Stage(ExitStack):
    """Servers in a thread of their own, and their clients."""

    def __init__(self):
        super().__init__()
        self.thread = threads.LoopThread("servers")
        self.callback(self.thread._thread.join)
        self.callback(self.thread.loop.call_soon_threadsafe, self.thread._stopping.set)

    def server(self):
        server = self.thread.wait(Server(put=put_done, range=found).__aenter__())
        self.callback(lambda: self.thread.wait(server.__aexit__()))
        return server

    def client(self, *servers, **options):
        """A client whose next call is direct."""
        client = self.enter_context(Client([each.endpoint for each in servers], timeout=NEVER_REACHED, **options))
        client.put("k")  # It learns that these servers have no sessions.
        until(lambda: client.get("k") and len(client._wrapped._calls.direct._lenders) == len(servers))
        until_direct(lambda: client.get("k"))
        for each in servers:
            each.calls.clear()
        return client


@pytest.fixture
def stage():
    with eager_connections(), closing(Stage()) as made:
        yield made


@pytest.fixture
def server(stage):
    return stage.server()


@pytest.fixture
def client(stage, server):
    return stage.client(server)


def short_wait():
    return mock.patch.object(direct, "MAX_WAIT", 0.001)


@pytest.mark.parametrize("refusal", [NO_LEADER, fails(Status.RESOURCE_EXHAUSTED, "etcdserver: too many requests")])
def test_a_refused_write_is_repeated_in_the_loop(server, client, refusal):
    server.put = after(1, refusal, put_done)
    assert client.put("k").revision == 2
    first, second = server.calls
    assert first.connection is not second.connection


def test_a_write_without_a_reply_is_not_repeated(server, client):
    server.put = hang_up
    with pytest.raises(OutcomeUnknown):
        client.put("k")
    assert len(server.calls) == 1


def test_a_read_without_a_reply_is_repeated(server, client):
    server.range = after(1, hang_up, found)
    assert client.get("k").value == b"v"


def test_no_write_is_sent_on_a_connection_that_has_ended(stage, server, client):
    stage.thread.loop.call_soon_threadsafe(server.connections[-1].transport.abort)
    until(lambda: len(server.connections) == 1)
    stage.thread.wait(asyncio.sleep(0))
    assert client.put("k").revision == 2


def test_the_loop_receives_a_late_reply(stage, server, client):
    async def reply():
        put_done(server.calls[0], b"")
        server.speak()

    server.put = None
    with short_wait(), ThreadPoolExecutor() as pool:
        put = pool.submit(client.put, "k")
        until(lambda: server.calls and client._wrapped._calls._outliers.pending_count)
        stage.thread.wait(reply())
        assert put.result().revision == 2
    assert len(server.calls) == 1
    until_direct(lambda: client.get("k"))


@pytest.mark.parametrize(("method", "error"), [(Client.put, OutcomeUnknown), (Client.get, NotExecuted)])
def test_a_call_ends_at_its_timeout(server, client, method, error):
    server.silent = True
    with pytest.raises(error):
        method(client, "k", timeout=0.05)


def test_reads_leave_a_silent_endpoint(stage, server):
    client = stage.client(server, stage.server())
    server.silent = True
    with short_wait():
        assert [client.get("k").value for _ in range(4)] == [b"v"] * 4


def test_a_read_leaves_a_direct_connection_that_alone_is_silent(server, client):
    server.connections[-1].flush = lambda: None
    with short_wait():
        assert client.get("k").value == b"v"


def test_an_expired_token_is_renewed(stage, server):
    tokens = (etcd.AuthenticateResponse(token=str(number)).SerializeToString() for number in itertools.count())
    server.router.unary("/etcdserverpb.Auth/Authenticate", lambda call, _: call.reply(next(tokens)))
    client = stage.client(server, user="ada", password="secret")
    server.put = after(1, fails(Status.UNAUTHENTICATED, "etcdserver: invalid auth token"), put_done)
    client.put("k")
    until_direct(lambda: client.put("k"))
    assert [call.metadata["token"] for call in server.calls[:3]] == ["0", "1", "1"]


def test_a_connection_to_another_member_is_not_used(stage, server):
    def reply(call, _):
        call.reply(etcd.MemberListResponse(header={"member_id": id(call.connection)}).SerializeToString())

    server.probe = reply
    with Client(server.endpoint) as client:
        while server.probes < 6:
            assert switches(lambda: client.get("k")) == 1


def test_many_calls_at_once_all_use_the_loop(server, client):
    server.put = None
    with ThreadPoolExecutor(8) as pool, client:
        for _ in range(8):
            pool.submit(client._thread.wait, client._wrapped.put("k"))
        until(lambda: len(server.calls) == 8)
        client.get("k")
        assert len({call.connection for call in server.calls}) == 1


def test_an_unused_connection_is_closed(server, client):
    with mock.patch.object(direct, "IDLE_TIMEOUT", 0):
        until(lambda: len(server.connections) == 1)


def test_the_shared_connection_does_not_fall_silent(client):
    shared = client._wrapped._calls.endpoints.each[0].channel
    shared.last_received = float("-inf")
    until(lambda: shared.last_received > 0)


def during_put(server, client, handler):
    """Make a put that gets no reply. A real signal arrives meanwhile."""
    caller = threading.get_ident()
    server.put = after(1, lambda *_: signal.pthread_kill(caller, signal.SIGUSR1), put_done)
    before = signal.signal(signal.SIGUSR1, handler)
    try:
        with mock.patch.object(direct, "MAX_WAIT", 0.25):
            client.put("k")
    finally:
        signal.signal(signal.SIGUSR1, before)


def test_a_signal_handler_can_call_the_client_and_cancel_the_waiting_call(server, client):
    def handler(*_):
        raise TimeoutError(client.put("other").revision)

    with pytest.raises(TimeoutError, match="2"):
        during_put(server, client, handler)
    until(lambda: server.cancelled == 1)


@pytest.mark.parametrize("other_clients", [0, 1])
def test_a_write_during_which_the_client_is_closed_has_an_unknown_outcome(stage, server, client, other_clients):
    for _ in range(other_clients):  # Then the loop stays.
        stage.enter_context(Client(server.endpoint))
    with pytest.raises(OutcomeUnknown):
        during_put(server, client, lambda *_: client.close())
    until(lambda: not server.connections)


def test_a_call_works_within_a_running_loop(server, client):
    async def main():
        until_direct(lambda: client.put("k"))
        server.put = after(1, NO_LEADER, put_done)
        return client.put("k").revision

    assert asyncio.run(main()) == 2
