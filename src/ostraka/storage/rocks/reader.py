"""Read access to a store on RocksDB from another process."""

from __future__ import annotations

import tempfile
from contextlib import AbstractContextManager, ExitStack, nullcontext
from pathlib import Path
from typing import Final

from ostraka.errors import Corruption, StorageError
from ostraka.storage.rocks.families import Families
from ostraka.storage.rocks.library import rocksdict
from ostraka.storage.rocks.readers import reading
from ostraka.storage.rocks.store import RocksReader
from ostraka.storage.table.backing import Batch
from ostraka.storage.table.table import Table
from ostraka.system.files import link_for_reading

OPENING_ATTEMPTS: Final = 20
"""Maximum number of attempts to open a store. An attempt fails if the member replaces files meanwhile."""

_ROCKSDICT_SETTINGS: Final = "rocksdict-config.json"


class ReadOnlyRocks(RocksReader):
    """A `ReadOnlyStore`. All files stay open, so they keep their space if the store's own process removes them."""

    def __init__(self, path: Path, links: Path | None = None, cache_size: int = 32 << 20) -> None:
        """Open the store. `links`: another directory through which its files are opened. Raises StorageError."""
        if not (path / "CURRENT").exists():
            raise StorageError(f"there is no table in {path}: give the data directory of a member that was started")
        for attempt in range(1, OPENING_ATTEMPTS + 1):
            options, blocks = rocksdict.Options(raw_mode=True), rocksdict.BlockBasedOptions()
            blocks.set_block_cache(rocksdict.Cache(cache_size))
            options.set_block_based_table_factory(blocks)
            # A backup looks its rows up in their order. Without the kernel's read-ahead, that takes four times as long.
            options.set_advise_random_on_open(False)
            try:
                families = Families(links or path, options, options, options, rocksdict.AccessType.read_only(False))
                break
            except Exception as error:
                if attempt == OPENING_ATTEMPTS:
                    reason = str(error).replace(str(links or path), str(path))
                    raise StorageError(f"the table in {path} can't be opened: {reason}") from error
        super().__init__(path, families)
        self._reading: Final = ExitStack()
        self._reading.enter_context(reading(path))

    def table(self, prefix: bytes) -> Table:
        """The table of the keys that begin with `prefix`. It can only be read. See `Store.table`."""
        return Table(self, prefix, 0)

    def allows_stubs(self) -> bool:
        """Always False, because only a writable store has new stubs."""
        return False

    def new_index_settings(self) -> bytes | None:
        """Always None, because only a writable store creates an index."""
        return None

    def has_spare_space(self) -> bool:
        return False

    def draining_cache(self) -> AbstractContextManager[None]:
        return nullcontext()

    def reference(self, key: bytes) -> bytes | None:
        """Only a store that writes has new references."""
        return None

    def write(self, batch: Batch) -> None:
        """Refuse to write."""
        raise AssertionError("this store is only read")

    def close(self) -> None:
        """Close all files."""
        self._families.close()
        self._reading.close()

    def _failure(self, error: Exception) -> Exception:
        """Convert an error of RocksDB. Unlike the store's own process, this one leaves no mark in the directory."""
        kind = Corruption if str(error).startswith("Corruption") else StorageError
        return kind(f"the table in {self._path} can't be read: {error}") if type(error) is Exception else error


def open_without_writing(path: Path) -> ReadOnlyRocks:
    """Open the store of a stopped member, whose volume may be read-only. Raises StorageError, OSError.

    rocksdict writes a file with its settings into each directory that it opens. So it gets a temporary directory with
    links to the other files.
    """
    try:
        temporary = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)  # Windows may keep it for open files.
    except FileNotFoundError:  # A container may have no other writable directory.
        temporary = tempfile.TemporaryDirectory(dir="/dev/shm")
    with temporary as links:
        for file in path.absolute().iterdir() if path.is_dir() else ():
            if file.name != _ROCKSDICT_SETTINGS:
                link_for_reading(file, Path(links, file.name))
        return ReadOnlyRocks(path, Path(links))
