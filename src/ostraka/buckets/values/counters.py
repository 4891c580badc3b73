"""Counters: grow-only counters, and counters that can also decrease.

Each actor has one entry: the total of all that it ever added. A removal must keep concurrent additions. So it marks,
for each actor, the total that it has removed, and the value is the sum of what was added beyond that.
With a TTL, an actor has one entry for each lifetime of the key, and only the last one counts.

An entry is (path, dot, total). A mark is (path + (actor, number of the removed entry, removed total), dot, None).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ostraka.buckets.causality import Actor
from ostraka.buckets.operations import Add
from ostraka.buckets.values.cells import Entry, EntryPath
from ostraka.buckets.values.write import Write
from ostraka.errors import Conflict, Refused

MAX_TOTAL: Final = 1 << 53
"""The largest total of one actor, positive or negative."""
assert 1000 * MAX_TOTAL < 1 << 63, "the sum of 1,000 actors must fit into 64 bits"


def add(write: Write, path: EntryPath, operation: Add) -> None:
    actor = write.dot[0]
    total = write.own_total(path)
    if total is None:
        total = _removed(write.cell.below(path), path).get(actor, 0)
        was_cleared = actor in write.cell.context and not write.cell.entries
        if write.has_purged or was_cleared or any(entry[2] is None for entry in write.cell.entries):
            _mark_start(write, path, total)
    write.replace_own(path, checked(write, total + operation.amount))


def _mark_start(write: Write, path: EntryPath, total: int) -> None:
    """Replace the marks about this actor by a newer one, with the total from which it continues.

    Old marks are pruned. Without one of its own, the new entry could lose the mark that it builds on, or meet a late
    one that it has never seen. A value from which marks were pruned has some left until it is deleted.
    """
    actor, number = write.dot
    for entry in write.cell.below((*path, actor)):
        write.remove(entry)
    write.add((*path, actor, number - 1, total), None)


def grow(write: Write, path: EntryPath, operation: Add) -> None:
    if operation.amount < 0:
        raise Refused(
            f"A grow-only counter can't change by {operation.amount}. Add 0 or more, or use the type counter."
        )
    add(write, path, operation)


def remove(write: Write, path: EntryPath) -> None:
    """Remove all additions that this replica knows."""
    totals = [entry for entry in write.cell.below(path) if entry[0] == path]
    if not all(write.saw(entry) for entry in totals if write.is_live(entry)):
        raise Conflict("The counter has changed since the client read it. Read it again, then remove it.")
    remove_totals(write, totals)


def remove_totals(write: Write, totals: list[Entry]) -> None:
    """Replace these sorted entries, and the earlier marks about their actors, by one mark for each actor."""
    for entry in totals:
        write.remove(entry)
    last = {(*entry[0], entry[1][0]): entry for entry in totals}
    for marks_path, entry in last.items():
        for mark in write.cell.below(marks_path):
            write.remove(mark)
        write.add(mark_for(entry), None)


def mark_for(total: Entry) -> EntryPath:
    """The path of the mark that removes an entry."""
    path, dot, amount = total
    return (*path, *dot, int(amount or 0))


def is_total(entry: Entry) -> bool:
    return type(entry[2]) is int


def is_mark(entry: Entry) -> bool:
    return entry[2] is None and isinstance(entry[0][-1], int)


def value(entries: Iterable[Entry], path: EntryPath) -> int:
    entries = list(entries)
    removed = _removed(entries, path)
    last = {dot[0]: int(total or 0) for where, dot, total in entries if where == path}
    return sum(total - removed.get(actor, 0) for actor, total in last.items())


def checked(write: Write, total: int) -> int:
    """The total, if it is within the limit."""
    if abs(total) > write.factor * MAX_TOTAL:
        raise Refused(
            f"The counter is at its limit: one member can add at most {MAX_TOTAL} in total. Nothing was changed."
        )
    return total


def _removed(entries: Iterable[Entry], path: EntryPath) -> dict[Actor, int]:
    """For each actor, the total that was removed, from its newest mark."""
    marks = sorted(where[len(path) :] for where, _, _ in entries if where != path)
    return {int(actor): int(total) for actor, _, total in marks}
