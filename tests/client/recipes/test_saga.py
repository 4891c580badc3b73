"""Sagas run on Ostraka and on etcd. Their steps are executed once there, whatever happens to the process."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
import threading
from dataclasses import dataclass
from decimal import Decimal

import msgspec
import pytest

from ostraka.api import etcd
from ostraka.client import AsyncClient
from ostraka.client.lease import REVOKE
from ostraka.errors import ConfigurationError, Lost, NotExecuted, OutcomeUnknown, Undone
from ostraka.recipes import saga as sagas
from ostraka.recipes.saga import Impossible, Saga

from .recipe_steps import Crash, saga_of


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(sagas, "FIRST_RETRY_PAUSE", 0.0)


def trip(log, failing=()):
    """A saga with three steps, which log their execution. Those in `failing` raise this error."""
    saga = Saga("trip", attempts=2)

    def add(name):
        async def do(step):
            log.append(name)
            step.put(f"booked/{name}", step.data)
            if name in failing:
                raise failing[name]
            return f"{name} for {step.data}"

        async def undo(step):
            log.append(f"undo {name}: {step.result}")
            step.delete(f"booked/{name}")

        do.__name__ = name
        saga.step(do).undo(undo)

    for name in ("flight", "hotel", "car"):
        add(name)
    return saga


async def booked(client):
    return [pair.key.decode() for pair in (await client.get_prefix("booked/")).kvs]


async def test_steps_are_executed_in_order_and_once(endpoint):
    log = []
    async with AsyncClient([endpoint]) as client:
        saga = trip(log)
        results = await saga.run(client, "1", "ada")
        assert results == {"flight": "flight for ada", "hotel": "hotel for ada", "car": "car for ada"}
        assert await saga.run(client, "1", "ada") == results, "the same id is the same run"
        assert log == ["flight", "hotel", "car"]
        assert await booked(client) == ["booked/car", "booked/flight", "booked/hotel"]
        await saga.forget(client, "1")
        assert await client.get("sagas/trip/1") is None


async def test_a_failed_step_is_repeated_and_then_all_are_undone(endpoint):
    log = []
    async with AsyncClient([endpoint]) as client:
        saga = trip(log, {"hotel": ConnectionError("no answer")})
        for _ in range(2):
            with pytest.raises(Undone, match="hotel: ConnectionError: no answer"):
                await saga.run(client, "1", "ada")
        assert log == ["flight", "hotel", "hotel", "undo hotel: None", "undo flight: flight for ada"]
        assert await booked(client) == []


async def test_an_impossible_step_is_neither_repeated_nor_undone(endpoint):
    log = []
    async with AsyncClient([endpoint]) as client:
        with pytest.raises(Undone, match="no rooms"):
            await trip(log, {"hotel": Impossible("no rooms")}).run(client, "1", "ada")
    assert log == ["flight", "hotel", "undo flight: flight for ada"]


async def test_a_process_that_has_lost_its_lock_writes_nothing(endpoint):
    log = []
    async with AsyncClient([endpoint]) as client:
        saga = trip(log)

        async def flight(step):
            await client.delete(prefix="saga-locks/")
            step.put("booked/late", "x")

        slow = Saga("trip")
        slow.step(flight)
        with pytest.raises(Lost, match="another process"):
            await slow.run(client, "1", "ada")
        assert await booked(client) == []
        assert await saga.resume(client) == ["1"]
        assert await saga.resume(client) == []
        assert log == ["flight", "hotel", "car"]


@pytest.mark.medium
async def test_progress_with_an_unknown_outcome_is_saved_once(endpoint, monkeypatch):
    log = []
    async with AsyncClient([endpoint]) as client:
        commit = type(client.txn()).commit
        replies = []

        async def lose_reply(txn, *arguments, **options):
            done = await commit(txn, *arguments, **options)
            replies.append(done)
            if len(replies) % 2:
                raise OutcomeUnknown("the reply was lost")
            return done

        monkeypatch.setattr(type(client.txn()), "commit", lose_reply)
        await trip(log).run(client, "1", "ada")
        assert log == ["flight", "hotel", "car"]
        assert {pair.version for pair in (await client.get_prefix("booked/")).kvs} == {1}


async def test_a_run_that_ended_meanwhile_is_not_begun_anew(endpoint):
    log = []
    async with AsyncClient([endpoint]) as client:
        for run_id in "12":  # Both processes have died before the first step.
            await client.put(f"sagas/trip/{run_id}", msgspec.json.encode(sagas.Progress(data="ada")))
        saga, other = Saga("trip"), trip(log)

        @saga.step
        async def flight(step):
            log.append(f"slow flight for {step.data}")
            if step.data:
                await other.run(client, "2")
                await other.forget(client, "2")

        await saga.resume(client)
        assert log == ["slow flight for ada", "flight", "hotel", "car"]
        assert await client.get("sagas/trip/2") is None


async def test_progress_that_was_perhaps_saved_is_not_called_lost(endpoint, monkeypatch):
    async with AsyncClient([endpoint]) as client:
        commit = type(client.txn()).commit

        async def lose_reply(txn, *arguments, **options):
            monkeypatch.undo()
            await commit(txn, *arguments, **options)
            await client.put("sagas/trip/1", msgspec.json.encode(sagas.Progress()))  # Another process continues.
            raise OutcomeUnknown("the reply was lost")

        monkeypatch.setattr(type(client.txn()), "commit", lose_reply)
        with pytest.raises(Lost, match="may have been written"):
            await trip([]).run(client, "1", "ada")


@dataclass
class Receipt:
    amount: Decimal


async def test_a_resumed_run_sees_the_same_values_as_the_first_one(endpoint):
    seen = []

    async def pay(step):
        step.data["paid"] = True
        return Receipt(step.data["price"] * 2), {1: {"a"}}

    async def ship(step):
        seen.append(repr((step.data, step.results)))
        step.data["price"] = "an attempt that fails changes nothing"
        if len(seen) < 3:
            raise Crash if len(seen) == 2 else ConnectionError

    async with AsyncClient([endpoint]) as client:
        with pytest.raises(Crash):
            await saga_of(pay, ship).run(client, "1", {"price": Decimal(10)})
        assert await saga_of(pay, ship).resume(client) == ["1"]
        results = {"pay": (Receipt(Decimal(20)), {1: {"a"}})}
        assert seen == [repr(({"price": Decimal(10), "paid": True}, results))] * 3
        assert await saga_of(pay, ship).run(client, "1") == results | {"ship": None}


async def test_a_record_of_the_last_release_gets_the_declared_types(endpoint):
    async def pay(step) -> Receipt:
        raise AssertionError

    async def ship(step):
        return step.data["price"] + step.results["pay"].amount

    async with AsyncClient([endpoint]) as client:
        record = '{"state":"running","data":{"price":"10"},"results":{"pay":{"amount":"2"}},"failure":"","change":"0"}'
        await client.put("sagas/trip/1", record)
        assert (await saga_of(pay, ship, data_type=dict[str, Decimal]).run(client, "1"))["ship"] == Decimal(12)


UNSAVED = {
    "2 MB": lambda step: "x" * (2 << 20),
    "one key twice": lambda step: [step.put("k", each) for each in "12"],
    "too many keys": lambda step: [step.put(f"k{each}", "") for each in range(200)],
    "no value": lambda step: step.put("k", 1),
    "a long error with a surrogate": lambda step: {}["\ud800" * (1 << 20)],
}


@pytest.mark.slow
@pytest.mark.parametrize("act", UNSAVED.values(), ids=UNSAVED)
async def test_a_step_that_can_not_be_saved_is_undone(endpoint, act):
    log = []
    saga = Saga("trip", attempts=1)

    @saga.step
    async def pay(step):
        log.append("pay")
        return act(step)

    pay.undo(lambda step: log.append("refund"))
    async with AsyncClient([endpoint]) as client:
        with pytest.raises(Undone, match="pay: "):
            await saga.run(client, "1")
        assert await saga.resume(client) == [] and log == ["pay", "refund"]


@pytest.mark.parametrize("remedy", ["retry", "cancel"])
@pytest.mark.parametrize("place", ["result", "data"])
async def test_a_step_that_can_not_be_encoded_waits_and_is_not_undone(endpoint, place, remedy):
    saga, log, values = Saga("trip"), [], [object()]

    @saga.step
    async def pay(step):
        log.append("pay")
        (step.data if place == "data" else (result := {}))["receipt"] = values[0]
        return None if place == "data" else result

    pay.undo(lambda step: log.append("refund"))
    async with AsyncClient([endpoint]) as client:
        for _ in range(2):
            with pytest.raises(ConfigurationError, match=r"pay: .*object.*`retry`"):
                await saga.run(client, "1", {})
        assert log == ["pay"] and (await saga.status(client, "1")).state == "waiting"
        values[0] = 7
        await getattr(saga, remedy)(client, "1")
        await saga.resume(client)
        end = (await saga.status(client, "1")).state
        assert (log[1:], end) == ((["pay"], "done") if remedy == "retry" else (["refund"], "undone"))


async def test_data_that_leaves_no_room_for_a_failure_is_refused(endpoint):
    log = []
    async with AsyncClient([endpoint]) as client:
        with pytest.raises(NotExecuted):
            await trip(log).run(client, "1", "x" * ((3 << 19) - 500))
        assert not log and await client.get("sagas/trip/1") is None


@pytest.mark.parametrize("names", ["charge ship", "pay send", "ship pay", "check pay ship", "pay"])
async def test_a_run_whose_record_does_not_fit_the_steps_is_refused(endpoint, names):
    log = []

    def named(name):
        async def do(step):
            log.append(name)
            if log == ["pay", "ship"]:
                raise Crash

        do.__name__ = name
        return do

    async with AsyncClient([endpoint]) as client:
        with pytest.raises(Crash):
            await saga_of(named("pay"), named("ship")).run(client, "1")
        with pytest.raises(ConfigurationError, match="has begun the steps pay, ship"):
            await saga_of(*map(named, names.split())).run(client, "1")
        await saga_of(*map(named, ["pay", "ship", "thank"])).run(client, "1")
        assert log == ["pay", "ship", "ship", "thank"]


async def test_attempts_end_with_the_lock(endpoint, monkeypatch):
    monkeypatch.setattr(sagas, "FIRST_RETRY_PAUSE", 10.0)
    log = []
    async with AsyncClient([endpoint]) as client:

        async def pay(step):
            log.append("pay")
            await client.delete(prefix="saga-locks/")
            raise ConnectionError

        with pytest.raises(Lost) as raised:
            await saga_of(pay, attempts=2).run(client, "1")
        assert log == ["pay"] and not isinstance(raised.value, NotExecuted)


async def test_an_ordinary_function_runs_once_in_a_thread(endpoint):
    threads = []

    def pay(step):
        threads.append(threading.current_thread())
        return 1

    def generate(step):
        yield

    async with AsyncClient([endpoint]) as client:
        assert await saga_of(pay).run(client, "1") == {"pay": 1}
    assert len(threads) == 1 and threads != [threading.current_thread()]
    with pytest.raises(TypeError, match="never be executed"):
        saga_of(generate)


async def test_a_run_does_not_wait_for_one_with_a_longer_id(endpoint):
    async with AsyncClient([endpoint]) as client, client.lock("saga-locks/trip/1/2"):
        await client.put("sagas/trip/1", msgspec.json.encode(sagas.Progress(data="ada")))
        assert await trip([]).resume(client) == ["1"]


CRASHING = """
import asyncio, sys
from ostraka.client import AsyncClient
from ostraka.recipes.saga import Saga

