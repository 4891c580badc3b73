"""Clients and further workers call a replicated object."""

import asyncio
import dataclasses
import fcntl
import json
from contextlib import closing
from copy import deepcopy
from datetime import datetime
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

import ostraka
from ostraka.api import etcd
from ostraka.client import AsyncClient, Client, Put, Version
from ostraka.embed import Node, replicate
from ostraka.embed.calling.remote import CALL
from ostraka.embed.classes.definition import encode
from ostraka.errors import (
    ConfigurationError,
    NotSupported,
    PermissionDenied,
    Refused,
    Unauthenticated,
    Unavailable,
)
from ostraka.server.rpc.calls import Rpc
from ostraka.translation.refusals import TIMED_OUT
from ostraka.transport.http2.server import ServerCall
from ostraka.transport.keys import CLUSTER_KEYS_FILE, make_keys
from tests.client.connections.direct_calls import eager_connections, until_direct
from tests.embed.banks import bank, load, source
from tests.embed.machines import Counter

pytestmark = [pytest.mark.medium, pytest.mark.real("embedded nodes with real threads and sockets")]


@dataclasses.dataclass
class Visit:
    at: datetime
    rooms: set[int]


class Closed(Exception): ...


class Museum:
    def enter(self, visit: Visit):
        if not visit.rooms:
            raise Closed("today", 3)
        self.last = (visit, visit.at.tzinfo.key)
        return self.last

    @ostraka.read
    def last_visit(self) -> Visit:
        return self.last[0]


