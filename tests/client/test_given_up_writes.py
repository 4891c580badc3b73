"""A client's writes of keys use sessions, so a write that was given up never replaces a later one."""

import asyncio
import itertools
from collections import Counter
from contextlib import suppress
from functools import partial

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, Client, Put, Version
from ostraka.client.connections.channel import Channel
from ostraka.client.connections.inline import to_loop
from ostraka.client.kv import COMMIT, PUT, TXN
from ostraka.client.session import REGISTER, REQUEST_WINDOW
from ostraka.database.sessions import Sessions
from ostraka.errors import (
    LeaseNotFound,
    NoSpace,
    OutcomeUnknown,
    PermissionDenied,
    Refused,
    Unavailable,
)
from ostraka.translation.error_classes import SessionTaken
from ostraka.transport.http2 import Status
from ostraka.transport.http2.client import Outcome
from tests.client.conftest import ON_ETCD, create_keyspace
from tests.client.scripted import Server, put_done
from tests.conftest import CONSENSUS
from tests.virtual.cluster import virtual_cluster

on_ostraka = pytest.mark.parametrize("cluster", ["ostraka"], indirect=True)
AUTH = "/etcdserverpb.Auth/"


@pytest.fixture(params=["default"] if CONSENSUS == "pbft" else ["default", "sharded"])
def keyspace(request, endpoint):
    if request.param == "sharded":
        create_keyspace(endpoint, [b"m"])
    return request.param


class Network:
    """Counts the calls of a client. A request that contains "old" or "slow" gets no further than to `held`."""

    def __init__(self, client):
        self.paths = Counter()
        self.held = {}
        self.lets_slow_pass = asyncio.Event()
        self._unary, client._calls.unary = client._calls.unary, self.unary

    async def unary(self, path, request, timeout=None, **options):
        self.paths[path] += 1
        if "slow" in str(request):
            await self.lets_slow_pass.wait()
        if "old" in str(request):
            await to_loop()
            self.held[path] = partial(self._unary, path, request, **options)
            await asyncio.sleep(timeout or 1)
            raise OutcomeUnknown("no answer in time")
        return await self._unary(path, request, timeout, **options)

    async def deliver_old(self):
        """Let the held request arrive at last."""
        _, send = self.held.popitem()
        with suppress(OutcomeUnknown, Refused):
            await send()


async def commit(client, value, key="k"):
    async with client.transaction() as t:
        await t.put(key, value)


WRITES = {
    "put": lambda client, value: client.put("k", value),
    "put with a TTL": lambda client, value: client.put("k", value, ttl=600),
    "swap": lambda client, value: client.txn().when(Version("k") > 0).then(Put("k", value)).commit(),
    "put in a session": lambda client, value: client.session().put("k", value),
    "commit": commit,
}


async def time_out(write):
    with pytest.raises(OutcomeUnknown):
        await write


async def cancel(write):
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(write, 0.1)


async def check_each_pair_of_writes(endpoint, keyspace=""):
    async with AsyncClient(endpoint, keyspace=keyspace, timeout=1) as client:
        network = Network(client)
        await client.put("k")
        for number, (old, new) in enumerate(itertools.product(WRITES, WRITES)):
            await (cancel if number % 2 else time_out)(WRITES[old](client, "old"))
            await WRITES[new](client, "new")
            await network.deliver_old()
            assert (await client.get("k")).value == b"new", (old, new)


@pytest.mark.medium
@on_ostraka
async def test_no_kind_of_write_replaces_a_later_one(endpoint, keyspace):
    await check_each_pair_of_writes(endpoint, keyspace)


@pytest.mark.medium
def test_at_the_port_of_a_sharded_keyspace_no_kind_of_write_replaces_a_later_one(tmp_path):
    """The client takes it for the default keyspace, so its commits name a session, which the keyspace ignores."""
    with virtual_cluster(tmp_path) as cluster:
        [member] = cluster.found(1, "--listen-keyspace-urls=orders=http://0.0.0.0:2381")
        cluster.run("keyspace", "create", "orders", "--sharded", "--groups=2", "--split=c")
        asyncio.run(check_each_pair_of_writes(member.endpoint.replace(":2379", ":2381")))


@on_ostraka
async def test_the_fences_of_commits_change_no_key_and_take_no_revision(endpoint, keyspace):
    async with AsyncClient(endpoint, keyspace=keyspace) as client:
        network, keys = Network(client), [b"\0", b"\0\0", b"z", b"z" * 2000]
        for key in keys:
            last = await client.put(key, "first")
        await cancel(asyncio.gather(*(commit(client, "old", key) for key in keys)))
        assert (await client.put("k", "new")).revision == last.revision + 1
        await network.deliver_old()
        assert [(await client.get(key)).value for key in keys] == [b"first"] * len(keys)
        await client.put("k")
        assert network.paths[COMMIT] == 2 * len(keys)


