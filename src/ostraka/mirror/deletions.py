"""Sends a revision that deletes many keys as ranges, which the mirror's members remove in steps.

Watches and snapshots have only the single keys. The ranges follow from a comparison with the keys that the mirror has.
"""

from __future__ import annotations

from collections import Counter
from itertools import groupby
from typing import Final

from msgspec.structs import replace

from ostraka.database.commands import KeyValue
from ostraka.database.mirror.actions import MAX_DELETED_RANGES, Append, Load, WithDeletions
from ostraka.mirror.clusters import Target

MAX_LISTED_DELETIONS = 1_000  # A revision with more deleted keys is sent with ranges.
PAGE_BYTES: Final = 256 << 10  # Approximate size of the keys in one read of the mirror.


async def send_changes(target: Target, action: Append | Load) -> None:
    """Send one of `snapshots.batches`, in which only the last revision can be large."""
    revision = action.pairs[-1].mod_revision
    pairs = [pair for pair in action.pairs if pair.mod_revision == revision]
    changes = Counter(pair.key for pair in pairs)
    # The first change always stays, since a revision needs one.
    deleted = {pair.key for pair in pairs[1:] if not pair.version and changes[pair.key] == 1}
    if len(deleted) <= MAX_LISTED_DELETIONS:
        await target.send(action)
        return
    if earlier := action.pairs[: -len(pairs)]:
        await target.send(replace(action, pairs=earlier))
    leases = await _leases_of_keys(target, deleted)
    is_hidden = isinstance(action, Load) and revision < action.compact_revision
    omitted = deleted - leases.keys() if is_hidden else set()  # The source was about to remove these rows.
    ranges = []
    for keys, lease in _runs(deleted & leases.keys(), leases, pairs):
        ranges.append((keys[0], keys[-1] + b"\0", lease))
        omitted.update(keys)
    await target.send(WithDeletions(replace(action, pairs=[pair for pair in pairs if pair.key not in omitted]), ranges))


async def _leases_of_keys(target: Target, deleted: set[bytes]) -> dict[bytes, int]:
    """The mirror's keys from the first deleted one to the last, each with its lease."""
    start, stop, limit = min(deleted), max(deleted) + b"\0", 1 + PAGE_BYTES // (50 + max(map(len, deleted)))
    leases: dict[bytes, int] = {}
    while True:
        page = await target.range(start, range_end=stop, limit=limit, keys_only=True)
        leases.update({pair.key: pair.lease for pair in page.kvs})
        if not page.more:
            return leases
        start = page.kvs[-1].key + b"\0"


def _runs(deleted: set[bytes], leases: dict[bytes, int], pairs: list[KeyValue]) -> list[tuple[list[bytes], int]]:
    """The longest lists of deleted keys with no other key of their lease between them. Lease 0 stands for all keys."""
    owners = {leases[key] for key in deleted}
    lease = owners.pop() if len(owners) == 1 else 0
    keys = dict.fromkeys([*(key for key in leases if lease in (0, leases[key])), *(pair.key for pair in pairs)])
    runs = [list(run) for is_deleted, run in groupby(sorted(keys), deleted.__contains__) if is_deleted]
    return [(run, lease) for run in sorted(sorted(runs, key=len)[-MAX_DELETED_RANGES:])]
