"""Registers, which contain one byte string.

A multi-value register keeps concurrent values as siblings, until a client that has seen them replaces them. Its entries
are (path, dot, value).

A last-writer-wins register keeps only the value with the latest clock, so it loses concurrent ones. Its entries are
(path + (clock,), dot, value); dots decide between equal clocks.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ostraka.buckets.operations import Assign
from ostraka.buckets.values.cells import Entry, EntryPath
from ostraka.buckets.values.write import Write
from ostraka.errors import Refused

MAX_SIBLINGS: Final = 100
"""With more siblings than this, a register refuses values from clients that have not seen them."""


def assign(write: Write, path: EntryPath, operation: Assign) -> None:
    if write.seen is not None:
        write.replace_seen(path, operation.value)
    else:  # The client has seen no value, so it replaces none, except an equal one.
        write.replace_equal(path, operation.value)
    siblings = sum(entry[:2] not in write.removed and write.is_live(entry) for entry in write.cell.below(path))
    if siblings >= write.factor * MAX_SIBLINGS:
        raise Refused(
            f"The register has {siblings} concurrent values. Read them, and send the context of the read together with "
            "the value that replaces them."
        )


def siblings(entries: Iterable[Entry], path: EntryPath) -> tuple[bytes, ...]:
    """The concurrent values, each once."""
    return tuple(sorted({content for _, _, content in entries if isinstance(content, bytes)}))


def assign_last(write: Write, path: EntryPath, operation: Assign) -> None:
    """Replace all values, under a later clock than theirs: a member's clock may be behind that of the last writer."""
    time = write.time
    for entry in write.cell.below(path):
        time = max(time, int(entry[0][-1]) + 1)
        write.remove(entry)
    write.add((*path, time), operation.value)


def last(entries: Iterable[Entry], path: EntryPath) -> bytes | None:
    """The value with the latest clock."""
    _, _, content = max(entries, default=((), (0, 0), None))
    return content if isinstance(content, bytes) else None
