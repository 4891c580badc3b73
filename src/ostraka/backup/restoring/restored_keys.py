"""Writes the bucket `key` of a backup to an empty table. It is nearly all the work of a restore.

A restore that keeps no history needs only the last change of each key. So it reads ahead, and skips the others. But
members restore alone, maybe with different releases, and must get the same rows. So the header of a key's row still
counts the skipped changes, and links to them.

Evidence: tests/backup/test_restored_keys.py compares the rows with those of a restore that skips nothing.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import repeat
from typing import Final

from ostraka.backup.etcd_file.bbolt import BboltFile, Row
from ostraka.backup.etcd_file.key_rows import read_pair, replaced_share, sub_revision
from ostraka.database import layout, lease, mvcc
from ostraka.database.commands import KeyValue
from ostraka.database.seen_keys import SeenKeys
from ostraka.database.stored_pairs import stored_lease
from ostraka.model.machine import Table

FILE_BYTES_PER_BIT: Final = 4
"""The size of `SeenKeys`, relative to the file. Even the smallest rows then have a dozen bits."""

MAX_BITS: Final = 1 << 29

MIN_REPLACED_SHARE = 0.1
"""The share of replaced rows from which it pays to read the file twice."""

MAX_WINDOW_BYTES = 128 << 20
"""Maximum memory for the changes that were read ahead: about half a million short keys."""

_KEY_BYTES: Final = 200  # The memory of a key in the window, besides its name.
_ROW_BYTES: Final = 8


class RestoredKeys:
    """The keys of a table that is being restored."""

    def __init__(self, table: Table, file: BboltFile, keeps_history: bool) -> None:
        """`keeps_history`: if false, the rows are as after a compaction above all changes."""
        self.revision = 1  # That of the last change.
        self.count = 0  # The number of existing keys.
        self._table: Final = table
        self._without_values: Final = mvcc.without_values(table)
        self._file: Final = file
        self._keeps_history: Final = keeps_history
        self._seen: Final = SeenKeys(min(file.size // FILE_BYTES_PER_BIT, MAX_BITS))
        # For each row: None to skip it, or else its header if that is known.
        self._headers: Iterator[bytes | None] = repeat(b"")
        if not keeps_history and replaced_share(file) >= MIN_REPLACED_SHARE:
            self._headers = self._last_headers(file.rows(b"key"))

    def write(self, rows: Iterator[Row], max_rows: int, max_bytes: int) -> int:
        """Write the bucket's next rows, up to one of the limits. Returns their number. Raises Corruption."""
        count = size = 0
        for name, value in rows:
            header = next(self._headers)
            if header is not None:
                pair = read_pair(self._file, name, value)
                self.revision = pair.mod_revision
                if pair.key:
                    self._append(pair, sub_revision(name), header)
                size += len(value)
            count += 1
            if count == max_rows or size > max_bytes:
                break
        return count

    def _last_headers(self, rows: Iterator[Row]) -> Iterator[bytes | None]:
        # A window is read only after the rows of the one before were written, since its headers link to them.
        while window := self._read_ahead(rows):
            yield from window

    def _read_ahead(self, rows: Iterator[Row]) -> list[bytes | None]:
        """The headers of the next rows. None: a later one of these rows has the same key. Empty: a deletion."""
        headers: list[bytes | None] = []
        positions: dict[bytes, int] = {}
        size = 0
        for name, value in rows:
            pair = read_pair(self._file, name, value)
            position = positions.get(pair.key)
            if position is None:
                is_stored = self._seen.may_have(pair.key)
                previous = self._without_values.get(layout.CURRENT + pair.key) if is_stored else None
                size += _KEY_BYTES + len(pair.key)
            else:
                previous = headers[position] or None
                headers[position] = None
            positions[pair.key] = len(headers)
            headers.append(mvcc.restored_header(previous, pair, sub_revision(name)) if pair.version else b"")
            size += _ROW_BYTES
            if size > MAX_WINDOW_BYTES:
                break
        return headers

    def _append(self, pair: KeyValue, sub: int, header: bytes) -> None:
        table, key = self._table, pair.key
        current_row = deletion = None
        if self._seen.add(key):
            current_row = self._without_values.get(layout.CURRENT + key)
            if current_row is None and self._keeps_history:
                deletion = table.get(layout.DELETED + key)
        owner = 0 if current_row is None else stored_lease(current_row, mvcc.pair_offset(current_row))
        if owner != pair.lease:
            lease.move_key(table, key, owner, pair.lease)
        if current_row is not None:
            self.count -= 1
            table.delete(layout.CURRENT + key)
            if not self._keeps_history:
                table.delete(mvcc.history_key(current_row))
        elif deletion is not None:
            table.delete(layout.DELETED + key)
        exists = pair.version != 0
        self.count += exists
        if exists or self._keeps_history:
            row = mvcc.row_of(header or mvcc.restored_header(current_row or deletion, pair, sub), pair)
            table.put(mvcc.history_key(row), row)
            table.put((layout.CURRENT if exists else layout.DELETED) + key, row)
