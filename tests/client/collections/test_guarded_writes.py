"""`put`, `update` and `delete` whose assumptions are wrong, or whose replies are lost, with a simulated member."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

import pytest

from ostraka.client import AsyncClient, unique
from ostraka.client.commit_sessions import CommitSessions
from ostraka.client.connections.calls import Calls
from ostraka.client.row_transaction import rows_in
from ostraka.errors import AlreadyExists, OutcomeUnknown, PermissionDenied, Refused
from tests.costs.one_member import simulate
from tests.costs.requests import Data

pytestmark = pytest.mark.medium

RUNS: list[int] = []


@dataclass
class User:
    id: int
    email: str | None = None
    city: str = "Ulm"
    badge: int = 0
    tags: list[str] = field(default_factory=list)

    def __post_init__(self):
        RUNS.append(self.id)


def users_of(client, *more):
    return client.collection("users", User, key="id", indexes=[unique("email"), "city", *more], values="exact")


WRITES = {
    "put": lambda users: users.put(User(1, "new@x", "Bonn", 7, ["b", "c"])),
    "update": lambda users: users.update(1, email="new@x", city="Bonn", badge=7, tags=["b", "c"]),
    "delete": lambda users: users.delete(1),
}
each_write = pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)


@pytest.fixture(params=["", "sharded"], ids=["default", "sharded"])
def run(request):
    """Runs a scenario with a client, and a collection whose next write is guarded."""

    async def program(scenario):
        async with AsyncClient("n1:2379") as admin, AsyncClient("n1:2379", keyspace=request.param) as client:
            if request.param:
                await Data(admin, 0).call("Keyspaces/Create", name=request.param, sharded=True, splits=[b"users/@r"])
            users = users_of(client)
            for number in range(4):
                await users.put(User(number, f"{number}@x", tags=["a", "b"]))
            assert users._core._guarded.assumed is not None
            await scenario(client, users)

    return lambda scenario: simulate(program(scenario))


@pytest.fixture
def before_next_txn(monkeypatch):
    """Lets a coroutine function run between the read and the `Txn` of the next guarded write."""
    txn, pending = CommitSessions.txn, []

    async def delayed(sessions, request):
        while pending:
            await pending.pop()()
        return await txn(sessions, request)

    monkeypatch.setattr(CommitSessions, "txn", delayed)
    yield pending.append
    assert not pending


async def check_indexes(client):
    """The stored entries are just those that the rows need."""
    users = client.collection("users", User, key="id", values="exact")
    async with client.transaction() as t:
        indexes = (await users._indexes.schema(rows_in(t))).indexes.values()
    prefix, needed = users._indexes.row_prefix, {}
    for row in (await client.get_prefix(prefix)).kvs:
        key = row.key.removeprefix(prefix)
        needed |= {entry: key for index in indexes for entry in users._indexes.entries(index, key, row.value)}
    assert {pair.key: pair.value for pair in (await client.get_prefix("users/@index/")).kvs} == needed


@each_write
def test_a_change_between_the_read_and_the_write_is_not_lost(run, before_next_txn, write):
    @run
    async def _(client, users):
        before_next_txn(lambda: users_of(client).update(1, email="other@x", city="Kiel"))
        await write(users)
        await check_indexes(client)


def test_an_update_and_a_deletion_return_the_row_that_they_have_changed(run, before_next_txn):
    @run
    async def _(client, users):
        before_next_txn(lambda: users_of(client).update(1, badge=5))
        assert (await users.update(1, city="Bonn")).badge == (await users.get(1)).badge == 5
        before_next_txn(lambda: users_of(client).delete(1))
        assert await users.delete(1) is None
        await users.put(User(1))
        before_next_txn(lambda: users_of(client).delete(1))
        assert await users.update(1, city="Bonn") is await users.get(1) is None


@pytest.mark.slow
@each_write
@pytest.mark.parametrize("change", ["build", "drop_index", "drop"])
def test_a_write_follows_a_schema_that_changes_after_its_read(run, before_next_txn, write, change):
    @run
    async def _(client, users):
        other = users_of(client, "badge", "tags")
        changes = {"build": other.build_indexes, "drop_index": lambda: other.drop_index("city"), "drop": other.drop}
        before_next_txn(changes[change])
        await write(users)
        await check_indexes(client)
        assert await users.count(index="city") == await users.count()


@each_write
def test_a_missing_row_does_not_hide_that_the_collection_has_another_key_now(run, write):
    @run
    async def _(client, users):
        await users_of(client).drop()
        await client.collection("users", User, key="city", values="exact").put(User(1))
        with pytest.raises(Refused, match="has the key city"):
            await write(users)


@each_write
def test_a_request_that_is_sent_again_gets_its_first_reply(run, monkeypatch, write):
    unary = Calls.unary

    @run
    async def _(client, users):
        async def send_twice(calls, path, request, *arguments, **options):
            if options.get("repeatable"):
                monkeypatch.undo()
                await unary(calls, path, request, *arguments, **options)
                await users_of(client).put(User(1, city="Kiel"))
            return await unary(calls, path, request, *arguments, **options)

        monkeypatch.setattr(Calls, "unary", send_twice)
        await write(users)
        assert await users.get(1) == User(1, city="Kiel")


@each_write
def test_a_write_that_may_have_happened_is_not_repeated_in_a_transaction(run, monkeypatch, write):
    txn = CommitSessions.txn

    async def refuse_the_repetition(sessions, request):
        await txn(sessions, request)
        raise PermissionDenied("refused") from OutcomeUnknown("no answer")

    @run
    async def _(client, users):
        before = (await client.get_prefix("users/")).revision
        monkeypatch.setattr(CommitSessions, "txn", refuse_the_repetition)
        with pytest.raises(OutcomeUnknown, match="no answer"):
            await write(users)
        assert (await client.get_prefix("users/")).revision > before
        await check_indexes(client)


@pytest.mark.parametrize(
    "refused",
    [
        lambda users: users.put(User(1, "2@x")),
        lambda users: users.update(1, email="2@x"),
        lambda users: users.update(1, badge="seven"),
        lambda users: users.update(1, id=9),
    ],
)
def test_a_refused_write_runs_the_class_as_often_as_in_a_transaction(run, refused):
    @run
    async def _(client, users):
        counts, before = [], (await client.get_prefix("users/")).kvs
        for collection in (users, users_of(client)):  # A new one assumes nothing.
            await collection.count(index="city")
            RUNS.clear()
            with pytest.raises((AlreadyExists, ValueError)):
                await refused(collection)
            counts.append(len(RUNS))
        assert counts[0] == counts[1] and (await client.get_prefix("users/")).kvs == before


def test_updates_do_not_starve_a_slow_transaction_on_their_row(run):
    @run
    async def _(client, users):
        async with AsyncClient("n1:2379", keyspace=client._calls.keyspace or "") as other:
            fast = users_of(other)

            async def update_forever():
                while True:
                    await fast.update(1, city="Bonn")
                    await asyncio.sleep(0.02)

            @client.transactional
            async def add_badge(t):
                attempts.append(t)
                user = await users.within(t).get(1)
                await asyncio.sleep(0.1)
                await users.within(t).update(1, badge=user.badge + 1)

            attempts, rival = [], asyncio.create_task(update_forever())
            await add_badge()
            rival.cancel()
            await asyncio.wait([rival])
            assert 1 < len(attempts) < 10 and (await users.get(1)).badge == 1
