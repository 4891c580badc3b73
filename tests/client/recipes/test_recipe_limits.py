"""The recipes with longer names beside theirs, large items, a full database, and outages."""

from __future__ import annotations

import asyncio
import contextlib
import itertools

import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient, locks
from ostraka.client.kv import TXN
from ostraka.client.lease import REVOKE
from ostraka.errors import (
    LeaseExists,
    Lost,
    NotExecuted,
    OutcomeUnknown,
    Overloaded,
    PermissionDenied,
    TooLarge,
    Unavailable,
)
from ostraka.recipes import (
    AsyncBarrier,
    AsyncConfiguration,
    AsyncCounter,
    AsyncDoubleBarrier,
    AsyncElection,
    AsyncLock,
    AsyncQueue,
    AsyncReadWriteLock,
    AsyncRegistry,
    AsyncSemaphore,
    barriers,
    queue,
    queue_worker,
    registry,
)
from ostraka.recipes.blocking import in_thread
from ostraka.recipes.saga import Saga

from .hardships import Outage, full, require_empty, sharing, taken
from .recipe_steps import keys, until


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(queue, "FULL_PAUSE", 0.02, raising=False)
    monkeypatch.setattr(queue_worker, "FULL_PAUSE", 0.02)
    monkeypatch.setattr(registry, "REGISTER_PAUSE", 0.02, raising=False)


@pytest.mark.parametrize("other", ["mail/urgent", "mail/1", "mail/taken", "mail/workers", "mail/waiting"])
async def test_a_queue_takes_only_its_own_items(endpoint, other):
    async with AsyncClient([endpoint]) as client, AsyncQueue(client, other) as longer:
        for value in "ab":
            await longer.put(value)
        await taken(longer)
        await client.put("mail/0", "no item")
        before = await keys(client, "")
        async with AsyncQueue(client, "mail") as mail:
            await require_empty(mail)
            await mail.put("mine")
            item = await taken(mail)
            assert item.value == b"mine"
            await item.done()
        assert await keys(client, "") == before


async def test_locks_elections_and_registries_ignore_longer_names(endpoint):
    async with AsyncClient([endpoint]) as client, contextlib.AsyncExitStack() as stack:
        for name in ("a/1", "a/2", "a/3", "table/write/x", "slots/queue/x", "round/waiters/x"):
            await stack.enter_async_context(AsyncLock(client, name))
        await stack.enter_async_context(AsyncRegistry(client, "mail/eu").register("eu:25"))
        assert await client.election("a").leader() is None
        table = AsyncReadWriteLock(client, "table", timeout=5)
        for each in (table.read(), table.write(), AsyncSemaphore(client, "slots", 1, timeout=5)):
            async with each:
                pass
        async with AsyncDoubleBarrier(client, "round", 1, timeout=5), AsyncLock(client, "a", timeout=5) as owner:
            await stack.enter_async_context(AsyncLock(client, "a/4"))
            await stack.enter_async_context(AsyncLock(client, "a/5"))
            assert (await client.election("a").leader()).key == owner.key
            with pytest.raises(TimeoutError):
                await AsyncLock(client, "a", timeout=0.1).acquire()
        async with AsyncRegistry(client, "mail") as mail:
            await client.put("mail/eu/go:25", '{"Addr":"go:25"}')
            await client.put("mail/unix:///mail", '{"Addr":"unix:///mail"}')
            await until(mail.instances)
            assert [each.address for each in mail.instances()] == ["unix:///mail"]


