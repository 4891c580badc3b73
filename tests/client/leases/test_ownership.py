"""The release of a lost lock raises, and only keys with a lease are in a lock's queue."""

import asyncio
import contextlib

import pytest

from ostraka import recipes
from ostraka.api import etcd
from ostraka.client import AsyncClient, Client, Put, locks
from ostraka.client.kv import RANGE, TXN
from ostraka.client.lease import REVOKE
from ostraka.errors import Interrupted, NotOwner, OutcomeUnknown
from tests.client.recipes.hardships import Outage
from tests.client.workers import member as member

HANDLES = {
    "lock": lambda client, lease: client.lock("users"),
    "shared": lambda client, lease: client.lock("users", lease=lease),
    "recipe": lambda client, lease: recipe(client, "Lock")(client, "users"),
    "reader": lambda client, lease: recipe(client, "ReadWriteLock")(client, "users").read(),
    "writer": lambda client, lease: recipe(client, "ReadWriteLock")(client, "users").write(),
    "slot": lambda client, lease: recipe(client, "Semaphore")(client, "users", 1),
    "leadership": lambda client, lease: client.election("users").campaign("me"),
}
LOST = "users.* was lost before its release"


def recipe(client, name):
    return getattr(recipes, "Async" * isinstance(client, AsyncClient) + name)


def release(held):
    return held.resign() if hasattr(held, "resign") else held.release()


@pytest.fixture
def late_watch(monkeypatch):
    monkeypatch.setattr(locks.AsyncQueuedKey, "_watch_for_loss", lambda self, revision: asyncio.Event().wait())


@pytest.mark.parametrize("kind", HANDLES)
def test_a_thread_learns_of_a_loss_at_the_release(member, late_watch, kind):
    with Client(member) as client, client.lease(60) as lease:
        with pytest.raises(Interrupted, match=LOST), HANDLES[kind](client, lease) as held:
            client.delete(held.key)
        with HANDLES[kind](client, lease) as held:
            client.call(REVOKE, etcd.LeaseRevokeRequest(ID=client.get(held.key).lease))
            with pytest.raises(Interrupted, match=LOST):
                release(held)
            release(held)
        assert not client.get_prefix("users").kvs


@pytest.mark.parametrize("kind", HANDLES)
async def test_a_task_learns_of_a_loss_at_the_release(member, late_watch, kind):
    async with AsyncClient(member) as client, client.lease(60) as lease:
        with pytest.raises(Interrupted, match=LOST):
            async with HANDLES[kind](client, lease) as held:
                await client.delete(held.key)
        async with HANDLES[kind](client, lease) as held:
            await client.call(REVOKE, etcd.LeaseRevokeRequest(ID=(await client.get(held.key)).lease))
            with pytest.raises(Interrupted, match=LOST):
                await release(held)
            await release(held)


async def test_only_a_loss_that_the_owner_has_not_seen_is_raised(member):
    async with AsyncClient(member) as client:
        async with client.lock("users") as lock:
            await client.delete(lock.key)
            assert await lock.lost.wait(60)
        with pytest.raises(Interrupted, match="deleted by another client"):
            async with lock:
                assert not lock.lost.is_set()
                await client.delete(lock.key)
                await lock._loss_watch
        async with client.election("users").campaign() as leadership:
            await client.delete(leadership.key)
            with pytest.raises(NotOwner):
                await leadership.proclaim("still me")
        with pytest.raises(Interrupted, match="not renewed in time"):
            async with lock:
                lock._lease.lost.expires = 0.0  # As after a pause of the process.


def test_a_loss_does_not_replace_an_exception_of_a_thread(member):
    def work(error):
        lock.acquire()
        try:
            client.delete(lock.key)
            if error:
                raise error
        finally:
            lock.release()

    with Client(member) as client:
        lock = client.lock("users")
        with pytest.raises(KeyError), lock:
            client.delete(lock.key)
            raise KeyError
        try:
            work(KeyError())
        except KeyError:
            with pytest.raises(Interrupted):  # The exception that is handled here is not under way.
                work(None)


