"""A put of an indexed key writes the same rows as in a table without an index, and passes their summaries."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from ostraka.database import commands as c
from ostraka.database import error_messages, lease, mvcc
from ostraka.database.rows.table import MvccTable
from ostraka.storage.table.memory_store import MemoryStore
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase


class CheckedTable:
    """A table with an index. It checks and counts the summaries that puts pass."""

    def __init__(self) -> None:
        store = MemoryStore(lambda callback: None, 0)
        self.table = MvccTable(store, b"group-1/gen0/", 0)
        self.summaries = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self.table, name)

    def append_with_copy(self, key: bytes, copy: bytes, value: bytes, summary: bytes | None = None) -> None:
        if summary is not None:
            assert summary == mvcc.summarize(value)
            self.summaries += 1
        self.table.append_with_copy(key, copy, value, summary)


class Twins:
    """A database with an index and one without, which execute the same commands."""

    def __init__(self) -> None:
        self.table = CheckedTable()
        self.indexed, self.plain = LocalDatabase(self.table), LocalDatabase(DictTable())
        for command in (c.ClusterVersion(c.COMMAND_VERSION), c.LeaseGrant(1, 1000), c.LeaseGrant(2, 1000)):
            self.do(command)

    def do(self, command: c.Command, commits: bool = True) -> Any:
        reply = self.indexed.do(command)
        assert reply == self.plain.do(command), command
        if commits:
            self.table.commit()
        return reply

    def check(self) -> None:
        """Compare the present rows, the deleted keys, the history, and the keys of the leases."""
        assert list(self.table.scan(b"c", b"l")) == list(self.plain.table.scan(b"c", b"l"))


@pytest.mark.medium
def test_the_rows_have_the_same_links_after_thousands_of_changes() -> None:
    """The links gain a level after 64 changes, and another after 4,096."""
    twins, changes = Twins(), 4096 + 130
    for number in range(changes):
        twins.do(c.Put(b"a", b"%d" % number), commits=number % 4 == 0)
    twins.check()
    assert twins.table.get(b"ca")[0] == 3
    assert twins.table.summaries == changes - 1 - changes // 64, "only the first put and each 64th take the slow path"


@pytest.mark.parametrize(
    ("put", "is_fast"),
    [
        (c.Put(b"a", b"new", 1), True),
        (c.Put(b"a", b"new", 2), False),
        (c.Put(b"a", b"new"), False),
        (c.Put(b"a", b"new", 3), False),
        (c.Put(b"a", b"new", ignore_lease=True), False),
        (c.Put(b"a", lease=1, ignore_value=True), False),
        (c.Put(b"a", b"new", 1, prev_kv=True), False),
    ],
    ids=["same lease", "another lease", "no lease", "unknown lease", "ignore_lease", "ignore_value", "prev_kv"],
)
def test_a_put_of_a_key_with_a_lease_writes_the_same_rows(put: c.Put, is_fast: bool) -> None:
    twins = Twins()
    twins.do(c.Put(b"a", b"old", 1))
    twins.do(put)
    twins.check()
    assert twins.table.summaries == is_fast


def test_a_put_is_refused_if_the_lease_of_its_key_no_longer_exists() -> None:
    twins = Twins()
    twins.do(c.Put(b"a", b"old", 1))
    for database in (twins.indexed, twins.plain):
        database.table.delete(lease.row_key(1))
    assert twins.do(c.Put(b"a", b"new", 1)) == error_messages.LEASE_NOT_FOUND
    twins.check()


@pytest.mark.parametrize("seed", range(3))
def test_random_changes_of_two_keys_write_the_same_rows(seed: int) -> None:
    """Each key has more than 128 changes. Transactions give the changes numbers above 0 in their revision."""
    chance, twins = Random(seed), Twins()
    leases = {b"a": 0, b"b": 1}
    for _ in range(400):
        key, other = chance.sample(sorted(leases), 2)
        if chance.random() < 0.05:
            leases[key] = chance.choice([0, 1, 2])
        value = chance.randbytes(chance.choice([0, 1, 1, 1, 1, 1, 1, 300]))
        put = c.Put(key, value, leases[key])
        weights = {
            put: 20,
            c.Txn(success=(c.Put(other, value, leases[other]), put, c.Range(key))): 8,
            c.Txn(success=(c.DeleteRange(other), put)): 1,
            c.Put(key, value, leases[key], prev_kv=True): 2,
            c.Put(key, value, ignore_lease=True): 2,
            c.DeleteRange(key, prev_kv=True): 1,
        }
        twins.do(chance.choices(list(weights), list(weights.values()))[0], commits=chance.random() < 0.6)
    twins.check()
    assert twins.table.summaries > 128