@pytest.mark.medium
async def test_the_largest_item_is_taken_by_one_worker_at_a_time(endpoint):
    async with (
        AsyncClient([endpoint]) as client,
        AsyncQueue(client, "jobs") as jobs,
        AsyncQueue(client, "jobs") as other,
    ):
        for size in itertools.count(3 << 19, -50):
            with contextlib.suppress(TooLarge):
                await jobs.put(bytes(size))
                break
        await jobs.put("small")
        first, small = await taken(jobs), await taken(other)
        assert (len(first.value), small.value) == (size, b"small")
        await small.done()
        waiting = asyncio.create_task(taken(other))
        await until(lambda: keys(client, "__jobs/waiting/"))
        await first.give_back()
        second = await waiting
        await other.close()
        third = await taken(jobs)
        with pytest.raises(Lost):
            await second.done()
        await third.done()
        assert first.token < second.token < third.token and not await keys(client, "jobs/")


async def test_only_the_oldest_worker_takes_items_of_a_full_database(endpoint):
    async with AsyncClient([endpoint]) as client:
        oldest, younger, new = (AsyncQueue(client, "jobs") for _ in range(3))
        for value in "abc":
            await new.put(value)
        for each in (oldest, younger):
            await (await taken(each)).done()
        async with oldest, younger, new, full(client):
            first = await taken(oldest)
            await asyncio.gather(require_empty(younger), require_empty(new))
            await oldest.close()
            second = await taken(younger)
            assert first.lost.is_set() and second.value == first.value and second.token > first.token
            await younger.close()
            await (await taken(new)).done()
            assert await new.length() == 0


@pytest.mark.slow
@pytest.mark.parametrize("delay", [0, 1e-6])
async def test_many_workers_need_few_calls_for_an_item(endpoint, delay):
    """A dead worker has left its announcement. One worker needs 4 calls for an item, and 16 racing ones need 24."""
    values, calls = [], []

    async def work():
        async with AsyncQueue(client, "jobs") as jobs:
            for _ in range(8):
                async with jobs.take() as item:
                    values.append(int(item.value))

    async with AsyncClient([endpoint]) as client:
        await client.put("__jobs/taking/dead")
        await asyncio.gather(*(AsyncQueue(client, "jobs").put(str(number), delay=delay) for number in range(128)))
        client._calls.on_attempt = lambda *attempt: calls.append
        await asyncio.gather(*(work() for _ in range(16)))
    assert sorted(values) == [*range(128)] and len(calls) < 8 * 128


@pytest.mark.medium
async def test_a_take_waits_through_an_outage(endpoint, caplog):
    async with AsyncClient([endpoint]) as client, AsyncQueue(client, "jobs") as jobs:
        waiting = asyncio.create_task(taken(jobs))
        await until(lambda: keys(client, "__jobs/waiting/"))
        await client.call(REVOKE, etcd.LeaseRevokeRequest(ID=jobs._worker._own_lease.id))
        outage = Outage(client)
        jobs._worker.lost.set("it was not renewed")
        await until(lambda: waiting.done() or "and waits: there is an outage" in caplog.text)
        outage.end()
        await jobs.put("a")
        assert (await waiting).value == b"a"
        Outage(client, error=PermissionDenied)
        with pytest.raises(PermissionDenied):
            await taken(jobs)


async def test_an_item_returns_if_its_take_is_cancelled_at_the_last_moment(endpoint, monkeypatch):
    async def cancel_and_release(lock):
        monkeypatch.undo()
        waiting.cancel()
        await lock._release()

    monkeypatch.setattr(locks.AsyncLock, "_release", cancel_and_release)
    async with AsyncClient([endpoint]) as client, AsyncQueue(client, "jobs") as jobs:
        waiting = asyncio.create_task(taken(jobs))
        await until(lambda: keys(client, "__jobs/waiting/"))
        await jobs.put("a")
        await asyncio.wait([waiting])
        assert waiting.cancelled() and (await taken(jobs)).value == b"a"


