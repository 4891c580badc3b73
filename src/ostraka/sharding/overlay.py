"""A table on top of another one. It keeps all writes in memory, and records the keys that were read."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge

from ostraka.model.machine import TableView
from ostraka.sharding.commands import KeyRange


class Overlay:
    """A `model.machine.Table` with the rows of `database.mvcc`, for commands whose changes must not be stored yet."""

    def __init__(self, table: TableView) -> None:
        self.reads: dict[KeyRange, None] = {}  # The keys and ranges that were read, in this order.
        self._table = table
        self._written: dict[bytes, bytes | None] = {}  # None: the row was deleted.

    def get(self, key: bytes) -> bytes | None:
        if key[:1] == b"c":  # A reader of a row `d` has read the row `c` before.
            self.reads[KeyRange(key[1:], key[1:] + b"\0")] = None
        return self._written[key] if key in self._written else self._table.get(key)

    def peek(self, key: bytes) -> bytes | None:
        return self.get(key)

    def summary(self, key: bytes) -> bytes | None:
        return self.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        self._written[key] = value

    def append(self, key: bytes, value: bytes) -> None:
        self.put(key, value)

    def append_with_copy(self, key: bytes, copy: bytes, value: bytes, summary: bytes | None = None) -> None:
        self._written[key] = self._written[copy] = value

    def delete(self, key: bytes) -> None:
        self._written[key] = None

    def scan(self, start: bytes, stop: bytes | None, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        if start[:1] == b"c":
            self.reads[KeyRange(start[1:], b"" if stop is None or stop[:1] != b"c" else stop[1:])] = None
        written = {
            key: row for key, row in self._written.items() if start <= key and (stop is None or key < stop)
        }  # A copy, since the caller may write during the scan.
        ours = sorted([(key, row) for key, row in written.items() if row is not None], reverse=reverse)
        return merge(_without(written, self._table.scan(start, stop, reverse)), ours, reverse=reverse)


def _without(
    written: dict[bytes, bytes | None], stored: Iterator[tuple[bytes, bytes]]
) -> Iterator[tuple[bytes, bytes]]:
    """The stored rows that were not overwritten or deleted."""
    for key, row in stored:
        if key not in written:
            yield key, row
