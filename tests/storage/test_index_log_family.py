"""Format 7: the log of an index has its own column family, and older rows stay in the common one."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from ostraka.database.rows.table import MvccTable
from ostraka.errors import StorageError
from ostraka.storage.index.key_index import INDEX_LOG, encode_settings
from ostraka.storage.rocks import store as rocks_store
from ostraka.storage.rocks.store import RocksStore
from ostraka.storage.stores import open_reader
from ostraka.storage.table.backing import successor
from tests.database.rows.indexed_histories import MISSES, IndexedHistory, visible_rows
from tests.database.rows.table_histories import KEYS
from tests.storage.open_files import LINUX
from tests.storage.table_steps import LOOPS, P, flush
from tests.stores import needs_rocksdb

pytestmark = needs_rocksdb

LOG = P + INDEX_LOG
OTHER_TABLE = b"group-2/gen0/"


@pytest.fixture
def history(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[IndexedHistory]:
    """A history in format 4, without an index yet. Its index has enough pages for a log of several commits.

    A real store of this format gets an index only with the snapshot of a member that has format 7.
    """
    monkeypatch.setattr(RocksStore, "new_index_settings", lambda self: encode_settings(bytes(16), 20))
    monkeypatch.setattr(rocks_store, "MISSES_BEFORE_INDEX", MISSES)
    made = IndexedHistory(tmp_path / "table")
    made.use_format(4)
    yield made
    made.store.close()
    LOOPS.clear()


def log_keys(family: Any) -> list[bytes]:
    """The keys of the log's rows in this column family."""
    return [key for key in family.keys(from_key=LOG) if key.startswith(LOG)]


def families_with_log(history: IndexedHistory) -> set[str]:
    families = {"common": history.store._families.common, "own": history.store._families.index_log}
    return {name for name, family in families.items() if family is not None and log_keys(family)}


def check_files(history: IndexedHistory) -> None:
    """Flush, and check the rows that a read-only store finds."""
    flush(history.store)
    with closing(open_reader(history.path)) as reader:
        assert visible_rows(MvccTable(reader, P)) == history.rows


def split_log(history: IndexedHistory) -> None:
    """Begin an index in format 4, and continue its log in format 7."""
    history.outdate()
    history.store.use_newest_format(with_stubs=False)
    history.change([b"c1"], b"in format 7")
    assert families_with_log(history) == {"common", "own"}


def test_a_new_log_writes_no_file_of_the_common_family(history: IndexedHistory) -> None:
    history.store.use_newest_format(with_stubs=False)
    history.outdate()
    flush(history.store)
    families = history.store._families
    first, size = log_keys(families.index_log)[0], families.common.property_int_value("rocksdb.total-sst-files-size")
    for number in range(30):
        history.change(KEYS, b"%d" % number)
    check_files(history)
    assert families_with_log(history) == {"own"} and history.store.read(first) is None
    assert families.common.property_int_value("rocksdb.total-sst-files-size") == size > 0


@pytest.mark.medium
@pytest.mark.parametrize("reopens", [False, True])
def test_the_index_is_loaded_at_each_stage_of_the_change_of_format(history: IndexedHistory, reopens: bool) -> None:
    def check(number: bytes, families: set[str]) -> None:
        check_files(history)
        if reopens:
            history.reopen()
        else:
            history.open_table()
        assert history.store.read(b"\0format") == number and families_with_log(history) == families
        # A scan would refresh the copies, and then the index would not be needed.
        assert [history.table.get(key) for key in KEYS] == [history.rows[key] for key in KEYS]
        assert history.outdated() == KEYS

    history.outdate()
    check(b"4", {"common"})
    assert history.store._families.index_log is None
    older = log_keys(history.store._families.common)
    history.store.use_newest_format(with_stubs=False)
    check(b"7", {"common"})
    assert log_keys(history.store._families.common) == older
    history.change([b"c1"], b"in format 7")
    check(b"7", {"common", "own"})
    for number in range(30):
        history.change(KEYS, b"%d" % number)
        assert set(log_keys(history.store._families.common)) <= set(older)
    check(b"7", {"own"})


