"""Steps that kill their process, exit, block or take too long; pauses; and runs that are cancelled."""

import asyncio
import json
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from enum import Enum
from typing import Annotated, Any, get_origin

import pydantic
import pytest

from ostraka.api import etcd
from ostraka.cli.__main__ import main
from ostraka.client import AsyncClient, Client
from ostraka.client.locks import wait_for_any
from ostraka.errors import ConfigurationError, KeyNotFound, Refused, Undone
from ostraka.recipes import Impossible, Queue, Saga, user_calls
from tests.client.workers import clock as clock
from tests.client.workers import member as member
from tests.client.workers import short_pauses as short_pauses

from .recipe_steps import keys, saga_of, until


async def run_and_die(endpoint, saga, log, run_id="1"):
    """Run until a function adds to the log. Then write nothing more, as after kill -9, and let the lock expire."""
    async with AsyncClient(endpoint) as client:
        before, running = len(log), asyncio.create_task(saga.run(client, run_id))
        await until(lambda: len(log) > before or running.done())
        await client._calls.close()
        assert running.cancel()
    await asyncio.wait([running])
    async with AsyncClient(endpoint) as client:
        await client.delete(prefix="saga-locks/")


async def test_a_step_and_an_undo_that_kill_their_process_use_up_their_attempts(endpoint):
    async def pay(step):
        log.append(step.idempotency_key)
        assert step.id == "sagas/trip/1/pay"
        if len(log) < 5:
            await asyncio.Future()

    saga, log = Saga("trip", attempts=2), []
    saga.step(pay).undo(pay)
    for _ in range(4):
        await run_and_die(endpoint, saga, log)
    async with AsyncClient(endpoint) as client:
        with pytest.raises(ConfigurationError, match="can't undo pay"):
            await saga.run(client, "1")
        assert (await saga.status(client, "1")).state == "waiting"
        await saga.retry(client, "1")
        with pytest.raises(Undone, match=r"process has ended.* attempt 2"):
            await saga.run(client, "1")
    assert log == ["sagas/trip/1/pay"] * 2 + ["sagas/trip/1/pay:undo"] * 3


async def test_runs_that_have_died_together_make_their_last_attempts_apart(member):
    async def pay(step):
        log.append("begin")
        await (asyncio.sleep(0.05) if step.attempt == 2 else asyncio.Future())
        log.append("end")

    saga, log = saga_of(pay, attempts=2), []
    for run_id in "12":
        await run_and_die(member, saga, log, run_id)
    async with AsyncClient(member) as client:
        await wait_for_any(saga.work(client), until(lambda: len(log) == 6))
    assert log[2:] == ["begin", "end"] * 2


async def exit_in_loop(step):
    sys.exit(3)


@pytest.mark.parametrize("act", [exit_in_loop, lambda step: sys.exit(3)])
async def test_an_exit_fails_only_its_step(member, act):
    with Client(member) as client, pytest.raises(Undone, match=r"SystemExit\(3\)"):
        saga_of(act, attempts=1).run(client, "1")
    async with AsyncClient(member) as client:
        with pytest.raises(Undone, match=r"SystemExit\(3\)"):
            await saga_of(act, attempts=1).run(client, "2")


@pytest.mark.real("signals")
def test_the_exit_of_a_signal_handler_in_a_step_ends_the_program(member):
    async def pay(step):
        signal.raise_signal(signal.SIGUSR1)

    async def program():
        async with AsyncClient(member) as client:
            await saga_of(pay).run(client, "1")

    before = signal.signal(signal.SIGUSR1, lambda *arguments: sys.exit())
    try:
        with pytest.raises(SystemExit):
            asyncio.run(program())
    finally:
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.real("real threads")
def test_an_async_step_that_blocks_stops_neither_the_client_nor_other_runs(member, monkeypatch):
    async def pay(step, t):
        loops.append(asyncio.get_running_loop())
        if step.data == "blocks":
            meeting.wait(), meeting.wait()
        assert await t.get("k") == client.get("k")
        Queue(client, "q").put("", transaction=t)

    saga, meeting, loops = saga_of(pay, attempts=1), threading.Barrier(2, timeout=60), []
    monkeypatch.setattr(user_calls, "BLOCKED_AFTER", 600)
    with ThreadPoolExecutor() as threads, Client(member) as client:
        saga.run(client, "1")
        blocked = threads.submit(saga.run, client, "2", "blocks")
        meeting.wait()
        monkeypatch.setattr(user_calls, "BLOCKED_AFTER", 0.01)
        saga.run(client, "3")
        meeting.wait(), blocked.result()
        assert Queue(client, "q").length() == 3 and loops[0] is loops[1] is not loops[2]


