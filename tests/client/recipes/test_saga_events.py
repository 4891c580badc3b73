"""A run waits for an event: no event is lost, a repeated one counts once, and either it or its timeout wins."""

import asyncio
import contextlib
import json
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal

import pydantic
import pytest

from ostraka.cli.__main__ import main
from ostraka.client import AsyncClient, Client
from ostraka.client.locks import wait_for_any
from ostraka.errors import AlreadyExists, ConfigurationError, KeyNotFound, TooLarge, Undone
from ostraka.recipes import Saga, Step, saga_worker
from tests.client.conftest import IS_SHARDED
from tests.client.workers import clock as clock
from tests.client.workers import member as member

from .recipe_steps import keys, saga_of, until
from .waiting_shop import HOUR, Shop
from .waiting_shop import shop as shop


@pytest.mark.parametrize("timeout", [HOUR, None])
async def test_a_run_sleeps_without_a_lock_until_its_event(endpoint, shop, clock, timeout):
    async with AsyncClient(endpoint) as client:
        await shop.begin_wait(client, timeout)
        await shop.saga.signal(client, "1", "other")
        await shop.saga.retry(client, "1")
        assert await shop.saga.resume(client) == await keys(client, "saga-locks/") == shop.shipped == []
        run = await shop.saga.status(client, "1")
        assert (run.state, run.waits_for, run.steps) == ("sleeping", "payment", ["pay", "ship"])
        assert run.wakes_at == (timeout and datetime.fromtimestamp(clock.seconds + timeout, UTC))

        await shop.saga.signal(client, "1", "payment", 5)
        assert await shop.state_after_work(client) == "done" and shop.shipped == [5]
        run = await shop.saga.status(client, "1")
        assert (run.waits_for, run.events) == ("", {"other": None, "payment": 5})

        await shop.saga.forget(client, "1")
        assert await keys(client, "saga") == []


@pytest.mark.parametrize("moment", ["before the step", "during the step"])
async def test_an_early_event_is_kept(member, shop, moment):
    async with AsyncClient(member) as client:
        await shop.saga.start(client, "1", HOUR)
        if moment == "before the step":
            await shop.saga.signal(client, "1", "payment", 5)
        else:
            shop.during_payment = lambda: shop.saga.signal(client, "1", "payment", 5)
        assert await shop.state_after_work(client) == "done" and shop.shipped == [5]


@pytest.mark.parametrize("has_read", [False, True])
async def test_an_event_does_not_fail_a_step_with_a_transaction(member, has_read):
    async def pay(step, t):
        if has_read:
            await t.get("paid")
        await saga.signal(webhook, "1", "payment", 5)
        await t.add("paid", 1)
        step.wait_after("payment")

    saga = saga_of(pay, lambda step: step.events, attempts=1)
    async with AsyncClient(member) as client, AsyncClient(member) as webhook:
        assert (await saga.run(client, "1"))["<lambda>"] == {"payment": 5}
        assert (await client.get("paid")).value == b"1"


async def test_a_repeated_event_counts_once_even_after_the_run(endpoint, shop):
    async with AsyncClient(endpoint) as client:
        with pytest.raises(KeyNotFound):
            await shop.saga.signal(client, "1", "payment", 4)
        await shop.begin_wait(client)
        for _ in ("waiting", "done"):
            await shop.saga.signal(client, "1", "payment", {"cents": 5, "card": 1})
            await shop.saga.signal(client, "1", "payment", {"card": 1, "cents": 5})
            with pytest.raises(AlreadyExists, match="another value"):
                await shop.saga.signal(client, "1", "payment", {"cents": 6, "card": 1})
            await shop.saga.resume(client)
        with pytest.raises(AlreadyExists, match="already done"):
            await shop.saga.signal(client, "1", "tip")
    assert shop.shipped == [{"cents": 5, "card": 1}]


async def test_a_timeout_undoes_the_waiting_step_and_the_sender_learns_it(endpoint, shop, clock):
    async with AsyncClient(endpoint) as client:
        await shop.begin_wait(client)
        clock.seconds += HOUR - 1
        assert await shop.state_after_work(client) == "sleeping"
        clock.seconds += 1
        assert await shop.state_after_work(client) == "undone"
        with pytest.raises(Undone, match=r"not stored.*pay: the event payment did not arrive"):
            await shop.saga.signal(client, "1", "payment", 5)
    assert (shop.shipped, shop.refunded) == ([], [("charge", {})])


async def test_either_the_event_or_its_timeout_wins(member, clock):
    """The event comes after its timeout, before each of the worker's requests in turn."""

    async def signal_first(*arguments, **options):
        calls.append(arguments)
        if len(calls) == moment:
            answers.extend(await asyncio.gather(shop.saga.signal(other, "1", "payment", 5), return_exceptions=True))
        return await unary(*arguments, **options)

    async with AsyncClient(member) as client, AsyncClient(member) as other:
        unary, calls, answers, moment = client._calls.unary, [], [], 0
        client._calls.unary = signal_first
        while not any(answers):
            shop, moment = Shop(), moment + 1
            calls.clear()
            await shop.begin_wait(other)
            clock.seconds += 2 * HOUR
            await shop.saga.resume(client)
            await shop.saga.forget(other, "1")
            assert (shop.shipped, shop.refunded) == (([], [("charge", {})]) if answers[-1] else ([5], []))
    assert moment > 3 and isinstance(answers[-1], Undone)