async def test_a_queue_can_be_emptied_while_the_database_is_full(endpoint):
    async with AsyncClient([endpoint]) as client, AsyncQueue(client, "jobs") as jobs, sharing(client) as new:
        for value in "abc":
            await jobs.put(value)
        reserved = await taken(jobs)
        async with full(client):
            first, second, same = await taken(jobs), await taken(jobs), await taken(new)
            assert (first.value, second.value, same.value) == (b"b", b"c", b"b")
            await first.done()
            with pytest.raises(Lost, match="nothing was done"):
                await same.done()
            await second.give_back()
            await (await taken(new)).done()
            await require_empty(jobs)
            giving_back = asyncio.create_task(reserved.give_back())
            await asyncio.sleep(0.05)
        await giving_back
        assert (await taken(new)).value == b"a"


@pytest.mark.medium
async def test_an_instance_registers_again_after_an_outage(endpoint, caplog):
    async with AsyncClient([endpoint]) as client, AsyncClient([endpoint]) as other:
        async with AsyncRegistry(client, "mail").register("here:25", ttl=5) as registration:
            lost, outage = registration.lost, Outage(client)
            await other.call(REVOKE, etcd.LeaseRevokeRequest(ID=(await other.get(registration.key)).lease))
            await until(lambda: "has failed, and will be repeated" in caplog.text)
            outage.end()
            await until(lambda: "registered at b'mail' again" in caplog.text)
            assert lost.is_set() and not registration.lost.is_set()
            assert await keys(other, "mail/") == [registration.key.decode()]
        assert not await keys(other, "mail/")


async def test_a_configuration_survives_an_outage_right_after_its_first_read(endpoint, monkeypatch):
    async with AsyncClient([endpoint]) as client:
        for_stream, errors = client._calls.for_stream, [Unavailable("there is an outage"), Overloaded("too many")]

        async def fail_first(*arguments):
            if errors:
                raise errors.pop()
            return await for_stream(*arguments)

        monkeypatch.setattr(client._calls, "for_stream", fail_first)
        async with AsyncConfiguration(client, "app/") as settings:
            await client.put("app/level", "info")
            await until(lambda: settings or settings.lost.is_set())
            assert dict(settings) == {"level": "info"} and not errors


async def test_other_threads_never_miss_a_key_that_is_overwritten(endpoint):
    class Observed(dict):
        def __setitem__(self, key, pair):
            seen.append(key in self)
            super().__setitem__(key, pair)

    seen = []
    async with AsyncClient([endpoint]) as client:
        await client.put("app/level", "info")
        async with AsyncConfiguration(client, "app/") as settings:
            settings.pairs = Observed(settings.pairs)
            await client.put("app/level", "debug")
            await until(lambda: seen)
    assert seen == [True]


async def test_a_release_with_a_shared_lease_is_repeated_after_an_outage(endpoint, monkeypatch):
    monkeypatch.setattr(locks, "REVOKE_TIMEOUT", 0.05)
    async with AsyncClient([endpoint]) as client, client.lease(60) as lease:
        async with client.lock("lock", lease=lease):
            outage = Outage(client)
        outage.end()
        async with AsyncLock(client, "lock", timeout=5):
            pass


async def pay(step):
    step.put("effect", "1")


async def ship(step):
    pass


async def run_saga(client, begin):
    saga = Saga("order")
    saga.step(pay), saga.step(ship)
    begin()
    await saga.run(client, "1")


async def count(client, begin):
    begin()
    await AsyncCounter(client, "effect").add()


async def proclaim(client, begin):
    async with AsyncElection(client, "effect").campaign("0") as leadership:
        begin()
        await leadership.proclaim("1")


async def leave(client, begin):
    async with AsyncDoubleBarrier(client, "round", 1):
        await client.put("effect", "1")  # Leaving has its effect after any error.
        begin()


