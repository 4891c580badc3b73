"""A start sets a damaged store aside. `tests.strict_renames` checks that none of its files is still open."""

import gc
import shutil
from contextlib import suppress
from random import Random
from types import SimpleNamespace

import pytest

from ostraka.errors import StorageError
from ostraka.server.process.platform import ServerPlatform
from ostraka.storage.rocks.store import RocksStore
from ostraka.storage.sqlite.store import SqliteStore
from tests.stores import needs_rocksdb

pytestmark = pytest.mark.medium

DAMAGES = {
    "start": lambda content: bytes(100) + content[100:],
    "after the start": lambda content: content[:100] + bytes(1000) + content[1100:],
    "middle": lambda content: content[:4096] + bytes(len(content[4096:-4096])) + content[4096:][-4096:],
    "end": lambda content: content[:-100] + bytes(100),
    "truncated": lambda content: content[: len(content) // 2],
}


def open_as_a_member(path):
    platform = SimpleNamespace(
        _store_path=path,
        _config=SimpleNamespace(data_dir=path.parent, processes=1),
        _loop=SimpleNamespace(call_soon_threadsafe=None),
        open_files=1000,
        metrics=SimpleNamespace(observe_sync=None),
    )
    return ServerPlatform._open_store(platform, birth=None, can_refill=True)


@pytest.fixture
def without_collector():
    """A collection would close a forgotten file only by chance."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.parametrize("kind", [pytest.param(RocksStore, marks=needs_rocksdb), SqliteStore])
def test_a_damaged_store_is_closed_before_it_is_renamed(kind, tmp_path, without_collector):
    whole = tmp_path / "whole"
    store = kind(whole, lambda callback: None)
    table = store.table(b"p")
    for number in range(100):
        table.put(b"h%03d" % number, Random(number).randbytes(1000))
    table.commit()
    store.close()
    store = kind(whole, lambda callback: None)
    store.use_newest_format()
    store.close()
    for file in [file for pattern in ("*.sst", "MANIFEST-*", "*.sqlite") for file in whole.glob(pattern)]:
        for name, damaged in DAMAGES.items():
            copy = shutil.copytree(whole, tmp_path / f"{file.name} {name}" / "table")
            (copy / file.name).write_bytes(damaged(file.read_bytes()))
            with suppress(StorageError):  # Some damage ends the start.
                open_as_a_member(copy).close()
    assert len(list(tmp_path.glob("*/table.damaged"))) >= 3
