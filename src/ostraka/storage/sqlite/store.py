"""The store on SQLite: see `storage.table.table`.

A commit only changes the tree in memory. A *save* encodes the changed nodes, and hands them to the writer's thread.
Each flush is a save, and the store also saves by itself when many nodes have changed.

Random keys cost more in a large store. In a small one, the keys of a save share the nodes of the tree. In a large one,
each key reads another leaf, and each save writes most inner nodes again.

Evidence: tests/storage/test_table.py, tests/storage/test_sqlite_store.py, tests/storage/test_sqlite_faults.py.
"""

from __future__ import annotations

import shutil
import weakref
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from time import perf_counter
from typing import Final

import msgspec

from ostraka.errors import Corruption, Overloaded, StorageError
from ostraka.storage.disk import Observe, Post, make_directories
from ostraka.storage.sqlite import file, other_tools, tree
from ostraka.storage.sqlite.environment import NO_MAPPINGS
from ostraka.storage.sqlite.file import HEAD_ID, Connection, FailedRead, Head, SuspectedDamage
from ostraka.storage.sqlite.owner_locks import OwnerLocks
from ostraka.storage.sqlite.reader import Epoch, SqliteReader
from ostraka.storage.sqlite.tree import Child, Edit, Node, Ref
from ostraka.storage.sqlite.writer import Save, Writer
from ostraka.storage.table.backing import Batch, Pinned, successor
from ostraka.storage.table.damage import (
    SQLITE_FILE,
    EnvironmentFailure,
    is_unreadable,
    marked_damage,
    note_damage,
    require_undamaged,
)
from ostraka.storage.table.table import MEMTABLE_BYTES, Compacted, Flushed, HeldSpace

_SAVES_PER_MEMTABLE: Final = 4  # The event loop encodes a whole save at once.
_MAX_WAITING_SAVES: Final = 2
_MIB: Final = 1 << 20


