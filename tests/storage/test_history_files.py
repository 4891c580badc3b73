"""The files of a large history are rewritten only if that frees a good part of them."""

import os
import re
import shutil
import time
from queue import SimpleQueue
from random import Random

import pytest

from ostraka.storage.rocks import history_files
from ostraka.storage.rocks import store as rocks_store
from ostraka.storage.rocks.row_counts import RowCounts, read_row_counts
from ostraka.storage.rocks.store import RocksStore
from tests.storage.table_steps import LOOPS, P, flush
from tests.stores import needs_rocksdb

pytestmark = [pytest.mark.medium, needs_rocksdb]

MEMTABLE = 256 << 10
ROW_BYTES = 4_000
ROWS_PER_FLUSH = 25
OBJECTS = 600
SIZE = OBJECTS * ROW_BYTES
DELETIONS_PER_UPDATE = 6  # A sweep is faster than the writers.


class History:
    """A store whose objects are updated and compacted as in a member."""

    def __init__(self, path):
        self.path = path
        self.rng = Random(1)
        self.newest = {}  # The key of each object's last row.
        self.obsolete = []
        self.revision = 0
        self.open()

    def open(self):
        loop = SimpleQueue()
        self.store = RocksStore(self.path, loop.put, memtable=MEMTABLE)
        LOOPS[self.store] = loop
        self.store.use_newest_format()
        self.store._flusher.submit(lambda: None).result()  # The change of the format begins a flush.

    def update(self, objects, deleted=(), size=lambda number: ROW_BYTES, prefix=P):
        """Write a row for each of these objects, and meanwhile delete these rows."""
        deleted = list(deleted)
        for first in range(0, len(objects), ROWS_PER_FLUSH):
            batch = dict.fromkeys(deleted[first * DELETIONS_PER_UPDATE :][: ROWS_PER_FLUSH * DELETIONS_PER_UPDATE])
            for number in objects[first : first + ROWS_PER_FLUSH]:
                self.revision += 1
                if number in self.newest:
                    self.obsolete.append(self.newest[number])
                self.newest[number] = prefix + b"h%08d" % self.revision
                batch[self.newest[number]] = os.urandom(size(number))
            self.write(batch)

    def round(self, updates):
        compacted, self.obsolete = self.obsolete, []
        self.update(self.rng.choices(range(OBJECTS), k=updates), compacted)

    def write(self, batch):
        self.store.write(batch)
        flush(self.store)
        self.store._rewriting.history._worker.submit(lambda: None).result()
        while self.store._families.history.property_int_value("rocksdb.num-running-compactions"):
            time.sleep(0.001)

    def files(self):
        return {each["name"]: each["size"] for each in self.store._families.files(self.store._families.history)}

    def file_bytes(self):
        return sum(self.files().values())

    def live_size(self):
        self.store.live_size(P)
        self.store._rewriting._worker.submit(lambda: None).result()
        return self.store.live_size(P)

    def written_bytes(self):
        """The size of all files that flushes and compactions have written, from RocksDB's own log."""
        log = "".join(each.read_text() for each in self.path.glob("LOG*"))
        return sum(map(int, re.findall(r'"table_file_creation", "file_number": \d+, "file_size": (\d+)', log)))

    def check_rows(self):
        found = [key for key, _ in self.store.items(P + b"h", P + b"i", False)]
        assert found == sorted([*self.newest.values(), *self.obsolete])


@pytest.fixture
def history(tmp_path):
    history = History(tmp_path)
    history.update(range(OBJECTS))
    yield history
    history.store.close()


def written_for_rounds(history, rounds, updates):
    """The bytes of all new files of the history, for each byte of an update."""
    before = history.written_bytes()
    for _ in range(rounds):
        history.round(updates)
        assert history.file_bytes() < 2 * (SIZE + updates * ROW_BYTES)
    written = history.written_bytes() - before  # Before the scan, which may begin a compaction if it is slow.
    history.check_rows()
    return written / (rounds * updates * ROW_BYTES)