async def test_a_cancelled_call_keeps_the_lock_until_its_thread_ends_and_uses_no_attempt(endpoint):
    def pay(step):
        steps.append(step)
        may_end.wait(60)

    saga, steps, may_end = saga_of(pay, attempts=1), [], threading.Event()
    async with AsyncClient(endpoint) as client:
        await wait_for_any(saga.run(client, "1"), until(lambda: steps))
        assert steps[0].cancelled.is_set() and await saga.resume(client) == []
        may_end.set()
        assert await saga.run(client, "1") == {"pay": None} and [each.attempt for each in steps] == [1, 1]


@pytest.mark.parametrize("is_async", [False, True])
async def test_a_step_that_exceeds_its_timeout_ends_before_its_undo(member, is_async):
    def in_thread(step):
        step.cancelled.wait(60)
        threading.Event().wait(0.05)
        log.append("end")

    async def in_loop(step):
        try:
            await asyncio.Future()
        finally:
            log.append("end")

    async def refund(step):
        log.append("undo")

    saga, log = Saga("trip"), []
    saga.step(attempts=2, timeout=0.01)(in_loop if is_async else in_thread).undo(refund)
    async with AsyncClient(member) as client:
        with pytest.raises(Undone, match=r"longer than 0\.01 s"):
            await saga.run(client, "1")
    assert log == ["end", "end", "undo"]


@pytest.mark.medium
def test_long_pauses_are_saved_and_end_with_their_time_limit(endpoint, clock):
    saga, times, start = Saga("trip", attempts=2), [], clock.seconds

    @saga.step(retry_delay=20, max_retry_delay=60, retry_for=200)
    def pay(step):
        times.append(clock.seconds - start)
        raise ConnectionError

    with Client(endpoint) as client:
        saga.start(client, "1")
        saga.resume(client)
        saga.retry(client, "1")
        for clock.seconds in range(start, start + 300, 20):
            saga.resume(client)
        assert times == [0, 0, 40, 100, 160, 200] and saga.status(client, "1").state == "undone"
    for wrong in ({"attempts": 0}, {"timeout": 0}, {"retry_for": -1}, {"retry_delay": float("nan")}):
        with pytest.raises(ValueError, match=r"must be greater|is from 0"):
            saga.step(**wrong)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["plain", "transaction", "impossible"])
async def test_a_run_that_is_cancelled_at_any_moment_is_undone_or_refuses(member, kind):
    """The cancellation comes before each request in turn."""

    async def book(step):
        effects.append("book")

    async def plain(step):
        effects.append("pay")
        return "pay"

    async def transaction(step, t):
        await t.put("paid")

    async def impossible(step):
        raise Impossible

    saga, effects = Saga("trip", attempts=1), []
    saga.step(book).undo(lambda step: effects.remove("book"))
    last = saga.step({"plain": plain, "transaction": transaction, "impossible": impossible}[kind])
    last.undo(lambda step: step.delete("paid") if kind == "transaction" else effects.remove(step.result))
    async with AsyncClient(member) as client, AsyncClient(member) as other:
        unary, calls, refusals = client._calls.unary, [], []

        async def cancel_first(*arguments, **options):
            calls.append(arguments)
            if len(calls) == moment:
                refusals[:] = await asyncio.gather(saga.cancel(other, str(moment)), return_exceptions=True)
            return await unary(*arguments, **options)

        client._calls.unary, moment = cancel_first, 0
        while moment <= len(calls):  # The last run ends before its moment.
            calls.clear()
            refusals.clear()
            moment += 1
            await saga.start(other, str(moment))
            [end] = await asyncio.gather(saga.run(client, str(moment)), return_exceptions=True)
            if not isinstance(end, Undone):
                assert isinstance(end, dict) and all(isinstance(refusal, Refused) for refusal in refusals)
                break
            assert not effects and not await other.get("paid")
        assert moment > 4, "each run has a request for its lock, for its first attempt, and for each step"


@pytest.mark.medium
async def test_a_sleeping_run_is_undone_as_soon_as_it_is_cancelled(endpoint):
    saga = saga_of(lambda step: step.sleep_after(3600))
    async with AsyncClient(endpoint) as client:

        async def cancel(run_id):
            await until(lambda: saga.runs(client, "sleeping"))
            await asyncio.sleep(0.05)
            await saga.cancel(client, run_id)
            await until(lambda: saga.runs(client, "undone"))

        await saga.start(client, "1")
        await wait_for_any(saga.work(client), cancel("1"))
        await saga.forget(client, "1")
        end, _ = await asyncio.gather(saga.run(client, "2"), cancel("2"), return_exceptions=True)
        assert isinstance(end, Undone) and "cancelled" in str(end)
        with pytest.raises(KeyNotFound):
            await saga.cancel(client, "3")
        assert await keys(client, "sagas/") == ["sagas/trip/2"]