@pytest.mark.parametrize("moment", ["step", "wait"])
async def test_the_undos_of_a_cancelled_run_see_exactly_the_acknowledged_events(member, shop, moment):
    async def cancel():
        await shop.saga.signal(client, "1", "deposit", 1)
        await shop.saga.cancel(client, "1")
        with pytest.raises(Undone, match="cancelled"):
            await shop.saga.signal(client, "1", "payment", 5)

    async with AsyncClient(member) as client:
        if moment == "step":
            shop.during_payment = cancel
        await shop.begin_wait(client, None)
        if moment == "wait":
            await cancel()
        assert await shop.state_after_work(client) == "undone"
        await shop.saga.signal(client, "1", "deposit", 1)  # The undo has refunded it, so the sender must not.
    assert shop.refunded == [("charge", {"deposit": 1})]


@pytest.mark.parametrize("events", [{}, {"payment": 5}])
async def test_the_first_undo_sees_an_event_that_came_before_any_step(member, shop, events):
    shop.during_payment = lambda: pytest.fail("a cancelled run has begun a step")
    async with AsyncClient(member) as client:
        await shop.saga.start(client, "1", HOUR)
        for name, value in events.items():
            await shop.saga.signal(client, "1", name, value)
        await shop.saga.cancel(client, "1")
        assert await shop.state_after_work(client) == "undone"
    assert shop.refunded == ([(None, events)] if events else [])


async def test_an_event_undoes_no_later_step_that_has_not_begun(member, shop):
    async with AsyncClient(member) as client:
        await shop.begin_wait(client)
        await shop.saga.signal(client, "1", "payment", 5)
        await shop.saga.cancel(client, "1")
        assert await shop.state_after_work(client) == "undone"
    assert (shop.shipped, shop.refunded) == ([], [("charge", {"payment": 5})])


@pytest.mark.parametrize("name", ["wait for payment", "event payment"])
async def test_a_step_is_not_taken_for_a_wait_or_an_event(member, name):
    async def first(step):
        return Decimal(1)

    first.__name__ = name
    saga = saga_of(first, lambda step: step.events)
    async with AsyncClient(member) as client:
        assert await saga.run(client, "1") == {name: Decimal(1), "<lambda>": {}}


async def test_an_event_passes_every_wait_for_it_and_the_last_step_may_wait(member):
    async def first(step):
        step.wait_after("payment")

    async def again(step):
        step.wait_after("payment", timeout=0)

    async def last(step):
        step.wait_after("delivery")

    saga = saga_of(first, again, last)
    async with AsyncClient(member) as client:
        await saga.start(client, "1")
        for event in ("payment", "delivery"):
            await saga.resume(client)
            assert [run.waits_for for run in await saga.runs(client, "sleeping")] == [event]
            await saga.signal(client, "1", event)
        assert await saga.run(client, "1") == {"first": None, "again": None, "last": None}


@pytest.mark.parametrize("timeout", [60, None])
@pytest.mark.parametrize("owner", ["worker", "caller"])
async def test_an_event_wakes_its_run_without_polling(member, shop, monkeypatch, owner, timeout):
    async def send():
        await until(lambda: shop.saga.runs(client, "sleeping"))
        await shop.saga.signal(client, "1", "payment", 5)
        await until(lambda: shop.saga.runs(client, "done"))

    monkeypatch.setattr(saga_worker, "RESTART_PAUSE", HOUR)
    async with AsyncClient(member) as client, asyncio.timeout(30):
        await shop.saga.start(client, "1", timeout)
        await wait_for_any(shop.saga.work(client) if owner == "worker" else shop.saga.run(client, "1"), send())
    assert shop.shipped == [5]


