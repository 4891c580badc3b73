"""The stores in tests. A new directory gets RocksDB if this Python has rocksdict, and otherwise SQLite."""

import os
from importlib.util import find_spec
from pathlib import Path

import pytest

from ostraka.storage.rocks.store import RocksStore
from ostraka.storage.sqlite.store import SqliteStore
from ostraka.storage.sqlite.writer import Writer

HAS_ROCKSDB = find_spec("rocksdict") is not None
WITHOUT_ROCKSDICT = Path(__file__).with_name("without_rocksdict")  # A folder for `PYTHONPATH`.
FILES = {"RocksDB": "MANIFEST-*", "SQLite": "*.sqlite"}
STORE = RocksStore if HAS_ROCKSDB else SqliteStore
FLUSH = (RocksStore, "_flush_db") if HAS_ROCKSDB else (Writer, "_write")  # The method that a store's thread runs.

needs_rocksdb = pytest.mark.skipif(not HAS_ROCKSDB, reason="tests RocksDB's own files, and rocksdict is missing")
"""The mark for tests of what only RocksDB has: its files, also those of earlier releases, its key index and its
prefetching. All others run on both stores.
"""


def prefix_for(store):
    """The words before a command with which its new directories get this store: "RocksDB" or "SQLite"."""
    folders = [str(WITHOUT_ROCKSDICT), os.environ.get("PYTHONPATH")]
    return ("env", f"PYTHONPATH={os.pathsep.join(filter(None, folders))}") if store == "SQLite" else ()


def store_of(directory):
    """The store of a data directory, by its files."""
    [store] = [name for name, files in FILES.items() if any((directory / "table").glob(files))]
    return store


def files_with_rows(table):
    """The files in a store's directory that have its rows."""
    files = (file for pattern in ("*.sst", "*.sqlite", "*.sqlite-wal") for file in table.glob(pattern))
    return sorted(file for file in files if file.stat().st_size)
