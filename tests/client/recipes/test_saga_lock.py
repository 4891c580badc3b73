"""The lock of a run needs few requests, excludes ordinary locks, and is never left on a lease that lives on."""

import asyncio
import contextlib
import itertools

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient
from ostraka.client.lease import REVOKE
from ostraka.client.locks import wait_for_any
from ostraka.errors import Interrupted, LeaseNotFound, OstrakaError, OutcomeUnknown, Unavailable
from ostraka.recipes import Saga
from tests.client.workers import member as member

from .recipe_steps import keys, saga_of, until

TTL = 4


def requests_of(client):
    paths = []
    client._calls.on_attempt = lambda node, path, *_: paths.append(path) or (lambda outcome: None)
    return paths


async def leases(client):
    return (await client.call("/etcdserverpb.Lease/LeaseLeases", etcd.LeaseLeasesRequest())).leases


async def nothing(step): ...


@pytest.mark.parametrize("ttl", [10, 60])
async def test_runs_in_turn_share_a_lease_which_then_ends(member, ttl):
    saga = saga_of(nothing, ttl=ttl)
    async with AsyncClient(member) as client:
        await saga.run(client, "first")
        requests = requests_of(client)
        await saga.run(client, "second")
        assert requests == 3 * ["/etcdserverpb.KV/Txn"], "the lock, the begin of the step, and its end"
        await asyncio.sleep(3)
        assert requests[3:] == [REVOKE] and not await leases(client)


async def test_the_lease_of_a_closed_client_expires(member):
    async with AsyncClient(member) as client:
        await saga_of(nothing, ttl=TTL).run(client, "1")
    async with AsyncClient(member) as client:
        assert not await keys(client, "saga-locks/")
        await asyncio.sleep(TTL + 1)
        assert not await leases(client)


async def test_a_run_replaces_a_spare_lease_that_was_revoked(endpoint):
    async def note_lease(step):
        return (await client.get_prefix("saga-locks/")).kvs[0].lease

    saga = saga_of(note_lease)
    async with AsyncClient(endpoint) as client:
        first = (await saga.run(client, "1"))["note_lease"]
        with contextlib.suppress(LeaseNotFound):  # On a slow machine, it has ended by itself.
            await client.call(REVOKE, etcd.LeaseRevokeRequest(ID=first))
        assert (await saga.run(client, "2"))["note_lease"] != first


async def test_a_run_and_an_ordinary_lock_exclude_each_other(endpoint):
    async def try_lock(step):
        return await other.lock("saga-locks/trip/1").acquire(blocking=False)

    saga = saga_of(try_lock)
    async with AsyncClient(endpoint) as client, AsyncClient(endpoint) as other:
        await saga.start(client, "1")
        async with other.lock("saga-locks/trip/1"):
            assert not await saga._resume(client, "1", seems_free=True)
            running = asyncio.create_task(saga.run(client, "1"))
            await until(lambda: has_waiter(client))
            assert not (await saga.status(client, "1")).attempts
        assert await running == {"try_lock": False} and not await keys(client, "saga-locks/")


async def has_waiter(client):
    return len(await keys(client, "saga-locks/")) == 2


async def test_a_worker_only_reads_while_another_process_makes_an_attempt(member):
    async def slow(step):
        requests = requests_of(idle)
        await wait_for_any(saga.work(idle), asyncio.sleep(0.5))
        return sorted({path.rpartition("/")[2] for path in requests} - {"Watch", "List"})  # That lists keyspaces.

    saga = saga_of(slow)
    async with AsyncClient(member) as client, AsyncClient(member) as idle:
        assert await saga.run(client, "1") == {"slow": ["Range"]}


async def test_an_owner_without_its_lock_cannot_write_when_its_key_exists_again(member):
    async def pay(step):
        [lock] = (await client.get_prefix("saga-locks/")).kvs
        await client.delete(lock.key)
        await client.put(lock.key, lock.value, lease=lock.lease)
        step.put("paid", "")

    async with AsyncClient(member) as client:
        with pytest.raises(Interrupted, match="nothing of this step was written"):
            await saga_of(pay).run(client, "1")
        assert not await client.get("paid") and not await keys(client, "saga-locks/")


async def test_the_last_step_may_fill_its_transaction(endpoint):
    async def fill(step):
        for number in range(7):  # The record is the last of the eight operations that the member allows.
            step.put(f"written/{number}", "")

    async with AsyncClient(endpoint) as client:
        await saga_of(fill).run(client, "1")
        assert len(await keys(client, "written/")) == 7 and not await keys(client, "saga-locks/")


