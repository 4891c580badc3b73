"""The tables of the state machines.

A table collects writes until `commit` applies them as one atomic batch. A commit is durable after the next `flush`. A
crash reverts all tables to the same commit, which is the last flushed one or a later one, because a store also flushes
by itself. The write-ahead log replays the rest, so a store needs no log of its own.

Blocks with a wrong checksum are never served: see `storage.table.damage`.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple, Protocol

from ostraka.errors import OstrakaError, StorageError
from ostraka.model.ids import Instant
from ostraka.storage.table.backing import Backing, Batch, Pair, Pinned, StoredRows, successor, without_prefix
from ostraka.storage.table.row_cache import UNKNOWN, RowCache

STORE_DIRECTORY: Final = "table"
"""The store's directory in the data directory of a member."""

MEMTABLE_BYTES: Final = 64 << 20
"""Unflushed data in memory above which a store has flushed automatically, unless the disk is small."""

MEMTABLES_PER_VOLUME: Final = 64
"""Size of a small volume in memtables, so that compactions have space. From 4 GiB on, memtables have full size."""

MAX_PENDING_ROWS: Final = 2_000  # Scans become slower with each pending row.
MAX_PENDING_BYTES: Final = 4 << 20  # Even a short command can write many bytes: a deletion of long keys.

MAX_LOADS_PER_KEY: Final = 16
"""A read at an earlier revision follows links from row to row. And a damaged row never gets into memory."""

Flushed = Callable[[StorageError | None], None]
"""Called later in the event loop when a flush is done: with None, or with the error."""

Compacted = Callable[[OstrakaError | None], None]
"""Called later in the event loop when a compaction is done: with None, or with the error.

After a StorageError, the store accepts no more writes."""

Load = Callable[[Callable[[], None]], None]
"""Loads a row, and then calls its argument in the event loop."""

NextKey = Callable[[bytes], bytes | None]
"""Returns the key of the row that a read needs after this row, if any. It is called in a thread."""


class Prefetcher(Protocol):
    """Finds and loads the rows for which a read would wait. Results never depend on it."""

    def is_cold(self, now: Instant) -> bool:
        """True if this process has read from the disk recently."""

    def is_cold_for_lists(self, now: Instant) -> bool:
        """True if it has read so much that loading all values of a page is worth the cost."""

    def probe(self, read: Callable[[], object]) -> Load | None:
        """Run a read without side effects up to the first row that is not in memory. Returns the load of this row."""

    def is_in_memory(self, key: bytes) -> bool:
        """False if a read of this row must read a file. The key includes its table's prefix."""

    def load_all(self, keys: list[bytes], next_key: NextKey, done: Callable[[], None]) -> None:
        """Load these rows in parallel, and the rows that they lead to. Then call `done` in the event loop."""


class HeldSpace(NamedTuple):
    """Disk space that a store needs only for a moment, unless a reader holds it. Then it grows with each write."""

    size: int = 0  # Bytes of its files. They are no data.
    process: int = 0  # The id of another process that holds them, if it is known.
    refusals: int = 0  # The latest attempts in a row to free them that a reader has prevented.
    delays_compaction: bool = False  # True until the space of the last `compact` has returned. Views delay it, too.


class Store(Backing, Protocol):
    """All tables of a process. A prefix may not begin with another prefix, with a zero byte, or with 0xff."""

    @property
    def fallback(self) -> str:
        """The name of this store if operators should know that it is not the one for production; otherwise ""."""

    @property
    def prefetcher(self) -> Prefetcher | None:
        """None if the store loads no rows in advance."""

    def table(self, prefix: bytes, cache_size: int = 0) -> Table:
        """The table of the keys that begin with `prefix`. Its keys are without the prefix.

        `cache_size` is in bytes. With a cache, all writes to the prefix must go through this table.
        """

    def use_newest_format(self, with_stubs: bool = True) -> None:
        """From now on, use separate column families, indexes, and stubs or else references for large copies.

        Afterwards, the first release of Ostraka can't open the store; `with_stubs`, no release up to 0.5.0 can. A call
        during a flush changes nothing, so repeat it later. Raises StorageError if disk space or file descriptors are
        missing. RocksDB may then have done half of the change. A later call or the next start completes it.
        """

    def flush(self, done: Flushed) -> None:
        """Make all earlier commits durable."""

    def pin(self, prefix: bytes) -> Pinned:
        """A snapshot of this prefix's committed rows. It has stubs and outdated copies, unlike `MvccTable.pin`."""

    def drop(self, prefix: bytes) -> None:
        """Delete all committed rows with this prefix, as one commit."""

    def live_size(self, prefix: bytes) -> int:
        """Approximate size in bytes of the files with the prefix's rows."""

    def uncompressed_size(self, live_size: Callable[[], int]) -> int:
        """Approximate size in bytes of the rows that `live_size` measures in the files, without compression."""

    def unflushed_size(self) -> int:
        """Approximate size in bytes of the commits that are in no file yet."""

    def replay_size(self) -> int:
        """Approximate size in bytes of the commits that a start would write again after a crash now."""

    def stalled(self) -> bool:
        """True if so much data waits to be flushed, or on a very small disk to be compacted, that writes should wait.

        Writes that come nevertheless are done at once. RocksDB itself would block the writing thread, and with it the
        whole process, because rocksdict holds the interpreter lock.
        """

    def backlog(self) -> int:
        """Bytes that the store has yet to write, or to write again, and for which the disk needs free space."""

    def held_space(self) -> HeldSpace:
        """Only SQLite has any. Readers of RocksDB keep at most the files that it had when they began."""

    def free_held_space(self, is_full: bool) -> None:
        """Begin to free what readers have released. Call this regularly, since a reader ends without notice.

        `is_full`: also return the space inside the files that later writes could use.
        """

    def compact(self, done: Compacted) -> None:
        """Rewrite the files without overwritten and deleted rows. Reads and writes continue meanwhile.

        Raises Overloaded if the disk has no space for it.
        """

    def close(self) -> None:
        """Close the store. Unflushed commits may be lost."""


