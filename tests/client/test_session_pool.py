"""A client's pool of sessions: bursts of writes, their timeouts, and closing."""

import asyncio
from collections import Counter
from contextlib import nullcontext
from functools import partial
from types import SimpleNamespace

import pytest

from ostraka.api import etcd
from ostraka.client import write_queue
from ostraka.client.given_up_writes import GivenUpWrites
from ostraka.client.session import REGISTER, REQUEST_WINDOW, AsyncSession, SessionPool
from ostraka.client.write_queue import MAX_RUNNING_WRITES, WriteQueue
from ostraka.errors import Conflict, OutcomeUnknown, Unavailable
from tests.virtual.coroutines import run_virtually


class Writes:
    """A pool with one queue, as for a client's puts."""

    def __init__(self, calls):
        self.pool = SessionPool(calls)
        self.write = partial(self.pool.write, WriteQueue(write_queue.MAX_RUNNING_WRITES))


class CountedCalls:
    has_brief_sessions = False
    timeout = 600.0

    def __init__(self):
        self.turn = 0
        self.writes_by_turn = Counter()

    def seconds_for(self, timeout):
        return timeout or self.timeout

    async def unary(self, path, *arguments, **options):
        await asyncio.sleep(0)
        if path == REGISTER:
            return etcd.RegisterResponse(client=1)
        self.writes_by_turn[self.turn] += 1
        return etcd.PutResponse()


def test_the_writes_that_have_waited_for_a_registration_are_sent_together():
    async def burst():
        pool = Writes(calls)
        writes = asyncio.gather(*(pool.write("put", None, None) for _ in range(2 * REQUEST_WINDOW)))
        while not writes.done():
            calls.turn += 1
            await asyncio.sleep(0)

    calls = CountedCalls()
    asyncio.run(burst())
    assert calls.writes_by_turn.total() == 2 * REQUEST_WINDOW and len(calls.writes_by_turn) <= 2


class SlowCalls(CountedCalls):
    """The calls to a member that executes this many writes in a second, in order. After `limit`, it is silent."""

    timeout = 5.0
    endpoints = SimpleNamespace(each=[SimpleNamespace(name="member")])

    def __init__(self, rate, limit=float("inf")):
        self.rate = rate
        self.limit = limit
        self.registered = 0
        self.sent = []
        self.busy_until = 0

    async def unary(self, path, request, timeout, **options):
        if path == REGISTER:
            self.registered += 1
            return etcd.RegisterResponse(client=self.registered)
        self.sent.append(request)
        now = asyncio.get_running_loop().time()
        self.busy_until = max(self.busy_until, now) + 1 / self.rate
        if len(self.sent) > self.limit or self.busy_until > now + timeout:
            await asyncio.sleep(timeout)
            raise OutcomeUnknown("timed out")
        await asyncio.sleep(self.busy_until - now)
        return etcd.PutResponse()


@pytest.fixture
def ten_at_a_time(monkeypatch):
    monkeypatch.setattr("ostraka.client.write_queue.MAX_RUNNING_WRITES", 10)


def run_burst(calls, size):
    """The count of each type of result, and the seconds until the last one."""

    async def burst():
        pool = Writes(calls)
        began = asyncio.get_running_loop().time()
        results = await asyncio.gather(*(pool.write("put", n, None) for n in range(size)), return_exceptions=True)
        return Counter(map(type, results)), asyncio.get_running_loop().time() - began

    return run_virtually(burst())


@pytest.mark.medium
def test_a_burst_may_take_longer_than_the_timeout_and_needs_few_sessions():
    size = 3 * MAX_RUNNING_WRITES
    calls = SlowCalls(rate=size / 9)
    results, seconds = run_burst(calls, size)
    assert results == {etcd.PutResponse: size}
    assert seconds > calls.timeout
    assert calls.sent == list(range(size))
    assert calls.registered <= MAX_RUNNING_WRITES // REQUEST_WINDOW + 2


def test_waiting_writes_do_not_overtake_those_whose_session_is_being_registered(monkeypatch):
    class SlowRegistration(SlowCalls):
        async def unary(self, path, *arguments, **options):
            if path == REGISTER and self.registered:
                await asyncio.sleep(1)
            return await super().unary(path, *arguments, **options)

    monkeypatch.setattr("ostraka.client.write_queue.MAX_RUNNING_WRITES", 2 * REQUEST_WINDOW)
    calls = SlowRegistration(rate=1000)
    run_burst(calls, 4 * REQUEST_WINDOW)
    assert calls.sent == list(range(4 * REQUEST_WINDOW))


def test_a_burst_may_take_any_time_while_the_member_answers(ten_at_a_time):
    calls = SlowCalls(rate=10)
    results, seconds = run_burst(calls, 300)
    assert results == {etcd.PutResponse: 300}
    assert seconds == pytest.approx(6 * calls.timeout, abs=0.1)


def test_a_conflict_is_an_answer(ten_at_a_time):
    class Conflicts(SlowCalls):
        async def unary(self, path, *arguments, **options):
            reply = await super().unary(path, *arguments, **options)
            if path != REGISTER:
                raise Conflict("the key was changed")
            return reply

    assert run_burst(Conflicts(rate=10), 100)[0] == {Conflict: 100}


def test_a_waiting_write_is_not_sent_with_its_last_moments(ten_at_a_time):
    async def run():
        pool, writes = Writes(calls), []
        for number in range(30):
            writes.append(asyncio.ensure_future(pool.write("put", number, None)))
            await asyncio.sleep(0.001)
        return Counter(map(type, await asyncio.gather(*writes, return_exceptions=True)))

    calls = SlowCalls(rate=10, limit=0)
    assert run_virtually(run()) == {OutcomeUnknown: 10, Unavailable: 20}


