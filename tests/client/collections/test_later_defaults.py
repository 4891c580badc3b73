"""One deploy adds an indexed field, and the next one gives it a default. The index has the older rows under null."""

import pytest

from ostraka.client import unique
from ostraka.client.collections.indexes import Indexes
from ostraka.client.typed_json.advice import warn_once
from ostraka.errors import NoSpace
from tests.client.typed_json.records import record
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium

BY_RANK = ("user", "rank")


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(1)
        warn_once.cache_clear()
        yield cluster


def deploy(client, name, index=None, **rank):
    row = record("dataclass", id=int, user=int, **rank)
    return client.collection(name, row, key="id", indexes=[index] if index else [], values="exact"), row


def store_older_rows(client, name, index):
    """Ten rows without a rank, and one with the rank 3."""
    rows, row = deploy(client, name)
    rows.put_many(row(id=number, user=7) for number in range(10))
    rows, row = deploy(client, name, index, rank=int)
    rows.put(row(id=10, user=7, rank=3))


READS = {
    "count": lambda rows, selection: rows.count(**selection),
    "page": lambda rows, selection: len(rows.page(20, **selection).items),
    "scan": lambda rows, selection: len(list(rows.scan(**selection))),
    "delete": lambda rows, selection: rows.delete_many(**selection),
}


@pytest.mark.parametrize(
    ("default", "selection", "expected"),
    [
        (0, {"end": (7, 5)}, 11),
        (9, {"end": (7, 5)}, 1),
        (9, {"start": (7, 5)}, 10),
        (0, {"prefix": (7, 0)}, 10),
        (0, {"prefix": 7, "start": (7, 0), "end": (7, 1)}, 10),
        (lambda: 0, {"prefix": (7, 0)}, 10),
    ],
)
def test_lookups_find_the_rows_under_their_default(cluster, default, selection, expected):
    client = cluster.client()
    for name, read in READS.items():
        store_older_rows(client, name, BY_RANK)
        rows, _ = deploy(client, name, BY_RANK, rank=(int, default))
        assert read(rows, {"index": BY_RANK, **selection}) == expected, name


@pytest.mark.parametrize(("index", "end"), [("rank", 5), (BY_RANK, (7, 5))])
def test_a_stored_none_does_not_count_as_the_default(cluster, index, end):
    client = cluster.client()
    store_older_rows(client, "tasks", index)
    optional, optional_row = deploy(client, "tasks", rank=int | None)
    optional.put(optional_row(id=11, user=7, rank=None))
    rows, _ = deploy(client, "tasks", index, rank=(int, 0))
    assert [read(rows, {"index": index, "end": end}) for read in READS.values()] == [11] * 4
    assert [row.id for row in optional.scan()] == [11]


@pytest.mark.parametrize(("index", "end"), [("rank", 5), (BY_RANK, (7, 5))])
def test_a_user_who_may_only_read_finds_them_before_an_end(cluster, caplog, index, end):
    store_older_rows(cluster.client(), "tasks", index)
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
    reader = cluster.client(user="ann", password="secret")
    rows, _ = deploy(reader, "tasks", index, rank=(int, 0))
    assert [READS[name](rows, {"index": index, "end": end}) for name in ("count", "page", "scan")] == [11] * 3
    assert "call rewrite()" in caplog.text
    rows, _ = deploy(reader, "tasks", index, rank=(int, 9))
    assert rows.count(index=index, end=end) == 1
    if index == BY_RANK:  # A write would make the commit fail.
        rows, _ = deploy(reader, "tasks", index, rank=(int, 0))
        with reader.transaction() as t:
            assert [READS[name](rows.within(t), {"index": index, "end": end}) for name in ("count", "scan")] == [11] * 2


@pytest.mark.parametrize("fields", [("rank",), BY_RANK])
def test_a_default_that_a_unique_index_refuses_fails_no_lookup(cluster, caplog, fields):
    client = cluster.client()
    store_older_rows(client, "tasks", unique(*fields))
    rows, row = deploy(client, "tasks", unique(*fields), rank=(int, 0))
    assert rows.find(**dict(zip(fields, (7, 3)[-len(fields) :], strict=True))) == [row(id=10, user=7, rank=3)]
    assert "call rewrite()" in caplog.text


def test_a_lookup_that_cannot_store_defaults_does_not_try_each_row(cluster, monkeypatch):
    client = cluster.client()
    older, row = deploy(client, "tasks")
    older.put_many(row(id=number, user=7) for number in range(150))
    deploy(client, "tasks", BY_RANK, rank=int)[0].build_indexes()
    tried = []

    async def refuse(indexes, t, key):
        tried.append(key)
        raise NoSpace("the database is full")

    monkeypatch.setattr(Indexes, "complete_row", refuse)
    assert deploy(client, "tasks", BY_RANK, rank=(int, 0))[0].count(index=BY_RANK, end=(7, 5)) == 150
    assert 0 < len(tried) < 150