@pytest.mark.slow
@pytest.mark.parametrize(("updates", "rounds", "most"), [(OBJECTS, 3, 2.5), (OBJECTS // 20, 30, 4)])
def test_a_steady_state_writes_each_update_only_a_few_times(history, updates, rounds, most):
    history.round(updates)
    assert 1 < written_for_rounds(history, rounds, updates) < most


def delete_every(history, step, first=0):
    """Delete a part of the loaded objects, in one flush."""
    history.write({history.newest.pop(number): None for number in range(first, OBJECTS, step)})


def test_few_deletions_leave_most_files_alone_also_after_a_restart(history, monkeypatch):
    before = history.files()
    delete_every(history, 4)
    assert 0.7 * SIZE < history.live_size() < 0.8 * SIZE
    history.store.close()
    monkeypatch.setattr(rocks_store, "MEMTABLE_BYTES", MEMTABLE)  # As on a volume of ordinary size.
    history.open()
    history.write({P + b"c": b"row"})
    assert sum(size for name, size in before.items() if name in history.files()) > 0.7 * SIZE
    assert 0.7 * SIZE < history.live_size() < 0.8 * SIZE
    history.check_rows()


def test_space_returns_without_further_writes_if_a_part_of_the_history_is_deleted(history):
    history.write({history.newest.pop(number): None for number in range(OBJECTS // 2) if number % 10})
    assert history.file_bytes() < 0.7 * SIZE
    history.check_rows()


@pytest.mark.parametrize("is_last", [False, True])
def test_the_space_of_a_deleted_table_returns(history, is_last):
    other = P[:-1] + b"2"
    history.update(range(OBJECTS, 2 * OBJECTS), prefix=other)
    history.store.drop(other if is_last else P)
    history.write({(P if is_last else other) + b"h9": b"row"})
    assert history.file_bytes() < 1.1 * SIZE


def test_a_few_large_deleted_rows_among_small_ones_are_measured(history):
    """A member rewrites all files when their live data is less than half of them."""
    for number in range(1, 13):
        compacted, history.obsolete = history.obsolete, []
        objects = [0, *range(number * OBJECTS, number * OBJECTS + ROWS_PER_FLUSH - 1)]
        history.update(objects, compacted, size=lambda number: 10 if number else SIZE // 4)
    assert history.live_size() < max(history.file_bytes() / 2, 2.2 * SIZE)


def test_small_deleted_rows_among_large_ones_do_not_lower_the_live_size(history):
    heartbeat = -1
    objects = [number for first in range(OBJECTS, 2 * OBJECTS, 2) for number in (first, first + 1, heartbeat)]
    history.update(objects, size=lambda number: 10 if number == heartbeat else ROW_BYTES)
    history.write(dict.fromkeys(history.obsolete))
    assert history.live_size() == pytest.approx(2 * SIZE, rel=0.05)
    delete_every(history, 2)
    assert history.live_size() == pytest.approx(1.5 * SIZE, rel=0.1)


def test_postponed_deletions_are_not_subtracted_after_a_full_rewrite(history):
    delete_every(history, 4)
    assert 0.7 * SIZE < history.live_size() < 0.8 * SIZE
    history.store._rewriting._compact()
    assert 0.7 * SIZE < history.live_size() <= history.file_bytes() < 0.8 * SIZE


def test_a_hot_key_rewrites_no_other_rows_and_keeps_level_0_small(history):
    history.store.write({P[:-1] + b"2h%03d" % number: os.urandom(1_000) for number in range(100)})
    history.update([OBJECTS])  # One file has the end of this group, and the start of an idle one.
    delete_every(history, 4)  # These deletions must still wait.
    large_files = {name for name, size in history.files().items() if size > 10 * ROW_BYTES}
    family = history.store._families.history
    for _ in range(3 * history_files.FILES_PER_COMPACTION):
        compacted, history.obsolete = history.obsolete, []
        history.update([-1], compacted, size=lambda number: 10)
        while int(family.property_value("rocksdb.num-files-at-level0")) >= history_files.FILES_PER_COMPACTION:
            time.sleep(0.001)
    assert large_files <= history.files().keys()
    history.check_rows()


@pytest.mark.parametrize("cause", ["the disk is half full", "a file has an unknown format"])
def test_rocksdb_frees_the_space_if_deletions_cannot_wait(history, monkeypatch, cause):
    delete_every(history, 3)
    assert history.file_bytes() > 0.85 * SIZE
    if cause == "the disk is half full":
        disk = shutil.disk_usage(history.path)._replace(total=2 * SIZE, free=SIZE)
        monkeypatch.setattr("shutil.disk_usage", lambda path: disk)
    else:
        monkeypatch.setattr(history_files, "read_row_counts", lambda path: None)
    history.write({P + b"h9": b"row"})
    while history.file_bytes() > 0.8 * SIZE:
        time.sleep(0.01)


def test_the_counts_of_a_file_are_read_from_it(tmp_path):
    history = History(tmp_path)
    history.store._families.history.set_options({"disable_auto_compactions": "true"})
    history.store.write({P + b"h%03d" % number: b"row" for number in range(200)})
    history.write({P + b"h9": None})
    history.store.drop(P)
    history.write({})
    paths = [tmp_path / name.lstrip("/") for name in sorted(history.files())]
    assert list(map(read_row_counts, paths)) == [RowCounts(200, 1, 0), RowCounts(0, 1, 1)]
    whole = paths[1].read_bytes()
    history.store.close()
    for place in range(len(whole)):  # Damage may change the numbers, but raises no error.
        paths[1].write_bytes(whole[:place] + b"\xff" * 8 + whole[place + 8 :] if place % 8 else whole[:place])
        read_row_counts(paths[1])
