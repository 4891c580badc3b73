"""Deferred removals: a change overrides writes that its client has seen, and that its coordinator can't get.

A context can't express this, since it would also claim the writes that the change leaves alone. So the row keeps the
removal, and applies it to each write that arrives. Once its context has all those writes, it forgets the removal.
"""

from __future__ import annotations

from collections.abc import Iterable

from ostraka.buckets.causality import Actor, Context, Seen
from ostraka.buckets.operations import AnyOperation, Assign, ChangeMap, ChangeSet, Delete, SetFlag
from ostraka.buckets.values.cells import Cell, Entry, EntryPath
from ostraka.buckets.values.types import BEHAVIOURS
from ostraka.buckets.values.write import Write
from ostraka.errors import TooFewReplicas
from ostraka.model.buckets import ValueType
from ostraka.model.ids import Count

Removal = tuple[EntryPath, Actor, Count, Count]
"""Removes the entries at and below a path that an actor has written with the numbers from first to last."""


def removals(kind: ValueType, operation: AnyOperation, seen: Seen, known: Context, replaces: bool) -> list[Removal]:
    """The removals of an operation that concern writes in `seen`, but not in `known`. Raises TooFewReplicas.

    `replaces`: an assignment replaces the siblings in `seen`.
    """
    spans = [(actor, 0, last) for actor, last in seen.context.items()]
    spans += [(dot[0], dot[1], dot[1]) for dot in (seen.own, *seen.earlier) if dot is not None]
    missing = [(actor, first, last) for actor, first, last in spans if last > known.get(actor, 0)]
    if not missing:
        return []
    return [(path, *span) for path in _overridden((), kind, operation, replaces) for span in missing]


def _overridden(path: EntryPath, kind: ValueType, operation: AnyOperation, replaces: bool) -> list[EntryPath]:
    """The paths whose earlier entries an operation removes."""
    match operation:
        case ChangeSet():
            return [(*path, element) for element in (*operation.add, *operation.remove)]
        case ChangeMap():
            fields = [*operation.update, *[(name, of, Delete()) for name, of in operation.remove]]
            nested = [_overridden((*path, name, of.encode()), of, change, replaces) for name, of, change in fields]
            return [inner for paths in nested for inner in paths]
        case Delete() if BEHAVIOURS[kind].remove is not Write.remove_seen:
            # The mark of a removed counter has its total, which only the missing write knows.
            raise TooFewReplicas(
                f"to remove this {kind}, the member needs writes that the client has read, and it can't get them; "
                "nothing was written; try again later, or read the key again to remove only what this member has"
            )
        case Assign():
            return [path] if replaces or kind is ValueType.LAST_WRITER_WINS_REGISTER else []
    return [path] if isinstance(operation, Delete | SetFlag) else []


def apply_removals(cell: Cell, deferred: Iterable[Removal]) -> tuple[Cell, tuple[Removal, ...]]:
    """The cell without the removed entries, and the removals that still wait for writes."""
    removed: set[Entry] = set()
    waiting: set[Removal] = set()
    for path, actor, first, last in deferred:
        removed.update(entry for entry in cell.below(path) if entry[1][0] == actor and first <= entry[1][1] <= last)
        if cell.context.get(actor, 0) < last:
            waiting.add((path, actor, first, last))
    return Cell(cell.context, tuple([entry for entry in cell.entries if entry not in removed])), tuple(sorted(waiting))
