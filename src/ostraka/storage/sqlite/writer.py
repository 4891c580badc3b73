"""The thread that does all writes and syncs of a SQLite store, so that the event loop never waits for them.

A save writes the changed nodes in one transaction, syncs SQLite's WAL, marks the flush, and moves the WAL into the main
file.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from threading import Lock
from typing import Final, NamedTuple

import msgspec

from ostraka.errors import Corruption, StorageError
from ostraka.storage.pools import LastingPool
from ostraka.storage.sqlite import file
from ostraka.storage.sqlite.file import BUSY_MILLISECONDS, Connection, DiskFull, Head
from ostraka.storage.sqlite.tree import Ref
from ostraka.storage.table.damage import SQLITE_FILE
from ostraka.storage.table.table import Flushed

_ROWS_PER_STATEMENT: Final = 400  # After each statement, this thread waits for the interpreter lock.
_MAX_SEARCHED_PAGES: Final = 30_000_000  # In a step. For each page that it returns, SQLite may search all free ones.
_MAX_OVERHEAD: Final = 2.0  # Otherwise the fixed pages would count as the data of an almost empty store.
_SHORT_READ_MILLISECONDS: Final = 10  # A checkpoint waits only that long for readers.
_USED_PAGES: Final = """
    select page_count, freelist_count, exists (select died from garbage) from pragma_page_count, pragma_freelist_count
