"""Rebuilds the keys of one group from the readable rows of a damaged store.

A key is stored twice, in different files: as its last change in the history, and as its current row. So:

- If the history is whole, it gives all keys.
- Otherwise the current rows tell which keys exist, and which change is the last. Only those keys are lost whose value
  was in the history alone (`database.rows`), or whose current row is in a hole, too.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final, TypeVar

import msgspec

from ostraka.backup.recovery.salvage.losses import Losses
from ostraka.database import layout, lease, mvcc
from ostraka.database.commands import Deletion
from ostraka.database.deletions.steps import MIN_ROWS
from ostraka.database.deletions.view import hidden_by
from ostraka.database.digest import scan_in_slices
from ostraka.database.rows.deferred import FIRST_ORIGINAL
from ostraka.database.rows.indexed import INDEX_SETTINGS
from ostraka.sharding.commands import KeyRange
from ostraka.storage.index.key_index import INDEX_LOG, KeyIndex, decode_settings
from ostraka.storage.salvage.readable_rows import ReadableRows
from ostraka.storage.table.backing import (
    COMMON_FAMILY,
    HISTORY_FAMILY,
    INDEX_LOG_FAMILY,
    MARK_BYTES,
    Pair,
    successor,
    without_prefix,
)
from ostraka.storage.table.table import Table

Item = TypeVar("Item")

KEY_ROWS: Final = (
    (INDEX_SETTINGS, successor(INDEX_LOG)),
    (layout.CURRENT, layout.end(layout.DELETION_COPIES)),
    layout.span(layout.HISTORY),
    layout.span(layout.LEASE_KEYS),
)
"""The ranges of rows that `RebuiltKeys` writes, or leaves out."""

_FIRST_CHANGE: Final[bytes] = layout.HISTORY + mvcc.encode_change_id(2, 0)


class RebuiltKeys:
    """Writes the keys and their history to a new table. All methods raise StorageError, OSError."""

    def __init__(self, rows: ReadableRows, prefix: bytes, table: Table, scratch: Table, losses: Losses) -> None:
        """`prefix`: that of the group's rows. `scratch`: an empty table."""
        self._rows: Final = rows
        self._prefix: Final = prefix
        self._table: Final = table
        self._existing: Final = scratch  # The keys that have a readable current row.
        self._losses: Final = losses
        self._current_holes = self._holes(COMMON_FAMILY, layout.CURRENT, layout.CURRENT_END)
        # The history is whole from this row on.
        self._whole_from = max([stop for _, stop in self._history_holes()], default=b"")

    def write(self, is_guess: bool) -> None:
        """`is_guess`: there may be unknown holes anywhere."""
        if is_guess:
            self._current_holes = [(layout.CURRENT, layout.CURRENT_END)]
            self._whole_from = layout.HISTORY_END
        for key, row in self._committing(self._stored(layout.HISTORY, layout.HISTORY_END)):
            self._table.put(key, row)
        for _ in self._committing(mvcc.rebuild_indexes(self._table)):
            pass
        if self._whole_from:
            self._losses.keys += [KeyRange(start[1:], stop[1:]) for start, stop in self._current_holes]
            self._add_current_rows()
            self._remove_deleted_keys()

    def finish_deletions(self) -> None:
        """Remove the hidden keys of the default group's large deletions (`database.deletions`), without events."""
        if self._holes(COMMON_FAMILY, *layout.span(layout.DELETIONS)):
            self._doubt_unfinished_deletions()
        # An uncovered row of a finished deletion does no harm: it hides only keys that were deleted.
        stored = self._stored(*layout.span(layout.DELETIONS))
        if deletions := [msgspec.msgpack.decode(row, type=Deletion) for _, row in stored]:
            self._whole_from = layout.HISTORY_END
            for name, _ in self._table.scan(*layout.span(layout.DELETIONS)):
                self._table.delete(name)
            for key, row in self._current_rows():
                if hidden_by(deletions, key, row):
                    self._remove(key, row)

    def remove_broken_history(self) -> None:
        """Before the last hole, keep only the current versions. A backup would take another one for a key's last."""
        if not self._whole_from:
            return
        self._losses.history = True
        for rows in self._committing(scan_in_slices(self._table, layout.HISTORY, self._whole_from)):
            for name, row in rows:
                key = mvcc.key_of(row)
                if self._table.get(layout.CURRENT + key) != row:
                    self._table.delete(name)
                if self._table.get(layout.DELETED + key) == row:
                    self._table.delete(layout.DELETED + key)

    def _history_holes(self) -> list[tuple[bytes, bytes]]:
        holes = self._holes(HISTORY_FAMILY, layout.HISTORY, layout.HISTORY_END)
        # The oldest changes may be from the time before the history had its own family.
        own = [file for file in self._rows.version if file.family == HISTORY_FAMILY]
        first = next(self._stored(layout.HISTORY, layout.HISTORY_END, HISTORY_FAMILY), (layout.HISTORY_END,))[0]
        if first == _FIRST_CHANGE:
            return holes
        has_old_rows = any(self._stored(layout.HISTORY, first, COMMON_FAMILY))
        for hole in self._rows.holes_in(COMMON_FAMILY, self._prefix + layout.HISTORY, self._prefix + first):
            if has_old_rows or not any(0 < file.newest < hole.file.oldest for file in own):
                holes.append(hole.within(self._prefix, layout.HISTORY, first))
        return holes

    def _add_current_rows(self) -> None:
        """Take each current row that is newer than the readable history of its key."""
        index = self._index()
        for name, row in self._committing(self._stored(layout.CURRENT, layout.CURRENT_END)):
            key = name[1:]
            self._existing.put(key, b"")
            is_reference = row.startswith(self._prefix + layout.HISTORY, MARK_BYTES)
            stored = row[MARK_BYTES + len(self._prefix) :] if is_reference else mvcc.history_key(row)
            current_row, deletion = self._table.get(name), self._table.get(layout.DELETED + key)
            last = current_row or deletion
            newest_key = b"" if last is None else mvcc.history_key(last)
            if stored > newest_key and not is_reference and not mvcc.is_stub(row):
                sub = int.from_bytes(stored[-4:], "big")
                mvcc.append_after(self._table, current_row, deletion, mvcc.decode_pair(row), sub)
                newest_key = stored
            summary = None if index is None else index.get(key)
            if newest_key < max(stored, b"" if summary is None else mvcc.history_key(summary)):
                self._losses.doubt_key(key)

    def _index(self) -> KeyIndex | None:
        """The index, which knows the current rows that are outdated. If that knowledge is lost, any may be."""
        settings = self._rows.read(self._prefix + INDEX_SETTINGS)
        log = INDEX_LOG, successor(INDEX_LOG)
        is_lost = self._holes(INDEX_LOG_FAMILY, *log) or (settings is None and any(self._stored(*log)))
        if is_lost or self._rows.read(self._prefix + FIRST_ORIGINAL):
            self._losses.doubt_all_keys()
        elif settings is not None:
            records = without_prefix(len(INDEX_LOG), self._stored(*log))
            return KeyIndex(*decode_settings(settings), ((int.from_bytes(number), row) for number, row in records))
        return None

    def _remove_deleted_keys(self) -> None:
        """Remove the keys without a current row: their deletions were in a hole of the history."""
        for key, row in self._current_rows():
            is_in_hole = any(start <= layout.CURRENT + key < stop for start, stop in self._current_holes)
            if not is_in_hole and self._existing.get(key) is None:
                self._remove(key, row)

    def _doubt_unfinished_deletions(self) -> None:
        """The lost row of a large deletion would bring its hidden keys back. They follow those that it has removed."""
        removed: Counter[int] = Counter()
        first: dict[int, bytes] = {}
        for _, row in self._table.scan(layout.HISTORY, layout.HISTORY_END):
            if not mvcc.version_of(row):
                revision, key = mvcc.revision_of(row), mvcc.key_of(row)
                removed[revision] += mvcc.row_cost(self._table.get(layout.HISTORY + mvcc.linked_change(row)) or b"")
                first.setdefault(revision, key)
        self._losses.keys += [KeyRange(first[revision], b"") for revision in first if removed[revision] >= MIN_ROWS]

    def _remove(self, key: bytes, row: bytes) -> None:
        self._table.delete(layout.CURRENT + key)
        lease.move_key(self._table, key, mvcc.decode_pair(row).lease, 0)

    def _current_rows(self) -> Iterator[Pair]:
        """The keys in the new table, with their rows."""
        for rows in self._committing(scan_in_slices(self._table, layout.CURRENT, layout.CURRENT_END)):
            yield from without_prefix(1, iter(rows))

    def _stored(self, start: bytes, stop: bytes, family: str = "") -> Iterator[Pair]:
        return self._rows.table(self._prefix, family).scan(start, stop)

    def _holes(self, family: str, start: bytes, stop: bytes) -> list[tuple[bytes, bytes]]:
        """The parts of the holes between two of the group's rows."""
        holes = self._rows.holes_in(family, self._prefix + start, self._prefix + stop)
        return [hole.within(self._prefix, start, stop) for hole in holes]

    def _committing(self, items: Iterator[Item]) -> Iterator[Item]:
        """These items. Between them, the writes so far leave the memory."""
        for item in items:
            yield item
            for table in (self._table, self._existing):
                if table.is_full():
                    table.commit()
        self._table.commit()
        self._existing.commit()
