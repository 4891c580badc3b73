"""The tables of the state machines, and a store in memory for the simulator.

A table collects writes until `commit` applies them as one atomic batch. A commit is durable after the next `flush`. A
crash reverts all tables to the same commit, which is the last flushed one or a later one, because RocksDB also flushes
by itself. The write-ahead log replays the rest, so RocksDB's own log is off. In a crash, the store in memory loses
the same data as RocksDB.

Blocks with a wrong checksum are never served: see `storage.damage`.

A table may have rows that are copies of other rows (`Copies`). For a large copy, only a reference is stored: the
store's mark, and the key of the original row. The mark is random, so no client can write a value that looks like a
reference. Small copies may be written later than their original rows: see `storage.deferred`.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import Final, Protocol

from ostraka.storage.deferred import FIRST_ORIGINAL, ROW_OVERHEAD_BYTES, DeferredRows, FindCopy
from ostraka.storage.disk import Post
from ostraka.storage.rocks import Compacted, Flushed

Pair = tuple[bytes, bytes]
Batch = dict[bytes, bytes | None]
"""Values to write by key; None deletes."""

TABLE_DIRECTORY: Final = "table"
"""The store's directory in the data directory of a member."""

MARK_BYTES: Final = 16
"""Length in bytes of a store's mark, with which each reference begins."""

Copies = tuple[bytes, bytes]
"""Two prefixes of keys: that of the copies, and that of their original rows.

The copy and the original are put in the same commit, with the same `bytes` object as value. The original is never
changed or deleted before the copy.
"""
_NOT_CACHED: Final = b"\x00nothing is known here of this key"
_MEMORY_MARK: Final = b"\xc1 reference to: "  # Not random: simulated clients never write it.
UNLIMITED: Final = 1 << 62
"""A size above that of any row."""


class Pinned(Protocol):
    """A snapshot of all keys with one prefix."""

    def scan(self, start: bytes, stop: bytes | None) -> Iterator[Pair]: ...

    def release(self) -> None:
        """Release the snapshot, and the disk space that it holds."""


class Store(Protocol):
    """All tables of a process. A prefix may not begin with another prefix, with a zero byte, or with 0xff."""

    def table(
        self, prefix: bytes, cache_size: int = 0, copies: Copies | None = None, find_copy: FindCopy | None = None
    ) -> Table:
        """The table of the keys that begin with `prefix`. Its keys are without the prefix.

        `cache_size` is in bytes. With a cache, all writes to the prefix must go through this table.

        With `find_copy`, the table may defer copies. Then the keys of the original rows must ascend, and each change of
        a copy must have an original row. The original row of a deletion must be kept as long as any earlier original
        row of the same copy is kept.
        If a table is opened again without `find_copy`, it may show outdated copies.
        """

    def use_newest_format(self) -> None:
        """From now on, store large copies of rows as references and the history in its own files, and defer copies.

        Afterwards, earlier versions of Ostraka can't open the store. A call during a flush changes nothing, so repeat
        it later. Raises StorageError if disk space or file descriptors are missing. RocksDB may then have done half of
        the change. A later call or the next start completes it.
        """

    def flush(self, done: Flushed) -> None:
        """Make all earlier commits durable."""

    def pin(self, prefix: bytes) -> Pinned:
        """A snapshot of the committed rows with this prefix. If copies are deferred, call `Table.commit_all` first."""

    def drop(self, prefix: bytes) -> None:
        """Delete all committed rows with this prefix, as one commit."""

    def live_size(self, prefix: bytes) -> int:
        """Approximate size in bytes of the files with the prefix's rows."""

    def stalled(self) -> bool:
        """True if so much data waits to be flushed, or on a very small disk to be compacted, that writes should wait.

        Writes that come nevertheless are done at once. RocksDB itself would block the writing thread, and with it the
        whole process, because rocksdict holds the interpreter lock.
        """

    def compact(self, done: Compacted) -> None:
        """Rewrite the files without overwritten and deleted rows. Reads and writes continue meanwhile.

        Raises Overloaded if the disk has no room for it.
        """

    def close(self) -> None:
        """Close the store. Unflushed commits may be lost."""


