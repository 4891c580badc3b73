"""The interface between a table and its store, and snapshots of rows."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Final, Protocol

Pair = tuple[bytes, bytes]
Batch = dict[bytes, bytes | None]
"""Values to write by key; None deletes."""

PREFIX_BYTES: Final = 13
"""Length of the prefix of a group's keys: see `node.basics.state_location`."""

# The sets of files in which a store may keep rows: see `storage.rocks.families`. SQLite has only the common one.
COMMON_FAMILY: Final = "default"
HISTORY_FAMILY: Final = "history"
INDEX_LOG_FAMILY: Final = "index log"

MARK_BYTES: Final = 16
"""Length in bytes of a store's mark. A reference is this mark and the key of another row, which reads return instead.
The mark is random, so no client can write a value that looks like a reference."""


class View(Protocol):
    """The rows of a store at one moment. Keys include the prefix."""

    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]: ...
    def original(self, key: bytes) -> bytes:
        """The original row of a copy. Raises Corruption if it is missing."""


class StoredRows(Protocol):
    """The rows of a table, without its pending writes. Keys include the prefix."""

    def read(self, key: bytes) -> bytes | None: ...
    def items(self, start: bytes, stop: bytes, reverse: bool) -> Iterator[Pair]: ...
    def keys(self, start: bytes, stop: bytes, most: int) -> Iterator[bytes]:
        """The first keys with start ≤ key < stop, up to the limit `most`. Much faster than `items`."""

    def write(self, batch: Batch) -> None:
        """Write the batch atomically. It may be changed."""


class Backing(StoredRows, Protocol):
    """The store's interface for the strategies of `database.rows`."""

    @property
    def min_referred_bytes(self) -> int:
        """Minimum size in bytes of a row whose copy is stored as a reference, while stubs are not allowed."""

    @property
    def large_row_bytes(self) -> int:
        """Minimum size in bytes of a row whose copy is stored as a stub, and is not indexed."""

    def allows_stubs(self) -> bool:
        """True if tables may write stubs. A snapshot may bring some earlier."""

    def reference(self, key: bytes) -> bytes | None:
        """The reference to the row with this key; None if references are not allowed yet."""

    def view(self) -> View:
        """A snapshot of the current rows. Later writes don't change it."""

    @property
    def misses_before_index(self) -> int:
        """Number of cache misses after which a table creates an index. Only reads to change a copy count."""

    def new_index_settings(self) -> bytes | None:
        """The settings for a new index; None if an index is not allowed yet."""

    def has_spare_space(self) -> bool:
        """True if the store has enough free space for optional writes."""

    def draining_cache(self) -> AbstractContextManager[None]:
        """A context in which reads evict data from the store's cache, instead of adding to it."""


class Pinned:
    """A snapshot of all keys with one prefix."""

    def __init__(self, view: View, prefix: bytes) -> None:
        self._view: View | None = view
        self._prefix: Final = prefix

    def scan(self, start: bytes, stop: bytes | None, reverse: bool = False) -> Iterator[Pair]:
        assert self._view is not None, "released"
        last = successor(self._prefix) if stop is None else self._prefix + stop
        return without_prefix(len(self._prefix), self._view.items(self._prefix + start, last, reverse))

    def page(self, start: bytes, max_rows: int, max_bytes: int) -> tuple[list[Pair], int, bool]:
        """The rows from this key on, until a limit is reached; their size in bytes; and True if no more follow."""
        rows: list[Pair] = []
        size = 0
        for key, value in self.scan(start, None):
            if size >= max_bytes or len(rows) >= max_rows:
                return rows, size, False
            rows.append((key, value))
            size += len(key) + len(value)
        return rows, size, True

    def release(self) -> None:
        """Release the snapshot, and the disk space that it holds."""
        self._view = None


def without_prefix(length: int, rows: Iterator[Pair]) -> Iterator[Pair]:
    """These rows, without the first `length` bytes of their keys."""
    for key, value in rows:
        yield key[length:], value


def successor(prefix: bytes) -> bytes:
    """The first key after all keys that begin with `prefix`."""
    assert prefix and prefix[0] < 0xFF, f"prefix {prefix!r}: must not be empty, nor begin with 0xff"
    shortened = prefix.rstrip(b"\xff")
    return shortened[:-1] + bytes([shortened[-1] + 1])
