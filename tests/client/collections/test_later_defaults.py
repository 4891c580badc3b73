"""One deploy adds an indexed field, and the next one gives it a default. The index has the older rows under null."""

import json

import pytest

from ostraka.client import unique
from ostraka.client.collections import reading
from ostraka.client.collections.indexes import Indexes
from ostraka.errors import Conflict, NoSpace, Refused
from tests.client.collections.counting import counted_requests
from tests.client.typed_json.records import record
from tests.virtual.cluster import virtual_cluster

pytestmark = pytest.mark.medium

BY_RANK = ("user", "rank")


@pytest.fixture
def cluster(tmp_path):
    with virtual_cluster(tmp_path, seed=1) as cluster:
        cluster.found(1)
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


@pytest.mark.slow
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


@pytest.mark.slow
@pytest.mark.parametrize(("index", "end"), [("rank", 5), (BY_RANK, (7, 5))])
def test_a_user_who_may_only_read_finds_them_before_an_end(cluster, index, end):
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
    with pytest.raises(Refused, match=r"can't be complete.*rewrite\(\)"):
        rows.count(index=index, prefix=0 if index == "rank" else (7, 0))
    rows, _ = deploy(reader, "tasks", index, rank=(int, 9))
    assert rows.count(index=index, end=end) == 1
    if index == BY_RANK:  # A write would make the commit fail.
        rows, _ = deploy(reader, "tasks", index, rank=(int, 0))
        with reader.transaction() as t:
            assert [READS[name](rows.within(t), {"index": index, "end": end}) for name in ("count", "scan")] == [11] * 2


@pytest.mark.parametrize("fields", [("rank",), BY_RANK])
def test_a_default_that_a_unique_index_refuses_fails_only_its_lookup(cluster, fields):
    client = cluster.client()
    store_older_rows(client, "tasks", unique(*fields))
    rows, row = deploy(client, "tasks", unique(*fields), rank=(int, 0))
    assert rows.find(**dict(zip(fields, (7, 3)[-len(fields) :], strict=True))) == [row(id=10, user=7, rank=3)]
    with pytest.raises(Refused, match="can't be complete"):
        rows.find(**dict(zip(fields, (7, 0)[-len(fields) :], strict=True)))


def test_a_lookup_in_a_transaction_stores_the_defaults_that_decide_its_result(cluster):
    client = cluster.client()
    store_older_rows(client, "tasks", BY_RANK)
    rows, _ = deploy(client, "tasks", BY_RANK, rank=(int, 0))
    with client.transaction() as t:
        assert len(rows.within(t).find(user=7, rank=0)) == 10


def test_a_lookup_that_cannot_store_defaults_does_not_try_each_row(cluster, monkeypatch):
    client = cluster.client()
    older, row = deploy(client, "tasks")
    older.put_many(row(id=number, user=7) for number in range(150))
    deploy(client, "tasks", BY_RANK, rank=int)[0].build_indexes()
    tried = []

    async def refuse(indexes, t, key, chosen=None):
        tried.append(key)
        raise NoSpace("the database is full")

    monkeypatch.setattr(Indexes, "complete_row", refuse)
    assert deploy(client, "tasks", BY_RANK, rank=(int, 0))[0].count(index=BY_RANK, end=(7, 5)) == 150
    assert 0 < len(tried) < 150


def store_ranks_of_none(client, count, index=BY_RANK):
    """Rows with None, and one with the rank 3. Returns the collection and class that have written them."""
    optional, row = deploy(client, "tasks", index, rank=int | None)
    optional.put_many(row(id=number, user=7, rank=None) for number in range(count))
    optional.put(row(id=-1, user=7, rank=3))
    return optional, row


def repeated(client, lookup):
    """The result of a lookup's third run, and its number of requests."""
    lookup()
    lookup()
    with counted_requests(client) as requests:
        return lookup(), len(requests)


