"""Known empty ranges save searches in RocksDB, and never change a result."""

from contextlib import closing
from queue import SimpleQueue
from random import Random

import pytest

from ostraka.storage.rocks import deleted_rows, empty_ranges
from ostraka.storage.rocks.store import RocksStore
from tests.stores import needs_rocksdb

pytestmark = needs_rocksdb

TABLE = b"g" * 13
KEYS = [TABLE + b"c%03d" % number for number in range(400)]


class Spy:
    """Records the keys that a column family, or one of its iterators, searches for."""

    def __init__(self, real, searched):
        self.real, self.searched = real, searched

    def __getattr__(self, name):
        def call(*arguments):
            self.searched += arguments if name in ("get", "seek") else ()
            result = getattr(self.real, name)(*arguments)
            return Spy(result, self.searched) if name == "iter" else result

        return call


@pytest.fixture
def searched():
    return []


@pytest.fixture
def store(tmp_path, monkeypatch, searched):
    """A store in which each step of a scan counts as slow, and no tombstone is removed."""

    def spied(*arguments, real=deleted_rows.rocksdict.Rdict, **options):
        return Spy(real(*arguments, **options), searched)

    monkeypatch.setattr(deleted_rows.rocksdict, "Rdict", spied)
    monkeypatch.setattr(deleted_rows, "SLOW_STEP_SECONDS", 0.0)
    monkeypatch.setattr(deleted_rows, "MIN_LOST_SECONDS", float("inf"))
    with closing(RocksStore(tmp_path, SimpleQueue().put)) as opened:
        opened.use_newest_format()
        searched.clear()
        yield opened


def test_only_the_first_page_of_a_deleted_range_skips_its_tombstones(store, searched):
    store.write(dict.fromkeys(KEYS) | {KEYS[-1]: b"v"})
    for start in KEYS[::100]:
        assert list(store.items(start, TABLE + b"d", False)) == [(KEYS[-1], b"v")]
        store.write({TABLE + b"cother": None})
    assert searched == [KEYS[0], *3 * KEYS[-1:]]


def test_only_the_first_new_keys_in_ascending_order_are_looked_up(store, searched):
    for key in KEYS:
        assert store.read(key) is None
        store.write({key: b"v", TABLE + b"h": b"v"})
    assert len(searched) == empty_ranges.ASCENDING_MISSES + 1
    assert all(map(store.read, KEYS))


def test_lookups_in_any_order_find_out_that_a_section_is_empty(store, searched):
    assert not any(map(store.read, Random(0).choices(KEYS, k=10_000)))
    assert len(searched) < 2_500


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_reads_agree_with_a_dictionary_also_if_scans_begin_after_later_writes(store, monkeypatch, seed):
    monkeypatch.setattr(empty_ranges, "ASCENDING_MISSES", 2)
    random, model, scans = Random(seed), {}, []
    keys = [TABLE + kind + name for kind in (b"c", b"d", b"h") for name in (b"", b"a", b"a\0", b"\xff", b"\xffa")]
    for _ in range(1500):
        if random.random() < 0.05:
            store.drop(TABLE)
            model.clear()
        elif random.random() < 0.3:
            batch = {key: random.choice([None, b"", b"v"]) for key in random.sample(keys, 2)}
            store.write(batch)
            model |= batch
        start, stop = sorted(random.sample(keys, 2))
        rows = sorted([(key, row) for key, row in model.items() if start <= key < stop and row is not None])
        assert store.read(stop) == model.get(stop)
        assert list(store.keys(start, stop, 100)) == [key for key, _ in rows]
        scans.append((store.items(start, stop, False), rows))
        while scans and random.random() < 0.6:
            scan, rows = scans.pop()
            assert list(scan) == rows
