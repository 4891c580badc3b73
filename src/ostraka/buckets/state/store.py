"""The rows of a replica, in the member's table. Changes reach the table only after their record is durable.

Until then they are kept in memory, where reads see them. So the table is never ahead of the log, and a record can be
replayed on it.

Newer versions may only add fields at the end of the values' types, with defaults. `tests/buckets/test_formats.py` has
the exact bytes, and `replica_layout` the keys.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Final

import msgspec

from ostraka.buckets.placement import position_of
from ostraka.buckets.records import AnyRecord, Rows
from ostraka.buckets.state.formats import Numbers
from ostraka.buckets.state.replica_layout import NUMBERS, ROW
from ostraka.model.ids import Count, SaveToken
from ostraka.model.machine import Table, TableView

MAX_KEY_BYTES: Final = 1 << 10
"""The maximum size of a key in the lists of recent writes and changes. Anti-entropy finds longer keys without them."""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode_numbers: Final = msgspec.msgpack.Decoder(Numbers).decode


@lru_cache(maxsize=16)  # Each request needs it several times.
def row_key(bucket: Count, key: bytes) -> bytes:
    """The table's key for the row of a bucket's key."""
    return ROW + bucket.to_bytes(4, "big") + position_of(key) + key


def key_in(row: bytes) -> bytes:
    """The key whose row is stored there."""
    return row[13:]


def span(bucket: Count, bits: int, prefix: int) -> tuple[bytes, bytes]:
    """The rows whose positions begin with these bits: the first row key, and the first one after them."""
    start = ROW + bucket.to_bytes(4, "big")
    first, end = prefix << (64 - bits), (prefix + 1) << (64 - bits)
    return start + first.to_bytes(8, "big"), start + (end.to_bytes(8, "big") if end < 1 << 64 else b"\xff" * 9)


def last_record(table: TableView) -> Count:
    """The number of the last record whose rows are in this table."""
    stored = table.get(NUMBERS)
    return 0 if stored is None else _decode_numbers(stored).record


class Store:
    """A table whose changes are first saved in the log."""

    def __init__(self, table: Table, records: Sequence[AnyRecord]) -> None:
        self._table: Final = table
        self._changed: dict[bytes, bytes | None] = {}  # Changes of this turn.
        self._unsaved: dict[bytes, tuple[SaveToken, bytes | None]] = {}  # Changes of earlier turns.
        self._in_order: list[bytes] | None = None  # The sorted keys of both; None: must be sorted again.
        self._saves: Final[deque[tuple[SaveToken, Rows]]] = deque()
        for record in records:
            self._write(record)
        stored = table.get(NUMBERS)
        self.numbers: Final = Numbers() if stored is None else _decode_numbers(stored)
        self.written: Count = self.numbers.record  # The last record whose rows are in the table.

    def get(self, key: bytes) -> bytes | None:
        if key in self._changed:
            return self._changed[key]
        if key in self._unsaved:
            return self._unsaved[key][1]
        return self._table.get(key)

    @property
    def has_changed(self) -> bool:
        """True if this turn has changed a row."""
        return bool(self._changed)

    def put(self, key: bytes, value: bytes | None) -> None:
        """Change a row. None deletes it."""
        if self._in_order is not None and self.is_saved(key):
            insort(self._in_order, key)
        self._changed[key] = value

    def is_saved(self, key: bytes) -> bool:
        """True if the row, as `get` returns it, is durable."""
        return key not in self._changed and key not in self._unsaved

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The rows with start ≤ key < stop, in order. No row may be changed meanwhile."""
        if self._in_order is None:
            self._in_order = sorted(self._changed.keys() | self._unsaved.keys())
        first, end = bisect_left(self._in_order, start), bisect_left(self._in_order, stop)
        unsaved = deque(self._in_order[first:end])
        for key, value in self._table.scan(start, stop):
            while unsaved and unsaved[0] < key:
                if (new := self.get(stored_key := unsaved.popleft())) is not None:
                    yield stored_key, new
            if self.is_saved(key):
                yield key, value
        for stored_key in unsaved:
            if (new := self.get(stored_key)) is not None:
                yield stored_key, new

    def save_numbers(self) -> None:
        """Save the numbers in this turn, even if no row changes."""
        self.put(NUMBERS, b"")  # `take_record` fills it in.

    def take_record(self, token: SaveToken) -> Rows | None:
        """The record of this turn's changes, which the save with this token makes durable; None: there are none."""
        if not self._changed:
            return None
        self.numbers.record += 1
        self.put(NUMBERS, _encode(self.numbers))
        record = Rows(self.numbers.record, tuple(self._changed.items()))
        self._saves.append((token, record))
        for key, value in self._changed.items():
            self._unsaved[key] = token, value
        self._changed = {}
        return record

    def saved(self, token: SaveToken) -> None:
        """Write all changes to the table that are durable with this save."""
        self._in_order = None
        while self._saves and self._saves[0][0] <= token:
            save, record = self._saves.popleft()
            self._write(record)
            for key, _ in record.rows:
                if self._unsaved[key][0] == save:
                    del self._unsaved[key]

    def _write(self, record: Rows) -> None:
        for key, value in record.rows:
            if value is None:
                self._table.delete(key)
            else:
                self._table.put(key, value)
        self.written = record.number