def test_reads_find_the_log_in_both_families(history: IndexedHistory) -> None:
    split_log(history)
    store = history.store
    keys = log_keys(store._families.common) + log_keys(store._families.index_log)
    rows = [(key, store.read(key)) for key in keys]
    assert list(store.keys(LOG, successor(LOG), 1000)) == keys
    assert list(store.items(LOG, successor(LOG), False)) == rows
    assert list(store.items(LOG, successor(LOG), True)) == rows[::-1]
    pinned = history.table.pin()
    assert [(P + key, row) for key, row in pinned.scan(b"", None) if key.startswith(INDEX_LOG)] == rows
    pinned.release()


def test_a_drop_deletes_the_log_in_both_families(history: IndexedHistory) -> None:
    split_log(history)
    other = {OTHER_TABLE + INDEX_LOG + bytes(8): b"record"}
    history.store.write(dict(other))
    history.store.drop(P)
    for _ in range(2):
        assert families_with_log(history) == set()
        assert dict(history.store.items(P, successor(OTHER_TABLE), False)) == other
        history.reopen()


def test_a_dropped_table_can_have_a_new_index(history: IndexedHistory) -> None:
    """The new log has the numbers of the rows that were in the common family."""
    split_log(history)
    history.store.drop(P)
    history.rows = {}
    history.open_table()
    history.outdate()
    for number in range(30):
        history.change(KEYS[:2], b"%d" % number)
        history.open_table()
        assert [history.table.get(key) for key in KEYS] == [history.rows[key] for key in KEYS]
    history.reopen()
    history.check()


def test_a_start_writes_format_7_if_the_family_exists(history: IndexedHistory) -> None:
    """The previous process has created the family, and has ended before it could flush the new format."""
    history.outdate()
    history.store._families.begin_index_log()
    history.store.close()
    with closing(open_reader(history.path)) as reader:
        assert reader.read(b"\0format") == b"4"
    history.open()
    assert history.store.read(b"\0format") == b"7"
    history.change([b"c1"], b"in format 7")
    assert families_with_log(history) == {"common", "own"}
    check_files(history)


def test_a_crash_keeps_the_last_flush_of_all_families(history: IndexedHistory, tmp_path: Path) -> None:
    """A copy of the open store's files stands for the disk after a crash."""
    split_log(history)
    history.delete(b"c2")
    history.table.commit()
    flush(history.store)
    flushed = dict(history.rows)
    history.change([b"c1", b"c2"], b"lost")
    shutil.copytree(history.path, tmp_path / "crashed")
    with closing(RocksStore(tmp_path / "crashed", lambda callback: None)) as store:
        assert visible_rows(MvccTable(store, P, 0)) == flushed


@pytest.mark.medium
@LINUX
def test_a_failed_flush_writes_no_family(tmp_path: Path) -> None:
    """The disk has room for the files of two families, but not for the third."""
    keys = [LOG + bytes(8), P + b"c", P + b"h"]  # One row in each family.
    store = RocksStore(tmp_path, lambda callback: None)
    store.use_newest_format()
    store._flusher.submit(lambda: None).result()
    store.write(dict.fromkeys(keys, b"first"))
    store._flush_db()
    store.write(dict.fromkeys(keys, b"second"))
    full = tmp_path / f"{int(max(tmp_path.glob('*.sst')).stem) + 3:06}.sst"
    full.symlink_to("/dev/full")
    for end in (store._flush_db, store.close):
        with pytest.raises(StorageError, match="No space left"):
            end()
    full.unlink(missing_ok=True)
    with closing(RocksStore(tmp_path, lambda callback: None)) as again:
        assert [again.read(key) for key in keys] == [b"first"] * 3
