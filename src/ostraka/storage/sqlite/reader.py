"""Reads of a SQLite store: by its own process, by a backup's process, and from the directory of a stopped member."""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from ostraka.errors import Corruption, StorageError
from ostraka.storage.sqlite import tree
from ostraka.storage.sqlite.file import PAGE_BYTES, WAL_FILE, Connection, Head, decode_node
from ostraka.storage.sqlite.pages import read_block
from ostraka.storage.sqlite.tree import Child, Node, Ref
from ostraka.storage.table.backing import Batch, Pair
from ostraka.storage.table.damage import SQLITE_FILE
from ostraka.storage.table.table import Table

MAX_CACHE_BYTES: Final = 128 << 20
"""Limit of the decoded nodes in memory. The kernel caches the file, and more objects would slow Python's collector."""

_STOPPED_CACHE_BYTES: Final = 32 << 20
_MAX_CACHED_LEAF_BYTES: Final = 64 << 10
_ENTRY_BYTES: Final = 100  # Python's memory for a row or a child, besides its content.


class Epoch:
    """The time between two saves. While a view has this object, the nodes of that time are not deleted."""

    def __init__(self, number: int) -> None:
        self.number: Final = number  # Of the earlier save.


class SqliteReader:
    """The rows as of a head. A `ReadOnlyStore`, and the base of the store that writes."""

    large_row_bytes: Final = 4_000
    min_referred_bytes: Final = 1 << 62  # This store has no references,
    misses_before_index: Final = 1 << 62  # and begins no index.

    def __init__(self, connection: Connection, head: Head, cache_size: int) -> None:
        self._connection: Final = connection
        self._root: Child = head.root or tree.EMPTY
        self._epoch = Epoch(head.number)
        # Two generations of nodes by their ids. A node that is used moves to the recent one.
        self._recent: dict[int, Node] = {}
        self._older: dict[int, Node] = {}
        self._recent_bytes = 0
        self._generation_bytes: Final = min(cache_size, MAX_CACHE_BYTES) // 2
        self.leftover = ""  # A temporary directory that `close` deletes.

    def table(self, prefix: bytes, cache_size: int = 0) -> Table:
        return Table(self, prefix, cache_size)

    def read(self, key: bytes) -> bytes | None:
        return tree.find(self.load, self._root, key)

    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        return self.view().items(start, stop, reverse)

    def keys(self, start: bytes, stop: bytes, most: int) -> Iterator[bytes]:
        return islice(self.view().keys(start, stop), most)

    def view(self) -> _View:
        return _View(self, self._root, self._epoch)

    def allows_stubs(self) -> bool:
        return False

    def reference(self, key: bytes) -> bytes | None:
        return None

    def new_index_settings(self) -> bytes | None:
        return None

    def has_spare_space(self) -> bool:
        return False

    def draining_cache(self) -> AbstractContextManager[None]:
        return nullcontext()

    def write(self, batch: Batch) -> None:
        raise AssertionError("this store is only read")

    def close(self) -> None:
        self._connection.close()
        self._recent, self._older = {}, {}
        if self.leftover:
            shutil.rmtree(self.leftover, ignore_errors=True)

    def load(self, child: Child) -> Node:
        """Implements `tree.Load`."""
        if isinstance(child, Node):
            return child
        node = self._recent.get(child.id)
        if node is None:
            node = self._older.get(child.id) or self._read_node(child)
            self._remember(child.id, node)
        return node

    def preload(self, children: Sequence[Child]) -> None:
        """Implements `tree.Preload`. A statement costs more than a small node. `load` handles all that goes wrong."""
        refs = {
            ref.id: ref
            for ref in children
            if isinstance(ref, Ref)
            and ref.id not in self._recent
            and ref.id not in self._older
            and ref.length <= tree.NODE_BYTES
        }
        if len(refs) > 1:
            with suppress(StorageError):
                for number, record in self._connection.records([*refs]):
                    if number in refs and (node := decode_node(refs[number], record)) is not None:
                        self._remember(number, node)

    def missing_original(self, key: bytes) -> Corruption:
        path = self._connection.path
        return Corruption(f"the table in {path} is damaged: the row {key!r} is missing, though another refers to it")

    def _read_node(self, ref: Ref) -> Node:
        return self._connection.node(ref)

    def _remember(self, number: int, node: Node) -> None:
        if node.length > _MAX_CACHED_LEAF_BYTES and not node.height:
            self._recent.pop(number, None)  # An earlier node may have had this id.
            self._older.pop(number, None)
            return
        if self._recent_bytes > self._generation_bytes:
            self._recent, self._older, self._recent_bytes = {}, self._recent, 0
        earlier = self._recent.get(number, tree.EMPTY)
        self._recent[number] = node
        self._recent_bytes += node.length - earlier.length + _ENTRY_BYTES * (len(node.keys) - len(earlier.keys))


class _View:
    """A `backing.View`."""

    def __init__(self, reader: SqliteReader, root: Child, epoch: Epoch) -> None:
        self._reader: Final = reader
        self._root: Final = root
        self._epoch: Final = epoch

    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        for keys, values in tree.slices(self._reader.load, self._reader.preload, self._root, start, stop, reverse):
            yield from zip(keys, values, strict=True)

    def keys(self, start: bytes, stop: bytes) -> Iterator[bytes]:
        for keys, _ in tree.slices(self._reader.load, self._reader.preload, self._root, start, stop, False):
            yield from keys

    def original(self, key: bytes) -> bytes:
        row = tree.find(self._reader.load, self._root, key)
        if row is None:
            raise self._reader.missing_original(key)
        return row


def open_reader(path: Path, cache_size: int, access: str = "mode=ro", copy: Path | None = None) -> SqliteReader:
    """The rows as of the last save, in one transaction. The member may be running. Raises StorageError, OSError."""
    if not (path / SQLITE_FILE).exists():
        raise StorageError(f"there is no table in {path}: give the data directory of a member that was started")
    connection = Connection(path, access, copy)
    try:
        connection.run("begin")
        return SqliteReader(connection, connection.flushed_head(), cache_size)
    except (StorageError, OSError):
        connection.close()
        raise


def open_without_writing(path: Path) -> SqliteReader:
    """Open the store of a stopped member. Raises StorageError, OSError.

    SQLite reads a WAL only through an index, which it writes beside it. So if a crash has left one, it gets a copy.
    """
    if not (path / SQLITE_FILE).exists() or not (path / WAL_FILE).exists() or not (path / WAL_FILE).stat().st_size:
        return open_reader(path, _STOPPED_CACHE_BYTES, "immutable=1")
    with TemporaryDirectory(ignore_cleanup_errors=True) as directory:  # The open files outlast their names.
        reader = open_reader(path, _STOPPED_CACHE_BYTES, copy=_copy_files(path, Path(directory)))
    if Path(directory).exists():  # Windows can't delete the files that SQLite has open.
        reader.leftover = directory
    return reader


def _copy_files(path: Path, target: Path) -> Path:
    """Copy the files of a stopped store, with zeros for bad sectors. Returns the main file. Raises OSError."""
    for file in (path / SQLITE_FILE, path / WAL_FILE):
        size = file.stat().st_size
        with (target / file.name).open("wb") as copy:
            copy.writelines(read_block(file, at, min(PAGE_BYTES, size - at)) for at in range(0, size, PAGE_BYTES))
    return target / SQLITE_FILE
