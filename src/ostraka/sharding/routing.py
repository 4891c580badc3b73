"""Finding the groups that own keys, in the range map of a snapshot."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Final, TypeVar

from ostraka.database.commands import Compare, DeleteRange, Operation, Put, Range, Txn
from ostraka.model.ids import GroupId
from ostraka.sharding.commands import KeyRange, OwnedRange, Timestamp
from ostraka.sharding.groups.locks import merged, range_of

Item = TypeVar("Item")

NOW: Final[Timestamp] = (1 << 63) - 1
"""A timestamp that selects the current owner of each range."""

_start: Final = attrgetter("start")


def owner_at(owned: OwnedRange, at: Timestamp) -> GroupId:
    """The group that owned a range at a timestamp."""
    owners = owned.owners
    index = len(owners) - 1
    while index and owners[index][0] > at:
        index -= 1
    return owners[index][1]


def owner_of(ranges: Sequence[OwnedRange], key: bytes, at: Timestamp = NOW) -> GroupId:
    """The owner of a key at a timestamp."""
    return owner_at(ranges[bisect_right(ranges, key, key=_start) - 1], at)


def subranges_of(ranges: Sequence[OwnedRange], wanted: KeyRange, at: Timestamp = NOW) -> list[tuple[GroupId, KeyRange]]:
    """Cut a range into pieces, each with its owner at a timestamp. They are in the order of keys."""
    subranges: list[tuple[GroupId, KeyRange]] = []
    start, stop = wanted
    first = bisect_right(ranges, start, key=_start) - 1
    if start < stop and (stop <= ranges[first].end or not ranges[first].end):  # The usual case: one piece.
        return [(owner_at(ranges[first], at), wanted)]
    for index in range(first, len(ranges)):
        if stop and start >= stop:
            break
        owned = ranges[index]
        group = owner_at(owned, at)
        end = owned.end if not stop or (owned.end and owned.end < stop) else stop
        if subranges and subranges[-1][0] == group:
            subranges[-1] = group, KeyRange(subranges[-1][1].start, end)
        else:
            subranges.append((group, KeyRange(start, end)))
        start = end
    return subranges


def first_subrange(
    ranges: Sequence[OwnedRange], wanted: KeyRange, at: Timestamp, backwards: bool
) -> tuple[GroupId, KeyRange]:
    """The first or last of the `subranges_of` a range that is not empty."""
    start, stop = wanted
    first = bisect_right(ranges, start, key=_start) - 1
    last = (bisect_left(ranges, stop, first, key=_start) if stop else len(ranges)) - 1
    index, end, step = (last, first, -1) if backwards else (first, last, 1)
    group = owner_at(ranges[index], at)
    while index != end and owner_at(ranges[index + step], at) == group:
        index += step
    if index == end:
        return group, wanted
    return group, KeyRange(ranges[index].start, stop) if backwards else KeyRange(start, ranges[index].end)


def parts_by_owner(
    ranges: Sequence[OwnedRange], reads: Iterable[KeyRange], writes: Iterable[Item], key_of: Callable[[Item], bytes]
) -> list[tuple[GroupId, tuple[KeyRange, ...], tuple[Item, ...]]]:
    """Each group that owns some of the keys now, with its part of the reads and writes. In the order of groups."""
    parts: dict[GroupId, tuple[list[KeyRange], list[Item]]] = {}
    for keys in merged(reads):
        for group, subrange in subranges_of(ranges, keys):
            parts.setdefault(group, ([], []))[0].append(subrange)
    for write in writes:
        parts.setdefault(owner_of(ranges, key_of(write)), ([], []))[1].append(write)
    return [(group, tuple(parts[group][0]), tuple(parts[group][1])) for group in sorted(parts)]


def parts_of(command: Operation) -> Iterator[Compare | Put | Range | DeleteRange]:
    """All comparisons and operations of a command. A transaction has those of both its branches."""
    if isinstance(command, Txn):
        yield from command.compares
        for operation in (*command.success, *command.failure):
            if isinstance(operation, Txn):
                yield from parts_of(operation)
            elif operation is not None:
                yield operation
    else:
        yield command


def keys_of(part: Compare | Put | Range | DeleteRange) -> KeyRange:
    """The keys that a comparison or an operation may read or write."""
    return range_of(part.key, b"" if isinstance(part, Put) else part.range_end)