@pytest.mark.slow
@pytest.mark.parametrize("default", [0, lambda: 0], ids=["constant", "factory"])
@pytest.mark.parametrize("fields", [("rank",), BY_RANK])
@pytest.mark.parametrize("keyspace", ["", "sharded"])
def test_rows_with_none_cost_a_repeated_lookup_nothing(cluster, keyspace, fields, default):
    if keyspace:
        cluster.run("keyspace", "create", keyspace, "--sharded")
    client = cluster.client(keyspace=keyspace)
    optional, optional_row = store_ranks_of_none(client, 120, fields)
    rows, row = deploy(client, "tasks", fields, rank=(int, default))
    values = dict(zip(fields, (7, 3)[-len(fields) :], strict=True))

    def find_in_transaction():
        with client.transaction() as t:
            return rows.within(t).find(**values)

    lookups = [lambda: rows.find(**values), find_in_transaction]
    with_none = [repeated(client, lookup) for lookup in lookups]
    assert with_none[0] == ([row(id=-1, user=7, rank=3)], 3 if keyspace else 2)
    optional.put_many(optional_row(id=number, user=7, rank=1) for number in range(120))
    assert [repeated(client, lookup) for lookup in lookups] == with_none


def test_a_collection_remembers_a_limited_number_of_searches(cluster, monkeypatch):
    monkeypatch.setattr(reading, "MAX_UNREPAIRABLE_SEARCHES", 3)
    client = cluster.client()
    optional, optional_row = deploy(client, "tasks", BY_RANK, rank=int | None)
    optional.put_many(optional_row(id=user, user=user, rank=None) for user in range(8))
    optional.put_many(optional_row(id=10 + user, user=user, rank=0) for user in range(8))
    rows, row = deploy(client, "tasks", BY_RANK, rank=(int, 0))
    remembered = []
    for user in [*range(8)] * 2:
        assert rows.find(user=user, rank=0) == [row(id=10 + user, user=user)]
        remembered.append(len(rows._wrapped._indexes.unrepairable))
    assert max(remembered) == 3


def test_a_later_field_with_a_factory_costs_no_third_request(cluster):
    client = cluster.client()
    rows, row = deploy(client, "tasks", BY_RANK, rank=(int, lambda: 0))
    rows.put_many(row(id=number, user=number) for number in range(3))
    rows.find(user=0, rank=0)
    with counted_requests(client) as requests:
        assert rows.find(user=1, rank=0) == [row(id=1, user=1)]
    assert len(requests) == 2


@pytest.mark.parametrize("has_mark", [True, False])
def test_a_new_row_without_the_field_is_found_among_rows_with_none(cluster, has_mark):
    client = cluster.client()
    optional, _ = store_ranks_of_none(client, 5)
    rows, row = deploy(client, "tasks", BY_RANK, rank=(int, 0))
    assert repeated(client, lambda: rows.find(user=7, rank=0))[0] == []
    optional.delete(0)  # The number of entries stays the same.
    oldest, oldest_row = deploy(client, "tasks")
    oldest.put(oldest_row(id=9, user=7))
    if not has_mark:
        [mark] = client.get_prefix("tasks/@incomplete/").kvs
        client.delete(mark.key)
    assert rows.find(user=7, rank=0) == [row(id=9, user=7)]


def test_a_row_that_did_not_fit_is_found_after_its_correction(cluster):
    client = cluster.client()
    loose, loose_row = deploy(client, "tasks", note=int | str)
    loose.put_many(loose_row(id=number, user=7, note="text") for number in range(5))
    deploy(client, "tasks", BY_RANK, rank=int)[0].build_indexes()
    rows, row = deploy(client, "tasks", BY_RANK, note=int, rank=(int, 0))
    rows.put(row(id=9, user=8, note=0))
    assert rows.find(user=7, rank=1) == []
    with pytest.raises(Refused, match=r"can't be complete.*old_class"):
        rows.find(user=7, rank=0)
    loose.put_many(loose_row(id=number, user=7, note=1) for number in range(5))
    assert rows.find(user=7, rank=0) == [row(id=number, user=7, note=1) for number in range(5)]


