"""The blocks that count keys: right at each revision, and bounded in memory."""

from random import Random

import pytest

from ostraka.database import key_counts, mvcc
from ostraka.database.commands import DeleteRange, Put, Range
from ostraka.storage.table.memory_store import MemoryStore


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    for name, value in {"BLOCK_KEYS": 3, "MIN_BLOCK_KEYS": 2, "BLOCKS_PER_SUM": 3, "MAX_CACHED_COUNTS": 200}.items():
        monkeypatch.setattr(key_counts, name, value)


class Keys:
    def __init__(self):
        self.table, self.counts = MemoryStore(lambda callback: None).table(b"g"), key_counts.KeyCounts()
        self.newest = self.sub = 1

    def toggle(self, key, revision):
        self.newest, self.sub = max(self.newest, revision), self.sub + 1
        deleted = mvcc.delete_range(self.table, DeleteRange(key), revision, self.sub)
        if not deleted:
            mvcc.put(self.table, Put(key), revision, self.sub)
        self.counts.note(key, revision, -1 if deleted else 1)
        self.table.commit()

    def count(self, key, end, revision):
        total = 0
        while key:
            count, key = self.counts.count(self.table, key, end, revision, self.newest)
            total += count
        return total


@pytest.mark.parametrize("seed", range(5))
def test_counts_equal_those_of_a_scan_although_changes_are_written_late(seed):
    dice, keys, last = Random(seed), Keys(), {}
    for now in range(30, 600):
        key, start, end = (b"%02d" % dice.randrange(60) for _ in range(3))
        last[key] = max(last.get(key, 0) + 1, now - dice.randrange(20))
        keys.toggle(key, last[key])
        end, revision = dice.choice((end, b"\0")), dice.choice((now, now // 10 * 10, dice.randint(1, now)))
        expected = mvcc.read(keys.table, Range(start, end, revision=revision), 1000, 0).count
        assert keys.count(start, end, revision) == expected


@pytest.mark.parametrize("is_one_range", [True, False])
def test_the_blocks_of_deleted_keys_do_not_pile_up(is_one_range):
    keys = Keys()
    for batch in range(100):
        start, end = (b"0", b"1") if is_one_range else (b"%03d/" % batch, b"%03d0" % batch)
        for expected in (10, 0):
            for number in range(10):
                keys.toggle(b"%03d/%d" % (batch, number), keys.newest + 1)
            assert keys.count(start, end, keys.newest) == expected
    assert len(keys.counts._starts) < 30