@pytest.mark.slow
@pytest.mark.parametrize("in_transaction", [False, True])
def test_the_largest_event_leaves_space_to_undo_its_run(member, shop, clock, in_transaction):
    def is_accepted(size):
        shop.saga.start(client, str(size), HOUR)
        shop.saga.resume(client)
        try:
            with client.transaction() if in_transaction else contextlib.nullcontext() as t:
                shop.saga.signal(client, str(size), "note", "x" * size, transaction=t)
        except TooLarge:
            return False
        return True

    with Client(member) as client:
        accepted, refused = 1_160_000, 1_180_000  # Base64 adds a third to the server's limit of 1.5 MiB.
        while refused - accepted > 50:
            if is_accepted(size := (accepted + refused) // 2):
                accepted = size
                clock.seconds += HOUR
                with pytest.raises(Undone, match="did not arrive"):
                    shop.saga.run(client, str(size))
            else:
                refused = size
            client.delete(prefix="sagas/")
    assert 1_160_000 < accepted < refused < 1_180_000


def test_an_event_commits_with_its_transaction(member, shop):
    with Client(member) as client:
        shop.saga.start(client, "1")
        shop.saga.resume(client)
        with pytest.raises(ZeroDivisionError), client.transaction() as t:
            shop.saga.signal(client, "1", "payment", 4, transaction=t)
            raise ZeroDivisionError
        with client.transaction() as t:
            shop.saga.signal(client, "1", "payment", 5, transaction=t)
            with pytest.raises(KeyNotFound):
                shop.saga.signal(client, "2", "payment", 6, transaction=t)
            shop.saga.start(client, "2", transaction=t)
            shop.saga.signal(client, "2", "payment", 6, transaction=t)
            assert shop.saga.resume(client) == []
        shop.saga.resume(client)
    assert shop.shipped == [5, 6]


@dataclass
class Receipt:
    amount: Decimal
    day: date


async def test_an_event_follows_the_rules_for_results(member, shop):
    receipt = Receipt(Decimal("1.50"), date(2027, 1, 9))
    async with AsyncClient(member) as client:
        await shop.begin_wait(client)
        with pytest.raises(TypeError, match="can't represent"):
            await shop.saga.signal(client, "1", "payment", object())
        with pytest.raises(TypeError, match="send plain values"):
            await shop.saga.signal(client, "1", "payment", pydantic.create_model("Paid", cents=int)(cents=5))
        with pytest.raises(TooLarge):
            await shop.saga.signal(client, "1", "payment", "x" * 1_200_000)
        await Saga("trip").signal(client, "1", "payment", receipt)  # The sender needs no steps.
        await shop.saga.resume(client)
    assert repr(shop.shipped) == repr([receipt])


async def test_a_program_that_lacks_the_class_of_an_event_fails_no_step(member, monkeypatch):
    async def pay(step):
        await saga.signal(client, "1", "payment", Receipt(Decimal(1), date.min))
        monkeypatch.delitem(globals(), "Receipt")

    async def ship(step, t):
        return step.events["payment"].amount

    saga, receipt_class = saga_of(pay, ship, attempts=1), Receipt
    async with AsyncClient(member) as client:
        for _ in range(2):
            with pytest.raises(ConfigurationError, match="event payment"):
                await saga.run(client, "1")
        assert (await saga.status(client, "1")).state == "waiting"
        monkeypatch.setitem(globals(), "Receipt", receipt_class)
        assert (await saga.run(client, "1"))["ship"] == 1


@pytest.mark.parametrize(
    ("act", "text"),
    [
        (lambda step: step.wait_after(""), "name of an event"),
        (lambda step: step.wait_after(60), "name of an event"),
        (lambda step: step.wait_after("a", timeout=-1), "timeout is from 0"),
        (lambda step: (step.wait_after("a"), step.wait_after("b")), "a step of its own"),
        (lambda step: (step.wait_after("a"), step.sleep_after(1)), "a step of its own"),
        (lambda step: (step.sleep_after(1), step.wait_after("a")), "a step of its own"),
        (lambda step: Step("id", None, {}, None, 1, is_undo=True).wait_after("a"), "an undo can't wait"),
    ],
)
def test_a_wait_that_would_be_skipped_is_refused(act, text):
    with pytest.raises(ValueError, match=text):
        act(Step("id", None, {}, None, 1))


@pytest.mark.parametrize("seconds", ["5", "", [5], b"5"])
def test_a_time_that_is_no_number_is_named(seconds):
    step = Step("id", None, {}, None, 1)
    for act in (
        lambda: step.sleep_after(seconds),
        lambda: step.wait_after("a", timeout=seconds),
        lambda: Saga("trip").step(timeout=seconds),
        lambda: Saga("trip").step(retry_delay=seconds),
    ):
        with pytest.raises(TypeError, match="a number of seconds or a timedelta, not"):
            act()


def test_the_command_shows_the_wait_and_sends_the_event(member, shop, capsys):
    def command(*arguments):
        try:
            code = main(["saga", "trip", "--endpoints", member, "--keyspace", keyspace, *arguments])
        except SystemExit as end:
            code = end.code
        return code, "".join(capsys.readouterr())

    keyspace = "sharded" if IS_SHARDED else "default"
    with Client(member) as client:
        shop.saga.start(client, "1")
        shop.saga.resume(client)
        assert command()[1].splitlines()[-1].split() == ["trip", "1", "sleeping", "ship", "payment"]
        for arguments, text in (
            (["--signal", "payment"], "ID of a run"),
            (["1", "--value", "5"], "add --signal"),
            (["1", "--signal", "payment", "--value", "paid"], "must be JSON"),
            (["1", "--signal", "payment", "--value", "[1,\xa02]"], "U+00A0"),
            (["1", "--signal", ""], "name of an event"),
            (["2", "--signal", "payment"], "no run"),
        ):
            code, output = command(*arguments)
            assert code and text in output
        from_file = '\ufeff{\r\n"cents": 5}\r'  # As "$(cat FILE)" gives one from Windows.
        run = json.loads(command("1", "--signal", "payment", "--value", from_file, "-o", "json")[1])
        shop.saga.resume(client)
    assert shop.shipped == [run["events"]["payment"]] == [{"cents": 5}]
