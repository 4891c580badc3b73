"""The memory of changes, which limits the queues and the responses of watches."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ostraka.model.machine import Change


def memory_size(change: Change) -> int:
    """The approximate size of a change in memory, in bytes."""
    size = 300 + len(change.key)
    for pair in (change.old, change.new):
        size += 0 if pair is None else len(pair.value)
    return size


def split_by_size(changes: Sequence[Change], max_bytes: int) -> Iterator[Sequence[Change]]:
    """Split changes into parts of whole revisions. A part ends with the revision that exceeds `max_bytes`."""
    start = size = 0
    for at, change in enumerate(changes):
        if size > max_bytes and change.revision != changes[at - 1].revision:
            yield changes[start:at]
            start, size = at, 0
        size += memory_size(change)
    yield changes[start:]
