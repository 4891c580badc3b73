"""A rewrite of the table's files needs much less free space than they take."""

import os
import shutil
from contextlib import closing
from itertools import pairwise
from queue import SimpleQueue

import pytest

from ostraka.storage.rocks import files as rocks
from ostraka.storage.rocks.store import RocksStore
from ostraka.storage.stores import open_reader
from ostraka.system.whole_files import directory_size
from tests.storage.table_steps import LOOPS, P, compact, flush
from tests.stores import needs_rocksdb

pytestmark = [pytest.mark.medium, needs_rocksdb]


MEMTABLE = 256 << 10
ROWS = 800
ROW_BYTES = 10_000


@pytest.fixture
def store(tmp_path, monkeypatch):
    """A store with a deletion of every other row, and with a third of its size as free space."""
    loop = SimpleQueue()
    with closing(RocksStore(tmp_path, loop.put, memtable=MEMTABLE)) as store:
        LOOPS[store] = loop
        for first in (0, 1):
            store.write({P + b"%04d" % number: os.urandom(ROW_BYTES) for number in range(first, ROWS, 2)})
            assert compact(store) is None
        store._families.common.set_options({"disable_auto_compactions": "true"})
        store.write({P + b"%04d" % number: None for number in range(0, ROWS, 2)})
        flush(store)
        disk = shutil.disk_usage(tmp_path)._replace(total=64 * MEMTABLE, free=ROWS * ROW_BYTES // 3)
        monkeypatch.setattr("shutil.disk_usage", lambda path: disk)
        yield store


def test_each_part_replaces_only_a_few_files(store, tmp_path, monkeypatch):
    sizes = []
    monkeypatch.setattr(rocks, "has_readers", lambda path: sizes.append(directory_size(path, ".sst")) or False)
    assert compact(store) is None
    assert directory_size(tmp_path, ".sst") < 0.6 * ROWS * ROW_BYTES
    assert max(before - after for before, after in pairwise(sizes)) < 4 * MEMTABLE


@pytest.mark.parametrize("reader", ["backup", "snapshot"])
def test_a_rewrite_waits_while_a_reader_keeps_the_replaced_files(store, tmp_path, monkeypatch, reader):
    release = open_reader(tmp_path).close if reader == "backup" else store.pin(P).release
    waits, outcomes = SimpleQueue(), []
    monkeypatch.setattr(rocks, "sleep", waits.put)
    before = directory_size(tmp_path, ".sst")
    store.compact(outcomes.append)
    waits.get(timeout=60)
    assert before <= directory_size(tmp_path, ".sst") < before + 4 * MEMTABLE
    release()
    LOOPS[store].get(timeout=60)()
    assert outcomes == [None]
    assert store.live_size(P) < 0.6 * before
