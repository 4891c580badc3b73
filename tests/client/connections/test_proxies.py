"""A proxy's refusal says nothing about the server behind it, so a client remembers none."""

from contextlib import suppress

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient
from ostraka.client.kv import TXN
from ostraka.client.session import REGISTER
from ostraka.errors import NotExecuted, NotSupported, OutcomeUnknown
from ostraka.mirror.clusters import Source
from ostraka.server.services.sharding.commands import NOT_UPGRADED
from ostraka.transport.http2 import Status
from tests.client.scripted import KEYSPACES, PUT, Server, after, fails, put_done


def http(status):
    def answer(call, message):
        call.send_head(status, [(b"content-type", b"text/plain")])
        call.end_stream(b"")

    return answer


PROXIES = {f"HTTP {status}": http(status) for status in (400, 401, 403, 404, 405, 429, 500, 501, 502, 503)} | {
    "no route": fails(Status.UNIMPLEMENTED, ""),
    "an error page": fails(Status.UNIMPLEMENTED, "unimplemented"),
    "a rule": fails(Status.PERMISSION_DENIED, "access denied"),
    "a login": fails(Status.UNAUTHENTICATED, "no credentials"),
}
each_proxy = pytest.mark.parametrize("proxy", PROXIES.values(), ids=PROXIES)


def registered(call, message):
    call.reply(etcd.RegisterResponse(client=7).SerializeToString())


def with_methods(server, methods):
    for path, handler in methods.items():
        server.router.unary(path, handler)
    return server


def have_sessions(server):
    return ["ostraka-client" in call.head.metadata for call in server.calls]


@each_proxy
async def test_a_refused_registration_leaves_sessions_on(proxy):
    server = with_methods(Server(put=put_done), {REGISTER: after(1, proxy, registered)})
    async with server, AsyncClient(server.endpoint) as client:
        with suppress(NotExecuted):
            await client.put("k")
        await client.put("k")
    assert server.calls and all(have_sessions(server))


@pytest.mark.parametrize("proxy", ["HTTP 404", "no route"])
async def test_a_write_waits_while_a_proxy_has_no_route(proxy):
    refusing = PROXIES[proxy]
    server = with_methods(Server(put=after(3, refusing, put_done)), {REGISTER: after(3, refusing, registered)})
    async with server, AsyncClient(server.endpoint) as client:
        await client.put("k")
    assert have_sessions(server) == 4 * [True]


async def test_writes_have_no_session_only_until_the_members_are_upgraded():
    register = after(1, fails(NOT_UPGRADED.code, NOT_UPGRADED.message), registered)
    server = with_methods(Server(put=put_done), {REGISTER: register})
    async with server, AsyncClient(server.endpoint) as client:
        await client.put("k")
        await client.put("k")
    assert have_sessions(server) == [False, True]


async def test_a_client_begins_a_session_after_its_etcd_was_replaced_behind_a_proxy():
    def in_new_cluster(call, message):
        call.reply(etcd.PutResponse(header={"cluster_id": 9}).SerializeToString())

    async with Server(put=put_done) as server, AsyncClient(server.endpoint) as client:
        await client.put("k")
        with_methods(server, {REGISTER: registered}).put = in_new_cluster
        await client.put("k")
        await client.put("k")
    assert have_sessions(server) == [False, False, True]


@each_proxy
async def test_a_refusal_does_not_send_a_keyspaces_writes_to_etcd(proxy):
    unknown = fails(Status.UNIMPLEMENTED, "unknown service ostraka.v1.Keyspaces")
    server = with_methods(Server(put=put_done), {KEYSPACES: after(1, proxy, unknown)})
    async with server, AsyncClient(server.endpoint, keyspace="orders") as client:
        with suppress(NotExecuted):
            await client.put("k")
        with pytest.raises(NotSupported, match="no sharded keyspaces"):
            await client.call(PUT, etcd.PutRequest(key=b"k"))
    assert not server.calls


@each_proxy
async def test_a_refused_fence_is_sent_again(proxy):
    def fence(call, message):
        fences.append(len(server.calls))
        call.reply(b"")

    fences = []
    server = with_methods(Server(), {REGISTER: registered, TXN: after(1, proxy, fence)})
    async with server, AsyncClient(server.endpoint) as client:
        with pytest.raises(OutcomeUnknown):
            await client.put("k", "old", timeout=0.1)
        server.put = put_done
        async with client.session() as other:  # Its writes can't acknowledge the first one.
            with suppress(NotExecuted):
                await other.put("k", "new")
            await other.put("k", "new")
    assert fences == [1]


@each_proxy
async def test_a_refusal_does_not_make_a_mirror_take_its_source_for_etcd(proxy):
    def one_keyspace(call, message):
        call.reply(etcd.KeyspaceListResponse(keyspaces=[{"name": "orders"}]).SerializeToString())

    server = with_methods(Server(), {KEYSPACES: after(1, proxy, one_keyspace)})
    async with server, AsyncClient(server.endpoint) as client:
        source = Source(client._calls)
        with suppress(NotExecuted):
            assert list(await source.keyspaces()) == ["orders"]
        assert list(await source.keyspaces()) == ["orders"]
