"""Marks: the entries that removals leave in counters and remove-wins sets, for the sake of concurrent writes."""

from __future__ import annotations

from ostraka.buckets.causality import Context, Dot
from ostraka.buckets.contexts import seen
from ostraka.buckets.values import counters
from ostraka.buckets.values.cells import Cell, Entry, EntryPath


def count_marks(cell: Cell) -> int:
    return len([entry for entry in cell.entries if entry[2] is None])


def needless_marks(cell: Cell, stable: Context) -> list[tuple[EntryPath, Dot]]:
    """The marks that affect nothing, provided that the cell has all writes that are concurrent with `stable`.

    The marks of one element or counter go together, and only if it has no other entry.
    """
    in_use = {_subject(entry) for entry in cell.entries if entry[2] is not None or not seen(stable, entry[1])}
    return [(entry[0], entry[1]) for entry in cell.entries if _subject(entry) not in in_use]


def _subject(entry: Entry) -> EntryPath:
    """The path of the element or counter to which an entry belongs. A counter's mark ends with three numbers."""
    return entry[0][:-3] if counters.is_mark(entry) else entry[0]