class Table:
    """An ordered map from bytes to bytes, under one prefix of a store. Raises Corruption, StorageError."""

    def __init__(self, stored: StoredRows, prefix: bytes, cache_size: int) -> None:
        """See `Store.table`."""
        self._stored = stored
        self._prefix: Final = prefix
        self._cache: Final = RowCache(cache_size)  # Cached rows include the pending writes.
        self._pending: Batch = {}
        self.pending_bytes = 0  # The size of the writes since the last commit.
        self._sorted: list[bytes] = []  # The keys of `_pending` as of the last scan.

    def get(self, key: bytes) -> bytes | None:
        key = self._prefix + key
        value = self._cache.get(key)
        return self._load(key) if value is UNKNOWN else value

    def peek(self, key: bytes) -> bytes | None:
        """The same as `get`, but the row is not cached. For rows that are hardly ever read again."""
        return self._read(self._prefix + key)

    def summary(self, key: bytes) -> bytes | None:
        return self.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        self._change(self._prefix + key, value)

    def put_all(self, rows: Iterable[Pair]) -> None:
        for key, value in rows:
            self.put(key, value)

    def append_with_copy(self, key: bytes, copy: bytes, value: bytes, summary: bytes | None = None) -> None:
        self.put(key, value)
        self.put(copy, value)

    def delete(self, key: bytes) -> None:
        self._change(self._prefix + key, None)

    def scan(self, start: bytes, stop: bytes | None, reverse: bool = False) -> Iterator[Pair]:
        """The rows with start ≤ key < stop, in byte order. `stop` None: up to the end.

        The rows are those at the time of the call, regardless of later writes.
        """
        return self._scan(self._stored, start, stop, reverse)

    def _scan(self, stored: StoredRows, start: bytes, stop: bytes | None, reverse: bool) -> Iterator[Pair]:
        first = self._prefix + start
        last = successor(self._prefix) if stop is None else self._prefix + stop
        rows = stored.items(first, last, reverse)
        pending = self._pending_between(first, last)
        if pending:
            if reverse:
                pending.reverse()
            rows = _merge(rows, pending, reverse)
        return without_prefix(len(self._prefix), rows)

    def count(self, start: bytes, stop: bytes, most: int) -> tuple[int, bytes]:
        """Count the rows with start ≤ key < end, and return their number and this end. Much faster than `scan`.

        The end is `stop`, or an earlier key if the store has more than `most` rows before `stop`.
        """
        first, last = self._prefix + start, self._prefix + stop
        count = replaced = 0
        for key in self._stored.keys(first, last, most + 1):  # They are not kept, since they may be very long.
            if count == most:
                last = key
                break
            count += 1
            replaced += key in self._pending
        written = sum([value is not None for _, value in self._pending_between(first, last)])
        return count - replaced + written, last[len(self._prefix) :]

    def is_full(self) -> bool:
        """True if so many writes are pending that the caller should commit before it adds more."""
        return len(self._pending) > MAX_PENDING_ROWS or self.pending_bytes > MAX_PENDING_BYTES

    def commit(self) -> None:
        """Apply the pending writes atomically."""
        if self._pending:
            self._write_pending()

    # From here on, keys include the prefix.

    def _read(self, key: bytes) -> bytes | None:
        return self._pending[key] if key in self._pending else self._stored.read(key)

    def _load(self, key: bytes) -> bytes | None:
        value = self._read(key)
        self._cache.add(key, value)
        return value

    def _change(self, key: bytes, value: bytes | None) -> None:
        self._add_pending(key, value)
        self._cache.update(key, value)

    def _add_pending(self, key: bytes, value: bytes | None) -> None:
        self._pending[key] = value
        self.pending_bytes += len(key) + (0 if value is None else len(value))

    def _write_pending(self) -> None:
        self._stored.write(self._pending)
        self._pending, self.pending_bytes, self._sorted = {}, 0, []

    def _pending_between(self, first: bytes, last: bytes) -> list[tuple[bytes, bytes | None]]:
        pending, order = self._pending, self._sorted
        if len(order) < len(pending):
            added = list(islice(pending, len(order), None))  # A dict keeps the order of insertion.
            if len(added) * 32 < len(order):
                for key in added:
                    insort(order, key)
            else:
                order += added
                order.sort()
        return [(key, pending[key]) for key in order[bisect_left(order, first) : bisect_left(order, last)]]


def _merge(rows: Iterator[Pair], pending: list[tuple[bytes, bytes | None]], reverse: bool) -> Iterator[Pair]:
    """Merge the stored and the pending rows in order. Pending values replace stored ones."""
    at, size = 0, len(pending)
    for row in rows:
        key = row[0]
        while at < size and (pending[at][0] > key if reverse else pending[at][0] < key):
            name, value = pending[at]
            if value is not None:
                yield name, value
            at += 1
        if at < size and pending[at][0] == key:
            continue  # The pending value follows with the next row, or at the end.
        yield row
    for name, value in pending[at:]:
        if value is not None:
            yield name, value
