"""The keys that a transaction reads and writes, and the commands that lock them."""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from ostraka.database.commands import Compare, DeleteRange, Put, Range, Txn
from ostraka.errors import Refused
from ostraka.model.ids import GroupId
from ostraka.sharding.commands import (
    Age,
    DeletedRange,
    Enqueue,
    KeyRange,
    LockFirst,
    Prepare,
    Snapshot,
    Timestamp,
    TxnId,
    Write,
)
from ostraka.sharding.groups.execution import is_blind
from ostraka.sharding.groups.locks import range_of
from ostraka.sharding.routing import keys_of, parts_by_owner, parts_of, subranges_of

MAX_LISTED_KEYS = 200
"""Maximum number of deleted keys that a transaction lists.

Above it, it names their ranges, and the groups remove them in steps.
"""
DELETION_SUBS: Final = 4_000_000_000
"""The count of change numbers that the pieces of deleted ranges share equally. No request deletes more than a share."""
MAX_SUBRANGES: Final = 10_000


class Footprint(NamedTuple):
    """The locks that a transaction needs. With `deletions` or `locks_first`, it needs command version 13."""

    reads: Sequence[KeyRange] = ()
    writes: Sequence[Write] = ()
    deletions: Sequence[DeletedRange] = ()  # They don't overlap.
    locks_first: bool = False  # Use `LockFirst` even without deletions.


class Claim(NamedTuple):
    """The keys for which a request waits. `reads` includes the written keys that it depends on."""

    reads: Sequence[KeyRange]
    writes: Sequence[KeyRange]


def claim_of(request: Footprint | Put | DeleteRange | Txn) -> Claim:
    """The claim of a command covers both branches, and so each footprint that it can have after its wait."""
    if isinstance(request, Footprint):
        written = [range_of(write.key) for write in request.writes]
        return Claim(request.reads, written + [deletion.keys for deletion in request.deletions])
    parts = list(parts_of(request))
    reads = [keys_of(part) for part in parts if _reads_newest(part)]
    return Claim(reads, [keys_of(part) for part in parts if isinstance(part, Put | DeleteRange)])


def _reads_newest(part: Compare | Put | Range | DeleteRange) -> bool:
    if isinstance(part, Range):
        return part.revision <= 0
    return not (isinstance(part, Put) and is_blind(part))


def enqueue_commands(claim: Claim, snapshot: Snapshot, waiter: TxnId, age: Age) -> list[tuple[GroupId, Enqueue]]:
    """The command for each group that owns some of the keys."""
    reads = {group: owned for group, owned, _ in parts_by_owner(snapshot.ranges, claim.reads, (), bytes)}
    writes = {group: owned for group, owned, _ in parts_by_owner(snapshot.ranges, claim.writes, (), bytes)}
    return [
        (group, Enqueue(waiter, age, reads.get(group, ()), writes.get(group, ())))
        for group in sorted({*reads, *writes})
    ]


def lock_commands(
    footprint: Footprint, snapshot: Snapshot, txn: TxnId, first_start: Timestamp
) -> list[tuple[GroupId, Prepare]]:
    """The command for each group that owns some of the keys. All are made from one range map.

    With a newer map, a key might belong to a group that has already prepared this attempt without that key. It would
    reply as before, and the write would be lost.
    """
    parts = parts_by_owner(snapshot.ranges, footprint.reads, footprint.writes, attrgetter("key"))
    if not (footprint.deletions or footprint.locks_first):
        return [(group, Prepare(txn, first_start, read, written)) for group, read, written in parts]
    deleted = _deletions_by_owner(footprint, snapshot)
    parts += [(group, (), ()) for group in sorted(deleted.keys() - {part[0] for part in parts})]
    return [
        (group, LockFirst(txn, first_start, read, written, tuple(deleted.get(group, ()))))
        for group, read, written in parts
    ]


def _deletions_by_owner(footprint: Footprint, snapshot: Snapshot) -> dict[GroupId, list[DeletedRange]]:
    """The deleted ranges of each group. Their changes follow those of the writes, in the order of keys."""
    subranges = [
        (group, keys, deletion.lease)
        for deletion in sorted(footprint.deletions)
        for group, keys in subranges_of(snapshot.ranges, deletion.keys)
    ]
    if len(subranges) > MAX_SUBRANGES:
        raise Refused(f"the request deletes more than {MAX_SUBRANGES} ranges: divide it; nothing was done")
    by_owner: dict[GroupId, list[DeletedRange]] = {}
    subs = DELETION_SUBS // max(len(subranges), 1)
    for index, (group, keys, lease) in enumerate(subranges):
        by_owner.setdefault(group, []).append(DeletedRange(keys, lease, len(footprint.writes) + index * subs))
    return by_owner