saga = Saga("trip", ttl=60)

@saga.step
async def flight(step):
    step.put("booked/flight", step.data)

@saga.step
async def hotel(step):
    step.put("booked/hotel", "never")
    print("in the hotel step", flush=True)
    await asyncio.sleep(60)

async def main():
    async with AsyncClient([sys.argv[1]]) as client:
        await saga.run(client, "1", "ada")

asyncio.run(main())
"""


@pytest.mark.medium
@pytest.mark.real("a process that is killed")
async def test_another_process_continues_after_kill_9(endpoint):
    with subprocess.Popen([sys.executable, "-c", CRASHING, endpoint], stdout=subprocess.PIPE) as dying:
        assert await asyncio.to_thread(dying.stdout.readline) == b"in the hotel step\n"
        dying.send_signal(signal.SIGKILL)
    log = []
    async with AsyncClient([endpoint]) as client:
        saga = trip(log)
        assert await saga.resume(client) == [], "the lease of the killed process has not ended"
        [lock] = (await client.get_prefix("saga-locks/")).kvs
        await client.call(REVOKE, etcd.LeaseRevokeRequest(ID=lock.lease))  # The lock ends as if its lease had expired.
        assert await saga.resume(client) == ["1"]
        assert log == ["hotel", "car"]
        assert (await client.get("booked/hotel")).value == b"ada"