@pytest.mark.slow
@pytest.mark.parametrize("loses_reply", [False, True])
@pytest.mark.parametrize("call", [run_saga, count, proclaim, leave])
async def test_no_call_is_called_not_executed_after_its_effect(endpoint, call, loses_reply, monkeypatch):
    """The outage begins after each request in turn, and the client is closed in it."""
    monkeypatch.setattr("ostraka.recipes.base.REVOKE_TIMEOUT", 0.01)  # A cancelled write is tried again for this long.
    async with AsyncClient([endpoint]) as other:
        for after in itertools.count():
            await other.delete("\0", "\0")
            outages = []
            async with AsyncClient([endpoint]) as client:
                begin = lambda: outages.append(Outage(client, after, loses_reply))  # noqa: B023, E731
                calling = asyncio.create_task(call(client, begin))
                await until(lambda: calling.done() or (outages and outages[0].refused))  # noqa: B023
            [error] = await asyncio.gather(calling, return_exceptions=True)
            if error is None:
                break
            assert isinstance(error, NotExecuted | OutcomeUnknown)
            effects = [pair for pair in (await other.get_prefix("effect")).kvs if pair.value == b"1"]
            assert not (isinstance(error, NotExecuted) and effects), f"after {after} requests: {error!r}"
        assert after > 0


async def test_a_counter_that_can_not_read_its_history_does_not_know_the_outcome(endpoint):
    async with AsyncClient([endpoint]) as client:
        await client.put("n", "0")
        commit = client.commit

        async def lose_reply(txn):
            if (await commit(txn)).succeeded:
                raise OutcomeUnknown("the reply is lost")
            result = await commit(txn)
            Outage(client)
            return result

        client.commit = lose_reply
        with pytest.raises(OutcomeUnknown, match="may have been changed"):
            await AsyncCounter(client, "n").add()


def delay_first_attempt(client, wanted):
    """Keep back the first transaction that `wanted` accepts, as a slow network does. Returns a list that gets it."""
    unary, late = client._calls.unary, []

    async def call(path, request, *arguments, **options):
        if path == TXN and not late and wanted(request):
            late.append(request)
            if not options.get("repeatable"):
                raise OutcomeUnknown("no answer in time")
        return await unary(path, request, *arguments, **options)

    client._calls.unary = call
    return late


def puts(value=None, key=None):
    return lambda txn: any(each.request_put.value == value or each.request_put.key == key for each in txn.success)


@pytest.mark.parametrize("is_held_again", [False, True])
async def test_a_late_attempt_does_not_keep_a_released_lock_with_a_shared_lease(endpoint, is_held_again):
    async with AsyncClient([endpoint]) as client, client.lease(60) as lease:
        late = delay_first_attempt(client, bool)
        async with client.lock("lock", lease=lease):
            pass
        if is_held_again:
            async with client.lock("lock", lease=lease) as again:
                await client.call(TXN, late[0])
                assert (await client.get(again.key)).create_revision == again.token
        assert (await client.call(TXN, late[0])).succeeded
        async with AsyncLock(client, "lock", timeout=5):
            pass


async def test_a_late_proclamation_does_not_undo_the_next_one(endpoint):
    async with AsyncClient([endpoint]) as client, client.election("e").campaign("0") as leadership:
        late = delay_first_attempt(client, puts(b"1"))
        await leadership.proclaim("1")
        await leadership.proclaim("2")
        await client.call(TXN, late[0])
        assert (await client.get(leadership.key)).value == b"2"
        await asyncio.gather(leadership.proclaim("3"), leadership.proclaim("4"))
        await leadership.proclaim("5")
        assert (await client.get(leadership.key)).value == b"5"


async def test_a_late_attempt_does_not_begin_the_next_round_of_a_double_barrier(endpoint):
    async with AsyncClient([endpoint]) as client:
        late = delay_first_attempt(client, puts(key=b"round/ready"))
        async with AsyncDoubleBarrier(client, "round", 1):
            pass
        assert not (await client.call(TXN, late[0])).succeeded


async def test_a_lease_whose_grant_was_repeated_is_not_called_not_executed(endpoint):
    async with AsyncClient([endpoint]) as client:
        unary = client._calls.unary

        async def lose_first_reply(path, request, *arguments, **options):
            await unary(path, request)
            client._calls.unary = unary
            try:
                await unary(path, request)
            except LeaseExists as error:
                Outage(client, -1)
                raise error from OutcomeUnknown("the reply is lost")

        client._calls.unary = lose_first_reply
        with pytest.raises(OutcomeUnknown, match="the lease was granted"):
            await client.lease(1).__aenter__()


