"""Sets of byte strings: if an element is added and removed concurrently, the type decides.

An entry is (path + (element,), dot, True). In a remove-wins set, a removal leaves an entry with None, because it must
also defeat concurrent additions that arrive later. The next addition that has seen it replaces it.
"""

from __future__ import annotations

from collections.abc import Iterable

from ostraka.buckets.operations import ChangeSet
from ostraka.buckets.values.cells import Entry, EntryPath
from ostraka.buckets.values.write import Write
from ostraka.errors import Refused


def add_wins(write: Write, path: EntryPath, operation: ChangeSet) -> None:
    _check(operation)
    for element in operation.add:
        write.replace_seen((*path, element), True)
    for element in operation.remove:
        write.remove_seen((*path, element))


def remove_wins(write: Write, path: EntryPath, operation: ChangeSet) -> None:
    _check(operation)
    for element in operation.add:
        write.replace_seen((*path, element), True)
    for element in operation.remove:
        write.replace_seen((*path, element), None)


def value(entries: Iterable[Entry], path: EntryPath) -> tuple[bytes, ...]:
    """The elements in order. Those with a mark of a removal don't belong to the set."""
    entries = list(entries)
    removed = {where for where, _, content in entries if content is None}
    return tuple(sorted({bytes(where[-1]) for where, _, _ in entries if where not in removed}))


def _check(operation: ChangeSet) -> None:
    if both := set(operation.add) & set(operation.remove):
        raise Refused(
            f"The element {min(both)[:80]!r} can't be added and removed by the same request. Nothing was changed."
        )