@on_ostraka
async def test_a_deletion_that_was_given_up_deletes_no_later_key(endpoint):
    async with AsyncClient(endpoint) as client:
        network = Network(client)
        await cancel(client.delete("a", "old"))
        await client.put("k")
        await network.deliver_old()
        assert await client.get("k")
        assert network.paths[TXN] == 0, "the put itself has fenced it"


@on_ostraka
@pytest.mark.parametrize("is_executed", [False, True])
async def test_a_later_write_does_not_wait_for_a_slow_earlier_one(endpoint, keyspace, is_executed):
    async with AsyncClient(endpoint, keyspace=keyspace) as client:
        network = Network(client)
        slow = asyncio.create_task(client.put("other", "slow"))
        await asyncio.sleep(0.1)
        await cancel(client.put("k", "old"))
        if is_executed:
            await network.held[PUT]()
        await asyncio.gather(*(client.put("k", "new") for _ in range(5)))
        await network.deliver_old()
        network.lets_slow_pass.set()
        await slow
        assert (await client.get("k")).value == b"new"
        assert network.paths[TXN] == 1


@on_ostraka
async def test_the_writes_that_were_given_up_behind_a_slow_one_are_fenced_together(endpoint, keyspace):
    async def unary_at_a_distance(*arguments, **options):
        await asyncio.sleep(0.1)
        return await network.unary(*arguments, **options)

    async with AsyncClient(endpoint, keyspace=keyspace) as client:
        network = Network(client)
        slow = asyncio.create_task(client.put("other", "slow"))
        await asyncio.sleep(0.1)
        await cancel(asyncio.gather(*(client.put("k", "old") for _ in range(30))))
        client._calls.unary = unary_at_a_distance
        await client.put("k", "new", timeout=2)
        await network.deliver_old()
        network.lets_slow_pass.set()
        await slow
        assert (await client.get("k")).value == b"new"


@pytest.fixture
def lose_reply(monkeypatch):
    """A list of methods. The next call of each is executed, but its reply is lost."""
    paths, unary = [], Channel.unary

    async def lossy_unary(channel, path, *arguments):
        outcome = await unary(channel, path, *arguments)
        if path not in paths:
            return outcome
        paths.remove(path)
        return Outcome(Status.UNAVAILABLE, "the connection ended")

    monkeypatch.setattr(Channel, "unary", lossy_unary)
    return paths


@on_ostraka
@pytest.mark.parametrize(("kind", "fence"), [("put", TXN), ("commit", TXN), ("commit", COMMIT)])
async def test_a_fence_whose_reply_is_lost_costs_no_error(endpoint, lose_reply, kind, fence):
    """These fences succeed by a refusal, which leaves the outcome of their first attempts unknown."""
    async with AsyncClient(endpoint) as client:
        network = Network(client)
        slow = asyncio.create_task(WRITES[kind](client, "slow"))
        await asyncio.sleep(0.1)
        await cancel(WRITES[kind](client, "old"))
        await network.deliver_old()
        lose_reply.append(fence)
        await client.put("k", "new")
        assert not lose_reply
        network.lets_slow_pass.set()
        await slow


async def test_a_lost_reply_costs_no_error_at_a_server_without_sessions(lose_reply):
    lose_reply.append(REGISTER)
    async with Server(put=put_done) as server, AsyncClient(server.endpoint) as client:
        await client.put("k")
    assert not lose_reply and len(server.calls) == 1


@on_ostraka
async def test_if_the_fence_finds_a_stored_refusal_a_write_waits_for_the_earlier_ones(endpoint):
    async with AsyncClient(endpoint) as client:
        network = Network(client)
        slow = asyncio.create_task(client.put("other", "slow"))
        await asyncio.sleep(0.1)
        await cancel(client.put("k", "old", lease=7))
        with pytest.raises(LeaseNotFound):
            await network.held[PUT]()
        with pytest.raises(Unavailable, match="not sent: earlier writes"):
            await client.put("k", "new", timeout=0.5)
        asyncio.get_running_loop().call_later(0.5, network.lets_slow_pass.set)
        await asyncio.gather(slow, client.put("k", "new"))


@on_ostraka
def test_a_blocking_client_fences_the_writes_of_its_inline_session_and_of_the_loop(endpoint):
    with Client(endpoint, timeout=1) as client:
        network = Network(client._wrapped)
        for old, new in [(None, 600), (600, None), (None, None)]:  # A put with a TTL needs the loop.
            with pytest.raises(OutcomeUnknown):
                client.put("k", "old", ttl=old)
            client.put("k", "new", ttl=new)
            client._thread.wait(network.deliver_old())
            assert client.get("k").value == b"new"
        assert network.paths[REGISTER] == 2


@pytest.mark.medium
@on_ostraka
async def test_a_burst_that_was_given_up_needs_one_fence_for_each_other_session(endpoint):
    async with AsyncClient(endpoint) as client:
        network = Network(client)
        await cancel(asyncio.gather(*(client.put("k", "old") for _ in range(3 * REQUEST_WINDOW))))
        await client.put("k", "new")
        await network.deliver_old()
        assert (await client.get("k")).value == b"new"
        assert (network.paths[REGISTER], network.paths[TXN]) == (3, 2)


