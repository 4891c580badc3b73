"""A store in memory, for the simulator. In a crash, it loses the same data as RocksDB: see `storage.table.table`."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Final, TypeVar

from ostraka.errors import Corruption
from ostraka.storage.disk import Post
from ostraka.storage.index.key_index import encode_settings
from ostraka.storage.table.backing import MARK_BYTES, Batch, Pair, Pinned, View, successor
from ostraka.storage.table.table import Compacted, Flushed, HeldSpace, Prefetcher, Table

UNLIMITED: Final = 1 << 62  # A number of misses that no table reaches.
_MEMORY_MARK: Final = b"\xc1 reference to: "  # Not random: simulated clients never write it.

Row = TypeVar("Row")


def _reported(rows: Iterator[Row], report: Callable[[], None]) -> Iterator[Row]:
    for row in rows:
        report()
        yield row


class MemoryStore:
    """The store in memory, for the simulator. `crash` reverts it to the last completed flush.

    `post` decides how long a flush takes. Reads and writes can continue meanwhile.
    """

    fallback: Final = ""

    def __init__(self, post: Post, misses_before_index: int = UNLIMITED) -> None:
        self.misses_before_index: Final = misses_before_index
        self.prefetcher: Prefetcher | None = None
        self.on_row: Callable[[], None] | None = None  # Called for each row that a scan reads, to let time pass.
        self._post: Final = post
        self._values: dict[bytes, bytes] = {}
        self._keys: list[bytes] = []
        self._sizes: Final[dict[bytes, int]] = {}  # The results of `live_size` since the last write, by prefix.
        # The values that were overwritten since the last completed flush, and since the start of each flush in flight.
        self._undo: list[Batch] = [{}]
        self._begun = 0  # Number of the last flush that began.
        self._ended = 0  # Number of the last flush that was completed.
        self._lost = 0  # Number of the last flush that a crash interrupted.
        self.min_referred_bytes: Final = 200
        self.large_row_bytes: Final = 200  # Simulations then have both large and small rows.
        self._allows_stubs = False

    def table(self, prefix: bytes, cache_size: int = 0) -> Table:
        return Table(self, prefix, cache_size)

    def use_newest_format(self, with_stubs: bool = True) -> None:
        self._allows_stubs = self._allows_stubs or with_stubs  # This store always has the other features.

    def allows_stubs(self) -> bool:
        return self._allows_stubs

    def new_index_settings(self) -> bytes | None:
        return encode_settings(b"", 2)  # No random salt, so that simulations can be repeated.

    def has_spare_space(self) -> bool:
        return True

    def draining_cache(self) -> AbstractContextManager[None]:
        return nullcontext()

    def reference(self, key: bytes) -> bytes | None:
        return _MEMORY_MARK + key

    def flush(self, done: Flushed) -> None:
        self._undo.append({})
        self._begun += 1
        self._post(partial(self._flushed, done, self._begun))

    def pin(self, prefix: bytes) -> Pinned:
        return Pinned(self.view(), prefix)

    def view(self) -> View:
        return self.copy()

    def drop(self, prefix: bytes) -> None:
        self.write({key: None for key, _ in self.items(prefix, successor(prefix), False)})

    def live_size(self, prefix: bytes) -> int:
        if prefix not in self._sizes or self.on_row is not None:
            rows = self.items(prefix, successor(prefix), False)
            self._sizes[prefix] = sum(len(key) + len(value) for key, value in rows)
        return self._sizes[prefix]

    def uncompressed_size(self, live_size: Callable[[], int]) -> int:
        return live_size()

    def unflushed_size(self) -> int:
        return 0  # `live_size` includes them.

    def replay_size(self) -> int:
        return 0  # It needs no disk space.

    def stalled(self) -> bool:
        return False

    def backlog(self) -> int:
        return 0

    def held_space(self) -> HeldSpace:
        return HeldSpace()

    def free_held_space(self, is_full: bool) -> None:
        pass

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
        other = MemoryStore(self._post, self.misses_before_index)
        other._values, other._keys = dict(self._values), list(self._keys)
        other.on_row = self.on_row
        return other

    def durable_copy(self, post: Post | None = None) -> MemoryStore:
        """A copy with the rows that would survive a crash now. `post`: for its flushes; None: as for this store."""
        other = MemoryStore(post or self._post, self.misses_before_index)
        other._values, other._keys, other._undo = dict(self._values), list(self._keys), self._undo
        other.crash()
        return other

    def read(self, key: bytes) -> bytes | None:
        value = self._values.get(key)
        return None if value is None else self._resolve(value)

    def original(self, key: bytes) -> bytes:
        if key not in self._values:
            raise Corruption(f"the row {key!r} is missing, though another one refers to it")
        return self._values[key]

    def _resolve(self, value: bytes) -> bytes:
        return self._values[value[MARK_BYTES:]] if value.startswith(_MEMORY_MARK) else value

    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]:
        values, keys = self._values, self._keys
        pairs = [(key, self._resolve(values[key])) for key in keys[bisect_left(keys, start) : bisect_left(keys, stop)]]
        rows: Iterator[Pair] = reversed(pairs) if reverse else iter(pairs)
        return rows if self.on_row is None else _reported(rows, self.on_row)

    def keys(self, start: bytes, stop: bytes, most: int) -> Iterator[bytes]:
        first = bisect_left(self._keys, start)
        keys = iter(self._keys[first : min(first + most, bisect_left(self._keys, stop))])
        return keys if self.on_row is None else _reported(keys, self.on_row)

    def write(self, batch: Batch) -> None:
        undo = self._undo[-1]
        for key in batch:
            if key not in undo:
                undo[key] = self._values.get(key)
        self._apply(batch)

    def _apply(self, batch: Batch) -> None:
        self._sizes.clear()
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