def test_a_client_has_the_same_types_and_exceptions(tmp_path):
    visit = Visit(datetime(2030, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo")), {1})
    with (
        ostraka.blocking.Node(ostraka.blocking.replicate(Museum), data_dir=tmp_path) as node,
        Client(node.client().endpoints) as client,
    ):
        museum = ostraka.blocking.replicate(Museum, client=client)
        assert repr(museum.enter(visit)) == repr((visit, "Asia/Tokyo"))
        for level in (museum, museum.at("eventual"), museum.at("session", token=node.token)):
            assert repr(level.last_visit()) == repr(visit)
        with pytest.raises(Closed, match="'today', 3"):
            museum.enter(Visit(visit.at, set()))
        with pytest.raises(TypeError):
            museum.enter(7)


class Mirror:
    def write(self, visit: Visit, anything) -> str:
        return repr((visit, anything))

    @ostraka.read
    def look(self, visit: Visit, anything) -> str:
        return repr((visit, anything))


def test_with_pbft_a_method_gets_the_same_arguments_from_each_process(tmp_path):
    make_keys(tmp_path, "a")
    keys = {"node_key": tmp_path / "a.key", "cluster_keys": tmp_path / CLUSTER_KEYS_FILE}
    options = {"name": "a", "data_dir": tmp_path / "data", "consensus": "pbft", "shared": True, "timeout": 60, **keys}
    times = datetime(2030, 1, 1), datetime(2030, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo"))

    async def outcome(method, *arguments):
        try:
            return await method(*arguments)
        except TypeError as error:
            assert "would arrive changed" in str(error)
            return "refused"

    async def run():
        own, worker = replicate(Mirror), replicate(Mirror)
        async with Node(own, **options) as node, Node(worker, **options):
            callers = own, worker, replicate(Mirror, client=node.client())
            for visit in [Visit(each, {1}) for each in times]:
                for anything in (7, (1, 2), {3}, UUID(int=4), visit.at, {"key": [b"x"]}):
                    read = repr((visit, anything)) if type(anything) in (int, dict) else "refused"
                    written = read if visit.at.tzinfo is None else "refused"
                    assert {await outcome(each.write, visit, anything) for each in callers} == {written}
                    assert {await outcome(each.look, visit, anything) for each in callers} == {read}
            await node.close()
            assert await worker.write(Visit(times[0], {1}), 7)

    asyncio.run(run())


def test_a_verifying_client_calls_objects_only_at_one_chosen_member(tmp_path):
    make_keys(tmp_path, "abcd")
    keys = {"cluster_keys": tmp_path / CLUSTER_KEYS_FILE, "user_key": tmp_path / "a.key"}
    endpoints = [f"unix://{tmp_path}/{name}" for name in "ab"]
    replicate(Mirror, client=AsyncClient(endpoints[:1], **keys))
    with pytest.raises(ConfigurationError, match="a member that you trust"):
        replicate(Mirror, client=AsyncClient(endpoints, **keys))


class Catalogue:
    class Missing(LookupError):
        def __init__(self, room):
            super().__init__(f"there is no room {room}")
            self.room = room

    @ostraka.read
    def fail(self, how: int):
        raise [self.Missing(7), KeyError((1, 2)), json.JSONDecodeError("odd", "{", 0), OSError(2, "gone")][how]


def test_clones_of_a_process_each_make_their_own_call(tmp_path):
    async def run():
        async with Node(replicate(Counter), data_dir=tmp_path, timeout=60) as node:
            one, other = (replicate(Counter, client=node.client()) for _ in range(2))
            await one.add(1)
            other._queue._session = deepcopy(one._queue._session)
            assert [await one.add(1), await other.add(1), await one.add(1)] == [2, 3, 4]

    asyncio.run(run())


def test_a_read_raises_the_same_exception_in_each_process(tmp_path):
    async def run():
        async with Node(own := replicate(Catalogue), data_dir=tmp_path, timeout=60) as node:
            remote = replicate(Catalogue, client=node.client())
            for how in range(4):
                here, there = await asyncio.gather(own.fail(how), remote.fail(how), return_exceptions=True)
                assert (type(there), str(there), vars(there)) == (type(here), str(here), vars(here))

    asyncio.run(run())


def test_a_client_with_another_class_or_wrong_bytes_stops_no_member(tmp_path):
    async def run():
        async with Node(own := replicate(bank()), data_dir=tmp_path, timeout=60) as node:

            def other(text):
                return replicate(load(text), client=node.client())

            assert await other(source("parameter")).pay("ann", 10) == 10
            for call in (
                other(source("parameter")).pay("ann", 10, tip=1),
                other(source("new method")).bonus("ann"),
                other(source().replace("amount: int", "amount: str")).pay("ann", "ten"),
                other(source().replace(", amount: int", "")).pay("ann"),
                other(source().replace("    def pay", "    @ostraka.read\n    def pay")).pay("ann", 1),
            ):
                with pytest.raises(NotSupported, match="nothing was done"):
                    await call
            for wrong in (
                b"\xc1",
                encode([1, 2]),
                encode(["Bank.pay", [], b"\x92"]),
                b"\x92\xa0" + b"\x91" * 900 + b"\0",
            ):
                with pytest.raises(Refused, match="can't be decoded"):
                    await node.client().call(CALL, etcd.ObjectCallRequest(call=wrong, parameters=encode({}), client=1))
            assert await own.all() == {"ann": 10}

    asyncio.run(run())


async def require_users(client):
    async def auth(method, **fields):
        name = method.removeprefix("Auth")
        await client.call(f"/etcdserverpb.Auth/{method}", getattr(etcd, f"Auth{name}Request")(**fields))

    for name, kind in (("root", None), ("guest", None), ("reader", "READ"), ("writer", "READWRITE")):
        await auth("UserAdd", name=name, password="secret")
        await auth("RoleAdd", name=name)
        await auth("UserGrantRole", user=name, role=name)
        if kind:
            await auth("RoleGrantPermission", name=name, perm={"permType": kind, "key": b"objects/Counter"})
    await auth("AuthEnable")


def test_clients_need_permissions_and_workers_do_not(tmp_path):
    async def outcomes(endpoints, user):
        async with AsyncClient(endpoints, **({"user": user, "password": "secret"} if user else {})) as client:
            counter = replicate(Counter, client=client)
            return [*map(type, await asyncio.gather(counter.get(), counter.add(1), return_exceptions=True))]

    async def run():
        options = {"data_dir": tmp_path, "shared": True, "bcrypt_cost": 4, "timeout": 60}
        async with Node(replicate(Counter), **options) as node, Node(worker := replicate(Counter), **options):
            await require_users(node.client())
            endpoints = node.client().endpoints
            assert await outcomes(endpoints, "") == [Unauthenticated, Unauthenticated]
            assert await outcomes(endpoints, "guest") == [PermissionDenied, PermissionDenied]
            assert await outcomes(endpoints, "reader") == [int, PermissionDenied]
            assert await outcomes(endpoints, "writer") == [int, int]
            assert await worker.add(1) == 2

    asyncio.run(run())


@pytest.mark.parametrize("crashes", [False, True])
def test_a_call_whose_reply_is_lost_is_executed_once_across_a_takeover(crashes, tmp_path, monkeypatch):
    """After a clean stop, the second worker even has other code."""

    async def run():
        options = {"data_dir": tmp_path / ("long" * 30), "shared": True, "bcrypt_cost": 4, "timeout": 60}
        it, lost, reply = replicate(bank("" if crashes else "constant")), asyncio.Event(), Rpc.reply
        async with Node(replicate(bank()), **options) as first, Node(it, **options) as second:
            await require_users(first.client())
            await second.wait_until_ready()

            def lose(rpc, *arguments):
                if rpc.member is not first._server.member:
                    return reply(rpc, *arguments)
                lost.set()
                return rpc.refuse(TIMED_OUT)

            monkeypatch.setattr(Rpc, "reply", lose)
            call = it.pay("ann", 100)
            await lost.wait()
            first._server.stop("a crash" if crashes else "")
            await first.close()
            assert await call == 100
            assert await it.at("session").all() == {"ann": 100}
            assert second.is_leader

    asyncio.run(run())


@pytest.mark.parametrize("crashes", [False, True])
def test_plain_writes_whose_replies_are_lost_are_executed_once_across_a_takeover(crashes, tmp_path, monkeypatch):
    options = {"data_dir": tmp_path, "shared": True, "timeout": 60}

    async def run():
        async with Node(**options) as first, Node(**options) as second:
            with await asyncio.to_thread(lambda: closing(ostraka.blocking.Node(**options).start())) as third:
                client, for_threads = second.client(), third.client()
                await client.put("old")
                await asyncio.to_thread(for_threads.put, "old")
                lost = asyncio.Queue()
                with monkeypatch.context() as patch:
                    patch.setattr(ServerCall, "reply", lambda call, *_: lost.put_nowait(call))
                    writes = asyncio.gather(
                        client.delete("old"),
                        client.txn().when(Version("a") == 0).then(Put("a")).commit(),
                        client.put("b"),
                        asyncio.to_thread(for_threads.put, "c"),
                    )
                    for _ in range(4):
                        await lost.get()
                first._server.stop("a crash" if crashes else "")
                await first.close()
                deletion, txn, *_ = await writes
                assert deletion.deleted == 1 and txn.succeeded
                assert [each.version for each in (await client.get_prefix("")).kvs] == [1, 1, 1]

    asyncio.run(run())


def test_writes_that_wait_in_vain_for_a_takeover_are_not_executed(tmp_path):
    async def run():
        with open(tmp_path / "workers.lock", "w") as stuck_worker:
            fcntl.flock(stuck_worker, fcntl.LOCK_EX)
            node = await Node(data_dir=tmp_path, shared=True, timeout=60).start()
            patient = asyncio.ensure_future(node.client().put("patient"))
            puts = [node.client().put("hasty", timeout=0.05) for _ in range(300)]
            assert {*map(type, await asyncio.gather(*puts, return_exceptions=True))} == {Unavailable}
        await patient
        assert await node.client().get("hasty") is None
        await node.close()

    asyncio.run(run())


def test_a_thread_that_only_writes_to_a_shared_node_sends_the_writes_itself(tmp_path):
    with eager_connections(), ostraka.blocking.Node(data_dir=tmp_path, shared=True, timeout=60) as node:
        until_direct(lambda: node.client().put("key"))


def test_a_slow_write_at_a_shared_node_delays_no_other(tmp_path, monkeypatch):
    async def run():
        async with Node(data_dir=tmp_path, shared=True, timeout=60) as node:
            await node.client().put("first")
            delayed = asyncio.Queue()
            with monkeypatch.context() as patch:
                patch.setattr(ServerCall, "reply", lambda *arguments: delayed.put_nowait(arguments))
                slow = asyncio.ensure_future(node.client().put("slow"))
                reply = await delayed.get()
            await asyncio.gather(*(node.client().put("quick") for _ in range(300)))
            assert not slow.done()
            ServerCall.reply(*reply)
            await slow

    asyncio.run(run())
