"""The replicated state of one key, for all value types: entries that writes left, and the context of all seen writes.

Follows: Almeida, Shoker and Baquero, "Delta State Replicated Data Types" (2018), causal CRDTs.
Departs: one flat store takes the place of nested dot stores, so all types and maps share one merge.

If the context contains a write, but its entry is missing, the entry was removed. So removed entries need no tombstones.
Each cell contains all writes that its own writes have seen, because a replica applies no delta after a gap.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import itemgetter

import msgspec

from ostraka.buckets.causality import Context, Dot, includes, joined, seen

Place = tuple[bytes | int, ...]
"""The part of the value to which an entry belongs, such as an element of a set, or a field of a map and its parts."""

Content = bool | int | bytes | None
"""The data of an entry. None: the entry marks a removal, and does not make the value exist."""

Entry = tuple[Place, Dot, Content]


class Cell(msgspec.Struct, frozen=True, array_like=True):
    """The replicated state of one key. Equal cells have equal encodings."""

    context: Context
    entries: tuple[Entry, ...] = ()  # Sorted.

    def below(self, place: Place) -> Iterator[Entry]:
        """The entries of this place and its parts."""
        for index in range(bisect_left(self.entries, (place,)), len(self.entries)):
            entry = self.entries[index]
            if entry[0][: len(place)] != place:
                return
            yield entry


class Delta(msgspec.Struct, frozen=True, array_like=True):
    """One write, as it is sent to the other replicas."""

    dot: Dot
    before: Context  # The coordinator's context before this write. A replica needs all of it.
    added: tuple[tuple[Place, Content], ...] = ()
    removed: tuple[tuple[Place, Dot], ...] = ()

    def only_removes(self) -> bool:
        """True if the write removes entries, and leaves at most a mark for each one."""
        return len(self.added) <= len(self.removed) and all(content is None for _, content in self.added)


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
    for place, content in delta.added:
        insort(entries, (place, delta.dot, content))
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