@pytest.fixture
def two_sessions(monkeypatch):
    """The cluster keeps no more."""
    begin = Sessions.begin

    def begin_with_limit(sessions, *arguments, **options):
        sessions._max_sessions = 2
        return begin(sessions, *arguments, **options)

    monkeypatch.setattr(Sessions, "begin", begin_with_limit)


@on_ostraka
async def test_a_client_does_not_notice_that_short_programs_have_evicted_its_session(two_sessions, endpoint, keyspace):
    async def run_short_programs():
        for _ in range(2):
            async with AsyncClient(endpoint, keyspace=keyspace) as other:
                await other.put("other")

    async with AsyncClient(endpoint, keyspace=keyspace) as client:
        network = Network(client)
        await client.put("k")
        await run_short_programs()
        await asyncio.gather(*(client.put("k") for _ in range(5)))
        await cancel(client.put("k", "old"))
        await run_short_programs()
        await client.put("k", "new")
        await network.deliver_old()
        pair = await client.get("k")
        assert (pair.value, pair.version, network.paths[REGISTER]) == (b"new", 7, 3)


@pytest.mark.parametrize("cluster", ["ostraka", ON_ETCD], indirect=True)
async def test_a_program_asks_for_a_session_once(endpoint):
    async with AsyncClient(endpoint) as client:
        network = Network(client)
        await asyncio.gather(*(client.put("k") for _ in range(20)))
        assert (await client.put("k", prev_kv=True)).previous.version == 20
    assert network.paths == {REGISTER: 1, PUT: 21}


@on_ostraka
async def test_large_replies_reach_their_callers_once_and_need_no_further_session(endpoint, keyspace):
    """Together, they exceed the space of a session."""
    async with AsyncClient(endpoint, keyspace=keyspace) as client:
        await client.put("k", bytes(600_000))
        network = Network(client)
        slow = asyncio.create_task(client.put("slow"))
        results = await asyncio.gather(*(client.put("k", bytes(600_000), prev_kv=True) for _ in range(4)))
        assert sorted(result.previous.version for result in results) == [1, 2, 3, 4]
        network.lets_slow_pass.set()
        await slow
    assert network.paths == {PUT: 5}


async def test_the_writes_of_a_burst_fail_together_if_no_endpoint_is_reachable():
    async with AsyncClient("127.0.0.1:1") as client:
        network = Network(client)
        errors = await asyncio.gather(*(client.put("k") for _ in range(20)), return_exceptions=True)
    assert {type(error) for error in errors} == {Unavailable} and network.paths == {REGISTER: 1}


@pytest.mark.medium
@pytest.mark.skipif(CONSENSUS == "pbft", reason="PBFT clusters have no passwords")
@on_ostraka
async def test_a_user_who_may_only_write_one_key_needs_no_other_permission(endpoint, keyspace):
    async with AsyncClient(endpoint, keyspace=keyspace) as root:
        for name in ("root", "app"):
            await root.call(f"{AUTH}UserAdd", etcd.AuthUserAddRequest(name=name, password="p"))
            await root.call(f"{AUTH}RoleAdd", etcd.AuthRoleAddRequest(name=name))
            await root.call(f"{AUTH}UserGrantRole", etcd.AuthUserGrantRoleRequest(user=name, role=name))
        grant = etcd.AuthRoleGrantPermissionRequest(name="app", perm={"permType": "WRITE", "key": b"k"})
        await root.call(f"{AUTH}RoleGrantPermission", grant)
        await root.call(f"{AUTH}AuthEnable", etcd.AuthEnableRequest())
    async with AsyncClient(endpoint, keyspace=keyspace, user="app", password="p") as client:
        network = Network(client)
        with pytest.raises(PermissionDenied, match="forbidden"):
            await client.put("forbidden")
        for key in ("k", "forbidden"):
            await cancel(client.session().put(key, "old"))
            await client.put("k", "new")
            with pytest.raises(SessionTaken):
                await network.held[PUT]()
            await cancel(commit(client, "old", key))
            await client.put("k", "new")
            await network.deliver_old()
        async with AsyncClient(endpoint, keyspace=keyspace, user="root", password="p") as root:
            assert [pair.value for pair in (await root.get_prefix("")).kvs] == [b"new"]


@pytest.mark.medium
def test_a_new_client_can_delete_in_a_full_database_also_after_it_has_given_up_a_write(tmp_path):
    async def delete():
        async with AsyncClient(cluster.endpoints) as client:
            Network(client)
            await cancel(client.session().put("k", "old"))
            with pytest.raises(NoSpace):
                await client.put("k")
            await cancel(commit(client, "old"))
            assert (await client.delete("k", prev_kv=True)).deleted == 1

    with virtual_cluster(tmp_path) as cluster:
        cluster.found(1, "--quota-backend-bytes=50000", "--auto-compaction-retention=0")
        filler = cluster.client()
        with pytest.raises(NoSpace):
            for _ in range(100):
                filler.put("k", bytes(4096))
        asyncio.run(delete())
