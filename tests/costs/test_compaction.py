"""A compaction after the deletion of a range looks up few rows, and removes the same ones as with lookups."""

from random import Random

import pytest

from ostraka.database import commands as c
from ostraka.database import compaction
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase


class CountingTable(DictTable):
    lookups = 0

    def peek(self, key):
        self.lookups += 1
        return super().peek(key)


def compacted(keys, before=(), after=()):
    """The table after a compaction of puts and their deletion. Other commands come before and after it."""
    database = LocalDatabase(CountingTable())
    puts = [c.Put(b"k%04d" % number, b"") for number in range(keys)]
    for command in (c.ClusterVersion(c.COMMAND_VERSION), *puts, *before, c.DeleteRange(b"k", b"l")):
        database.do(command)
    revision = database.do(c.Put(b"x", b"")).revision
    for command in after:
        database.do(command)
    database.table.lookups = 0
    database.do(c.Compact(revision))
    while database.database.read(c.ReadStatus(), database.table).is_sweeping:
        database.do(c.Sweep())
    return database.table


@pytest.mark.parametrize("keys", [150, 1500])
def test_the_lookups_do_not_grow_with_the_range(keys):
    table = compacted(keys)
    assert table.lookups < 2 * compaction.MIN_SCANNED_DELETIONS
    assert len(list(table.scan(b"c", b"i"))) == 2


@pytest.mark.parametrize("seed", range(5))
def test_other_changes_in_the_range_are_treated_as_with_lookups(seed, monkeypatch):
    keys = [b"k%04d" % number for number in Random(seed).sample(range(300), 4)]
    before = [c.DeleteRange(keys[0])]
    again = [keys[1], keys[2], keys[3] + b"new"]
    after = [*(c.Put(key, b"") for key in again), *(c.DeleteRange(key) for key in again[1:])]
    scanned = compacted(300, before, after)
    monkeypatch.setattr(compaction, "MIN_SCANNED_DELETIONS", 1000)
    assert list(scanned.scan(b"", None)) == list(compacted(300, before, after).scan(b"", None))