@pytest.mark.parametrize(("seconds", "keeps_lock"), [(0.5, True), (1.5, False)])
async def test_a_sleep_that_ends_during_its_write_interrupts_nothing(member, seconds, keeps_lock):
    async def lock_token(step):
        return (await client.get_prefix("saga-locks/")).kvs[0].create_revision

    async def nap(step):
        step.sleep_after(seconds)
        return await lock_token(step)

    async def slow_write(*arguments):
        reply = await write(*arguments)
        await asyncio.sleep(2)
        return reply

    async with AsyncClient(member) as client:
        write, client._write = client._write, slow_write
        tokens = await saga_of(nap, lock_token).run(client, "1")
        assert (tokens["nap"] == tokens["lock_token"]) == keeps_lock


async def test_a_run_goes_on_if_an_event_follows_a_release_whose_reply_is_lost(member):
    async def pay(step):
        step.wait_after("payment")
        client._write = lose_reply

    async def lose_reply(*arguments):
        client._write = write
        await write(*arguments)
        await saga.signal(client, "1", "payment")
        raise OutcomeUnknown("no reply")

    saga = saga_of(pay, nothing)
    async with AsyncClient(member) as client:
        write = client._write
        assert [*await saga.run(client, "1")] == ["pay", "nothing"]


async def test_a_last_write_that_takes_longer_than_keep_finished_undoes_nothing(member):
    async def pay(step):
        step.put("paid", "")
        client._write = late_write

    async def late_write(path, request, timeout):
        client._write = write
        await asyncio.sleep(4)  # The lease of the finished record expires meanwhile.
        return await write(path, request, timeout)

    saga = saga_of(pay, keep_finished=2, attempts=1)
    async with AsyncClient(member) as client:
        write = client._write
        assert await saga.run(client, "1") == {"pay": None}
        assert (await client.get("paid")).version == 1 and (await client.get("sagas/trip/1")).lease


class Fault:
    """Disturbs the write with one number. It goes around the client's session, which etcd lacks."""

    def __init__(self, client, kind, number):
        self.is_reached, self.late = asyncio.Event(), []
        self._client, self._kind, self._number, self._numbers = client, kind, number, itertools.count()
        client._write = self._write

    async def _write(self, path, request, timeout):
        if next(self._numbers) != self._number:
            return await self._client.call(path, request)
        if "late" in self._kind:
            self.late.append((path, request))
        elif self._kind != "refused":
            await self._client.call(path, request)
        self.is_reached.set()
        if "cancelled" in self._kind:
            await asyncio.Event().wait()
        raise Unavailable("an outage") if self._kind == "refused" else OutcomeUnknown("no reply")


async def without_revocations(unary, path, *arguments, **options):
    if path == REVOKE:
        raise Unavailable("an outage")
    return await unary(path, *arguments, **options)


@pytest.mark.parametrize("can_revoke", [True, False])
@pytest.mark.parametrize("kind", ["refused", "lost reply", "late", "cancelled", "cancelled and late"])
async def test_no_fault_leaves_a_lock_on_a_lease_that_lives_on(member, kind, can_revoke):
    """After the fault, a long run would keep any spare lease alive."""

    async def pay(step):
        step.put(f"paid/{step.data}", "")

    async def stay(step):
        begun.append(step.data)
        await asyncio.Event().wait()

    saga, long_saga, begun = saga_of(pay, ttl=TTL), Saga("long", ttl=TTL), []
    long_saga.step(stay)
    async with AsyncClient(member) as client, AsyncClient(member) as other:
        if not can_revoke:
            unary = client._calls.unary
            client._calls.unary = lambda *arguments, **options: without_revocations(unary, *arguments, **options)
        for number in range(3):
            fault = Fault(client, kind, number)
            running = asyncio.create_task(saga.run(client, str(number), number))
            await fault.is_reached.wait()
            if "cancelled" in kind:
                running.cancel()
            await asyncio.gather(running, return_exceptions=True)
            staying = asyncio.create_task(long_saga.run(client, str(number), number))
            await until(lambda: number in begun)  # noqa: B023 - it is awaited at once.
            for path, request in fault.late:
                with contextlib.suppress(OstrakaError):
                    await other.call(path, request)
            await asyncio.sleep(0 if can_revoke else TTL + 1)
            assert not await keys(other, "saga-locks/trip/")
            await saga.run(other, str(number), number)
            assert (await other.get(f"paid/{number}")).version == 1
            staying.cancel()
            await asyncio.wait([staying])