async def test_a_loss_does_not_replace_an_exception_of_a_task(member):
    async def work(error):
        await lock.acquire()
        try:
            await client.delete(lock.key)
            if error:
                raise error
        finally:
            await lock.release()

    async with AsyncClient(member) as client:
        lock = client.lock("users")
        with pytest.raises(KeyError):
            async with lock:
                await client.delete(lock.key)
                raise KeyError
        try:
            await work(KeyError())
        except KeyError:
            with pytest.raises(Interrupted):
                await work(None)


@pytest.mark.parametrize("kind", ["lock", "shared"])
async def test_a_repeated_release_is_no_loss(member, monkeypatch, kind):
    async def doubled(path, *arguments, **options):
        if path in (TXN, REVOKE):
            with contextlib.suppress(OutcomeUnknown):
                await unary(path, *arguments, **options)  # Its reply is lost.
        return await unary(path, *arguments, **options)

    async with AsyncClient(member) as client, client.lease(60) as lease:
        unary = client._calls.unary
        async with HANDLES[kind](client, lease) as lock:
            monkeypatch.setattr(client._calls, "unary", doubled)
        assert await client.get(lock.key) is None
        async with lock:
            await asyncio.gather(lock.release(), lock.release())
        assert await client.get(lock.key) is None


async def test_an_outage_at_the_release_is_no_loss(member):
    async with AsyncClient(member) as client:
        async with client.lock("users"):
            outage = Outage(client)
        assert outage.refused


def test_a_leader_whose_loss_is_found_at_the_end_campaigns_again(member, late_watch, monkeypatch):
    monkeypatch.setattr(recipes.blocking, "RESTART_PAUSE", 0)
    monkeypatch.setattr(recipes.locks, "RESTART_PAUSE", 0)
    terms = []

    def lead(leadership):
        terms.append(leadership.token)
        if len(terms) % 2:
            client.delete(leadership.key)

    async def lead_in_task():
        async with AsyncClient(member) as other:
            await recipes.AsyncElection(other, "users").lead(lambda held: asyncio.to_thread(lead, held))

    with Client(member) as client:
        recipes.Election(client, "users").lead(lead)
    assert len(terms) == 2
    with Client(member) as client:
        asyncio.run(lead_in_task())
    assert len(terms) == 4


@pytest.mark.parametrize("omits_leases", [False, True])
@pytest.mark.parametrize("kind", HANDLES)
async def test_a_key_without_a_lease_is_no_contender(member, monkeypatch, kind, omits_leases):
    async def as_etcd_3_7(path, request, *arguments, **options):
        reply = await unary(path, request, *arguments, **options)
        for pair in reply.kvs if path == RANGE and request.keys_only else ():
            pair.lease = 0
        return reply

    async with AsyncClient(member) as client, client.lease(60) as lease:
        for prefix in ("users/", "users/write/", "users/queue/"):
            await client.txn().then(*(Put(f"{prefix}{number}", "Ann") for number in range(8))).commit()
        unary = client._calls.unary
        if omits_leases:
            monkeypatch.setattr(client._calls, "unary", as_etcd_3_7)
        assert await client.election("users").leader() is None and not await client.lock("users").locked()
        async with asyncio.timeout(60), HANDLES[kind](client, lease) as held:
            contender = {"reader": "writer", "writer": "reader", "leadership": "lock"}.get(kind, kind)
            other = HANDLES[contender](client, lease)
            assert await other.locked() and not await other.acquire(blocking=False)
            if kind == "leadership":
                assert (await client.election("users").leader()).key == held.key


async def test_an_owner_whose_key_is_put_without_its_lease_has_lost_the_lock(endpoint):
    async with AsyncClient([endpoint]) as client, client.lock("users") as first:
        waiting = asyncio.create_task((second := client.lock("users")).acquire(60))
        while not second.token:
            await asyncio.sleep(0.005)
        await client.put(first.key, "mine")
        assert await first.lost.wait(60) and await waiting
        await second.release()


def test_the_id_of_a_lease_is_refused(member):
    with Client(member) as client, client.lease(60) as lease:
        for create in (client.lock, client.election, client._wrapped.lock, client._wrapped.election):
            with pytest.raises(TypeError, match="give the lease itself"):
                create("users", lease=lease.id)
