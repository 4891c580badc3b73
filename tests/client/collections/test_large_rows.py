"""Each stored row can be deleted, and long changes read large rows about once."""

from dataclasses import dataclass, field

import pytest

from ostraka.client.collections import drop, entries, steps
from ostraka.client.kv import AsyncScan
from ostraka.client.transactions import AsyncTransaction
from ostraka.errors import NoSpace, NotExecuted, OutcomeUnknown, Refused, TooLarge
from tests.client.collections.one_member import client as client
from tests.client.collections.one_member import client_of
from tests.client.collections.one_member import cluster as cluster

pytestmark = pytest.mark.medium

INDEXES = [("readers", "owner"), ("owner", "readers"), ("groups.members", "owner"), ("owner", "groups.members")]


@dataclass
class Group:
    members: list[str]


@dataclass
class Folder:
    id: int
    owner: str = "ann"
    readers: list[str] = field(default_factory=list)
    groups: list[Group] = field(default_factory=list)


@dataclass
class User:
    name: str
    is_deleted: bool = False


NAMES = [f"{number:03}" for number in range(220)]
LARGE = Folder(1, "x" * 1900, NAMES, [Group(NAMES)])  # Its entries take 420 KiB in each index.


def folders_of(client, indexes=INDEXES):
    return client.collection("orders", Folder, key="id", indexes=indexes)


def store_large(folders):
    """Each of the two writes fits in a request, but the deletion of all their entries does not."""
    folders.put(Folder(1, LARGE.owner, LARGE.readers))
    folders.update(1, groups=LARGE.groups)


@pytest.fixture
def folders(client, monkeypatch):
    """A collection with the large row between two small ones, as 0.13.0 has stored it."""
    folders = folders_of(client)
    folders.put_many([Folder(0, readers=["bob"]), Folder(2, "eve", readers=["bob"])])
    with monkeypatch.context() as patch:
        patch.setattr(entries, "MAX_DELETION_BYTES", 1 << 30, raising=False)
        store_large(folders)
    return folders


def owners_of_entries(client):
    return {pair.value for pair in client.scan(prefix="orders/@index/")}


def test_a_write_is_refused_if_one_transaction_could_not_delete_its_row(client):
    folders = folders_of(client)
    with pytest.raises(ValueError, match=r"its entries in all indexes take \d+ KiB, but the limit is 1500 KiB"):
        store_large(folders)
    largest = folders.update(1, groups=[Group(NAMES[:171])])
    with pytest.raises(ValueError, match="in all indexes"):
        folders.update(1, groups=[Group(NAMES[:173])])
    with client.transaction() as t:
        assert folders.within(t).delete(1) == largest
    assert not owners_of_entries(client)


def test_a_later_index_is_refused_for_such_a_row(client):
    store_large(folders_of(client, INDEXES[:3]))
    with pytest.raises(Refused, match=r"can't be built: .* in all indexes"):
        folders_of(client).build_indexes()
    assert folders_of(client, []).delete(1) == LARGE


@pytest.mark.parametrize(
    ("delete", "result"),
    [
        (lambda folders: folders.delete(1), LARGE),
        (lambda folders: folders.delete_many(index="id", start=0, end=2), 2),
        (lambda folders: folders.where(readers=NAMES[-1]).delete(), 1),
        (lambda folders: folders.where(lambda folder: folder == LARGE).delete(), 1),
    ],
    ids=["delete", "delete_many", "where", "function"],
)
def test_such_a_row_of_an_older_release_is_deleted(client, folders, delete, result):
    assert delete(folders) == result
    assert folders.get(1) is None and b"p500:1#" not in owners_of_entries(client)
    assert folders.get(2) in folders.find(readers="bob")


def test_such_a_row_can_change_unless_it_grows(client, folders):
    with pytest.raises(TooLarge), client.transaction() as t:
        folders.within(t).delete(1)
    with pytest.raises(TooLarge):
        folders.put(Folder(1))
    with pytest.raises(ValueError, match="in all indexes"):
        folders.update(1, readers=[*NAMES, "bob"])
    assert folders.get(1) == LARGE
    folders.rewrite("one-less", lambda folder: Folder(folder.id, folder.owner, folder.readers[1:], folder.groups))
    assert folders.get(1).readers == NAMES[1:]


def test_an_interrupted_deletion_says_so_and_leaves_right_indexes(client, folders, monkeypatch):
    commit, commits = AsyncTransaction._commit, []

    async def commit_once(t):
        if commits:
            raise NotExecuted("the cluster is unavailable")
        commits.append(await commit(t))

    with monkeypatch.context() as patch, pytest.raises(OutcomeUnknown, match="has lost items of its lists"):
        patch.setattr(AsyncTransaction, "_commit", commit_once)
        folders.delete(1)
    rest = folders.get(1)
    count = 2 + len(rest.readers) + len(rest.groups[0].members)
    assert rest != LARGE and client.get_prefix("orders/@index/").count == 2 * count
    assert folders.delete(1) == rest


def test_such_a_row_does_not_block_a_drop_without_puts(client, folders, monkeypatch):
    commit = AsyncTransaction._commit

    async def commit_in_full_database(t):
        if any(write.value is not None for write in t._writes.values()):
            raise NoSpace("database space exceeded")
        await commit(t)

    monkeypatch.setattr(AsyncTransaction, "_commit", commit_in_full_database)
    monkeypatch.setattr(drop, "MAX_DELETED_KEYS", 8)
    folders.drop()
    assert client.get_prefix("orders").count == 0


def test_the_advice_for_a_parent_with_many_rows_works(cluster):
    client = client_of(cluster, "default")
    folders, owner = folders_of(client, ["owner"]), "x" * 1900
    users = client.collection("users", User, key="name")
    users.put(User(owner))
    folders.put_many([Folder(-1), *(Folder(number, owner) for number in range(850))])
    with pytest.raises(TooLarge, match=r"deletes 1701 keys, .* Mark their") as raised, client.transaction() as t:
        folders.within(t).where(owner=owner).delete()
        users.within(t).delete(owner)
    assert "raise the limit" not in str(raised.value)
    users.update(owner, is_deleted=True)
    assert folders.where(owner=owner).delete() == 850 and users.delete(owner)
    assert list(folders.scan()) == [Folder(-1)]


@pytest.mark.parametrize("change", ["build", "rewrite", "drop"])
def test_a_long_change_reads_large_rows_about_once(cluster, monkeypatch, change):
    client = client_of(cluster, "default")
    folders_of(client, []).put_many(Folder(number, readers=["x" * 5000]) for number in range(100))
    folders = folders_of(client, ["owner"] if change == "build" else [])
    next_page, rows = AsyncScan._next_page, []

    async def counted(scan):
        reply = await next_page(scan)
        rows.extend(pair.key for pair in reply.kvs if pair.value)
        return reply

    monkeypatch.setattr(AsyncScan, "_next_page", counted)
    monkeypatch.setattr(steps, "STEP_BYTES", 26_000)
    monkeypatch.setattr(drop, "MAX_DELETED_KEYS", 8)
    {"build": folders.build_indexes, "rewrite": lambda: folders.rewrite("all"), "drop": folders.drop}[change]()
    assert 100 <= len(rows) < 150  # The first page and the check of the serializers read some more.
