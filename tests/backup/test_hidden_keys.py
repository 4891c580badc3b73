"""Backups and `ostraka recover` of a member that has ended in the middle of a large deletion."""

import pytest

from ostraka.backup.etcd_file.contents import open_backup
from ostraka.backup.saving.export import backup, read_state
from ostraka.cli.__main__ import main
from ostraka.database import commands as c
from ostraka.database.rows.table import MvccTable
from ostraka.model.ids import DEFAULT_GROUP
from ostraka.node.basics.state_location import Descriptor
from ostraka.storage.stores import open_store
from ostraka.storage.table.table import STORE_DIRECTORY
from tests.backup.data_directories import write
from tests.backup.random_databases import restored
from tests.database.deletions.large_deletions import filled, use_small_steps
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("way", ["backup", "scheduled backup", "recover"])
def test_hidden_keys_stay_deleted(tmp_path, monkeypatch, way):
    use_small_steps(monkeypatch)
    old = tmp_path / "old"
    write(old, LocalDatabase(DictTable()))
    store = open_store(old / STORE_DIRECTORY, lambda callback: None)
    store.use_newest_format()
    database = filled(MvccTable(store, Descriptor().prefix(DEFAULT_GROUP), 1 << 20))
    leased = [c.Put(key, b"a changed row", 7) for key in (b"g", b"g\0")]
    for command in (c.LeaseGrant(7, 9), c.DeleteRange(b"a", b"g"), *leased, c.LeaseRevoke(7), c.Put(b"e", b"again")):
        database.do(command)
        database.table.commit()
    assert len(database.database.read(c.ListDeletions(), database.table)) == 2
    store.close()
    if way != "recover":
        state = read_state(old / STORE_DIRECTORY)
        (tmp_path / "backup.db").write_bytes(b"".join(backup(state, has_history=way == "backup")))
        new = restored(open_backup(tmp_path / "backup.db"))
    else:
        assert main(["recover", str(old), "--data-dir", str(tmp_path / "new")]) == 0
        new = LocalDatabase(read_state(tmp_path / "new" / STORE_DIRECTORY).table)
    assert [key for key, _ in new.table.scan(b"c", b"d")] == [b"ce"]
    assert [(pair.value, pair.version) for pair in new.read(key=b"e").kvs] == [(b"again", 1)]