@pytest.mark.medium
async def test_a_step_that_conflicts_with_its_own_commits_gets_no_further_attempt(member):
    async def pay(step, t):
        await t.get("n")
        async with client.transaction() as inner:
            await inner.add("n", 1)

    async with AsyncClient(member) as client:
        with pytest.raises(Undone, match="SelfConflict"):
            await saga_of(pay).run(client, "1")
        assert (await client.get("n")).value == b"2"


def test_the_command_shows_and_cancels_one_run(member, capsys):
    def pay(step):
        step.sleep_after(3600)
        return 7

    def command(*arguments):
        return main(["saga", "trip", "--endpoints", member, *arguments]), "".join(capsys.readouterr())

    saga = saga_of(pay)
    with Client(member) as client:
        saga.start(client, "a/1", {"price": 30})
        saga.resume(client)
        run = json.loads(command("a/1", "-o", "json")[1])
        assert run.items() >= {"steps": ["pay"], "data": {"price": 30}, "results": {"pay": 7}}.items()
        assert "sleeping" in command("a/1", "--retry")[1] and "undoing" in command("a/1", "--cancel")[1]
        saga.resume(client)
        client.put("sagas/trip/other", "{")
        for arguments, text in ((["a"], "no run"), (["a/1", "--retry"], "undone"), (["other", "--cancel"], "not the")):
            code, output = command(*arguments)
            assert code and text in output


def test_a_failure_has_its_traceback_in_the_log_the_error_and_the_run(member, clock, caplog, capsys):
    def pay(step):
        clock.seconds += 7
        return step.data["customer"]

    saga = saga_of(pay, attempts=2)
    with Client(member) as client:
        with pytest.raises(Undone) as first:
            saga.run(client, "1", {})
        with pytest.raises(Undone) as again:
            saga.run(client, "1")
        run = saga.status(client, "1")
    line = 'step.data["customer"]'
    assert type(first.value.__cause__) is KeyError and line in again.value.__notes__[0] and line in run.traceback
    assert caplog.text.count(line) == 2 and (run.ended_at - run.started_at).seconds == 14
    assert main(["saga", "trip", "1", "--endpoints", member]) == 0 and f"    return {line}\n" in capsys.readouterr().out


@pytest.mark.medium
def test_finished_runs_expire_with_few_leases(endpoint):
    saga = Saga("trip", keep_finished=86_400)
    saga.step(lambda step: step.sleep_after(step.data))
    with Client(endpoint) as client:
        saga.start(client, "sleeping", 3600)
        saga.resume(client)
        for number in range(12):
            saga.run(client, str(number), 0)
        *finished, sleeping = [each.lease for each in client.get_prefix("sagas/").kvs]
        assert all(finished) and len(set(finished)) < 12 and not sleeping
        lease = client.call("/etcdserverpb.Lease/LeaseTimeToLive", etcd.LeaseTimeToLiveRequest(ID=finished[0]))
        assert lease.grantedTTL == 86_400


@pytest.mark.parametrize("seconds", ["60", timedelta(0), [60], 0, -1.5, float("nan")])
def test_a_wrong_time_for_finished_runs_is_named(seconds):
    with pytest.raises(
        ValueError if isinstance(seconds, int | float | timedelta) else TypeError, match="keep_finished is a number"
    ):
        Saga("trip", keep_finished=seconds)


class Receipt(pydantic.BaseModel):
    details: dict
    at: Annotated[datetime, pydantic.PlainSerializer(lambda at: int(at.timestamp()))]


@pytest.mark.parametrize("data_type", [dict, dict[str, Any], list[dict], list[Any]])
def test_a_model_becomes_a_dict_if_the_type_of_the_data_has_no_place_for_it(member, data_type):
    model, expected = pydantic.create_model("Cart", cents=int)(cents=5), {"cents": 5}
    if get_origin(data_type) is list:
        model, expected = [model], [expected]
    saga = Saga("trip", data_type=data_type)

    @saga.step
    def show(step):
        return step.data

    with Client(member) as client:
        assert saga.run(client, "1", model) == {"show": expected}


@pytest.mark.real("signals")
def test_a_model_whose_json_changes_its_fields_does_not_undo_a_run(member):
    def pay(step) -> Receipt:
        details = {"signal": signal.SIGINT, "state": Enum("State", "PAID").PAID}
        return Receipt(details=details, at=datetime(2026, 3, 1, microsecond=step.data, tzinfo=UTC))

    saga = saga_of(pay, lambda step: step.results["pay"].details)
    with Client(member) as client:
        results = saga.run(client, "1", 0)
        with pytest.raises(ConfigurationError, match=r"waits after pay.*`\$.at` would return with other contents"):
            saga.run(client, "2", 5)  # The serializer would lose the microseconds.
    assert results["<lambda>"] == {"signal": 2, "state": 1}
