"""The prefixes that the manual lists for an application, and the errors of a user who lacks one."""

import asyncio
import re
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest

from ostraka import recipes
from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.client import AsyncClient, Client, Put
from ostraka.client.bft.recipes import refusal_of
from ostraka.client.connections.login import explain
from ostraka.client.operations import prefix_end
from ostraka.errors import PermissionDenied
from tests.client.conftest import create_keyspace
from tests.conftest import CONSENSUS

pytestmark = pytest.mark.skipif(CONSENSUS == "pbft", reason="PBFT clusters have no passwords")
ON_OSTRAKA = pytest.mark.parametrize("cluster", ["ostraka"], indirect=True)
AUTH = "/etcdserverpb.Auth/"
MANUAL = Path(__file__).parents[3] / "docs/operate/users.md"


def prefixes_in_manual(feature, name):
    section = MANUAL.read_text().split("## The prefixes that an application needs")[1].split("\n## ")[0]
    [listed] = [cells[2] for line in section.splitlines() if len(cells := line.split("|")) > 2 and feature in cells[1]]
    return [prefix.replace("NAME", name) for prefix in re.findall("`(.*?)`", listed)] or [name]


@pytest.fixture
def root(endpoint):
    """The user app has no permissions yet."""
    create_keyspace(endpoint, [b"b", b"p"])
    with Client(endpoint, user="root", password="p", keyspace="default") as client:
        client.create_bucket("cart", "set")
        for name in ("root", "app"):
            client.call(f"{AUTH}UserAdd", etcd.AuthUserAddRequest(name=name, password="p"))
            client.call(f"{AUTH}RoleAdd", etcd.AuthRoleAddRequest(name=name))
            client.call(f"{AUTH}UserGrantRole", etcd.AuthUserGrantRoleRequest(user=name, role=name))
        client.call(f"{AUTH}AuthEnable", etcd.AuthEnableRequest())
        yield client


async def change_role(endpoint, keyspace, prefix, is_granted=True):
    span = {"key": prefix.encode(), "range_end": prefix_end(prefix.encode())}
    async with AsyncClient(endpoint, user="root", password="p", keyspace=keyspace) as root:
        if is_granted:
            grant = etcd.AuthRoleGrantPermissionRequest(name="app", perm={"permType": "READWRITE", **span})
            await root.call(f"{AUTH}RoleGrantPermission", grant)
        else:
            await root.call(f"{AUTH}RoleRevokePermission", etcd.AuthRoleRevokePermissionRequest(role="app", **span))


@dataclass
class Order:
    id: int
    customer: str


async def use_keys(client, name):
    await client.put(f"{name}k", "v", ttl=60)
    assert await client.touch(f"{name}k", 600) and await client.ttl(f"{name}k") > 60
    async with client.session() as session, client.lease(10) as lease, client.transaction() as t:
        await session.put(f"{name}leased", lease=lease.id)
        await t.add(f"{name}number", 1)
    async with recipes.AsyncConfiguration(client, name) as settings:
        assert settings["k"] == "v"


async def use_collection(client, name):
    orders = client.collection(name, Order, key="id", indexes=["customer"])
    await orders.put(Order(1, "ann"))
    assert await orders.find(customer="ann") == [Order(1, "ann")]
    await orders.delete(1)


async def use_locks(client, name):
    async with client.lock(name):
        pass
    async with client.election(name).campaign("me"):
        pass
    async with recipes.AsyncReadWriteLock(client, name).write():
        pass
    async with recipes.AsyncSemaphore(client, name, 2):
        pass
    async with recipes.AsyncDoubleBarrier(client, name, 1):
        pass
    async with recipes.AsyncRegistry(client, name) as registry, registry.register("here:25"):
        pass


async def use_counter(client, name):
    await recipes.AsyncCounter(client, name).add(1)
    barrier = recipes.AsyncBarrier(client, f"{name}-gate")
    await barrier.close()
    await barrier.open()
    await barrier.wait()


async def work_twice(worker):
    """Run a worker until its function has failed once, and has then succeeded."""
    attempts, done = [], asyncio.Event()

    async def function(item):
        attempts.append(item)
        if len(attempts) == 1:
            raise RuntimeError("the first attempt fails")
        done.set()

    work, waiting = asyncio.create_task(worker.work(function)), asyncio.create_task(done.wait())
    await asyncio.wait([work, waiting], return_when=asyncio.FIRST_COMPLETED)
    waiting.cancel()
    await worker.close()
    await work


async def use_queue(client, name):
    async with recipes.AsyncQueue(client, name) as queue:
        await queue.put("now")
        await queue.put("later", delay=1)
        await work_twice(queue)


async def use_periodic_job(client, name):
    await work_twice(recipes.AsyncPeriodicJob(client, name, every=1))


async def use_saga(client, name):
    saga = recipes.Saga(name, keep_finished=60)

    @saga.step
    async def book(step):
        return 1

    await saga.run(client, "first", {})


async def use_bucket(client, name):
    assert await client.bucket(name).set("ann").add("fig") == {b"fig"}
    assert [key async for key, _ in (await client.create_bucket(name, "set")).scan()] == [b"ann"]


