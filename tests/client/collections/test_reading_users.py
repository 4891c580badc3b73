"""A user who may only read looks up rows that lack a field with a varying default. It can't store that default."""

from dataclasses import dataclass, field
from uuid import UUID, uuid4

import pytest

from ostraka.errors import Refused
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium


@dataclass
class OldTask:
    id: int


@dataclass
class Task:
    id: int
    rank: int = field(default_factory=lambda: 5)


@dataclass
class TaskWithToken(Task):
    token: UUID = field(default_factory=uuid4)


def tasks_of(client):
    return client.collection("tasks", Task, key="id", indexes=["rank"], values="exact")


@pytest.fixture
def cluster(tmp_path):
    """The user ann may only read. Task 1 was stored without its rank."""
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(1)
        admin = cluster.client()
        tasks_of(admin).put_many([Task(2, 3), Task(3, 9)])
        admin.collection("tasks", OldTask, key="id", values="exact").put(OldTask(1))
        for command in (
            "user add root:secret",
            "user grant-role root root",
            "role add reader",
            "role grant-permission reader read tasks/ --prefix",
            "user add ann:secret",
            "user grant-role ann reader",
            "auth enable",
        ):
            cluster.run(*command.split())
        yield cluster


@pytest.fixture
def users(cluster):
    """The tasks as a writer and a reader see them."""
    return [tasks_of(cluster.client(user=name, password="secret")) for name in ("root", "ann")]


def test_an_end_does_not_take_a_varying_default_for_none(users):
    _, reader = users
    assert {each.id for each in reader.scan(index="rank", end=6)} == {1, 2}


def test_a_lookup_is_refused_only_if_it_would_be_wrong(users):
    writer, reader = users
    for lookup in (lambda: reader.find(rank=5), lambda: reader.count(index="rank", end=4)):
        with pytest.raises(Refused, match=r"a lookup by rank can't be complete.*rewrite\(\)"):
            lookup()
    assert reader.find(rank=3) == [Task(2, 3)] and reader.get(1) == Task(1, 5)
    writer.rewrite("ranks")
    assert reader.find(rank=5) == [Task(1, 5)] and reader.count(index="rank", end=4) == 1


def test_a_default_that_differs_at_each_read_is_returned_only_once_it_is_stored(cluster):
    root, ann = [cluster.client(user=name, password="secret") for name in ("root", "ann")]
    writer, reader = [client.collection("tasks", TaskWithToken, key="id") for client in (root, ann)]
    in_transaction = ann.transactional(lambda t: reader.within(t).get(2))
    for read in (lambda: reader.get(2), lambda: list(reader.scan()), in_transaction):
        with pytest.raises(Refused, match=r"default differs at each read.*rewrite\(\)"):
            read()
    assert writer.get(2) == reader.get(2) == in_transaction()


def test_the_list_of_collections_advises_a_prefix(cluster):
    assert "give a --prefix" in cluster.run("rows", "--user", "ann:secret", code=1)
    assert cluster.run("rows", "--user", "ann:secret", "--prefix", "tasks/") == "tasks\n"
