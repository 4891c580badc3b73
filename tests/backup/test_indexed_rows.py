"""`ostraka recover` and backups of a table whose index is newer than its stored rows."""

from __future__ import annotations

from pathlib import Path

import pytest

from ostraka.backup.etcd_file.contents import open_backup
from ostraka.backup.saving import export
from ostraka.backup.saving.export import backup, read_state
from ostraka.cli.__main__ import main
from ostraka.database.commands import Compact, DeleteRange, Put
from ostraka.database.mvcc import decode_pair
from ostraka.database.rows.indexed import INDEX_SETTINGS
from ostraka.database.rows.table import MvccTable
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node.basics.state_location import Descriptor
from ostraka.storage.rocks import store as rocks_store
from ostraka.storage.table.table import STORE_DIRECTORY
from tests.backup.data_directories import NEWEST, values, write
from tests.backup.random_databases import restored
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase
from tests.stores import needs_rocksdb

pytestmark = needs_rocksdb


@pytest.fixture
def with_outdated_rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The data directory of a member that has ended with outdated rows. Its keys and values are `NEWEST`."""
    monkeypatch.setattr(rocks_store, "MISSES_BEFORE_INDEX", 0)
    monkeypatch.setattr(rocks_store, "INDEX_PAGES", 2)
    directory, prefix = tmp_path / "n1", Descriptor().prefix(DEFAULT_GROUP)
    write(directory, LocalDatabase(DictTable()))
    store = rocks_store.RocksStore(directory / STORE_DIRECTORY, lambda callback: None)
    store.use_newest_format()
    database = LocalDatabase(MvccTable(store, prefix, 1 << 20))
    puts = [Put(key, value) for value in (b"1", b"2") for key in (b"again", b"changed", b"gone")]
    for command in (*puts, DeleteRange(b"again"), DeleteRange(b"gone"), Put(b"again", b"3"), Compact(8)):
        database.do(command)
        database.table.commit()
    assert decode_pair(store.read(prefix + b"cchanged")).value == b"1" and store.read(prefix + INDEX_SETTINGS)
    store.close()
    return directory


def test_outdated_rows_are_recovered_with_their_newest_values(with_outdated_rows, tmp_path):
    """The new table gets no part of the index."""
    assert main(["recover", str(with_outdated_rows), "--data-dir", str(tmp_path / "new")]) == 0
    table = read_state(tmp_path / "new" / STORE_DIRECTORY).table
    assert values(LocalDatabase(table)) == NEWEST
    assert [key for key, _ in table.scan(b"", None) if key.startswith(INDEX_SETTINGS)] == []


def test_a_backup_has_the_newest_values_of_outdated_rows(with_outdated_rows, tmp_path):
    file = tmp_path / "backup.db"
    file.write_bytes(b"".join(backup(read_state(with_outdated_rows / STORE_DIRECTORY))))
    assert values(restored(open_backup(file))) == NEWEST


@pytest.mark.medium
@pytest.mark.parametrize("loads_index", [False, True])
def test_a_backup_without_history_has_them_too(with_outdated_rows, tmp_path, monkeypatch, loads_index):
    monkeypatch.setattr(export, "MAX_INDEX_BYTES", loads_index << 20)
    state, file = read_state(with_outdated_rows / STORE_DIRECTORY, wants_current_rows=True), tmp_path / "backup.db"
    file.write_bytes(b"".join(backup(state, has_history=False)))
    assert values(restored(open_backup(file))) == NEWEST and state.has_current_rows == loads_index
