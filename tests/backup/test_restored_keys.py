"""A restore that skips replaced changes writes the same rows as one that writes and deletes each of them."""

from random import Random

import pytest

from ostraka.backup.etcd_file import bbolt
from ostraka.backup.etcd_file.key_rows import replaced_share
from ostraka.backup.restoring import restored_keys
from ostraka.database.commands import Compact, Put, ReadSweep, Sweep, Txn
from tests.backup.random_databases import random_database, restored, saved
from tests.conftest import replaces_compiled_code
from tests.database.dict_table import DictTable
from tests.database.local_database import LocalDatabase


@pytest.mark.parametrize("seed", range(8))
def test_the_rows_are_the_same_with_any_window(seed, tmp_path, monkeypatch):
    database = random_database(Random(seed))
    for _ in range(20 * seed):  # After 64 changes, a header has further links.
        database.do(Put(b"k01", b"often"))
    file = saved(database, tmp_path / "db")
    monkeypatch.setattr(restored_keys, "MIN_REPLACED_SHARE", 2.0)
    expected = restored(file, None, True).table.rows
    monkeypatch.setattr(restored_keys, "MIN_REPLACED_SHARE", 0.0)
    for window in (0, 500, 3_000, 1 << 20):
        monkeypatch.setattr(restored_keys, "MAX_WINDOW_BYTES", window)
        assert restored(file, None, True).table.rows == expected, window


@replaces_compiled_code
@pytest.mark.parametrize(("versions", "is_compacted", "share"), [(1, False, 0), (3, True, 0), (3, False, 2 / 3)])
def test_a_file_is_read_twice_only_if_it_has_history(versions, is_compacted, share, tmp_path, monkeypatch):
    monkeypatch.setattr(bbolt, "LEAF_BYTES", bbolt.PAGE_BYTES)
    database = LocalDatabase(DictTable())
    for _ in range(versions):
        done = database.do(Txn((), tuple(Put(b"%d" % number, bytes(1000)) for number in range(100))))
    if is_compacted:
        database.do(Compact(done.revision))
        while database.database.read(ReadSweep(), database.table)[1] is not None:
            database.do(Sweep())
    file = saved(database, tmp_path / "db")
    assert len(list(file.sample(b"key"))) < 30
    assert replaced_share(file) == pytest.approx(share, rel=0.2)
    if not share:
        monkeypatch.setattr(restored_keys.RestoredKeys, "_read_ahead", lambda *_: pytest.fail("it reads ahead"))
        restored(file, None, True)