def test_an_older_snapshot_does_not_trust_what_a_later_lookup_has_seen(cluster):
    client = cluster.client()
    older, older_row = deploy(client, "tasks")
    older.put(older_row(id=1, user=7))
    optional, optional_row = deploy(client, "tasks", "rank", rank=int | None)
    deploy(client, "tasks", "rank", rank=int)[0].build_indexes()
    rows, row = deploy(client, "tasks", "rank", rank=(int, 0))
    with pytest.raises(Conflict), client.transaction() as t:
        t.get("snapshot")
        optional.put(optional_row(id=2, user=7, rank=None))
        assert repeated(client, lambda: rows.find(rank=0)) == ([row(id=1, user=7)], 2)
        assert rows.within(t).find(rank=0) == [row(id=1, user=7)]


def test_a_discarded_repair_is_not_remembered(cluster):
    client = cluster.client()
    older, older_row = deploy(client, "tasks")
    older.put(older_row(id=9, user=7))
    deploy(client, "tasks", "rank", rank=int)[0].build_indexes()
    optional, _ = store_ranks_of_none(client, 2, "rank")
    rows, row = deploy(client, "tasks", "rank", rank=(int, 0))
    with pytest.raises(KeyError), client.transaction() as t:
        for _ in range(2):
            assert rows.within(t).find(rank=0) == [row(id=9, user=7)]
        raise KeyError
    optional.delete(0)
    assert rows.find(rank=0) == [row(id=9, user=7)]


def test_writes_of_other_rows_in_a_transaction_do_not_make_its_lookup_expensive(cluster):
    client = cluster.client()
    optional, optional_row = store_ranks_of_none(client, 3)
    rows, row = deploy(client, "tasks", BY_RANK, rank=(int, 0))

    def put_and_find():
        with client.transaction() as t:
            rows.within(t).put(row(id=9, user=7, rank=1))
            return rows.within(t).find(user=7, rank=1)

    with_none = repeated(client, put_and_find)
    optional.put_many(optional_row(id=number, user=7, rank=2) for number in range(3))
    assert repeated(client, put_and_find) == with_none


def test_a_lookup_tries_one_row_while_the_database_is_full_and_all_afterwards(cluster, monkeypatch):
    client = cluster.client()
    store_older_rows(client, "tasks", BY_RANK)
    rows, _ = deploy(client, "tasks", BY_RANK, rank=(int, 0))
    tried = []

    async def refuse(indexes, t, key, chosen=None):
        tried.append(key)
        raise NoSpace("the database is full")

    with monkeypatch.context() as patch:
        patch.setattr(Indexes, "complete_row", refuse)
        with pytest.raises(Refused, match="can't be complete"):
            rows.count(index=BY_RANK, prefix=(7, 0))
    assert len(tried) == 1
    assert rows.count(index=BY_RANK, prefix=(7, 0)) == 10


def test_duplicate_defaults_are_not_tried_until_their_value_is_free(cluster):
    client = cluster.client()
    older, row = deploy(client, "tasks")
    older.put_many(row(id=number, user=7) for number in range(50))
    deploy(client, "tasks", unique(*BY_RANK), rank=int)[0].build_indexes()
    rows, _ = deploy(client, "tasks", unique(*BY_RANK), rank=(int, 0))
    assert repeated(client, lambda: rows.find(user=7, rank=1))[1] < 30
    [owner] = (pair for pair in client.get_prefix("tasks/@row/").kvs if b"rank" in pair.value)
    rows.delete(json.loads(owner.value)["id"])
    rows.find(user=7, rank=1)
    assert sum(b"rank" in pair.value for pair in client.get_prefix("tasks/@row/").kvs) == 1