class SqliteStore(SqliteReader):
    """The store on SQLite."""

    fallback: Final = "SQLite"
    prefetcher: Final = None

    def __init__(
        self,
        path: Path,
        post: Post,
        observe: Observe | None = None,
        cache_size: int = 64 << 20,
        memtable: int = MEMTABLE_BYTES,
    ) -> None:
        """Open the store in `path`, or create it. Raises Corruption, NewerFormat, StorageError."""
        self._path: Final = path
        self._post: Final = post
        self._observe: Final = observe
        self._save_bytes: Final = memtable // _SAVES_PER_MEMTABLE
        try:
            connection, head, writer, locks = self._open_twice()
        except OSError as error:
            raise StorageError(f"the table in {path} failed: {error}") from error
        super().__init__(connection, head, cache_size)
        self._writer: Final = writer
        self._locks: Final = locks
        self._last_id = head.last_id
        self._allows_stubs = head.allows_stubs
        self._changed_bytes = 0  # Of the nodes that are only in memory, and of those that they replace.
        self._replaced: list[Ref] = []  # See `Edit`. These are since the last save.
        self._dropped: list[Ref] = []
        self._earlier_epochs: list[weakref.ref[Epoch]] = []
        self._is_closed = False

    def _open_twice(self) -> tuple[Connection, Head, Writer, OwnerLocks]:
        """A Corruption sets the store aside, so one failed read must not raise it."""
        try:
            return self._open()
        except SuspectedDamage as error:
            self._mark(error)  # The second attempt checks the whole file.
        try:
            return self._open()
        except SuspectedDamage as error:
            self._mark(error)
            if isinstance(error, FailedRead) and not any(map(is_unreadable, self._path.glob(f"{SQLITE_FILE}*"))):
                raise EnvironmentFailure(
                    f"the table in {self._path} can't be read, but has no bad sector: check the volume and the "
                    "system's log, and start again"
                ) from error
            raise

    def _open(self) -> tuple[Connection, Head, Writer, OwnerLocks]:
        path = self._path
        make_directories(path)
        was_suspected = bool(marked_damage(path))
        require_undamaged(path)
        if path / SQLITE_FILE not in path.iterdir():  # `exists` may be false for any error, such as too long a path.
            if file.last_flush(path) is not None or (path / file.WAL_FILE).exists():
                raise Corruption(f"the table in {path} is damaged: {SQLITE_FILE} is missing")
            make_directories(path / file.FLUSH_MARKS)
            file.create(path)
        if file.last_flush(path) is None:
            make_directories(path / file.FLUSH_MARKS)
            file.mark_flush(path, 0)
        other_tools.adopt(path)
        with ExitStack() as on_failure:
            connection = Connection(path, "mode=ro")
            on_failure.callback(connection.close)
            head = connection.flushed_head()
            if connection.run("pragma journal_mode") != [(b"wal",)]:  # SQLite declines it without an error.
                raise EnvironmentFailure(f"the table in {path} failed: {NO_MAPPINGS}")
            if was_suspected:
                connection.require_whole()
            writer = Writer(path, self._save_bytes // 2, self._oldest_view, self._mark)
            on_failure.callback(writer.close)
            locks = OwnerLocks(path)
            on_failure.pop_all()
        return connection, head, writer, locks

    def use_newest_format(self, with_stubs: bool = True) -> None:
        self._allows_stubs = self._allows_stubs or with_stubs

    def allows_stubs(self) -> bool:
        return self._allows_stubs

    def write(self, batch: Batch) -> None:
        if batch:
            edit = Edit(self.load)
            self._apply(edit, edit.write(self._root, batch))

    def drop(self, prefix: bytes) -> None:
        if self._size(prefix):
            edit = Edit(self.load)
            self._apply(edit, edit.drop(self._root, prefix, successor(prefix)))

    def pin(self, prefix: bytes) -> Pinned:
        return Pinned(self.view(), prefix)

    def flush(self, done: Flushed) -> None:
        with suppress(OSError):  # Then they stay as they are.
            self._locks.renew()  # Each backup begins with a flush.
        mebibytes = max(1, self._unwritten_bytes() / _MIB)
        self._save(partial(self._report, done, "table.flush", perf_counter(), mebibytes))

    def compact(self, done: Compacted) -> None:
        def compacted(failure: StorageError | None) -> None:
            done(failure or self._lack_of_space())

        if refusal := self._lack_of_space():
            raise refusal
        self._save(partial(self._report, compacted, "defrag", perf_counter(), 1), shrinks=True)

    def held_space(self) -> HeldSpace:
        writer, size = self._writer, 0
        with suppress(OSError):
            size = 0 if writer.lacks_space else (self._path / file.WAL_FILE).stat().st_size
        process = self._locks.reading_process() if writer.refusals else 0
        return HeldSpace(size, process, writer.refusals, writer.delays_compaction)

    def free_held_space(self, is_full: bool) -> None:
        self._writer.resume(shrinks=is_full)

    def live_size(self, prefix: bytes) -> int:
        return int(self._size(prefix) * self._writer.overhead)

    def uncompressed_size(self, live_size: Callable[[], int]) -> int:
        while True:
            overhead, size = self._writer.overhead, live_size()
            if overhead == self._writer.overhead:  # Otherwise a save has ended during the measurement.
                return round(size / overhead)

    def unflushed_size(self) -> int:
        return 0  # `live_size` includes them.

    def replay_size(self) -> int:
        return self._unwritten_bytes()

    def stalled(self) -> bool:
        return self._writer.failure is None and self._unwritten_bytes() > (_MAX_WAITING_SAVES + 1) * self._save_bytes

    def backlog(self) -> int:
        """Each page goes to the WAL first, and from there to the main file."""
        return 2 * self._unwritten_bytes() + self._writer.missing_bytes()

    def has_spare_space(self) -> bool:
        return shutil.disk_usage(self._path).free > self.backlog() + 2 * _SAVES_PER_MEMTABLE * self._save_bytes

    def close(self) -> None:
        if self._is_closed:
            return
        self._is_closed = True
        self._save(lambda failure: None)
        # The last connection would sync and checkpoint, even after a failure. But one that only reads can't.
        self._writer.close()
        super().close()
        self._locks.close()
        if self._writer.failure is not None:
            raise self._writer.failure

    def missing_original(self, key: bytes) -> Corruption:
        error = super().missing_original(key)
        self._mark(error)
        return error

    def _lack_of_space(self) -> Overloaded | None:
        if not self._writer.lacks_space:
            return None
        return Overloaded(f"the disk of {self._path} has no space to move {file.WAL_FILE} into place: make room there")

    def _size(self, prefix: bytes) -> int:
        root = self._root
        return tree.size_before(self.load, root, successor(prefix)) - tree.size_before(self.load, root, prefix)

    def _unwritten_bytes(self) -> int:
        return self._changed_bytes + sum([save.length for save in self._writer.unwritten.copy()])

    def _read_node(self, ref: Ref) -> Node:
        try:
            return self._connection.node(ref, self._writer.unwritten_record(ref.id))
        except Corruption as error:
            self._mark(error)
            raise

    def _apply(self, edit: Edit, root: Child) -> None:
        if self._writer.failure is not None:
            raise self._writer.failure
        self._root = root
        self._replaced += edit.replaced
        self._dropped += edit.dropped
        self._changed_bytes += edit.growth
        # A deletion leaves little in memory, but SQLite rewrites the pages of the deleted nodes.
        if max(self._changed_bytes, len(self._replaced) * file.PAGE_BYTES) > self._save_bytes:
            self._save(lambda failure: None)

    def _save(self, done: Flushed, shrinks: bool = False) -> None:
        number = self._epoch.number + 1
        epochs = [*self._earlier_epochs, weakref.ref(self._epoch)]
        self._epoch = Epoch(number)
        self._earlier_epochs = [epoch for epoch in epochs if epoch() is not None]
        newest_view = max(self._viewed_saves(), default=-1)
        # SQLite writes the fewest pages if a new node takes the place of an old one. But a view may still need that.
        unused = [ref.id for ref in self._replaced if ref.born > newest_view]
        kept = [msgspec.structs.replace(ref, height=0) for ref in self._replaced if ref.born <= newest_view]
        unused.sort(reverse=True)
        records: dict[int, bytes] = {}

        def save(node: Node) -> Ref:
            if not unused:
                self._last_id += 1
                unused.append(self._last_id)
            node_id = unused.pop()
            records[node_id] = record = file.encode_node(node, number)
            self._remember(node_id, node)
            return Ref(node_id, file.checksum_of(record), number, node.height, node.length, node.size)

        self._root = root = tree.saved(self._root, save)
        head = Head(file.FORMAT, number, self._last_id, root, self._allows_stubs)
        records[HEAD_ID] = file.encode(head)
        garbage = kept + self._dropped
        self._replaced, self._dropped, self._changed_bytes = [], [], 0
        self._writer.submit(Save(head, records, sum(map(len, records.values())), unused, garbage, done, shrinks))

    def _viewed_saves(self) -> list[int]:
        return [epoch.number for ref in self._earlier_epochs if (epoch := ref()) is not None]

    def _oldest_view(self) -> int:
        """The writer's thread calls this."""
        return min(self._viewed_saves(), default=self._epoch.number)

    def _mark(self, error: Corruption) -> None:
        reason = str(error).removeprefix(f"the table in {self._path} is damaged: ")
        note_damage(self._path, reason if isinstance(error, SuspectedDamage) else f"Corruption: {reason}")

    def _report(self, done: Flushed, point: str, began: float, units: float, failure: StorageError | None) -> None:
        """The writer's thread calls this."""
        seconds = (perf_counter() - began) / units

        def finish() -> None:
            if self._observe is not None and failure is None:
                self._observe(point, seconds)
            done(failure)

        with suppress(RuntimeError):  # The event loop is closed, so no caller waits for the result.
            self._post(finish)
