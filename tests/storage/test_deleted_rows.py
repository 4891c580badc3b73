"""Deleted rows that scans skip are removed from RocksDB."""

import shutil
from contextlib import closing
from queue import SimpleQueue

import pytest

from ostraka.errors import Overloaded
from ostraka.storage.rocks import deleted_rows
from ostraka.storage.rocks.deleted_rows import has_many_deleted
from ostraka.storage.rocks.store import RocksStore
from tests.storage.table_steps import P
from tests.stores import needs_rocksdb

pytestmark = needs_rocksdb

KEYS = [P + b"c%04d" % number for number in range(2000)]
END = P + b"d"
READS = {
    "forwards": lambda store: store.items(P, END, False),
    "backwards": lambda store: store.items(P, END, True),
    "keys": lambda store: store.keys(P, END, 100),
    "view": lambda store: store.view().items(P, END, False),
}


@pytest.fixture
def store(tmp_path, monkeypatch):
    """A store in which each step of a scan counts as slow."""
    monkeypatch.setattr(deleted_rows, "SLOW_STEP_SECONDS", 0.0)
    monkeypatch.setattr(deleted_rows, "MIN_LOST_SECONDS", 0.0)
    monkeypatch.setattr(deleted_rows, "SCANS_PER_SAMPLE", 1)
    with closing(RocksStore(tmp_path, SimpleQueue().put)) as opened:
        opened.use_newest_format()
        opened.write(dict.fromkeys(KEYS, b"v"))
        yield opened


@pytest.mark.parametrize("read", READS)
@pytest.mark.parametrize("first", [0, 1, 2], ids=["at the start", "in the middle", "at the end"])
def test_skipped_rows_are_removed(store, read, first):
    earlier = store.view()
    store.write(dict.fromkeys(KEYS[first : first + len(KEYS) - 2]))
    assert has_many_deleted(store._families.common, KEYS[first], END)
    found = list(READS[read](store))
    store._deleted.removal.result()
    assert not has_many_deleted(store._families.common, KEYS[first], END)
    assert len(found) == 2 and list(READS[read](store)) == found
    assert [key for key, _ in earlier.items(P, END, False)] == KEYS


def test_a_slow_scan_of_few_deleted_rows_removes_nothing(store):
    store.write(dict.fromkeys(KEYS[:100]))
    assert len(list(store.items(P, END, False))) == len(KEYS) - 100 and store._deleted.removal is None


def test_nothing_is_rewritten_on_a_full_disk(store, monkeypatch):
    usage = shutil.disk_usage(".")._replace(total=1 << 30, free=1 << 20)
    monkeypatch.setattr("shutil.disk_usage", lambda path: usage)
    store.write(dict.fromkeys(KEYS))
    assert not list(store.items(P, END, False))
    assert isinstance(store._deleted.removal.exception(), Overloaded)
    assert has_many_deleted(store._families.common, P, END)
