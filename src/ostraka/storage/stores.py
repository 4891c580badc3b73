"""Opens a store, and is the only module that chooses between RocksDB and SQLite.

A directory keeps its store. A new one gets RocksDB if rocksdict can be imported, and otherwise SQLite. The modules of
SQLite are imported only when needed, since a Python may lack `sqlite3`.

Evidence: tests/storage/test_stores.py.
"""

from __future__ import annotations

import sysconfig
from pathlib import Path

from ostraka.errors import ConfigurationError
from ostraka.storage.disk import Observe, Post
from ostraka.storage.read_only import ReadOnlyStore
from ostraka.storage.rocks import library as rocks_library
from ostraka.storage.rocks import reader as rocks_reader
from ostraka.storage.rocks.store import RocksStore
from ostraka.storage.salvage.manifest import has_unlisted_files
from ostraka.storage.salvage.readable_rows import ReadableRows
from ostraka.storage.table.damage import ASIDE, SQLITE_FILE
from ostraka.storage.table.table import MEMTABLE_BYTES, Store


def open_store(
    path: Path,
    post: Post,
    observe: Observe | None = None,
    cache_size: int = 64 << 20,
    memtable: int = MEMTABLE_BYTES,
    max_open_files: int = 512,
    threads: int = 2,
) -> Store:
    """Open the store in `path`, or create it. Raises ConfigurationError, Corruption, NewerFormat, StorageError."""
    if _uses_sqlite(path):
        from ostraka.storage.sqlite.store import SqliteStore

        return SqliteStore(path, post, observe, cache_size, memtable)
    return RocksStore(path, post, observe, cache_size, memtable, max_open_files, threads)


def open_reader(path: Path, cache_size: int = 32 << 20) -> ReadOnlyStore:
    """Open the store of a member that may be running. Raises ConfigurationError, StorageError."""
    if _uses_sqlite(path):
        from ostraka.storage.sqlite import reader

        return reader.open_reader(path, cache_size)
    return rocks_reader.ReadOnlyRocks(path, cache_size=cache_size)


def open_without_writing(path: Path) -> ReadOnlyStore:
    """Open the store of a stopped member, whose volume may be read-only. Raises as `open_reader`, and OSError."""
    if _uses_sqlite(path):
        from ostraka.storage.sqlite import reader

        return reader.open_without_writing(path)
    return rocks_reader.open_without_writing(path)


def only_version(path: Path) -> ReadableRows | None:
    """The readable rows of a damaged store that keeps no earlier versions; None for one whose MANIFEST has them."""
    if not _uses_sqlite(path):
        return None
    from ostraka.storage.sqlite.salvage import ReadableNodes

    return ReadableNodes(path)


def may_have_lost_end(path: Path) -> bool:
    """True if a store that can be opened may have had later flushes. SQLite can't be opened then. Raises OSError."""
    return _has_rocksdb_files(path) and has_unlisted_files(path)


def has_flushed(path: Path) -> bool:
    """False if a damaged store shows that it has never had any rows."""
    return any(path.glob("*.sst")) or any(mark.name != "0" for mark in path.glob("CURRENT/*"))


def require_usable(path: Path) -> None:
    """Raise ConfigurationError if this Python can't open the store in `path`, or create one. Changes no file."""
    _uses_sqlite(path)


def _uses_sqlite(path: Path) -> bool:
    """Raises ConfigurationError if this Python lacks the library."""
    has_files = _has_sqlite_files(path) or _has_rocksdb_files(path)
    # The replacement of a damaged store is not a new directory.
    model = path if has_files else path.with_name(path.name + ASIDE)
    is_sqlite, is_rocksdb = _has_sqlite_files(model), _has_rocksdb_files(model)
    if is_sqlite and is_rocksdb:
        raise ConfigurationError(
            f"{model} has files of both RocksDB and SQLite, as after a copy into another member's directory: copy the "
            "data directory again, to an empty place; nothing was changed"
        )
    if not is_sqlite and rocks_library.has_rocksdict():
        return False
    if is_rocksdb:
        raise ConfigurationError(
            f"{model} is stored in RocksDB: run this with a Python that has rocksdict. To move a working database, run "
            "`ostraka backup save` there and `ostraka backup restore` here (docs/reference/restores.md); nothing was "
            "changed"
        )
    if sysconfig.get_config_var("Py_GIL_DISABLED"):
        raise ConfigurationError("a member can't run on a free-threaded Python: install Ostraka with an ordinary build")
    try:
        import sqlite3
    except ImportError as error:
        raise ConfigurationError(f"{path} needs the module sqlite3, which this Python lacks: use another") from error
    if sqlite3.sqlite_version_info < (3, 16):  # It would reject valid statements, which looks like damage.
        raise ConfigurationError(f"{path} needs SQLite 3.16 or later, and this Python has an older one: use another")
    return True


def _has_sqlite_files(path: Path) -> bool:
    return any(path.glob(f"{SQLITE_FILE}*")) or any(file.is_dir() for file in path.glob("CURRENT"))


def _has_rocksdb_files(path: Path) -> bool:
    return any(file.is_file() for pattern in ("CURRENT", "MANIFEST-*", "*.sst") for file in path.glob(pattern))