"""


class Save(NamedTuple):
    """One transaction."""

    head: Head
    records: dict[int, bytes]
    length: int  # Bytes of the records.
    unused: list[int]  # The ids of records to delete.
    garbage: list[Ref]  # Trees to delete as soon as no view is older than this save.
    done: Flushed  # The thread calls it once the save is durable.
    shrinks: bool  # If true, `done` also waits until the free space is returned.


class Writer:
    """Writes saves in their order. Between them, it deletes garbage and returns free pages, in steps."""

    def __init__(
        self, path: Path, step_bytes: int, oldest_view: Callable[[], int], mark: Callable[[Corruption], None]
    ) -> None:
        """`oldest_view` returns the number of the oldest save that is still read. Raises StorageError."""
        self._path: Final = path
        self._step_bytes: Final = step_bytes
        self._oldest_view: Final = oldest_view
        self._mark: Final = mark
        self._db: Final = Connection(path, "mode=rw")
        try:
            self._db.run_script("begin immediate; delete from garbage where 0; rollback")  # The header may forbid it.
            self._page_bytes: Final[int] = self._db.run("pragma page_size")[0][0]  # A tool may have changed it.
        except StorageError:
            self._db.close()
            raise
        self._thread: Final = LastingPool(1, "ostraka-flush")
        self.unwritten: Final[list[Save]] = []  # The event loop appends, and the thread removes.
        self._failed_records: Final[dict[int, bytes]] = {}  # The records of failed saves, so that reads continue.
        self._working: Final = Lock()
        self.failure: StorageError | None = None
        self.overhead = 1.0  # Bytes of used pages for each byte of the rows.
        self._size = 0  # Bytes of the rows as of the last save.
        self._compacted: Final[list[Flushed]] = []
        self._must_shrink = self._is_closing = False
        self._compacted_save = 0  # The number of the last compaction's save.
        self._has_garbage = False
        self.delays_compaction = False  # See `HeldSpace`.
        self.refusals = 0  # The latest checkpoints in a row that a reader has prevented.
        self.lacks_space = False  # True if a full disk has prevented the last one.
        self._file_bytes = 0  # The size of the main file once it has all pages of the WAL.

    def missing_bytes(self) -> int:
        """The bytes by which the main file has yet to grow. They shrink during a checkpoint, as the free space does."""
        try:
            return max(self._file_bytes - (self._path / SQLITE_FILE).stat().st_size, 0)
        except OSError:  # The next save reports it.
            return 0

    def submit(self, save: Save) -> None:
        self.unwritten.append(save)
        self._thread.submit(self._work)

    def resume(self, shrinks: bool) -> None:
        """Try again what had to wait for a reader or for space. `shrinks`: also return the free pages."""
        has_work = shrinks or self.refusals or self.lacks_space or self._has_garbage
        if has_work and not self._is_closing and not self._working.locked():
            self._thread.submit(self._resume, shrinks)

    def unwritten_record(self, number: int) -> bytes | None:
        """The record with this id, if SQLite may not have it."""
        for save in self.unwritten[::-1]:  # The newest counts, since ids are used again.
            if number in save.records:
                return save.records[number]
        return self._failed_records.get(number)

    def close(self) -> None:
        """Wait for all saves."""
        self._is_closing = True
        self._thread.shutdown()
        self._db.close()

    def _resume(self, shrinks: bool) -> None:
        with self._working:
            self._must_shrink = self._must_shrink or shrinks
            if self.refusals or self.lacks_space:
                self._attempt(partial(self._checkpoint, wait_milliseconds=0))
        self._work()

    def _work(self) -> None:
        with self._working:  # At Python's exit, the caller's thread runs this, too.
            while self.unwritten or (not self._is_closing and self._attempt(self._clean)):
                if self.unwritten:
                    self._finish(self.unwritten[0])
            if self.failure is not None or not (self._must_shrink or self.refusals or self.lacks_space):
                self.delays_compaction = False
            while self._compacted and not self._is_closing:
                self._compacted.pop(0)(self.failure)

    def _finish(self, save: Save) -> None:
        self._attempt(partial(self._write, save))
        if self.failure is not None:
            self._failed_records.update(save.records)
        del self.unwritten[0]
        if save.shrinks:
            self._must_shrink = self.delays_compaction = True
            self._compacted_save = save.head.number
            self._compacted.append(save.done)
        else:
            save.done(self.failure)

    def _attempt(self, work: Callable[[], bool | None]) -> bool | None:
        """After a failure, nothing is written any more: a repeated sync could succeed although data is lost."""
        if self.failure is None:
            try:
                return work()
            except StorageError as error:
                if isinstance(error, Corruption):
                    self._mark(error)
                self.failure = error
            except Exception as error:  # noqa: BLE001 - otherwise the callers would wait for ever.
                self.failure = StorageError(f"the table in {self._path} failed: {type(error).__name__}: {error}")
        return None

    def _write(self, save: Save) -> None:
        db = self._db
        db.run("begin immediate")
        self._delete(save.unused)
        records = sorted(save.records.items())
        for first in range(0, len(records), _ROWS_PER_STATEMENT):
            some = records[first : first + _ROWS_PER_STATEMENT]
            rows = ",".join(["(?, ?)"] * len(some))
            db.run(f"replace into records values {rows}", [field for record in some for field in record])
        if save.garbage:
            db.run("insert into garbage values (?, ?)", (save.head.number, file.encode(save.garbage)))
        db.run("commit")
        (self._path / SQLITE_FILE).stat()  # SQLite would go on writing to a deleted file.
        file.mark_flush(self._path, save.head.number)
        self._size = save.head.root.size if save.head.root else 0
        self._checkpoint()

    def _delete(self, ids: Sequence[int]) -> None:
        if ids:
            self._db.run(f"delete from records where id in ({','.join(map(str, ids))})")

    def _checkpoint(self, wait_milliseconds: int = _SHORT_READ_MILLISECONDS) -> None:
        """Move the WAL into the main file. While a backup reads, or the disk is full, the WAL stays valid."""
        self._db.run(f"pragma busy_timeout = {wait_milliseconds}")
        try:
            is_refused = self._db.run("pragma wal_checkpoint(truncate)")[0][0]
            self.refusals = self.refusals + 1 if is_refused else 0
            self.lacks_space = False
        except DiskFull:
            self.refusals, self.lacks_space = 0, True
        self._db.run(f"pragma busy_timeout = {BUSY_MILLISECONDS}")
        pages, free, self._has_garbage = self._db.run(_USED_PAGES)[0]
        self._file_bytes = pages * self._page_bytes
        if not self._has_garbage:
            self.overhead = min((pages - free) * self._page_bytes / max(self._size, 1), _MAX_OVERHEAD)

    def _clean(self) -> bool:
        """Do one step. Returns False if nothing can be done now."""
        db = self._db
        garbage = db.run("select died, data from garbage order by died limit 1")
        free = db.run("pragma freelist_count")[0][0]
        if self._is_wal_kept():  # Each step would only make it longer.
            return False
        if garbage and garbage[0][0] <= self._oldest_view():
            self._collect(*garbage[0])
        elif free and self._must_shrink:
            pages = min(self._step_bytes // self._page_bytes, _MAX_SEARCHED_PAGES // free) + 1
            db.run_script(f"pragma incremental_vacuum({pages})")
            if db.run("pragma freelist_count")[0][0] >= free:
                raise db.damaged("its free pages can't be returned")
        else:
            # A compaction continues when a view releases its garbage. Later garbage could prolong it for ever.
            self._must_shrink = self._must_shrink and bool(garbage) and garbage[0][0] <= self._compacted_save
            return False
        self._checkpoint()
        return True

    def _is_wal_kept(self) -> bool:
        return (self._path / file.WAL_FILE).stat().st_size > 4 * self._step_bytes

    def _collect(self, died: int, record: bytes) -> None:
        """Delete some nodes of these trees, and record the rest."""
        content = file.content_of(record)
        if content is None:
            raise self._db.damaged("a list of garbage has a wrong checksum")
        refs = msgspec.msgpack.decode(content, type=list[Ref])
        ids: list[int] = []
        length = 0
        while refs and length < self._step_bytes:
            ref = refs.pop()
            ids.append(ref.id)
            length += max(ref.length, self._page_bytes)
            if ref.height:
                refs += self._db.node(ref).values
        self._db.run("begin immediate")
        self._delete(ids)
        self._db.run("delete from garbage where died = ?", (died,))
        if refs:
            self._db.run("insert into garbage values (?, ?)", (died, file.encode(refs)))
        self._db.run("commit")