class Backing(Protocol):
    """The store's interface for its tables. Keys include the prefix."""

    def read(self, key: bytes) -> bytes | None: ...
    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]: ...
    def keys(self, start: bytes, stop: bytes, most: int) -> list[bytes]:
        """The first keys with start ≤ key < stop, at most so many. Much faster than `items`."""

    def write(self, batch: Batch, appended: Batch) -> None:
        """Write both batches atomically. If both have a key, the value in `batch` is stored.

        The keys of `appended` mostly ascend.
        """

    @property
    def min_referred_bytes(self) -> int:
        """Minimum size in bytes of a row whose copy is stored as a reference."""

    def allows_deferral(self) -> bool:
        """True if tables may defer copies."""

    def reference(self, key: bytes) -> bytes | None:
        """The reference to the row with this key; None if references are not allowed yet."""


class Table:
    """An ordered map from bytes to bytes, under one prefix of a store. Raises Corruption, StorageError."""

    def __init__(
        self,
        backing: Backing,
        prefix: bytes,
        cache_size: int,
        copies: Copies | None = None,
        find_copy: FindCopy | None = None,
    ) -> None:
        """Only a store calls this. Use `Store.table` to get a table."""
        self._prefix: Final = prefix
        self._cache_size: Final = cache_size
        self._hot: Batch = {}  # Recently read rows, with the pending writes applied.
        self._hot_size = 0  # Size of `_hot` in bytes. At half the cache size, its rows move to `_warm`.
        self._warm: Batch = {}  # Less recently read rows. They are dropped when `_hot` is full again.
        self._read: Final = backing.read
        self._items: Final = backing.items
        self._keys: Final = backing.keys
        self._write: Final = backing.write
        self._pending: Batch = {}
        self._sorted: list[bytes] = []  # The keys of `_pending` as of the last scan.
        self._reference: Final = backing.reference
        self._copies: Final = copies
        self._large_bytes: Final = UNLIMITED if copies is None else backing.min_referred_bytes
        self._large: list[bytes] = []  # The keys of large pending rows, which may be copies or originals.
        self._appended: Batch = {}  # The rows that were appended since the last scan or commit.
        self._deferred: Final = DeferredRows()  # These rows are neither pending nor cached.
        self._allows_deferral: Final = None if find_copy is None else backing.allows_deferral
        self._stored_first: bytes | None = None  # The stored value of the row `FIRST_ORIGINAL`.
        if find_copy is not None:
            self._restore_deferred(find_copy)

    def get(self, key: bytes) -> bytes | None:
        key = self._prefix + key
        if (value := self._deferred.rows.get(key)) is not None:
            return value
        value = self._hot.get(key, _NOT_CACHED)
        if value is _NOT_CACHED:
            value = self._pending.get(key, _NOT_CACHED)
            if value is _NOT_CACHED:
                value = self._warm.get(key, _NOT_CACHED)
                if value is _NOT_CACHED and (value := self._appended.get(key)) is None:
                    value = self._read(key)
            if self._cache_size:
                self._remember(key, value, _NOT_CACHED)
        return value

    def peek(self, key: bytes) -> bytes | None:
        """The same as `get`, but the row is not cached. For rows that are hardly ever read again."""
        key = self._prefix + key
        if key in self._pending:
            return self._pending[key]
        value = self._deferred.rows.get(key, self._appended.get(key))
        return self._read(key) if value is None else value

    def put(self, key: bytes, value: bytes) -> None:
        key = self._prefix + key
        if len(value) >= self._large_bytes:
            self._large.append(key)
        self._write_later(key, value)

    def delete(self, key: bytes) -> None:
        self._write_later(self._prefix + key, None)

    def append(self, key: bytes, value: bytes) -> None:
        """Put a row whose key never existed and was never read. Faster than `put`, above all with ascending keys."""
        key = self._prefix + key
        if len(value) >= self._large_bytes:
            self._large.append(key)
        self._appended[key] = value

    def append_with_copy(self, key: bytes, copy: bytes, value: bytes) -> None:
        """Append an original row, and put its copy. The copy is deferred if it replaces a small, cached row."""
        self.append(key, value)
        if len(value) >= self._large_bytes or not self._defer(self._prefix + copy, value, key):
            self.put(copy, value)

    def _defer(self, key: bytes, value: bytes, original: bytes) -> bool:
        """Defer this copy if possible. Returns False if it must be written with the next commit."""
        deferred = self._deferred
        if deferred.replace(key, value):
            return True
        before = self._hot.get(key)
        if before is None or key in self._pending:  # The store may lack this key, but `count` reads only the store.
            return False
        if len(before) >= self._large_bytes:  # The store has a reference, whose original row may be deleted soon.
            return False
        if self._allows_deferral is None or deferred.is_writing() or not self._allows_deferral():
            return False
        del self._hot[key]
        self._hot_size -= len(key) + len(before) + ROW_OVERHEAD_BYTES
        self._warm.pop(key, None)
        deferred.add(key, value, original)
        return True

    def _restore_deferred(self, find_copy: FindCopy) -> None:
        """Find the copies that may have been deferred at the last commit."""
        assert self._copies is not None, "only a table with copies defers them"
        first = self._stored_first = self.peek(FIRST_ORIGINAL)
        if first is None:
            return
        newest: Batch = {}
        for _, row in self.scan(first, successor(self._copies[1])):
            key, has_replaced = find_copy(row)
            newest[key] = row if has_replaced and len(row) < self._large_bytes else None
        for key, copy in newest.items():
            if copy is not None:
                self._deferred.add(self._prefix + key, copy, first)
        self._deferred.begin_writing()

    def _write_later(self, key: bytes, value: bytes | None) -> None:
        self._pending[key] = value
        self._deferred.discard(key)
        before = self._hot.get(key, _NOT_CACHED)
        if before is not _NOT_CACHED:
            self._remember(key, value, before)
        elif key in self._warm:
            del self._warm[key]

    def _remember(self, key: bytes, value: bytes | None, before: bytes | None) -> None:
        """Cache a row. `before`: its cached value in `_hot`, or `_NOT_CACHED`."""
        if before is _NOT_CACHED:
            self._hot_size += len(key) + ROW_OVERHEAD_BYTES
        elif before is not None:
            self._hot_size -= len(before)
        self._hot_size += 0 if value is None else len(value)
        self._hot[key] = value
        if 2 * self._hot_size > self._cache_size:
            self._warm, self._hot, self._hot_size = self._hot, {}, 0

    def scan(self, start: bytes, stop: bytes | None, reverse: bool = False) -> Iterator[Pair]:
        """The rows with start ≤ key < stop, in byte order. `stop` None: up to the end.

        The rows are those at the time of the call, regardless of later writes.
        """
        first = self._prefix + start
        last = successor(self._prefix) if stop is None else self._prefix + stop
        rows = self._items(first, last, reverse)
        if self._deferred.rows and self._may_have_copies(start, stop):
            rows = _with_newer(rows, self._deferred.snapshot())
        pending = self._pending_between(first, last)
        if pending:
            if reverse:
                pending.reverse()
            rows = _merge(rows, pending, reverse)
        return without_prefix(len(self._prefix), rows)

    def _may_have_copies(self, start: bytes, stop: bytes | None) -> bool:
        """True if this range may contain keys of copies."""
        copies = self._copies
        return copies is not None and start < successor(copies[0]) and (stop is None or copies[0] < stop)

    def pending_rows(self) -> int:
        """Number of rows that the next `commit` writes."""
        return len(self._pending) + len(self._appended)

    def count(self, start: bytes, stop: bytes, most: int) -> tuple[int, bytes]:
        """Count the rows with start ≤ key < end, and return their number and this end. Much faster than `scan`.

        The end is `stop`, or an earlier key if the store has more than `most` rows before `stop`.
        """
        first, last = self._prefix + start, self._prefix + stop
        keys = self._keys(first, last, most + 1)
        if len(keys) > most:
            last = keys.pop()
        count, pending = len(keys), self._pending_between(first, last)
        if pending:
            stored = set(keys)
            for key, value in pending:
                count += (value is not None) - (key in stored)
        return count, last[len(self._prefix) :]

    def commit(self) -> None:
        """Apply the pending writes atomically. If the writing of deferred copies has begun, write some of them."""
        deferred = self._deferred
        for key, row in deferred.take():
            self._pending[key] = row
            self._remember(key, row, _NOT_CACHED)
        first = deferred.first_original if deferred.rows else None
        if first != self._stored_first:
            self._pending[self._prefix + FIRST_ORIGINAL] = self._stored_first = first
        if self._pending or self._appended:
            if self._large:
                self._replace_copies()
            self._write(self._pending, self._appended)
            self._pending, self._sorted, self._appended = {}, [], {}

    def commit_all(self) -> None:
        """Apply the pending writes atomically, and write all deferred copies."""
        self.begin_writing_deferred()
        self.commit()
        while self.is_writing_deferred():
            self.commit()

    def begin_writing_deferred(self) -> None:
        """Let the next commits write the copies that are deferred now."""
        self._deferred.begin_writing()

    def is_writing_deferred(self) -> bool:
        """True if deferred copies wait for the next commits."""
        return self._deferred.is_writing()

    def _replace_copies(self) -> None:
        """Replace large pending copies with references to their original rows."""
        assert self._copies is not None, "only a table with copies notes large rows"
        large, self._large = self._large, []
        copy, original = (self._prefix + start for start in self._copies)
        pending, appended = self._pending, self._appended
        originals: dict[int, bytes] = {}
        for key in large:
            row = pending[key] if key in pending else appended[key]
            if key.startswith(original) and row is not None:
                originals[id(row)] = key
        for key in large:
            if key.startswith(copy) and (found := originals.get(id(pending[key]))) is not None:
                pending[key] = self._reference(found) or pending[key]

    def _pending_between(self, first: bytes, last: bytes) -> list[tuple[bytes, bytes | None]]:
        pending, order = self._pending, self._sorted
        for key, value in self._appended.items():
            pending.setdefault(key, value)
        self._appended = {}
        if len(order) < len(pending):
            added = list(islice(pending, len(order), None))  # A dict keeps the order of insertion.
            if len(added) * 32 < len(order):
                for key in added:
                    insort(order, key)
            else:
                order += added
                order.sort()
        return [(key, pending[key]) for key in order[bisect_left(order, first) : bisect_left(order, last)]]


