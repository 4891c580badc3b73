"""`drop` removes all of one collection, and never leaves a row without its entries, or the reverse."""

import threading
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from itertools import groupby, takewhile

import pytest

from ostraka.client import unique
from ostraka.client.collections import drop, steps
from ostraka.errors import AlreadyExists, NoSpace, NotExecuted, Refused
from tests.client.collections.one_member import client_of
from tests.simulation.programs.transaction_programs import check_indexes
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium


@dataclass
class User:
    id: int
    email: str
    city: str = "Oslo"


@dataclass
class Post:
    id: int
    tags: list[str]


@dataclass
class Other:
    name: str


def users_of(client, name="orders"):
    return client.collection(name, User, key="id", indexes=["city", unique("email")])


def fill(users, count=20):
    users.put_many(User(number, f"e{number}") for number in range(count))


def keys_of(client):
    return [pair.key for pair in client.scan(prefix="")]


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(steps, "STEP_ROWS", 3)
    monkeypatch.setattr(drop, "MAX_DELETED_KEYS", 8)
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(1, "--quota-backend-bytes=2000000")
        yield cluster


@pytest.fixture(params=["default", "sharded"])
def client(cluster, request):
    return client_of(cluster, request.param)


def test_only_this_collection_goes_and_its_class_need_not_fit(client):
    for name in ("order", "orders2", "orders/archive", "orders/"):
        fill(users_of(client, name), 1)
    client.put("orders/7")
    others = keys_of(client)
    fill(users := users_of(client))
    users.rewrite("once")
    for number in range(12):
        client.put(f"orders/@index/city/without-row-{number}")
    client.put("orders/@row/plain", "no JSON")
    with pytest.raises(ValueError, match="without within"), client.transaction() as t:
        users.within(t).drop()
    for _ in range(2):
        client.collection("orders", Other, key="name", indexes=["name"]).drop()
        assert keys_of(client) == others


def test_an_old_handle_follows_the_new_collection(client):
    old = users_of(client)
    for number in range(3):
        old.insert(User(number, f"e{number}"))
    assert old.find(city="Oslo")
    users_of(client).drop()
    assert (old.get(1), old.find(city="Oslo"), keys_of(client)) == (None, [], [])
    old.insert(User(7, "e1"))
    assert users_of(client).find(email="e1") == [User(7, "e1")]
    old.insert(User(8, "e8"))
    users_of(client).drop()
    client.collection("orders", Other, key="name").put(Other("ann"))
    with pytest.raises(Refused, match="has the key name"):
        old.insert(User(9, "e9"))


def test_rows_and_entries_agree_at_each_revision_beside_writers(client):
    def write(first):
        users = users_of(client)
        for number in range(first, 30, 2):
            with suppress(AlreadyExists):
                users.insert(User(number, f"new{number}", "Rome"))
            users.update(19 - number, city="Bern")
            time.sleep(0.01)

    with client.watch(prefix="orders/") as events:
        fill(users_of(client))
        writers = [threading.Thread(target=write, args=[first]) for first in range(2)]
        for writer in writers:
            writer.start()
        while any(writer.is_alive() for writer in writers):
            time.sleep(0.03)
            users_of(client).drop()
        client.put("orders/end")
        state, drops = {}, 0
        for _, together in groupby(takewhile(lambda event: event.key != b"orders/end", events), lambda e: e.revision):
            state |= {event.key.decode(): event.value.decode() for event in together}
            if state["orders/@schema"]:
                assert check_indexes("orders", state) == ["ready", "ready"]
            else:
                drops += 1
                assert not any(state.values())
    assert drops > 1


def test_a_full_database_drops_a_collection(client):
    fill(users := users_of(client))
    with pytest.raises(NoSpace):
        for number in range(100):
            client.put(f"filler/{number}", bytes(50_000))
            time.sleep(0.1)
    with pytest.raises(NoSpace):
        client.put("small")
    users.drop()
    assert client.get_prefix("orders").count == 0


def test_each_revision_is_small_and_an_interrupted_drop_leaves_a_valid_collection(client, monkeypatch):
    posts = client.collection("orders", Post, key="id", indexes=["tags"])
    posts.put_many(Post(number, [f"{tag:050}" for tag in range(5)]) for number in range(20))
    shrink, steps = drop._shrink, iter(range(6))

    async def shrink_or_fail(*arguments):
        if next(steps, None) is None:
            raise NotExecuted("the cluster is unavailable")
        return await shrink(*arguments)

    monkeypatch.setattr(drop, "STEP_BYTES", 500)
    with client.watch(prefix="orders/") as events:
        with monkeypatch.context() as patch, pytest.raises(NotExecuted):
            patch.setattr(drop, "_shrink", shrink_or_fail)
            posts.drop()
        assert posts.count() == 8 and client.get_prefix("orders/@index/").count == 5 * 8
        client.collection("orders", Other, key="name").drop()
        client.put("orders/end")
        revisions = Counter(event.revision for event in takewhile(lambda event: not event.is_put, events))
    assert max(revisions.values()) == 12 and keys_of(client) == [b"orders/end"]
