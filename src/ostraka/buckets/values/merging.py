"""The effects of deltas and merges on cells. They are apart from `cells`, whose structs can't be compiled."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Sequence
from itertools import groupby
from operator import itemgetter

from ostraka.buckets.contexts import includes, joined, seen
from ostraka.buckets.values.cells import Cell, Delta, Entry


def applied(cell: Cell | None, delta: Delta) -> Cell | None:
    """The cell after this write. None: it lacks writes before this one, so the replica must merge a whole cell."""
    cell = cell or Cell({})
    if seen(cell.context, delta.dot):
        return cell
    if not includes(cell.context, delta.before):
        return None
    entries = list(cell.entries)
    for removed in reversed(delta.removed):
        index = bisect_left(entries, removed)
        if index < len(entries) and entries[index][:2] == removed:
            del entries[index]
    for path, content in delta.added:
        insort(entries, (path, delta.dot, content))
    return Cell(joined(cell.context, {delta.dot[0]: delta.dot[1]}), tuple(entries))


def merge(first: Cell, second: Cell) -> Cell:
    """The state after the writes of both cells. An entry remains unless the other cell has seen and removed it."""
    both = set(first.entries) & set(second.entries)
    new = [entry for entry in first.entries if not seen(second.context, entry[1])]
    new += [entry for entry in second.entries if not seen(first.context, entry[1])]
    return Cell(joined(first.context, second.context), tuple(sorted({*both, *new})))


def exists(entries: Sequence[Entry]) -> bool:
    """True if something was added, and not marked as removed."""
    if len(entries) == 1:
        return entries[0][2] is not None
    return any(all(content is not None for _, _, content in own) for _, own in groupby(entries, itemgetter(0)))


def is_deleted(cell: Cell) -> bool:
    """True if nothing exists: the cell is a tombstone."""
    return not exists(cell.entries)
