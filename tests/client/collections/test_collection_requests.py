"""The requests of each call, and inserts whose assumptions are wrong. A simulated member serves them."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

import pytest

from ostraka.client import AsyncClient, unique
from ostraka.client.commit_sessions import CommitSessions
from ostraka.client.connections.calls import Calls
from ostraka.errors import (
    AlreadyExists,
    Conflict,
    OutcomeUnknown,
    PermissionDenied,
    Refused,
    SelfConflict,
    TooManyOperations,
)
from tests.costs.one_member import simulate
from tests.costs.requests import Data
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium

READ_AND_COMMIT = ["Txn", "Commit"]


@dataclass
class User:
    id: int
    email: str | None = None
    city: str = "Ulm"
    badge: int | None = None


def users_of(client, *more):
    return client.collection("users", User, key="id", indexes=[unique("email"), "city", *more], values="exact")


@pytest.fixture(params=["", "sharded"], ids=["default", "sharded"])
def run(request):
    """Runs a scenario with a client, and a collection that has inserted the users 0 to 9."""

    async def program(scenario):
        async with AsyncClient("n1:2379") as admin, AsyncClient("n1:2379", keyspace=request.param) as client:
            if request.param:
                await Data(admin, 0).call("Keyspaces/Create", name=request.param, sharded=True, splits=[b"users/@r"])
            users = users_of(client)
            for number in range(10):
                await users.insert(User(number, f"{number}@x"))
            await scenario(client, users)

    return lambda scenario: simulate(program(scenario))


@pytest.fixture
def requests_of(monkeypatch):
    """Awaits a call, and returns the methods of its requests. `raises`: the error that the call must have."""
    paths, unary = [], Calls.unary
    monkeypatch.setattr(Calls, "unary", lambda calls, path, *a, **k: paths.append(path) or unary(calls, path, *a, **k))

    async def record(call, raises=None):
        paths.clear()
        if raises is None:
            await call
        else:
            with pytest.raises(raises):
                await call
        return [path.rpartition("/")[2] for path in paths]

    return record


@pytest.mark.slow
def test_the_requests_of_each_call(run, requests_of):
    @run
    async def _(client, users):
        assert await requests_of(users.insert(User(10, "10@x"))) == ["Txn"]
        assert await requests_of(users.insert(User(11))) == ["Txn"]
        assert await requests_of(users.put(User(11, "11@x"))) == ["Range", "Txn"]
        assert await requests_of(users.update(11, email="eleven@x")) == ["Range", "Txn"]
        assert await requests_of(users.delete(11)) == ["Range", "Txn"]
        assert await requests_of(users.get(10)) == ["Range"]
        assert len(await requests_of(users.find(city="Ulm"))) <= 2
        sorted_page = users.where(city="Ulm").order_by("badge").page(5)
        assert await requests_of(sorted_page) == await requests_of(users.find(city="Ulm"))
        assert len(await requests_of(users.page(5, index="city"))) <= 2
        assert len(await requests_of(users.count(index="city"))) <= 2
        assert await requests_of(users.put_many(User(n, city="Bonn") for n in range(20, 220))) == 4 * READ_AND_COMMIT
        deleting = await requests_of(users.delete_many(index="city", prefix="Bonn"))
        # The first request reads the schema. The first step reads a few rows first, to learn their size.
        assert deleting == ["Range", "Range", "Txn", *READ_AND_COMMIT, "Range", *READ_AND_COMMIT]
        assert await users.count() == await users.count(index="email") == await users.count(index="city") == 11


def test_a_hot_row_and_a_long_list_take_a_transaction(run, requests_of):
    @dataclass
    class Post:
        id: int
        tags: list[int]

    @run
    async def _(client, users):
        client._commit_sessions.hot_keys.add((await client.get_prefix("users/@row/")).kvs[0].key)
        assert await requests_of(users.update(0, city="Bonn")) == ["Txn", "Reserve", "Commit"]
        assert await requests_of(users.update(0, city="Ulm")) == ["Range", "Txn"]
        burst = await requests_of(asyncio.gather(*(users.update(1, badge=badge) for badge in range(5))))
        assert burst.count("Range") == 1
        posts = client.collection("posts", Post, key="id", indexes=["tags"])
        for number in range(3):
            await posts.put(Post(number, [number]))
        assert await requests_of(posts.update(0, tags=[*range(200)])) == ["Range", *READ_AND_COMMIT]
        assert [post.id for post in await posts.find(tags=199)] == [0]


def test_only_the_first_of_several_refused_inserts_takes_a_further_request(run, requests_of):
    @run
    async def _(client, users):
        for number, taken in enumerate((User(1, "new@x"), User(99, "1@x")), 10):
            before = (await client.get_prefix("users/")).kvs
            assert await requests_of(users.insert(taken), AlreadyExists) == ["Txn", "Txn"]
            assert await requests_of(users.insert(taken), AlreadyExists) == ["Txn"]
            assert (await client.get_prefix("users/")).kvs == before
            assert await requests_of(users.insert(User(number))) == READ_AND_COMMIT
            assert await requests_of(users.insert(User(number + 10))) == ["Txn"]


def test_an_insert_follows_the_indexes_of_another_program(run, requests_of):
    @run
    async def _(client, users):
        newer = users_of(client, unique("badge"))
        await newer.build_indexes()
        await users.insert(User(10, badge=10))
        assert await requests_of(users.insert(User(11, badge=11))) == ["Txn"]
        assert [user.id for user in await newer.find(badge=10) + await newer.find(badge=11)] == [10, 11]
        with pytest.raises(AlreadyExists, match="the same badge"):
            await users.insert(User(12, badge=11))
        await users.insert(User(12, badge=12))
        await newer.drop_index(unique("badge"))
        await users.insert(User(13, badge=11))
        assert not (await client.get_prefix("users/@index/badge")).kvs


def test_an_index_that_is_gone_refuses_no_row(run):
    @dataclass
    class Note:
        id: int
        text: str

    @run
    async def _(client, users):
        notes = client.collection("notes", Note, key="id")
        await client.collection("notes", Note, key="id", indexes=["text"]).insert(Note(0, "short"))
        await notes.insert(Note(1, "short"))
        await notes.drop_index("text")
        await notes.insert(Note(2, "too long for an index" * 200))
        assert await notes.count() == 3


def test_an_insert_notices_that_its_collection_was_deleted_or_replaced(run):
    @run
    async def _(client, users):
        await client.delete(prefix="users/")
        for number in range(3):
            await users.insert(User(number, city="Bonn"))
        assert await users_of(client).count(index="city", prefix="Bonn") == 3
        await client.delete(prefix="users/")
        await client.collection("users", User, key="city").insert(User(0))
        with pytest.raises(Refused, match="has the key city"):
            await users.insert(User(1))


def test_an_insert_notices_another_schema_with_the_same_revision(tmp_path):
    """The database is replaced while a program runs, and another program creates the collection in the new one."""

    def fill(client, index):
        users = client.collection("users", User, key="id", indexes=[index], values="exact")
        for number in range(10):
            users.insert(User(number))
        return users, [client.get(f"users/{name}").mod_revision for name in ("@schema", "@forms")]

    with virtual_cluster(tmp_path) as cluster:
        [member] = cluster.found(1)
        users, revisions = fill(cluster.client(), "city")
        member.lose_disk()
        cluster.start()
        newer, newer_revisions = fill(cluster.client(), "badge")
        assert newer_revisions == revisions
        users.insert(User(10, badge=10))
        assert newer.find(badge=10) == [User(10, badge=10)]


def test_later_inserts_of_a_session_do_not_repeat_the_schema(run, monkeypatch):
    sent, unary = [], Calls.unary

    def record(calls, path, request, *arguments, **options):
        sent.append(request.SerializeToString())
        return unary(calls, path, request, *arguments, **options)

    @run
    async def _(client, users):
        schema = await client.get("users/@schema")
        monkeypatch.setattr(Calls, "unary", record)
        await users.insert(User(10))
        [request] = sent
        assert schema.key in request and schema.value not in request


def test_an_insert_within_a_transaction_waits_for_its_commit(run):
    @run
    async def _(client, users):
        with pytest.raises(ZeroDivisionError):
            async with client.transaction() as t:
                await users.within(t).insert(User(10))
                raise ZeroDivisionError
        assert await users.get(10) is None


def test_a_function_whose_task_inserts_beside_its_transaction_is_stopped(run):
    @run
    async def _(client, users):
        @client.transactional
        async def add_next(t):
            await asyncio.create_task(users.insert(User(await users.within(t).count())))
            await t.put("added", "")

        with pytest.raises(SelfConflict):
            await add_next()


@pytest.mark.parametrize("refusal", [PermissionDenied, TooManyOperations, Conflict])
def test_a_refusal_leads_to_a_transaction_unless_an_earlier_attempt_may_have_succeeded(run, monkeypatch, refusal):
    txn = CommitSessions.txn

    async def refuse(sessions, request):
        raise refusal("refused")

    async def refuse_the_repetition(sessions, request):
        await txn(sessions, request)
        raise refusal("refused") from OutcomeUnknown("no answer")

    @run
    async def _(client, users):
        monkeypatch.setattr(CommitSessions, "txn", refuse)
        await users.insert(User(10))
        monkeypatch.setattr(CommitSessions, "txn", refuse_the_repetition)
        with pytest.raises(OutcomeUnknown, match="no answer"):
            await users.insert(User(11))
        assert await users.count() == 12