class MemoryStore:
    """The store in memory, for the simulator. `crash` reverts it to the last completed flush.

    `post` decides how long a flush takes. Reads and writes can continue meanwhile.
    """

    def __init__(self, post: Post) -> None:
        self._post: Final = post
        self._values: dict[bytes, bytes] = {}
        self._keys: list[bytes] = []
        # The values that were overwritten since the last completed flush, and since the start of each flush in flight.
        self._undo: list[Batch] = [{}]
        self._begun = 0  # Number of the last flush that began.
        self._ended = 0  # Number of the last flush that was completed.
        self._lost = 0  # Number of the last flush that a crash interrupted.
        self.min_referred_bytes: Final = 200  # Simulations then have both references and deferred copies.

    def table(
        self, prefix: bytes, cache_size: int = 0, copies: Copies | None = None, find_copy: FindCopy | None = None
    ) -> Table:
        return Table(self, prefix, cache_size, copies, find_copy)

    def use_newest_format(self) -> None:
        """Do nothing, because this store always has references and deferred copies, and has no files."""

    def allows_deferral(self) -> bool:
        return True

    def reference(self, key: bytes) -> bytes | None:
        return _MEMORY_MARK + key

    def flush(self, done: Flushed) -> None:
        self._undo.append({})
        self._begun += 1
        self._post(partial(self._flushed, done, self._begun))

    def pin(self, prefix: bytes) -> Pinned:
        return _MemoryPinned(prefix, list(self.items(prefix, successor(prefix), False)))

    def drop(self, prefix: bytes) -> None:
        self.write({key: None for key, _ in self.items(prefix, successor(prefix), False)}, {})

    def live_size(self, prefix: bytes) -> int:
        return sum(len(key) + len(value) for key, value in self.items(prefix, successor(prefix), False))

    def stalled(self) -> bool:
        return False

    def compact(self, done: Compacted) -> None:
        self._post(partial(done, None))

    def close(self) -> None:
        self.crash()

    def crash(self) -> None:
        """Revert to the last completed flush, and drop the flushes in flight."""
        self._ended = self._lost = self._begun
        undo, self._undo = self._undo, [{}]
        for before in reversed(undo):
            self._apply(before)

    def copy(self) -> MemoryStore:
        """A copy with the same rows, all flushed, and without flushes in flight."""
        other = MemoryStore(self._post)
        other._values, other._keys = dict(self._values), list(self._keys)
        return other

    def read(self, key: bytes) -> bytes | None:
        value = self._values.get(key)
        return None if value is None else self._resolve(value)

    def _resolve(self, value: bytes) -> bytes:
        return self._values[value[MARK_BYTES:]] if value.startswith(_MEMORY_MARK) else value

    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        values, keys = self._values, self._keys
        found = [(key, self._resolve(values[key])) for key in keys[bisect_left(keys, start) : bisect_left(keys, stop)]]
        return reversed(found) if reverse else iter(found)

    def keys(self, start: bytes, stop: bytes, most: int) -> list[bytes]:
        first = bisect_left(self._keys, start)
        return self._keys[first : min(first + most, bisect_left(self._keys, stop))]

    def write(self, batch: Batch, appended: Batch) -> None:
        batch = appended | batch
        undo = self._undo[-1]
        for key in batch:
            if key not in undo:
                undo[key] = self._values.get(key)
        self._apply(batch)

    def _apply(self, batch: Batch) -> None:
        values, keys = self._values, self._keys
        for key, value in batch.items():
            if value is not None:
                if key not in values:
                    insort(keys, key)
                values[key] = value
            elif key in values:
                del values[key]
                del keys[bisect_left(keys, key)]

    def _flushed(self, done: Flushed, number: int) -> None:
        if number > self._ended:
            del self._undo[: number - self._ended]
            self._ended = number
        if number > self._lost:
            done(None)