FEATURES = (
    ("`Configuration`", "settings/", use_keys),
    ("a collection", "orders", use_collection),
    ("a lock", "reports", use_locks),
    ("`Counter`", "visits", use_counter),
    ("`Queue`", "mail", use_queue),
    ("`PeriodicJob`", "cleanup", use_periodic_job),
    ("`Saga`", "trip", use_saga),
    ("a bucket", "cart", use_bucket),
)


@ON_OSTRAKA
@pytest.mark.parametrize("keyspace", ["default", "sharded"])
async def test_the_prefixes_in_the_manual_are_enough_and_each_is_named_if_it_is_missing(
    root, endpoint, keyspace, caplog
):
    await change_role(endpoint, keyspace, "other")  # Otherwise, the keyspace would hide.
    async with AsyncClient(endpoint, user="app", password="p", keyspace=keyspace) as client:
        for feature, name, use in FEATURES:
            prefixes, place = prefixes_in_manual(feature, name), "default" if use is use_bucket else keyspace
            for prefix in prefixes:
                await change_role(endpoint, place, prefix)
            for prefix in prefixes:
                await change_role(endpoint, place, prefix, is_granted=False)
                with pytest.raises(PermissionDenied, match=f"no permission for .*[' ]{re.escape(prefix)}"):
                    await use(client, name)
                await change_role(endpoint, place, prefix)
            caplog.clear()
            await use(client, name)
            assert "permission denied" not in caplog.text  # Work in the background only logs its errors.


@ON_OSTRAKA
@pytest.mark.parametrize("keyspace", ["default", "sharded"])
async def test_the_sender_of_an_event_needs_only_the_records_of_its_saga(root, endpoint, keyspace):
    saga = recipes.Saga("trip")
    await change_role(endpoint, keyspace, "sagas/trip/")
    async with AsyncClient(endpoint, user="app", password="p", keyspace=keyspace) as client:
        await saga.start(client, "1")
        await saga.signal(client, "1", "payment", 5)
        async with client.transaction() as t:
            await saga.signal(client, "1", "delivery", transaction=t)
        assert (await saga.status(client, "1")).events == {"payment": 5, "delivery": None}
        with pytest.raises(PermissionDenied, match="sagas/order/1"):
            await recipes.Saga("order").signal(client, "1", "payment")


@ON_OSTRAKA
async def test_an_error_names_the_keys_of_a_transaction_without_values(root, endpoint):
    await change_role(endpoint, "default", "shop/")
    async with AsyncClient(endpoint, user="app", password="p", keyspace="default") as client:
        with pytest.raises(PermissionDenied, match=r"at least one of .*'stock/7' and 1194 similar keys") as raised:
            async with client.transaction() as t:
                for key in ("a/@index/email/s:secret#", *(f"shop/{number}" for number in range(1200)), "stock/7"):
                    await t.put(key, "secret")
        assert "secret" not in str(raised.value) and "'a/@index/email/'..." in str(raised.value)
        with pytest.raises(PermissionDenied, match=r"Txn of at least one of 'b\\x1b', 'shop/a', so nothing was done"):
            await client.txn().then(Put("shop/a")).otherwise(Put("b\x1b")).commit()


@ON_OSTRAKA
def test_commands_name_the_key_or_bucket(root, endpoint, capsys):
    with root.lease(60) as lease:
        root.put("k", lease=lease.id)
        for command, text in (
            ("get k", "Range 'k', so"),
            ("get k --prefix", "Range 'k' (a prefix)"),
            ("del a m", "'a' to 'm'"),
            ("ls", "'' (all keys)"),
            ("watch k", "Watch 'k'"),
            ("lock reports", "'reports/"),
            ("elect chief me", "'chief/"),
            ("put k v", "Put 'k', so"),
            ("get k --keyspace sharded", "Range 'k' in the keyspace 'sharded'"),
            ("put k v --keyspace sharded", "for any key in the keyspace 'sharded'"),  # It gets no session there.
            (f"lease revoke {lease.id:x}", f"the lease {lease.id:x} with its keys"),
            (f"lease keep-alive {lease.id:x}", f"the lease {lease.id:x} with its keys"),
            (
                "bucket add cart ann fig",
                "'ann' in the bucket 'cart', so nothing was done; grant the prefix /buckets/cart/",
            ),
            ("bucket scan cart", "in the bucket 'cart'"),
            ("bucket create hits", "Create of the bucket 'hits', so nothing was done; it needs the role root"),
        ):
            words, login = command.split(), ["--endpoints", endpoint, "--user", "app:p"]
            assert main(["lock", *login, *words[1:]] if words[0] == "lock" else words + login) == 1, command
            assert text in capsys.readouterr().err, command


def test_the_gateway_for_pbft_answers_with_the_exact_text_of_etcd():
    denied = PermissionDenied("the members: etcdserver: permission denied")
    explained = explain(denied, None, "/etcdserverpb.KV/Put", etcd.PutRequest(key=b"k"))
    assert refusal_of(SimpleNamespace(name="the members"), explained)[1] == "etcdserver: permission denied"
