"""A `transactional` function that joins a transaction, and raises, leaves no writes in it."""

import asyncio
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass

import pytest

from ostraka.client import AsyncClient, unique
from ostraka.errors import Conflict, NotExecuted, Refused
from ostraka.recipes import Queue
from tests.client.both_keyspaces import ON_OSTRAKA
from tests.client.both_keyspaces import client as client
from tests.client.both_keyspaces import keyspace as keyspace

pytestmark = [pytest.mark.medium, *ON_OSTRAKA]


class Declined(Exception):
    pass


@dataclass
class User:
    id: int
    mail: str


def stored(kv):
    return {pair.key.decode(): int(pair.value) for pair in kv.get_prefix("k/").kvs}


def test_random_nested_functions_agree_with_a_dict(client):
    rng = random.Random(1)

    @client.transactional
    def work(t, model, depth):
        """Returns the changed copy of the model."""
        model = dict(model)
        for _ in range(5):
            key, number = f"k/{rng.randrange(4)}", rng.randrange(10)
            match rng.randrange(6):
                case 0:
                    t.put(key, str(number))
                    model[key] = number
                case 1:
                    t.add(key, number)
                    model[key] = model.get(key, 0) + number
                case 2:
                    t.delete(key)
                    model.pop(key, None)
                case 3:
                    assert stored(t) == model
                case _ if depth < 3:
                    with suppress(Declined):
                        model = work(t, model, depth + 1)
        if depth and rng.random() < 0.5:
            raise Declined
        return model

    model = {}
    for _ in range(20):
        model = work(model, 0)
        assert stored(client) == model


def test_the_reads_of_a_failed_function_still_cause_conflicts(client):
    @client.transactional
    def check(t):
        if t.get("k/allowed") is None:
            raise Declined

    with pytest.raises(Conflict), client.transaction() as t:
        with suppress(Declined):
            check(t)
        t.put("k/declined", "1")
        client.put("k/allowed", "1")


def test_rows_and_their_entries_are_discarded(client):
    users = client.collection("orders", User, key="id", indexes=[unique("mail")])

    @client.transactional
    def replace(t, user):
        users.within(t).delete(1)
        users.within(t).insert(user)
        raise Declined

    with client.transaction() as t:
        with suppress(Declined):
            replace(t, User(2, "a"))  # It also creates the schema and the index.
        users.within(t).insert(User(1, "a"))
        with suppress(Declined):
            replace(t, User(3, "b"))
        users.within(t).insert(User(4, "b"))
    assert list(users.scan()) == list(users.scan(index="mail")) == [User(1, "a"), User(4, "b")]


@pytest.mark.parametrize("is_repeated", [False, True])
def test_an_item_is_done_only_if_its_removal_commits(client, is_repeated):
    queue = Queue(client, "jobs", retry_delay=0)
    queue.put("first")

    @client.transactional
    def finish(t, item):
        item.done(transaction=t)
        queue.put("second", transaction=t)
        raise Declined

    with queue.take() as item, client.transaction() as t:
        with suppress(Declined):
            finish(t, item)
        t.put("k/tried", "1")
        if is_repeated:
            item.done(transaction=t)
    if not is_repeated:
        with queue.take() as item:
            assert (item.value, item.attempt) == (b"first", 2)
    assert queue.length() == 0


@pytest.mark.real("threads")
def test_a_write_of_another_thread_may_be_the_functions_own(client):
    @client.transactional
    def fail(t):
        with ThreadPoolExecutor(1) as pool:
            pool.submit(t.put, "k/thread", "1").result()
        raise Declined

    with pytest.raises(Refused, match=r"wrote nothing.*can't be separated"), client.transaction() as t:
        t.put("k/outer", "1")
        with suppress(Declined):
            fail(t)
    assert stored(client) == {}


async def test_concurrent_functions_are_discarded_separately(client, endpoint, keyspace):
    async with AsyncClient(endpoint, keyspace=keyspace) as other:

        @other.transactional
        async def add(t, key, fails):
            await asyncio.gather(t.add(key, 1))  # A task of the function.
            await t.get("k/read")
            if fails:
                raise Declined

        async with other.transaction() as t:
            await asyncio.gather(add(t, "k/a", True), add(t, "k/b", False), t.put("k/c", "1"), return_exceptions=True)
        for use in (lambda t: add(t, "k/a", False), lambda t: t.get("k/a")):
            with pytest.raises(Refused, match="can't be separated"):
                async with other.transaction() as t:

                    async def later(t=t, use=use):
                        while b"k/a" not in t._writes:
                            await asyncio.sleep(0)
                        await use(t)

                    await asyncio.gather(add(t, "k/a", True), later(), return_exceptions=True)
    assert stored(client) == {"k/b": 1, "k/c": 1}


async def test_a_cancelled_function_and_its_remaining_task_write_nothing(client, endpoint, keyspace):
    async with AsyncClient(endpoint, keyspace=keyspace) as other:
        may_write, tasks = asyncio.Event(), []

        async def write_later(t):
            await may_write.wait()
            await t.put("k/late", "1")

        @other.transactional
        async def hang(t):
            await t.put("k/early", "1")
            tasks.append(asyncio.create_task(write_later(t)))
            await asyncio.Event().wait()

        async with other.transaction() as t:
            with suppress(TimeoutError):
                async with asyncio.timeout(0):
                    await hang(t)
            may_write.set()
            with pytest.raises(NotExecuted, match="has raised an error"):
                await tasks[0]
            await t.put("k/outer", "1")
    assert stored(client) == {"k/outer": 1}
