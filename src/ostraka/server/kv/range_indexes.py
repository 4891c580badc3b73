"""The `RangeIndexes` of the default keyspace, kept up to date with the applied entries."""

from __future__ import annotations

from typing import Final

from ostraka.database.commands import DatabaseStatus, ListDeletions, Range, ReadStatus
from ostraka.database.mvcc import OPEN_END, UNREAD
from ostraka.database.ranges.indexes import RangeIndexes
from ostraka.model.machine import Change, Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group


class DefaultIndexes:
    """The indexes of one member, from the first read that needs them."""

    def __init__(self, group: Group) -> None:
        self._group: Final = group
        self._indexes: RangeIndexes | None = None

    def for_range(self, query: Range, status: DatabaseStatus) -> RangeIndexes | None:
        """The indexes. None if they may include keys in this range that a large deletion hides."""
        stop = None if query.range_end == OPEN_END else query.range_end
        if any(each.overlaps(query.key, stop) for each in self._group.query(ListDeletions())):
            return None
        if self._applied not in self._group.observers:
            self._group.observers.append(self._applied)
            self._group.on_installed.append(self._forget)
        self._indexes = self._indexes or RangeIndexes(status.revision)
        self._indexes.note_compaction(status.compact_revision)
        return self._indexes

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        if self._indexes is None:
            return
        self._indexes.note_changes(outcome.changes)
        if outcome.removed_keys:
            # Their deletion has an earlier revision, but the indexes were not used while they were hidden.
            revision = self._group.query(ReadStatus()).revision
            self._indexes.note_changes([Change(revision, key, UNREAD, None) for key in outcome.removed_keys])

    def _forget(self) -> None:
        self._indexes = None
