"""The indexes of ranges: right at each revision, and bounded in memory."""

from random import Random

import pytest

from ostraka.database import mvcc
from ostraka.database.commands import DeleteRange, Put, Range
from ostraka.database.etcd_enums import SortTarget
from ostraka.database.ranges import key_counts
from ostraka.database.ranges.indexes import RangeIndexes
from ostraka.database.ranges.listing import Counting, Listing, read_range
from ostraka.database.ranges.pages import PageReader
from ostraka.model.machine import Change
from ostraka.storage.table.memory_store import MemoryStore

pytestmark = pytest.mark.medium


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    for name, value in {"BLOCK_KEYS": 3, "MIN_BLOCK_KEYS": 2, "BLOCKS_PER_SUM": 3, "MAX_CACHED_COUNTS": 200}.items():
        monkeypatch.setattr(key_counts, name, value)


class Keys:
    def __init__(self):
        self.table, self.indexes = MemoryStore(lambda callback: None).table(b"g"), RangeIndexes(1)
        self.newest = self.sub = 1

    def toggle(self, key, revision):
        self.newest, self.sub = max(self.newest, revision), self.sub + 1
        deleted = mvcc.delete_range(self.table, DeleteRange(key), revision, self.sub)
        old, new = (deleted[0], None) if deleted else mvcc.put(self.table, Put(key), revision, self.sub)
        self.indexes.note_changes([Change(revision, key, old, new)])
        self.table.commit()

    def read(self, query, max_rows=4, counting=Counting.LAST):
        listing, reader = Listing(query, 1000, counting), PageReader(self.table, self.newest, self.indexes, max_rows)
        while not listing.is_complete:
            listing.add(reader.read(listing.unread, query.revision, listing.backwards, False, listing.item_depth))
        return listing.result()

    def count(self, key, end, revision):
        return self.read(Range(key, end, revision=revision, count_only=True)).count


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_counts_and_pages_equal_those_of_a_scan_although_changes_are_written_late(seed):
    rng, keys, last = Random(seed), Keys(), {}
    for now in range(30, 600):
        key, start, end = (b"%02d" % rng.randrange(60) for _ in range(3))
        last[key] = max(last.get(key, 0) + 1, now - rng.randrange(20))
        keys.toggle(key, last[key])
        keys.indexes.note_compaction(compacted := max(now // 100 * 100 - 50, 1))
        end, revision = rng.choice((end, b"\0")), rng.choice((now, now // 10 * 10, rng.randint(compacted, now)))
        query = Range(start, end, rng.choice((0, 1, 9)), revision, rng.randrange(3), count_only=rng.random() < 0.3)
        assert keys.read(query) == read_range(keys.table, query, 1000, 0)


@pytest.mark.parametrize("is_one_range", [True, False])
def test_the_blocks_of_deleted_keys_do_not_pile_up(is_one_range):
    keys = Keys()
    for batch in range(100):
        start, end = (b"0", b"1") if is_one_range else (b"%03d/" % batch, b"%03d0" % batch)
        for expected in (10, 0):
            for number in range(10):
                keys.toggle(b"%03d/%d" % (batch, number), keys.newest + 1)
            assert keys.count(start, end, keys.newest) == expected
        keys.indexes.note_compaction(keys.newest)
    assert len(keys.indexes.keys._starts) < 30


def test_waiters_and_items_equal_those_of_a_scan():
    rng, keys, last = Random(0), Keys(), {}
    names = [b"q/%d-0123abcd%s" % (number, end) for number in range(20) for end in (b"", b"x", b"/1-0123abcd")]
    for now in range(30, 600):
        key = rng.choice([*names, b"q", b"q0"])
        last[key] = max(last.get(key, 0) + 1, now - rng.randrange(5))
        keys.toggle(key, last[key])
        at = now - rng.randrange(4)
        bounds = {f"{end}_create_revision": rng.choice((0, now - rng.randrange(60))) for end in ("min", "max")}
        query = Range(b"q/", b"q0", rng.choice((1, 2, 20)), at, rng.randrange(3), SortTarget.CREATE, **bounds)
        assert keys.read(query, 40) == read_range(keys.table, query, 1000, 0)
        existing = {pair.key for pair in read_range(keys.table, Range(b"q/", b"q0", revision=at), 1000, 0).kvs}
        items = keys.read(Range(b"q/0", b"q/:", revision=at, count_only=True), counting=Counting.ITEMS)
        assert items.more and items.count == len(existing & set(names[::3]))
    assert keys.indexes.orders
