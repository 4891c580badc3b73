"""The counts of ranges in the default keyspace: `key_counts`, kept up to date with the applied entries."""

from __future__ import annotations

from typing import Final

from ostraka.database.commands import DatabaseStatus, ListDeletions, Range, ReadStatus
from ostraka.database.mvcc import OPEN_END
from ostraka.database.ranges.key_counts import KeyCounts
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group


class RangeCounts:
    """The known counts of one member. Writes cost nothing more until a range is counted."""

    def __init__(self, group: Group) -> None:
        self._group: Final = group
        self._counts: KeyCounts | None = None

    def for_range(self, query: Range, status: DatabaseStatus) -> KeyCounts | None:
        """The counts. None if they must not be used for this range, since they may include keys of a large deletion."""
        stop = None if query.range_end == OPEN_END else query.range_end
        if any(each.overlaps(query.key, stop) for each in self._group.query(ListDeletions())):
            return None
        if self._applied not in self._group.observers:
            self._group.observers.append(self._applied)
            self._group.on_installed.append(self._forget)
        self._counts = self._counts or KeyCounts(status.revision)
        self._counts.note_compaction(status.compact_revision)
        return self._counts

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        if self._counts is None:
            return
        self._counts.note_changes(outcome.changes)
        if outcome.removed_keys:
            # Their deletion has an earlier revision, but their blocks were not counted while they were hidden.
            revision = self._group.query(ReadStatus()).revision
            for key in outcome.removed_keys:
                self._counts.note(key, revision, -1)

    def _forget(self) -> None:
        self._counts = None