def test_queues_share_a_session_but_not_at_the_same_time():
    async def run():
        pool, queues = SessionPool(calls), (WriteQueue(10), WriteQueue(10))
        for queue in queues:
            await pool.write(queue, "put", lambda session: session, None)
        await asyncio.gather(*(pool.write(queue, "put", lambda session: session, None) for queue in 2 * queues))

    calls = SlowCalls(rate=10)
    run_virtually(run())
    assert calls.sent == [1, 1, 1, 2, 1, 2]


@pytest.mark.parametrize("executed", [0, 20])
def test_waiting_writes_are_not_sent_if_the_member_is_silent_for_a_timeout(executed, ten_at_a_time):
    calls = SlowCalls(rate=10, limit=executed)
    results, seconds = run_burst(calls, 100)
    assert results[etcd.PutResponse] == executed
    assert results[Unavailable] == 100 - len(calls.sent) > 50
    assert seconds == pytest.approx(executed / calls.rate + calls.timeout, abs=0.1)


def test_a_write_with_its_own_timeout_keeps_to_it_behind_a_burst(ten_at_a_time):
    async def run():
        pool = Writes(calls)
        burst = asyncio.gather(*(pool.write("put", n, None) for n in range(30)))
        await asyncio.sleep(0)
        with pytest.raises(Unavailable, match="not sent: earlier writes"):
            await asyncio.wait_for(pool.write("put", "hasty", 0.2), 0.25)
        await burst

    calls = SlowCalls(rate=10)
    run_virtually(run())
    assert calls.sent == list(range(30))


@pytest.mark.parametrize(("timeout", "is_in_time"), [(4.5, False), (5.3, True)])
def test_a_write_gets_only_the_rest_of_its_own_timeout(timeout, is_in_time, ten_at_a_time):
    async def run():
        pool = Writes(calls)
        burst = asyncio.gather(*(pool.write("put", n, None) for n in range(50)))
        await asyncio.sleep(0)
        with nullcontext() if is_in_time else pytest.raises(OutcomeUnknown):
            await asyncio.wait_for(pool.write("put", "hasty", timeout), timeout + 0.01)
        await burst

    calls = SlowCalls(rate=10)
    run_virtually(run())
    assert calls.sent == [*range(50), "hasty"]


def test_a_burst_may_use_all_of_its_own_timeout_while_the_member_answers(ten_at_a_time):
    async def run():
        pool = Writes(calls)
        await asyncio.gather(*(pool.write("put", n, 2.01) for n in range(200)))

    calls = SlowCalls(rate=100)
    run_virtually(run())
    assert calls.sent == list(range(200))


def test_in_a_session_answers_also_restart_the_own_timeout_of_a_write():
    async def run():
        session = AsyncSession(calls, GivenUpWrites(calls))
        await asyncio.gather(*(session._write("put", n, 2) for n in range(500)))

    calls = SlowCalls(rate=100)
    run_virtually(run())
    assert calls.sent == list(range(500))


def test_writes_with_and_without_their_own_timeout_are_sent_in_order(ten_at_a_time):
    async def run():
        pool = Writes(calls)
        await asyncio.gather(*(pool.write("put", n, None if n % 3 else 60) for n in range(90)))

    calls = SlowCalls(rate=10)
    run_virtually(run())
    assert calls.sent == list(range(90))


@pytest.mark.parametrize(("executed", "seconds"), [(0, 5), (20, 7), (150, 20)])
def test_a_write_keeps_its_limit_behind_writes_with_longer_timeouts(executed, seconds, ten_at_a_time):
    async def run():
        pool = Writes(calls)
        began = asyncio.get_running_loop().time()
        burst = asyncio.gather(*(pool.write("put", n, 60) for n in range(200)), return_exceptions=True)
        await asyncio.sleep(0)
        with pytest.raises(Unavailable):
            await pool.write("put", "default", None)
        assert asyncio.get_running_loop().time() - began == pytest.approx(seconds, abs=0.1)
        await burst

    calls = SlowCalls(rate=10, limit=executed)
    run_virtually(run())
    assert "default" not in calls.sent


def test_a_new_write_does_not_overtake_one_that_has_just_got_its_turn():
    async def take_turn(name):
        await queue.acquire(0.0, 1e8)
        order.append(name)

    async def run():
        for _ in range(2):
            await queue.acquire(0.0, 1e8)
        waiting = asyncio.ensure_future(take_turn("waiting"))
        await asyncio.sleep(0)
        for _ in range(2):
            queue.release(was_answered=True)
        await take_turn("new")
        await waiting

    queue, order = WriteQueue(2), []
    run_virtually(run())
    assert order == ["waiting", "new"]


@pytest.mark.parametrize("has_its_turn", [False, True])
def test_a_cancelled_write_is_not_sent_and_keeps_no_place(has_its_turn, monkeypatch):
    async def run():
        pool = Writes(calls)
        cancelled = asyncio.ensure_future(pool.write("put", "cancelled", None))
        if not has_its_turn:
            asyncio.get_running_loop().call_soon(cancelled.cancel)
        await pool.write("put", "first", None)
        cancelled.cancel()
        await asyncio.wait_for(pool.write("put", "last", None), 1)

    monkeypatch.setattr("ostraka.client.write_queue.MAX_RUNNING_WRITES", 1)
    calls = SlowCalls(rate=10)
    run_virtually(run())
    assert calls.sent == ["first", "last"]