async def test_a_closed_barrier_is_not_called_not_executed(endpoint):
    async with AsyncClient([endpoint]) as client, AsyncClient([endpoint]) as other:
        await client.put("k")  # This registers the session.
        unary = client._calls.unary

        async def close_client_after(*arguments, **options):
            reply = await unary(*arguments, **options)
            await client.close()
            return reply

        client._calls.unary = close_client_after
        with pytest.raises(OutcomeUnknown, match="is closed"):
            await AsyncBarrier(client, "gate").close()
        assert await other.get("gate")


@pytest.mark.parametrize("is_done", [False, True])
async def test_an_item_of_a_full_database_is_lost_when_another_worker_finishes_or_reserves_it(endpoint, is_done):
    async with AsyncClient([endpoint]) as client, sharing(client) as jobs, sharing(client) as new:
        await jobs.put("a")
        async with full(client):
            mine = await taken(jobs)
            if is_done:
                await (await taken(new)).done()
        if not is_done:
            await taken(new)
        assert await mine.lost.wait(5)


@pytest.mark.parametrize("amount", [1.5, 2.0, "1"])
async def test_a_counter_refuses_what_it_could_not_read_again(endpoint, amount):
    async with AsyncClient([endpoint]) as client:
        with pytest.raises(TypeError):
            await AsyncCounter(client, "n").add(amount)
        assert not await keys(client, "n")


@pytest.mark.parametrize("error", [SystemExit, StopIteration])
async def test_a_configuration_goes_on_after_any_exception_of_a_callback_in_a_thread(endpoint, error, caplog):
    def fail(change):
        raise error

    async with AsyncClient([endpoint]) as client, AsyncConfiguration(client, "app/", in_thread(fail)) as settings:
        for value in "12":
            await client.put("app/level", value)
        await until(lambda: settings.get("level") == "2")
        assert error.__name__ in caplog.text


async def test_waiters_pass_a_barrier_that_is_closed_again_at_once(endpoint, monkeypatch):
    async def reopen(*arguments):
        monkeypatch.undo()
        await client.delete("gate")
        await client.put("gate", "")

    async with AsyncClient([endpoint]) as client:
        await client.put("gate", "")
        monkeypatch.setattr(barriers, "wait_for_event", reopen)
        await AsyncBarrier(client, "gate", timeout=5).wait()


async def test_closing_a_queue_ends_its_waiting_takes(endpoint):
    async with AsyncClient([endpoint]) as client, AsyncQueue(client, "jobs", timeout=5) as jobs:
        waiting = [asyncio.create_task(jobs.take().wait()) for _ in range(2)]
        await until(lambda: keys(client, "__jobs/waiting/"))
        await jobs.close()
        for error in await asyncio.gather(*waiting, return_exceptions=True):
            assert isinstance(error, Lost) and "closed" in str(error)
        assert not await keys(client, "__jobs/")


async def test_closing_also_ends_a_task_that_starts_during_it(endpoint):
    async with AsyncClient([endpoint]) as client:
        start, late = client._calls.in_background, []
        start(asyncio.Event().wait()).add_done_callback(lambda _: late.append(start(asyncio.Event().wait())))
    assert late[0].cancelled()


async def test_a_client_closes_its_connections_even_if_its_closing_is_cancelled(endpoint):
    async with AsyncClient([endpoint]) as client:
        await client.get("key")
        background = client._calls.in_background(asyncio.Event().wait())
        closing = asyncio.create_task(client.close())
        background.add_done_callback(lambda _: closing.cancel())
        await asyncio.wait([closing])
        assert closing.cancelled()
        assert not client._calls.open
