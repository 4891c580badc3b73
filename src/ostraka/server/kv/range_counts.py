"""The counts of ranges in the default keyspace: `database.key_counts`, kept up to date with the applied entries."""

from __future__ import annotations

from typing import Final

from ostraka.database.commands import ListDeletions, Range, ReadStatus
from ostraka.database.key_counts import KeyCounts
from ostraka.database.mvcc import OPEN_END
from ostraka.model.machine import Outcome
from ostraka.model.requests import Entry
from ostraka.node.group import Group


class RangeCounts:
    """The known counts of one member. Writes cost nothing more until a range is counted."""

    def __init__(self, group: Group) -> None:
        self._group: Final = group
        self._counts = KeyCounts()

    def has_hidden_keys(self, query: Range) -> bool:
        """True if the counts of this range must not be used, since they may include keys of a large deletion."""
        stop = None if query.range_end == OPEN_END else query.range_end
        return any(each.overlaps(query.key, stop) for each in self._group.query(ListDeletions()))

    def count(self, key: bytes, range_end: bytes, revision: int, newest: int) -> tuple[int, bytes]:
        """See `KeyCounts.count`."""
        if self._applied not in self._group.observers:
            self._group.observers.append(self._applied)
            self._group.on_installed.append(self._forget)
        return self._counts.count(self._group.table, key, range_end, revision, newest)

    def _applied(self, entry: Entry, outcome: Outcome) -> None:
        self._counts.note_changes(outcome.changes)
        if outcome.removed_keys:
            # Their deletion has an earlier revision, but their blocks were not counted while they were hidden.
            revision = self._group.query(ReadStatus()).revision
            for key in outcome.removed_keys:
                self._counts.note(key, revision, -1)

    def _forget(self) -> None:
        self._counts = KeyCounts()
