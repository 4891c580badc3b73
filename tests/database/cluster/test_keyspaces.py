"""Sharded keyspaces: ids of their groups, and reasons to refuse a new one."""

from __future__ import annotations

import msgspec
import pytest

from ostraka.database import commands as c
from ostraka.database import error_messages
from ostraka.database.access.users import ReadAuth
from ostraka.database.cluster.keyspaces import MAX_GROUPS, MAX_SPLITS
from ostraka.database.cluster.names import KEYSPACE_ROWS
from ostraka.database.machine import Database
from ostraka.errors import NewerFormat
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase


@pytest.fixture
def store() -> LocalDatabase:
    store = LocalDatabase(DictTable())
    store.do(c.ClusterVersion(11))
    store.do(c.InitialMembers(((1, ("u",)), (2, ("v",)))))
    return store


def create(store, name="orders", data_groups=2, splits=(), voters=(2, 1)):
    return store.do(c.CreateKeyspace(name, data_groups, splits, voters))


def test_each_group_has_an_id_of_its_own(store) -> None:
    first, second = c.Keyspace("orders", 1, 2, (2, 3), (b"k",), (1, 2)), c.Keyspace("a", 2, 4, (4,), (), (1,))
    assert create(store, splits=(b"k",)) == c.KeyspaceCreated(first)
    assert create(store, "a", 1, voters=(1,)) == c.KeyspaceCreated(second)
    store.database = Database(store.table)
    assert store.database.read(c.ListKeyspaces(), store.table) == (first, second)
    assert second.groups == (4,)


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ({"name": "Orders"}, "the keyspace name 'Orders' is invalid: use 1 to 63 lower-case letters"),
        ({"name": ""}, "the keyspace name '' is invalid"),
        ({"name": "a\n"}, r"the keyspace name 'a\n' is invalid"),
        ({"name": "default"}, "the keyspace 'default' exists already: choose another name"),
        ({"name": "taken"}, "the keyspace 'taken' exists already: choose another name"),
        ({"data_groups": 0}, "a sharded keyspace needs data groups: request at least one"),
        ({"data_groups": MAX_GROUPS - 2}, "would have 62 data groups, and there is room for 61"),
        ({"data_groups": 2**64 - 1}, "and there is room for 61"),
        ({"splits": tuple(b"%04d" % n for n in range(MAX_SPLITS + 1))}, "there are 1001 split keys: give at most 1000"),
        ({"splits": (b"b", b"a")}, "the split key b'a' follows b'b': give the split keys in ascending order"),
        ({"splits": (b"a", b"a")}, "the split key b'a' follows b'a'"),
        ({"splits": (b"",)}, "and none that is empty"),
        ({"voters": (1, 3)}, "the members of the cluster have just changed: try again"),
        ({"voters": ()}, "the members of the cluster have just changed: try again"),
    ],
)
def test_a_refusal_names_the_cause_and_the_next_step(store, command, reason) -> None:
    create(store, "taken")
    refused = create(store, **command)
    assert isinstance(refused, c.Failure) and reason in refused.message
    assert refused.message.startswith("ostraka: ") and refused.message.endswith("; nothing was done")
    assert len(store.database.read(c.ListKeyspaces(), store.table)) == 1


def test_all_groups_of_the_limit_can_be_used(store) -> None:
    assert f"there is room for {MAX_GROUPS - 1}" in create(store, data_groups=MAX_GROUPS).message
    assert isinstance(create(store, data_groups=MAX_GROUPS - 1), c.KeyspaceCreated)
    assert "there is room for 0" in create(store, "b", 1).message


def test_no_keyspace_is_created_before_all_members_know_the_command_or_without_space(store) -> None:
    store.do(c.Alarm(1, True))
    assert create(store) == error_messages.NO_SPACE
    old = LocalDatabase(DictTable())
    assert create(old) == error_messages.UNKNOWN_COMMAND


def test_a_ledger_without_keys_is_refused(store) -> None:
    store.table.put(KEYSPACE_ROWS[0] + bytes(8), msgspec.msgpack.encode(c.Keyspace("old", 1, 2, (3, 4), (), (1,))))
    with pytest.raises(NewerFormat, match="'old' holds no keys, and no release"):
        Database(store.table)


def test_ids_of_a_deleted_keyspace_are_never_used_again(store) -> None:
    create(store, "a"), create(store, "b")
    assert store.database.read(c.ListDeletedGroups(), store.table) == ()
    for name, deleted in (("b", (4, 5)), ("a", (2, 3, 4, 5))):
        assert store.do(c.DeleteKeyspace(name)) == c.Done()
        store.database = Database(store.table)
        assert store.database.read(c.ListDeletedGroups(), store.table) == deleted
    assert store.do(c.DeleteKeyspace("a")).code == c.Code.NOT_FOUND
    again = create(store, "a").keyspace
    assert (again.number, again.groups) == (3, (6, 7))


def test_a_new_keyspace_has_no_permissions_of_a_deleted_one_with_its_name(store) -> None:
    permission = c.Permission(b"k")
    for command in (c.RoleAdd("r"), c.UserAdd("u"), c.UserGrantRole("u", "r")):
        store.do(command)
    create(store)
    store.do(c.InKeyspace("orders", c.RoleGrantPermission("r", permission)))
    store.do(c.DeleteKeyspace("orders"))
    create(store)
    auth = store.database.read(ReadAuth(), store.table)
    assert auth.role("r").permissions_in("orders") == ()
