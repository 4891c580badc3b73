"""A request to retry or cancel a run is never lost, whenever it comes."""

import asyncio

import pytest

from ostraka.client import AsyncClient
from ostraka.client.locks import wait_for_any
from ostraka.errors import Undone
from ostraka.recipes import Impossible, Saga
from tests.client.workers import member as member

from .recipe_steps import until


@pytest.mark.parametrize("options", [{"retry_delay": 600}, {"retry_delay": 9}, {"attempts": 1}])
@pytest.mark.parametrize("has_transaction", [False, True])
async def test_a_retry_during_an_attempt_is_followed_by_another_attempt_at_once(member, options, has_transaction):
    async def pay(step):
        if step.attempt == 1:
            await saga.retry(webhook, "1")
            raise ConnectionError("not yet")
        return step.attempt

    async def pay_in(step, t):
        return await pay(step)

    saga = Saga("trip")
    saga.step(**options)(pay_in if has_transaction else pay)
    async with AsyncClient(member) as client, AsyncClient(member) as webhook, asyncio.timeout(8):
        assert [*(await saga.run(client, "1")).values()] == [2]


@pytest.mark.parametrize(("error", "attempts"), [(ConnectionError, [1, 2]), (Impossible, [1])])
async def test_a_retry_adds_one_attempt_unless_the_step_is_impossible(endpoint, error, attempts):
    saga, made = Saga("trip", attempts=1), []

    @saga.step
    async def pay(step):
        made.append(step.attempt)
        if step.attempt == 1:
            await saga.retry(client, "1")
        raise error

    async with AsyncClient(endpoint) as client:
        with pytest.raises(Undone, match=error.__name__):
            await saga.run(client, "1")
    assert made == attempts


async def test_a_retry_during_an_attempt_whose_result_cannot_be_encoded_repeats_it(endpoint):
    saga = Saga("trip")

    @saga.step
    async def pay(step):
        await saga.retry(client, "1")
        return object() if step.attempt == 1 else "paid"

    async with AsyncClient(endpoint) as client:
        assert await saga.run(client, "1") == {"pay": "paid"}


@pytest.mark.parametrize(("verb", "state"), [("retry", "done"), ("cancel", "undone")])
@pytest.mark.parametrize("moment", ["attempt", "pause"])
@pytest.mark.parametrize("delay", [9, 600])
async def test_a_request_ends_the_pause_after_an_attempt(member, verb, state, moment, delay):
    saga = Saga("trip")

    @saga.step(retry_delay=delay)
    async def pay(step):
        if step.attempt == 1:
            if moment == "attempt":
                await getattr(saga, verb)(client, "1")
            raise ConnectionError

    async def has_failed():
        return (await saga.status(client, "1")).error

    async def check():
        if moment == "pause":
            await until(has_failed)
            await getattr(saga, verb)(client, "1")
        await until(lambda: saga.runs(client, state))

    async with AsyncClient(member) as client, asyncio.timeout(8):
        await saga.start(client, "1")
        await wait_for_any(saga.work(client), check())


async def test_a_retry_ends_a_workers_pause_after_the_last_attempt_of_an_undo(member, monkeypatch):
    saga, undos = Saga("trip", attempts=1), []
    monkeypatch.setattr("ostraka.recipes.saga_worker.RESTART_PAUSE", 60)

    @saga.step
    async def pay(step):
        raise ConnectionError

    @pay.undo
    async def refund(step):
        undos.append(step)
        assert len(undos) > 1

    async def has_failed():
        return "AssertionError" in (await saga.status(client, "1")).error

    async def check():
        await until(has_failed)
        await saga.retry(client, "1")
        await until(lambda: saga.runs(client, "undone"))

    async with AsyncClient(member) as client, asyncio.timeout(8):
        await saga.start(client, "1")
        await wait_for_any(saga.work(client), check())