class _MemoryPinned:
    def __init__(self, prefix: bytes, rows: list[Pair]) -> None:
        self._prefix: Final = prefix
        self._rows = rows

    def scan(self, start: bytes, stop: bytes | None) -> Iterator[Pair]:
        rows, prefix = self._rows, self._prefix
        first = bisect_left(rows, (prefix + start,))
        last = len(rows) if stop is None else bisect_left(rows, (prefix + stop,))
        return without_prefix(len(prefix), iter(rows[first:last]))

    def release(self) -> None:
        self._rows = []


def _with_newer(rows: Iterator[Pair], newer: dict[bytes, bytes]) -> Iterator[Pair]:
    """These rows, with the newer value of each key that has one."""
    for key, value in rows:
        yield key, newer.get(key, value)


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


def without_prefix(length: int, rows: Iterator[Pair]) -> Iterator[Pair]:
    """These rows, without the first `length` bytes of their keys."""
    for key, value in rows:
        yield key[length:], value


def successor(prefix: bytes) -> bytes:
    """The first key after all keys that begin with `prefix`."""
    assert prefix and prefix[0] < 0xFF, f"prefix {prefix!r}: must not be empty, nor begin with 0xff"
    shortened = prefix.rstrip(b"\xff")
    return shortened[:-1] + bytes([shortened[-1] + 1])
